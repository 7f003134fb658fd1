//! Tests that a mesh restores its copies of messages, and that an archive confirms only what it can keep.

use std::time::{Duration, SystemTime};

use peerchannel::{History, Incoming, IncompleteReason, Limits, Mesh, Role, SimulatedDisk, StoreOptions};
use tokio::time::timeout;

use crate::site::{Access, Site, ready_items, wait};
use crate::world::within;

const ALL: History = History::Last(u32::MAX);

/// Starts two members that hold a value and a message of the given age.
async fn start_servers(site: &mut Site, minutes: u64) -> [Mesh; 2] {
    let servers = [site.start("ann").await, site.start("bob").await];
    site.publish_once("valves", Some("inlet"), "open").await;
    site.publish_once("orders", None, "order").await;
    wait(minutes * 60).await;
    servers
}

async fn assert_all_is_kept(site: &mut Site) {
    assert_eq!(site.read("desk", "valves", History::Latest).await, ["open"]);
    assert_eq!(site.read("desk", "orders", ALL).await, ["order"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn old_values_and_messages_survive_a_rolling_restart() {
    for (access, minutes) in [(Access::Open, 1), (Access::Open, 65), (Access::MemberFiles, 65)] {
        let mut site = Site::new(access).await;
        let [ann, bob] = start_servers(&mut site, minutes).await;
        site.stop(ann).await;
        let _ann = site.start("ann").await;
        site.stop(bob).await;
        let _bob = site.start("bob").await;
        assert_all_is_kept(&mut site).await;
    }
}

#[tokio::test(start_paused = true)]
async fn values_and_messages_survive_crashes_of_all_members_in_turn() {
    for access in [Access::Open, Access::MemberFiles] {
        let mut site = Site::new(access).await;
        let mut restarted = Vec::new();
        for (server, machine) in start_servers(&mut site, 0).await.into_iter().zip(["ann", "bob"]) {
            site.kill(server);
            restarted.push(site.start(machine).await);
            wait(40).await;
        }
        assert_all_is_kept(&mut site).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn returning_member_gets_messages_whose_first_holders_have_all_crashed() {
    for (access, minutes) in [(Access::Open, 3), (Access::MemberFiles, 3), (Access::MemberFiles, 12)] {
        let mut site = Site::new(access).await;
        let servers = [site.start("ann").await, site.start("bob").await];
        let laptop = site.start("laptop").await;
        let mut orders = laptop.channel("orders").subscribe();
        site.unplug(&["laptop"]);
        wait(15).await;
        site.publish_once("orders", None, "order").await;
        wait(minutes * 60).await;
        let mut restarted = Vec::new();
        for (server, machine) in servers.into_iter().zip(["ann", "bob"]) {
            site.kill(server);
            restarted.push(site.start(machine).await);
            wait(40).await;
        }
        site.unplug(&[]);
        wait(150).await;
        assert_eq!(ready_items(&mut orders).await, ["order"], "{access:?}, {minutes} min");
    }
}

async fn start_archive(site: &mut Site, machine: &'static str, disk: &SimulatedDisk) -> Mesh {
    let archive = site.join(machine).store_with(StoreOptions::on_disk(disk.clone())).await.unwrap();
    wait(3).await;
    archive
}

#[tokio::test(start_paused = true)]
async fn lone_archive_keeps_what_it_has_committed_when_it_is_killed() {
    let mut site = Site::new(Access::Open).await;
    let disk = SimulatedDisk::default();
    let archive = start_archive(&mut site, "hub", &disk).await;
    let sensor = site.join("sensor").role(Role::Transient).await.unwrap();
    within(sensor.channel("meter").publish("reading").await.unwrap().committed()).await.unwrap();
    site.kill(sensor);
    site.kill(archive);

    let _archive = start_archive(&mut site, "hub", &disk.crash(|| false)).await;
    assert_eq!(site.read("desk", "meter", ALL).await, ["reading"]);
}

#[tokio::test(start_paused = true)]
async fn archive_with_a_full_disk_commits_only_beside_another_custodian() {
    let mut site = Site::new(Access::Open).await;
    let disk = SimulatedDisk::default();
    let archive = start_archive(&mut site, "hub", &disk).await;
    site.put_behind("sensor", "hub");
    let sensor = site.join("sensor").role(Role::Transient).await.unwrap();
    let limit = Duration::from_secs(20);

    disk.set_full(true);
    let first = sensor.channel("meter").publish("1").await.unwrap();
    assert!(timeout(limit, first.committed()).await.is_err());
    disk.set_full(false);
    timeout(limit, first.committed()).await.unwrap().unwrap();

    disk.set_full(true);
    let second = sensor.channel("meter").publish("2").await.unwrap();
    assert!(timeout(limit, second.committed()).await.is_err());

    // A newcomer has only the messages that are published after its join.
    let _desk = site.start("desk").await;
    let other = site.join("sensor").role(Role::Transient).await.unwrap();
    timeout(limit, other.channel("meter").publish("3").await.unwrap().committed()).await.unwrap().unwrap();
    if timeout(limit, second.committed()).await.is_ok() {
        site.kill(sensor);
        site.kill(archive);
        wait(60).await;
        assert!(site.read("visitor", "meter", ALL).await.contains(&"2".to_owned()));
    }
}

/// Reads a channel to the end of its history, and returns the items and the cursor.
async fn resume(site: &mut Site, history: History) -> (Vec<Incoming>, History) {
    let mesh = site.join("desk").await.unwrap();
    let mut subscription = mesh.channel("orders").subscribe().history(history).await.unwrap();
    let mut items = Vec::new();
    while let Some(item) = within(subscription.next_in_history()).await {
        items.push(item);
    }
    wait(1).await;
    assert_eq!(ready_items(&mut subscription).await, [""; 0]);
    let cursor = subscription.cursor().unwrap();
    site.stop(mesh).await;
    (items, History::From(cursor))
}

#[tokio::test(start_paused = true)]
async fn cursor_reports_once_that_the_only_archive_has_returned_empty() {
    let mut site = Site::new(Access::Open).await;
    let archive = start_archive(&mut site, "hub", &SimulatedDisk::default()).await;
    site.publish_once("orders", None, "first").await;
    let (_, cursor) = resume(&mut site, ALL).await;
    site.publish_once("orders", None, "unread").await;
    site.stop(archive).await;
    let _archive = start_archive(&mut site, "hub", &SimulatedDisk::default()).await;
    site.publish_once("orders", None, "later").await;

    let (items, cursor) = resume(&mut site, cursor).await;
    let [Incoming::Incomplete(report), Incoming::Message(later)] = &items[..] else { panic!("{items:?}") };
    assert_eq!((report.reason, &*later.text()), (IncompleteReason::ArchiveReplaced, "later"));
    assert_eq!(resume(&mut site, cursor).await.0, []);
}

#[tokio::test(start_paused = true)]
async fn cursor_of_latest_values_reports_that_the_only_archive_has_returned_empty() {
    let mut site = Site::new(Access::Open).await;
    let archive = start_archive(&mut site, "hub", &SimulatedDisk::default()).await;
    site.publish_once("orders", Some("key"), "first").await;
    let (_, History::From(cursor)) = resume(&mut site, History::Latest).await else { unreachable!() };
    site.publish_once("orders", Some("key"), "unread").await;
    site.stop(archive).await;
    let _archive = start_archive(&mut site, "hub", &SimulatedDisk::default()).await;

    let desk = site.join("desk").await.unwrap();
    let mut values = desk.channel("orders").subscribe().resume_latest(cursor).await.unwrap();
    let item = within(values.next()).await.unwrap();
    assert!(
        matches!(&item, Incoming::Incomplete(it) if it.reason == IncompleteReason::ArchiveReplaced),
        "{item}"
    );
}

#[tokio::test(start_paused = true)]
async fn cursor_reports_nothing_if_a_new_archive_has_copied_the_old_one() {
    let mut site = Site::new(Access::Open).await;
    let old = start_archive(&mut site, "hub", &SimulatedDisk::default()).await;
    site.publish_once("orders", None, "first").await;
    let (_, cursor) = resume(&mut site, ALL).await;
    site.publish_once("orders", None, "unread").await;
    let _new = start_archive(&mut site, "new hub", &SimulatedDisk::default()).await;
    site.stop(old).await;
    wait(11 * 60).await;

    let (items, _) = resume(&mut site, cursor).await;
    assert!(matches!(&items[..], [Incoming::Message(unread)] if unread.text() == "unread"), "{items:?}");
}

#[tokio::test(start_paused = true)]
async fn job_is_refused_if_every_archive_would_evict_it_before_it_is_due() {
    const DAY: Duration = Duration::from_hours(24);
    let mut site = Site::new(Access::Open).await;
    let store = StoreOptions::on_disk(SimulatedDisk::default())
        .keep("jobs".parse().unwrap(), Limits::default().age(7 * DAY));
    let _weekly = site.join("hub").store_with(store).await.unwrap();
    let shop = site.join("shop").await.unwrap();
    let publish =
        async |channel, days| shop.channel(channel).message("job").due(SystemTime::now() + days * DAY).await;

    assert_eq!(publish("jobs", 8).await.unwrap_err().code(), "due_too_late");
    publish("jobs", 6).await.unwrap();
    publish("unarchived", 8).await.unwrap();
    let _unlimited = start_archive(&mut site, "vault", &SimulatedDisk::default()).await;
    publish("jobs", 8).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn archives_that_are_replaced_as_soon_as_each_has_caught_up_keep_every_message() {
    let mut site = Site::new(Access::Open).await;
    let mut old = start_archive(&mut site, "hub", &SimulatedDisk::default()).await;
    assert!(old.store_status().unwrap().is_caught_up && !old.has_only_copy());
    let shop = site.start("shop").await;
    for number in 0..40 {
        shop.channel("orders")
            .publish(format!("{number:10}").repeat(10_000))
            .await
            .unwrap()
            .stored(1)
            .await
            .unwrap();
    }
    site.stop(shop).await;
    for machine in ["second hub", "third hub"] {
        assert!(old.has_only_copy());
        let new =
            site.join(machine).store_with(StoreOptions::on_disk(SimulatedDisk::default())).await.unwrap();
        within(async {
            while !new.store_status().unwrap().is_caught_up {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
        assert!(!old.has_only_copy());
        site.kill(std::mem::replace(&mut old, new));
        wait(60).await;
        assert_eq!(old.store_status().unwrap().health.messages, 40);
    }
    assert_eq!(site.read("desk", "orders", ALL).await.len(), 40);
}

#[tokio::test(start_paused = true)]
async fn archive_has_not_caught_up_if_its_source_fails_during_the_copy() {
    let mut site = Site::new(Access::Open).await;
    let disk = SimulatedDisk::default();
    let old = start_archive(&mut site, "hub", &disk).await;
    let _desk = site.start("desk").await;
    let shop = site.start("shop").await;
    for _ in 0..40 {
        shop.channel("orders").publish(vec![0; 200_000]).await.unwrap().stored(1).await.unwrap();
    }
    site.stop(shop).await;
    let store = StoreOptions::on_disk(SimulatedDisk::default());
    let new = site.join("new hub").store_with(store).await.unwrap();
    within(async {
        while new.store_status().unwrap().missing_messages == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    site.kill(old);
    wait(120).await;
    assert!(!new.store_status().unwrap().is_caught_up);

    let _old = start_archive(&mut site, "hub", &disk.crash(|| false)).await;
    wait(60).await;
    let status = new.store_status().unwrap();
    assert!(status.is_caught_up && status.health.messages == 40, "{status:?}");
}

#[test]
fn oldest_member_leaves_from_a_thread_without_a_runtime() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let mut site = Site::new(Access::Open).await;
        let [ann, _bob] = start_servers(&mut site, 0).await;
        let mut leaving = Box::pin(ann.leave());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut context = std::task::Context::from_waker(std::task::Waker::noop());
                assert!(leaving.as_mut().poll(&mut context).is_pending());
            });
        });
        within(leaving).await;
    });
}

/// Returns the number of items in a history, and whether it says that some were evicted.
async fn read_evicted(site: &mut Site, channel: &str, history: History) -> (usize, bool) {
    let desk = site.join("desk").await.unwrap();
    let mut subscription = desk.channel(channel).subscribe().history(history).await.unwrap();
    let mut count = 0;
    while let Some(item) = within(subscription.next_in_history()).await {
        assert!(matches!(item, Incoming::Message(_)), "{item}");
        count += 1;
    }
    site.stop(desk).await;
    (count, subscription.has_evicted_history())
}

#[tokio::test(start_paused = true)]
async fn history_tells_whether_retention_has_evicted_a_part_of_it() {
    let mut site = Site::new(Access::Open).await;
    let mut config = peerchannel::Config::default();
    config.mesh.retention_bytes = 4 << 20;
    config.mesh.publish_window_bytes = 512 << 10;
    config.mesh.held_alone_bytes = 512 << 10;
    config.mesh.max_message = 256 << 10;
    let ann = site.join("ann").config(config).await.unwrap();
    wait(3).await;
    site.publish_once("chat", None, "hello").await;
    // Each script's stream is evicted as a whole.
    let photo = "x".repeat(200_000);
    for _ in 0..30 {
        site.publish_once("photos", None, &photo).await;
    }
    wait(60).await;
    site.publish_once("photos", None, "caption").await;

    assert!(matches!(read_evicted(&mut site, "photos", ALL).await, (2..30, true)));
    assert!(read_evicted(&mut site, "photos", History::Since(Duration::from_secs(3600))).await.1);
    assert_eq!(read_evicted(&mut site, "photos", History::Since(Duration::from_secs(50))).await, (1, false));
    assert_eq!(read_evicted(&mut site, "photos", History::Last(1)).await, (1, false));
    assert_eq!(read_evicted(&mut site, "chat", ALL).await, (1, false));
    site.stop(ann).await;
}

#[tokio::test(start_paused = true)]
async fn history_tells_whether_the_archive_has_evicted_a_part_of_it() {
    let mut site = Site::new(Access::Open).await;
    let limits = Limits::default().age(Duration::from_secs(100));
    let store = StoreOptions::on_disk(SimulatedDisk::default()).keep("#".parse().unwrap(), limits);
    let _archive = site.join("archive").store_with(store).await.unwrap();
    let sensor = site.start("sensor").await;
    site.publish_once("orders", None, "old").await;
    sensor.channel("levels").publish("old").await.unwrap();
    wait(50).await;
    assert_eq!(read_evicted(&mut site, "orders", ALL).await, (1, false));
    wait(200).await;
    site.publish_once("orders", None, "new").await;
    sensor.channel("levels").publish("new").await.unwrap();
    wait(5).await;
    for channel in ["orders", "levels"] {
        assert_eq!(read_evicted(&mut site, channel, ALL).await, (1, true), "{channel}");
        let recent = History::Since(Duration::from_secs(30));
        assert_eq!(read_evicted(&mut site, channel, recent).await, (1, false), "{channel}");
    }
}

#[tokio::test(start_paused = true)]
async fn custodian_leaves_without_a_warning_once_its_many_batches_are_copied() {
    // After an hour, a newcomer does not follow the stream.
    for minutes in [0, 65] {
        let mut site = Site::new(Access::Open).await;
        let ann = site.start("ann").await;
        let script = site.join("script").role(Role::Transient).await.unwrap();
        for _ in 0..1500 {
            within(script.channel("orders").publish(vec![0; 2000]).await.unwrap().committed()).await.unwrap();
        }
        site.stop(script).await;
        wait(minutes * 60 + 1).await;
        let _bob = site.start("bob").await;
        wait(30).await;
        // Sending the messages again would take seconds.
        site.network.set_line(ann.local_address(), 1_000_000, 1_000_000);
        assert_eq!(ann.leave_within(Duration::from_secs(1)).await, Ok(()), "{minutes}");
    }
}

#[tokio::test(start_paused = true)]
async fn members_copy_the_channels_of_an_archive_that_is_gone() {
    let mut site = Site::new(Access::Open).await;
    let first = site.start("first").await;
    let store =
        StoreOptions::on_disk(SimulatedDisk::default()).keep("orders".parse().unwrap(), Limits::default());
    site.publish_once("orders", None, "order").await;
    wait(60).await;
    // Ann has a copy, but no custody that she would hand over.
    let ann = site.start("ann").await;
    wait(60).await;
    site.kill(first);
    wait(60).await;
    let _bob = site.start("bob").await;
    let hub = site.join("hub").store_with(store).await.unwrap();
    wait(60).await;
    site.kill(hub);
    // The archive leaves the member lists.
    wait(900).await;
    site.stop(ann).await;
    assert_eq!(site.read("desk", "orders", ALL).await, ["order"]);
}

#[tokio::test(start_paused = true)]
async fn archive_has_no_only_copy_of_a_rule_without_messages() {
    let mut site = Site::new(Access::Open).await;
    let keep = |store: StoreOptions, name: &str| store.keep(name.parse().unwrap(), Limits::default());
    let orders = || keep(StoreOptions::on_disk(SimulatedDisk::default()), "orders");
    let hub = site.join("hub").store_with(keep(orders(), "unused")).await.unwrap();
    let _spare = site.join("spare").store_with(orders()).await.unwrap();
    wait(60).await;
    for _ in 0..10 {
        within(hub.channel("orders").publish("order").await.unwrap().stored(2)).await.unwrap();
        assert!(!hub.has_only_copy());
    }
}
