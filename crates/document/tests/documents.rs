//! Tests of shared documents. They run complete nodes on a simulated network in virtual time.
#![allow(clippy::unwrap_used, clippy::panic, reason = "helpers of tests")]

#[path = "../../peerchannel/tests/nodes/seeded.rs"]
mod seeded;

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use peerchannel::channel::Start;
use peerchannel::membership::{MemberName, Role};
use peerchannel::security::{Invitee, create_sealed_mesh};
use peerchannel::store::{Limits, SimulatedDisk, StoreOptions};
use peerchannel::{Config, Join, Mesh};
use peerchannel_document::{Document, Event, Problem, Provider, Status};
use peerchannel_simnet::{Conditions, Network};
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};
use yrs::{Doc, GetString as _, ReadTxn as _, StateVector, Text as _, TextRef, Transact as _};

const SECOND: Duration = Duration::from_secs(1);

struct World {
    network: Network,
    began: (Instant, SystemTime),
    hosts: u16,
}

struct Editor {
    mesh: Mesh,
    doc: Doc,
    text: TextRef,
    provider: Provider,
}

impl World {
    fn new() -> Self {
        let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(20));
        Self { network, began: (Instant::now(), SystemTime::now()), hosts: 0 }
    }

    /// Prepares a node on a line of 10 Mbit/s, without a credential.
    fn node(&mut self, known: &[&Mesh]) -> Join {
        self.hosts += 1;
        let address =
            SocketAddr::from(([10, 0, (self.hosts / 200) as u8, (self.hosts % 200) as u8 + 1], 4000));
        let (instant, wall_time) = self.began;
        let mut join = Mesh::join("m")
            .socket(self.network.socket(address))
            .wall_clock(move || wall_time + instant.elapsed());
        self.network.set_line(address, 10_000_000, 10_000_000);
        for mesh in known {
            join = join.resolver(format!("static:{}", mesh.local_address()));
        }
        if known.is_empty() { join.resolver("none") } else { join }
    }

    async fn member(&mut self, known: &[&Mesh]) -> Mesh {
        self.node(known).open().await.unwrap()
    }

    async fn archive(&mut self, known: &[&Mesh], disk: &SimulatedDisk) -> Mesh {
        let limits = Limits::default().bytes(1 << 20).age(60 * SECOND);
        let store = StoreOptions::on_disk(disk.clone()).keep("#".parse().unwrap(), limits);
        self.node(known).open().store_with(store).await.unwrap()
    }

    /// Starts an editor that is like a browser tab, and waits until it is synced.
    async fn tab(&mut self, known: &[&Mesh]) -> Editor {
        let mut config = Config::default();
        config.mesh.intermittent = true;
        config.mesh.selective = true;
        let editor = Editor::new(self.node(known).open().role(Role::Transient).config(config).await.unwrap());
        within(editor.provider.synced()).await.unwrap();
        editor
    }

    fn kill(&self, mesh: &Mesh) {
        self.network.silence(mesh.local_address());
    }
}

impl Editor {
    fn new(mesh: Mesh) -> Self {
        Self::with(mesh, Doc::new())
    }

    fn with(mesh: Mesh, doc: Doc) -> Self {
        let text = doc.get_or_insert_text("text");
        let provider = Provider::new(&mesh, "notes", &doc).unwrap();
        Self { mesh, doc, text, provider }
    }

    fn push(&self, text: &str) {
        self.text.push(&mut self.doc.transact_mut(), text);
    }

    /// Types each character at another place, 50 a second.
    async fn type_scattered(&self, count: u32) {
        for number in 0..count {
            let length = self.text.len(&self.doc.transact());
            self.text.insert(&mut self.doc.transact_mut(), number.wrapping_mul(7919) % (length + 1), "x");
            sleep(SECOND / 50).await;
        }
    }

    fn read(&self) -> String {
        self.text.get_string(&self.doc.transact())
    }

    fn size(&self) -> u64 {
        self.doc.transact().encode_state_as_update_v1(&StateVector::default()).len() as u64
    }

