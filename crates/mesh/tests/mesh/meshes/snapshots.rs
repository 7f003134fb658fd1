//! Tests of how a joining node gets the member table. The node must learn promptly that its table is
//! complete, regardless of how its first links were opened.

use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel_mesh::{Candidate, Config, Event, Input, Node, Role};
use rand_core::{Rng as _, SeedableRng as _};

use crate::grown::grown;
use crate::world::{DELAY, World, address, node_id};

const SECOND: Duration = Duration::from_secs(1);

/// Time within which a joining node must learn the members of the mesh. It allows several round trips, but is
/// shorter than any retry timer.
const PROMPT: Duration = Duration::from_millis(400);

#[test]
fn joiner_requests_the_member_table_even_over_an_inbound_link() {
    let mut world = after_short_joins(1);
    let joiner = add(&mut world, vec![]);
    dial(&mut world, 0, joiner);
    assert_members_known(&mut world, joiner, 2, PROMPT);
}

#[test]
fn joiner_requests_the_member_table_again_when_a_duplicate_link_closes() {
    for (visitors, offset) in (1..=4).flat_map(|visitors| (0..8).map(move |offset| (visitors, offset))) {
        let mut world = after_short_joins(visitors);
        let joiner = add(&mut world, vec![0, 0]);
        world.run_for(DELAY * offset);
        dial(&mut world, 0, joiner);
        assert_members_known(&mut world, joiner, 2, PROMPT);
    }
}

#[test]
fn crossing_dials_do_not_delay_a_join_after_many_departures() {
    let mut world = after_short_joins(70);
    for round in 0..64 {
        let joiner = add(&mut world, vec![]);
        let (first, second) = if round % 2 == 0 { (0, joiner) } else { (joiner, 0) };
        dial(&mut world, first, second);
        world.run_for(DELAY * (round / 4) / 4);
        dial(&mut world, second, first);
        assert_members_known(&mut world, joiner, 2, PROMPT);
        world.with(joiner, Node::leave);
        world.run_for(SECOND / 5);
    }
}

#[test]
fn nodes_that_start_together_learn_the_members_before_the_timeout() {
    for size in 3..=8 {
        let mut world = World::new(0, &Config::default());
        for index in 0..size {
            add(&mut world, if index == 0 { vec![] } else { vec![index - 1] });
        }
        world.run_until(2 * SECOND, "all know the members", |world| {
            (0..size).all(|index| world.saw(index, |event| matches!(event, Event::MembersKnown { .. })))
        });
    }
}

#[test]
fn many_departed_members_do_not_delay_a_join() {
    let mut world = after_short_joins(150);
    let joiner = add(&mut world, vec![0]);
    assert_members_known(&mut world, joiner, 2, PROMPT);
    assert!(!world.saw(joiner, |event| matches!(event, Event::Overloaded(_))));
}

#[test]
fn joiner_learns_the_members_without_downloading_all_departures() {
    let mut world = after_short_joins(200);
    let last_visitor = node_id(200);
    let joiner = add(&mut world, vec![0]);
    assert_members_known(&mut world, joiner, 2, PROMPT);
    let rows = world.node(joiner).members().count();
    assert!(rows <= 64, "{rows} records were downloaded");
    assert!(world.node(joiner).member(last_visitor).is_some(), "the latest departures are included");
}

#[test]
fn joiner_that_stays_learns_all_departures_without_overload() {
    let mut world = after_short_joins(200);
    let joiners = [(); 2].map(|()| add(&mut world, vec![0]));
    world.run_for(15 * SECOND);
    for joiner in joiners {
        assert!((1..=200).all(|visitor| world.node(joiner).member(node_id(visitor)).is_some()));
    }
    for index in 0..world.members.len() {
        assert!(!world.saw(index, |event| matches!(event, Event::Overloaded(_))), "node {index}");
    }
}

#[test]
fn refusal_by_a_member_that_has_left_is_not_reported() {
    let mut world = after_short_joins(1);
    // The visitor has left the mesh, but its process still accepts connections.
    world.unjoined.insert(1);
    world.run_for(60 * SECOND);
    let visitor = Candidate { node: Some(node_id(1)), addresses: vec![address(1)] };
    world.input(0, Input::Resolved(vec![visitor]));
    world.run_for(30 * SECOND);
    assert!(!world.saw(0, |event| matches!(event, Event::DialFailed { .. })));
}

