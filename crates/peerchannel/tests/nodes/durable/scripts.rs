//! Tests of scripts: short-lived nodes that run one after another, each of which publishes a message and leaves.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use peerchannel::{Config, Incoming, Join, MemberStatus, Mesh, MeshEvent, Role, SimulatedDisk};
use peerchannel_work::{Consumer, Group};
use tokio::time::{Instant, sleep};

use super::{ALL, Time, expect, expect_nothing, history, join_via, on};
use crate::common::at;
use crate::site::{Access, Site};
use crate::world::{World, next_message, within};

fn script(world: &mut World, hub: &Mesh, home: Option<&Path>) -> Join {
    let join = world.join("script").role(Role::Transient).resolver(at(hub));
    home.into_iter().fold(join, Join::state_folder)
}

async fn call(join: Join, number: u32) {
    let mesh = join.await.unwrap();
    within(mesh.channel("c").publish(number.to_string()).await.unwrap().committed()).await.unwrap();
    mesh.leave().await;
}

/// Runs a call for each number. With a home, the clock of each is an hour behind that of the one before.
async fn calls(world: &mut World, hub: &Mesh, home: Option<&Path>, time: Time, numbers: Range<u32>) {
    for number in numbers {
        let ahead = if home.is_some() { -3600 * i64::from(number) } else { 0 };
        call(script(world, hub, home).wall_clock(time.clock(ahead)), number).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reader_that_was_cut_off_gets_the_calls_of_a_script_in_order() {
    for (has_home, has_archive, is_selective) in
        (0..8).map(|bits| (bits & 1 != 0, bits & 2 != 0, bits & 4 != 0))
    {
        println!("home {has_home}, archive {has_archive}, selective {is_selective}");
        let (mut world, time, folder) = (World::new(), Time::new(), tempfile::tempdir().unwrap());
        let home = has_home.then(|| folder.path());
        let hub = world.join("hub").wall_clock(time.clock(0));
        let hub = if has_archive { hub.store_with(on(&SimulatedDisk::default())) } else { hub };
        let hub = hub.role(Role::Custodian).await.unwrap();
        let mut config = Config::default();
        config.mesh.selective = is_selective;
        let lamp = join_via(&hub, world.join("lamp").config(config).wall_clock(time.clock(0))).await;
        let mut live = lamp.channel("c").subscribe();
        sleep(Duration::from_secs(5)).await;
        calls(&mut world, &hub, home, time, 0..2).await;
        expect(&mut live, 0..2).await;

        world.network.silence(lamp.local_address());
        calls(&mut world, &hub, home, time, 2..14).await;
        sleep(Duration::from_secs(20)).await;
        world.network.restore(lamp.local_address());
        // These arrive while the reader is catching up.
        calls(&mut world, &hub, home, time, 14..40).await;
        expect(&mut live, 2..40).await;
        expect_nothing(&mut live).await;
    }
}

#[tokio::test(start_paused = true)]
async fn calls_without_a_state_folder_keep_their_place_among_the_others_after_an_outage() {
    let (mut world, time, folder) = (World::new(), Time::new(), tempfile::tempdir().unwrap());
    let hub = world.join("hub").wall_clock(time.clock(0)).role(Role::Custodian).await.unwrap();
    let lamp = join_via(&hub, world.join("lamp").wall_clock(time.clock(0))).await;
    let mut live = lamp.channel("c").subscribe();
    sleep(Duration::from_secs(5)).await;
    world.network.silence(lamp.local_address());
    sleep(Duration::from_secs(20)).await;
    for number in 0..60 {
        let home = (number % 15 < 10).then(|| folder.path());
        call(script(&mut world, &hub, home).wall_clock(time.clock(0)), number).await;
    }
    world.network.restore(lamp.local_address());
    expect(&mut live, 0..60).await;
}

#[tokio::test(start_paused = true)]
async fn reader_that_returns_gets_from_the_disk_what_the_archive_has_dropped_from_memory() {
    let mut config = Config::default();
    config.mesh.max_message = 4096;
    config.mesh = config.mesh.within(1 << 20);
    let mut world = World::new();
    let time = Time::new();
    let home = tempfile::tempdir().unwrap();
    let hub = world.join("hub").standalone().config(config.clone()).wall_clock(time.clock(0));
    let hub = hub.store_with(on(&SimulatedDisk::default())).await.unwrap();
    let laptop = join_via(&hub, world.join("laptop").config(config).wall_clock(time.clock(0))).await;
    let mut live = laptop.channel("c").subscribe();
    let mut long_run = laptop.channel("log").subscribe();
    sleep(Duration::from_secs(5)).await;
    world.network.silence(laptop.local_address());
    sleep(Duration::from_secs(60)).await;
    for number in 0..100 {
        call(script(&mut world, &hub, Some(home.path())).wall_clock(time.clock(0)), number).await;
        hub.channel("log").publish(number.to_string()).await.unwrap();
    }
    sleep(Duration::from_secs(4500)).await;
    let retained = hub.stats().await.unwrap().mesh.retained_bytes;
    assert!(retained < 40_000, "{retained} bytes");

    world.network.restore(laptop.local_address());
    sleep(Duration::from_secs(300)).await;
    for subscription in [&mut live, &mut long_run] {
        expect(subscription, 0..100).await;
        expect_nothing(subscription).await;
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_progress_of_a_group_is_a_gap_only_for_a_subscription_that_names_it() {
    let mut config = Config::default();
    config.mesh.max_message = 4096;
    config.mesh = config.mesh.within(1 << 20);
    let mut world = World::new();
    let hub = world.join("hub").standalone().config(config.clone()).await.unwrap();
    let laptop = join_via(&hub, world.join("laptop").config(config)).await;
    let mut everything = laptop.subscribe_all();
    let mut progress = laptop.channel("$groups/g").subscribe();
    sleep(Duration::from_secs(5)).await;
    world.network.silence(laptop.local_address());
    for number in 0..200 {
        hub.channel("$groups/g").publish_keyed("progress", format!("{number:1000}")).await.unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(4500)).await;
    world.network.restore(laptop.local_address());
    sleep(Duration::from_secs(300)).await;

    assert!(matches!(progress.try_next(), Some(Incoming::Gap(_))));
    let items = Vec::from_iter(std::iter::from_fn(|| everything.try_next()));
    assert!(items.iter().all(|item| matches!(item, Incoming::Message(_))), "{:?}", items[0]);
    assert!(matches!(items.last(), Some(Incoming::Message(last)) if last.text().trim() == "199"));
}

#[tokio::test(start_paused = true)]
async fn worker_that_was_cut_off_or_stopped_gets_the_calls_of_a_script_in_order() {
    let mut world = World::new();
    let time = Time::new();
    let home = tempfile::tempdir().unwrap();
    let hub = world.join("hub").wall_clock(time.clock(0)).store_with(on(&SimulatedDisk::default()));
    let hub = hub.await.unwrap();
    let worker = join_via(&hub, world.join("worker").wall_clock(time.clock(0))).await;
    let mut consumer = Group::new(&worker, "g").channel("c").join().unwrap();
    sleep(Duration::from_secs(10)).await;
    world.network.silence(worker.local_address());
    calls(&mut world, &hub, Some(home.path()), time, 0..12).await;
    sleep(Duration::from_secs(20)).await;
    world.network.restore(worker.local_address());
    expect_jobs(&mut consumer, 0..12).await;

    sleep(Duration::from_secs(10)).await;
    drop(consumer);
    worker.leave().await;
    calls(&mut world, &hub, Some(home.path()), time, 12..24).await;
    let worker = join_via(&hub, world.join("worker").wall_clock(time.clock(0))).await;
    expect_jobs(&mut Group::new(&worker, "g").channel("c").join().unwrap(), 12..24).await;
}

async fn expect_jobs(consumer: &mut Consumer, numbers: Range<u32>) {
    for number in numbers {
        let job = within(consumer.next_job()).await.unwrap();
        assert_eq!(job.text(), number.to_string());
        job.ack();
    }
}

#[tokio::test(start_paused = true)]
async fn reader_behind_a_gateway_that_was_cut_off_gets_the_calls_in_order() {
    for outage_seconds in [5, 20, 90] {
        let (mut world, time, home) = (World::new(), Time::new(), tempfile::tempdir().unwrap());
        let line = world.line(&["hub", "gateway", "lamp"]).await;
        let _inboxes = [&line[0], &line[1]].map(|mesh| mesh.channel("c").subscribe());
        let mut live = line[2].channel("c").subscribe();
        sleep(Duration::from_secs(5)).await;
        world.network.partition([line[1].local_address(), line[2].local_address()]);
        calls(&mut world, &line[0], Some(home.path()), time, 0..20).await;
        sleep(Duration::from_secs(outage_seconds)).await;
        world.network.partition([]);
        calls(&mut world, &line[0], Some(home.path()), time, 20..60).await;
        sleep(Duration::from_secs(40)).await;
        expect(&mut live, 0..60).await;
    }
}

#[tokio::test(start_paused = true)]
async fn history_and_cursor_yield_the_calls_of_a_script_in_order_although_its_clock_goes_back() {
    for has_archive in [true, false] {
        let (mut world, time, home) = (World::new(), Time::new(), tempfile::tempdir().unwrap());
        let hub = world.join("hub").wall_clock(time.clock(0));
        let hub = if has_archive { hub.store_with(on(&SimulatedDisk::default())) } else { hub };
        let hub = hub.role(Role::Custodian).await.unwrap();
        calls(&mut world, &hub, Some(home.path()), time, 0..8).await;
        let reader = join_via(&hub, world.join("reader").wall_clock(time.clock(0))).await;
        let mut all = history(&reader, "c", ALL).await;
        expect(&mut all, 0..8).await;
        let cursor = all.cursor().unwrap();
        reader.leave().await;

        calls(&mut world, &hub, Some(home.path()), time, 8..16).await;
        let reader = join_via(&hub, world.join("reader").wall_clock(time.clock(0))).await;
        let mut rest = history(&reader, "c", peerchannel::History::From(cursor)).await;
        expect(&mut rest, 8..16).await;
        expect_nothing(&mut rest).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cursor_without_an_archive_gets_exactly_the_new_calls_of_a_machine_whose_clock_is_behind() {
    for (last, has_home) in [(0, true), (2, true), (2, false)] {
        println!("last {last}, home {has_home}");
        let (mut world, time, folder) = (World::new(), Time::new(), tempfile::tempdir().unwrap());
        let home = has_home.then(|| folder.path());
        let hub = world.join("hub").wall_clock(time.clock(0)).role(Role::Custodian).await.unwrap();
        let mut start = peerchannel::History::Last(last);
        for (made, expected) in [(0..5, 5 - last..5), (5..8, 5..8), (8..8, 8..8), (8..10, 8..10)] {
            for number in made {
                call(script(&mut world, &hub, home).wall_clock(time.clock(-7200)), number).await;
                sleep(Duration::from_secs(300)).await;
            }
            let reader = join_via(&hub, world.join("reader").wall_clock(time.clock(0))).await;
            let mut subscription = history(&reader, "c", start).await;
            expect(&mut subscription, expected).await;
            expect_nothing(&mut subscription).await;
            start = peerchannel::History::From(subscription.cursor().unwrap());
            reader.leave().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn last_messages_are_the_last_calls_although_the_clock_has_gone_back() {
    const YEAR: i64 = 365 * 24 * 3600;
    // The clock was ahead and is corrected, or was right and is now behind.
    for (has_archive, before, after) in
        [(true, YEAR, 0), (false, YEAR, 0), (true, 0, -YEAR), (false, 0, -YEAR)]
    {
        println!("archive {has_archive}, clock {before} and then {after}");
        let mut world = World::new();
        let time = Time::new();
        let home = tempfile::tempdir().unwrap();
        let hub = world.join("hub").wall_clock(time.clock(0));
        let hub = if has_archive { hub.store_with(on(&SimulatedDisk::default())) } else { hub };
        let hub = hub.role(Role::Custodian).await.unwrap();
        for number in 0..12 {
            let ahead = if number < 5 { before } else { after };
            call(script(&mut world, &hub, Some(home.path())).wall_clock(time.clock(ahead)), number).await;
            sleep(Duration::from_secs(40)).await;
        }
        let reader = join_via(&hub, world.join("reader").wall_clock(time.clock(0))).await;
        for count in [1, 3, 9] {
            let mut last = history(&reader, "c", peerchannel::History::Last(count)).await;
            expect(&mut last, 12 - count..12).await;
            expect_nothing(&mut last).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn call_whose_predecessor_is_lost_keeps_its_place_in_history() {
    let (mut world, time, home) = (World::new(), Time::new(), tempfile::tempdir().unwrap());
    let hub = world.join("hub").wall_clock(time.clock(0)).store_with(on(&SimulatedDisk::default()));
    let hub = hub.await.unwrap();
    let reader = join_via(&hub, world.join("reader").wall_clock(time.clock(0))).await;
    let mut empty = history(&reader, "c", ALL).await;
    assert!(within(empty.next_in_history()).await.is_none());
    let cursor = empty.cursor().unwrap();
    reader.leave().await;

    let mut elsewhere = World::new();
    let other = elsewhere.join("hub").role(Role::Custodian).wall_clock(time.clock(0)).await.unwrap();
    call(script(&mut elsewhere, &other, Some(home.path())).wall_clock(time.clock(0)), 0).await;
    for number in 1..5 {
        let home = (number < 3).then(|| home.path());
        call(script(&mut world, &hub, home).wall_clock(time.clock(0)), number).await;
    }
    let reader = join_via(&hub, world.join("reader").wall_clock(time.clock(0))).await;
    for start in [ALL, peerchannel::History::From(cursor)] {
        expect(&mut history(&reader, "c", start).await, 1..5).await;
    }
}

#[tokio::test(start_paused = true)]
async fn call_follows_all_earlier_calls_that_overlapped() {
    let (mut world, time, home) = (World::new(), Time::new(), tempfile::tempdir().unwrap());
    let hub = world.join("hub").role(Role::Custodian).wall_clock(time.clock(0)).await.unwrap();
    let lamp = join_via(&hub, world.join("lamp").wall_clock(time.clock(0))).await;
    let mut live = lamp.channel("c").subscribe();
    sleep(Duration::from_secs(5)).await;
    world.network.silence(lamp.local_address());
    for round in 0..3 {
        let ahead = -3600 * i64::from(round);
        let joins = (0..5).map(|_| script(&mut world, &hub, Some(home.path())).wall_clock(time.clock(ahead)));
        join_all(joins.map(|join| call(join, round))).await;
    }
    sleep(Duration::from_secs(20)).await;
    world.network.restore(lamp.local_address());
    expect(&mut live, [0, 1, 2].into_iter().flat_map(|round| [round; 5])).await;
}

#[tokio::test(start_paused = true)]
async fn predecessor_that_no_member_knows_delays_a_call_by_one_round_trip() {
    let home = tempfile::tempdir().unwrap();
    let mut times = Vec::new();
    for number in 0..2 {
        // The same mesh name in another place.
        let mut world = World::new();
        let hub = world.join("hub").role(Role::Custodian).await.unwrap();
        let lamp = join_via(&hub, world.join("lamp")).await;
        let mut live = lamp.channel("c").subscribe();
        sleep(Duration::from_secs(5)).await;
        let mesh = script(&mut world, &hub, Some(home.path())).await.unwrap();
        within(mesh.wait_online()).await.unwrap();
        let began = Instant::now();
        let published = mesh.channel("c").publish(number.to_string()).await.unwrap();
        expect(&mut live, [number]).await;
        times.push(began.elapsed());
        within(published.committed()).await.unwrap();
        mesh.leave().await;
    }
    assert!(times[1] <= times[0] + Duration::from_millis(25), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn call_is_known_only_to_its_member_and_to_the_readers_of_its_channel() {
    let mut world = World::new();
    let hub = world.join("hub").role(Role::Custodian).await.unwrap();
    let reader = join_via(&hub, world.join("reader")).await;
    let mut live = reader.channel("c").subscribe();
    let bystander = join_via(&hub, world.join("bystander").config(Config::low_power())).await;
    let _quiet = bystander.channel("quiet").subscribe();
    sleep(Duration::from_secs(120)).await;
    let sent = |world: &World| world.network.sent(bystander.local_address()).bytes;
    let before = sent(&world);
    for number in 0..50 {
        call(script(&mut world, &hub, None), number).await;
        let message = next_message(&mut live).await;
        assert_eq!((message.text().as_ref(), message.name.as_str()), (number.to_string().as_str(), "script"));
    }
    let each = (sent(&world) - before) / 50;
    assert!(each < 100, "the bystander sent {each} bytes for each call");
    for member in [&reader, &bystander] {
        assert_eq!(member.members().await.unwrap().len(), 3);
    }
    assert!(
        hub.members()
            .await
            .unwrap()
            .iter()
            .all(|it| it.status == MemberStatus::Alive || it.addresses.is_empty())
    );
}

#[tokio::test(start_paused = true)]
async fn call_with_a_member_file_is_listed_only_by_its_member() {
    let mut site = Site::new(Access::MemberFiles).await;
    let mut members = Vec::new();
    for machine in ["ann", "bob", "cat"] {
        members.push(site.join(machine).role(Role::Custodian).await.unwrap());
    }
    sleep(Duration::from_secs(5)).await;
    let mut live = members[0].channel("c").subscribe();
    let mut events: Vec<_> = members.iter().map(Mesh::events).collect();
    site.publish_once("c", None, "0").await;
    expect(&mut live, [0]).await;
    let is_join = |event: &MeshEvent| matches!(event, MeshEvent::MemberUp { node, .. } if members.iter().all(|it| it.node_id() != *node));
    let joins = events.iter_mut().flat_map(|events| std::iter::from_fn(|| events.try_next())).filter(is_join);
    assert_eq!(joins.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn client_that_asks_for_members_or_stays_becomes_a_member() {
    let mut world = World::new();
    let line = world.line(&["ann", "bob"]).await;
    let _inboxes = [&line[0], &line[1]].map(|mesh| mesh.channel("c").subscribe());
    sleep(Duration::from_secs(5)).await;
    let asking = script(&mut world, &line[0], None).await.unwrap();
    within(asking.wait_online()).await.unwrap();
    assert_eq!(asking.members().await.unwrap().len(), 3);
    let reached = asking.channel("c").publish("0").await.unwrap().delivered().await.unwrap();
    assert_eq!((reached.members, reached.of), (2, 2));
    asking.leave().await;

    let staying = script(&mut world, &line[0], None).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let members = line[1].members().await.unwrap();
    let member = members.iter().find(|member| member.node == staying.node_id()).unwrap();
    assert_eq!((member.status, &member.addresses[..]), (MemberStatus::Alive, &[staying.local_address()][..]));
}

#[tokio::test(start_paused = true)]
async fn burst_of_calls_displaces_no_neighbor_and_waits_for_no_slot() {
    let mut world = World::new();
    let hub = world.join("hub").role(Role::Custodian).await.unwrap();
    let reader = join_via(&hub, world.join("reader")).await;
    let mut live = reader.channel("c").subscribe();
    sleep(Duration::from_secs(5)).await;
    let began = Instant::now();
    let joins: Vec<_> = (0..50).map(|_| script(&mut world, &hub, None)).collect();
    join_all(joins.into_iter().map(|join| call(join, 0))).await;
    expect(&mut live, [0; 50]).await;
    assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    assert_eq!(hub.stats().await.unwrap().mesh.evicted_for_urgent, 0);
}
