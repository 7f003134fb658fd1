//! Tests of meshes with certificates: verified member names, revocation and expulsion.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use peerchannel::{
    Applicant, CertificateFiles, CertificateRefusal, Config, History, Incoming, Join, JoinError, MemberLoss,
    Mesh, MeshEvent, Refusal, SimulatedDisk, StoreOptions,
};
use peerchannel_security::CLOCK_SKEW;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::common::{PASSWORD, at, event, next_message, timing, within};
use crate::world::World;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Documented time limit for expelling a linked member.
const EXPULSION_MAX: Duration = Duration::from_secs(10);

/// A CA and the temporary folder that holds its files.
struct Authority {
    folder: tempfile::TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
    revoked: Vec<u64>,
}

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let mut authority = Self { folder: tempfile::tempdir().unwrap(), issuer, revoked: Vec::new() };
        std::fs::write(authority.path("ca.pem"), authority.issuer.pem()).unwrap();
        authority.revoke(0);
        authority
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn issue(&self, name: &str, number: u64, ends: SystemTime) {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from(number));
        params.not_after = ends.into();
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    fn revoke(&mut self, number: u64) {
        self.revoked.push(number);
        let revoked = |number: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*number),
            revocation_time: SystemTime::now().into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: SystemTime::now().into(),
            next_update: (SystemTime::now() + DAY).into(),
            crl_number: SerialNumber::from(self.revoked.len() as u64),
            issuing_distribution_point: None,
            revoked_certs: self.revoked.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        std::fs::write(self.path("crl.pem"), list.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
    }

    /// Returns the certificate files of a member that trusts this CA.
    fn files(&self, name: &str) -> CertificateFiles {
        let (certificate, key) = (self.path(&format!("{name}.pem")), self.path(&format!("{name}.key")));
        CertificateFiles::new(self.path("ca.pem"), certificate, key).revocations(self.path("crl.pem"))
    }

    fn member(&self, name: &str, number: u64) -> Join {
        self.issue(name, number, SystemTime::now() + DAY);
        join(self.files(name))
    }
}

fn join(files: CertificateFiles) -> Join {
    let join = Mesh::join("plant").listen("127.0.0.1:0".parse().unwrap());
    join.resolver("static:127.0.0.1:9").certificate(files)
}

