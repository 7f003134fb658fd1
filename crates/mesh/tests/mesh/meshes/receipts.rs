//! Tests of end-to-end acknowledgements.
//!
//! A publisher limits its rate to that of the slowest member, even if that member is not its neighbor. It
//! does not wait for a member that is extremely slow. A publisher can also count the members that have
//! received a message.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_mesh::{Config, Event};
use peerchannel_wire::{Features, Sequence};

use crate::world::{World, channel};

const SECOND: Duration = Duration::from_secs(1);

/// Message size in bytes.
const SIZE: usize = 8 * 1024;

/// Number of warm-up messages published before a test begins.
const WARM_UP: usize = 16;

/// Returns a configuration with small buffers, so that publishing too fast soon causes gaps.
fn small() -> Config {
    let mut config = Config::default();
    config.max_message = SIZE;
    config.retention_bytes = 1 << 20;
    config.publish_window_bytes = 256 << 10;
    config.held_alone_bytes = 256 << 10;
    config
}

/// Returns a converged mesh, and the index of the member that is the most hops away from node 0.
fn settled(count: usize, config: &Config) -> (World, usize) {
    let mut world = World::new(count, config);
    for index in 0..count {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![index / 2, index - 1] };
        world.start(index);
        world.run_for(SECOND / 10);
    }
    world.run_for(30 * SECOND);
    let mut far = BTreeSet::from([0]);
    let mut next = VecDeque::from([0]);
    let mut last = 0;
    while let Some(node) = next.pop_front() {
        last = node;
        next.extend((0..count).filter(|other| world.linked(node, *other) && far.insert(*other)));
    }
    assert_eq!(far.len(), count, "one mesh");
    assert!(!world.linked(0, last), "it is no neighbor");
    // An origin floods every link until its tree is established.
    for _ in 0..WARM_UP {
        world.publish(0, "hello");
        world.run_for(SECOND / 2);
    }
    (world, last)
}

/// Publishes `count` messages at node 0 as fast as it accepts them. Returns the elapsed time.
fn publish_all(world: &mut World, size: usize, count: usize) -> Duration {
    let (began, text) = (world.now, "x".repeat(size));
    for _ in 0..count {
        while !world.try_publish(0, &text) {
            world.run_for(SECOND / 100);
        }
    }
    world.now.since(began)
}

fn gaps(world: &World, index: usize) -> u64 {
    let gaps = world.members[index].events.iter().filter_map(|event| match event {
        Event::Gap { first, last, .. } => Some(last.get() - first.get() + 1),
        _ => None,
    });
    gaps.sum()
}

#[test]
#[ignore = "slow"]
fn origin_paces_itself_to_slow_distant_member() {
    let (mut world, far) = settled(60, &small());
    // 3 MiB at 400 KiB/s take 8 s, and late messages that are pulled arrive twice.
    world.throttle(far, 400 << 10);
    let took = publish_all(&mut world, SIZE, 384);
    assert!(took > 6 * SECOND, "it did not wait: {took:?}");
    world.run_for(30 * SECOND);
    for index in 1..60 {
        assert_eq!((world.texts(index).len(), gaps(&world, index)), (WARM_UP + 384, 0), "node {index}");
    }
    let left: u64 = (0..60).map(|index| world.node(index).stats().left_behind).sum();
    assert_eq!(left, 0);
}

/// A forwarder in the broadcast tree has a slow uplink. At first, its children cannot tell whether that
/// uplink or their own downlink is the bottleneck.
#[test]
#[ignore = "slow"]
fn slow_forwarder_is_replaced_in_the_tree() {
    // Runs are deterministic, so the tree has the same inner nodes in the runs below.
    let (mut world, _) = settled(40, &small());
    let forwarded =
        |world: &mut World| (0..40).map(|index| world.node(index).stats().forwarded).collect::<Vec<_>>();
    let before = forwarded(&mut world);
    publish_all(&mut world, SIZE, 4);
    world.run_for(SECOND);
    let after = forwarded(&mut world);
    let inner: Vec<usize> = (1..40).filter(|index| after[*index] >= before[*index] + 4).take(5).collect();
    assert_eq!(inner.len(), 5);
    for slow in inner {
        let (mut world, _) = settled(40, &small());
        world.throttle_sending(slow, 100 << 10);
        let before = world.node(slow).stats().forwarded;
        let took = publish_all(&mut world, SIZE, 256);
        assert!(world.node(slow).stats().forwarded > before, "node {slow} is on the way");
        assert!(took < 3 * SECOND, "{took:?} with node {slow} on the way");
        world.run_for(10 * SECOND);
        for index in 1..40 {
            assert_eq!((world.texts(index).len(), gaps(&world, index)), (WARM_UP + 256, 0), "node {index}");
        }
    }
}

