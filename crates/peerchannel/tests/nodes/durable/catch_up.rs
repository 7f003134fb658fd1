//! Tests that running subscriptions recover from archives the messages that live delivery missed.

use std::time::Duration;

use peerchannel::{
    Config, GapReason, History, Incoming, IncompleteReason, Limits, Mesh, SimulatedDisk, Subscription,
};
use peerchannel_simnet::{Conditions, Network};
use tokio::time::sleep;

use super::{ALL, Time, crash, expect, expect_nothing, history, join_via, kill, on, publish};
use crate::world::{World, within};

/// How many 1 KB messages the tests publish. Together they exceed the retention limit of the [`small`]
/// configuration.
const MANY: u32 = 2500;

fn small() -> Config {
    let mut config = Config::default();
    (config.mesh.max_message, config.subscription_items) = (1024, 64);
    config.mesh = config.mesh.within(4 << 20);
    config
}

/// Starts an archive, a publisher and a reader, and also returns a subscription of the reader. The
/// subscription lags so far behind that no node still has its unread messages in memory.
async fn stalled(
    world: &mut World,
    disk: &SimulatedDisk,
    start: Option<History>,
) -> ([Mesh; 3], Subscription) {
    let archive = world.join("archive").config(small()).store_with(on(disk)).await.unwrap();
    let ann = join_via(&archive, world.join("ann").config(small())).await;
    let reader = join_via(&archive, world.join("reader").config(small())).await;
    let mut subscription = reader.channel("c").subscribe().lossless();
    if let Some(start) = start {
        subscription = subscription.history(start).await.unwrap();
    }
    expect_nothing(&mut subscription).await;
    for number in 0..MANY {
        let message = ann.channel("c").publish(format!("{number:1000}")).await.unwrap();
        within(message.stored(usize::from(number % 100 == 99))).await.unwrap();
    }
    ([archive, ann, reader], subscription)
}

/// Reads messages until the subscription reports that a history request went unanswered. Returns the number
/// of messages read.
async fn read_to_report(subscription: &mut Subscription) -> u32 {
    for read in 0..MANY {
        match within(subscription.next()).await.unwrap() {
            Incoming::Message(_) => {}
            Incoming::Incomplete(report) if report.reason == IncompleteReason::HistoryUnanswered => {
                return read;
            }
            other => panic!("{other}"),
        }
    }
    panic!("no report");
}

#[tokio::test(start_paused = true)]
async fn reconnected_readers_catch_up_from_archive() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    publish(&ann, "c", 0..1, 1).await;
    sleep(Duration::from_secs(5)).await;
    let reader = join_via(&archive, world.join("reader")).await;
    let (mut plain, mut all) = (reader.channel("c").subscribe(), history(&reader, "c", ALL).await);
    expect(&mut all, [0]).await;
    world.network.silence(reader.local_address());
    sleep(Duration::from_secs(20)).await;
    publish(&ann, "c", 1..4, 1).await;
    kill(&world, ann);
    let disk = crash(&world, archive, &disk);
    world.network.restore(reader.local_address());
    let _archive = join_via(&reader, world.join("archive").store_with(on(&disk))).await;
    for subscription in [&mut plain, &mut all] {
        expect(subscription, 1..4).await;
        expect_nothing(subscription).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_reader_gets_messages_from_the_archive_after_they_leave_retention() {
    let ([_archive, ann, _], mut plain) = stalled(&mut World::new(), &SimulatedDisk::default(), None).await;
    tokio::join!(publish(&ann, "c", MANY..MANY + 10, 1), expect(&mut plain, 0..MANY + 10));
    expect_nothing(&mut plain).await;
}

#[tokio::test(start_paused = true)]
async fn running_and_resumed_readers_wait_for_messages_that_an_offline_archive_holds() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let ([archive, ann, reader], mut running) = stalled(&mut world, &disk, Some(ALL)).await;
    let disk = crash(&world, archive, &disk);
    let read = read_to_report(&mut running).await;
    let mut resumed = history(&reader, "c", History::From(running.cursor().unwrap())).await.lossless();
    assert_eq!(read_to_report(&mut resumed).await, 0);
    publish(&ann, "c", MANY..MANY + 1, 0).await;
    // Other streams are not blocked.
    let bob = join_via(&ann, world.join("bob").config(small())).await;
    publish(&bob, "c", 7..8, 0).await;
    sleep(Duration::from_secs(900)).await;
    let _archive = join_via(&ann, world.join("archive").config(small()).store_with(on(&disk))).await;
    for subscription in [&mut running, &mut resumed] {
        expect(subscription, [7].into_iter().chain(read..=MANY)).await;
        expect_nothing(subscription).await;
    }
}

#[tokio::test(start_paused = true)]
async fn subscription_without_history_gets_a_gap_if_archive_stays_down() {
    let mut world = World::new();
    let ([archive, _ann, _], mut plain) = stalled(&mut world, &SimulatedDisk::default(), None).await;
    kill(&world, archive);
    let read = read_to_report(&mut plain).await;
    let Some(Incoming::Gap(gap)) = within(plain.next()).await else { panic!("no gap") };
    assert_eq!((gap.first.get(), gap.reason), (u64::from(read) + 1, GapReason::TimedOut));
    expect(&mut plain, u32::try_from(gap.last.get()).unwrap()..MANY).await;
}

