//! Tests of changing a member's rights.

use std::time::Duration;

use peerchannel::error::{IssueError, SetRightsError, SetRightsFault};
use peerchannel::security::{MemberRole, Rights, Standing, create_mesh, create_sealed_mesh};
use peerchannel::{History, JoinError, Mesh, MeshEvent, SimulatedDisk, StoreOptions};
use peerchannel_work::{Consumer, ConsumerEvent, Group};
use tokio::time::{sleep, timeout};

use super::{Plant, invitee, items, names, wait, with_standing};
use crate::common::at;
use crate::world::{World, within};

fn rights(text: &str) -> Rights {
    text.parse().unwrap()
}

/// Returns a mesh without sealed channels, or one that seals all.
async fn plant(is_sealed: bool) -> Plant {
    let mut world = World::new();
    let credential = create_sealed_mesh("m", "owner", is_sealed.then(|| "#".parse().unwrap())).unwrap();
    let owner = world.join_mesh("m", "").member(credential).await.unwrap();
    Plant { world, owner }
}

async fn start_archive(plant: &mut Plant) -> Mesh {
    let credential = plant.credential("archive", "archive").await;
    let store = StoreOptions::on_disk(SimulatedDisk::default());
    let archive = plant.join().member(credential).store_with(store).await.unwrap();
    wait(2).await;
    archive
}

