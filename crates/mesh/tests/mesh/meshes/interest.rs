//! Tests of meshes in which some members opt out of a channel. The channel's subscribers must be unaffected.

use std::time::Duration;

use peerchannel_mesh::{Config, Event, History, Node, PastItem};
use peerchannel_wire::Features;

use crate::world::{World, channel};

const SECOND: Duration = Duration::from_secs(1);

/// Messages per second.
const RATE: u32 = 20;

/// Returns a settled mesh in which one member in ten subscribes to channel `c`, including node 0.
fn mesh(count: usize, features: fn(usize) -> Features) -> World {
    let mut world = World::new(count, &Config::default());
    world.features = features;
    for index in 0..count {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![index / 2, index - 1] };
        world.start(index);
        world.run_for(SECOND / 10);
        world.subscribe_only(index, if index % 10 == 0 { &["c"] } else { &[] });
    }
    world.run_for(30 * SECOND);
    world
}

/// Publishes each number at node 0 as a message of 1000 bytes.
fn publish(world: &mut World, numbers: std::ops::Range<usize>) {
    for number in numbers {
        world.publish(0, &format!("{number:01000}"));
        world.run_for(SECOND / RATE);
    }
}

fn numbers(world: &World, index: usize) -> Vec<usize> {
    world.texts(index).iter().map(|text| text.parse().unwrap()).collect()
}

/// Publishes one message for each number below `numbers.end`. Returns a member that received none of the
/// messages in `numbers`.
fn find_opted_out(world: &mut World, numbers: std::ops::Range<usize>) -> usize {
    publish(world, 0..numbers.start);
    let bytes = |world: &mut World, index| world.node(index).stats().payload_bytes_in;
    let before: Vec<u64> = (0..world.members.len()).map(|index| bytes(world, index)).collect();
    publish(world, numbers);
    (1..before.len()).find(|index| bytes(world, *index) == before[*index]).unwrap()
}

#[test]
fn late_subscriber_gets_history_and_live_messages() {
    let mut world = mesh(40, |_| Features::SUPPORTED);
    let late = find_opted_out(&mut world, 100..200);
    assert!(numbers(&world, late).is_empty());
    let mut token = 0;
    world.subscribe_only(late, &["c"]);
    world.with(late, |node, now| token = node.history(now, &channel("c"), History::Last(50), 8 << 20));
    publish(&mut world, 200..300);
    world.run_for(3 * SECOND);
    let got = numbers(&world, late);
    let first = got[0];
    assert!((200 - RATE as usize..=200).contains(&first), "{first}");
    assert_eq!(got, (first..300).collect::<Vec<_>>());
    let text = |item: &PastItem| match item {
        PastItem::Message(delivery) => String::from_utf8_lossy(&delivery.payload).parse::<usize>().unwrap(),
        PastItem::Gap { .. } => panic!("{item:?}"),
    };
    let past: Vec<usize> = world.members[late].histories[&token].items.iter().map(text).collect();
    // Messages after the last position that the member had seen are delivered live, not as history.
    assert_eq!(past, (first - 50..first).collect::<Vec<_>>());
    assert_eq!(world.gaps(), 0);
}

#[test]
fn unsubscribed_members_are_counted_as_reached() {
    let mut world = mesh(40, |_| Features::SUPPORTED);
    find_opted_out(&mut world, 100..200);
    let last = world.sequence(0);
    world.with(0, |node, now| {
        node.count_members_with(now, &channel("c"), last, 10 * SECOND).unwrap();
    });
    let everybody = |event: &Event| matches!(event, Event::Reached { members: 39, of: 39, .. });
    world.run_until(SECOND, "everybody reached", |world| world.saw(0, everybody));
}

#[test]
#[ignore = "slow"]
fn subscribers_miss_nothing_when_forwarders_crash() {
    let mut world = mesh(60, |_| Features::SUPPORTED);
    find_opted_out(&mut world, 100..200);
    for (step, killed) in (1..60).filter(|index| index % 3 == 1 && index % 10 != 0).enumerate() {
        world.kill(killed, 8 * SECOND);
        publish(&mut world, 200 + 2 * step..202 + 2 * step);
    }
    let published = usize::try_from(world.sequence(0).get()).unwrap();
    publish(&mut world, published..published + 300);
    world.run_for(30 * SECOND);
    for index in (10..60).step_by(10) {
        assert_eq!(numbers(&world, index), (0..published + 300).collect::<Vec<_>>(), "node {index}");
    }
    assert_eq!(world.gaps(), 0);
}

