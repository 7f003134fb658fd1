//! Tests of sealed channels: what forwarders see, how keys reach readers, and what a missing key does.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use peerchannel::error::{PublishError, PublishRejectReason};
use peerchannel::security::{MemberCredential, create_sealed_mesh};
use peerchannel::{History, Incoming, IncompleteReason, Join, Mesh, SimulatedDisk, StoreOptions};
use peerchannel_wire::{MemberFile, MeshName};
use peerchannel_work::{Group, GroupError};
use tokio::time::Instant;

use super::eavesdropper::Wiretap;
use super::{invitee, items, wait};
use crate::common::at;
use crate::world::{World, next_message, within};

/// A mesh that seals `s/#`. Its members have files, and are online only while a test says so.
struct Site {
    world: World,
    folder: tempfile::TempDir,
    disk: SimulatedDisk,
    wiretap: Wiretap,
    began: Instant,
}

impl Site {
    /// Enrolls the members one by one, with no other member than the owner online.
    async fn new(members: &[(&str, &str)]) -> Self {
        let (world, folder) = (World::new(), tempfile::tempdir().unwrap());
        let mut site = Self {
            world,
            folder,
            disk: SimulatedDisk::default(),
            wiretap: Wiretap::default(),
            began: Instant::now(),
        };
        create_sealed_mesh("m", "owner", ["s/#".parse().unwrap()])
            .unwrap()
            .save_new(&site.file("owner"))
            .unwrap();
        for (name, rights) in [("archive", "archive")].iter().chain(members) {
            site.enroll("owner", name, rights).await;
        }
        site
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn join(&mut self, name: &str) -> Join {
        let began = self.began;
        let clock = move || UNIX_EPOCH + Duration::from_secs(1_800_000_000) + began.elapsed();
        self.world.join_mesh("m", "").member_file(self.file(name)).wall_clock(clock)
    }

    async fn enroll(&mut self, inviter: &str, name: &str, rights: &str) {
        let inviter = self.join(inviter).await.unwrap();
        let invitation = inviter.invite_member(invitee(name, rights)).await.unwrap();
        self.join(name).ticket(invitation.ticket()).await.unwrap().leave().await;
        inviter.leave().await;
    }

    async fn archive(&mut self) -> Mesh {
        let join = self.join("archive").store_with(StoreOptions::on_disk(self.disk.clone()));
        self.wiretap.on(join).await.unwrap()
    }

    async fn start(&mut self, name: &str, near: &Mesh) -> Mesh {
        let mesh = self.join(name).resolver(at(near)).await.unwrap();
        within(mesh.wait_members()).await.unwrap();
        mesh
    }

    async fn publish_once(&mut self, name: &str, archive: &Mesh, channel: &str, text: &'static str) {
        let mesh = self.start(name, archive).await;
        within(mesh.channel(channel).publish(text).await.unwrap().stored(1)).await.unwrap();
        mesh.leave().await;
    }

    async fn history(&mut self, name: &str, archive: &Mesh) -> Vec<String> {
        let mesh = self.start(name, archive).await;
        let history = mesh.subscribe_matching("#").unwrap().history(History::Last(99));
        let items = items(&mut history.await.unwrap()).await;
        mesh.leave().await;
        items
    }

    fn decrypted_by(&self, name: &str, archive: &Mesh) -> Vec<String> {
        let credential = MemberCredential::load(&self.file(name)).unwrap();
        self.wiretap
            .decrypt(archive.mesh_id(), &credential, &[&self.file(name), &self.file("archive")])
            .into_iter()
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_message_reaches_its_reader_and_no_forwarder() {
    let mut site = Site::new(&[("ann", "read:#"), ("sensor", "publish:#")]).await;
    let archive = site.archive().await;
    let (ann, sensor) = (site.start("ann", &archive).await, site.start("sensor", &archive).await);
    let (mut inbox, channel) = (ann.subscribe_all(), sensor.channel("s/1"));
    wait(2).await;
    let largest = [&b"secret"[..], &vec![0; sensor.max_message() - 6]].concat();
    channel.publish("secret").await.unwrap();
    channel.try_publish("").await.unwrap();
    channel.publish(largest.clone()).await.unwrap();
    channel.message("secret").key("k").id("secret id").header("h", "secret header").await.unwrap();
    channel.message("").key("k").header("h", "secret reason").await.unwrap().stored(1).await.unwrap();
    for (payload, key, id, header) in [
        (&b"secret"[..], "", None, None),
        (b"", "", None, None),
        (&largest, "", None, None),
        (b"secret", "k", Some("secret id"), Some("secret header")),
        (b"", "k", None, Some("secret reason")),
    ] {
        let message = next_message(&mut inbox).await;
        assert!(message.payload == payload && message.key == key && message.headers.len() <= 1);
        assert_eq!((message.id(), message.headers.get("h")), (id, header));
    }
    channel.publish_volatile("k", "secret 1").await.unwrap();
    channel.publish_hop_limited(3, "secret 2").await.unwrap();
    sensor.channel("news").publish("public").await.unwrap();
    let mut rest = items(&mut inbox).await;
    rest.sort();
    assert_eq!(rest, ["public", "secret 1", "secret 2"]);
    assert!(
        items(&mut ann.channel("s/1").subscribe().history(History::Latest).await.unwrap()).await.is_empty()
    );

    let mut stored = vec![0; usize::try_from(peerchannel::Disk::size(&site.disk).unwrap()).unwrap()];
    peerchannel::Disk::read(&site.disk, 0, &mut stored).unwrap();
    assert!(!stored.windows(6).any(|bytes| bytes == b"secret"));
    assert!(site.wiretap.contains("public") && !site.wiretap.contains("secret"));
    assert!(
        site.decrypted_by("archive", &archive).is_empty() && site.decrypted_by("sensor", &archive).is_empty()
    );
    assert!(site.decrypted_by("ann", &archive).contains(&"secret".to_owned()));
    assert_eq!(sensor.stats().await.unwrap().sealing.unwrap().sealed, 7);
}

#[tokio::test(start_paused = true)]
async fn group_on_sealed_channels_needs_a_sealed_dead_letter_channel() {
    let owner = Site::new(&[]).await.join("owner").await.unwrap();
    let join = |pattern, dead| Group::new(&owner, "g").matching(pattern).dead_letters(dead).join().err();
    for pattern in ["s/1", "+/1", "$dead/other", "news/+"] {
        assert_eq!(join(pattern, "failed"), Some(GroupError::UnsealedDeadLetters("failed".to_owned())));
        assert_eq!(join(pattern, "s/failed"), None);
    }
    assert_eq!(join("news/+/today", "failed"), None);
}

#[tokio::test(start_paused = true)]
async fn size_limits_apply_to_the_plaintext() {
    let mut site = Site::new(&[]).await;
    let owner = site.join("owner").echo(true).await.unwrap();
    let (channel, limit) = (owner.channel("s/1"), owner.max_message());
    let refused = channel.publish(vec![0; limit + 1]).await.unwrap_err();
    assert_eq!(refused, PublishError::Rejected(PublishRejectReason::TooLarge { size: limit + 1, limit }));
    let mut inbox = channel.clone().max_message(4).subscribe();
    channel.publish("four").await.unwrap();
    channel.publish("five!").await.unwrap();
    assert_eq!(next_message(&mut inbox).await.text(), "four");
    assert!(matches!(inbox.next().await, Some(Incoming::Gap(gap)) if !gap.undecryptable));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn keys_change_with_an_expulsion_and_reach_offline_readers_through_a_blind_archive() {
    for expeller in ["owner", "admin"] {
        let members =
            [("sensor", "publish:s/7/#"), ("guest", "read:s/#"), ("ann", "read:s/#"), ("admin", "expel")];
        let mut site = Site::new(&members).await;
        let archive = site.archive().await;
        site.publish_once("sensor", &archive, "s/7/heat", "before").await;
        assert_eq!(site.history("guest", &archive).await, ["before"]);
        let admin = site.start(expeller, &archive).await;
        admin.expel("guest").await.unwrap();
        admin.leave().await;
        site.publish_once("sensor", &archive, "s/7/heat", "after").await;
        archive.leave().await;

        let archive = site.archive().await;
        assert_eq!(site.history("ann", &archive).await, ["before", "after"], "{expeller}");
        assert_eq!(site.decrypted_by("guest", &archive), ["before"], "{expeller}");
        site.start("owner", &archive).await.leave().await;
        site.enroll("owner", "late", "read:s/#").await;
        assert_eq!(site.history("late", &archive).await, ["before", "after"], "{expeller}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn subscription_of_a_group_waits_for_a_wider_reader_without_moving_its_cursor() {
    let mut site = Site::new(&[("sensor", "publish:s/#"), ("ann", "read:s/#")]).await;
    let archive = site.archive().await;
    site.publish_once("sensor", &archive, "s/7/heat", "early").await;
    site.enroll("owner", "narrow", "read:s/+/heat").await;
    let narrow = site.start("narrow", &archive).await;
    site.publish_once("sensor", &archive, "s/7/heat", "late").await;

    let subscribe = async |history| {
        narrow.channel("s/7/heat").subscribe().wait_for_keys().history(history).await.unwrap()
    };
    let mut first = subscribe(History::Last(9)).await;
    assert!(
        matches!(first.next().await, Some(Incoming::Incomplete(it)) if it.reason == IncompleteReason::KeyMissing)
    );
    wait(600).await;
    assert_eq!(first.try_next(), None);
    first.close();
    assert_eq!(first.next().await, None);
    let mut resumed = subscribe(first.cursor().map_or(History::Last(9), History::From)).await;
    assert!(resumed.next().await.unwrap().to_string().contains("key of a sealed message from sensor"));

    let _ann = site.start("ann", &archive).await;
    assert_eq!(next_message(&mut resumed).await.text(), "early");
    assert_eq!(items(&mut resumed).await, ["late"]);
    assert!(narrow.stats().await.unwrap().sealing.unwrap().key_requests > 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn narrow_reader_gets_a_gap_for_earlier_messages_and_then_the_new_ones() {
    for history in [History::Last(9), History::Latest] {
        let mut site = Site::new(&[("sensor", "publish:s/7/#"), ("ann", "read:s/#")]).await;
        let archive = site.archive().await;
        let sensor = site.start("sensor", &archive).await;
        within(sensor.channel("s/7/heat").publish_keyed("a", "early").await.unwrap().stored(1))
            .await
            .unwrap();
        site.enroll("owner", "narrow", "read:s/7/heat").await;
        let narrow = site.start("narrow", &archive).await;
        let subscribe =
            async || narrow.channel("s/7/heat").subscribe().lossless().history(history.clone()).await;

        let mut inbox = subscribe().await.unwrap();
        let began = Instant::now();
        let first = within(inbox.next()).await;
        assert!(matches!(&first, Some(Incoming::Gap(gap)) if gap.undecryptable), "{history:?}: {first:?}");
        assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
        wait(2).await;
        sensor.channel("s/7/heat").publish_keyed("b", "late").await.unwrap();
        assert_eq!(items(&mut inbox).await, ["late"]);

        let _ann = site.start("ann", &archive).await;
        wait(2).await;
        let mut all = items(&mut subscribe().await.unwrap()).await;
        all.sort();
        assert_eq!(all, ["early", "late"]);
    }
}

/// Returns a sealed payload of a generation that nobody has.
fn with_unknown_key(generation: u8) -> Vec<u8> {
    [&[1, generation][..], &[0; 7], &[1, 0], &[9; 32 + 3 + 20]].concat()
}

/// Returns the credential of the same key and certificates, whose CA seals nothing.
fn without_sealing(site: &Site, name: &str) -> MemberCredential {
    let [own, owner] = [name, "owner"].map(|name| {
        let text: String = std::fs::read_to_string(site.file(name)).unwrap().lines().skip(1).collect();
        let bytes = data_encoding::BASE64.decode(text.as_bytes()).unwrap();
        MemberFile::decode(bytes[..bytes.len() - 4].to_vec().into()).unwrap()
    });
    let mut pkcs8 = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20".to_vec();
    pkcs8.extend(&owner.authority_seed);
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, "peerchannel");
    params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, "CA");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let mut certificates = own.certificates;
    certificates.authority = params
        .self_signed(&pkcs8.try_into().map(|it: rcgen::KeyPair| it).unwrap())
        .unwrap()
        .der()
        .to_vec()
        .into();
    let content = MemberFile::new(MeshName::new("m").unwrap(), own.seed, certificates).encode();
    let sum = blake3::derive_key("peerchannel/1 member file checksum", &content);
    format!("peerchannel-member 1 {}", data_encoding::BASE64.encode(&[&content, &sum[..4]].concat()))
        .parse()
        .unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn hostile_publisher_delays_readers_only_for_a_bounded_time() {
    let mut site =
        Site::new(&[("rogue", "publish:s/#"), ("sensor", "publish:s/#"), ("ann", "read:s/#")]).await;
    let archive = site.archive().await;
    let sensor = site.start("sensor", &archive).await;
    let (owner, ann) = (site.start("owner", &archive).await, site.start("ann", &archive).await);
    let credential = without_sealing(&site, "rogue");
    let rogue = site.world.join_mesh("m", "").member(credential).resolver(at(&archive)).await.unwrap();
    let subscribe = |mesh: &Mesh| mesh.channel("s/1").subscribe();
    let inboxes = [subscribe(&ann), subscribe(&ann).lossless(), subscribe(&owner).lossless()];
    wait(2).await;
    rogue.channel("s/1").publish("plain text").await.unwrap();
    for generation in 0..20 {
        rogue.channel("s/1").publish(with_unknown_key(generation)).await.unwrap();
    }
    wait(1).await;
    sensor.channel("s/1").publish("genuine").await.unwrap();
    for (mut inbox, seconds_max) in inboxes.into_iter().zip([11, 80, 80]) {
        let (began, mut gaps) = (Instant::now(), 0);
        let message = loop {
            match within(inbox.next()).await.unwrap() {
                Incoming::Message(message) => break message,
                Incoming::Gap(gap) => gaps += u64::from(gap.undecryptable),
                _ => {}
            }
        };
        assert_eq!((message.text().as_ref(), gaps), ("genuine", 21));
        assert!(began.elapsed().as_secs() < seconds_max, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn member_without_files_gets_its_keys_from_the_mesh() {
    let mut site = Site::new(&[("tab", "read:s/# publish:s/#"), ("ann", "read:s/#")]).await;
    let archive = site.archive().await;
    site.start("ann", &archive).await.leave().await;
    let credential = MemberCredential::load(&site.file("tab")).unwrap();
    for round in ["1", "2"] {
        let tab =
            site.world.join_mesh("m", "").member(credential.clone()).resolver(at(&archive)).await.unwrap();
        tab.channel("s/1").publish(round).await.unwrap().stored(1).await.unwrap();
        let mut history = tab.channel("s/1").subscribe().history(History::Last(9)).await.unwrap();
        let mut texts = items(&mut history).await;
        texts.sort();
        assert_eq!(texts, ["1", "2"][..round.parse().unwrap()]);
        tab.leave().await;
    }
    let mut texts = site.history("ann", &archive).await;
    texts.sort();
    assert_eq!(texts, ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn publisher_that_cannot_wait_gets_its_key_by_retrying() {
    let mut site = Site::new(&[("sensor", "publish:s/# expel")]).await;
    let sensor = site.join("sensor").await.unwrap();
    sensor.expel("guest").await.unwrap();
    let publish = || sensor.channel("s/1").message("x").now().unwrap();
    let refused = sensor.channel("s/1").try_publish("x").await.unwrap_err();
    assert!(publish().is_none() && matches!(refused, PublishError::Rejected(PublishRejectReason::Busy)));
    wait(3).await;
    assert!(publish().is_some() && sensor.channel("s/1").try_publish("x").await.is_ok());
    sensor.expel("other").await.unwrap();
    sensor.leave().await;
    assert!(matches!(sensor.channel("s/1").try_publish("x").await, Err(PublishError::Left(_))));
}

#[tokio::test(start_paused = true)]
async fn message_enters_the_outbox_only_after_its_key_is_stored() {
    let mut site = Site::new(&[("sensor", "publish:s/# expel")]).await;
    let outbox = site.file("outbox");
    let sensor = site.join("sensor").outbox(&outbox).await.unwrap();
    let repair = obstruct(outbox.join("keys"));
    sensor.expel("guest").await.unwrap();
    let refused = sensor.channel("s/1").publish("x").await.unwrap_err();
    assert!(matches!(refused, PublishError::Store(_)), "{refused}");
    repair();
    sensor.channel("s/1").publish("x").await.unwrap();
    assert_eq!(sensor.store_usage().await.unwrap().unwrap().outbox_messages, 1);
}

#[tokio::test(start_paused = true)]
async fn publish_that_begins_offline_survives_a_crash_although_it_ends_online() {
    let mut site = Site::new(&[("sensor", "publish:s/#"), ("reader", "read:s/#")]).await;
    let archive = site.archive().await;
    let outbox = |disk: &SimulatedDisk| StoreOptions::on_disk(disk.clone()).outbox_only();
    let disk = SimulatedDisk::default();
    let first = site.join("sensor").store_with(outbox(&disk)).resolver(at(&archive)).await.unwrap();
    assert!(!first.is_online());
    first.channel("s/1").publish("x").await.unwrap();
    assert!(first.is_online());
    site.world.network.silence(first.local_address());
    drop(first);
    let disk = disk.crash(|| false);
    wait(1).await;

    let second = site.join("sensor").store_with(outbox(&disk)).resolver(at(&archive)).await.unwrap();
    within(second.flush_outbox()).await.unwrap();
    assert_eq!(site.history("reader", &archive).await, ["x"]);
}

/// Replaces a folder by a file, so that writes to it fail. The result restores the folder.
fn obstruct(folder: PathBuf) -> impl FnOnce() {
    let moved = folder.with_extension("moved");
    std::fs::rename(&folder, &moved).unwrap();
    std::fs::write(&folder, "").unwrap();
    move || {
        std::fs::remove_file(&folder).unwrap();
        std::fs::rename(moved, folder).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn archive_that_cannot_store_a_key_is_named_with_the_cause() {
    let mut site = Site::new(&[("sensor", "publish:s/#")]).await;
    let archive = site.archive().await;
    let repair = obstruct(site.file("archive.keys"));
    let sensor = site.start("sensor", &archive).await;
    let published = sensor.channel("s/1").publish("x").await.unwrap();
    let error = published.stored_within(1, Duration::from_secs(5)).await.unwrap_err().to_string();
    assert!(
        error.contains("\"archive\" cannot store the message's key") && error.contains("os error"),
        "{error}"
    );
    repair();
    within(published.stored(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn more_missing_keys_than_lookups_can_start_cause_no_gap() {
    let mut site = Site::new(&[("sensor", "publish:s/#"), ("ann", "read:s/#")]).await;
    let ann = site.join("ann").await.unwrap();
    let mut inboxes: Vec<_> = (0..4100).map(|_| ann.channel("s/1").subscribe().lossless()).collect();
    let credential = without_sealing(&site, "sensor");
    let sensor = site.world.join_mesh("m", "").member(credential).resolver(at(&ann)).await.unwrap();
    within(sensor.channel("s/1").publish(with_unknown_key(0)).await.unwrap().committed()).await.unwrap();
    assert!(inboxes.iter_mut().all(|inbox| inbox.try_next().is_none()));
    let last = within(inboxes.last_mut().unwrap().next()).await;
    assert!(matches!(last, Some(Incoming::Incomplete(it)) if it.reason == IncompleteReason::KeyMissing));
}

#[tokio::test(start_paused = true)]
async fn first_message_after_a_join_is_sealed_for_the_readers_that_neighbors_know() {
    let mut site = Site::new(&[("sensor", "publish:s/#"), ("narrow", "read:s/2/#")]).await;
    let narrow = site.join("narrow").await.unwrap();
    let mut inbox = narrow.channel("s/2/c").subscribe();
    let sensor = site.join("sensor").resolver(at(&narrow)).await.unwrap();
    sensor.channel("s/2/c").publish("first").await.unwrap();
    assert_eq!(items(&mut inbox).await, ["first"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn group_keeps_waiting_for_the_key_of_an_expelled_publisher() {
    let mut site = Site::new(&[("sensor", "publish:s/#")]).await;
    let archive = site.archive().await;
    site.publish_once("sensor", &archive, "s/7/heat", "earlier").await;
    let owner = site.start("owner", &archive).await;
    owner.expel("sensor").await.unwrap();
    owner.leave().await;
    site.enroll("owner", "narrow", "read:s/+/heat").await;
    let narrow = site.start("narrow", &archive).await;
    let mut history =
        narrow.channel("s/7/heat").subscribe().wait_for_keys().history(History::Last(9)).await.unwrap();
    assert!(matches!(history.next().await, Some(Incoming::Incomplete(_))));
    wait(600).await;
    assert_eq!(history.try_next(), None);
    let _owner = site.start("owner", &archive).await;
    assert_eq!(next_message(&mut history).await.text(), "earlier");
}
