//! Tests of admission with a ticket instead of the password.

use std::num::NonZeroU32;

use peerchannel_wire::{GrantId, PasswordKey};

use super::*;

/// Expiry time of the test tickets, in ms since 1970. The clock of [`OpenerSide`] and [`ResponderSide`] is
/// fixed at zero.
const EXPIRES_MS: u64 = 1000;

const WORDS: &str = "orbit velvet cactus thunder mango quill";

fn terms(inviter: NodeId, uses: u32) -> GrantTerms {
    let id = GrantId::from_bytes([5; 16]);
    GrantTerms { id, inviter, expires_ms: EXPIRES_MS, uses: NonZeroU32::new(uses) }
}

/// Returns the admission settings of a node that holds a ticket. The ticket has the given `terms`, and is
/// issued by the member whose settings are `of`.
fn guest(of: &Admission, terms: GrantTerms) -> Admission {
    let grant = of.make_grant(&terms, 0).unwrap();
    Admission::ticket(&name("m"), terms, grant.secret)
}

#[test]
fn ticket_holder_becomes_full_member() {
    let ticket = guest(&password("m", WORDS), terms(MALLORY, 0));
    // Before its own admission, the ticket holder cannot authenticate peers.
    let early =
        run(&OpenerSide::default(), &password("m", WORDS), &mut ResponderSide::new(vec![ticket.clone()]));
    early.refused(AdmissionRefusal::Busy);
    assert!(ticket.make_grant(&terms(ANN, 0), 0) == Err(GrantError::NotAdmitted));

    let result = run(&OpenerSide::default(), &ticket, &mut ResponderSide::new(vec![password("m", WORDS)]));
    assert!(result.admitted());
    let key = |frame: &AdmissionFrame| matches!(frame, AdmissionFrame::PasswordKey(_));
    assert_eq!(result.frames.iter().filter(|frame| key(frame)).count(), 1);

    // Afterwards it admits others, is admitted by password, and can issue tickets.
    assert!(
        run(&OpenerSide::default(), &password("m", WORDS), &mut ResponderSide::new(vec![ticket.clone()]))
            .admitted()
    );
    let again = run(&OpenerSide::default(), &ticket, &mut ResponderSide::new(vec![password("m", WORDS)]));
    assert!(again.admitted() && !again.frames.iter().any(key));
    let friend = guest(&ticket, terms(ANN, 0));
    assert!(
        run(&OpenerSide::default(), &friend, &mut ResponderSide::new(vec![password("m", WORDS)])).admitted()
    );
}

#[test]
fn ticket_is_bound_to_its_terms_and_password() {
    let member = password("m", WORDS);
    let refused = |ticket: &Admission, by: &Admission, reason| {
        run(&OpenerSide::default(), ticket, &mut ResponderSide::new(vec![by.clone()])).refused(reason);
    };
    let grant = member.make_grant(&terms(BOB, 1), 0).unwrap();
    // Changing the uses, expiry or inviter changes the secret.
    for changed in [
        GrantTerms { uses: None, ..terms(BOB, 1) },
        GrantTerms { uses: None, expires_ms: 2 * EXPIRES_MS, ..terms(BOB, 1) },
        GrantTerms { uses: None, inviter: ANN, ..terms(BOB, 1) },
    ] {
        let forged = Admission::ticket(&name("m"), changed, grant.secret);
        refused(&forged, &member, AdmissionRefusal::BadCredential);
    }
    refused(&guest(&member, terms(ANN, 0)), &password("m", "other"), AdmissionRefusal::BadCredential);
    // A single-use ticket is accepted only by its inviter, and for one node.
    let ticket = || Admission::ticket(&name("m"), terms(BOB, 1), grant.secret);
    let elsewhere = ResponderSide { me: MALLORY, ..ResponderSide::new(vec![member.clone()]) };
    let opener_side = OpenerSide { peer: MALLORY, ..OpenerSide::default() };
    run(&opener_side, &ticket(), &mut { elsewhere }).refused(AdmissionRefusal::TicketElsewhere);
    assert!(run(&OpenerSide::default(), &ticket(), &mut ResponderSide::new(vec![member.clone()])).admitted());
    assert_eq!(member.grant_uses_left(&grant.id), Some(0));
    let other = OpenerSide { me: MALLORY, ..OpenerSide::default() };
    let mut responder_side = ResponderSide { peer: MALLORY, ..ResponderSide::new(vec![member.clone()]) };
    run(&other, &ticket(), &mut responder_side).refused(AdmissionRefusal::TicketUsedUp);
    assert!(run(&OpenerSide::default(), &ticket(), &mut ResponderSide::new(vec![member.clone()])).admitted());

    let open_ended = guest(&member, terms(ANN, 0));
    member.revoke_grant(&Revocation { grant: grant.id, expires_ms: EXPIRES_MS }, 0);
    refused(&open_ended, &member, AdmissionRefusal::TicketRevoked);
}

#[test]
fn impostor_learns_nothing_from_ticket_holder() {
    // The responder poses as a member without knowing the password.
    let ticket = guest(&password("m", WORDS), terms(BOB, 0));
    let result =
        run(&OpenerSide::default(), &ticket, &mut ResponderSide::new(vec![password("m", "a guess")]));
    result.refused(AdmissionRefusal::BadCredential);
    assert!(!result.frames.iter().any(|frame| matches!(frame, AdmissionFrame::Confirm { .. })));
    // The ticket holder also rejects a password from an unauthenticated responder.
    let mut opener = OpenerSide::default().start(&ticket);
    outputs(|| opener.poll_output());
    opener.handle(&AdmissionFrame::PasswordKey(PasswordKey([7; 32])));
    let (_, end) = outputs(|| opener.poll_output());
    assert!(matches!(end, Some(Output::Refused(Refused { reason: AdmissionRefusal::Malformed, .. }))));
    assert_eq!(ticket.make_grant(&terms(ANN, 0), 0), Err(GrantError::NotAdmitted));
}

#[test]
fn grant_is_not_issued_for_invalid_terms_or_credential() {
    let fails = |by: &Admission, terms: &GrantTerms, error| assert_eq!(by.make_grant(terms, 0), Err(error));
    fails(&open("m"), &terms(ANN, 0), GrantError::NoPassword);
    fails(&password("m", "weak"), &terms(ANN, 0), GrantError::WeakPassword);
    let endless = GrantTerms { expires_ms: u64::MAX, ..terms(ANN, 0) };
    fails(&password("m", WORDS), &endless, GrantError::TooLong);
    fails(&password("m", WORDS), &terms(ANN, 1001), GrantError::Uses);
}

/// A password change is meant to exclude a node. The excluded node still knows the old password and can issue
/// tickets with it. A node that joins with such a ticket must not learn the new password.
#[test]
fn ticket_for_old_password_does_not_leak_new_password() {
    let member = password("m", WORDS);
    let ticket = guest(&password("m", WORDS), terms(MALLORY, 0));
    let new = StretchedPassword::danger_low_cost(&Password::new("new").unwrap(), &name("m")).unwrap();
    assert!(member.replace_password(new));
    assert!(run(&OpenerSide::default(), &ticket, &mut ResponderSide::new(vec![member.clone()])).admitted());
    member.forget_former_password();
    run(&OpenerSide::default(), &ticket, &mut ResponderSide::new(vec![member]))
        .refused(AdmissionRefusal::BadCredential);
}
