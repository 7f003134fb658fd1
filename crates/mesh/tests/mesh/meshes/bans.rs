//! Tests of banning a member: the effect on links and delivery, the expiry of bans, and the limit on their
//! number.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{BANS_MAX, BanError, Config, DirectError, Event, NeighborLoss};
use peerchannel_wire::{DisconnectReason, NodeId};

use crate::world::{World, node_id};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Returns a fully connected mesh of five nodes.
fn five() -> World {
    let mut world = World::full(5, &Config::default());
    world.run_for(3 * SECOND);
    assert!((0..5).all(|index| world.neighbors(index) == 4));
    world
}

fn ban(world: &mut World, by: usize, target: usize, lasts: Duration) {
    world.with(by, |node, now| node.ban(now, node_id(target), lasts).unwrap());
}

#[test]
fn banned_member_loses_its_link_but_remains_a_member() {
    let mut world = five();
    ban(&mut world, 0, 4, 10 * MINUTE);
    world.run_for(SECOND);
    let lost = |loss| move |event: &Event| matches!(event, Event::NeighborDown { loss: l, .. } if *l == loss);
    assert!(world.saw(0, lost(NeighborLoss::Dropped(DisconnectReason::Banned))));
    assert!(world.saw(4, lost(NeighborLoss::Disconnected(DisconnectReason::Banned))), "it knows why");
    // Resolvers, shuffles and audits must not reconnect the two.
    for _ in 0..60 {
        world.run_for(5 * SECOND);
        assert!(!world.linked(0, 4) && !world.linked(4, 0));
    }
    assert_eq!((world.neighbors(0), world.neighbors(4)), (3, 3));
    for index in 0..5 {
        assert_eq!(world.node(index).members().count(), 5, "{index}");
        assert!(!world.saw(index, |event| matches!(event, Event::MemberDown { .. })), "{index}");
    }
}

#[test]
fn messages_of_banned_member_are_forwarded_not_delivered() {
    // The banning node is the only path to the far end of the line.
    let mut world = World::line(4, false);
    world.run_for(3 * SECOND);
    ban(&mut world, 2, 0, MINUTE);
    world.publish(0, "through");
    world.run_for(3 * SECOND);
    assert!(world.texts(2).is_empty());
    assert_eq!(world.texts(3), ["through"]);

    let mut world = five();
    ban(&mut world, 0, 4, MINUTE);
    world.publish(4, "to all");
    world.publish(1, "from a friend");
    world.run_for(3 * SECOND);
    assert_eq!(world.texts(0), ["from a friend"]);
    for index in 1..4 {
        assert!(world.texts(index).contains(&"to all".to_owned()), "{index}");
    }
    assert_eq!(world.gaps(), 0, "what is banned is not missed");
    let now = world.now;
    let direct = world.node(0).send_direct(now, node_id(4), Bytes::from_static(b"x"));
    assert_eq!(direct, Err(DirectError::Banned));
}

#[test]
fn nodes_reconnect_after_a_ban_expires_or_is_lifted() {
    let mut world = five();
    ban(&mut world, 0, 4, MINUTE);
    ban(&mut world, 0, 3, 60 * MINUTE);
    world.run_for(50 * SECOND);
    assert_eq!(world.neighbors(0), 2);
    let now = world.now;
    let left: Vec<(NodeId, Duration)> = world.node(0).bans(now).collect();
    assert_eq!(left, [(node_id(3), 60 * MINUTE - 50 * SECOND), (node_id(4), 10 * SECOND)]);
    world.with(0, |node, now| assert!(node.unban(now, node_id(3)) && !node.unban(now, node_id(3))));
    world.run_for(MINUTE);
    assert_eq!((world.neighbors(0), world.node(0).bans(now).count()), (4, 0));
    world.publish(4, "back");
    world.run_for(SECOND);
    assert_eq!(world.texts(0), ["back"]);
}

#[test]
fn banning_self_or_too_many_nodes_fails() {
    let mut world = five();
    world.with(0, |node, now| {
        assert_eq!(node.ban(now, node_id(0), MINUTE), Err(BanError::Oneself));
        for index in 0..BANS_MAX {
            let mut id = [0xff; 32];
            id[..8].copy_from_slice(&(index as u64).to_be_bytes());
            assert_eq!(node.ban(now, NodeId::from_bytes(id), MINUTE), Ok(()));
        }
        assert_eq!(node.ban(now, node_id(4), MINUTE), Err(BanError::TooMany(BANS_MAX)));
    });
    world.run_for(SECOND);
    assert!(world.linked(0, 4));
    world.run_for(MINUTE);
    world.with(0, |node, now| assert_eq!(node.bans(now).count(), 0));
}
