//! Tests that a node's state follows the load, and not the number of publishers and messages that it has ever seen.

use std::time::Duration;

use peerchannel_mesh::{Config, Event, IncompleteReason, Node};
use peerchannel_wire::{Channels, Features, Sequence};

use crate::world::{World, channel};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Returns a configuration that remembers 1,024 ended runs, and keeps 256 KiB of expendable messages.
fn small() -> Config {
    let mut config = Config::default();
    config.max_message = 4096;
    config.within(8 << 20)
}

fn mesh(count: usize, config: &Config) -> World {
    let mut world = World::full(count, config);
    world.run_for(3 * SECOND);
    world
}

/// Starts a member, which publishes one message and leaves.
fn call(world: &mut World, index: usize, text: &str) {
    world.start(index);
    world.run_for(SECOND);
    world.publish(index, text);
    world.run_for(SECOND);
    world.with(index, Node::leave);
    world.run_for(3 * SECOND);
}

/// Publishes 200 messages of 4 kB, each under `key`.
fn fill(world: &mut World, index: usize, name: &str, key: &'static str) {
    for _ in 0..200 {
        world.with(index, |node, now| {
            let payload = vec![1; 4000].into();
            let published = if key.is_empty() {
                node.publish(now, &channel(name), payload)
            } else {
                node.publish_keyed(now, &channel(name), key.into(), payload)
            };
            published.unwrap();
        });
        world.run_for(SECOND / 10);
    }
}

/// Returns the number of a channel's messages that a member retains.
fn retained(world: &mut World, index: usize, name: &str) -> u64 {
    let channels = Channels::One(channel(name));
    let listed: Vec<_> = world.node(index).retention().streams(&channels, None).collect();
    listed.iter().flat_map(|it| it.held.ranges()).map(|(first, last)| last.get() - first.get() + 1).sum()
}

#[test]
fn only_the_newest_runs_are_remembered_and_a_member_that_missed_the_others_is_told() {
    let mut world = mesh(2, &small());
    world.with(1, Node::suspend);
    world.add(&small(), vec![0]);
    for number in 0..1400 {
        call(&mut world, 2, &number.to_string());
        assert!(world.node(0).stats().streams < 300, "after {number} calls");
    }
    world.run_for(2 * HOUR);
    assert_eq!(retained(&mut world, 0, "c"), 1024);
    assert!(world.node(0).stats().retained_bytes > 1024 * 1024, "ended streams count against the budget");

    world.with(1, Node::resume);
    world.run_for(200 * SECOND);
    assert_eq!(world.texts(1), Vec::from_iter((376..1400).map(|number| number.to_string())));
    let report = Event::Incomplete { channel: None, reason: IncompleteReason::LongAbsence };
    assert!(world.saw(1, |event| *event == report));
}

#[test]
fn member_does_not_get_the_runs_that_it_has_forgotten_again_from_one_that_catches_up() {
    // The second size is sent in chunks.
    for size in [1, 300 << 10] {
        let mut forgetful = Config::default();
        forgetful.streams_max = 16;
        let mut world = World::new(2, &Config::default());
        world.features = |_| !Features::SWARM;
        world.members[1].bootstrap = vec![0];
        world.add(&forgetful, vec![0, 1]);
        (0..3).for_each(|index| world.start(index));
        world.run_for(8 * SECOND);
        world.with(1, Node::suspend);
        for index in 3..30 {
            world.add(&Config::default(), vec![0]);
            call(&mut world, index, &"x".repeat(size));
            world.run_for(HOUR + HOUR / 10);
        }
        world.with(1, Node::resume);
        world.run_for(200 * SECOND);
        for index in 1..=2 {
            assert_eq!(world.texts(index).len(), 27, "member {index}, {size} bytes");
        }
    }
}

