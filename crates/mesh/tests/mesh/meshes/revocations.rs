//! Tests of ticket revocation. A revocation must reach every member, including members that were offline.

use std::time::Duration;

use peerchannel_mesh::{Config, Event};
use peerchannel_wire::{Features, GrantId, Revocation};

use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

/// An expiry time that no test reaches. The simulated wall clocks start a thousand seconds after 1970.
const LATER: u64 = 100_000_000;

fn revocation(number: u128, expires_ms: u64) -> Revocation {
    Revocation { grant: GrantId::from_bytes(number.to_be_bytes()), expires_ms }
}

fn times_received(world: &World, index: usize, revocation: Revocation) -> usize {
    let is_revocation = |event: &&Event| **event == Event::GrantRevoked(revocation);
    world.members[index].events.iter().filter(is_revocation).count()
}

#[test]
fn revocation_reaches_every_member_exactly_once() {
    let (gone, later) = (revocation(1, LATER), revocation(2, LATER));
    let mut world = World::line(4, false);
    world.run_for(3 * SECOND);
    world.with(0, |node, now| node.revoke(now, gone));
    world.run_for(SECOND);
    assert!((0..4).all(|index| times_received(&world, index, gone) == 1));

    // The last node of the line is partitioned, and learns of the next revocation when it reconnects.
    world.cut.extend([(2, 3), (3, 2)]);
    world.break_link(2, 3);
    world.run_for(SECOND);
    world.with(0, |node, now| node.revoke(now, later));
    world.run_for(SECOND);
    assert_eq!((times_received(&world, 2, later), times_received(&world, 3, later)), (1, 0));
    world.cut.remove(&(2, 3));
    world.cut.remove(&(3, 2));
    world.run_for(60 * SECOND);
    assert_eq!((times_received(&world, 3, later), times_received(&world, 3, gone)), (1, 1));
}

#[test]
fn revocations_expire_and_are_bounded_in_number() {
    let mut world = World::full(2, &Config::default());
    world.run_for(3 * SECOND);
    let (ended, endless) = (revocation(1, 1_000_000), revocation(2, u64::MAX));
    world.with(0, |node, now| {
        node.revoke(now, ended);
        node.revoke(now, endless);
        for number in 3..1103 {
            node.revoke(now, revocation(number, LATER + u64::from(number % 7 == 0)));
        }
    });
    world.run_for(SECOND);
    assert_eq!((times_received(&world, 0, ended), times_received(&world, 1, endless)), (0, 0));
    assert!(world.saw(0, |event| matches!(event, Event::Overloaded("revoked tickets"))));
    world.add(&Config::default(), vec![0]);
    world.start(2);
    world.run_for(3 * SECOND);
    let all = world.members[2].events.iter().filter(|event| matches!(event, Event::GrantRevoked(_))).count();
    assert_eq!(all, 1024, "and members do not tell each other what there is no room for");
}

#[test]
fn revocations_are_not_sent_to_legacy_members() {
    let mut world = World::new(3, &Config::default());
    world.features =
        |index| if index == 1 { !Features::GRANTS & Features::SUPPORTED } else { Features::SUPPORTED };
    for index in 0..3 {
        world.members[index].bootstrap = (0..3).filter(|other| *other != index).collect();
        world.start(index);
    }
    world.run_for(3 * SECOND);
    let gone = revocation(1, LATER);
    world.with(0, |node, now| node.revoke(now, gone));
    world.run_for(SECOND);
    assert_eq!((times_received(&world, 1, gone), times_received(&world, 2, gone)), (0, 1));
    assert_eq!((world.neighbors(0), world.neighbors(1)), (2, 2));
}
