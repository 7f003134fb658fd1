//! Tests of the traffic of an idle mesh and of the low-power preset, on a simulated network in virtual time.

use std::time::Duration;

use peerchannel::{Config, Mesh, MeshEvent, Node};
use tokio::time::{Instant, sleep, timeout};

use crate::world::{World, next_message, within};

/// The index of the member that uses the low-power preset, if one does.
const SAVER: usize = 2;

/// Starts a mesh of five members, and lets it idle for `settle`.
async fn five(saver: Config, settle: Duration) -> (World, Vec<Mesh>) {
    let (world, mut members) = (World::new(), Vec::new());
    for index in 0..5 {
        let config = if index == SAVER { saver.clone() } else { Config::default() };
        // `World::join` adds a resolver with a dead address, whose dials would count as traffic.
        let socket = world.network.socket(([10, 0, 0, u8::try_from(index + 1).unwrap()], 4000).into());
        let join = Mesh::join("m").open().socket(socket).resolver("static:10.0.0.1:4000").config(config);
        members.push(join.await.unwrap());
        sleep(Duration::from_millis(700)).await;
    }
    sleep(settle).await;
    for member in &members {
        assert_eq!(member.stats().await.unwrap().mesh.neighbors, 4);
    }
    (world, members)
}

/// Returns the megabytes that a member sends per day, measured over half an hour. It receives about as many.
async fn sent_per_day(world: &World, member: &Mesh) -> f64 {
    let before = world.network.sent(member.local_address());
    sleep(Duration::from_mins(30)).await;
    let bytes = (world.network.sent(member.local_address()) - before).bytes;
    f64::from(u32::try_from(bytes).unwrap()) * 48.0 / 1e6
}

/// Returns how long each of the `observers` takes to report that `member` is down, from now on.
async fn detection_times(observers: &[&Mesh], member: &Mesh) -> Vec<Duration> {
    let (start, member) = (Instant::now(), member.node_id());
    let mut waits = tokio::task::JoinSet::new();
    for mut events in observers.iter().map(|observer| observer.events()) {
        waits.spawn(within(async move {
            while !matches!(events.next().await.unwrap(), MeshEvent::MemberDown { node, .. } if node == member) {}
            start.elapsed()
        }));
    }
    waits.join_all().await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn idle_member_of_five_sends_less_than_10_mb_a_day() {
    let (world, members) = five(Config::default(), Duration::from_mins(5)).await;
    let sent = sent_per_day(&world, &members[SAVER]).await;
    assert!(sent < 10.0, "{sent}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn low_power_member_sends_less_than_1_mb_a_day_and_its_links_stay_up() {
    let (world, members) = five(Config::low_power(), Duration::from_mins(10)).await;
    let mut events = members[SAVER].events();
    while timeout(Duration::ZERO, events.next()).await.is_ok() {}
    let sent = sent_per_day(&world, &members[SAVER]).await;
    assert!(sent < 1.0, "{sent}");
    assert_eq!(timeout(Duration::ZERO, events.next()).await.ok(), None);
    for (index, member) in members.iter().enumerate() {
        assert_eq!(member.stats().await.unwrap().low_power_links, if index == SAVER { 4 } else { 1 });
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn low_power_member_publishes_and_receives_without_delay() {
    let (_world, members) = five(Config::low_power(), Duration::from_mins(10)).await;
    for (from, to) in [(0, SAVER), (SAVER, 0)] {
        let mut subscription = members[to].channel("c").subscribe();
        sleep(Duration::from_secs(100)).await;
        let start = Instant::now();
        members[from].channel("c").publish("hello").await.unwrap();
        next_message(&mut subscription).await;
        assert!(start.elapsed() < Duration::from_millis(30), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn low_power_neighbor_delays_the_detection_of_another_members_crash_by_one_idle_timeout() {
    for phase in 0..4 {
        let (world, members) = five(Config::low_power(), Duration::from_secs(60 + phase * 7)).await;
        world.network.silence(members[4].local_address());
        let times = detection_times(&[&members[0], &members[1], &members[3]], &members[4]).await;
        // 9.5 s for the default links, 6.3 s to rule out a pause on the low-power one, 300 ms for the probe.
        assert!(times.iter().all(|time| *time < Duration::from_millis(16_200)), "{phase}: {times:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn crashed_low_power_member_is_reported_within_34_seconds() {
    for phase in 0..4 {
        let (world, members) = five(Config::low_power(), Duration::from_secs(400 + phase * 7)).await;
        world.network.silence(members[SAVER].local_address());
        let times =
            detection_times(&[&members[0], &members[1], &members[3], &members[4]], &members[SAVER]).await;
        assert!(times.iter().all(|time| *time < Duration::from_secs(34)), "{phase}: {times:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn crashed_low_power_member_stalls_a_publisher_no_longer_than_another_member() {
    let mut times = Vec::new();
    for config in [Config::default(), Config::low_power()] {
        let (world, members) = five(config, Duration::from_secs(60)).await;
        let _subscription = members[SAVER].channel("c").subscribe();
        sleep(Duration::from_secs(60)).await;
        world.network.silence(members[SAVER].local_address());
        let (start, channel) = (Instant::now(), members[0].channel("c"));
        // More than the publish window.
        for _ in 0..12 {
            within(channel.publish(vec![0; 1 << 20])).await.unwrap();
        }
        let published = start.elapsed();
        sleep(Duration::from_millis(6400).saturating_sub(published)).await;
        assert_eq!(members[0].stats().await.unwrap().mesh.neighbors, 3);
        times.push(published);
    }
    assert!(times[1] <= times[0] + Duration::from_millis(100), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn preset_needs_a_low_power_node_if_the_node_is_shared() {
    let world = World::new();
    for (host, low_power) in [(1, false), (2, true)] {
        let socket = world.network.socket(([10, 0, 0, host], 4000).into());
        let node = Node::options().socket(socket).low_power_connections(low_power).start().await.unwrap();
        let joined = node.join("m").open().resolver("none").config(Config::low_power()).await;
        let expected = "low_power_connections is a node option: set it on `NodeOptions`, not on `join`";
        assert_eq!(joined.err().map(|error| error.to_string()).as_deref(), (!low_power).then_some(expected));
    }
}