#[test]
fn member_reports_a_run_from_a_partition_that_is_as_old_as_those_that_it_has_forgotten() {
    let mut config = Config::default();
    config.streams_max = 16;
    let mut world = mesh(2, &config);
    for index in (0..28).filter(|index| !matches!(index, 1 | 2)) {
        world.cut.extend([(index, 1), (1, index), (index, 2), (2, index)]);
    }
    world.blackhole(0, 1);
    world.detect_dead_links();
    world.run_for(60 * SECOND);
    world.add(&config, vec![1]);
    call(&mut world, 2, "from the other side");
    for index in 3..28 {
        world.add(&config, vec![0]);
        call(&mut world, index, "here");
        world.run_for(HOUR / 6);
    }
    world.run_for(2 * HOUR);
    let report = Event::Incomplete { channel: None, reason: IncompleteReason::LongAbsence };
    assert!(!world.saw(0, |event| *event == report));

    world.cut.clear();
    world.run_until(2 * HOUR, "a link", |world| world.linked(0, 1));
    world.run_for(200 * SECOND);
    assert_eq!(world.texts(0), ["here"; 25]);
    assert!(world.saw(0, |event| *event == report));
}

#[test]
fn messages_that_are_repaired_after_an_outage_are_not_dated_by_their_late_arrival() {
    let mut world = mesh(2, &Config::default());
    world.with(1, Node::suspend);
    world.publish(0, "from a member");
    world.add(&Config::default(), vec![0]);
    call(&mut world, 2, "from a call");
    world.run_for(HOUR);
    world.with(1, Node::resume);
    world.run_for(60 * SECOND);
    let retention = world.node(1).retention();
    let lags = retention.streams(&Channels::All, None).map(|listed| retention.lag_ms(&listed.stream));
    assert_eq!(Vec::from_iter(lags), [0, 0]);
}

#[test]
fn custodian_hands_off_the_streams_that_have_left_the_table_early() {
    let mut world = mesh(2, &small());
    world.with(1, Node::suspend);
    world.add(&small(), vec![0]);
    for number in 0..300 {
        call(&mut world, 2, &number.to_string());
    }
    world.run_for(200 * SECOND);
    world.with(1, Node::resume);
    world.run_until(SECOND, "a link", |world| world.linked(0, 1));
    world.with(0, Node::leave);
    world.run_for(100 * SECOND);
    assert_eq!(retained(&mut world, 1, "c"), 300);
}

#[test]
fn returning_member_gets_a_new_stream_whose_epoch_is_older_than_the_forgotten_ones() {
    let mut config = Config::default();
    config.streams_max = 16;
    let mut world = mesh(2, &config);
    for index in 2..24 {
        world.add(&config, vec![1]);
        if index == 23 {
            world.with(0, Node::suspend);
        }
        call(&mut world, index, &index.to_string());
        world.run_for(HOUR + HOUR / 10);
    }
    world.with(0, Node::resume);
    world.run_for(40 * SECOND);
    assert_eq!(world.texts(0), Vec::from_iter((2..24).map(|index| index.to_string())));
}

#[test]
#[ignore = "slow"]
fn member_whose_first_link_after_an_absence_ends_at_once_gets_the_dormant_streams_later() {
    #[derive(Debug, Clone, Copy)]
    enum End {
        Break,
        Timeout,
        Suspension,
        SuspensionOfADeadLink,
    }
    for end in [End::Break, End::Timeout, End::Suspension, End::SuspensionOfADeadLink] {
        for delay_ms in [0, 6, 9, 12, 30] {
            let mut world = mesh(2, &Config::default());
            world.with(1, Node::suspend);
            world.add(&Config::default(), vec![0]);
            world.run_for(60 * SECOND);
            call(&mut world, 2, "missed");
            world.run_for(5 * HOUR);

            world.with(1, Node::resume);
            world.run_until(SECOND, "a link", |world| world.neighbors(1) == 1);
            world.run_for(Duration::from_millis(delay_ms));
            match end {
                End::Break => world.break_link(0, 1),
                End::Timeout => {
                    world.blackhole(0, 1);
                    world.run_for(10 * SECOND);
                    world.detect_dead_links();
                }
                End::Suspension => {
                    world.with(1, Node::suspend);
                    world.run_for(200 * SECOND);
                    world.with(1, Node::resume);
                }
                End::SuspensionOfADeadLink => {
                    world.blackhole(0, 1);
                    world.run_for(SECOND);
                    world.with(1, Node::suspend);
                    world.detect_dead_links();
                    world.run_for(200 * SECOND);
                    world.with(1, Node::resume);
                }
            }
            world.run_for(200 * SECOND);
            assert_eq!(world.texts(1), ["missed"], "{end:?} after {delay_ms} ms");
        }
    }
}