#[test]
fn members_known_waits_for_an_established_neighbor() {
    let mut world = grown(10, &Config::default());
    let (first, second) = (10, 11);
    world.cut.extend((1..10).flat_map(|other| [(first, other), (other, first)]));
    world.cut.extend((0..10).flat_map(|other| [(second, other), (other, second)]));
    world.distance.extend([((0, first), SECOND * 6 / 10), ((first, 0), SECOND * 6 / 10)]);
    add(&mut world, vec![0]);
    world.run_until(5 * SECOND, "linked", |world| world.linked(first, 0));
    add(&mut world, vec![first]);
    for joiner in [first, second] {
        assert_members_known(&mut world, joiner, 12, 6 * SECOND);
    }
}

#[test]
fn joiner_does_not_emit_members_known_while_its_dials_are_pending() {
    for count in 2..=5 {
        let mut world = grown(10, &Config::default());
        // The joiners form a chain before any of them is linked to the mesh. The first is closest to it.
        let joiners = 10..10 + count;
        for joiner in joiners.clone() {
            let delay = if joiner == 10 { SECOND / 10 } else { SECOND };
            let paths = (0..10).flat_map(|other| [(joiner, other), (other, joiner)]);
            world.distance.extend(paths.map(|path| (path, delay)));
        }
        for joiner in joiners.clone() {
            add(&mut world, if joiner == 10 { vec![0] } else { vec![0, joiner - 1] });
        }
        for joiner in joiners {
            assert_members_known(&mut world, joiner, 10 + count, 4 * SECOND);
        }
    }
}

#[test]
#[ignore = "slow"]
fn slow_concurrent_joins_learn_all_existing_members() {
    for (seed, established) in (0..40).map(|seed| (seed, if seed < 2 { 70 } else { 15 })) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut below = |end: usize| rng.next_u32() as usize % end;
        let mut world = grown(established, &Config::default());
        let joiners = established..established + 10;
        for joiner in joiners.clone() {
            for other in 0..joiner {
                let delay = Duration::from_millis(below(if other < established { 400 } else { 100 }) as u64);
                world.distance.extend([((joiner, other), delay), ((other, joiner), delay)]);
            }
            let earlier = (established..joiner).rev().take(below(3));
            add(&mut world, earlier.chain([below(established)]).collect());
            world.node(joiner).resolve_in_parts(true);
            if seed >= 20 && below(2) == 0 {
                world.with(joiner, |node, now| node.set_role(now, Role::Transient));
            }
            world.run_for(Duration::from_millis(below(200) as u64));
        }
        world.run_for(10 * SECOND);
        for joiner in joiners {
            let events = &world.members[joiner].events;
            let end = events.iter().position(|event| matches!(event, Event::MembersKnown { .. })).unwrap();
            let is_known = |other: &usize| {
                let is_up =
                    |event: &Event| matches!(event, Event::MemberUp { node, .. } if *node == node_id(*other));
                events[..end].iter().any(is_up)
            };
            assert_eq!((0..established).filter(is_known).count(), established, "seed {seed}, node {joiner}");
        }
    }
}

#[test]
fn interlinked_joiners_still_dial_existing_members() {
    let mut world = grown(10, &Config::default());
    for joiner in 10..18 {
        world.add(&Config::default(), (10..18).filter(|other| *other != joiner).collect());
    }
    for joiner in 10..18 {
        world.start(joiner);
        world.node(joiner).resolve_in_parts(true);
    }
    world.run_for(SECOND / 2);
    (10..18).for_each(|joiner| world.members[joiner].bootstrap.push(joiner - 10));
    (10..18).for_each(|joiner| assert_members_known(&mut world, joiner, 18, 3 * SECOND));
}

/// Returns a mesh of one member, which `count` short-lived nodes have joined and left.
fn after_short_joins(count: usize) -> World {
    let mut world = grown(1, &Config::default());
    for _ in 0..count {
        let visitor = add(&mut world, vec![0]);
        world.run_for(SECOND / 10);
        world.with(visitor, Node::leave);
        world.run_for(SECOND / 10);
    }
    world
}

fn add(world: &mut World, bootstrap: Vec<usize>) -> usize {
    let index = world.members.len();
    world.add(&Config::default(), bootstrap);
    world.start(index);
    index
}

/// Makes node `from` dial node `to` by giving it a resolver result, as mDNS does when a node starts.
fn dial(world: &mut World, from: usize, to: usize) {
    let candidate = Candidate { node: None, addresses: vec![address(to)] };
    world.input(from, Input::Resolved(vec![candidate]));
}

#[track_caller]
fn assert_members_known(world: &mut World, index: usize, count: usize, within: Duration) {
    let is_known = |event: &Event| matches!(event, Event::MembersKnown { .. });
    world.run_until(within, "the members are known", |world| world.saw(index, is_known));
    let known = world.members[index].events.iter().find(|event| is_known(event));
    assert_eq!(known, Some(&Event::MembersKnown { members: count, complete: true }), "node {index}");
}
