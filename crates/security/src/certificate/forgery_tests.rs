//! Tests of certificates and expulsions that a hostile member makes with its own keys.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{
    Epoch, Expulsion, MemberCertificate, MemberName, MeshId, MeshName, Rights, SignedKeyEntry,
};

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

#[test]
fn invitee_cannot_come_back_under_its_reinstated_inviter() {
    let ((owner, certification), key) = (mesh(), Identity::generate());
    let admin = enroll(&owner, &invitee("admin", "read:# invite"));
    let deputy = enroll(&admin, &invitee("deputy", "read:# invite"));
    let mut issued =
        deputy.enroll(&invitee("guest", "read:a"), *key.node_id().as_bytes(), None, NOW).unwrap();

    let entry = SignedKeyEntry::member(owner.reinstate(&deputy.chain()[0], NOW).unwrap());
    let deputy = deputy.reinstated(&entry.encoded, NOW).unwrap();
    let renewed = owner.renew(&shown(&deputy, &key), NOW).unwrap();
    issued.chain = vec![issued.chain[0].clone(), renewed.issuer];
    let is_admitted = MemberCredential::unverified(&key, issued)
        .is_ok_and(|guest| certification.check(&MESH, &key.node_id(), &shown(&guest, &key), NOW).is_ok());
    assert!(!is_admitted);
}

#[test]
fn reinstatement_with_a_stray_certificate_is_refused() {
    let (owner, _) = mesh();
    let admin = enroll(&owner, &invitee("admin", "read:# invite"));
    let sensor = enroll(&admin, &invitee("sensor", "read:a"));
    let mut chain = owner.reinstate(&sensor.chain()[0], NOW).unwrap();
    assert!(sensor.reinstated(&SignedKeyEntry::member(chain.clone()).encoded, NOW).is_some());
    chain.push(admin.chain()[0].clone());
    assert!(sensor.reinstated(&SignedKeyEntry::member(chain).encoded, NOW).is_none());
}

#[test]
fn expired_administrator_proves_no_expulsion_to_a_member_that_it_dials() {
    let ((owner, _), node) = (mesh(), Identity::generate());
    let mut brief = invitee("admin", "expel");
    brief.lifetime = Duration::from_secs(3600);
    let admin = shown(&enroll(&owner, &brief), &node);
    let sensor = shown(&enroll(&owner, &invitee("sensor", "read:a")), &Identity::generate());
    let sensor = Certification::new(sensor, owner.authorities().unwrap());
    let signer = (node.node_id(), Arc::new(admin), NOW.as_secs());
    let expulsion = Expulsion::new(&MESH, (&name("sensor"), NOW.as_secs()), signer, |bytes| node.sign(bytes));
    assert!(sensor.is_signer_current(&MESH, &expulsion, NOW));
    assert!(!sensor.is_signer_current(&MESH, &expulsion, NOW + 2 * brief.lifetime));
}
