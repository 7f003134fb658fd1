//! Tests of certificates and expulsions that a hostile member makes with its own keys.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{Epoch, Expulsion, MemberCertificate, MemberName, MeshId, MeshName, Rights};

use super::inviter::Inviter;
use super::{CertificateFault, Certification, ExpulsionFault, Invitee, MemberCredential};
use crate::Identity;

const NOW: Duration = Duration::from_secs(1_800_000_000);
const MESH: MeshId = MeshId::from_bytes([1; 32]);

fn name(text: &str) -> MemberName {
    MemberName::new(text).unwrap()
}

fn invitee(text: &str, rights: &str) -> Invitee {
    Invitee::new(name(text), rights.parse().unwrap())
}

fn shown(member: &MemberCredential, node: &Identity) -> MemberCertificate {
    member.holder().delegate(&MESH, &node.node_id(), Epoch::new(1).unwrap()).unwrap()
}

fn mesh() -> (MemberCredential, Certification) {
    let owner = MemberCredential::create(&MeshName::new("m").unwrap(), &name("owner"), NOW).unwrap();
    let certification =
        Certification::new(shown(&owner, &Identity::generate()), owner.authorities().unwrap());
    (owner, certification)
}

fn enroll(inviter: &MemberCredential, invitee: &Invitee) -> MemberCredential {
    let key = Identity::generate();
    MemberCredential::unverified(&key, inviter.enroll(invitee, *key.node_id().as_bytes(), None, NOW).unwrap())
        .unwrap()
}

#[test]
fn inviter_cannot_sign_more_rights_than_it_has() {
    let ((owner, certification), key) = (mesh(), Identity::generate());
    let own = owner.enroll(&invitee("ann", "invite read:a/#"), *key.node_id().as_bytes(), None, NOW).unwrap();
    let hostile = Inviter { own: &own, rights: &Rights::ALL, key: &key, is_owner: false };
    for (rights, is_valid) in [("read:a/b", true), ("read:#", false), ("expel", false), ("all", false)] {
        let node = Identity::generate();
        let issued =
            hostile.enroll(&invitee("bob", rights), *node.node_id().as_bytes(), (None, NOW)).unwrap();
        let shown = shown(&MemberCredential::unverified(&node, issued).unwrap(), &node);
        assert_eq!(certification.check(&MESH, &node.node_id(), &shown, NOW).is_ok(), is_valid, "{rights}");
    }
}

#[test]
fn member_without_the_right_to_invite_cannot_sign_certificates() {
    let ((owner, certification), key, node) = (mesh(), Identity::generate(), Identity::generate());
    let mut own = owner.enroll(&invitee("ann", "read:a"), *key.node_id().as_bytes(), None, NOW).unwrap();
    own.issuer = own.chain[0].clone();
    let hostile = Inviter { own: &own, rights: &Rights::ALL, key: &key, is_owner: false };
    let issued = hostile.enroll(&invitee("bob", "read:a"), *node.node_id().as_bytes(), (None, NOW)).unwrap();
    let shown = shown(&MemberCredential::unverified(&node, issued).unwrap(), &node);
    assert!(certification.check(&MESH, &node.node_id(), &shown, NOW).is_err());
}

#[test]
fn member_cannot_state_other_rights_than_its_certificate() {
    let ((owner, certification), node) = (mesh(), Identity::generate());
    let honest = shown(&enroll(&owner, &invitee("ann", "read:a")), &node);
    for (rights, is_valid) in [("read:a", true), ("read:a archive", false), ("all", false)] {
        let stated = honest.clone().with_rights(rights.parse().unwrap()).unwrap();
        assert_eq!(certification.check(&MESH, &node.node_id(), &stated, NOW).is_ok(), is_valid, "{rights}");
    }
}

#[test]
fn expulsion_needs_the_right_and_the_signature_of_a_member() {
    let ((owner, certification), node) = (mesh(), Identity::generate());
    let expulsion = |certificate, of: &str| {
        let signer = (node.node_id(), Arc::new(certificate), NOW.as_secs());
        Expulsion::new(&MESH, (&name(of), NOW.as_secs()), signer, |bytes| node.sign(bytes))
    };
    let check = |expulsion: &Expulsion| certification.check_expulsion(&MESH, expulsion, NOW);
    let guard = shown(&enroll(&owner, &invitee("guard", "expel")), &node);
    let guest = shown(&enroll(&owner, &invitee("guest", "read:#")), &node);
    let valid = expulsion(guard.clone(), "guest");
    assert_eq!(check(&valid), Ok(()));

    assert!(matches!(check(&expulsion(guest.clone(), "guard")), Err(ExpulsionFault::Forbidden(_))));
    let claimed = guest.with_rights("expel".parse().unwrap()).unwrap();
    assert!(matches!(check(&expulsion(claimed, "guard")), Err(ExpulsionFault::Signer(_))));
    assert!(matches!(check(&expulsion(shown(&mesh().0, &node), "guard")), Err(ExpulsionFault::Signer(_))));
    let signer = (node.node_id(), Arc::new(guard), NOW.as_secs() - 1000);
    let backdated = Expulsion::new(&MESH, (&name("guest"), NOW.as_secs()), signer, |bytes| node.sign(bytes));
    assert_eq!(check(&backdated), Err(ExpulsionFault::Backdated));
    let mut renamed = valid.clone();
    renamed.name = name("sensor");
    assert_eq!(check(&renamed), Err(ExpulsionFault::Signature));

    certification.expel(&expulsion(shown(&owner, &node), "guard"));
    assert_eq!(check(&valid), Err(CertificateFault::Expelled.into()));
}

#[test]
fn renewal_may_only_extend_the_validity() {
    let ((owner, _), key, later) = (mesh(), Identity::generate(), NOW + Duration::from_secs(60));
    let issue = |invitee: &Invitee, now| owner.enroll(invitee, *key.node_id().as_bytes(), None, now).unwrap();
    let ann = MemberCredential::unverified(&key, issue(&invitee("ann", "read:a"), NOW)).unwrap();
    let renew = |now| owner.renew(&shown(&ann, &key), now).unwrap();
    assert!(ann.renewed(renew(later), later).is_some() && ann.renewed(renew(NOW), later).is_none());
    for other in [invitee("bob", "read:a"), invitee("ann", "none"), invitee("ann", "read:a")] {
        assert!(ann.renewed(issue(&other, later), later).is_none(), "{other:?}");
    }
}