    async fn leave(self) {
        self.mesh.flush_and_leave(60 * SECOND).await.unwrap();
    }
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(600 * SECOND, future).await.expect("it hangs")
}

async fn eventually(holds: impl Fn() -> bool) {
    within(async {
        while !holds() {
            sleep(SECOND / 100).await;
        }
    })
    .await;
}

/// Returns the keys of the document's values.
async fn keys(mesh: &Mesh) -> Vec<String> {
    let mut values = mesh.channel("notes").subscribe().start(Start::latest()).await.unwrap();
    let mut keys = Vec::new();
    while let Some(item) = values.next_in_history().await {
        keys.push(item.message().unwrap().key_text().into_owned());
    }
    keys
}

#[tokio::test(start_paused = true)]
async fn first_editor_starts_alone_and_offline_edits_merge() {
    let mut world = World::new();
    let began = Instant::now();
    let ann = Editor::new(world.member(&[]).await);
    assert_eq!(ann.provider.ready().await, Ok(Status::Offline));
    assert!(began.elapsed() < SECOND);
    ann.push("tea ");

    let earlier = Doc::new();
    earlier.get_or_insert_text("text").push(&mut earlier.transact_mut(), "cake ");
    let bob = Editor::with(world.member(&[&ann.mesh]).await, earlier);
    assert_eq!(bob.provider.ready().await, Ok(Status::Synced));
    assert!(bob.read().contains("tea "));
    eventually(|| ann.read() == bob.read() && ann.provider.status() == Status::Synced).await;
    assert_eq!(ann.read().len(), 9);
}

#[tokio::test(start_paused = true)]
async fn edit_arrives_in_one_trip_and_presence_follows_its_editor() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let ann = world.tab(&[&gateway]).await;
    ann.provider.awareness().set_local_state_raw("\"ann\"");
    let bob = world.tab(&[&gateway]).await;
    let shows_ann = || bob.provider.awareness().state::<String>(ann.doc.client_id()).is_some();
    assert!(shows_ann());
    sleep(60 * SECOND).await;
    let began = Instant::now();
    ann.push("tea");
    eventually(|| bob.read() == "tea").await;
    assert!(began.elapsed() <= Duration::from_millis(50));
    world.kill(&ann.mesh);
    eventually(|| !shows_ann()).await;
}

#[tokio::test(start_paused = true)]
async fn edits_that_are_unpublished_at_a_leave_are_reported() {
    let alone = Editor::new(World::new().member(&[]).await);
    alone.provider.ready().await.unwrap();
    alone.push("tea");
    assert_eq!(alone.mesh.flush_and_leave(SECOND).await.unwrap_err().uncommitted, 1);
}

