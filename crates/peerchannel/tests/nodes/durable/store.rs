//! Tests of a node's message store: grouped syncs, expiry, clock jumps and damaged data.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use peerchannel::{
    Disk as _, History, Incoming, IncompleteReason, Limits, Mesh, MeshEvent, SimulatedDisk, Subscription,
};
use tokio::time::{Instant, sleep};

use super::{ALL, Time, crash, expect, expect_nothing, history, join_via, kill, on, publish};
use crate::common::event;
use crate::world::{World, within};

/// The first of the consecutive numbers that the tests publish as payloads. The digits of these numbers occur
/// nowhere else on a disk, so a test can find a payload by searching for them.
const FIRST: u32 = 777_777_000;

/// Finds the decimal text of `number` on the disk, and inverts the byte `before` bytes earlier.
fn flip(disk: &SimulatedDisk, number: u32, before: usize) {
    let mut content = vec![0; disk.size().unwrap() as usize];
    disk.read(0, &mut content).unwrap();
    let text = number.to_string();
    let at = content.windows(text.len()).position(|window| window == text.as_bytes()).unwrap() - before;
    disk.write(at as u64, &[!content[at]]).and_then(|()| disk.sync()).unwrap();
}

/// Stores three batches in two archives, stops all nodes and returns the two disks.
async fn two_copies(world: &mut World) -> [SimulatedDisk; 2] {
    let disks = [(); 2].map(|()| SimulatedDisk::default());
    let first = world.join("first").store_with(on(&disks[0])).await.unwrap();
    let second = join_via(&first, world.join("second").store_with(on(&disks[1]))).await;
    let ann = join_via(&first, world.join("ann")).await;
    for number in FIRST..FIRST + 3 {
        publish(&ann, "c", number..number + 1, 2).await;
    }
    kill(world, ann);
    [crash(world, first, &disks[0]), crash(world, second, &disks[1])]
}

fn syncs(archive: &Mesh) -> u64 {
    archive.store_status().unwrap().syncs
}