async fn fault_of(mesh: &Mesh, name: &str, text: &str) -> SetRightsFault {
    match mesh.set_rights(name, &rights(text)).await {
        Err(SetRightsError::Refused(fault)) => fault,
        other => panic!("{name}: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn publisher_and_reader_get_every_message_through_once_while_their_rights_change() {
    for is_sealed in [false, true] {
        let mut plant = plant(is_sealed).await;
        let sensor = plant.member("sensor", "publish:a").await;
        let display = plant.member("display", "read:a").await;
        let mut inbox = display.channel("a").subscribe().lossless();
        let mut events = plant.owner.events();
        wait(2).await;

        let publish = async {
            for number in 0..1000 {
                sensor.channel("a").publish(number.to_string()).await.unwrap();
                sleep(Duration::from_millis(7)).await;
            }
        };
        let change = async {
            for (name, text) in
                [("sensor", "publish:#"), ("display", "read:#"), ("sensor", "publish:a read:b")]
            {
                wait(2).await;
                assert!(plant.owner.set_rights(name, &rights(text)).await.unwrap());
            }
        };
        tokio::join!(publish, change);
        wait(20).await;
        assert_eq!(items(&mut inbox).await, (0..1000).map(|number| number.to_string()).collect::<Vec<_>>());
        assert_eq!((sensor.rights(), display.rights()), (&rights("publish:a read:b"), &rights("read:#")));
        assert_eq!(with_standing(&display, Standing::Valid).await, ["display", "owner", "sensor"]);
        assert_eq!(display.roster().await.len(), 3);
        assert_eq!(display.stats().await.unwrap().roster.unwrap().rights_changes, 3);
        assert!(!std::iter::from_fn(|| events.try_next()).any(|it| matches!(it, MeshEvent::Expelled { .. })));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn changes_cause_no_loss_report_at_members_that_have_every_message() {
    for has_stopped_publisher in [false, true] {
        let mut plant = plant(false).await;
        let sensor = plant.member("sensor", "publish:a read:a").await;
        let stopped = plant.member("stopped", "publish:a").await;
        let display = plant.member("display", "read:a").await;
        let mut own_inbox = sensor.channel("a").subscribe();
        let mut inboxes = [&plant.owner, &display].map(|mesh| mesh.channel("a").subscribe());
        wait(2).await;
        stopped.channel("a").publish("first").await.unwrap().committed().await.unwrap();
        stopped.leave().await;
        if has_stopped_publisher {
            plant.owner.set_rights("stopped", &rights("publish:#")).await.unwrap();
        }
        let mut expected = vec!["first".to_owned()];
        for round in 0..12 {
            wait(4).await;
            expected.push(round.to_string());
            sensor.channel("a").publish(round.to_string()).await.unwrap().committed().await.unwrap();
            plant
                .owner
                .set_rights("sensor", &rights(&format!("publish:a read:a read:{round}")))
                .await
                .unwrap();
        }
        for inbox in &mut inboxes {
            assert_eq!(items(inbox).await, expected);
        }
        assert_eq!(items(&mut own_inbox).await, ["first"]);
    }
}

#[tokio::test(start_paused = true)]
async fn link_with_the_new_certificate_stays_up() {
    let mut plant = plant(false).await;
    let sensor = plant.member("sensor", "publish:a").await;
    let _display = plant.member("display", "read:a").await;
    wait(2).await;
    plant.owner.set_rights("sensor", &rights("publish:#")).await.unwrap();
    wait(1).await;
    let mut events = sensor.events();
    while events.try_next().is_some() {}
    wait(10).await;
    let events: Vec<_> = std::iter::from_fn(|| events.try_next()).collect();
    assert!(!events.iter().any(|event| matches!(event, MeshEvent::NeighborDown { .. })), "{events:?}");
    assert_eq!(names(&sensor).await, ["display", "owner", "sensor"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn link_that_is_still_opening_outlasts_the_rejection_of_the_old_certificate() {
    let mut world = World::with_delay(Duration::from_millis(40));
    let owner = world.join_mesh("m", "").member(create_mesh("m", "owner").unwrap()).await.unwrap();
    let mut plant = Plant { world, owner };
    let sensor = plant.member("sensor", "publish:a").await;
    let _display = plant.member("display", "read:a").await;
    wait(10).await;
    let mut events = sensor.events();
    // A member that has published returns after a random backoff, which sometimes ends just as the old connections close.
    for round in 0..60 {
        sensor.channel("a").publish("text").await.unwrap().committed().await.unwrap();
        plant.owner.set_rights("sensor", &rights(&format!("publish:a read:{round}"))).await.unwrap();
        wait(8).await;
        while let Some(event) = events.try_next() {
            assert!(!event.to_string().contains("closed the link: refused"), "round {round}: {event}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn member_that_was_away_for_long_gets_a_report_for_the_old_messages_of_an_expelled_one() {
    for is_running in [true, false] {
        let mut plant = plant(false).await;
        let sensor = plant.member("sensor", "publish:a").await;
        let display = plant.member("display", "read:a").await;
        let _other = plant.member("other", "read:b").await;
        let mut inbox = display.channel("a").subscribe();
        plant.world.network.partition([display.local_address()]);
        wait(15).await;
        sensor.channel("a").publish("missed").await.unwrap().committed().await.unwrap();
        if is_running {
            sensor.renew_epoch().await.unwrap();
        } else {
            sensor.leave().await;
        }
        wait(4000).await;
        plant.owner.expel("sensor").await.unwrap();
        wait(60).await;
        plant.world.network.partition([]);
        wait(300).await;
        let items = items(&mut inbox).await;
        assert!(items.len() == 1 && items[0] != "missed", "{is_running}: {items:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn member_that_was_away_gets_a_report_for_messages_whose_certificate_has_been_replaced() {
    for away_seconds in [15, 25, 60, 100, 4000] {
        let mut plant = plant(false).await;
        let sensor = plant.member("sensor", "publish:a").await;
        let display = plant.member("display", "read:a").await;
        let _other = plant.member("other", "read:b").await;
        let mut inbox = display.channel("a").subscribe();
        wait(100).await;
        plant.world.network.partition([display.local_address()]);
        wait(15).await;
        sensor.channel("a").publish("missed").await.unwrap().committed().await.unwrap();
        sensor.leave().await;
        plant.owner.set_rights("sensor", &rights("publish:#")).await.unwrap();
        wait(away_seconds - 15).await;
        plant.world.network.partition([]);
        wait(60).await;
        let items = items(&mut inbox).await;
        assert!(
            items.first().is_some_and(|item| item.contains("may be missing")),
            "{away_seconds} s: {items:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_returns_right_after_an_expulsion_gets_a_report() {
    let mut plant = plant(false).await;
    let sensor = plant.member("sensor", "publish:a").await;
    let display = plant.member("display", "read:a").await;
    let _other = plant.member("other", "read:b").await;
    let mut inbox = display.channel("a").subscribe();
    wait(100).await;
    display.suspend().await.unwrap();
    wait(15).await;
    sensor.channel("a").publish("missed").await.unwrap().committed().await.unwrap();
    wait(90).await;
    plant.owner.expel("sensor").await.unwrap();
    wait(1).await;
    display.resume().await.unwrap();
    wait(90).await;
    let items = items(&mut inbox).await;
    assert!(items.first().is_some_and(|item| item.contains("may be missing")), "{items:?}");
}

#[tokio::test(start_paused = true)]
async fn existing_handles_follow_the_new_rights_and_a_subscription_reports_a_lost_one() {
    for is_sealed in [false, true] {
        let mut plant = plant(is_sealed).await;
        let member = plant.member("member", "publish:old read:in/old").await;
        let (old, new) = (member.channel("old"), member.channel("new"));
        let mut all = member.subscribe_matching("in/#").unwrap();
        let mut lost = member.channel("in/old").subscribe();
        let mut inbox = plant.owner.channel("new").subscribe();

        plant.owner.set_rights("member", &rights("publish:new read:in/new")).await.unwrap();
        wait(5).await;
        assert_eq!(old.publish("x").await.unwrap_err().code(), "forbidden");
        new.publish("allowed").await.unwrap();
        for channel in ["in/old", "in/new"] {
            plant.owner.channel(channel).publish(channel).await.unwrap();
        }
        assert_eq!(items(&mut inbox).await, ["allowed"]);
        assert_eq!(items(&mut all).await, ["in/new"]);
        let reports = items(&mut lost).await;
        assert!(reports.len() == 1 && reports[0].contains("read:in/old"), "{reports:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn history_keeps_the_messages_from_before_and_after_a_change() {
    for is_sealed in [false, true] {
        let mut plant = plant(is_sealed).await;
        let first = start_archive(&mut plant).await;
        let sensor = plant.member("sensor", "publish:s/old publish:s/kept").await;
        let store = async |channel: &str, text: &'static str| {
            sensor.channel(channel).publish_keyed(text, text).await.unwrap().stored(1).await.unwrap();
            wait(1).await;
        };
        store("s/kept", "1").await;
        store("s/old", "2").await;
        plant.owner.set_rights("sensor", &rights("publish:s/new publish:s/kept")).await.unwrap();
        wait(5).await;
        store("s/new", "3").await;
        store("s/kept", "4").await;

        // The second archive has only what it has copied.
        let credential = plant.credential("second", "archive").await;
        let disk = StoreOptions::on_disk(SimulatedDisk::default());
        let _second = plant.join().member(credential).store_with(disk).await.unwrap();
        wait(30).await;
        first.leave().await;
        let reader = plant.member("reader", "all").await;
        for history in [History::Last(10), History::Latest] {
            let mut read = reader.subscribe_matching("s/#").unwrap().history(history).await.unwrap();
            let mut texts = items(&mut read).await;
            texts.sort();
            assert_eq!(texts, ["1", "2", "3", "4"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pattern_cursor_gets_what_was_stored_while_a_right_was_taken() {
    let mut plant = Plant::new().await;
    let _archive = start_archive(&mut plant).await;
    let desk = plant.member("desk", "read:s/#").await;
    let mut inbox = desk.subscribe_matching("s/#").unwrap().history(History::Last(10)).await.unwrap();
    plant.owner.set_rights("desk", &rights("read:s/a")).await.unwrap();
    wait(5).await;
    for channel in ["s/b", "s/a"] {
        let sensor = plant.member(channel, "publish:s/#").await;
        sensor.channel(channel).publish(channel).await.unwrap().stored(1).await.unwrap();
        sensor.leave().await;
    }
    wait(60).await;
    assert_eq!(items(&mut inbox).await, ["s/a"]);
    let cursor = peerchannel::Cursor::from_bytes(&inbox.cursor().unwrap().to_bytes()).unwrap();

    plant.owner.set_rights("desk", &rights("read:s/#")).await.unwrap();
    wait(60).await;
    assert_eq!(items(&mut inbox).await, ["s/b"]);
    let mut resumed = desk.subscribe_matching("s/#").unwrap().history(History::From(cursor)).await.unwrap();
    assert_eq!(items(&mut resumed).await, ["s/b"]);
}

#[tokio::test(start_paused = true)]
async fn worker_that_may_not_read_retried_dead_letters_does_not_claim_to_have_caught_up() {
    let mut plant = Plant::new().await;
    let _archive = start_archive(&mut plant).await;
    let worker_rights = MemberRole::Worker.add_to(&rights("read:orders")).unwrap();
    let worker = plant.member("worker", &worker_rights.to_string()).await;
    let group = || Group::new(&worker, "billing").channel("orders").until_caught_up();
    plant.owner.channel("orders").publish("job").await.unwrap().stored(1).await.unwrap();
    let mut consumer = group().join().unwrap();
    within(consumer.next_job()).await.unwrap().reject("no stock");
    within(consumer.close()).await.unwrap();
    let admin = Group::new(&plant.owner, "billing").admin().await.unwrap();
    assert_eq!(admin.retry_dead_letters(peerchannel_work::Letters::All).await.unwrap().count, 1);

    let mut consumer = group().join().unwrap();
    let mut warnings = Vec::new();
    while let Some(event) = within(consumer.next()).await {
        warnings.push(event.to_string());
    }
    assert!(warnings.iter().any(|warning| warning.contains("read:$dead/billing")), "{warnings:?}");
    assert!(within(consumer.close()).await.is_err());
    assert_eq!(admin.dead_letters(10).await.unwrap().total, 1);
}

#[tokio::test(start_paused = true)]
async fn history_from_memory_loses_only_the_channel_that_was_taken_away() {
    let mut plant = Plant::new().await;
    let sensor = plant.member("sensor", "publish:s/#").await;
    for channel in ["s/old", "s/kept"] {
        sensor.channel(channel).publish(channel).await.unwrap().committed().await.unwrap();
    }
    plant.owner.set_rights("sensor", &rights("publish:s/kept")).await.unwrap();
    wait(5).await;
    let reader = plant.member("reader", "read:#").await;
    let mut history = reader.subscribe_matching("s/#").unwrap().history(History::Last(10)).await.unwrap();
    let read = items(&mut history).await;
    assert!(read.len() == 2 && read.contains(&"s/kept".to_owned()), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn history_from_memory_has_the_messages_of_a_stopped_member_in_the_channels_that_it_keeps() {
    for (new_rights, kept) in [("publish:#", 2), ("publish:s/kept", 1)] {
        let mut plant = Plant::new().await;
        let sensor = plant.member("sensor", "publish:s/#").await;
        let _other = plant.member("other", "read:b").await;
        for channel in ["s/old", "s/kept"] {
            sensor.channel(channel).publish(channel).await.unwrap().committed().await.unwrap();
        }
        sensor.leave().await;
        plant.owner.set_rights("sensor", &rights(new_rights)).await.unwrap();
        wait(5).await;
        let reader = plant.member("reader", "read:#").await;
        let mut history = reader.subscribe_matching("s/#").unwrap().history(History::Last(10)).await.unwrap();
        wait(30).await;
        let read = items(&mut history).await;
        let messages = read.iter().filter(|item| ["s/old", "s/kept"].contains(&item.as_str())).count();
        assert!(read.len() == 2 && messages == kept && read.contains(&"s/kept".to_owned()), "{read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_member_gets_its_latest_rights_from_any_member_and_reports_what_it_may_not_send() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("sensor.member");
    let hub = plant.member("hub", "read:#").await;
    plant.credential("sensor", "publish:old publish:kept").await.save_new(&path).unwrap();
    for text in ["none", "publish:kept"] {
        plant.owner.set_rights("sensor", &rights(text)).await.unwrap();
    }
    plant.owner.leave().await;

    let mut inbox = hub.subscribe_matching("#").unwrap();
    let sensor = plant.join().member_file(&path).resolver(at(&hub)).await.unwrap();
    let mut events = sensor.events();
    let forbidden = sensor.channel("old").publish("forbidden").await.unwrap();
    let allowed = sensor.channel("kept").publish("allowed").await.unwrap();
    let (delivered, stored) =
        within(async { tokio::join!(forbidden.delivered(), forbidden.stored(1)) }).await;
    assert_eq!([delivered.unwrap_err().code(), stored.unwrap_err().code()], ["forbidden"; 2]);
    within(allowed.committed()).await.unwrap();
    assert_eq!(within(forbidden.committed()).await.unwrap_err().code(), "forbidden");
    assert_eq!(within(forbidden.delivered()).await.unwrap_err().code(), "forbidden");
    assert_eq!(items(&mut inbox).await, ["allowed"]);
    let mut events = std::iter::from_fn(|| events.try_next());
    assert!(
        events.any(|it| matches!(it, MeshEvent::Uncommitted { channel, .. } if channel.as_str() == "old"))
    );
    sensor.leave().await;
    assert_eq!(plant.join().member_file(&path).await.unwrap().rights(), &rights("publish:kept"));
}

#[tokio::test(start_paused = true)]
async fn outbox_delivers_what_was_signed_with_the_old_certificate() {
    let (mut plant, disk) = (Plant::new().await, SimulatedDisk::default());
    let archive = start_archive(&mut plant).await;
    let credential = plant.credential("sensor", "publish:a").await;
    let outbox = || StoreOptions::on_disk(disk.clone()).outbox_only();
    let sensor = plant.join().member(credential.clone()).store_with(outbox()).await.unwrap();
    sensor.channel("a").publish("stored").await.unwrap().stored(1).await.unwrap();
    sensor.suspend().await.unwrap();
    sensor.channel("a").publish("waiting").await.unwrap();
    wait(2).await;
    let _ = sensor.leave_within(Duration::ZERO).await;

    plant.owner.set_rights("sensor", &rights("publish:#")).await.unwrap();
    let sensor = plant.join().member(credential).resolver(at(&archive)).store_with(outbox()).await.unwrap();
    wait(60).await;
    assert_eq!(sensor.store_usage().await.unwrap().unwrap().outbox_messages, 0);
    let mut history = plant.owner.channel("a").subscribe().history(History::Last(10)).await.unwrap();
    assert_eq!(items(&mut history).await, ["stored", "waiting"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn worker_that_loses_a_right_stops_and_its_group_skips_no_job() {
    let mut plant = Plant::new().await;
    let _archive = start_archive(&mut plant).await;
    let worker_with = |text| MemberRole::Worker.add_to(&rights(text)).unwrap();
    let worker = plant.member("worker", &worker_with("read:j/#").to_string()).await;
    let join = || Group::new(&worker, "g").matching("j/#").join().unwrap();
    let store =
        async |text: &'static str| plant.owner.channel("j/a").publish(text).await.unwrap().stored(1).await;
    let mut run = Vec::new();
    let mut work = async |consumer: &mut Consumer| {
        while let Ok(Some(event)) = timeout(Duration::from_secs(20), consumer.next()).await {
            let ConsumerEvent::Job(job) = event else { continue };
            run.push(job.text().into_owned());
            job.ack();
        }
    };
    let mut consumer = join();
    wait(5).await;
    store("1").await.unwrap();
    work(&mut consumer).await;

    plant.owner.set_rights("worker", &worker_with("read:j/b")).await.unwrap();
    wait(5).await;
    store("2").await.unwrap();
    assert!(within(consumer.next()).await.is_none());
    assert_eq!(consumer.close().await.unwrap_err().code(), "forbidden");
    plant.owner.set_rights("worker", &worker_with("read:j/#")).await.unwrap();
    wait(5).await;
    store("3").await.unwrap();
    work(&mut join()).await;
    assert_eq!(run, ["1", "2", "3"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn group_keeps_the_progress_of_a_worker_that_has_lost_its_rights_and_stays_online() {
    let as_worker = |text| MemberRole::Worker.add_to(&rights(text)).unwrap();
    for (rest, is_late) in
        [rights("read:other"), as_worker("read:other")].iter().flat_map(|it| [(it, false), (it, true)])
    {
        let mut plant = Plant::new().await;
        let _archive = start_archive(&mut plant).await;
        let worker_rights = as_worker("read:j").to_string();
        let first = plant.member("first", &worker_rights).await;
        let mut second = plant.member("second", &worker_rights).await;
        let jobs = plant.owner.channel("j");
        let work = async |consumer: &mut Consumer| {
            let mut run = Vec::new();
            while let Ok(Some(event)) = timeout(Duration::from_secs(20), consumer.next()).await {
                match event {
                    ConsumerEvent::Job(job) => {
                        run.push(job.text().into_owned());
                        job.ack();
                    }
                    ConsumerEvent::Warning(warning) => run.push(warning),
                    _ => {}
                }
            }
            run
        };
        let mut consumer = Group::new(&first, "g").channel("j").join().unwrap();
        wait(5).await;
        jobs.publish("1").await.unwrap();
        assert_eq!(work(&mut consumer).await, ["1"]);

        plant.owner.set_rights("first", rest).await.unwrap();
        wait(5).await;
        jobs.publish("2").await.unwrap();
        wait(100).await;
        if is_late {
            second = plant.member("third", &worker_rights).await;
        }
        let mut consumer = Group::new(&second, "g").channel("j").join().unwrap();
        assert_eq!(work(&mut consumer).await, ["2"], "{rest}, late: {is_late}");
    }
}

#[tokio::test(start_paused = true)]
async fn change_that_reaches_no_neighbor_expels_nobody_and_can_be_repeated() {
    let mut plant = Plant::new().await;
    let sensor = plant.member("sensor", "publish:a").await;
    wait(2).await;
    plant.world.network.partition([plant.owner.local_address()]);
    let outcome = plant.owner.set_rights("sensor", &rights("publish:b")).await;
    assert!(matches!(outcome, Err(SetRightsError::NotPassedOn)), "{outcome:?}");
    assert!(plant.owner.expelled().await.unwrap().is_empty());

    plant.world.network.partition([]);
    wait(60).await;
    assert_eq!(sensor.rights(), &rights("publish:a"));
    assert!(plant.owner.set_rights("sensor", &rights("publish:c")).await.unwrap());
    wait(10).await;
    assert_eq!(sensor.rights(), &rights("publish:c"));
    assert_eq!(with_standing(&plant.owner, Standing::Valid).await, ["owner", "sensor"]);
}

#[tokio::test(start_paused = true)]
async fn old_certificate_is_refused() {
    let mut plant = Plant::new().await;
    let rogue = plant.rogue("rogue", "publish:a").await;
    let mut inbox = plant.owner.channel("a").subscribe();
    plant.owner.set_rights("rogue", &rights("publish:b")).await.unwrap();
    wait(5).await;
    rogue.channel("a").publish("forbidden").await.unwrap();
    assert!(items(&mut inbox).await.is_empty());
    assert_eq!(plant.owner.rights_of(rogue.node_id()), Some(rights("publish:b")));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn invitees_keep_running_and_are_still_expelled_with_their_inviter() {
    let mut plant = Plant::new().await;
    let admin = plant.member("admin", "read:# invite").await;
    let deputy = plant.enroll_by(&admin, invitee("deputy", "read:a invite")).await;
    let _sensor = plant.enroll_by(&deputy, invitee("sensor", "read:a")).await;
    wait(2).await;
    for text in ["read:b", "read:b invite"] {
        plant.owner.set_rights("admin", &rights(text)).await.unwrap();
        wait(70).await;
        assert_eq!(names(&plant.owner).await, ["admin", "deputy", "owner", "sensor"]);
    }
    let _late = plant.enroll_by(&admin, invitee("late", "read:b")).await;
    wait(2).await;
    plant.owner.expel("admin").await.unwrap();
    wait(20).await;
    assert_eq!(names(&plant.owner).await, ["owner"]);
    assert_eq!(with_standing(&plant.owner, Standing::InviterExpelled).await, ["deputy", "late", "sensor"]);
}

#[tokio::test(start_paused = true)]
async fn change_does_not_undo_an_expulsion_that_it_has_not_heard_of() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("thief.member");
    let hub = plant.member("hub", "none").await;
    let admin = plant.credential("admin", "all").await;
    plant.credential("thief", "read:a").await.save_new(&path).unwrap();
    plant.owner.set_rights("thief", &rights("read:#")).await.unwrap();
    let admin = plant.world.join_mesh("m", "").member(admin).await.unwrap();
    admin.expel("thief").await.unwrap();
    let _bridge = plant.join().member(hub.credential().unwrap()).resolver(at(&admin)).await.unwrap();
    wait(30).await;

    assert_eq!(with_standing(&plant.owner, Standing::Expelled).await, ["thief"]);
    let thief = plant.join().member_file(&path).await.unwrap();
    wait(3).await;
    assert!(thief.members().await.is_err());
    assert!(matches!(plant.join().member_file(&path).await, Err(JoinError::Expelled { .. })));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn change_needs_what_an_expulsion_and_an_invitation_need() {
    let mut plant = Plant::new().await;
    let alone = plant.owner.set_rights("ann", &Rights::ALL).await;
    assert!(matches!(alone, Err(SetRightsError::NoNeighbor)), "{alone:?}");
    let admin = plant.member("admin", "read:a invite expel").await;
    let deputy = plant.enroll_by(&admin, invitee("deputy", "read:a invite expel")).await;
    let inviter = plant.member("inviter", "read:# invite").await;
    plant.enroll_by(&inviter, invitee("wide", "read:#")).await.leave().await;
    for (name, text) in
        [("ann", "none"), ("root", "all"), ("twin", "none"), ("twin", "none"), ("gone", "none")]
    {
        plant.credential(name, text).await;
    }
    plant.owner.expel("gone").await.unwrap();
    wait(2).await;

    for (mesh, text) in [(&admin, "read:#"), (&inviter, "read:a")] {
        assert!(matches!(fault_of(mesh, "ann", text).await, SetRightsFault::Issue(IssueError::Forbidden(_))));
    }
    assert!(matches!(fault_of(&admin, "inviter", "none").await, SetRightsFault::Invitee { .. }));
    for (name, fault) in [
        ("nobody", SetRightsFault::Unknown),
        ("gone", SetRightsFault::Inactive),
        ("twin", SetRightsFault::Ambiguous),
        ("owner", SetRightsFault::Owner),
        ("root", SetRightsFault::Unrestricted),
        ("deputy", SetRightsFault::Oneself),
        ("admin", SetRightsFault::Oneself),
    ] {
        assert_eq!(fault_of(&deputy, name, "none").await, fault);
    }
    assert!(!admin.set_rights("ann", &rights("none")).await.unwrap());
    assert_eq!(plant.owner.expelled().await.unwrap().len(), 1);
    assert!(admin.set_rights("ann", &rights("read:a")).await.unwrap());
}