#[tokio::test(start_paused = true)]
async fn leaving_the_mesh_does_not_move_the_cursor_past_undelivered_messages() {
    let ([_archive, ann, reader], mut all) =
        stalled(&mut World::new(), &SimulatedDisk::default(), Some(ALL)).await;
    reader.leave().await;
    expect(&mut all, 0..64).await;
    let mut read = 64;
    let mut next = all.next().await;
    // A round of catch-up may have added one message to the full queue.
    if let Some(Incoming::Message(message)) = &next {
        read += 1;
        assert_eq!(message.sequence.get(), read);
        next = all.next().await;
    }
    let Some(Incoming::Incomplete(report)) = next else { panic!("no report: {next:?}") };
    assert_eq!((report.reason, all.next().await), (IncompleteReason::HistoryInterrupted, None));
    assert_eq!(all.cursor().unwrap().positions[&(ann.node_id(), ann.epoch())].get(), read);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn node_finds_the_archive_of_each_channel_among_many_archives() {
    let mut world = World::new();
    let (ann, mut archives) = (world.join("ann").await.unwrap(), Vec::new());
    for index in 0..18 {
        let store =
            on(&SimulatedDisk::default()).keep(format!("d/{index}").parse().unwrap(), Limits::default());
        archives.push(join_via(&ann, world.join("archive").store_with(store)).await);
    }
    for index in 0..18 {
        let (channel, limit) = (format!("d/{index}"), Duration::from_secs(10));
        ann.channel(channel.as_str()).publish("1").await.unwrap().stored_within(1, limit).await.unwrap();
        let mut all = history(&ann, &channel, ALL).await;
        expect(&mut all, [1]).await;
        assert!(all.cursor().unwrap().relies_on_archive());
    }
}

#[tokio::test(start_paused = true)]
async fn history_with_a_large_message_crosses_a_slow_link() {
    let mut world = World::new();
    let slow = Conditions { uplink: Some(1_000_000), ..Conditions::default() };
    world.network = Network::new(1, slow, |_, _| Duration::from_millis(10));
    let (ann, bob) = world.pair().await;
    for payload in ["0".to_owned(), "1".to_owned() + &" ".repeat(900_000), "2".to_owned()] {
        within(ann.channel("c").publish(payload).await.unwrap().committed()).await.unwrap();
    }
    bob.leave().await;
    sleep(Duration::from_secs(10)).await;
    let late = world.behind(Some(&ann), "late").await.unwrap();
    expect(&mut history(&late, "c", ALL).await, 0..3).await;
}

#[tokio::test(start_paused = true)]
async fn reader_gets_the_requested_history_once_the_crashed_archive_restarts() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    publish(&ann, "c", 0..9, 1).await;
    sleep(Duration::from_secs(5)).await;
    let reader = join_via(&archive, world.join("reader")).await;
    kill(&world, ann);
    let disk = crash(&world, archive, &disk);
    let mut last = history(&reader, "c", History::Last(3)).await;
    assert_eq!(read_to_report(&mut last).await, 0);
    let _archive = join_via(&reader, world.join("archive").store_with(on(&disk))).await;
    expect(&mut last, 6..9).await;
    expect_nothing(&mut last).await;
}

#[tokio::test(start_paused = true)]
async fn live_reader_gets_no_loss_report_when_archive_leaves() {
    let mut world = World::new();
    let archive = world.join("archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let reader = join_via(&archive, world.join("reader")).await;
    let mut plain = reader.channel("c").subscribe();
    archive.leave().await;
    expect_nothing(&mut plain).await;
    let _visitor = join_via(&reader, world.join("visitor")).await;
    expect_nothing(&mut plain).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn old_messages_copied_between_archives_are_not_delivered_to_a_live_reader() {
    for absence in [10, 200] {
        let (mut world, time) = (World::new(), Time::new());
        let first = world
            .join("first")
            .wall_clock(time.clock(0))
            .store_with(on(&SimulatedDisk::default()))
            .await
            .unwrap();
        let second = join_via(
            &first,
            world.join("second").wall_clock(time.clock(0)).store_with(on(&SimulatedDisk::default())),
        )
        .await;
        sleep(Duration::from_secs(2)).await;
        world.network.hold(second.local_address());
        for number in 0..3 {
            let ann = join_via(&first, world.join("ann").wall_clock(time.clock(0))).await;
            publish(&ann, "c", number..number + 1, 1).await;
            ann.leave().await;
        }
        sleep(Duration::from_secs(absence)).await;
        let reader =
            world.join("reader").wall_clock(time.clock(0)).resolver(crate::common::at(&first)).await.unwrap();
        let mut plain = reader.channel("c").subscribe();
        sleep(Duration::from_secs(1)).await;
        world.network.restore(second.local_address());
        sleep(Duration::from_secs(150)).await;
        publish(&first, "c", 3..4, 2).await;
        expect(&mut plain, [3]).await;
    }
}
