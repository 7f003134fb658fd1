//! Tests of meshes that require certificates: whose messages are delivered, and how members are expelled.

use std::time::Duration;

use peerchannel_mesh::{Config, EXPULSIONS_MAX, Event, Input, MemberLoss, NeighborLoss};
use peerchannel_wire::{
    ControlFrame, DisconnectReason, Expulsion, Member, MemberName, MemberStatus, MeshId, Signature,
};

use crate::world::{World, certificate, node_id};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a fully connected mesh in which every node has a certificate.
fn certified(count: usize) -> World {
    let mut world = World::new(count, &Config::default());
    world.certified = true;
    for index in 0..count {
        world.members[index].bootstrap = (0..count).filter(|other| *other != index).collect();
        world.start(index);
    }
    world.run_for(3 * SECOND);
    world
}

fn expelled(world: &World, at: usize, target: usize) -> bool {
    let gone = |event: &Event| matches!(event, Event::MemberDown { node, loss: MemberLoss::Expelled, .. } if *node == node_id(target));
    world.saw(at, gone)
}

/// Revokes a member's certificate at the nodes in `by`.
fn revoke(world: &mut World, target: usize, by: &[usize]) {
    world.revoked.extend(by.iter().map(|judge| (*judge, target)));
    for judge in by {
        world.input(*judge, Input::Expelled { node: node_id(target) });
    }
}

/// Has a node expel the names `numbers`, and returns how many it accepted.
fn expel(world: &mut World, at: usize, numbers: std::ops::Range<usize>, rights: &str) -> usize {
    let signer = std::sync::Arc::new((*certificate(1)).clone().with_rights(rights.parse().unwrap()).unwrap());
    let mut accepted = 0;
    world.with(at, |node, now| {
        for number in numbers {
            let name = MemberName::new(&number.to_string()).unwrap();
            let mark =
                (number as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835).to_be_bytes();
            let sign = |_: &[u8]| {
                Signature::from_bytes(std::array::from_fn(|at| mark[at % 16] ^ rights.len() as u8))
            };
            let expulsion = Expulsion::new(
                &MeshId::from_bytes([0; 32]),
                (&name, 1),
                (node_id(at), signer.clone(), 1),
                sign,
            );
            accepted += usize::from(node.add_expulsion(now, &expulsion) == Ok(true));
        }
    });
    accepted
}

fn expulsions(world: &World) -> Vec<usize> {
    world.members.iter().map(|member| member.node.as_ref().unwrap().expulsions().len()).collect()
}

#[test]
fn expulsions_reach_all_members_in_a_burst_and_after_a_join() {
    let mut world = certified(4);
    expel(&mut world, 0, 0..1, "all");
    world.run_for(SECOND / 2);
    assert_eq!(expulsions(&world), [1; 4]);
    expel(&mut world, 1, 1..100, "all");
    expel(&mut world, 2, 50..150, "expel");
    world.add(&Config::default(), vec![3]);
    world.start(4);
    world.run_for(10 * SECOND);
    assert_eq!(expulsions(&world), [200; 5]);
    assert!((0..5).all(|index| !world.saw(index, |event| matches!(event, Event::Misbehaved { .. }))));
}

#[test]
fn member_that_fills_the_table_of_expulsions_can_still_be_expelled() {
    let mut world = certified(1);
    assert_eq!(expel(&mut world, 0, 0..EXPULSIONS_MAX + 1, "expel"), EXPULSIONS_MAX);
    assert_eq!(expel(&mut world, 0, 0..1, "all"), 1);
}

#[test]
fn publish_right_after_join_reaches_all_members() {
    let mut world = certified(6);
    world.add(&Config::default(), vec![0]);
    world.start(6);
    world.publish(6, "first words");
    world.run_for(3 * SECOND);
    for index in 0..6 {
        assert_eq!(world.texts(index), ["first words"], "{index}");
    }
    assert_eq!(world.gaps(), 0);
}