#[tokio::test(start_paused = true)]
async fn script_that_edits_and_leaves_at_once_loses_nothing() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    for text in ["a".to_owned(), "b".repeat(500_000)] {
        let Editor { mesh, doc, text: shared, provider } = Editor::new(world.member(&[&gateway]).await);
        shared.push(&mut doc.transact_mut(), &text);
        drop(provider);
        mesh.flush_and_leave(60 * SECOND).await.unwrap();
    }
    assert_eq!(world.tab(&[&gateway]).await.read().len(), 500_001);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn joiner_reads_about_the_document_after_the_archive_has_evicted_its_history() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.archive(&[], &disk).await;
    let (ann, bob) = (world.tab(&[&archive]).await, world.tab(&[&archive]).await);
    tokio::join!(ann.type_scattered(3000), bob.type_scattered(3000));
    sleep(5 * SECOND).await;
    ann.push("the end");
    let (expected, size) = (ann.read(), ann.size());
    ann.leave().await;
    bob.leave().await;
    sleep(3600 * SECOND).await;
    archive.leave().await;

    let archive = world.archive(&[], &disk).await;
    let late = world.tab(&[&archive]).await;
    assert_eq!((late.read().len(), late.read()), (6007, expected));
    // The handshakes take the constant.
    let received = world.network.received_bytes(late.mesh.local_address());
    assert!(received < 2 * size + 20_000, "{received} for {size}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn document_outlives_other_traffic_that_fills_retention() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let ann = world.tab(&[&gateway]).await;
    ann.push("tea");
    ann.leave().await;
    let camera = world.member(&[&gateway]).await;
    for mesh in [&gateway, &camera] {
        world.network.set_line(mesh.local_address(), 1_000_000_000, 1_000_000_000);
    }
    camera.wait_online().await.unwrap();
    for _ in 0..400 {
        camera.channel("frames").publish(vec![0; 200_000]).await.unwrap();
    }
    camera.flush_and_leave(600 * SECOND).await.unwrap();
    assert_eq!(world.tab(&[&gateway]).await.read(), "tea");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn many_short_sessions_leave_few_values_and_a_known_copy_is_not_uploaded() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    for _ in 0..80 {
        let editor = world.tab(&[&gateway]).await;
        editor.push("word ");
        editor.leave().await;
    }
    let last = world.tab(&[&gateway]).await;
    assert_eq!(last.read(), "word ".repeat(80));
    last.text.remove_range(&mut last.doc.transact_mut(), 0, 5);
    let copy = last.doc.clone();
    last.leave().await;
    let before = keys(&gateway).await;
    assert!(before.len() < 35, "{before:?}");

    let again = Editor::with(world.member(&[&gateway]).await, copy);
    within(again.provider.synced()).await.unwrap();
    again.leave().await;
    assert_eq!(keys(&gateway).await, before);
}

#[tokio::test(start_paused = true)]
async fn snapshot_in_a_partition_spares_the_edits_that_it_lacks() {
    let mut world = World::new();
    let disks = [SimulatedDisk::default(), SimulatedDisk::default()];
    let east = world.archive(&[], &disks[0]).await;
    let west = world.archive(&[&east], &disks[1]).await;
    let (ann, bob, cat) = (world.tab(&[&east]).await, world.tab(&[&west]).await, world.tab(&[&west]).await);
    bob.push("early ");
    eventually(|| ann.read() == "early ").await;
    world.network.partition([east.local_address(), ann.mesh.local_address()]);
    // Bob overwrites the value that Ann is going to delete, and Cat writes a rival snapshot.
    bob.push("late ");
    bob.leave().await;
    cat.push(&"c".repeat(300_000));
    sleep(30 * SECOND).await;
    ann.push(&"a".repeat(300_000));
    ann.leave().await;
    cat.leave().await;
    sleep(300 * SECOND).await;
    world.network.partition([]);
    east.refresh().await.unwrap();
    west.refresh().await.unwrap();
    sleep(120 * SECOND).await;
    world.kill(&west);
    sleep(1200 * SECOND).await;
    let text = world.tab(&[&east]).await.read();
    assert!(text.len() == 600_011 && text.contains("late "), "{}", text.len());
}

#[tokio::test(start_paused = true)]
async fn editor_restores_the_document_in_an_archive_that_returns_empty() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let ann = world.tab(&[&gateway]).await;
    ann.push("tea");
    ann.leave().await;
    let bob = Editor::new(world.member(&[&gateway]).await);
    within(bob.provider.synced()).await.unwrap();
    world.kill(&gateway);
    sleep(60 * SECOND).await;
    assert_eq!(bob.provider.status(), Status::Offline);

    let archive = world.archive(&[&bob.mesh], &SimulatedDisk::default()).await;
    sleep(20 * SECOND).await;
    bob.leave().await;
    assert_eq!(world.tab(&[&archive]).await.read(), "tea");
}

