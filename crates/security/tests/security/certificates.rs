//! Tests of certificate verification, and of admission with certificates.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use peerchannel_security::{
    Admission, AdmissionRule, Authorities, CLOCK_SKEW, CertificateError, CertificateFault, CertificateHolder,
    Certification, Context, Gate, Offer, Opener, Output, Password, Reception, RefusedBy, Responder,
    StretchedPassword, mesh_id,
};
use peerchannel_wire::{
    AdmissionFrame, AdmissionRefusal, CredentialKind, Epoch, MemberCertificate, MemberFacts, MemberName,
    MeshId, MeshName, NodeId, Signature,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationList, CertificateRevocationListParams,
    CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, NameConstraints, RevokedCertParams, SerialNumber,
};

const ANN: NodeId = NodeId::from_bytes([1; 32]);
const BOB: NodeId = NodeId::from_bytes([2; 32]);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn now() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap()
}

fn plant(kind: CredentialKind) -> MeshId {
    mesh_id(&MeshName::new("plant").unwrap(), kind)
}

type Issuer = CertifiedIssuer<'static, KeyPair>;

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - 10 * DAY).into();
    params.not_after = (SystemTime::now() + 10 * DAY).into();
    params
}

fn authority_params(name: &str) -> CertificateParams {
    let mut params = params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn authority(name: &str) -> Issuer {
    CertifiedIssuer::self_signed(authority_params(name), KeyPair::generate().unwrap()).unwrap()
}

/// Issues a certificate from `issuer`, with `shown` as its intermediate chain.
fn issue(issuer: &Issuer, shown: &[&Issuer], params: &CertificateParams) -> CertificateHolder {
    let key = KeyPair::generate().unwrap();
    let own = params.signed_by(&key, issuer).unwrap();
    let chain: String = std::iter::once(own.pem()).chain(shown.iter().map(|issuer| issuer.pem())).collect();
    CertificateHolder::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes()).unwrap()
}

fn trust(issuer: &Issuer) -> Authorities {
    Authorities::from_pem(issuer.pem().as_bytes()).unwrap()
}

fn for_ann(holder: &CertificateHolder) -> MemberCertificate {
    holder.delegate(&plant(CredentialKind::Certificate), &ANN, Epoch::new(7).unwrap()).unwrap()
}

/// Verifies the certificate as presented by Ann, and returns the member name.
fn verify_as_ann(authorities: &Authorities, holder: &CertificateHolder) -> Result<String, CertificateFault> {
    let mesh = plant(CredentialKind::Certificate);
    authorities
        .check(&mesh, &ANN, &for_ann(holder), now())
        .map(|certified| certified.name.as_str().to_owned())
}

#[test]
fn member_name_comes_from_certificate() {
    let root = authority("plant authority");
    assert_eq!(
        verify_as_ann(&trust(&root), &issue(&root, &[], &params("Ann Müller"))),
        Ok("Ann Müller".into())
    );
    let mut machine = params("");
    machine.distinguished_name.remove(DnType::CommonName);
    machine.subject_alt_names = vec![rcgen::SanType::DnsName("press-7.plant.example".try_into().unwrap())];
    assert_eq!(
        verify_as_ann(&trust(&root), &issue(&root, &[], &machine)),
        Ok("press-7.plant.example".into())
    );
}

#[test]
fn invalid_certificates_report_specific_faults() {
    use CertificateFault as Fault;
    let root = authority("plant authority");
    let check = |change: &dyn Fn(&mut CertificateParams), expected: Fault| {
        let mut params = params("ann");
        change(&mut params);
        assert_eq!(verify_as_ann(&trust(&root), &issue(&root, &[], &params)), Err(expected));
    };
    check(&|p| p.not_after = (SystemTime::now() - DAY).into(), Fault::Expired);
    check(&|p| p.not_before = (SystemTime::now() + DAY).into(), Fault::NotYetValid);
    check(&|p| p.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning], Fault::WrongUsage);
    check(&|p| p.key_usages = vec![KeyUsagePurpose::KeyEncipherment], Fault::WrongUsage);
    check(&|p| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), Fault::WrongUsage);
    // Another CA is untrusted, even if it has the same name.
    for name in ["another authority", "plant authority"] {
        let other = authority(name);
        assert_eq!(
            verify_as_ann(&trust(&root), &issue(&other, &[], &params("ann"))),
            Err(Fault::UnknownIssuer)
        );
    }
}

