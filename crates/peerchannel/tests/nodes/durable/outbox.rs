//! Tests of how a publisher's outbox accepts, persists and sends messages.

use std::time::Duration;

use peerchannel::{
    Channels, Config, FilterView, Incoming, Join, Limits, Mesh, PublishError, SimulatedDisk, StoreError,
    Verdict,
};
use tokio::time::sleep;

use super::{ALL, Time, crash, expect, expect_nothing, history, join_via, on, publish};
use crate::common::at;
use crate::world::{World, next_message, within};

fn sensor(world: &mut World, disk: &SimulatedDisk) -> Join {
    world.join("sensor").store_with(on(disk).outbox_only())
}

#[tokio::test(start_paused = true)]
async fn messages_published_offline_survive_crashes_and_are_delivered_once() {
    let (mut world, mut disk) = (World::new(), SimulatedDisk::default());
    for numbers in [0..3, 3..6] {
        let offline = sensor(&mut world, &disk).await.unwrap();
        let unsynced = offline.channel("c").publish_now(&"key".into(), &"not synced".into());
        assert!(unsynced.unwrap().is_none(), "a synchronous call cannot wait for the disk");
        for number in numbers {
            // The total exceeds what a node without a store buffers while offline.
            offline.channel("c").publish(format!("{number}{}", " ".repeat(900_000))).await.unwrap();
        }
        disk = crash(&world, offline, &disk);
    }
    let reader = world.join("reader").await.unwrap();
    let mut live = reader.channel("c").subscribe();
    for number in [6, 7] {
        let online = sensor(&mut world, &disk).resolver(at(&reader)).await.unwrap();
        within(online.channel("c").publish(number.to_string()).await.unwrap().committed()).await.unwrap();
        within(online.flush_outbox()).await.unwrap();
        assert_eq!(online.store_usage().await.unwrap().unwrap().outbox_messages, 0);
        disk = crash(&world, online, &disk);
    }
    expect(&mut live, 0..8).await;
    expect_nothing(&mut live).await;
}