#[tokio::test(start_paused = true)]
async fn incomplete_document_is_not_synced_until_an_editor_supplies_the_rest() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let ann = world.tab(&[&gateway]).await;
    ann.push(&"a".repeat(500_000));
    ann.mesh.flush().await.unwrap();
    let other = world.member(&[&gateway]).await;
    let first_piece = keys(&other).await.remove(0);
    world.network.silence(ann.mesh.local_address());
    other.channel("notes").publish_keyed(first_piece, "").await.unwrap().committed().await.unwrap();
    let bob = Editor::new(other);
    assert_eq!(within(bob.provider.ready()).await, Ok(Status::Incomplete));
    world.network.restore(ann.mesh.local_address());
    within(bob.provider.synced()).await.unwrap();
    assert_eq!(bob.read().len(), 500_000);
}

#[tokio::test(start_paused = true)]
async fn sealed_document_of_three_megabytes_reaches_a_reader_that_cannot_change_it() {
    let mut world = World::new();
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    let credential = create_sealed_mesh("m", "owner", ["#".parse().unwrap()]).unwrap();
    credential.save_new(&file("owner")).unwrap();
    let owner = world.node(&[]).member_file(file("owner")).await.unwrap();
    let mut enroll = async |name: &str, rights: &str| {
        let invitee = Invitee::new(MemberName::new(name).unwrap(), rights.parse().unwrap());
        let invitation = owner.invite_member(invitee).await.unwrap();
        let join = world.node(&[&owner]).ticket(invitation.ticket()).member_file(file(name));
        let join = if name == "vault" {
            join.store_with(StoreOptions::on_disk(SimulatedDisk::default()))
        } else {
            join
        };
        within(join.into_future()).await.unwrap()
    };
    let vault = enroll("vault", "archive").await;
    enroll("guest", "read:notes").await.leave().await;
    let ann = Editor::new(enroll("ann", "read:notes publish:notes").await);
    within(ann.provider.synced()).await.unwrap();
    ann.push(&"a".repeat(3_000_000));
    ann.mesh.flush().await.unwrap();
    ann.push("!");
    ann.leave().await;
    sleep(30 * SECOND).await;
    owner.leave().await;
    assert!(Provider::new(&vault, "notes", &Doc::new()).is_err());

    let guest = Editor::new(world.node(&[&vault]).member_file(file("guest")).await.unwrap());
    within(guest.provider.synced()).await.unwrap();
    assert_eq!(guest.read().len(), 3_000_001);
    let mut problems = guest.provider.problems();
    guest.push("vandalism");
    assert_eq!(within(problems.recv()).await, Ok(Problem::ReadOnly));
    guest.leave().await;
    let ann = Editor::new(world.node(&[&vault]).member_file(file("ann")).await.unwrap());
    within(ann.provider.synced()).await.unwrap();
    assert_eq!(ann.read().len(), 3_000_001);
}

#[tokio::test(start_paused = true)]
async fn malformed_messages_and_updates_are_reported_and_skipped() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let ann = world.tab(&[&gateway]).await;
    let mut problems = ann.provider.problems();
    let broken = Document::open(&gateway, "notes").unwrap();
    assert!(matches!(broken.next().await, Some(Event::Loaded(_))));
    broken.update(vec![1, 1, 9, 0, 4, 1, 200]);
    broken.update([vec![1, 1, 5, 0, 8, 1, 1, 97, 1], [117, 1].repeat(50_000), vec![126, 0]].concat());
    let channel = gateway.channel("notes");
    channel.publish("hello").await.unwrap();
    channel.publish_keyed("key", "hello").await.unwrap();
    channel.publish_hop_limited(3, "hello").await.unwrap();
    for _ in 0..5 {
        let problem = within(problems.recv()).await.unwrap();
        assert!(matches!(problem, Problem::Malformed { from, .. } if from == gateway.node_id()), "{problem}");
    }
    ann.push("tea");
    ann.leave().await;
    assert_eq!(world.tab(&[&gateway]).await.read(), "tea");
}