/// Each origin could fill a large part of a node's retention buffer by itself.
#[test]
#[ignore = "slow"]
fn eight_origins_pace_themselves_to_slowest_member() {
    let (mut world, far) = settled(60, &small());
    world.throttle(far, 1600 << 10);
    let (text, origins) = ("x".repeat(SIZE), (0..60).filter(|index| *index != far).take(8));
    let mut left: BTreeMap<usize, usize> = origins.map(|origin| (origin, 96)).collect();
    // Stagger the starts: each origin must see the others before it has a full window in flight.
    let began = world.now;
    while !left.is_empty() {
        let started = 1 + usize::try_from(world.now.since(began).as_millis() / 200).unwrap();
        for (origin, count) in left.iter_mut().take(started) {
            while *count > 0 && world.try_publish(*origin, &text) {
                *count -= 1;
            }
        }
        left.retain(|_, count| *count > 0);
        world.run_for(SECOND / 100);
    }
    world.run_for(30 * SECOND);
    for index in 0..60 {
        assert_eq!(gaps(&world, index), 0, "node {index}, where {far} is slow");
    }
    assert_eq!(world.texts(far).len(), WARM_UP + 8 * 96);
}

#[test]
#[ignore = "slow"]
fn straggler_gets_gaps_and_stalls_origin_only_briefly() {
    let (mut world, far) = settled(60, &small());
    world.throttle(far, 1 << 10);
    let took = publish_all(&mut world, SIZE, 384);
    assert!((8 * SECOND..25 * SECOND).contains(&took), "{took:?}");
    world.throttle(far, 10 << 20);
    world.run_for(120 * SECOND);
    for index in (1..60).filter(|index| *index != far) {
        assert_eq!((world.texts(index).len(), gaps(&world, index)), (WARM_UP + 384, 0), "node {index}");
    }
    assert!(gaps(&world, far) > 0);
    let accounted_for = world.texts(far).len() as u64 + gaps(&world, far);
    assert_eq!(accounted_for, WARM_UP as u64 + 384, "each is delivered or told as missing");
}

/// One member always lags behind the publisher, and once stops receiving for a few seconds. The publisher
/// must keep waiting for that member.
#[test]
#[ignore = "slow"]
fn slow_member_that_pauses_is_not_a_straggler() {
    for count in [50, 62, 66] {
        let (mut world, far) = settled(count, &small());
        world.throttle(far, 200 << 10);
        publish_all(&mut world, SIZE, 128);
        world.stop(far);
        world.run_for(3 * SECOND);
        world.cont(far);
        // Publish more than the retention holds.
        let took = publish_all(&mut world, SIZE, 256);
        assert!(took > 4 * SECOND, "nobody waited for it: {took:?}");
        world.run_for(30 * SECOND);
        for index in 0..count {
            assert_eq!(world.node(index).stats().left_behind, 0, "by node {index} of {count}, {far} is slow");
        }
        assert_eq!((world.texts(far).len(), gaps(&world, far)), (WARM_UP + 384, 0), "{count} nodes");
    }
}

/// A member that is too slow to wait for (a *straggler*) switches to faster neighbors. The straggler's first
/// neighbor has already waited a long time for it. The new neighbors must not wait that long again.
#[test]
#[ignore = "slow"]
fn straggler_delays_each_new_neighbor_only_briefly() {
    for count in [50, 62, 66] {
        let (mut world, far) = settled(count, &small());
        world.throttle(far, 1 << 10);
        let took = publish_all(&mut world, SIZE, 384);
        let judges = (0..count).filter(|index| world.node(*index).stats().left_behind > 0).count() as u32;
        let most = (10 + 3 * (judges - 1)) * SECOND + SECOND;
        assert!(took < most, "{took:?} with {judges} neighbors that left it behind, of {count} nodes");
    }
}

/// Returns five fully connected members, of which node 0 has an uplink of 8 MiB/s.
fn five(config: &Config) -> World {
    let mut world = World::full(5, config);
    world.run_for(30 * SECOND);
    world.throttle_sending(0, 8 << 20);
    world
}

#[test]
fn origin_does_not_wait_for_a_frozen_neighbor_until_retention_is_full() {
    let mut config = small();
    config.retention_bytes = 8 << 20;
    let usual = publish_all(&mut five(&config), SIZE, 850);
    let mut world = five(&config);
    world.stop(4);
    let took = publish_all(&mut world, SIZE, 850);
    assert!(took <= usual.mul_f64(1.2), "{took:?} instead of {usual:?}");
    world.cont(4);
    world.run_for(30 * SECOND);
    for index in 1..5 {
        assert_eq!((world.texts(index).len(), gaps(&world, index)), (850, 0), "node {index}");
    }
}

#[test]
#[ignore = "slow"]
fn origin_waits_for_a_frozen_member_before_its_messages_are_evicted() {
    let (mut world, far) = settled(60, &small());
    world.stop(far);
    let (text, mut published) = ("x".repeat(SIZE), 0);
    for _ in 0..500 {
        while published < 384 && world.try_publish(0, &text) {
            published += 1;
        }
        world.run_for(SECOND / 100);
    }
    // The end-to-end window alone is 48 messages, and retention holds about 120.
    assert!((80..120).contains(&published), "{published} messages");
    world.cont(far);
    publish_all(&mut world, SIZE, 384 - published);
    world.run_for(30 * SECOND);
    assert_eq!((world.texts(far).len(), gaps(&world, far)), (WARM_UP + 384, 0));
}