#[test]
fn expelled_member_is_disconnected_and_can_neither_send_nor_receive() {
    let mut world = certified(5);
    revoke(&mut world, 4, &[0, 1, 2, 3]);
    world.run_for(SECOND);
    assert_eq!(world.neighbors(4), 0);
    let is_expelled = |event: &Event| {
        let loss = NeighborLoss::Disconnected(DisconnectReason::Expelled);
        matches!(event, Event::NeighborDown { loss: l, .. } if *l == loss)
    };
    assert!(world.saw(4, is_expelled), "it knows why");
    world.publish(4, "still here");
    world.publish(0, "among us");
    world.run_for(60 * SECOND);
    for index in 0..4 {
        assert!(expelled(&world, index, 4) && !world.linked(index, 4));
        assert_eq!(world.members[index].node.as_ref().unwrap().members().count(), 4, "{index}");
        assert!(!world.texts(index).contains(&"still here".to_owned()), "{index}");
    }
    assert!(!world.texts(4).contains(&"among us".to_owned()));
    assert_eq!(world.gaps(), 0);
}

#[test]
fn neighbor_with_an_outdated_revocation_list_is_not_penalized() {
    let mut world = certified(4);
    // Only node 0 has the new revocation list.
    revoke(&mut world, 3, &[0]);
    world.run_for(SECOND);
    for round in 0..40 {
        world.publish(3, &format!("{round}"));
        world.run_for(SECOND);
    }
    assert_eq!((world.texts(0).len(), world.texts(1).len()), (0, 40));
    assert!(world.linked(0, 1) && world.linked(0, 2) && !world.linked(0, 3));
    let violated = |event: &Event| matches!(event, Event::Misbehaved { .. });
    assert!((0..4).all(|index| !world.saw(index, violated)));
    assert_eq!(world.gaps(), 0);
}

#[test]
fn expelled_member_returns_with_new_certificate() {
    let mut world = certified(4);
    world.publish(3, "before");
    world.run_for(SECOND);
    revoke(&mut world, 3, &[0, 1, 2]);
    world.run_for(5 * SECOND);
    world.revoked.clear();
    world.with(3, |node, now| node.set_certificate(now, certificate(9)));
    world.run_for(60 * SECOND);
    world.publish(3, "after");
    world.run_for(5 * SECOND);
    for index in 0..3 {
        assert_eq!(world.texts(index), ["before", "after"], "{index}");
    }
}

#[test]
fn certificate_of_a_linked_member_is_rechecked_even_if_marked_failed() {
    let mut world = certified(3);
    let record = |world: &World| world.members[0].node.as_ref().unwrap().record_of(node_id(2)).cloned();
    // A member that reports itself as failed keeps its link, so revalidation must not skip it.
    let gone = Member { status: MemberStatus::Failed, record: record(&world).unwrap() };
    let link = world.link(0, 2);
    world.input(0, Input::Control { link, frame: ControlFrame::Members(vec![gone]) });
    let node = world.members[0].node.as_ref().unwrap();
    assert_eq!(node.member(node_id(2)).unwrap().status, MemberStatus::Failed);
    assert!(world.linked(0, 2) && node.is_there(node_id(2)));
    assert!(node.records().any(|known| known.facts().node == node_id(2)));
}

#[test]
fn neighbor_without_verified_record_is_dropped() {
    let mut world = World::new(2, &Config::default());
    world.certified = true;
    world.members[1].bootstrap = vec![0];
    world.unverified.insert((0, 1));
    world.start(0);
    world.start(1);
    world.run_for(5 * SECOND);
    assert!(world.linked(0, 1), "it was admitted");
    world.run_for(60 * SECOND);
    let dropped = NeighborLoss::Dropped(DisconnectReason::NotUsefulNeighbor);
    assert!(world.saw(0, |event| matches!(event, Event::NeighborDown { loss, .. } if *loss == dropped)));
}

#[test]
fn node_ignores_messages_of_a_member_that_restarts_with_a_revoked_certificate() {
    let mut world = certified(4);
    world.kill(3, SECOND);
    world.run_for(60 * SECOND);
    assert!(!world.linked(0, 3));
    // Node 0 still has the member's old record, and is the only node with the new revocation list.
    world.revoked.insert((0, 3));
    world.start(3);
    world.run_for(10 * SECOND);
    world.publish(3, "with the old certificate");
    world.run_for(30 * SECOND);
    assert_eq!((world.texts(0).len(), world.texts(1).len()), (0, 1));
}
