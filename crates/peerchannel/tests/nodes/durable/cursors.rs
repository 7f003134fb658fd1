//! Tests that cursors stay small regardless of the number of publishers, and neither skip nor repeat
//! messages.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::{
    Config, Cursor, History, Incoming, IncompleteReason, Join, Mesh, SimulatedDisk, Subscription,
};
use peerchannel_store::{Changes, Limits, Rules, Store};
use peerchannel_wire::{
    ChannelName, CredentialKind, Epoch, LoggedBatch, MeshName, NodeId, Position, Sequence, StreamId,
    UnsignedBatch,
};
use tokio::time::{sleep, timeout};

use super::{ALL, crash, expect, expect_nothing, history, join_via, kill, on, publish};
use crate::world::{World, next_message, within};

const DAY: Duration = Duration::from_hours(24);

/// How many streams the tests store. An archive cannot list this many in one response.
const MANY: u32 = 1300;

/// The base time for the messages that the tests write to simulated disks. All disks use the same time, so
/// that they get identical stream ids.
static NOW: LazyLock<SystemTime> = LazyLock::new(SystemTime::now);

fn unsigned(world: &mut World, name: &str) -> Join {
    let mut config = Config::default();
    config.mesh.origin_auth = false;
    world.join(name).config(config)
}

/// Writes one message for each of `numbers` to an archive's disk. Each message has its own publisher and was
/// published `age` ago.
fn fill(disk: &SimulatedDisk, numbers: Range<u32>, age: Duration) {
    fill_runs(disk, numbers, age, |_| None);
}

