//! Tests of publishers that use thousands of channels, and of how a publisher frees the state of idle
//! channels.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, Priority, PublishError};
use peerchannel_wire::{ChannelName, ChannelPattern, Channels, Epoch, Features, Sequence};

use crate::grown::grown;
use crate::world::{World, channel};

const SECOND: Duration = Duration::from_secs(1);

const MANY: usize = 10_000;

fn numbered(number: usize) -> ChannelName {
    channel(&format!("device/{number}"))
}

/// Limits control lanes to 2 MB/s and lets the mesh settle.
fn settled(mut world: World) -> World {
    world.control_rate = Some(2_000_000);
    world.run_for(5 * SECOND);
    world
}

/// Starts all nodes, limits control lanes and lets the mesh settle.
fn started(mut world: World) -> World {
    for index in 0..world.members.len() {
        world.members[index].bootstrap = (0..index).collect();
        world.start(index);
    }
    settled(world)
}

fn try_publish(world: &mut World, index: usize, number: usize, size: usize) -> Result<u64, PublishError> {
    let now = world.now;
    let result = world.node(index).publish(now, &numbered(number), Bytes::from(vec![0; size]));
    world.with(index, |_, _| ());
    result.map(|published| published.sequence.get())
}

/// Publishes one message in each channel, as fast as the node accepts them.
fn publish(world: &mut World, index: usize, channels: Range<usize>, size: usize) {
    for number in channels {
        while let Err(error) = try_publish(world, index, number, size) {
            assert_eq!(error, PublishError::Busy);
            let before = world.members[index].events.len();
            world.run_until(5 * SECOND, "room to publish", |world| {
                world.members[index].events[before..].iter().rev().take(8).any(|e| *e == Event::PublishReady)
            });
        }
    }
}

fn count(world: &World, index: usize, what: impl Fn(&Event) -> bool) -> usize {
    world.members[index].events.iter().filter(|event| what(event)).count()
}

/// Waits until each of `members` has delivered exactly `messages` messages. `World` checks their order.
fn expect(world: &mut World, members: Range<usize>, messages: usize) {
    let has = |world: &World, index: usize| world.members[index].delivered.len();
    world.run_until(60 * SECOND, "all messages", |w| members.clone().all(|index| has(w, index) >= messages));
    world.run_for(2 * SECOND);
    members.for_each(|index| assert_eq!(has(world, index), messages, "node {index}"));
}

fn assert_undisturbed(world: &World) {
    for (index, member) in world.members.iter().enumerate() {
        let trouble = member.events.iter().find(|event| {
            matches!(
                event,
                Event::Gap { .. }
                    | Event::Incomplete { .. }
                    | Event::Overloaded(_)
                    | Event::Uncommitted { .. }
                    | Event::HandoffFailed(_)
            )
        });
        assert_eq!(trouble, None, "node {index}");
    }
}

fn leave(world: &mut World, index: usize) {
    world.with(index, |node, now| node.leave(now));
    world.run_for(2 * SECOND);
    assert!(world.saw(index, |event| *event == Event::Left));
}

#[test]
#[ignore = "slow"]
fn many_channels_published_offline_reach_first_neighbor() {
    let mut world = settled(World::full(1, &Config::default()));
    world.add(&Config::default(), vec![0]);
    publish(&mut world, 0, 0..MANY, 8);
    world.start(1);
    world.run_for(SECOND);
    assert_eq!(count(&world, 0, |event| matches!(event, Event::Committed { .. })), MANY);
    expect(&mut world, 1..2, MANY);
    assert_undisturbed(&world);
}

#[test]
fn publisher_can_count_receivers_in_thousands_of_channels() {
    let mut world = settled(World::line(3, false));
    publish(&mut world, 0, 0..2000, 8);
    for number in 0..2000 {
        world.with(0, |node, now| {
            node.count_members_with(now, &numbered(number), Sequence::ZERO.next(), 10 * SECOND).unwrap();
        });
    }
    world.run_for(6 * SECOND);
    assert_eq!(count(&world, 0, |event| matches!(event, Event::Reached { members: 2, of: 2, .. })), 2000);
    assert_undisturbed(&world);
}

#[test]
#[ignore = "slow"]
fn slow_member_paces_publisher_of_many_channels() {
    let mut config = Config::default().within(4 << 20);
    (config.max_message, config.held_alone_bytes) = (1 << 16, 1 << 16);
    let mut world = World::new(3, &config);
    world.cut.extend([(0, 2), (2, 0)]);
    let mut world = started(world);
    world.throttle(2, 1_000_000);
    publish(&mut world, 0, 0..2000, 4000);
    expect(&mut world, 1..3, 2000);
    assert_undisturbed(&world);
}

