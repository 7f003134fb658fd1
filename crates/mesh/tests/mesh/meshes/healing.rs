//! Tests of partition healing, in which groups of nodes that declared each other failed merge into one mesh
//! again.

use std::time::Duration;

use peerchannel_mesh::{Config, Delivery, Event, Input};
use peerchannel_wire::{ControlFrame, Features, Member, MemberStatus};

use crate::grown::{complete, failures, grow, grown, statuses};
use crate::world::{World, node_id};

const SECOND: Duration = Duration::from_secs(1);

/// Drops all traffic between nodes on different sides. The dead links are detected after 7 s.
fn partition(world: &mut World, side: impl Fn(usize) -> usize) {
    let count = world.members.len();
    for a in 0..count {
        for b in 0..count {
            if side(a) != side(b) {
                world.cut.insert((a, b));
                world.blackhole(a, b);
            }
        }
    }
    world.run_for(7 * SECOND);
    world.detect_dead_links();
}

#[test]
#[ignore = "slow"]
fn partition_heals_within_thirty_seconds() {
    for (minutes, parts) in [(1, 2), (10, 5)] {
        let mut world = grown(30, &Config::default());
        assert!(complete(&world));
        partition(&mut world, |i| i % parts);
        world.run_for(50 * SECOND);
        let each = 30 / parts;
        let alive = |world: &World, index| {
            statuses(world, index).iter().filter(|(s, _)| *s == MemberStatus::Alive).count()
        };
        for index in 0..30 {
            let alive = alive(&world, index);
            // Members to which no node on this side had a link are detected only later, by audits.
            assert!((each..each + 5).contains(&alive), "node {index} knows {alive} in {parts} parts");
        }
        world.run_until(70 * SECOND, "no ghosts", |w| (0..30).all(|i| alive(w, i) == each));
        world.run_for(SECOND * 60 * minutes);
        let before = failures(&world, |_| true);
        world.cut.clear();
        world.run_until(30 * SECOND, "healed", complete);
        world.run_for(60 * SECOND);
        assert!(complete(&world));
        assert_eq!(failures(&world, |_| true), before, "nobody is called failed for it ({minutes} min)");
        let merges: u64 =
            world.members.iter().map(|m| m.node.as_ref().unwrap().stats().reservoir_merges).sum();
        assert!(merges > 0);
    }
}

/// Returns the number of messages that a node delivered or reported in gaps, over all streams.
fn accounted_for(world: &World, index: usize) -> u64 {
    let member = &world.members[index];
    let gaps = member.events.iter().map(|event| match event {
        Event::Gap { first, last, .. } => last.get() - first.get() + 1,
        _ => 0,
    });
    member.delivered.len() as u64 + gaps.sum::<u64>()
}

#[test]
fn evicted_messages_become_gaps_soon_after_healing() {
    let mut config = Config::default();
    (config.retention_bytes, config.max_message) = (65_536, 16_000);
    (config.publish_window_bytes, config.held_alone_bytes) = (32_768, 32_768);
    let mut world = grown(12, &config);
    partition(&mut world, |i| i % 2);
    // Each side publishes several times the retention limit.
    let (rounds, text) = (20, "x".repeat(8000));
    for _ in 0..rounds {
        for index in 0..12 {
            world.publish(index, &text);
        }
        world.run_for(SECOND);
    }
    world.cut.clear();
    world.run_until(30 * SECOND, "healed", complete);
    for index in 0..12 {
        world.publish(index, "after");
    }
    // This took 14 to 16 s in ten runs with slightly different partition times.
    world
        .run_until(20 * SECOND, "told of all", |w| (0..12).all(|i| accounted_for(w, i) >= 11 * (rounds + 1)));
    for index in 0..12 {
        assert_eq!(accounted_for(&world, index), 11 * (rounds + 1), "each once, as a message or in a gap");
        let timed_out =
            |e: &Event| matches!(e, Event::Gap { reason: peerchannel_mesh::GapReason::TimedOut, .. });
        assert!(!world.saw(index, timed_out), "those who have it no more say so");
    }
}