#[test]
fn validity_check_tolerates_clock_skew() {
    let root = authority("plant authority");
    let holder = issue(&root, &[], &params("ann"));
    let mesh = plant(CredentialKind::Certificate);
    let at = |time| trust(&root).check(&mesh, &ANN, &for_ann(&holder), time).map(drop);
    let (begin, end) = (now() - 10 * DAY, now() + 10 * DAY);
    let minute = Duration::from_secs(60);
    assert_eq!(at(begin + minute - CLOCK_SKEW), Ok(()));
    assert_eq!(at(begin - minute - CLOCK_SKEW), Err(CertificateFault::NotYetValid));
    assert_eq!(at(end - minute + CLOCK_SKEW), Ok(()));
    assert_eq!(at(end + minute + CLOCK_SKEW), Err(CertificateFault::Expired));
}

fn numbered(issuer: &Issuer, name: &str, number: u64) -> CertificateHolder {
    let mut params = params(name);
    params.serial_number = Some(SerialNumber::from(number));
    issue(issuer, &[], &params)
}

/// Returns a CRL whose `nextUpdate` has long passed. Such a CRL must still apply.
fn list(issuer: &Issuer, revoked: &[u64]) -> CertificateRevocationList {
    let revoked = revoked.iter().map(|number| RevokedCertParams {
        serial_number: SerialNumber::from(*number),
        revocation_time: (SystemTime::now() - DAY).into(),
        reason_code: None,
        invalidity_date: None,
    });
    let list = CertificateRevocationListParams {
        this_update: (SystemTime::now() - 9 * DAY).into(),
        next_update: (SystemTime::now() - 8 * DAY).into(),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(issuer).unwrap()
}

#[test]
fn certificate_is_refused_as_revoked_only_if_the_crl_lists_it() {
    let root = authority("plant authority");
    let (ann, bob) = (numbered(&root, "ann", 7), numbered(&root, "bob", 8));
    let list = list(&root, &[7]);
    for bytes in [list.pem().unwrap().as_bytes(), list.der().as_ref()] {
        let authorities = trust(&root).with_revocations(bytes).unwrap();
        assert_eq!(verify_as_ann(&authorities, &ann), Err(CertificateFault::Revoked));
        assert_eq!(verify_as_ann(&authorities, &bob), Ok("bob".into()));
        assert!(authorities.issued_any(bytes));
        assert!(!trust(&authority("plant authority")).issued_any(bytes), "another one of that name");
    }
    assert!(matches!(trust(&root).with_revocations(b"nothing"), Err(CertificateError::Damaged(_))));
}

#[test]
fn error_for_truncated_or_non_ca_file_states_the_cause() {
    let root = authority("plant authority");
    let ann = params("ann").signed_by(&KeyPair::generate().unwrap(), &root).unwrap().pem();
    let cut = &ann[..ann.len() / 2];
    for (text, why) in [(ann.as_str(), "CN=ann is not a CA certificate"), (cut, "END CERTIFICATE")] {
        let error = Authorities::from_pem(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn each_crl_applies_only_to_its_signer() {
    // Two CAs with one name, as `cert ca` creates them. Members trust both during a CA rotation.
    let (old, new) = (authority("plant authority"), authority("plant authority"));
    let lists = [list(&old, &[]), list(&new, &[7]), list(&old, &[8])];
    for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
        let mut authorities = Authorities::from_pem((old.pem() + &new.pem()).as_bytes()).unwrap();
        for index in order {
            authorities = authorities.with_revocations(lists[index].pem().unwrap().as_bytes()).unwrap();
        }
        let verify_as_ann = |issuer, number| verify_as_ann(&authorities, &numbered(issuer, "ann", number));
        assert_eq!(verify_as_ann(&old, 7), Ok("ann".into()), "{order:?}");
        assert_eq!(verify_as_ann(&old, 8), Err(CertificateFault::Revoked), "{order:?}");
        assert_eq!(verify_as_ann(&new, 7), Err(CertificateFault::Revoked), "{order:?}");
        assert_eq!(verify_as_ann(&new, 8), Ok("ann".into()), "{order:?}");
    }
}

#[test]
fn expired_certificate_outside_the_chain_is_ignored() {
    let (root, other) = (authority("plant authority"), authority("another authority"));
    let mut ended = authority_params("old authority");
    ended.not_after = (SystemTime::now() - DAY).into();
    let ended = CertifiedIssuer::signed_by(ended, KeyPair::generate().unwrap(), &other).unwrap();
    let holder = issue(&root, &[&ended], &params("ann"));
    let mesh = plant(CredentialKind::Certificate);
    let certified = trust(&root).check(&mesh, &ANN, &for_ann(&holder), now()).unwrap();
    assert!(certified.expires > now() + 9 * DAY, "{certified:?}");
}

#[test]
fn name_constraints_are_enforced() {
    let root = authority("plant authority");
    let mut limited = authority_params("sales authority");
    limited.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("sales.example".into())],
        excluded_subtrees: vec![],
    });
    let sales = CertifiedIssuer::signed_by(limited, KeyPair::generate().unwrap(), &root).unwrap();
    let check = |common: &str, dns: &str| {
        let mut params = params(common);
        params.subject_alt_names = vec![rcgen::SanType::DnsName(dns.try_into().unwrap())];
        verify_as_ann(&trust(&root), &issue(&sales, &[&sales], &params))
    };
    assert_eq!(check("ann.sales.example", "ann.sales.example"), Ok("ann.sales.example".into()));
    assert_eq!(check("boss.example", "boss.example"), Err(CertificateFault::NameNotPermitted));
    // Name constraints do not cover common names, so a differing common name is rejected.
    assert_eq!(check("The Boss", "ann.sales.example"), Err(CertificateFault::NameNotPermitted));
    // Without the intermediate certificate, the chain does not lead to the root.
    let direct = issue(&sales, &[], &params("ann"));
    assert_eq!(verify_as_ann(&trust(&root), &direct), Err(CertificateFault::UnknownIssuer));
}