fn limited(channels: usize, streams: usize) -> Config {
    let mut config = Config::default();
    (config.channels_per_origin_max, config.streams_max) = (channels, streams);
    config
}

#[test]
fn publisher_continues_the_sequence_numbers_of_a_channel_evicted_for_inactivity() {
    let mut world = settled(World::full(3, &limited(4, 200)));
    world.with(0, |node, _| node.set_priority(&numbered(0), Priority::Background));
    publish(&mut world, 0, 0..100, 8);
    expect(&mut world, 1..3, 100);
    world.add(&limited(4, 200), vec![1]);
    world.start(3);
    world.run_for(5 * SECOND);

    let node = world.node(0);
    assert!(node.stats().streams <= 4);
    assert_eq!(node.last_accepted(&numbered(0)).get(), 1);
    assert_eq!(node.priority(&numbered(0)), Priority::Background);
    let all = Channels::Matching(ChannelPattern::new("device/+").unwrap());
    assert_eq!(node.positions(&all).count(), 100);
    world.with(0, |node, now| {
        node.count_members_with(now, &numbered(0), Sequence::ZERO.next(), SECOND).unwrap();
    });
    world.run_for(2 * SECOND);
    assert!(world.saw(0, |event| matches!(event, Event::Reached { members: 2, .. })));

    publish(&mut world, 0, 0..100, 8);
    expect(&mut world, 1..3, 200);
    expect(&mut world, 3..4, 100);
    assert!(world.members[3].delivered.iter().all(|delivery| delivery.sequence.get() == 2));
    assert_undisturbed(&world);
}

#[test]
fn channels_are_released_after_a_minute_without_use() {
    let mut world = settled(World::full(2, &Config::default()));
    publish(&mut world, 0, 0..10, 8);
    world.run_for(100 * SECOND);
    assert_eq!(world.node(0).stats().streams, 0);
    assert_eq!(try_publish(&mut world, 0, 3, 8), Ok(2));
    expect(&mut world, 1..2, 11);
}

#[test]
fn released_channel_restarts_in_new_epoch() {
    let mut world = settled(World::full(2, &limited(2, 64)));
    publish(&mut world, 0, 0..10, 8);
    expect(&mut world, 1..2, 10);
    world.with(0, |node, now| assert!(node.rejoin(now, Epoch::new(2).unwrap(), None)));
    world.run_for(5 * SECOND);
    assert_eq!(try_publish(&mut world, 0, 0, 8), Ok(1));
    expect(&mut world, 1..2, 11);
    assert_eq!(world.gaps(), 0);
}

#[test]
fn publisher_that_rejoins_does_not_pull_its_own_earlier_streams() {
    // The dormant streams are at most 64, so the second case is one in which some may be forgotten.
    for (config, channels) in [(limited(2, 64), 30), (limited(64, 64), 64)] {
        let mut world = settled(World::full(2, &config));
        publish(&mut world, 0, 0..channels, 8);
        expect(&mut world, 1..2, channels);
        world.with(0, |node, now| assert!(node.rejoin(now, Epoch::new(2).unwrap(), None)));
        world.run_for(60 * SECOND);
        assert_eq!(world.node(0).stats().streams, 0);
        assert!(!world.saw(0, |event| matches!(event, Event::Gap { .. } | Event::Incomplete { .. })));
    }
}

#[test]
fn channels_max_follows_the_default_limit_of_an_earlier_neighbor() {
    let mut world = World::new(3, &Config::default());
    world.features = |index| if index == 2 { !Features::MANY_STREAMS } else { Features::SUPPORTED };
    let mut world = started(world);
    assert_eq!(world.node(0).channels_max(), 32_768);
    leave(&mut world, 2);
    assert_eq!(world.node(0).channels_max(), 262_144);
}

#[test]
fn member_that_missed_many_channels_catches_up_with_a_warning() {
    let mut world = settled(World::full(3, &limited(4, 64)));
    world.cut.extend([(0, 2), (2, 0), (1, 2), (2, 1)]);
    (0..2).for_each(|index| world.break_link(index, 2));
    world.run_for(SECOND);
    publish(&mut world, 0, 0..20, 8);
    world.run_for(SECOND);
    world.cut.clear();
    expect(&mut world, 1..3, 20);
    assert!(world.saw(2, |event| matches!(event, Event::Incomplete { .. })));
    assert_eq!(world.gaps(), 0);
}