/// A node soon omits the streams of departed publishers from its digests, because each node expires those
/// streams at a different time. The messages of those streams must still reach the other side of a partition
/// when the partition heals.
#[test]
fn messages_of_departed_publisher_cross_healed_partition() {
    for (minutes, certified) in [(1, false), (3, false), (25, false), (3, true), (25, true)] {
        let mut world = World::new(12, &Config::default());
        world.certified = certified;
        let mut world = grow(world);
        world.publish(3, "before");
        partition(&mut world, |i| i % 2);
        world.add(&Config::default(), vec![1, 5]);
        (0..12).step_by(2).for_each(|other| world.cut.extend([(12, other), (other, 12)]));
        world.start(12);
        world.run_for(10 * SECOND);
        for index in [3, 12] {
            world.publish(index, "said meanwhile");
            world.run_for(SECOND);
            world.with(index, |node, now| node.leave(now));
        }
        world.run_for(60 * minutes * SECOND);
        world.cut.clear();
        let times_received =
            |w: &World, i: usize| w.texts(i).iter().filter(|t| *t == "said meanwhile").count();
        let rest = || (0..12).filter(|i| *i != 3);
        if certified && minutes > 10 {
            // No node has the certificates of the departed members any more.
            world.run_for(60 * SECOND);
            let dropped =
                |i: usize| world.members[i].node.as_ref().map_or(0, |node| node.stats().unhelpful_dropped);
            assert_eq!(rest().map(dropped).sum::<u64>(), 0, "nobody is asked for what cannot be verified");
            for index in rest() {
                let report = world.saw(index, |event| matches!(event, Event::Incomplete { .. }));
                assert_eq!(
                    report,
                    times_received(&world, index) == 0,
                    "node {index} is told if it missed them"
                );
            }
            assert_eq!(world.gaps(), 0);
            continue;
        }
        world.run_until(60 * SECOND, "said to all", |w| rest().all(|i| times_received(w, i) == 2));
        world.run_for(30 * SECOND);
        assert!(rest().all(|i| times_received(&world, i) == 2), "once, after {minutes} min");
        assert_eq!(world.gaps(), 0);
    }
}

/// A message that was published before a node joined is never delivered to it as a live message. That holds
/// whichever peer reconnects to the node after a partition.
#[test]
fn healing_does_not_deliver_messages_from_before_join() {
    let mut world = grown(12, &Config::default());
    world.publish(3, "long ago");
    world.run_for(SECOND);
    world.with(3, |node, now| node.leave(now));
    world.run_for(600 * SECOND);
    partition(&mut world, |i| i % 2);
    world.add(&Config::default(), vec![2, 4]);
    (1..12).step_by(2).for_each(|other| world.cut.extend([(12, other), (other, 12)]));
    world.start(12);
    world.run_for(120 * SECOND);
    world.cut.clear();
    world.run_for(60 * SECOND);
    world.run_for(60 * SECOND);
    assert_eq!(world.texts(12), [""; 0]);
}

#[test]
fn streams_of_departed_members_expire_after_an_hour() {
    let mut world = grown(12, &Config::default());
    world.publish(3, "farewell");
    world.run_for(SECOND);
    world.with(3, |node, now| node.leave(now));
    world.run_for(55 * 60 * SECOND);
    assert_eq!(world.node(1).stats().streams, 1);
    world.run_for(6 * 60 * SECOND);
    assert_eq!(world.node(1).stats().streams, 0);
}

/// A node has been isolated for a long time: its former neighbors are dead, its resolver returns nothing, and
/// its dials keep failing.
#[test]
#[ignore = "slow"]
fn long_isolated_node_rejoins_through_known_members() {
    let mut world = World::new(30, &Config::default());
    world.cut.extend((0..30).map(|other| (other, 5)));
    for index in 0..30 {
        world.members[index].bootstrap =
            if index == 0 { vec![] } else { vec![0, if index == 6 { 4 } else { index - 1 }] };
        world.start(index);
        world.run_for(SECOND / 10);
    }
    world.run_for(60 * SECOND);
    let near: Vec<usize> = (0..30).filter(|other| world.linked(5, *other)).collect();
    world.members[5].bootstrap = vec![];
    for other in 0..30 {
        world.cut.insert((5, other));
        world.blackhole(5, other);
    }
    world.run_for(7 * SECOND);
    world.detect_dead_links();
    for other in near {
        world.kill(other, 7 * SECOND);
    }
    world.run_for(3600 * SECOND);
    world.cut.retain(|(from, _)| *from != 5);
    world.run_until(60 * SECOND, "back", |w| w.neighbors(5) > 0);
}

#[test]
fn two_node_mesh_heals_after_long_partition() {
    let mut world = grown(2, &Config::default());
    partition(&mut world, |i| i);
    world.run_for(600 * SECOND);
    world.cut.clear();
    world.run_until(30 * SECOND, "healed", complete);
}

/// Any member can report that another member has left. If the sides of a partition believed such reports,
/// they would never reconnect.
#[test]
#[ignore = "slow"]
fn partition_heals_despite_false_reports_that_members_have_left() {
    let mut world = grown(40, &Config::default());
    for member in &mut world.members {
        member.bootstrap = vec![];
    }
    partition(&mut world, |i| i % 2);
    world.run_for(120 * SECOND);
    for lied_to in [0, 1] {
        let attacker = (2..40).find(|i| world.linked(lied_to, *i)).unwrap();
        let link = world.link(lied_to, attacker);
        for other in (1 - lied_to..40).step_by(2) {
            let report = Member { status: MemberStatus::Left, record: world.record(other) };
            world.input(lied_to, Input::Control { link, frame: ControlFrame::Members(vec![report]) });
        }
    }
    world.run_for(10 * SECOND);
    assert_eq!(statuses(&world, 2).iter().filter(|(s, _)| *s == MemberStatus::Left).count(), 20);
    world.cut.clear();
    world.run_until(60 * SECOND, "one mesh again", complete);
}