#[tokio::test(start_paused = true)]
async fn archive_batches_its_disk_syncs_unless_a_publisher_waits_for_a_receipt() {
    let mut world = World::new();
    let archive = world.join("archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    // The only custodian would have to sync each message before it confirms it.
    let _custodian = join_via(&archive, world.join("bob").role(peerchannel::Role::Custodian)).await;
    // A new archive first copies what its neighbors retain.
    sleep(Duration::from_secs(60)).await;
    let before = syncs(&archive);
    for number in 0..100 {
        publish(&ann, "c", number..number + 1, 0).await;
        sleep(Duration::from_millis(100)).await;
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(archive.store_status().unwrap().health.messages, 100);
    sleep(Duration::from_secs(300)).await;
    assert!((10..=11).contains(&(syncs(&archive) - before)), "{} syncs", syncs(&archive) - before);
    let began = Instant::now();
    for number in 0..10 {
        publish(&ann, "c", number..number + 1, 1).await;
    }
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn star_rule_does_not_evict_the_channels_of_a_later_rule() {
    let (mut world, time) = (World::new(), Time::new());
    let store = on(&SimulatedDisk::default())
        .keep("*".parse().unwrap(), Limits::default().age(Duration::from_secs(30)))
        .keep("orders".parse().unwrap(), Limits::default());
    let archive = world.join("archive").wall_clock(time.clock(0)).store_with(store).await.unwrap();
    let ann = join_via(&archive, world.join("ann").wall_clock(time.clock(0))).await;
    publish(&ann, "other", 0..2, 1).await;
    publish(&ann, "orders", 0..1, 1).await;
    sleep(Duration::from_secs(120)).await;
    assert_eq!(archive.store_status().unwrap().health.messages, 1);
    publish(&ann, "other", 2..3, 1).await;
    expect(&mut history(&archive, "other", ALL).await, [2]).await;
    expect(&mut history(&archive, "orders", ALL).await, [0]).await;
}

#[tokio::test(start_paused = true)]
async fn messages_expire_by_elapsed_time_despite_clock_steps() {
    let (mut world, time, days_ahead) = (World::new(), Time::new(), Arc::new(AtomicU64::new(0)));
    let (now, days) = (time.clock(0), days_ahead.clone());
    let clock = move || now() + Duration::from_hours(24 * days.load(Ordering::Relaxed));
    let store = on(&SimulatedDisk::default())
        .keep("c".parse().unwrap(), Limits::default().age(Duration::from_secs(30)));
    let archive = world.join("archive").wall_clock(clock).store_with(store).await.unwrap();
    let ann = join_via(&archive, world.join("ann").wall_clock(time.clock(0))).await;
    publish(&ann, "c", 0..3, 1).await;
    for days in [40, 0] {
        days_ahead.store(days, Ordering::Relaxed);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(archive.store_status().unwrap().health.messages, 3);
    }
    sleep(Duration::from_secs(30)).await;
    publish(&ann, "c", 3..4, 1).await;
    let reader = join_via(&archive, world.join("reader").wall_clock(time.clock(0))).await;
    expect(&mut history(&reader, "c", ALL).await, [3]).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_batch_is_reported_as_a_gap_until_another_archive_repairs_it() {
    let mut world = World::new();
    let [damaged, intact] = two_copies(&mut world).await;
    let archive = world.join("archive").store_with(on(&damaged)).await.unwrap();
    let reader = join_via(&archive, world.join("reader")).await;
    sleep(Duration::from_secs(10)).await;
    flip(&damaged, FIRST + 1, 0);
    let mut all = history(&reader, "c", ALL).await;
    expect(&mut all, [FIRST]).await;
    assert!(matches!(within(all.next()).await, Some(Incoming::Gap(gap)) if gap.damaged && gap.count() == 1));
    expect(&mut all, [FIRST + 2]).await;
    let is_damage =
        |event: &MeshEvent| matches!(event, MeshEvent::StoreDamaged { damage, .. } if damage.messages == 1);
    event(&mut archive.events(), "damage", is_damage).await;

    let _other = join_via(&archive, world.join("other").store_with(on(&intact))).await;
    sleep(Duration::from_secs(5)).await;
    // This batch is damaged after the archives have synchronized.
    flip(&damaged, FIRST + 2, 0);
    expect(&mut history(&archive, "c", ALL).await, FIRST..FIRST + 3).await;
    sleep(Duration::from_secs(5)).await;
    let health = archive.store_status().unwrap().health;
    assert_eq!((health.messages, health.damaged_messages, health.damage_count), (3, 0, 2));
}

/// Asserts that the reader's history consists of the three messages numbered from `FIRST`, except that
/// message `damaged` is reported as a gap.
async fn expect_damage(reader: &Mesh, damaged: u32) {
    let mut all = history(reader, "c", ALL).await;
    expect(&mut all, FIRST..damaged).await;
    let item = within(all.next()).await;
    assert!(matches!(&item, Some(Incoming::Gap(gap)) if gap.damaged && gap.count() == 1), "{item:?}");
    expect(&mut all, damaged + 1..FIRST + 3).await;
    expect_nothing(&mut all).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_does_not_wait_for_an_absent_archive_that_lacks_the_batch() {
    for (damaged, stopped) in (FIRST..FIRST + 3).flat_map(|number| [(number, 0), (number, 1)]) {
        let mut world = World::new();
        let [disk, _] = two_copies(&mut world).await;
        let original = world.join("original").store_with(on(&disk)).await.unwrap();
        flip(&disk, damaged, 0);
        let copy = join_via(&original, world.join("copy").store_with(on(&SimulatedDisk::default()))).await;
        sleep(Duration::from_secs(20)).await;
        let mut archives = vec![original, copy];
        archives.remove(stopped).leave().await;
        expect_damage(&join_via(&archives[0], world.join("reader")).await, damaged).await;
    }
}

#[tokio::test(start_paused = true)]
async fn copy_of_a_damaged_archive_reports_the_loss_until_it_is_repaired() {
    let (mut world, copied) = (World::new(), SimulatedDisk::default());
    let [damaged, intact] = two_copies(&mut world).await;
    let original = world.join("original").store_with(on(&damaged)).await.unwrap();
    flip(&damaged, FIRST + 1, 0);
    let copy = join_via(&original, world.join("copy").store_with(on(&copied))).await;
    sleep(Duration::from_secs(20)).await;
    kill(&world, original);
    let copied = crash(&world, copy, &copied);

    let copy = world.join("copy").store_with(on(&copied)).await.unwrap();
    expect_damage(&join_via(&copy, world.join("reader")).await, FIRST + 1).await;
    assert_eq!(copy.store_status().unwrap().health.damaged_messages, 1);
    let _intact = join_via(&copy, world.join("intact").store_with(on(&intact))).await;
    sleep(Duration::from_secs(5)).await;
    let health = copy.store_status().unwrap().health;
    assert_eq!((health.messages, health.damaged_messages), (3, 0));
}

#[tokio::test(start_paused = true)]
async fn reader_waits_for_an_absent_archive_that_may_have_the_batch() {
    let mut world = World::new();
    let [damaged, intact] = two_copies(&mut world).await;
    let original = world.join("original").store_with(on(&damaged)).await.unwrap();
    join_via(&original, world.join("intact").store_with(on(&intact))).await.leave().await;
    flip(&damaged, FIRST + 1, 0);
    let copy = join_via(&original, world.join("copy").store_with(on(&SimulatedDisk::default()))).await;
    sleep(Duration::from_secs(20)).await;
    original.leave().await;

    let mut all = history(&join_via(&copy, world.join("reader")).await, "c", ALL).await;
    expect(&mut all, [FIRST]).await;
    let Some(Incoming::Incomplete(report)) = within(all.next()).await else { panic!("no report") };
    assert_eq!(report.reason, IncompleteReason::HistoryUnanswered);
    let _intact = join_via(&copy, world.join("intact").store_with(on(&intact))).await;
    expect(&mut all, FIRST + 1..FIRST + 3).await;
}

#[tokio::test(start_paused = true)]
async fn archive_reports_and_refetches_a_batch_that_is_too_damaged_to_identify() {
    let mut world = World::new();
    let [damaged, intact] = two_copies(&mut world).await;
    flip(&damaged, FIRST + 1, 150);
    let archive = world.join("archive").store_with(on(&damaged)).await.unwrap();
    let reader = join_via(&archive, world.join("reader")).await;
    expect_truncation(&mut history(&reader, "c", ALL).await).await;
    let _other = join_via(&archive, world.join("other").store_with(on(&intact))).await;
    sleep(Duration::from_secs(5)).await;
    let health = archive.store_status().unwrap().health;
    assert_eq!((health.messages, health.has_unidentified_loss), (3, true), "only the operator can tell");
}

/// Replaces the archive `original` with a new archive that copies its data. Stops both archives after the
/// copy, then restarts the new one and returns it.
async fn replace(world: &mut World, original: Mesh) -> Mesh {
    let disk = SimulatedDisk::default();
    let copy = join_via(&original, world.join("copy").store_with(on(&disk))).await;
    sleep(Duration::from_secs(20)).await;
    kill(world, original);
    let disk = crash(world, copy, &disk);
    world.join("copy").store_with(on(&disk)).await.unwrap()
}

async fn expect_truncation(subscription: &mut Subscription) {
    let item = within(subscription.next()).await;
    let reason = if let Some(Incoming::Incomplete(report)) = &item { Some(report.reason) } else { None };
    assert_eq!(reason, Some(IncompleteReason::HistoryTruncated), "{item:?}");
}

#[tokio::test(start_paused = true)]
async fn new_archive_inherits_a_data_loss_warning_but_an_existing_archive_does_not() {
    let mut world = World::new();
    let [damaged, intact] = two_copies(&mut world).await;
    flip(&damaged, FIRST + 1, 150);
    let original = world.join("original").store_with(on(&damaged)).await.unwrap();
    let copy = replace(&mut world, original).await;
    expect_truncation(&mut history(&join_via(&copy, world.join("reader")).await, "c", ALL).await).await;
    let older = join_via(&copy, world.join("older").store_with(on(&intact))).await;
    sleep(Duration::from_secs(20)).await;
    assert!(!older.store_status().unwrap().health.has_unidentified_loss);
}

#[tokio::test(start_paused = true)]
async fn new_archive_does_not_serve_an_older_value_in_place_of_a_damaged_one() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let original = world.join("original").store_with(on(&disk)).await.unwrap();
    let set = async |mesh: &Mesh, number: u32| {
        let published = mesh.channel("c").publish_keyed("k", number.to_string()).await.unwrap();
        within(published.stored(1)).await.unwrap();
    };
    let ann = join_via(&original, world.join("ann")).await;
    set(&ann, FIRST).await;
    set(&ann, FIRST + 1).await;
    kill(&world, ann);
    let disk = crash(&world, original, &disk);
    let original = world.join("original").store_with(on(&disk)).await.unwrap();
    // The value is stored twice: in its batch and as the latest value.
    (0..2).for_each(|_| flip(&disk, FIRST + 1, 0));

    let copy = replace(&mut world, original).await;
    let reader = join_via(&copy, world.join("reader")).await;
    let mut latest = history(&reader, "c", History::Latest).await;
    expect_truncation(&mut latest).await;
    expect_nothing(&mut latest).await;
    set(&reader, FIRST + 2).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(copy.store_status().unwrap().health.damaged_values, 0);
}

#[tokio::test(start_paused = true)]
async fn an_outbox_reports_a_damaged_message_and_sends_the_others() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let sensor = world.join("sensor").store_with(on(&disk).outbox_only()).await.unwrap();
    publish(&sensor, "c", FIRST..FIRST + 3, 0).await;
    flip(&disk, FIRST + 1, 0);
    let reader = world.join("reader").resolver(crate::common::at(&sensor)).await.unwrap();
    let mut live = reader.channel("c").subscribe();
    expect(&mut live, [FIRST, FIRST + 2]).await;
    within(sensor.flush_outbox()).await.unwrap();
    expect_nothing(&mut live).await;
    let is_damage = |event: &MeshEvent| matches!(event, MeshEvent::StoreDamaged { damage, .. } if damage.outbox_messages == 1);
    event(&mut sensor.events(), "damage", is_damage).await;
}