#[tokio::test(start_paused = true)]
async fn outbox_keeps_a_message_that_the_only_custodian_has_refused_as_too_large() {
    let (mut world, mut disk) = (World::new(), SimulatedDisk::default());
    let mut config = Config::default();
    config.mesh.max_message = 1000;
    config.mesh.hold_back_bytes = 100_000;
    let small = world.join("small").config(config).await.unwrap();
    let mut gaps = small.channel("c").subscribe();
    for is_first in [true, false, false] {
        let sensor = sensor(&mut world, &disk).resolver(at(&small)).await.unwrap();
        within(sensor.wait_online()).await.unwrap();
        if is_first {
            sensor.channel("c").publish(vec![0; 300_000]).await.unwrap();
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!(sensor.store_usage().await.unwrap().unwrap().outbox_messages, 1);
        disk = crash(&world, sensor, &disk);
    }
    assert!(matches!(within(gaps.next()).await, Some(Incoming::Gap(_))));
    expect_nothing(&mut gaps).await;
    let large = join_via(&small, world.join("large")).await;
    let mut inbox = large.channel("c").subscribe();
    sleep(Duration::from_secs(5)).await;
    let sensor = sensor(&mut world, &disk).resolver(at(&small)).await.unwrap();
    within(sensor.flush_outbox()).await.unwrap();
    assert_eq!(next_message(&mut inbox).await.payload.len(), 300_000);
}

#[tokio::test(start_paused = true)]
async fn member_that_joins_after_a_refusal_does_not_commit_the_message_without_having_it() {
    let mut world = World::new();
    let mut config = Config::default();
    config.mesh.max_message = 1000;
    config.mesh.hold_back_bytes = 100_000;
    let small = world.join("small").config(config.clone()).await.unwrap();
    let _gaps = small.channel("c").subscribe();
    let sensor = join_via(&small, world.join("sensor")).await;
    let published = sensor.channel("c").publish(vec![0; 300_000]).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let late = join_via(&small, world.join("late").config(config)).await;
    let _inbox = late.channel("c").subscribe();
    assert!(tokio::time::timeout(Duration::from_secs(60), published.committed()).await.is_err());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn crash_while_sending_causes_no_loss_or_duplicate() {
    let mut world = World::new();
    let reader = world.join("reader").await.unwrap();
    let mut live = reader.channel("c").subscribe();
    // The filter drops some messages, which invalidates the sequence numbers that the others were marked
    // with.
    let filter = |message: &FilterView<'_>| {
        if message.payload.ends_with(b"2") { Verdict::None } else { Verdict::LocalAndRemote }
    };
    for round in 0..25 {
        let (disk, numbers) = (SimulatedDisk::default(), 10 * round..10 * round + 5);
        let offline = sensor(&mut world, &disk).await.unwrap();
        publish(&offline, "c", numbers.clone(), 0).await;
        let disk = crash(&world, offline, &disk);
        let sending = sensor(&mut world, &disk).filter(filter).resolver(at(&reader)).await.unwrap();
        within(sending.wait_online()).await.unwrap();
        sleep(Duration::from_millis(2 * u64::from(round))).await;
        let disk = crash(&world, sending, &disk);
        let last = sensor(&mut world, &disk).filter(filter).resolver(at(&reader)).await.unwrap();
        within(last.flush_outbox()).await.unwrap();
        expect(&mut live, numbers.filter(|number| number % 10 != 2)).await;
        last.leave().await;
        sleep(Duration::from_secs(20)).await;
    }
    expect_nothing(&mut live).await;
}

#[tokio::test(start_paused = true)]
async fn keyed_write_that_begins_offline_survives_a_crash_although_it_ends_online() {
    let (mut world, disk, outbox) = (World::new(), SimulatedDisk::default(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let first = sensor(&mut world, &outbox).resolver(at(&archive)).await.unwrap();
    assert!(!first.is_online());
    first.channel("c").publish_keyed("key", "0").await.unwrap();
    assert!(first.is_online());
    let outbox = crash(&world, first, &outbox);

    let _second = join_via(&archive, sensor(&mut world, &outbox)).await;
    expect(&mut history(&archive, "c", ALL).await, [0]).await;
}

#[tokio::test(start_paused = true)]
async fn the_outbox_keeps_a_message_until_the_archive_has_synced_it() {
    let (mut world, disk, outbox) = (World::new(), SimulatedDisk::default(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let online = join_via(&archive, sensor(&mut world, &outbox)).await;
    sleep(Duration::from_secs(1)).await;
    disk.fail_after(0);
    online.channel("c").publish("0").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let (disk, outbox) = (crash(&world, archive, &disk), crash(&world, online, &outbox));

    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let online = join_via(&archive, sensor(&mut world, &outbox)).await;
    within(online.flush_outbox()).await.unwrap();
    let mut all = history(&archive, "c", ALL).await;
    expect(&mut all, [0]).await;
    expect_nothing(&mut all).await;
}

#[tokio::test(start_paused = true)]
async fn archive_stores_and_confirms_its_own_messages() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let alone = world.join("archive").store_with(on(&disk)).await.unwrap();
    publish(&alone, "c", 0..3, 1).await;
    let disk = crash(&world, alone, &disk);
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let bob = join_via(&archive, world.join("bob")).await;
    publish(&archive, "c", 3..6, 1).await;
    within(archive.flush_outbox()).await.unwrap();
    bob.leave().await;
    let disk = crash(&world, archive, &disk);
    let alone = world.join("archive").store_with(on(&disk)).await.unwrap();
    let mut all = history(&alone, "c", ALL).await;
    expect(&mut all, 0..6).await;
    expect_nothing(&mut all).await;
}

#[tokio::test(start_paused = true)]
async fn offline_publish_fails_if_outbox_cannot_store_it() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let offline = world.join("sensor").store_with(on(&disk).outbox_only().outbox_bytes(1000)).await.unwrap();
    let channel = offline.channel("c");
    channel.publish("0").await.unwrap();
    assert_eq!(channel.publish(vec![0; 1000]).await.unwrap_err(), PublishError::OutboxFull { limit: 1000 });
    disk.set_full(true);
    assert!(matches!(channel.publish("lost").await, Err(PublishError::Store(StoreError::Full { .. }))));
    disk.set_full(false);
    sleep(Duration::from_secs(5)).await;
    channel.publish("1").await.unwrap();

    let reader = world.join("reader").resolver(at(&offline)).await.unwrap();
    let mut all = reader.channel("c").subscribe();
    expect(&mut all, 0..2).await;
    // While the node has a neighbor, a message that does not fit the outbox bypasses it.
    within(channel.publish(format!("{:1000}", 2))).await.unwrap();
    expect(&mut all, [2]).await;
}

#[tokio::test(start_paused = true)]
async fn outbox_keeps_a_message_without_redelivering_it_while_the_archive_is_full() {
    let (mut world, disk, outbox) = (World::new(), SimulatedDisk::default(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let mut live = archive.channel("c").subscribe();
    let first = join_via(&archive, sensor(&mut world, &outbox)).await;
    sleep(Duration::from_secs(1)).await;
    disk.set_full(true);
    first.channel("c").publish("0").await.unwrap();
    first.leave().await;
    for (is_full, kept) in [(true, 1), (false, 0)] {
        disk.set_full(is_full);
        sleep(Duration::from_secs(100)).await;
        let later = join_via(&archive, sensor(&mut world, &outbox)).await;
        let flushed = tokio::time::timeout(Duration::from_secs(30), later.flush_outbox()).await;
        assert_eq!(flushed.is_ok(), kept == 0);
        assert_eq!(later.store_usage().await.unwrap().unwrap().outbox_messages, kept);
        later.leave().await;
    }
    expect(&mut live, [0]).await;
    expect_nothing(&mut live).await;
}

#[tokio::test(start_paused = true)]
async fn unreadable_outbox_does_not_block_live_messages() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let offline = sensor(&mut world, &disk).await.unwrap();
    publish(&offline, "c", 0..1, 0).await;
    disk.set_full(true);
    // The call is cancelled before the write fails.
    let _ = tokio::time::timeout(Duration::ZERO, offline.channel("c").publish("void")).await;
    let reader = world.join("reader").resolver(at(&offline)).await.unwrap();
    let mut live = reader.channel("c").subscribe();
    within(offline.wait_online()).await.unwrap();
    publish(&offline, "c", 1..2, 0).await;
    expect(&mut live, [1]).await;
    disk.set_full(false);
    within(offline.flush_outbox()).await.unwrap();
    expect(&mut live, [0]).await;
    expect_nothing(&mut live).await;
}

#[tokio::test(start_paused = true)]
async fn outbox_waits_for_previously_seen_archive() {
    let (mut world, disk, outbox) = (World::new(), SimulatedDisk::default(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let first = join_via(&archive, sensor(&mut world, &outbox)).await;
    publish(&first, "c", 0..1, 1).await;
    first.leave().await;
    archive.leave().await;
    for number in 1..3 {
        let unrelated = world.join("unrelated").await.unwrap();
        let run = join_via(&unrelated, sensor(&mut world, &outbox)).await;
        publish(&run, "c", number..number + 1, 0).await;
        assert!(tokio::time::timeout(Duration::from_secs(20), run.flush_outbox()).await.is_err());
        run.leave().await;
        unrelated.leave().await;
    }
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let mut all = history(&archive, "c", ALL).await;
    expect(&mut all, [0]).await;
    within(join_via(&archive, sensor(&mut world, &outbox)).await.flush_outbox()).await.unwrap();
    expect(&mut all, 1..3).await;
    expect_nothing(&mut all).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reconnected_readers_get_outbox_runs_in_order() {
    let (mut world, outbox) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let reader = join_via(&archive, world.join("reader")).await;
    let mut subscriptions = [reader.channel("c").subscribe(), history(&reader, "c", ALL).await];
    sleep(Duration::from_secs(1)).await;
    world.network.silence(reader.local_address());
    for number in 0..8 {
        let run = join_via(&archive, sensor(&mut world, &outbox)).await;
        // Each run's clock is behind that of the previous run.
        sleep(Duration::from_secs(u64::from(8 - number))).await;
        publish(&run, "c", number..number + 1, 1).await;
        run.leave().await;
    }
    world.network.restore(reader.local_address());
    for subscription in subscriptions.iter_mut().chain([&mut history(&archive, "c", ALL).await]) {
        expect(subscription, 0..8).await;
        expect_nothing(subscription).await;
    }
}

/// Checks that a resent message is delivered only once. The message first reaches a reader but no archive.
/// The publisher then restarts and sends it to an archive while the reader is disconnected.
async fn check_sent_once(configure: fn(Join) -> Join, is_queued: bool, padding: usize) {
    let (mut world, disk, mut outbox) = (World::new(), SimulatedDisk::default(), SimulatedDisk::default());
    let payload = format!("0{}", " ".repeat(padding));
    if is_queued {
        let offline = configure(sensor(&mut world, &outbox)).await.unwrap();
        offline.channel("c").publish(payload.clone()).await.unwrap();
        outbox = crash(&world, offline, &outbox);
    }
    let archive = configure(world.join("archive")).store_with(on(&disk)).await.unwrap();
    let reader = join_via(&archive, configure(world.join("reader"))).await;
    let mut live = reader.channel("c").subscribe();
    sleep(Duration::from_secs(1)).await;
    disk.fail_after(0);
    let first = join_via(&archive, configure(sensor(&mut world, &outbox))).await;
    if !is_queued {
        first.channel("c").publish(payload).await.unwrap();
    }
    expect(&mut live, [0]).await;
    sleep(Duration::from_secs(1)).await;
    world.network.silence(reader.local_address());
    let (disk, outbox) = (crash(&world, archive, &disk), crash(&world, first, &outbox));

    let archive = configure(world.join("archive")).store_with(on(&disk)).await.unwrap();
    let second = join_via(&archive, configure(sensor(&mut world, &outbox))).await;
    publish(&second, "c", 1..2, 1).await;
    within(second.flush_outbox()).await.unwrap();
    second.leave().await;
    world.network.restore(reader.local_address());
    let _bridge = configure(world.join("bridge")).resolver(at(&reader)).resolver(at(&archive)).await.unwrap();
    expect(&mut live, [1]).await;
    expect_nothing(&mut live).await;
    let mut all = history(&archive, "c", ALL).await;
    let stored = next_message(&mut all).await;
    assert_eq!((stored.text().trim(), stored.name.as_str()), ("0", "sensor"));
    expect(&mut all, [1]).await;
    expect_nothing(&mut all).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn resent_message_keeps_its_sequence_number() {
    check_sent_once(|join| join, false, 0).await;
    check_sent_once(|join| join, true, 0).await;
}

#[tokio::test(start_paused = true)]
async fn resent_large_message_keeps_its_sequence_number() {
    check_sent_once(|join| join, true, 900_000).await;
}

#[tokio::test(start_paused = true)]
async fn resent_unsigned_message_keeps_sequence_number() {
    let unsigned = |join: Join| {
        let mut config = Config::default();
        config.mesh.origin_auth = false;
        join.config(config)
    };
    check_sent_once(unsigned, true, 0).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn message_resent_to_a_second_archive_after_a_crash_is_not_duplicated() {
    for round in 0..20 {
        let (mut world, outbox) = (World::new(), SimulatedDisk::default());
        let offline = sensor(&mut world, &outbox).await.unwrap();
        publish(&offline, "c", 0..3, 0).await;
        let outbox = crash(&world, offline, &outbox);
        let disk = SimulatedDisk::default();
        let first = world.join("first").store_with(on(&disk)).await.unwrap();
        let sending = sensor(&mut world, &outbox).resolver(at(&first)).await.unwrap();
        within(sending.wait_online()).await.unwrap();
        sleep(Duration::from_millis(5 * round)).await;
        let outbox = crash(&world, sending, &outbox);
        sleep(Duration::from_secs(1)).await;
        let disk = crash(&world, first, &disk);

        let second = world.join("second").store_with(on(&SimulatedDisk::default())).await.unwrap();
        let last = join_via(&second, sensor(&mut world, &outbox)).await;
        publish(&last, "c", 3..4, 1).await;
        let first = join_via(&second, world.join("first").store_with(on(&disk))).await;
        let mut all = history(&first, "c", ALL).await;
        expect(&mut all, 0..4).await;
        expect_nothing(&mut all).await;
    }
}

/// Returns two disks: that of a stopped archive, and that of an outbox with one sent and one queued message
/// in channel `c`.
async fn outbox_without_its_archive(world: &mut World) -> (SimulatedDisk, SimulatedDisk) {
    let (disk, outbox) = (SimulatedDisk::default(), SimulatedDisk::default());
    let only_c = on(&disk).keep("c".parse().unwrap(), Limits::default());
    let archive = world.join("archive").store_with(only_c).await.unwrap();
    let first = join_via(&archive, sensor(world, &outbox)).await;
    sleep(Duration::from_secs(1)).await;
    disk.fail_after(0);
    first.channel("c").publish("0").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let (disk, outbox) = (crash(world, archive, &disk), crash(world, first, &outbox));
    let offline = sensor(world, &outbox).await.unwrap();
    publish(&offline, "c", 1..2, 0).await;
    publish(&offline, "d", 0..1, 0).await;
    (disk, crash(world, offline, &outbox))
}

#[tokio::test(start_paused = true)]
async fn outbox_delays_only_the_channels_that_need_an_offline_archive() {
    let mut world = World::new();
    let (disk, outbox) = outbox_without_its_archive(&mut world).await;
    let reader = world.join("reader").await.unwrap();
    let [mut c, mut d] = ["c", "d"].map(|name| reader.channel(name).subscribe());
    let run = join_via(&reader, sensor(&mut world, &outbox)).await;
    publish(&run, "c", 2..3, 0).await;
    publish(&run, "d", 1..3, 0).await;
    expect(&mut d, 0..3).await;
    expect_nothing(&mut c).await;

    let _archive = join_via(&reader, world.join("archive").store_with(on(&disk))).await;
    expect(&mut c, 0..3).await;
    within(run.flush_outbox()).await.unwrap();
    expect_nothing(&mut c).await;
    expect_nothing(&mut d).await;
}

#[tokio::test(start_paused = true)]
async fn forgotten_archive_stays_forgotten_after_outbox_restart() {
    let mut world = World::new();
    let (_, outbox) = outbox_without_its_archive(&mut world).await;
    let reader = world.join("reader").await.unwrap();
    let mut live = reader.channel("c").subscribe();
    let waiting = join_via(&reader, sensor(&mut world, &outbox)).await;
    expect_nothing(&mut live).await;
    let [retired] = waiting.awaited_archives()[..] else { panic!("it waits for one archive") };
    waiting.leave().await;

    let options = on(&outbox).outbox_only();
    let forgetting = options.clone().forget_archive(retired.to_string().parse().unwrap());
    for (number, options) in [(2, forgetting), (3, options)] {
        let run = join_via(&reader, world.join("sensor").store_with(options)).await;
        publish(&run, "c", number..number + 1, 0).await;
        within(run.flush_outbox()).await.unwrap();
        assert_eq!(run.awaited_archives(), []);
        run.leave().await;
    }
    expect(&mut live, 0..4).await;
    expect_nothing(&mut live).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn outbox_larger_than_retention_reaches_returning_archive() {
    let mut config = Config::default();
    config.mesh.max_message = 64 << 10;
    config.mesh = config.mesh.within(4 << 20);
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").config(config.clone()).store_with(on(&disk)).await.unwrap();
    let reader = join_via(&archive, world.join("reader").config(config.clone())).await;
    let _live = reader.channel("c").subscribe();
    let online =
        join_via(&archive, sensor(&mut world, &SimulatedDisk::default()).config(config.clone())).await;
    publish(&online, "c", 0..1, 1).await;
    let disk = crash(&world, archive, &disk);
    for number in 1..100 {
        let published = online.channel("c").publish(format!("{number:60000}")).await.unwrap();
        within(published.committed()).await.unwrap();
    }
    let archive = join_via(&reader, world.join("archive").config(config).store_with(on(&disk))).await;
    within(online.flush_outbox()).await.unwrap();
    assert_eq!(online.store_usage().await.unwrap().unwrap().outbox_messages, 0);
    expect(&mut history(&archive, "c", ALL).await, 0..100).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn restarted_publisher_reaches_reader_while_archive_is_down() {
    let (mut world, mut outbox) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let reader = join_via(&archive, world.join("reader")).await;
    // Without another neighbor, the reader would go offline and report the archive as unresponsive.
    let _bystander = join_via(&reader, world.join("bystander")).await;
    let (mut live, mut archive) = (reader.channel("c").subscribe(), Some(archive));
    for number in 0..3 {
        let run = join_via(&reader, sensor(&mut world, &outbox)).await;
        publish(&run, "c", number..number + 1, usize::from(number == 0)).await;
        expect(&mut live, [number]).await;
        sleep(Duration::from_secs(1)).await;
        outbox = crash(&world, run, &outbox);
        archive.take().into_iter().for_each(|archive| super::kill(&world, archive));
        sleep(Duration::from_secs(200)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outbox_does_not_wait_for_a_forgotten_archive_that_other_members_remember() {
    let (mut world, outbox) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let reader = join_via(&archive, world.join("reader")).await;
    let _live = reader.channel("c").subscribe();
    archive.leave().await;
    let waiting = join_via(&reader, sensor(&mut world, &outbox)).await;
    publish(&waiting, "c", 0..1, 0).await;
    sleep(Duration::from_secs(2)).await;
    let [retired] = waiting.awaited_archives()[..] else { panic!("it waits for one archive") };
    waiting.leave().await;
    for options in [on(&outbox).forget_archive(retired), on(&outbox)] {
        let run = join_via(&reader, world.join("sensor").store_with(options.outbox_only())).await;
        publish(&run, "c", 1..2, 0).await;
        tokio::time::timeout(Duration::from_secs(20), run.flush_outbox()).await.unwrap().unwrap();
        run.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outbox_option_stores_only_own_messages() {
    let (join, folder) = (|| crate::common::join("outbox option"), tempfile::tempdir().unwrap());
    for both in [join().outbox(&folder).store(&folder), join().store(&folder).outbox(&folder)] {
        assert!(matches!(both.await, Err(peerchannel::JoinError::TwoStores)));
    }
    let offline = join().outbox(&folder).await.unwrap();
    offline.channel("c").publish("0").await.unwrap();
    offline.leave().await;

    let reader = join().await.unwrap();
    let mut live = reader.channel("c").subscribe();
    let sensor = join().outbox(&folder).resolver(at(&reader)).await.unwrap();
    expect(&mut live, 0..1).await;
    within(sensor.flush_outbox()).await.unwrap();
    assert!(reader.members().await.unwrap().iter().all(|member| !member.archive));
}

#[tokio::test(start_paused = true)]
async fn reader_orders_outbox_runs_from_the_moment_that_it_meets_their_archive() {
    let (mut world, outbox, disk) = (World::new(), SimulatedDisk::default(), SimulatedDisk::default());
    let other = on(&SimulatedDisk::default()).keep("other".parse().unwrap(), Limits::default());
    let other = world.join("other").store_with(other).await.unwrap();
    let reader = join_via(&other, world.join("reader")).await;
    let mut live = reader.channel("c").subscribe();
    sleep(Duration::from_secs(2)).await;

    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let first = join_via(&archive, sensor(&mut world, &outbox)).await;
    publish(&first, "c", 0..1, 1).await;
    first.leave().await;
    let disk = crash(&world, archive, &disk);
    let _archive = join_via(&other, world.join("archive").store_with(on(&disk))).await;
    let second = join_via(&other, sensor(&mut world, &outbox)).await;
    publish(&second, "c", 1..2, 1).await;
    expect(&mut live, 0..2).await;
}

/// Lets a reader that knows no archive meet the second run of an outbox. Only the returned disk has the first.
async fn meet_second_run(world: &mut World, reader: &Mesh) -> (Mesh, SimulatedDisk) {
    let (outbox, disk) = (SimulatedDisk::default(), SimulatedDisk::default());
    sleep(Duration::from_secs(2)).await;
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let first = join_via(&archive, sensor(world, &outbox)).await;
    publish(&first, "c", 0..1, 1).await;
    within(first.flush_outbox()).await.unwrap();
    first.leave().await;
    let disk = crash(world, archive, &disk);
    let second = join_via(reader, sensor(world, &outbox)).await;
    within(second.channel("c").publish("1").await.unwrap().committed()).await.unwrap();
    (second, disk)
}

#[tokio::test(start_paused = true)]
async fn reader_orders_outbox_runs_if_it_meets_the_later_run_just_before_their_archive() {
    let mut world = World::new();
    let reader = world.join("reader").await.unwrap();
    let mut live = reader.channel("c").subscribe();
    let (_second, disk) = meet_second_run(&mut world, &reader).await;
    let _archive = join_via(&reader, world.join("archive").store_with(on(&disk))).await;
    expect(&mut live, 0..2).await;
}

#[tokio::test(start_paused = true)]
async fn reader_waits_only_briefly_for_an_earlier_run_if_its_archive_never_appears() {
    let mut world = World::new();
    let reader = world.join("reader").await.unwrap();
    let mut live = reader.channel("c").subscribe();
    let _second = meet_second_run(&mut world, &reader).await;
    let began = tokio::time::Instant::now();
    expect(&mut live, [1]).await;
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    expect_nothing(&mut live).await;
}

#[tokio::test(start_paused = true)]
async fn reader_does_not_wait_for_an_earlier_run_that_no_archive_has() {
    let (mut world, outbox) = (World::new(), SimulatedDisk::default());
    let reader = world.join("reader").await.unwrap();
    let mut live = reader.channel("c").subscribe();
    sleep(Duration::from_secs(2)).await;
    let elsewhere = world.join("elsewhere").await.unwrap();
    let first = join_via(&elsewhere, sensor(&mut world, &outbox)).await;
    first.channel("c").publish("0").await.unwrap();
    within(first.flush_outbox()).await.unwrap();
    first.leave().await;

    let second = join_via(&reader, sensor(&mut world, &outbox)).await;
    within(second.channel("c").publish("1").await.unwrap().committed()).await.unwrap();
    live.close();
    expect(&mut live, [1]).await;
}

#[tokio::test(start_paused = true)]
async fn reader_that_knows_no_archive_waits_for_the_end_of_a_run_that_it_has_begun() {
    let (mut world, time) = (World::new(), Time::new());
    let (outbox, disk) = (SimulatedDisk::default(), SimulatedDisk::default());
    let reader = world.join("reader").wall_clock(time.clock(0)).await.unwrap();
    let first = join_via(&reader, sensor(&mut world, &outbox).wall_clock(time.clock(0))).await;
    sleep(Duration::from_secs(10)).await;
    let mut live = reader.channel("c").subscribe();
    first.channel("c").publish("0").await.unwrap();
    expect(&mut live, [0]).await;

    world.network.silence(reader.local_address());
    let archive = world.join("archive").wall_clock(time.clock(0)).store_with(on(&disk));
    let archive = join_via(&first, archive).await;
    publish(&first, "c", 1..2, 1).await;
    within(first.flush_outbox()).await.unwrap();
    let (outbox, disk) = (crash(&world, first, &outbox), crash(&world, archive, &disk));
    sleep(Duration::from_secs(1)).await;
    world.network.restore(reader.local_address());

    let second = join_via(&reader, sensor(&mut world, &outbox).wall_clock(time.clock(0))).await;
    within(second.channel("c").publish("2").await.unwrap().committed()).await.unwrap();
    let archive = world.join("archive").wall_clock(time.clock(0)).store_with(on(&disk));
    let _archive = join_via(&reader, archive).await;
    expect(&mut live, 1..3).await;
}

#[tokio::test(start_paused = true)]
async fn reader_orders_runs_that_require_an_archive_after_a_partition_even_if_none_exists_yet() {
    let (mut world, time, outbox) = (World::new(), Time::new(), SimulatedDisk::default());
    let neighbor = world.join("neighbor").wall_clock(time.clock(0)).await.unwrap();
    let reader = join_via(&neighbor, world.join("reader").wall_clock(time.clock(0))).await;
    let mut live = reader.channel("c").subscribe();
    sleep(Duration::from_secs(2)).await;

    world.network.silence(reader.local_address());
    for number in 0..6 {
        let store = on(&outbox).outbox_only().require_archive(Channels::All);
        let run = join_via(&neighbor, world.join("sensor").wall_clock(time.clock(0)).store_with(store)).await;
        within(run.channel("c").publish(number.to_string()).await.unwrap().committed()).await.unwrap();
        run.leave().await;
    }
    sleep(Duration::from_secs(25)).await;
    world.network.restore(reader.local_address());

    expect(&mut live, 0..6).await;
    expect_nothing(&mut live).await;
}