/// `World` checks that no member receives a message twice or skips one while subscribed.
#[test]
#[ignore = "slow"]
fn random_subscription_changes_cause_no_gaps() {
    for seed in 1..4_usize {
        let mut world = mesh(40, |_| Features::SUPPORTED);
        let mut takes = [false; 40];
        let mut rng = seed;
        for step in 0..600 {
            rng = rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let index = 1 + (rng >> 33) % 39;
            if step % 3 == 0 {
                takes[index] = !takes[index];
                world.subscribe_only(index, if takes[index] { &["c"] } else { &[] });
            }
            publish(&mut world, step..step + 1);
        }
        world.run_for(3 * SECOND);
        for index in (1..40).filter(|index| takes[*index]) {
            assert_eq!(numbers(&world, index).last(), Some(&599), "seed {seed}, node {index}");
        }
        assert_eq!(world.gaps(), 0, "seed {seed}");
    }
}

/// A joining node may know only members that are not subscribed to the channel whose history it requests.
#[test]
#[ignore = "slow"]
fn node_that_joins_through_an_unsubscribed_member_gets_the_complete_history() {
    let mut world = mesh(40, |_| Features::SUPPORTED);
    let set = |world: &mut World, value: &'static str| {
        let keyed = |node: &mut Node, now| {
            node.publish_keyed(now, &channel("c"), "key".into(), value.into()).unwrap();
        };
        world.with(0, keyed);
        world.run_for(SECOND);
    };
    set(&mut world, "1000");
    find_opted_out(&mut world, 100..200);
    set(&mut world, "2000");
    let expected = [(151..200).chain([2000]).collect(), vec![2000]];
    let mut wrong = Vec::new();
    for first in (1..40).filter(|index| index % 10 != 0) {
        let newcomer = world.members.len();
        world.add(&Config::default(), vec![first]);
        world.start(newcomer);
        for (wanted, expected) in [History::Last(50), History::Latest].into_iter().zip(&expected) {
            let mut token = 0;
            world.with(newcomer, |node, now| token = node.history(now, &channel("c"), wanted, 8 << 20));
            let has_it = |world: &World| world.members[newcomer].histories.contains_key(&token);
            world.run_until(10 * SECOND, "history", has_it);
            let text = |item: &PastItem| match item {
                PastItem::Message(of) => String::from_utf8_lossy(&of.payload).parse::<usize>().ok(),
                PastItem::Gap { .. } => None,
            };
            let got: Vec<usize> =
                world.members[newcomer].histories[&token].items.iter().filter_map(text).collect();
            if got != *expected {
                wrong.push((first, got.len(), got.last().copied()));
            }
            world.with(newcomer, |node, now| node.leave(now));
            world.run_for(2 * SECOND);
            world.start(newcomer);
        }
        world.with(newcomer, |node, now| node.leave(now));
        world.run_for(2 * SECOND);
    }
    assert_eq!(wrong, [], "by whom, how many, the last");
}

mod full {
    use super::*;

    #[test]
    #[ignore = "large"]
    fn channel_with_few_subscribers_needs_half_the_traffic() {
        let cost = |features: fn(usize) -> Features| {
            let mut world = mesh(100, features);
            publish(&mut world, 0..100);
            let before = world.data_bytes();
            publish(&mut world, 100..400);
            let sent = world.data_bytes() - before;
            world.run_for(3 * SECOND);
            for index in (10..100).step_by(10) {
                assert_eq!(numbers(&world, index), (0..400).collect::<Vec<_>>(), "node {index}");
            }
            assert_eq!(world.gaps(), 0);
            sent
        };
        let all = cost(|_| Features::SUPPORTED & !Features::INTEREST);
        let wanted = cost(|_| Features::SUPPORTED);
        println!("{all} bytes to everybody, {wanted} to those who take it and between them");
        assert!(wanted * 100 < all * 55, "{wanted} of {all}");
    }
}