/// Stores numbers like [`fill`], but can chain their publishers as successive runs of one outbox. `follows`
/// maps a number to the number of the preceding run, if there is one.
fn fill_runs(disk: &SimulatedDisk, numbers: Range<u32>, age: Duration, follows: fn(u32) -> Option<u32>) {
    let mesh = peerchannel_security::mesh_id(&MeshName::new("m").unwrap(), CredentialKind::Open);
    let store =
        Store::on_disk(Arc::new(disk.clone()), mesh, Rules::default().keep_all(Limits::default())).unwrap();
    let now_ms = u64::try_from((*NOW - age).duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    let stream_of = |number: u32| StreamId {
        origin: NodeId::from_bytes(*blake3::hash(&number.to_be_bytes()).as_bytes()),
        epoch: Epoch::new(now_ms + u64::from(number)).unwrap(),
        channel: ChannelName::new("c").unwrap(),
    };
    let (mut changes, first) = (Changes::default(), Sequence::ZERO.next());
    for number in numbers {
        let (stream, at) = (stream_of(number), now_ms + u64::from(number));
        let predecessor =
            follows(number).map(|earlier| Position { stream: stream_of(earlier), contiguous: first });
        let batch = UnsignedBatch::new(first, at, vec![number.to_string().into()]).unwrap();
        let batch = Arc::new(batch.following(predecessor.as_ref()).sign(None));
        changes.append(LoggedBatch { stream, batch, stored_ms: at });
    }
    store.commit(&changes, now_ms + 60_000).unwrap();
}

fn filled(numbers: Range<u32>, age: Duration) -> SimulatedDisk {
    let disk = SimulatedDisk::default();
    fill(&disk, numbers, age);
    disk
}

/// Waits until the subscription is idle, and returns its cursor after a round trip through the text form.
async fn settled(mut subscription: Subscription) -> Cursor {
    expect_nothing(&mut subscription).await;
    subscription.cursor().unwrap().to_string().parse().unwrap()
}

/// Reads all [`MANY`] streams on a new node, and returns the final cursor.
async fn read_all(world: &mut World, member: &Mesh) -> Cursor {
    let reader = join_via(member, unsigned(world, "reader")).await;
    let mut all = history(&reader, "c", ALL).await;
    expect(&mut all, 0..MANY).await;
    let cursor = settled(all).await;
    reader.leave().await;
    assert!(cursor.to_string().len() < 500, "{} positions", cursor.positions.len());
    cursor
}

async fn resume(world: &mut World, member: &Mesh, cursor: Cursor) -> Subscription {
    let reader = join_via(member, unsigned(world, "reader")).await;
    history(&reader, "c", History::From(cursor)).await
}

async fn expect_report(subscription: &mut Subscription, reason: IncompleteReason) {
    let item = within(subscription.next()).await.unwrap();
    assert!(matches!(&item, Incoming::Incomplete(report) if report.reason == reason), "{item}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_resumes_through_a_large_backlog_without_duplicates_or_a_large_cursor() {
    let mut world = World::new();
    let archive = unsigned(&mut world, "archive").store_with(on(&filled(0..3000, DAY))).await.unwrap();
    let (reader, mut start) = (join_via(&archive, unsigned(&mut world, "reader")).await, ALL);
    for numbers in [0..1, 1..1500, 1500..2048, 2048..3000] {
        let mut run = reader.subscribe_matching("#").unwrap().history(start).await.unwrap();
        expect(&mut run, numbers).await;
        assert!(run.cursor().unwrap().to_string().len() < 100_000);
        start = History::From(run.cursor().unwrap());
    }
    let last = reader.subscribe_matching("#").unwrap().history(start).await.unwrap();
    assert!(settled(last).await.to_string().len() < 500);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn cursor_stays_small_with_many_chained_outbox_runs() {
    const TOTAL: u32 = 6000;
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    fill_runs(&disk, 0..TOTAL, DAY, |number| number.checked_sub(2100).filter(|earlier| earlier % 300 == 0));
    let archive = unsigned(&mut world, "archive").store_with(on(&disk)).await.unwrap();
    let reader = join_via(&archive, unsigned(&mut world, "reader")).await;
    let (mut all, mut read) = (history(&reader, "c", ALL).await, BTreeSet::new());
    for count in 0..TOTAL {
        assert!(read.insert(next_message(&mut all).await.text().into_owned()), "a duplicate");
        if count % 500 == 0 {
            assert!(all.cursor().unwrap().to_string().len() < 100_000, "after {count} messages");
        }
    }
    assert!(settled(all).await.to_string().len() < 500);
}

/// The payload number of the first message in the backlog that [`check_run_order`] stores.
const LATER: u32 = 50_000;

/// Checks that history delivers each outbox run after its predecessor, if the predecessor is stored. The
/// archive first stores a backlog of `count` runs, and then the older runs `0..20`.
async fn check_run_order(count: u32, follows: fn(u32) -> Option<u32>) {
    for is_alone in [true, false] {
        let (mut world, disk) = (World::new(), SimulatedDisk::default());
        fill_runs(&disk, LATER..LATER + count, DAY, follows);
        fill_runs(&disk, 0..20, DAY, follows);
        let archive = unsigned(&mut world, "archive").store_with(on(&disk)).await.unwrap();
        let reader =
            if is_alone { archive.clone() } else { join_via(&archive, unsigned(&mut world, "reader")).await };
        let mut unread: BTreeSet<u32> = (0..20).chain(LATER..LATER + count).collect();
        let mut all = history(&reader, "c", ALL).await;
        while !unread.is_empty() {
            let number = next_message(&mut all).await.text().parse().unwrap();
            assert!(unread.remove(&number), "{number} is a duplicate");
            let skipped = follows(number).filter(|earlier| unread.contains(earlier));
            assert_eq!(skipped, None, "{number} came before its predecessor; alone: {is_alone}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn history_keeps_outbox_runs_in_order_if_the_earlier_run_is_stored_later() {
    check_run_order(MANY, |number| (number == LATER).then_some(0)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_gets_successive_outbox_runs_in_order_even_if_stored_out_of_order() {
    check_run_order(7000, |number| match number {
        1..=3 => Some(number - 1),
        _ => (number == LATER + 1500).then_some(3),
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn missing_outbox_run_does_not_reorder_the_other_runs() {
    const NOT_STORED: u32 = 99;
    check_run_order(7000, |number| match number.checked_sub(LATER)? {
        0 => Some(NOT_STORED),
        offset => (offset % 500 == 0).then_some(offset / 500),
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn cursor_stays_small_if_history_omits_most_of_many_publishers() {
    let mut world = World::new();
    let archive = unsigned(&mut world, "archive")
        .store_with(on(&filled(0..MANY, Duration::from_secs(30))))
        .await
        .unwrap();
    let mut last = history(&archive, "c", History::Last(10)).await;
    expect(&mut last, MANY - 10..MANY).await;
    let cursor = settled(last).await;
    assert!(cursor.to_string().len() < 500);
    expect_nothing(&mut resume(&mut world, &archive, cursor).await).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_gets_old_messages_from_an_archive_that_was_offline_for_days() {
    let mut world = World::new();
    let (early, late) = (filled(0..1, 9 * DAY), filled(MANY..MANY + 3, 7 * DAY));
    fill(&early, 1..MANY, 2 * DAY);
    let archive = unsigned(&mut world, "archive").store_with(on(&early)).await.unwrap();
    let cursor = read_all(&mut world, &archive).await;
    let mut running = resume(&mut world, &archive, cursor.clone()).await;
    expect_nothing(&mut running).await;
    let _site = join_via(&archive, unsigned(&mut world, "site").store_with(on(&late))).await;
    expect(&mut running, MANY..MANY + 3).await;
    expect_nothing(&mut running).await;
    let mut resumed = resume(&mut world, &archive, cursor).await;
    expect(&mut resumed, MANY..MANY + 3).await;
    expect_nothing(&mut resumed).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_resumes_from_the_second_archive_after_the_first_one_crashes() {
    let (mut world, disk) = (World::new(), filled(0..MANY, DAY));
    let first = unsigned(&mut world, "first").store_with(on(&disk)).await.unwrap();
    let second = join_via(&first, unsigned(&mut world, "second").store_with(on(&filled(0..MANY, DAY)))).await;
    let cursor = read_all(&mut world, &first).await;
    kill(&world, first);
    publish(&second, "c", MANY..MANY + 2, 1).await;
    let mut resumed = resume(&mut world, &second, cursor).await;
    expect(&mut resumed, MANY..MANY + 2).await;
    expect_nothing(&mut resumed).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_gets_no_duplicates_when_it_resumes_from_a_new_archive() {
    let (mut world, disk) = (World::new(), filled(0..MANY, DAY));
    let old = unsigned(&mut world, "old").store_with(on(&disk)).await.unwrap();
    let cursor = read_all(&mut world, &old).await;
    let new = join_via(&old, unsigned(&mut world, "new").store_with(on(&SimulatedDisk::default()))).await;
    sleep(Duration::from_secs(30)).await;
    let disk = crash(&world, old, &disk);
    let mut resumed = resume(&mut world, &new, cursor).await;
    expect_report(&mut resumed, IncompleteReason::HistoryUnanswered).await;
    publish(&new, "c", MANY..MANY + 1, 1).await;
    expect(&mut resumed, [MANY]).await;
    let _old = join_via(&new, unsigned(&mut world, "old").store_with(on(&disk))).await;
    sleep(Duration::from_secs(60)).await;
    while let Ok(item) = timeout(Duration::from_secs(20), resumed.next()).await {
        assert!(
            matches!(item, Some(Incoming::Incomplete(report)) if report.reason == IncompleteReason::HistoryUnanswered)
        );
    }
    assert_eq!(settled(resumed).await.coverage().archives.len(), 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn resumed_reader_gets_old_messages_that_reached_a_replacement_archive_late() {
    let (mut world, disk) = (World::new(), filled(0..MANY, DAY));
    let old = unsigned(&mut world, "old").store_with(on(&disk)).await.unwrap();
    let cursor = read_all(&mut world, &old).await;
    // After the restart, the archive's log is in a different era than the cursor's watermark.
    let disk = crash(&world, old, &disk);
    let old = unsigned(&mut world, "old").store_with(on(&disk)).await.unwrap();
    publish(&old, "other", 0..1, 1).await;
    let new = join_via(&old, unsigned(&mut world, "new").store_with(on(&SimulatedDisk::default()))).await;
    sleep(Duration::from_secs(10)).await;
    let cursor = settled(resume(&mut world, &new, cursor).await).await;
    old.leave().await;
    let site =
        join_via(&new, unsigned(&mut world, "site").store_with(on(&filled(MANY..MANY + 3, 7 * DAY)))).await;
    sleep(Duration::from_secs(10)).await;
    site.leave().await;
    let mut resumed = resume(&mut world, &new, cursor).await;
    expect(&mut resumed, MANY..MANY + 3).await;
    expect_nothing(&mut resumed).await;
}

#[tokio::test(start_paused = true)]
async fn resumed_reader_detects_a_restored_archive_and_gets_its_new_messages() {
    let (mut world, disk) = (World::new(), filled(0..MANY - 5, DAY));
    let [backup, disk] = [(); 2].map(|()| disk.crash(|| false));
    fill(&disk, MANY - 5..MANY, DAY);
    let archive = unsigned(&mut world, "archive").store_with(on(&disk)).await.unwrap();
    let cursor = read_all(&mut world, &archive).await;
    kill(&world, archive);
    // The new messages reuse the offsets of the lost ones.
    fill(&backup, MANY..MANY + 9, Duration::from_secs(90));
    let restored = unsigned(&mut world, "archive").store_with(on(&backup)).await.unwrap();
    let mut resumed = resume(&mut world, &restored, cursor).await;
    expect_report(&mut resumed, IncompleteReason::ArchiveReplaced).await;
    expect(&mut resumed, MANY..MANY + 9).await;
    let cursor = settled(resumed).await;
    expect_nothing(&mut resume(&mut world, &restored, cursor).await).await;
}

#[tokio::test(start_paused = true)]
async fn reader_resumes_active_streams_whose_positions_were_pruned_from_its_cursor() {
    let mut world = World::new();
    let archive = unsigned(&mut world, "archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let [ann, reader] = [
        join_via(&archive, unsigned(&mut world, "ann")).await,
        join_via(&archive, unsigned(&mut world, "reader")).await,
    ];
    let mut running = reader.subscribe_matching("c/#").unwrap().history(ALL).await.unwrap();
    let round = async |offset: u32| {
        let mut last = None;
        for number in 0..300 {
            last = Some(
                ann.channel(format!("c/{number}")).publish((offset + number).to_string()).await.unwrap(),
            );
        }
        within(last.unwrap().stored(1)).await.unwrap();
    };
    let expect_round = async |subscription: &mut Subscription, offset: u32| {
        let mut read = BTreeSet::new();
        for _ in 0..300 {
            read.insert(next_message(subscription).await.text().parse::<u32>().unwrap());
        }
        assert_eq!(read, (offset..offset + 300).collect());
    };
    round(0).await;
    expect_round(&mut running, 0).await;
    let cursor = settled(running).await;
    assert!(cursor.to_string().len() < 500);
    round(1000).await;
    let mut resumed = reader.subscribe_matching("c/#").unwrap().history(History::From(cursor)).await.unwrap();
    expect_round(&mut resumed, 1000).await;
    round(2000).await;
    expect_round(&mut resumed, 2000).await;
    expect_nothing(&mut resumed).await;
}

#[tokio::test(start_paused = true)]
async fn cursor_gets_a_watermark_when_an_archive_joins_a_mesh_that_had_none() {
    let mut world = World::new();
    let (ann, bob) = world.pair().await;
    let mut running = history(&bob, "c", History::Last(0)).await;
    publish(&ann, "c", 0..2, 0).await;
    expect(&mut running, 0..2).await;
    let _archive = join_via(&ann, world.join("archive").store_with(on(&SimulatedDisk::default()))).await;
    assert_eq!(settled(running).await.coverage().archives.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn without_an_archive_a_cursor_drops_only_the_positions_of_absent_publishers() {
    let mut world = World::new();
    let (ann, bob) = world.pair().await;
    let mut first = history(&bob, "c", ALL).await;
    publish(&ann, "c", 0..1, 0).await;
    expect(&mut first, [0]).await;
    let mut cursor = settled(first).await;
    let gone = |number: u32| {
        (NodeId::from_bytes(*blake3::hash(&number.to_be_bytes()).as_bytes()), Epoch::new(5).unwrap())
    };
    cursor.positions.extend((0..MANY).map(|number| (gone(number), Sequence::ZERO.next())));
    let after = settled(history(&bob, "c", History::From(cursor.clone())).await).await;
    assert_eq!((after.positions.len(), after.since_ms), (1, cursor.since_ms));
}

#[tokio::test(start_paused = true)]
async fn cursor_does_not_skip_publisher_with_slow_clock() {
    let mut world = World::new();
    let disk = SimulatedDisk::default();
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let cursor = settled(history(&archive, "c", History::Last(0)).await).await;
    let slow = join_via(&archive, world.join("slow").wall_clock(|| SystemTime::now() - 3 * DAY)).await;
    publish(&slow, "c", 0..2, 1).await;
    slow.leave().await;
    let disk = crash(&world, archive, &disk);
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    expect(&mut history(&archive, "c", History::From(cursor)).await, 0..2).await;
}

#[tokio::test(start_paused = true)]
async fn reader_misses_nothing_if_its_cursor_was_created_with_a_fast_clock() {
    for later_skew in [3 * DAY, Duration::ZERO] {
        let (mut world, disk) = (World::new(), SimulatedDisk::default());
        let member = world.join("member").await.unwrap();
        let fast = join_via(&member, world.join("reader").wall_clock(|| SystemTime::now() + 3 * DAY)).await;
        let cursor = settled(history(&fast, "c", History::Last(0)).await).await;
        fast.leave().await;
        member.leave().await;
        let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
        publish(&archive, "c", 0..2, 1).await;
        let disk = crash(&world, archive, &disk);
        let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
        let reader =
            join_via(&archive, world.join("reader").wall_clock(move || SystemTime::now() + later_skew)).await;
        expect(&mut history(&reader, "c", History::From(cursor)).await, 0..2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reader_misses_nothing_if_one_archive_shares_its_fast_clock() {
    let (mut world, disk, fast) = (World::new(), SimulatedDisk::default(), || SystemTime::now() + 3 * DAY);
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let join = world.join("fast").wall_clock(fast).store_with(on(&SimulatedDisk::default()));
    let fast_archive = join_via(&archive, join).await;
    let reader = join_via(&archive, world.join("reader").wall_clock(fast)).await;
    sleep(Duration::from_secs(2)).await;
    let cursor = settled(history(&reader, "c", History::Last(0)).await).await;
    reader.leave().await;
    // The other archive fetches the messages later, so only their timestamps show that they are new.
    let disk = crash(&world, archive, &disk);
    let publisher = join_via(&fast_archive, world.join("publisher")).await;
    publish(&publisher, "c", 0..2, 1).await;
    publisher.leave().await;
    sleep(Duration::from_secs(120)).await;
    let archive = join_via(&fast_archive, world.join("archive").store_with(on(&disk))).await;
    sleep(Duration::from_secs(10)).await;
    fast_archive.leave().await;
    let reader = join_via(&archive, world.join("reader")).await;
    expect(&mut history(&reader, "c", History::From(cursor)).await, 0..2).await;
}

#[tokio::test(start_paused = true)]
async fn reader_with_a_fast_clock_misses_nothing_when_resuming_from_a_large_archive() {
    let (mut world, fast) = (World::new(), || *NOW + 3 * DAY);
    let member = unsigned(&mut world, "member").await.unwrap();
    let reader = join_via(&member, unsigned(&mut world, "reader").wall_clock(fast)).await;
    let cursor = settled(history(&reader, "c", History::Last(0)).await).await;
    reader.leave().await;
    member.leave().await;
    let disk = filled(0..MANY, DAY);
    fill(&disk, MANY..MANY + 3, Duration::ZERO);
    let archive = unsigned(&mut world, "archive").wall_clock(|| *NOW).store_with(on(&disk)).await.unwrap();
    let reader = join_via(&archive, unsigned(&mut world, "reader").wall_clock(fast)).await;
    expect(&mut history(&reader, "c", History::From(cursor)).await, MANY..MANY + 3).await;
}