/// Returns a mesh whose member 1 is suspended, has missed a call, and can only reach member 3, which joined after that.
fn sleeper_behind_a_newer_gateway() -> World {
    let config = &Config::default();
    let mut world = mesh(2, config);
    world.with(1, Node::suspend);
    world.add(config, vec![0]);
    world.run_for(60 * SECOND);
    call(&mut world, 2, "missed");
    world.run_for(2 * HOUR);
    world.add(config, vec![0]);
    world.distance.extend([((0, 3), SECOND / 20), ((3, 0), SECOND / 20)]);
    world.cut.extend([(0, 1), (1, 0)]);
    world.members[1].bootstrap = vec![3];
    world.start(3);
    world.run_for(100 * SECOND);
    world
}

#[test]
fn member_whose_link_to_a_newer_gateway_breaks_at_once_gets_the_dormant_streams_elsewhere() {
    for awake_ms in [0, 30, 90, 150, 1000] {
        let mut world = sleeper_behind_a_newer_gateway();
        world.with(1, Node::resume);
        world.run_until(20 * SECOND, "a link", |world| world.neighbors(1) == 1);
        world.run_for(Duration::from_millis(awake_ms));
        world.break_link(1, 3);
        world.with(1, Node::suspend);
        world.run_for(200 * SECOND);
        world.cut = [(1, 3), (3, 1)].into();
        world.members[1].bootstrap = vec![0];
        world.with(1, Node::resume);
        world.run_for(100 * SECOND);
        assert_eq!(world.texts(1), ["missed"], "awake for {awake_ms} ms");
    }
}

/// Returns a mesh whose member 1 is suspended, and has missed more calls than member 0 remembers.
fn sleeper_that_has_missed_forgotten_calls() -> World {
    let mut config = Config::default();
    config.streams_max = 16;
    let mut world = mesh(2, &config);
    world.with(1, Node::suspend);
    for index in 2..24 {
        world.add(&config, vec![0]);
        call(&mut world, index, "missed");
        world.run_for(HOUR + HOUR / 10);
    }
    world
}

#[test]
fn newer_gateway_tells_a_member_that_an_older_one_has_forgotten_what_it_missed() {
    let mut world = sleeper_that_has_missed_forgotten_calls();
    world.add(&Config::default(), vec![0]);
    world.cut.extend([(0, 1), (1, 0)]);
    world.members[1].bootstrap = vec![24];
    world.start(24);
    world.run_for(100 * SECOND);

    world.with(1, Node::resume);
    world.run_for(100 * SECOND);
    assert!((1..22).contains(&world.texts(1).len()), "{:?}", world.texts(1));
    let report = Event::Incomplete { channel: None, reason: IncompleteReason::LongAbsence };
    assert!(world.saw(1, |event| *event == report));
}

#[test]
fn newer_gateway_ends_an_absence_once_the_older_member_has_answered_or_is_gone() {
    for is_gone in [false, true] {
        let mut world = sleeper_behind_a_newer_gateway();
        if is_gone {
            world.kill(0, SECOND);
            world.run_for(100 * SECOND);
        }
        for _ in 0..2 {
            world.with(1, Node::resume);
            world.run_until(20 * SECOND, "a link", |world| world.neighbors(1) == 1);
            world.run_for(2 * SECOND);
            world.with(1, Node::suspend);
            world.run_for(200 * SECOND);
        }
        let claimed = world.claimed_absence[&1];
        assert!(claimed < HOUR, "it still claims {claimed:?}; gone: {is_gone}");
    }
}