#[test]
fn delegation_is_bound_to_node_and_mesh() {
    let root = authority("plant authority");
    let holder = issue(&root, &[], &params("ann"));
    let shown = for_ann(&holder);
    let (mesh, other) = (plant(CredentialKind::Certificate), plant(CredentialKind::PasswordAndCertificate));
    let check = |mesh, node| trust(&root).check(mesh, node, &shown, now()).map(drop);
    assert_eq!(check(&mesh, &ANN), Ok(()));
    assert_eq!(check(&mesh, &BOB), Err(CertificateFault::BadDelegation));
    assert_eq!(check(&other, &ANN), Err(CertificateFault::BadDelegation));
    // A delegation signed by another certificate's key.
    let forged = for_ann(&issue(&root, &[], &params("eve")));
    let forged = MemberCertificate::new(
        vec![shown.own().clone()],
        *forged.delegation(),
        forged.scheme(),
        forged.signature().clone(),
    );
    let judged = trust(&root).check(&mesh, &ANN, &forged.unwrap(), now());
    assert_eq!(judged, Err(CertificateFault::BadDelegation));
}

#[test]
fn member_record_is_rejected_unless_its_certificate_covers_its_name_and_epoch() {
    let root = authority("plant authority");
    let shown = std::sync::Arc::new(for_ann(&issue(&root, &[], &params("ann"))));
    let check = |name: &str, epoch, certificate| {
        let (name, epoch) = (MemberName::new(name).unwrap(), Epoch::new(epoch).unwrap());
        let facts = MemberFacts { certificate, ..MemberFacts::new(ANN, epoch, 0, name) };
        let record = facts.unsigned().sign(Signature::from_bytes([0; 64]));
        trust(&root).check_record(&plant(CredentialKind::Certificate), &record, now()).map(drop)
    };
    assert_eq!(check("ann", 7, Some(shown.clone())), Ok(()));
    assert_eq!(check("the boss", 7, Some(shown.clone())), Err(CertificateFault::OtherName));
    assert_eq!(check("ann", 8, Some(shown)), Err(CertificateFault::Missing));
    assert_eq!(check("ann", 7, None), Err(CertificateFault::Missing));
}