#[test]
fn channel_errors_name_the_exceeded_limit() {
    let mut world = settled(World::full(1, &limited(4, 16)));
    publish(&mut world, 0, 0..4, 8);
    let error = try_publish(&mut world, 0, 4, 8).unwrap_err();
    assert!(error.to_string().contains("channels_per_origin_max"), "{error}");
    world.add(&limited(4, 16), vec![0]);
    world.start(1);
    world.run_for(SECOND);
    publish(&mut world, 0, 4..8, 8);
    world.run_for(SECOND);
    let error = try_publish(&mut world, 0, 8, 8).unwrap_err();
    assert!(error.to_string().contains("streams_max"), "{error}");
    assert_eq!(try_publish(&mut world, 0, 0, 8), Ok(2));
    expect(&mut world, 1..2, 9);
}

#[test]
#[ignore = "slow"]
fn channel_limit_of_legacy_peer_does_not_stall_publisher() {
    let mut world = World::new(3, &Config::default());
    world.features = |index| if index == 2 { !Features::CUSTODY } else { Features::SUPPORTED };
    world.members[2].config = limited(256, 512);
    let mut world = started(world);
    let (links, began) = (world.links_made(), world.now);
    (0..3).for_each(|_| publish(&mut world, 0, 0..3000, 4000));
    assert!(world.now.since(began) < 5 * SECOND);
    expect(&mut world, 1..2, 9000);
    expect(&mut world, 2..3, 3 * 256);
    let before = world.control_bytes;
    world.run_for(60 * SECOND);
    let sent = world.control_bytes - before;
    assert!(sent < 2_000_000, "{sent} bytes of control frames");
    assert_eq!(world.links_made(), links);
}

#[test]
#[ignore = "slow"]
fn tree_carries_many_channels_with_few_duplicates() {
    let mut world = grown(14, &Config::default());
    let mut publish_slowly = |channels: Range<usize>, pause| {
        let before = world.data_bytes();
        for number in channels {
            publish(&mut world, 3, number..number + 1, 1000);
            world.run_for(pause);
        }
        world.run_for(2 * SECOND);
        world.data_bytes() - before
    };
    publish_slowly(0..20, SECOND / 4);
    let sent = publish_slowly(20..1020, SECOND / 10_000);
    assert!(sent < 2 * 13 * 1000 * 1000, "{sent} bytes");
    expect(&mut world, 4..14, 1020);
    assert_undisturbed(&world);
}

#[test]
fn origin_may_use_half_of_streams_max_by_default() {
    for (channels, allowed) in [(Config::default().channels_per_origin_max, 32), (48, 48), (64, 64)] {
        let mut world = settled(World::full(2, &limited(channels, 64)));
        publish(&mut world, 0, 0..allowed, 8);
        assert_eq!(try_publish(&mut world, 0, allowed, 8), Err(PublishError::ChannelsExhausted(allowed)));
        expect(&mut world, 1..2, allowed);
    }
}

#[test]
fn publisher_at_its_channel_limit_emits_publish_ready_after_a_peer_joins() {
    let mut world = settled(World::full(1, &limited(4, 16)));
    publish(&mut world, 0, 0..4, 8);
    assert_eq!(try_publish(&mut world, 0, 4, 8), Err(PublishError::TooManyChannels(4)));
    world.add(&limited(4, 16), vec![0]);
    world.start(1);
    world.run_for(SECOND);
    assert!(world.saw(0, |event| *event == Event::PublishReady));
}

/// Returns three unstarted members. The last one emulates release 0.1.0, and tracks at most `channels`
/// channels per origin.
fn with_legacy_member(config: &Config, channels: usize) -> World {
    let mut world = World::new(3, config);
    world.features = |index| if index == 2 { !Features::CUSTODY } else { Features::SUPPORTED };
    world.members[2].config = limited(channels, 2 * channels);
    world
}

#[test]
fn publish_beyond_the_channel_limit_of_a_legacy_peer_fails_at_once() {
    for (config, channels) in [(Config::default(), 256), (limited(300, 16_384), 300)] {
        let mut world = started(with_legacy_member(&config, channels));
        leave(&mut world, 1);
        publish(&mut world, 0, 0..channels, 8);
        assert_eq!(try_publish(&mut world, 0, channels, 8), Err(PublishError::TooManyChannels(channels)));
        publish(&mut world, 0, 0..channels, 8);
        expect(&mut world, 2..3, 2 * channels);
    }
}

