//! Tests of meshes with selective members, which receive only the channels that they subscribe to.

mod random;
mod standing_in;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, History, Interest, PastItem, Role};
use peerchannel_wire::ChannelPattern;

use crate::world::{World, channel};

const SECOND: Duration = Duration::from_secs(1);

fn selective() -> Config {
    let mut config = Config::default();
    config.selective = true;
    config
}

/// Starts another member, which subscribes to `channels`, and returns its index.
fn join(world: &mut World, config: &Config, bootstrap: &[usize], channels: &[&str]) -> usize {
    let index = world.members.len();
    world.add(config, bootstrap.to_vec());
    world.start(index);
    world.subscribe_only(index, channels);
    index
}

/// Returns a settled mesh of `full` ordinary members, followed by a selective one that subscribes to `quiet`.
fn mesh(full: usize) -> World {
    let mut world = World::full(full, &Config::default());
    world.run_for(SECOND);
    join(&mut world, &selective(), &[0], &["quiet"]);
    world.run_for(10 * SECOND);
    world
}

fn publish_in(world: &mut World, index: usize, name: &str, payload: impl Into<Bytes>) {
    world.with(index, |node, now| _ = node.publish(now, &channel(name), payload.into()).unwrap());
}

/// Publishes each number in channel `c`, twenty a second.
fn publish(world: &mut World, index: usize, numbers: Range<usize>) {
    for number in numbers {
        world.publish(index, &number.to_string());
        world.run_for(SECOND / 20);
    }
}

fn numbers(world: &World, index: usize) -> Vec<usize> {
    world.texts(index).iter().map(|text| text.parse().unwrap()).collect()
}

fn is_selecting(world: &World, index: usize) -> bool {
    world.members[index].node.as_ref().unwrap().stats().selecting == 1
}

#[test]
#[ignore = "slow"]
fn other_channels_cost_under_two_percent_of_their_traffic() {
    for (full, size, key) in [(3, 1000, ""), (3, 1000, "key"), (3, 400_000, ""), (30, 1000, "key")] {
        let mut world = mesh(full);
        let before = world.bytes_to[&full];
        let count = 2_000_000 / size;
        for _ in 0..count {
            world.with(1, |node, now| {
                let payload = Bytes::from(vec![7; size]);
                node.publish_keyed(now, &channel("c"), key.into(), payload.clone()).unwrap();
                node.publish_volatile(now, &channel("c"), Bytes::new(), payload.slice(..500), SECOND)
                    .unwrap();
                node.publish_local(now, &channel("c"), payload.slice(..500), 3).unwrap();
            });
            world.run_for(SECOND / 200);
        }
        publish_in(&mut world, 1, "quiet", "for you");
        world.run_for(3 * SECOND);
        let bytes = world.bytes_to[&full] - before;
        assert!(bytes < 40_000, "{bytes} bytes beside {full} members and messages of {size}");
        assert_eq!(world.texts(full), ["for you"]);
        let stats = world.node(full).stats();
        assert_eq!((stats.streams, stats.stand_ins), (1, 0));
    }
}

#[test]
fn cost_of_a_join_does_not_depend_on_other_channels() {
    let cost = |others: usize| {
        let mut world = World::full(2, &Config::default());
        world.run_for(SECOND);
        for number in 0..others {
            publish_in(&mut world, 1, &format!("devices/{number}"), "21.5");
        }
        publish_in(&mut world, 1, "news", "hello");
        world.run_for(10 * SECOND);
        let reader = join(&mut world, &selective(), &[0], &["news"]);
        let mut token = 0;
        world
            .with(reader, |node, now| token = node.history(now, &channel("news"), History::Last(1), 1 << 20));
        world.run_for(5 * SECOND);
        assert_eq!(world.members[reader].histories[&token].items.len(), 1);
        assert_eq!(world.node(reader).stats().streams, 1);
        world.bytes_to[&reader]
    };
    let (alone, beside_many) = (cost(0), cost(1000));
    assert!(beside_many < 2 * alone, "{beside_many} bytes against {alone}");
}

#[test]
fn subscription_gets_what_is_published_before_any_neighbor_knows_of_it() {
    for offline_seconds in [0, 20] {
        let mut world = mesh(3);
        publish(&mut world, 1, 0..100);
        world.run_for(5 * SECOND);
        if offline_seconds > 0 {
            world.cut.extend((0..3).flat_map(|other| [(3, other), (other, 3)]));
            world.time_out_links(3);
        }
        world.subscribe_only(3, &["c"]);
        publish(&mut world, 1, 100..110);
        world.with(1, |node, now| node.leave(now));
        world.run_for(offline_seconds * SECOND);
        world.cut.clear();
        world.run_for(20 * SECOND);
        assert_eq!(numbers(&world, 3), Vec::from_iter(100..110), "after {offline_seconds} s");
        assert_eq!(world.gaps(), 0);
    }
}

#[test]
fn subscription_that_the_node_learns_of_late_gets_what_was_published_meanwhile() {
    let mut world = mesh(3);
    publish(&mut world, 1, 0..10);
    world.run_for(5 * SECOND);
    publish(&mut world, 1, 10..30);
    let pattern = ChannelPattern::new("+").unwrap();
    world.subscribe_only(3, &[]);
    world.expect_in(3, &["c"]);
    world.with(3, |node, now| node.set_interest_since(now, Interest::Only([].into()), vec![pattern], SECOND));
    world.run_for(SECOND);
    assert_eq!(numbers(&world, 3), Vec::from_iter(10..30));
}