#[test]
fn partition_heals_when_half_of_the_nodes_are_legacy() {
    let mut world = World::new(20, &Config::default());
    world.features = |index| if index % 2 == 0 { Features::SUPPORTED } else { Features::NONE };
    for index in 0..20 {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0, index - 1] };
        world.start(index);
    }
    world.run_for(30 * SECOND);
    assert!(complete(&world));
    world.kill(3, 7 * SECOND);
    world.run_for(20 * SECOND);
    assert!(complete(&world));
    assert_eq!(failures(&world, |i| i != 3), 0);
    partition(&mut world, |i| usize::from(i >= 10));
    world.run_for(60 * SECOND);
    world.cut.clear();
    world.run_until(60 * SECOND, "healed", complete);
}

/// Failure reports are unsigned, so forged ones must not make every node suspect a partition and dial for
/// half an hour.
#[test]
fn false_failure_reports_cause_no_storm_of_liveness_checks() {
    let mut world = grown(30, &Config::default());
    world.run_for(300 * SECOND);
    let audits = |w: &World| w.members.iter().map(|m| m.node.as_ref().unwrap().stats().audits).sum::<u64>();
    let attacker = (1..30).find(|i| world.linked(0, *i)).unwrap();
    let link = world.link(0, attacker);
    let report: Vec<Member> = (0..30)
        .filter(|i| *i != 0 && *i != attacker && !world.linked(0, *i))
        .map(|i| Member { status: MemberStatus::Failed, record: world.record(i) })
        .collect();
    assert!(report.len() >= 10, "{}", report.len());
    world.input(0, Input::Control { link, frame: ControlFrame::Members(report) });
    world.run_for(10 * SECOND);
    assert!(complete(&world), "they said that they are there");
    let before = audits(&world);
    world.run_for(600 * SECOND);
    // Each node audits one member every five minutes, and one more because of the false reports.
    assert!(audits(&world) - before <= 30 * 4, "{}", audits(&world) - before);
}

/// During a partition, some members publish more messages than any node retains, and then leave. After the
/// partition heals, the other side cannot get the oldest of those messages, so the later ones fill its
/// hold-back buffer. New messages that arrive in order need no buffer space, so they must not be delayed.
#[test]
#[ignore = "slow"]
fn backlog_repair_does_not_delay_new_messages() {
    const NEWS: usize = 1400;
    for (rate, within) in [(None, SECOND), (Some(20 << 20), 6 * SECOND)] {
        let mut config = Config::default();
        (config.max_message, config.retention_bytes, config.hold_back_bytes) = (16_000, 4 << 20, 1 << 20);
        (config.publish_window_bytes, config.held_alone_bytes) = (1 << 20, 1 << 20);
        let mut world = grown(6, &config);
        partition(&mut world, |i| i % 2);
        for index in [3, 5] {
            publish_all(&mut world, index, 350);
            world.run_for(SECOND);
            world.with(index, |node, now| node.leave(now));
        }
        world.run_for(SECOND);
        world.cut.clear();
        world.run_until(60 * SECOND, "linked", |w| [0, 2, 4].iter().any(|i| w.linked(1, *i)));
        world.add(&config, vec![0, 2]);
        world.start(6);
        world.run_for(SECOND / 50);
        if let Some(rate) = rate {
            [0, 1, 2, 4].into_iter().for_each(|index| world.throttle(index, rate));
        }
        let began = world.now;
        publish_all(&mut world, 6, NEWS);
        let got = |world: &World, index: usize| {
            let news = |delivery: &&Delivery| delivery.stream.origin == node_id(6);
            world.members[index].delivered.iter().filter(news).count()
        };
        world.run_until(60 * SECOND, "all news", |w| [0, 1, 2, 4].iter().all(|i| got(w, *i) == NEWS));
        let took = world.now.since(began);
        assert!(took <= within, "{took:?} at {rate:?} bytes a second");
    }
}

/// Publishes `count` messages as fast as the node accepts them.
fn publish_all(world: &mut World, index: usize, mut count: usize) {
    let text = "x".repeat(8000);
    while count > 0 {
        while count > 0 && world.try_publish(index, &text) {
            count -= 1;
        }
        world.run_for(SECOND / 100);
    }
}
