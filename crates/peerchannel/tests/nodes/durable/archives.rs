//! Tests of archives: storing messages, confirming them to publishers, and replaying them to readers.

use std::time::Duration;

use peerchannel::{
    Config, FilterView, GapReason, History, Incoming, IncompleteReason, Limits, Mesh, MeshEvent, Refusal,
    SimulatedDisk, StoredError, TicketRefusal, Verdict,
};
use peerchannel_store::{Changes, Log as _, Rules, Store};
use peerchannel_wire::{LoggedBatch, Sequence, StreamId, UnsignedBatch};
use tokio::time::sleep;

use super::{ALL, crash, expect, expect_nothing, history, join_via, kill, on, publish};
use crate::common::{at, event, join_with_password};
use crate::world::{World, next_message, within};

#[tokio::test(start_paused = true)]
async fn archived_state_survives_crash_of_all_members() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let (ann, bob) =
        (join_via(&archive, world.join("ann")).await, join_via(&archive, world.join("bob")).await);
    let mut reading = history(&bob, "c", History::Last(0)).await;
    publish(&ann, "c", 0..100, 1).await;
    expect(&mut reading, 0..40).await;
    let cursor = reading.cursor().unwrap();
    for (key, value) in [("a", "1"), ("b", "2"), ("a", "3"), ("b", "")] {
        within(ann.channel("v").publish_keyed(key, value).await.unwrap().stored(1)).await.unwrap();
    }
    drop(reading);
    [ann, bob].into_iter().for_each(|mesh| kill(&world, mesh));
    let disk = crash(&world, archive, &disk);

    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let newcomer = world.join("newcomer").resolver(at(&archive)).await.unwrap();
    let mut all = history(&newcomer, "c", ALL).await;
    let first = next_message(&mut all).await;
    assert_eq!((first.to_string().as_str(), first.history), ("ann: 0", true));
    expect(&mut all, 1..100).await;
    let mut missed = history(&newcomer, "c", History::From(cursor)).await;
    let mut last = history(&newcomer, "c", History::Last(3)).await;
    let mut values = history(&newcomer, "v", History::Latest).await;
    expect(&mut values, [3]).await;
    expect_nothing(&mut values).await;
    publish(&archive, "c", 100..102, 1).await;
    for (subscription, from) in [(&mut all, 100), (&mut missed, 40), (&mut last, 97)] {
        expect(subscription, from..102).await;
        expect_nothing(subscription).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_gets_a_long_history_from_an_archive_that_is_not_its_neighbor() {
    let mut world = World::new();
    let mut small = Config::default();
    small.subscription_bytes = 32 << 10;
    let archive = world.behind(None, "archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let ann = world.behind(Some(&archive), "ann").await.unwrap();
    let publish = async |numbers: std::ops::Range<u32>| {
        for number in numbers {
            within(ann.channel("c").publish(format!("{number:1000}"))).await.unwrap();
        }
    };
    within(ann.wait_online()).await.unwrap();
    publish(0..3000).await;
    sleep(Duration::from_secs(5)).await;
    // The reader's only neighbor has none of the messages.
    let relay = world.behind(Some(&ann), "relay").await.unwrap();
    let reader = world.behind(Some(&relay), "reader").config(small).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let neighbors = reader.status().await.unwrap().neighbors;
    assert!(neighbors.iter().all(|neighbor| neighbor.node != archive.node_id()));

    let mut all = reader.channel("c").subscribe().history(ALL).await.unwrap();
    expect(&mut all, 0..10).await;
    // The reader stalls for longer than the session timeout, and its live queue overflows.
    publish(3000..4000).await;
    sleep(Duration::from_secs(120)).await;
    expect(&mut all, 10..4000).await;
    expect_nothing(&mut all).await;
    publish(4000..4001).await;
    assert!(!next_message(&mut all).await.history);
}

#[tokio::test(start_paused = true)]
async fn two_archives_copy_missing_messages_and_values_from_each_other() {
    let (mut world, mut disks) = (World::new(), [SimulatedDisk::default(), SimulatedDisk::default()]);
    // Each archive is down while the other one stores part of the messages.
    for (round, disk) in [0, 1, 0].into_iter().enumerate() {
        let archive = world.join("archive").store_with(on(&disks[disk])).await.unwrap();
        let (ann, first) = (join_via(&archive, world.join("ann")).await, 10 * round as u32);
        publish(&ann, "c", first..first + 10, 1).await;
        within(ann.channel("v").publish_keyed(vec![disk as u8], first.to_string()).await.unwrap().stored(1))
            .await
            .unwrap();
        kill(&world, ann);
        disks[disk] = crash(&world, archive, &disks[disk]);
    }
    let first = world.join("first").store_with(on(&disks[0])).await.unwrap();
    let second = join_via(&first, world.join("second").store_with(on(&disks[1]))).await;
    sleep(Duration::from_secs(5)).await;
    for disk in [crash(&world, first, &disks[0]), crash(&world, second, &disks[1])] {
        let alone = world.join("alone").store_with(on(&disk)).await.unwrap();
        let (mut all, mut numbers) = (history(&alone, "c", ALL).await, Vec::new());
        for _ in 0..30 {
            numbers.push(next_message(&mut all).await.text().parse::<u32>().unwrap());
        }
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..30));
        expect(&mut history(&alone, "v", History::Latest).await, [20, 10]).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn late_or_restarted_archive_counts_as_one_stored_copy() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let (ann, _bob) = world.pair().await;
    let message = ann.channel("c").publish("early").await.unwrap();
    within(message.committed()).await.unwrap();
    let none = message.stored_within(1, Duration::from_secs(5)).await.unwrap_err();
    assert!(matches!(none, StoredError::TimedOut { stored: 0, archives: 0, .. }), "{none}");

    let archive = join_via(&ann, world.join("archive").store_with(on(&disk))).await;
    within(message.stored(1)).await.unwrap();
    let disk = crash(&world, archive, &disk);
    let _restarted = join_via(&ann, world.join("archive").store_with(on(&disk))).await;
    let one = message.stored_within(2, Duration::from_secs(50)).await.unwrap_err();
    assert!(matches!(one, StoredError::TimedOut { stored: 1, .. }), "{one}");

    let elsewhere = on(&SimulatedDisk::default()).keep("other/#".parse().unwrap(), Limits::default());
    let _elsewhere = join_via(&ann, world.join("elsewhere").store_with(elsewhere)).await;
    assert!(message.stored_within(2, Duration::from_secs(50)).await.is_err());
    let _second = join_via(&ann, world.join("second").store_with(on(&SimulatedDisk::default()))).await;
    within(message.stored(2)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn archive_power_failure_loses_no_confirmed_message() {
    let (mut world, mut disk, mut confirmed) = (World::new(), SimulatedDisk::default(), Vec::new());
    for round in 0..20_u32 {
        let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
        let ann = join_via(&archive, world.join("ann")).await;
        sleep(Duration::from_millis(500)).await;
        disk.fail_after(7 * u64::from(round));
        for number in 1000 * round.. {
            let message = ann.channel("c").publish(number.to_string()).await.unwrap();
            if message.stored_within(1, Duration::from_secs(1)).await.is_err() {
                break;
            }
            confirmed.push(number.to_string());
        }
        kill(&world, ann);
        disk = crash(&world, archive, &disk);
    }
    assert!(confirmed.len() > 20, "{confirmed:?}");
    let alone = world.join("alone").store_with(on(&disk)).await.unwrap();
    let mut all = history(&alone, "c", ALL).await;
    while !confirmed.is_empty() {
        let found = next_message(&mut all).await;
        confirmed.retain(|text| *text != found.text());
    }
}

#[tokio::test(start_paused = true)]
async fn full_disk_delays_receipts_but_not_live_delivery() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let (mut events, mut live) = (archive.events(), archive.channel("c").subscribe());
    let ann = join_via(&archive, world.join("ann")).await;
    publish(&ann, "c", 0..1, 1).await;
    disk.set_full(true);
    let message = ann.channel("c").publish("1").await.unwrap();
    let error = message.stored_within(1, Duration::from_secs(10)).await.unwrap_err();
    assert!(error.to_string().contains("is full"), "{error}");
    let failed = event(&mut events, "failure", |event| matches!(event, MeshEvent::StoreFailed { .. })).await;
    assert!(failed.to_string().contains("is full"), "{failed}");
    expect(&mut live, 0..2).await;
    within(archive.channel("own").publish("live").await.unwrap().committed()).await.unwrap();
    let own = archive.channel("own").publish("unstored").await.unwrap();
    let error = own.stored_within(1, Duration::from_secs(10)).await.unwrap_err();
    assert!(error.to_string().contains("is full"), "{error}");

    disk.set_full(false);
    within(message.stored(1)).await.unwrap();
    event(&mut events, "recovery", |event| *event == MeshEvent::StoreRecovered).await;
}

#[tokio::test(start_paused = true)]
async fn archive_that_leaves_has_stored_or_reported_what_its_full_disk_refused() {
    // The seconds from the freeing of space to the leave, if space is freed.
    for freed_before in [None, Some(0), Some(10)] {
        let (mut world, disk) = (World::new(), SimulatedDisk::default());
        let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
        let ann = join_via(&archive, world.join("ann")).await;
        publish(&ann, "c", 0..1, 1).await;
        disk.set_full(true);
        // The archive's own messages are in nobody's custody.
        within(archive.channel("c").publish("1").await.unwrap().committed()).await.unwrap();
        ann.leave().await;
        sleep(Duration::from_secs(5)).await;
        if let Some(seconds) = freed_before {
            disk.set_full(false);
            sleep(Duration::from_secs(seconds)).await;
        }
        archive.leave().await;

        if let Some(error) = archive.store_status().unwrap().failure {
            assert!(error.to_string().contains("unwritten messages"), "{error}");
            assert_ne!(freed_before, Some(10));
        } else {
            disk.set_full(false);
            let restarted = world.join("restarted").store_with(on(&disk)).await.unwrap();
            expect(&mut history(&restarted, "c", ALL).await, 0..2).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reader_is_notified_when_history_is_expired_or_unreachable() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let options = |disk| on(disk).keep("c".parse().unwrap(), Limits::default().bytes(800));
    let archive = world.join("archive").store_with(options(&disk)).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    publish(&ann, "c", 0..1, 1).await;
    let mut reading = history(&archive, "c", ALL).await;
    expect(&mut reading, [0]).await;
    let cursor = reading.cursor().unwrap();
    for number in 1..10 {
        publish(&ann, "c", number..number + 1, 1).await;
    }
    drop(reading);
    kill(&world, ann);
    let disk = crash(&world, archive, &disk);

    let archive = world.join("archive").store_with(options(&disk)).await.unwrap();
    let (bob, cid) =
        (join_via(&archive, world.join("bob")).await, join_via(&archive, world.join("cid")).await);
    let mut missed = history(&bob, "c", History::From(cursor)).await;
    let Some(Incoming::Gap(gap)) = within(missed.next()).await else { panic!("no gap") };
    assert_eq!((gap.first.get(), gap.last.get(), gap.reason), (2, 8, GapReason::Gone));
    expect(&mut missed, 8..10).await;

    kill(&world, archive);
    let Some(Incoming::Incomplete(report)) = within(history(&cid, "c", ALL).await.next()).await else {
        panic!("no report")
    };
    assert_eq!(report.reason, IncompleteReason::HistoryUnanswered);
}

#[tokio::test(start_paused = true)]
async fn forged_batch_is_neither_delivered_nor_replicated() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    publish(&ann, "c", 0..1, 1).await;
    let stream = StreamId {
        origin: ann.node_id(),
        epoch: ann.epoch(),
        channel: ann.channel("c").name().unwrap().clone(),
    };
    let (mesh, first) = (ann.mesh_id(), Sequence::ZERO.next());
    kill(&world, ann);
    let disk = crash(&world, archive, &disk);

    let store =
        Store::on_disk(std::sync::Arc::new(disk.clone()), mesh, Rules::default().keep_all(Limits::default()))
            .unwrap();
    let genuine = store.batch(&stream, first).unwrap().unwrap().batch;
    let forged = UnsignedBatch::new(first.next(), genuine.published_ms(), vec!["forged".into()]).unwrap();
    let mut changes = Changes::default();
    changes.append(LoggedBatch {
        stream,
        batch: forged.sign(genuine.signature().copied()).into(),
        stored_ms: 0,
    });
    store.commit(&changes, 1).unwrap();
    drop(store);

    let forger = world.join("forger").store_with(on(&disk)).await.unwrap();
    let copy = SimulatedDisk::default();
    let honest = join_via(&forger, world.join("honest").store_with(on(&copy))).await;
    let mut all = history(&honest, "c", ALL).await;
    expect(&mut all, [0]).await;
    assert!(matches!(within(all.next()).await, Some(Incoming::Gap(gap)) if gap.count() == 1));
    drop(all);
    let copy = crash(&world, honest, &copy);
    let alone = world.join("alone").store_with(on(&copy)).await.unwrap();
    let mut all = history(&alone, "c", ALL).await;
    expect(&mut all, [0]).await;
    expect_nothing(&mut all).await;
}

#[tokio::test(start_paused = true)]
async fn replay_applies_reader_filter_and_size_limit() {
    let mut world = World::new();
    let archive = world.join("archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    publish(&ann, "c", 7..11, 1).await;
    let no_eight = |message: &FilterView<'_>| {
        if message.payload == "8" { Verdict::None } else { Verdict::LocalAndRemote }
    };
    let bob = join_via(&archive, world.join("bob").filter(no_eight)).await;
    let mut all = bob.channel("c").max_message(1).subscribe().history(ALL).await.unwrap();
    expect(&mut all, [7, 9]).await;
    assert!(
        matches!(within(all.next()).await, Some(Incoming::Gap(gap)) if gap.reason == GapReason::TooLarge)
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn concurrent_replays_can_be_read_in_any_order() {
    let mut world = World::new();
    let archive = world.join("archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    for number in 0..20 {
        publish(&ann, "c", number..number + 1, 1).await;
    }
    let (bob, mut subscriptions) = (join_via(&archive, world.join("bob")).await, Vec::new());
    for _ in 0..40 {
        subscriptions.push(history(&bob, "c", ALL).await);
    }
    for subscription in subscriptions.iter_mut().rev() {
        expect(subscription, 0..20).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_revoked_ticket_stays_revoked_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let start = || join_with_password("m").store(folder.path());
    let ann = start().await.unwrap();
    let [revoked, valid] = [(); 2].map(|()| ann.admit_by_ticket(Duration::from_secs(600), None));
    let (revoked, valid) = (revoked.await.unwrap(), valid.await.unwrap());
    ann.revoke_ticket(&revoked).await.unwrap();
    ann.leave().await;

    let ann = start().await.unwrap();
    let guest = |ticket| Mesh::join_ticket(ticket).listen("127.0.0.1:0".parse().unwrap()).resolver(at(&ann));
    let (refused, admitted) = (guest(revoked).await.unwrap(), guest(valid).await.unwrap());
    let is_refusal = |event: &MeshEvent| {
        matches!(event, MeshEvent::Refused { reason: Refusal::Ticket(TicketRefusal::Revoked), .. })
    };
    event(&mut refused.events(), "a refusal", is_refusal).await;
    crate::common::within(admitted.wait_online()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn resuming_while_the_archive_is_down_skips_no_messages() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    publish(&ann, "c", 0..3, 1).await;
    let mut all = history(&archive, "c", ALL).await;
    expect(&mut all, [0]).await;
    let cursor = all.cursor().unwrap();
    all.close();
    let mut rest = Vec::new();
    while let Some(item) = within(all.next()).await {
        rest.push(item);
    }
    assert!(!rest.iter().any(|item| matches!(item, Incoming::Incomplete(report) if report.reason == IncompleteReason::HistoryUnanswered)));
    drop(all);
    kill(&world, ann);
    let disk = crash(&world, archive, &disk);

    let (bob, _cid) = world.pair().await;
    let mut early = history(&bob, "c", History::From(cursor)).await;
    assert!(matches!(within(early.next()).await, Some(Incoming::Incomplete(_))));
    let _archive = join_via(&bob, world.join("archive").store_with(on(&disk))).await;
    sleep(Duration::from_secs(1)).await;
    expect(&mut history(&bob, "c", History::From(early.cursor().unwrap())).await, 1..3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn interrupted_replay_resumes_when_archive_returns() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    for number in 0..300 {
        let message = within(ann.channel("c").publish(format!("{number:30000}"))).await.unwrap();
        within(message.stored(usize::from(number == 299))).await.unwrap();
    }
    kill(&world, ann);
    let disk = crash(&world, archive, &disk);
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let (bob, _cid) =
        (join_via(&archive, world.join("bob")).await, join_via(&archive, world.join("cid")).await);
    let mut all = history(&bob, "c", ALL).await;
    expect(&mut all, [0]).await;
    archive.leave().await;
    let mut read = 1;
    let report = loop {
        match within(all.next()).await.unwrap() {
            Incoming::Message(_) => read += 1,
            Incoming::Incomplete(report) => break report,
            other => panic!("{other}"),
        }
    };
    assert_eq!(report.reason, IncompleteReason::HistoryUnanswered);
    expect_nothing(&mut all).await;
    let _archive = join_via(&bob, world.join("archive").store_with(on(&disk))).await;
    expect(&mut all, read..300).await;
}