#[test]
fn subscribing_to_everything_while_offline_loses_nothing_of_an_open_subscription() {
    let mut world = mesh(3);
    world.subscribe_only(3, &["c"]);
    world.run_for(SECOND);
    world.cut.extend((0..3).flat_map(|other| [(3, other), (other, 3)]));
    world.time_out_links(3);
    publish(&mut world, 1, 0..20);
    world.run_for(10 * SECOND);
    world.with(3, |node, now| node.set_interest(now, Interest::Everything));
    world.run_for(10 * SECOND);
    world.subscribe_only(3, &["c"]);
    world.cut.clear();
    world.run_for(20 * SECOND);
    assert_eq!(numbers(&world, 3), Vec::from_iter(0..20));
}

#[test]
fn subscription_on_links_that_are_already_dead_gets_no_earlier_messages() {
    let mut world = mesh(3);
    world.run_for(100 * SECOND);
    publish(&mut world, 1, 0..20);
    world.run_for(100 * SECOND);
    for other in 0..3 {
        world.blackhole(3, other);
    }
    world.subscribe_only(3, &["c"]);
    world.run_for(30 * SECOND);
    publish(&mut world, 1, 20..30);
    world.detect_dead_links();
    world.run_for(30 * SECOND);
    assert_eq!(numbers(&world, 3), Vec::from_iter(20..30));
}

#[test]
fn channel_that_is_selected_again_continues_with_new_messages() {
    let mut world = mesh(3);
    for round in 0..3 {
        world.subscribe_only(3, &["c"]);
        publish(&mut world, 1, 20 * round..20 * round + 10);
        world.subscribe_only(3, &[]);
        publish(&mut world, 1, 20 * round + 10..20 * round + 20);
        world.run_for(5 * SECOND);
    }
    assert_eq!(numbers(&world, 3), (0..60).filter(|number| number % 20 < 10).collect::<Vec<_>>());
    assert_eq!(world.gaps(), 0);
}

#[test]
fn history_of_a_new_channel_joins_its_live_messages_after_the_loss_of_a_custodian() {
    let mut world = mesh(3);
    publish(&mut world, 1, 0..40);
    world.kill(0, SECOND);
    world.run_for(5 * SECOND);
    world.subscribe_only(3, &["c"]);
    let mut token = 0;
    world.with(3, |node, now| token = node.history(now, &channel("c"), History::Last(30), 1 << 20));
    world.run_for(SECOND / 50);
    publish(&mut world, 1, 40..60);
    world.run_for(2 * SECOND);
    let number = |item: &PastItem| match item {
        PastItem::Message(delivery) => String::from_utf8_lossy(&delivery.payload).parse::<usize>().unwrap(),
        PastItem::Gap { .. } => panic!("{item:?}"),
    };
    let past: Vec<_> = world.members[3].histories[&token].items.iter().map(number).collect();
    assert_eq!([past, numbers(&world, 3)].concat(), Vec::from_iter(10..60));
}

#[test]
fn publisher_sends_copies_only_to_full_members_and_subscribers_and_counts_everybody() {
    let mut world = World::full(3, &Config::default());
    for index in 3..10 {
        join(&mut world, &selective(), &[0], if index == 3 { &["c"] } else { &[] });
    }
    world.run_for(20 * SECOND);
    let before = world.data_bytes();
    // More than the windows hold, so a publisher that waited for the others would block.
    for _ in 0..400 {
        publish_in(&mut world, 0, "c", vec![7; 64 << 10]);
        world.run_for(SECOND / 100);
    }
    assert_eq!((world.data_bytes() - before) / (400 * (64 << 10)), 3);
    assert_eq!(world.members[3].delivered.len(), 400);
    let last = world.sequence(0);
    world.with(0, |node, now| _ = node.count_members_with(now, &channel("c"), last, 10 * SECOND).unwrap());
    let everybody = |event: &Event| matches!(event, Event::Reached { members: 9, of: 9, .. });
    world.run_until(SECOND, "everybody is reached", |world| world.saw(0, everybody));
}

#[test]
fn value_is_dated_after_those_that_others_have_written_since_the_first() {
    let mut world = World::new(3, &Config::default());
    world.members[1].clock_ms += 3_600_000;
    for index in 0..3 {
        world.members[index].bootstrap = vec![0];
        world.start(index);
    }
    let writer = join(&mut world, &selective(), &[0], &[]);
    world.run_for(10 * SECOND);
    for (index, value) in [(writer, "first"), (1, "from the future"), (writer, "last")] {
        world.with(index, |node, now| {
            _ = node.publish_keyed(now, &channel("c"), "key".into(), value.into()).unwrap();
        });
        world.run_for(SECOND);
    }
    let mut token = 0;
    world.with(2, |node, now| token = node.history(now, &channel("c"), History::Latest, 1 << 20));
    world.run_for(2 * SECOND);
    let items = &world.members[2].histories[&token].items;
    assert!(matches!(&items[..], [PastItem::Message(value)] if value.payload == "last"), "{items:?}");
}

#[test]
fn member_with_more_subscriptions_than_a_frame_holds_receives_everything() {
    let mut world = mesh(3);
    let names: Vec<_> = (0..300).map(|number| number.to_string()).collect();
    world.subscribe_only(3, &names.iter().map(String::as_str).collect::<Vec<_>>());
    for name in &names {
        publish_in(&mut world, 1, name, "text");
    }
    world.run_for(5 * SECOND);
    assert_eq!(world.members[3].delivered.len(), 300);
    assert!(!is_selecting(&world, 3));
}
