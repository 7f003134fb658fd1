//! Tests of member names and metadata, and of member tables that hold all members or only a sample.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event};
use peerchannel_wire::{MemberName, MemberStatus};

use crate::grown::{failures, grown, node_index};
use crate::world::{World, node_id};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn changes_of_name_and_metadata_reach_all_members_in_few_frames() {
    let mut world = grown(30, &Config::default());
    let known = |world: &World| {
        world.members[9].events.iter().filter(|e| matches!(e, Event::MemberChanged { .. })).count()
    };
    let before = known(&world);
    world.with(4, |node, now| {
        node.set_name(now, MemberName::new("dora").unwrap());
        node.set_metadata(now, Bytes::from_static(b"typing")).unwrap();
        assert!(node.set_metadata(now, Bytes::from(vec![0; 513])).is_err());
    });
    let observed = |world: &World, text: &'static [u8]| {
        world.members.iter().all(|m| {
            m.node.as_ref().unwrap().members().any(|m| m.name.as_str() == "dora" && m.metadata == text)
        })
    };
    world.run_until(SECOND, "told", |w| observed(w, b"typing"));
    assert_eq!(known(&world), before + 1);
    // Rapid updates are rate-limited, and the last value arrives.
    let before = world.frames();
    for n in 0..100u8 {
        world.with(4, |node, now| node.set_metadata(now, Bytes::from(vec![n])).unwrap());
        world.run_for(SECOND / 10);
    }
    world.with(4, |node, now| node.set_metadata(now, Bytes::from_static(b"done")).unwrap());
    world.run_until(8 * SECOND, "told at last", |w| observed(w, b"done"));
    let frames = world.frames() - before;
    assert!(frames < 40 * 30 * 8, "{frames} frames");
}

#[test]
fn joiner_emits_members_known_within_a_second() {
    for size in [2, 4, 12, 80] {
        let mut world = grown(size, &Config::default());
        // The second node joins just after the first has left, as successive commands do.
        for index in [size, size + 1] {
            world.add(&Config::default(), vec![0]);
            world.start(index);
            let is_known = |e: &Event| matches!(e, Event::MembersKnown { members, complete: true } if *members == size + 1);
            world.run_until(SECOND, "known", |w| w.saw(index, is_known));
            world.run_for(SECOND);
            world.with(index, |node, now| node.leave(now));
            world.run_for(5 * SECOND);
        }
    }
}

/// When nodes start together, their first neighbors have incomplete tables too.
#[test]
fn members_known_is_not_emitted_early_when_many_nodes_join_at_once() {
    let mut world = World::new(40, &Config::default());
    for index in 0..40 {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0, index - 1] };
        world.start(index);
    }
    world.run_for(30 * SECOND);
    for (index, member) in world.members.iter().enumerate() {
        let known = member.events.iter().find_map(|event| match event {
            Event::MembersKnown { members, .. } => Some(*members),
            _ => None,
        });
        assert!(known.is_some_and(|members| members >= 38), "node {index}: {known:?}");
    }
}

#[test]
#[ignore = "slow"]
fn node_above_members_max_estimates_the_mesh_size_from_a_sample() {
    let mut config = Config::default();
    config.members_max = 32;
    let mut world = grown(150, &config);
    world.run_for(120 * SECOND);
    for index in (0..150).step_by(7) {
        let node = world.members[index].node.as_ref().unwrap();
        assert!(!node.members_complete());
        let estimate = node.size_estimate();
        assert!((90..=220).contains(&estimate), "node {index}: {estimate}");
        assert!(node.members().count() <= 32 + 13, "{}", node.members().count());
        for neighbor in node.neighbors() {
            assert!(node.members().any(|m| m.node == neighbor.node), "neighbors are always in it");
        }
    }
    // After the mesh shrinks, the estimate reflects the remaining members.
    for index in 40..150 {
        world.with(index, peerchannel_mesh::Node::leave);
        world.run_for(SECOND / 10);
    }
    world.run_for(300 * SECOND);
    let estimates: Vec<usize> =
        (0..40).map(|i| world.members[i].node.as_ref().unwrap().size_estimate()).collect();
    assert!(estimates.iter().all(|e| (28..=54).contains(e)), "{estimates:?}");
    assert_eq!(failures(&world, |_| true), 0);
}

mod full {
    use super::*;

    #[test]
    #[ignore = "large"]
    fn resampling_emits_no_join_or_leave_events() {
        let mut config = Config::default();
        config.members_max = 64;
        let mut world = grown(200, &config);
        world.run_for(120 * SECOND);
        let observed = |world: &World, what: fn(&Event) -> bool| -> usize {
            world.members[..60].iter().flat_map(|m| &m.events).filter(|e| what(e)).count()
        };
        let up: fn(&Event) -> bool = |e| matches!(e, Event::MemberUp { .. });
        assert!((0..60).all(|i| !world.node(i).members_complete()));
        assert_eq!(observed(&world, |e| matches!(e, Event::MemberDown { .. })), 0, "nobody left");
        // As the mesh shrinks, the samples cover more of it.
        let (before, members) = (observed(&world, up), world.node(3).members().count());
        for index in 80..200 {
            world.with(index, peerchannel_mesh::Node::leave);
            world.run_for(SECOND / 10);
        }
        world.run_for(900 * SECOND);
        let there = |m: &peerchannel_mesh::MemberView| m.status == MemberStatus::Alive && node_index(m) < 80;
        let now = world.node(3).members().filter(there).count();
        assert!(now > 48, "{members} and then {now} of 80");
        // No node joined. A few of the thousands of entries are reported again, when a member that was
        // dropped from a sample later becomes a neighbor.
        let again = observed(&world, up) - before;
        assert!(again <= 5, "{again} of {before} again");
        let before = before + again;
        assert_eq!(failures(&world, |_| true), 0);
        // A real join is reported wherever the new member falls within the sample.
        world.add(&config, vec![7]);
        world.start(200);
        world.run_for(20 * SECOND);
        let holders = (0..60).filter(|i| world.node(*i).member(node_id(200)).is_some()).count();
        assert_eq!((holders, observed(&world, up)), (60, before + 60), "it belongs to the sample");
    }
}