#[test]
fn members_that_first_meet_only_each_other_after_an_absence_get_the_dormant_streams_later() {
    for awake in [2 * SECOND, 200 * SECOND, 2 * HOUR] {
        let mut world = mesh(4, &Config::default());
        world.run_for(100 * SECOND);
        (1..3).for_each(|index| world.with(index, Node::suspend));
        world.add(&Config::default(), vec![0]);
        world.run_for(60 * SECOND);
        call(&mut world, 4, "missed");
        world.run_for(5 * HOUR);

        for (here, there) in [(1, 0), (1, 3), (2, 0), (2, 3)] {
            world.cut.extend([(here, there), (there, here)]);
        }
        (1..3).for_each(|index| world.with(index, Node::resume));
        world.run_until(100 * SECOND, "a link", |world| world.linked(1, 2));
        world.run_for(awake);
        (1..3).for_each(|index| world.with(index, Node::suspend));
        world.run_for(200 * SECOND);

        world.cut.clear();
        world.with(1, Node::resume);
        world.run_for(200 * SECOND);
        assert_eq!(world.texts(1), ["missed"], "awake for {awake:?}");
    }
}

#[test]
fn member_claims_only_its_last_absence_towards_a_gateway_that_is_alone_meanwhile() {
    let mut world = mesh(2, &Config::default());
    world.run_for(100 * SECOND);
    for _ in 0..3 {
        world.with(1, Node::suspend);
        world.run_for(HOUR);
        world.with(1, Node::resume);
        world.run_for(5 * SECOND);
        let claimed = [0, 1].map(|index| world.claimed_absence[&index]);
        assert!(claimed.iter().all(|age| (HOUR..HOUR + 30 * SECOND).contains(age)), "{claimed:?}");
    }
}

#[test]
#[ignore = "slow"]
fn partition_whose_first_link_breaks_at_once_loses_no_dormant_stream() {
    for delay_ms in [0, 6, 9, 12, 30] {
        let mut world = mesh(4, &Config::default());
        for (here, there) in [(0, 2), (0, 3), (0, 4), (1, 2), (1, 3), (1, 4)] {
            world.cut.extend([(here, there), (there, here)]);
            world.blackhole(here, there);
        }
        world.detect_dead_links();
        world.run_for(60 * SECOND);
        world.add(&Config::default(), vec![2]);
        call(&mut world, 4, "from the other side");
        world.run_for(2 * HOUR);

        // Only one pair can link.
        world.cut.retain(|pair| !matches!(pair, (0, 2) | (2, 0)));
        world.run_until(2 * HOUR, "a link", |world| world.linked(0, 2));
        world.run_for(Duration::from_millis(delay_ms));
        world.break_link(0, 2);
        world.run_for(HOUR);
        assert_eq!(world.texts(0), ["from the other side"], "after {delay_ms} ms");
    }
}

#[test]
fn member_that_wakes_only_briefly_reports_an_absence_once() {
    let mut world = sleeper_that_has_missed_forgotten_calls();
    for wake in 0..4 {
        world.with(1, Node::resume);
        world.run_until(SECOND, "a link", |world| world.neighbors(1) == 1);
        world.run_for(SECOND / 10);
        if wake % 2 == 0 {
            world.break_link(0, 1);
        }
        world.with(1, Node::suspend);
        world.run_for(200 * SECOND);
    }
    let report = Event::Incomplete { channel: None, reason: IncompleteReason::LongAbsence };
    assert_eq!(world.members[1].events.iter().filter(|event| **event == report).count(), 1);
}