#[test]
fn missing_or_mismatched_key_files_have_distinct_errors() {
    let root = authority("plant authority");
    let (key, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let pem = params("ann").signed_by(&key, &root).unwrap().pem();
    let read = |certificate: &str, key: &str| {
        CertificateHolder::from_pem(certificate.as_bytes(), key.as_bytes()).map(drop).unwrap_err()
    };
    assert_eq!(read("", &key.serialize_pem()), CertificateError::NoCertificate);
    assert_eq!(read(&pem, &other.serialize_pem()), CertificateError::OtherKey);
    assert!(matches!(read(&pem, &pem), CertificateError::Key(_)));
    assert_eq!(Authorities::from_pem(b"").map(drop), Err(CertificateError::NoCertificate));
    assert!(!format!("{:?}", issue(&root, &[], &params("ann"))).contains("PRIVATE"));
}

// ---- admission --------------------------------------------------------------

/// Runs an admission of Ann by Bob, and returns the result for each.
fn run_admission(ann: &Admission, bob: &Admission) -> (Output, Output) {
    let exporter = |context: &[u8]| Some(blake3::hash(context).into());
    let seen_by =
        |me, peer| Context { me, peer, offer: Offer::default(), unix_time: now(), exporter: &exporter };
    let (start, mut gate) = (Duration::ZERO, Gate::new());
    let mut opener = Opener::new(start, &seen_by(ANN, BOB), ann, 0, [3; 32]);
    let mut responder = Responder::new(start, ANN, [127, 0, 0, 1].into(), &mut gate, [4; 32]);
    let (mut ends, mut to_bob, mut to_ann) = ((None, None), VecDeque::new(), VecDeque::new());
    for _ in 0..10 {
        while let Some(output) = opener.poll_output() {
            match output {
                Output::Send(frame) => to_bob.push_back(frame),
                end => ends.0 = Some(end),
            }
        }
        while let Some(output) = responder.poll_output() {
            match output {
                Output::Send(frame) => to_ann.push_back(frame),
                end => ends.1 = Some(end),
            }
        }
        if let Some(frame) = to_bob.pop_front() {
            assert!(frame.encode().len() <= responder.frame_limit() + 2);
            let context = seen_by(BOB, ANN);
            responder.handle(start, &frame, &mut Reception { context, meshes: &[bob], gate: &mut gate });
        }
        if let Some(frame) = to_ann.pop_front() {
            assert!(frame.encode().len() <= opener.frame_limit() + 2);
            opener.handle(&frame);
        }
    }
    (ends.0.unwrap(), ends.1.unwrap())
}

fn member(node: NodeId, holder: &CertificateHolder, trusted: &Issuer, words: Option<&str>) -> Admission {
    let kind =
        if words.is_some() { CredentialKind::PasswordAndCertificate } else { CredentialKind::Certificate };
    let own = holder.delegate(&plant(kind), &node, Epoch::new(7).unwrap()).unwrap();
    let certification = Certification::new(own, trust(trusted));
    let name = MeshName::new("plant").unwrap();
    let admission = match words {
        None => Admission::certificate(&name, certification),
        Some(words) => {
            let password = Password::new(words).unwrap();
            let password = StretchedPassword::stretch_beside_certificate(&password, &name).unwrap();
            Admission::password_and_certificate(password, certification)
        }
    };
    assert_eq!((admission.kind(), *admission.mesh()), (kind, plant(kind)));
    admission
}

fn refused(reason: AdmissionRefusal, by: RefusedBy) -> impl Fn(&Output) -> bool {
    move |end| matches!(end, Output::Refused(refused) if refused.reason == reason && refused.by == by)
}

#[test]
fn valid_certificates_are_mutually_admitted() {
    let root = authority("plant authority");
    let holder = |name| issue(&root, &[], &params(name));
    for words in [None, Some("the same words")] {
        let ends = run_admission(
            &member(ANN, &holder("ann"), &root, words),
            &member(BOB, &holder("bob"), &root, words),
        );
        assert!(matches!(ends, (Output::Admitted(_), Output::Admitted(_))), "{ends:?}");
    }
}

#[test]
fn both_sides_report_which_of_them_refused_an_untrusted_certificate() {
    let (root, foreign) = (authority("plant authority"), authority("foreign authority"));
    let holder = |issuer, name| issue(issuer, &[], &params(name));
    let reason = AdmissionRefusal::UnknownIssuer;
    // The opener's certificate is foreign, although the opener trusts the right CA.
    let eve = member(ANN, &holder(&foreign, "eve"), &root, None);
    let bob = member(BOB, &holder(&root, "bob"), &root, None);
    let ends = run_admission(&eve, &bob);
    assert!(refused(reason, RefusedBy::Peer)(&ends.0) && refused(reason, RefusedBy::Us)(&ends.1), "{ends:?}");
    // The responder's certificate is foreign.
    let ann = member(ANN, &holder(&root, "ann"), &root, None);
    let eve = member(BOB, &holder(&foreign, "eve"), &root, None);
    let ends = run_admission(&ann, &eve);
    assert!(refused(reason, RefusedBy::Us)(&ends.0) && refused(reason, RefusedBy::Peer)(&ends.1), "{ends:?}");
}

#[test]
#[ignore = "slow"]
fn combined_mode_requires_both_password_and_certificate() {
    let (root, foreign) = (authority("plant authority"), authority("foreign authority"));
    let holder = |issuer, name| issue(issuer, &[], &params(name));
    let bob = member(BOB, &holder(&root, "bob"), &root, Some("the right words"));
    let wrong_words = member(ANN, &holder(&root, "ann"), &root, Some("other words"));
    let ends = run_admission(&wrong_words, &bob);
    assert!(refused(AdmissionRefusal::BadCredential, RefusedBy::Us)(&ends.0), "{ends:?}");
    let wrong_issuer = member(ANN, &holder(&foreign, "ann"), &root, Some("the right words"));
    let ends = run_admission(&wrong_issuer, &bob);
    assert!(refused(AdmissionRefusal::UnknownIssuer, RefusedBy::Us)(&ends.1), "{ends:?}");
    // A certificate alone is the credential of a different mesh.
    let certificate_alone = member(ANN, &holder(&root, "ann"), &root, None);
    let ends = run_admission(&certificate_alone, &bob);
    assert!(refused(AdmissionRefusal::UnknownMesh, RefusedBy::Us)(&ends.1), "{ends:?}");
}

#[test]
fn admission_rule_can_decline_valid_credential() {
    let root = authority("plant authority");
    let holder = |name| issue(&root, &[], &params(name));
    let not = |name: &'static str| {
        AdmissionRule::new(move |applicant| applicant.name.as_ref().is_none_or(|n| n.as_str() != name))
    };
    let ann = member(ANN, &holder("ann"), &root, None);
    let bob = member(BOB, &holder("bob"), &root, None);
    let declined = |by| refused(AdmissionRefusal::Declined, by);
    let ends = run_admission(&ann, &bob.clone().with_rule(not("ann")));
    assert!(declined(RefusedBy::Peer)(&ends.0) && declined(RefusedBy::Us)(&ends.1), "{ends:?}");
    let ends = run_admission(&ann.clone().with_rule(not("bob")), &bob);
    assert!(declined(RefusedBy::Us)(&ends.0) && declined(RefusedBy::Peer)(&ends.1), "{ends:?}");
    let ends = run_admission(&ann.with_rule(not("eve")), &bob.with_rule(not("eve")));
    assert!(matches!(ends, (Output::Admitted(_), Output::Admitted(_))), "{ends:?}");
    // Without certificates, the rule sees only the node id. A panic declines the node.
    let open = || Admission::open(&MeshName::new("plant").unwrap());
    let ends =
        run_admission(&open(), &open().with_rule(AdmissionRule::new(|applicant| applicant.node != ANN)));
    assert!(declined(RefusedBy::Peer)(&ends.0), "{ends:?}");
    let ends = run_admission(&open().with_rule(AdmissionRule::new(|_| panic!("a bug"))), &open());
    assert!(declined(RefusedBy::Us)(&ends.0), "{ends:?}");
}

#[test]
fn replacing_the_trusted_authorities_takes_effect_at_the_next_admission() {
    let (old, new) = (authority("old authority"), authority("new authority"));
    let ann = member(ANN, &issue(&new, &[], &params("ann")), &new, None);
    let bob = member(BOB, &issue(&new, &[], &params("bob")), &old, None);
    assert!(matches!(run_admission(&ann, &bob), (Output::Refused(_), Output::Refused(_))));
    bob.certification().unwrap().replace_authorities(trust(&new));
    assert!(matches!(run_admission(&ann, &bob), (Output::Admitted(_), Output::Admitted(_))));
    let frame = AdmissionFrame::Certificate(ann.certification().unwrap().own());
    assert!(frame.encode().len() < 800, "a plain certificate is small: {}", frame.encode().len());
}