fn refused(event: &MeshEvent) -> bool {
    matches!(event, MeshEvent::Refused { .. })
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_a_certificate_can_rejoin_with_a_higher_epoch() {
    let authority = Authority::new("plant authority");
    let ann = authority.member("ann", 1).await.unwrap();
    authority.issue("bob", 2, SystemTime::now() + DAY);
    crate::epochs::check_clones(&ann, || join(authority.files("bob")).resolver(at(&ann))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_names_come_from_their_certificates() {
    let authority = Authority::new("plant authority");
    let ann = authority.member("ann", 1).await.unwrap();
    let bob = authority.member("bob", 2).resolver(at(&ann)).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    let mut inbox = ann.channel("c").subscribe();
    bob.channel("c").publish("hello").await.unwrap();
    let message = next_message(&mut inbox).await;
    assert_eq!((message.name.as_str(), message.text()), ("bob", "hello".into()));
    assert_eq!(ann.name().as_str(), "ann");
    let error = authority.member("cy", 3).name("the boss").await.unwrap_err();
    assert!(matches!(error, JoinError::NameOfCertificate { .. }), "{error}");
}

/// The name in a publisher's certificate is verified by every receiver, not only by its neighbors.
#[tokio::test(flavor = "multi_thread")]
async fn name_of_non_neighbor_is_verified() {
    let authority = Authority::new("plant authority");
    // Without referrals, a node links only to the peers that its resolvers return.
    let mut config = Config::default();
    config.mesh.referrals = false;
    let member = |name, number| authority.member(name, number).config(config.clone());
    let bob = member("bob", 1).await.unwrap();
    let ann = member("ann", 2).resolver(at(&bob)).await.unwrap();
    let cy = member("cy", 3).resolver(at(&bob)).await.unwrap();
    for mesh in [&ann, &cy] {
        within(mesh.wait_online()).await.unwrap();
    }
    let mut inbox = ann.channel("c").subscribe();
    cy.channel("c").publish("from afar").await.unwrap();
    let message = next_message(&mut inbox).await;
    assert_eq!((message.name.as_str(), message.text()), ("cy", "from afar".into()));
    let neighbors = ann.status().await.unwrap().neighbors;
    assert_eq!(neighbors.iter().map(|neighbor| neighbor.node).collect::<Vec<_>>(), [bob.node_id()]);
}

/// If one of several CRLs is damaged, revocations in the others still apply.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_crl_does_not_disable_other_crls() {
    let mut authority = Authority::new("plant authority");
    let mut second = Authority::new("another authority");
    second.revoke(7);
    std::fs::copy(second.path("crl.pem"), authority.path("second.pem")).unwrap();
    authority.issue("ann", 1, SystemTime::now() + DAY);
    let files = authority.files("ann").revocations(authority.path("second.pem"));
    let ann = join(files).await.unwrap();
    let bob = authority.member("bob", 2).resolver(at(&ann)).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    let mut events = ann.events();
    std::fs::write(authority.path("second.pem"), "half a li").unwrap();
    authority.revoke(2);
    let is_bob =
        |event: &MeshEvent| matches!(event, MeshEvent::Expelled { name, .. } if name.as_str() == "bob");
    event(&mut events, "expulsion", is_bob).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_peers_report_the_refusal_of_a_certificate_from_another_ca() {
    let (authority, other) = (Authority::new("plant authority"), Authority::new("foreign authority"));
    let ann = authority.member("ann", 1).await.unwrap();
    let mut at_ann = ann.events();
    other.issue("eve", 1, SystemTime::now() + DAY);
    // Eve trusts the mesh's CA, but her own certificate is from another CA.
    let files = CertificateFiles::new(authority.path("ca.pem"), other.path("eve.pem"), other.path("eve.key"));
    let eve = join(files).resolver(at(&ann)).await.unwrap();
    let reported = event(&mut eve.events(), "refusal", refused).await;
    let reason = |own| Refusal::Certificate { reason: CertificateRefusal::UnknownIssuer, own };
    assert!(matches!(&reported, MeshEvent::Refused { reason: r, .. } if *r == reason(true)), "{reported}");
    let reported = event(&mut at_ann, "turning away", |e| matches!(e, MeshEvent::TurnedAway { .. })).await;
    assert!(
        matches!(&reported, MeshEvent::TurnedAway { reason: r, .. } if *r == reason(false)),
        "{reported}"
    );
    // A node that trusts another CA rejects the peer before presenting its own certificate.
    other.issue("eve", 2, SystemTime::now() + DAY);
    let eve = join(other.files("eve")).resolver(at(&ann)).await.unwrap();
    let reported = event(&mut eve.events(), "refusal", refused).await;
    assert!(matches!(&reported, MeshEvent::Refused { reason: r, .. } if *r == reason(false)), "{reported}");
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_member_is_expelled_and_refused() {
    let mut authority = Authority::new("plant authority");
    let ann = authority.member("ann", 1).await.unwrap();
    let bob = authority.member("bob", 2).resolver(at(&ann)).await.unwrap();
    let cy = authority.member("cy", 3).resolver(at(&ann)).await.unwrap();
    for mesh in [&bob, &cy] {
        within(mesh.wait_online()).await.unwrap();
    }
    let mut streams = ann.channel("calls").streams();
    let mut call = within(cy.channel("calls").open_stream(ann.node_id())).await.unwrap();
    let mut taken = within(streams.next()).await.unwrap();
    call.write_all(b"hello").await.unwrap();
    within(taken.read_exact(&mut [0; 5])).await.unwrap();
    let mut events = [ann.events(), bob.events()];
    let mut at_cy = cy.events();
    let started = Instant::now();
    authority.revoke(3);
    for events in &mut events {
        let reported = event(events, "expulsion", |e| matches!(e, MeshEvent::Expelled { .. })).await;
        let MeshEvent::Expelled { node, name, reason } = reported else { panic!() };
        assert_eq!((node, name.as_str(), reason), (cy.node_id(), "cy", CertificateRefusal::Revoked));
        event(events, "its end", |e| matches!(e, MeshEvent::MemberDown { reason: MemberLoss::Expelled, .. }))
            .await;
    }
    event(&mut at_cy, "being alone", |e| *e == MeshEvent::Offline).await;
    timing("a revoked member has no links", EXPULSION_MAX, started.elapsed());
    let reported = event(&mut at_cy, "refusal", refused).await;
    let MeshEvent::Refused { reason, .. } = reported else { panic!() };
    assert_eq!(reason, Refusal::Certificate { reason: CertificateRefusal::Revoked, own: true });
    assert!(ann.members().await.unwrap().iter().all(|member| member.node != cy.node_id()));
    let mut rest = Vec::new();
    assert!(within(taken.read_to_end(&mut rest)).await.is_err(), "what it had open has ended too");
    // The remaining members still exchange messages.
    let mut inbox = bob.channel("c").subscribe();
    ann.channel("c").publish("among us").await.unwrap();
    assert_eq!(next_message(&mut inbox).await.text(), "among us");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn member_with_expired_certificate_is_expelled() {
    let authority = Authority::new("plant authority");
    let ann = authority.member("ann", 1).await.unwrap();
    let mut at_ann = ann.events();
    // The certificate has expired, but the clock skew tolerance keeps it valid for ten more seconds.
    authority.issue("bob", 2, SystemTime::now() - CLOCK_SKEW + Duration::from_secs(10));
    let bob = join(authority.files("bob")).resolver(at(&ann)).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    let reported = event(&mut at_ann, "expulsion", |e| matches!(e, MeshEvent::Expelled { .. })).await;
    let MeshEvent::Expelled { node, reason, .. } = reported else { panic!() };
    assert_eq!((node, reason), (bob.node_id(), CertificateRefusal::Expired));
    event(&mut at_ann, "being alone", |e| *e == MeshEvent::Offline).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn archived_messages_stay_readable_after_their_certificate_expires() {
    let authority = Authority::new("plant authority");
    let disk = SimulatedDisk::default();
    let archive = || authority.member("ann", 1).store_with(StoreOptions::on_disk(disk.clone()));
    let publisher = |ann| join(authority.files("bob")).identity(authority.path("bob.id")).resolver(at(ann));
    let ann = archive().await.unwrap();
    authority.issue("bob", 2, SystemTime::now() + DAY);
    let bob = publisher(&ann).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    bob.channel("a").publish("before").await.unwrap().stored(1).await.unwrap();
    bob.leave().await;
    ann.leave().await;

    // After the restart, only the store has the message.
    let ann = archive().await.unwrap();
    let mut at_ann = ann.events();
    authority.issue("bob", 2, SystemTime::now() - CLOCK_SKEW + Duration::from_secs(10));
    let _bob = publisher(&ann).await.unwrap();
    event(&mut at_ann, "expulsion", |e| matches!(e, MeshEvent::Expelled { .. })).await;
    let _cy = authority.member("cy", 3).resolver(at(&ann)).await.unwrap();
    let mut history = ann.channel("a").subscribe().history(History::Last(9)).await.unwrap();
    let first = within(history.next()).await;
    assert!(matches!(&first, Some(Incoming::Message(message)) if message.text() == "before"), "{first:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn archive_recovers_the_message_of_a_publisher_that_left_long_before_its_disk_was_freed() {
    let (authority, disk) = (Authority::new("plant authority"), SimulatedDisk::default());
    authority.issue("ann", 1, SystemTime::now() + DAY);
    authority.issue("bob", 2, SystemTime::now() + DAY);
    let mut world = World::new();
    let mut member = |name| world.join_mesh("plant", name).certificate(authority.files(name));
    let ann = member("ann").store_with(StoreOptions::on_disk(disk.clone())).await.unwrap();
    let bob = member("bob").resolver(at(&ann)).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    disk.set_full(true);
    bob.channel("a").publish("late").await.unwrap();
    // The only custodian has the message in memory, and does not confirm it.
    assert_eq!(bob.leave_within(Duration::from_secs(5)).await.unwrap_err().uncommitted, 1);
    tokio::time::sleep(Duration::from_mins(20)).await;
    disk.set_full(false);
    tokio::time::sleep(Duration::from_secs(10)).await;
    ann.leave().await;

    let ann = member("ann").store_with(StoreOptions::on_disk(disk)).await.unwrap();
    let _bob = member("bob").resolver(at(&ann)).await.unwrap();
    let mut history = ann.channel("a").subscribe().history(History::Last(9)).await.unwrap();
    let first = within(history.next()).await;
    assert!(matches!(&first, Some(Incoming::Message(message)) if message.text() == "late"), "{first:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn mesh_with_password_and_certificates_refuses_a_node_with_only_a_certificate() {
    let authority = Authority::new("plant authority");
    let both = |name, number| authority.member(name, number).password(PASSWORD);
    let ann = both("ann", 1).await.unwrap();
    let bob = both("bob", 2).resolver(at(&ann)).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    let alone = authority.member("cy", 3).resolver(at(&ann)).await.unwrap();
    let reported = event(&mut alone.events(), "refusal", refused).await;
    assert!(matches!(reported, MeshEvent::Refused { reason: Refusal::UnknownMesh, .. }), "{reported}");
    let wrong = authority.member("di", 4).password("copper lantern misty walnut fable drum");
    let wrong = wrong.resolver(at(&ann)).await.unwrap();
    let reported = event(&mut wrong.events(), "refusal", refused).await;
    assert!(matches!(reported, MeshEvent::Refused { reason: Refusal::BadCredential, .. }), "{reported}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_accepts_no_link_or_message_from_a_peer_that_it_declined() {
    let authority = Authority::new("plant authority");
    let bob = authority.member("bob", 2).await.unwrap();
    let not_eve = |who: &Applicant| who.name.as_ref().is_some_and(|name| name.as_str() != "eve");
    let ann = authority.member("ann", 1).admit_if(not_eve).resolver(at(&bob)).await.unwrap();
    within(ann.wait_online()).await.unwrap();
    // Bob admits Eve and forwards her messages.
    let eve = authority.member("eve", 3).resolver(at(&ann)).resolver(at(&bob)).await.unwrap();
    let mut at_eve = eve.events();
    let reported = event(&mut at_eve, "refusal", refused).await;
    assert!(matches!(reported, MeshEvent::Refused { reason: Refusal::Declined, .. }), "{reported}");
    within(eve.wait_online()).await.unwrap();
    let (mut at_ann, mut at_bob) = (ann.channel("c").subscribe(), bob.channel("c").subscribe());
    eve.channel("c").publish("it is me").await.unwrap();
    assert_eq!(next_message(&mut at_bob).await.text(), "it is me");
    bob.channel("c").publish("and me").await.unwrap();
    assert_eq!(next_message(&mut at_ann).await.text(), "and me");
    assert!(ann.members().await.unwrap().iter().all(|member| member.name.as_str() != "eve"));
}

#[tokio::test(flavor = "multi_thread")]
async fn reloading_certificates_and_joining_both_fail_if_the_crl_is_damaged() {
    let authority = Authority::new("plant authority");
    let ann = authority.member("ann", 1).await.unwrap();
    let mut events = ann.events();
    std::fs::write(authority.path("crl.pem"), "-----BEGIN X509 CRL-----\nhalf of it").unwrap();
    assert!(ann.reload_certificates().await.unwrap_err().to_string().contains("crl.pem"));
    let reported =
        event(&mut events, "warning", |e| matches!(e, MeshEvent::CertificatesUnusable { .. })).await;
    assert!(reported.to_string().contains("crl.pem"), "{reported}");
    let bob = authority.member("bob", 2);
    assert!(matches!(bob.await.unwrap_err(), JoinError::Certificate(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_expels_a_revoked_member_even_if_its_own_certificate_file_is_damaged() {
    let mut authority = Authority::new("plant authority");
    let ann = authority.member("ann", 1).await.unwrap();
    let bob = authority.member("bob", 2).resolver(at(&ann)).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    let mut at_ann = ann.events();
    std::fs::write(authority.path("ann.pem"), "half of a renewed one").unwrap();
    authority.revoke(2);
    assert!(ann.reload_certificates().await.unwrap_err().to_string().contains("ann.pem"));
    event(&mut at_ann, "expulsion", |e| matches!(e, MeshEvent::Expelled { .. })).await;
}

/// Asserts that `mesh` refuses a joining member because its certificate is revoked. The joining member has no
/// CRL.
async fn assert_revoked(mesh: &Mesh, authority: &Authority, number: u64) {
    authority.issue("eve", number, SystemTime::now() + DAY);
    let path = |name| authority.path(name);
    std::fs::write(path("eve-ca.pem"), authority.issuer.pem()).unwrap();
    let files = CertificateFiles::new(path("eve-ca.pem"), path("eve.pem"), path("eve.key"));
    let eve = join(files).resolver(at(mesh)).await.unwrap();
    let reported = event(&mut eve.events(), "a verdict", |e| refused(e) || *e == MeshEvent::Online).await;
    let revoked = Refusal::Certificate { reason: CertificateRefusal::Revoked, own: true };
    assert!(matches!(&reported, MeshEvent::Refused { reason, .. } if *reason == revoked), "{reported}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crl_stays_in_force_until_a_newer_one_replaces_it() {
    let (mut authority, second) = (Authority::new("plant authority"), Authority::new("second authority"));
    let crl = |authority: &Authority| std::fs::read(authority.path("crl.pem")).unwrap();
    std::fs::write(authority.path("ca.pem"), authority.issuer.pem() + &second.issuer.pem()).unwrap();
    let older = crl(&authority);
    authority.revoke(9);
    let same_number = crl(&authority);
    authority.revoked.pop();
    authority.revoke(2);
    let ann = authority.member("ann", 1).await.unwrap();
    for replacement in [older, same_number, crl(&Authority::new("plant authority")), crl(&second), Vec::new()]
    {
        std::fs::write(authority.path("crl.pem"), replacement).unwrap();
        let error = ann.reload_certificates().await.unwrap_err().to_string();
        assert!(error.contains("crl.pem"), "{error}");
        assert_revoked(&ann, &authority, 2).await;
    }
    authority.revoke(3);
    std::fs::write(authority.path("crl.pem"), [crl(&authority), crl(&second)].concat()).unwrap();
    ann.reload_certificates().await.unwrap();
    // A CA can be retired together with its CRL.
    std::fs::write(authority.path("ca.pem"), authority.issuer.pem()).unwrap();
    authority.revoke(4);
    ann.reload_certificates().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_ca_file_does_not_block_a_new_crl() {
    let mut authority = Authority::new("plant authority");
    let ann = authority.member("ann", 1).await.unwrap();
    std::fs::write(authority.path("ca.pem"), "truncated").unwrap();
    authority.revoke(2);
    assert!(ann.reload_certificates().await.unwrap_err().to_string().contains("ca.pem"));
    assert_revoked(&ann, &authority, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_with_the_crl_of_another_ca_fails() {
    let authority = Authority::new("plant authority");
    for name in ["plant authority", "another authority"] {
        std::fs::copy(Authority::new(name).path("crl.pem"), authority.path("crl.pem")).unwrap();
        let error = authority.member("ann", 1).await.unwrap_err().to_string();
        assert!(error.contains("crl.pem"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_message_of_a_revoked_publisher_is_reported_as_a_gap() {
    let mut authority = Authority::new("plant authority");
    let store = authority.path("store");
    let archive = authority.member("archive", 1).store(&store).await.unwrap();
    for (name, number) in [("ann", 2), ("eve", 3)] {
        let publisher = authority.member(name, number).resolver(at(&archive)).await.unwrap();
        within(publisher.channel(name).publish("hello").await.unwrap().stored(1)).await.unwrap();
        publisher.leave().await;
    }
    archive.leave().await;
    authority.revoke(3);

    let archive = join(authority.files("archive")).store(&store).await.unwrap();
    let bob = authority.member("bob", 4).resolver(at(&archive)).await.unwrap();
    let last = |name| bob.channel(name).subscribe().history(History::Last(1));
    assert_eq!(next_message(&mut last("ann").await.unwrap()).await.to_string(), "ann: hello");
    assert!(matches!(within(last("eve").await.unwrap().next()).await, Some(Incoming::Gap(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn history_signed_under_old_ca_or_revoked_certificate_needs_explicit_trust() {
    let (mut old, new) = (Authority::new("old"), Authority::new("new"));
    let store = old.path("store");
    let archive = old.member("archive", 1).store(&store).await.unwrap();
    for (name, number) in [("ann", 2), ("bob", 3)] {
        let writer = old.member(name, number).resolver(at(&archive)).await.unwrap();
        within(writer.channel(name).publish("x").await.unwrap().stored(1)).await.unwrap();
        writer.leave().await;
    }
    archive.leave().await;
    old.revoke(3);
    new.issue("archive", 1, SystemTime::now() + DAY);
    let retired = || new.files("archive").trust_history(old.path("ca.pem"));
    let bundle = ["ca.pem", "crl.pem"].map(|name| std::fs::read(old.path(name)).unwrap()).concat();
    std::fs::write(old.path("bundle.pem"), bundle).unwrap();
    for (case, (files, readable)) in [
        (new.files("archive"), [false, false]),
        (retired(), [true, true]),
        (new.files("archive").trust_history(old.path("bundle.pem")), [true, false]),
        (retired().revocations(old.path("bundle.pem")), [true, false]),
        (old.files("archive").trust_history(old.path("ca.pem")), [true, false]),
        (old.files("archive").trust_history(old.path("bob.pem")), [true, true]),
    ]
    .into_iter()
    .enumerate()
    {
        let archive = join(files).store(&store).await.unwrap();
        let read = async |name| {
            let mut history = archive.channel(name).subscribe().history(History::Last(1)).await.unwrap();
            match within(history.next()).await.unwrap() {
                Incoming::Message(_) => true,
                Incoming::Gap(gap) if gap.untrusted => false,
                other => panic!("{other}"),
            }
        };
        assert_eq!(<[bool; 2]>::from(tokio::join!(read("ann"), read("bob"))), readable, "case {case}");
        let bob = join(CertificateFiles::new(old.path("ca.pem"), old.path("bob.pem"), old.path("bob.key")));
        let bob = bob.resolver(at(&archive)).await.unwrap();
        event(&mut bob.events(), "a refusal", refused).await;
        archive.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stats_show_certificate_renewal_and_refusals() {
    let authority = Authority::new("plant authority");
    let ann = authority.member("ann", 1).await.unwrap();
    let (mut events, stats) = (ann.events(), ann.stats().await.unwrap());
    assert_eq!((stats.admissions_refused, stats.store), (0, None));
    let renewed = stats.certificate_expiry.unwrap() + DAY;
    authority.issue("ann", 2, renewed);
    ann.reload_certificates().await.unwrap();
    within(async { while ann.stats().await.unwrap().certificate_expiry != Some(renewed) {} }).await;

    let _stranger = Authority::new("other").member("eve", 1).resolver(at(&ann)).await.unwrap();
    within(async { while !matches!(events.next().await.unwrap(), MeshEvent::TurnedAway { .. }) {} }).await;
    assert!(ann.stats().await.unwrap().admissions_refused > 0);
}