#[test]
fn channel_refused_by_legacy_peer_blocks_no_other() {
    let mut world = started(with_legacy_member(&Config::default(), 256));
    publish(&mut world, 0, 0..300, 8);
    // The channels are released.
    world.run_for(100 * SECOND);
    world.kill(1, SECOND);
    while try_publish(&mut world, 0, 299, 30_000).is_ok() {}
    world.run_for(5 * SECOND);
    (0..2).for_each(|_| publish(&mut world, 0, 0..256, 30_000));
    assert_eq!(try_publish(&mut world, 0, 298, 8), Err(PublishError::TooManyChannels(300)));
    expect(&mut world, 2..3, 3 * 256);
}

#[test]
fn legacy_member_with_raised_limit_recovers_all_channels() {
    let mut world = started(with_legacy_member(&Config::default(), 4000));
    world.cut.extend([(0, 2), (2, 0), (1, 2), (2, 1)]);
    (0..2).for_each(|index| world.break_link(index, 2));
    world.run_for(SECOND);
    publish(&mut world, 0, 0..3000, 8);
    world.run_for(SECOND);
    world.cut.clear();
    expect(&mut world, 1..3, 3000);
}

#[test]
fn time_to_count_receivers_does_not_grow_with_channel_count() {
    let time = |channels| {
        let mut world = settled(World::full(2, &Config::default()));
        publish(&mut world, 0, 0..channels, 8);
        world.run_for(SECOND);
        let began = world.now;
        for answers in 1..=20 {
            let sequence = Sequence::new(try_publish(&mut world, 0, 0, 8).unwrap()).unwrap();
            world.with(0, |node, now| _ = node.count_members_with(now, &numbered(0), sequence, SECOND));
            let answered = |w: &World| count(w, 0, |event| matches!(event, Event::Reached { .. })) == answers;
            world.run_until(SECOND, "the answer", answered);
            world.run_for(SECOND / 1000);
        }
        world.now.since(began)
    };
    assert_eq!(time(100), time(1));
}

mod full {
    use super::*;

    #[test]
    #[ignore = "large"]
    fn partitioned_member_recovers_all_channels_over_slow_link() {
        let mut world = settled(World::full(3, &Config::default()));
        world.cut.extend([(0, 2), (2, 0), (1, 2), (2, 1)]);
        (0..2).for_each(|index| world.break_link(index, 2));
        world.run_for(SECOND);
        publish(&mut world, 0, 0..MANY, 200);
        expect(&mut world, 1..2, MANY);
        world.throttle(2, 80_000);
        let before = world.data_bytes();
        world.cut.clear();
        world.run_for(10 * SECOND);
        expect(&mut world, 2..3, MANY);
        let sent = world.data_bytes() - before;
        assert!(sent < 1000 * MANY as u64, "{sent} bytes");
        assert_undisturbed(&world);
    }

    #[test]
    #[ignore = "large"]
    fn three_publishers_can_use_ten_thousand_channels_each() {
        let mut world = settled(World::full(3, &Config::default()));
        let links = world.links_made();
        (0..3).for_each(|index| publish(&mut world, index, 0..MANY, 8));
        expect(&mut world, 0..3, 2 * MANY);
        world.run_for(10 * SECOND);
        assert_eq!(world.links_made(), links);
        leave(&mut world, 0);
        assert_undisturbed(&world);
    }

    #[test]
    #[ignore = "large"]
    fn ten_thousand_channels_reach_a_line_and_a_late_joiner() {
        let mut world = settled(World::line(3, false));
        let links = world.links_made();
        publish(&mut world, 0, 0..MANY, 8);
        expect(&mut world, 1..3, MANY);
        assert_eq!(count(&world, 0, |event| matches!(event, Event::Committed { .. })), MANY);
        assert_eq!(world.links_made(), links);

        world.add(&Config::default(), vec![2]);
        world.cut.extend([(0, 3), (3, 0), (1, 3), (3, 1)]);
        world.start(3);
        world.run_for(5 * SECOND);
        // Two rounds exceed the publish windows.
        publish(&mut world, 0, 0..MANY, 1000);
        publish(&mut world, 0, 0..MANY, 1000);
        expect(&mut world, 1..3, 3 * MANY);
        expect(&mut world, 3..4, 2 * MANY);
        assert_eq!(world.links_made(), links + 1);
        assert_undisturbed(&world);
    }

    #[test]
    #[ignore = "large"]
    fn custodian_hands_off_ten_thousand_streams() {
        let mut world = World::new(3, &Config::default());
        world.distance.extend([(1, 2), (2, 1)].map(|pair| (pair, SECOND / 20)));
        let mut world = started(world);
        publish(&mut world, 0, 0..MANY, 8);
        leave(&mut world, 0);
        expect(&mut world, 1..3, MANY);
        leave(&mut world, 1);
        assert_undisturbed(&world);
    }
}