#[test]
fn returning_member_of_the_first_release_gets_the_streams_that_have_left_the_table_early() {
    let mut world = World::new(3, &small());
    world.features = |index| if index == 1 { !Features::CUSTODY } else { Features::SUPPORTED };
    world.members[1].bootstrap = vec![0];
    world.members[2].bootstrap = vec![0];
    world.start(0);
    world.start(1);
    world.run_for(3 * SECOND);
    world.with(1, Node::suspend);
    for number in 0..300 {
        call(&mut world, 2, &number.to_string());
    }
    world.run_for(200 * SECOND);
    assert!(world.node(0).stats().streams < 100);
    world.with(1, Node::resume);
    world.run_for(100 * SECOND);
    assert_eq!(world.texts(1).len(), 300);
}

#[test]
fn archive_drops_old_messages_from_memory_only_once_they_are_on_disk() {
    let mut world = mesh(3, &small());
    world.with(0, |node, now| {
        node.confirm_when_synced(vec![Channels::One(channel("c"))]);
        node.set_archive(now);
    });
    fill(&mut world, 1, "c", "");
    fill(&mut world, 1, "other", "");
    assert!(!world.node(0).take_retained().is_empty());
    world.with(0, |node, now| node.note_synced(now, |_| Sequence::new(50)));
    world.run_for(HOUR / 2);
    assert_eq!(retained(&mut world, 0, "c"), 200);
    world.run_for(3 * HOUR);
    assert_eq!(retained(&mut world, 0, "c"), 150);

    world.with(0, |node, now| node.note_synced(now, |_| None));
    world.run_for(3 * HOUR);
    assert_eq!([retained(&mut world, 0, "c"), retained(&mut world, 0, "other")], [0, 200]);
    assert_eq!(retained(&mut world, 2, "c"), 200);
}

#[test]
fn standalone_archive_keeps_only_its_recent_messages_after_an_hour_without_a_neighbor() {
    let mut config = small();
    config.standalone = true;
    let mut world = mesh(2, &config);
    world.with(0, |node, now| {
        node.confirm_when_synced(vec![Channels::One(channel("c"))]);
        node.set_archive(now);
    });
    let fill_and_sync = |world: &mut World| {
        fill(world, 0, "c", "");
        assert!(retained(world, 0, "c") >= 200);
        assert!(!world.node(0).take_retained().is_empty());
        world.with(0, |node, now| node.note_synced(now, |_| None));
        retained(world, 0, "c")
    };
    world.with(1, Node::leave);
    world.run_for(HOUR / 2);
    assert_eq!(fill_and_sync(&mut world), 200);
    world.run_for(HOUR);
    assert!((1..20).contains(&fill_and_sync(&mut world)));
}

#[test]
fn isolated_archive_keeps_the_messages_whose_sync_is_deferred() {
    let mut config = small();
    config.standalone = true;
    let mut world = mesh(1, &config);
    world.with(0, |node, now| {
        node.confirm_when_synced(vec![Channels::One(channel("c"))]);
        node.set_archive(now);
    });
    fill(&mut world, 0, "c", "");
    let deferred = [(world.node(0).take_retained()[0].stream.clone(), Sequence::ZERO.plus(50))];
    world.with(0, |node, now| node.note_synced_or_deferred(now, |_| None, &deferred));
    assert!(retained(&mut world, 0, "c") >= 150);

    fill(&mut world, 0, "c", "");
    assert!(!world.node(0).take_retained().is_empty());
    world.with(0, |node, now| node.note_synced(now, |_| None));
    assert!(retained(&mut world, 0, "c") < 20);
}

#[test]
fn members_keep_only_the_latest_of_a_groups_old_checkpoints() {
    let mut world = mesh(2, &small());
    fill(&mut world, 1, "$groups/g", "progress");
    fill(&mut world, 1, "jobs", "customer");
    world.run_for(3 * HOUR);
    for index in 0..2 {
        assert_eq!([retained(&mut world, index, "$groups/g"), retained(&mut world, index, "jobs")], [1, 200]);
    }
}