#[tokio::test(start_paused = true)]
async fn damaged_copies_of_real_values_stop_no_editor() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let ann = world.tab(&[&gateway]).await;
    let channel = gateway.channel("notes");
    let mut values = channel.subscribe();
    ann.push(&"a".repeat(300_000));
    ann.mesh.flush().await.unwrap();
    ann.type_scattered(20).await;
    let mut rng = rand::rngs::Xoshiro256PlusPlus::seed_from_u64(1);
    while let Some(item) = values.try_next() {
        let payload = item.message().unwrap().payload;
        for _ in 0..if payload.len() > 1000 { 5 } else { 50 } {
            let mut damaged = payload.to_vec();
            for _ in 0..3.min(damaged.len()) {
                let at = rng.random_range(0..damaged.len().min(80));
                damaged[at] = rng.random();
            }
            channel.publish_keyed("damaged", damaged).await.unwrap();
        }
    }
    sleep(10 * SECOND).await;
    let bob = Editor::new(world.member(&[&gateway]).await);
    bob.doc.get_or_insert_text("other").push(&mut bob.doc.transact_mut(), "tea");
    let other = ann.doc.get_or_insert_text("other");
    eventually(|| other.get_string(&ann.doc.transact()) == "tea").await;
}

#[tokio::test(start_paused = true)]
async fn edits_that_nobody_has_are_given_up_only_if_no_other_depends_on_them() {
    for name in ["text", "other"] {
        let mut world = World::new();
        let gateway = world.member(&[]).await;
        let ann = world.tab(&[&gateway]).await;
        ann.push("tea");
        ann.leave().await;
        let first = keys(&gateway).await.remove(0);
        let bob = world.tab(&[&gateway]).await;
        bob.doc.get_or_insert_text(name).push(&mut bob.doc.transact_mut(), "pot");
        bob.leave().await;
        gateway.channel("notes").publish_keyed(first, "").await.unwrap();

        let cat = Editor::new(world.member(&[&gateway]).await);
        let mut problems = cat.provider.problems();
        let is_synced = timeout(600 * SECOND, cat.provider.synced()).await.is_ok();
        assert_eq!(is_synced, name == "other");
        if is_synced {
            assert_eq!(problems.try_recv(), Ok(Problem::Lost));
            cat.leave().await;
            let began = Instant::now();
            world.tab(&[&gateway]).await;
            assert!(began.elapsed() < 5 * SECOND);
        } else {
            assert_eq!(problems.try_recv(), Ok(Problem::Incomplete));
            assert_eq!(cat.provider.status(), Status::Incomplete);
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn snapshot_spares_the_newer_edit_of_another_editor_on_its_node() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let ann = world.tab(&[&gateway]).await;
    let twin = Editor::new(ann.mesh.clone());
    within(twin.provider.synced()).await.unwrap();
    twin.push("1");
    eventually(|| ann.read() == "1").await;
    ann.push(&"a".repeat(24_000_000));
    sleep(SECOND / 2).await;
    twin.push("2");
    drop(twin);
    ann.leave().await;
    assert_eq!(world.tab(&[&gateway]).await.read().len(), 24_000_002);
}

#[tokio::test(start_paused = true)]
async fn closing_offline_takes_all_edits_and_a_dropped_document_blocks_no_flush() {
    let mut world = World::new();
    let alone = world.member(&[]).await;
    let document = Document::open(&alone, "notes").unwrap();
    assert!(matches!(document.next().await, Some(Event::Loaded(_))));
    for is_last in [false, true] {
        document.update(vec![0; 300_000]);
        if is_last {
            document.close();
        }
        while within(document.next()).await.unwrap() != Event::SnapshotWanted {}
        document.snapshot(vec![0; 300_000]);
    }
    assert_eq!(within(document.next()).await, None);

    Document::open(&alone, "other").unwrap().update("");
    let _neighbor = world.member(&[&alone]).await;
    within(alone.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn burst_of_edits_is_not_dated_in_the_future() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let mut values = gateway.channel("notes").subscribe();
    let ann = world.tab(&[&gateway]).await;
    (0..2000).for_each(|_| ann.push("a"));
    ann.leave().await;
    let dates = std::iter::from_fn(|| values.try_next()).map(|item| item.message().unwrap().published);
    assert!(dates.max().unwrap() <= gateway.wall_time());
}

#[test]
#[ignore = "slow"]
fn ten_editors_of_a_megabyte_converge_after_a_partition_and_a_crash_of_the_archive() {
    seeded::seeded(edit_a_megabyte_during_faults());
}

async fn edit_a_megabyte_during_faults() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let store = |disk| StoreOptions::on_disk(disk);
    let archive = world.node(&[]).open().store_with(store(disk.clone())).await.unwrap();
    let mut editors = Vec::new();
    for _ in 0..10 {
        // The seed does not reach the generator of yrs.
        let doc = Doc::with_client_id(rand::random::<u64>() >> 11);
        editors.push(Editor::with(world.member(&[&archive]).await, doc));
        sleep(SECOND).await;
    }
    editors[0].push(&"a".repeat(1_000_000));
    eventually(|| editors.iter().all(|editor| editor.text.len(&editor.doc.transact()) > 0)).await;
    let typing = async {
        for _ in 0..200 {
            editors.iter().for_each(|editor| editor.push(&"b".repeat(200)));
            sleep(SECOND / 5).await;
        }
    };
    let faults = async {
        sleep(8 * SECOND).await;
        world.network.partition(editors[..3].iter().map(|editor| editor.mesh.local_address()));
        sleep(5 * SECOND).await;
        world.kill(&archive);
        sleep(3 * SECOND).await;
        let archive = world.node(&[&editors[9].mesh]).open().store_with(store(disk.crash(|| false))).await;
        sleep(14 * SECOND).await;
        world.network.partition([]);
        archive.unwrap()
    };
    let ((), archive) = tokio::join!(typing, faults);
    let typed = Instant::now();
    let is_done = |editor: &Editor| {
        editor.provider.status() == Status::Synced && editor.text.len(&editor.doc.transact()) == 1_400_000
    };
    eventually(|| editors.iter().all(is_done)).await;
    let received = editors.iter().map(|editor| world.network.received_bytes(editor.mesh.local_address()));
    let (took, most) = (typed.elapsed(), received.max().unwrap());
    eprintln!("converged {took:?} after the last edit; the busiest editor has received {most} bytes");
    assert!(took < 30 * SECOND && most < 15_000_000);
    for editor in editors {
        editor.leave().await;
    }
    assert_eq!(world.tab(&[&archive]).await.read().len(), 1_400_000);
}

#[tokio::test(start_paused = true)]
async fn joiner_reads_one_copy_of_what_is_left_after_a_deletion() {
    let mut world = World::new();
    let archive =
        world.node(&[]).open().store_with(StoreOptions::on_disk(SimulatedDisk::default())).await.unwrap();
    let ann = Editor::new(world.member(&[&archive]).await);
    within(ann.provider.synced()).await.unwrap();
    ann.push(&"a".repeat(2_000_000));
    for (length, limit) in [(2_000_000, 2_600_000), (3, 100_000)] {
        let surplus = ann.text.len(&ann.doc.transact()) - length;
        ann.text.remove_range(&mut ann.doc.transact_mut(), 0, surplus);
        sleep(60 * SECOND).await;
        let bob = world.tab(&[&archive]).await;
        let received = world.network.received_bytes(bob.mesh.local_address());
        assert!(bob.read().len() == length as usize && received < limit, "{received} for {length}");
        bob.leave().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn document_that_was_too_large_is_published_once_it_has_shrunk() {
    let mut world = World::new();
    let gateway = world.member(&[]).await;
    let (ann, bob) = (world.tab(&[&gateway]).await, world.tab(&[&gateway]).await);
    let mut problems = ann.provider.problems();
    ann.push(&"a".repeat(65 << 20));
    assert_eq!(within(problems.recv()).await.unwrap().code(), "unpublished");
    ann.text.remove_range(&mut ann.doc.transact_mut(), 0, 65 << 20);
    ann.push("tea");
    timeout(10 * SECOND, eventually(|| bob.read() == "tea")).await.unwrap();
}