/// Starts counting the members that have the last message of node 0. The result arrives as an event.
fn start_count(world: &mut World, within: Duration) -> (u64, Sequence) {
    let (mut token, now) = (0, world.now);
    let last = world.sequence(0);
    world.with(0, |node, _| token = node.count_members_with(now, &channel("c"), last, within).unwrap());
    (token, last)
}

fn count_results(world: &World) -> BTreeMap<u64, (usize, usize)> {
    let reached = |event: &Event| match event {
        Event::Reached { token, members, of } => Some((*token, (*members, *of))),
        _ => None,
    };
    world.members[0].events.iter().filter_map(reached).collect()
}

#[test]
fn publisher_learns_promptly_that_all_members_have_received_its_message() {
    for (count, older) in [(2, false), (6, false), (40, false), (6, true)] {
        let mut world = World::new(0, &Config::default());
        world.features = if older {
            |index| if index == 1 { Features::NONE } else { Features::SUPPORTED }
        } else {
            |_| Features::SUPPORTED
        };
        for index in 0..count {
            world.add(&Config::default(), if index == 0 { vec![] } else { vec![0, index - 1] });
            world.start(index);
        }
        world.run_for(10 * SECOND);
        for _ in 0..12 {
            world.publish(0, "hello");
            let began = world.now;
            let (token, _) = start_count(&mut world, 10 * SECOND);
            world.run_until(11 * SECOND, "an answer", |world| count_results(world).contains_key(&token));
            assert_eq!(count_results(&world)[&token], (count - 1, count - 1), "of {count}");
            assert!(world.now.since(began) < 3 * SECOND, "{:?}", world.now.since(began));
        }
    }
}

/// While links break and members join and pause, a count may be too low but never too high.
#[test]
fn publisher_never_counts_more_receivers_than_actually_have_the_message() {
    let mut world = World::new(0, &Config::default());
    for index in 0..30 {
        world.add(&Config::default(), if index == 0 { vec![] } else { vec![0, index / 2, index - 1] });
        world.start(index);
        world.run_for(SECOND / 20);
    }
    world.run_for(10 * SECOND);
    let mut asked: BTreeMap<u64, Sequence> = BTreeMap::new();
    let mut checked = 0;
    for round in 0..40usize {
        world.publish(0, "hello");
        let (token, sequence) = start_count(&mut world, SECOND * u32::try_from(round % 4 + 1).unwrap());
        asked.insert(token, sequence);
        match round % 5 {
            0 => world.break_link(round % 30, (round * 7 + 3) % 30),
            1 => world.stop(1 + round % 29),
            2 => world.cont(1 + (round - 1) % 29),
            3 if round % 2 == 1 => {
                // Earlier messages are history to the new member.
                world.add(&Config::default(), vec![0, 1, 2]);
                world.start(world.members.len() - 1);
            }
            _ => {}
        }
        for _ in 0..20 {
            world.run_for(SECOND / 40);
            for (token, (members, of)) in count_results(&world) {
                let Some(sequence) = asked.remove(&token) else { continue };
                let has =
                    |index: &usize| world.members[*index].delivered.iter().any(|d| d.sequence == sequence);
                let have = (1..world.members.len()).filter(has).count();
                assert!(members <= have, "{members} of {of} said to have {sequence}, {have} do");
                assert!(members <= of);
                checked += 1;
            }
        }
    }
    assert!(checked > 30, "{checked} answers");
}

mod full {
    use super::*;

    /// One member's bandwidth is barely enough to receive a single copy of each message.
    #[test]
    #[ignore = "large"]
    fn low_bandwidth_member_gets_all_with_few_duplicates() {
        for (count, rate, size, messages) in [
            (50, 80, SIZE, 256),
            (58, 80, SIZE, 256),
            (66, 100, SIZE, 256),
            (54, 128, SIZE, 256),
            (62, 200, SIZE, 256),
            (50, 80, 60_000, 48),
            (62, 100, 60_000, 48),
        ] {
            let mut config = small();
            (config.max_message, config.retention_bytes) = (size, config.retention_bytes.max(size * 64));
            let (mut world, far) = settled(count, &config);
            world.throttle(far, rate << 10);
            let before = world.node(far).stats().duplicates;
            publish_all(&mut world, size, messages);
            world.run_for(60 * SECOND);
            let context =
                format!("{messages} messages of {size} B for node {far} of {count} at {rate} KiB/s");
            assert_eq!((world.texts(far).len(), gaps(&world, far)), (WARM_UP + messages, 0), "{context}");
            let left: u64 = (0..count).map(|index| world.node(index).stats().left_behind).sum();
            assert_eq!(left, 0, "{context}");
            let copies = world.node(far).stats().duplicates - before;
            assert!(copies <= messages as u64 / 4, "{copies} copies, {context}");
        }
    }
}
