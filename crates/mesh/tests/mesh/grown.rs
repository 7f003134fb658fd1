//! Test helpers that build a mesh one join at a time, and inspect the nodes' member tables.
#![allow(
    dead_code,
    unreachable_pub,
    missing_docs,
    clippy::unwrap_used,
    reason = "a test fixture of which each test file uses its part"
)]

use std::time::Duration;

use peerchannel_mesh::{Config, Event, MemberLoss};
use peerchannel_wire::MemberStatus;

use crate::world::{World, node_id};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a converged mesh. Each node joined through the first node and through the node that started before
/// it.
pub fn grown(count: usize, config: &Config) -> World {
    grow(World::new(count, config))
}

/// Starts the nodes of `world` one by one and lets the mesh converge. Each node joins through the first node
/// and through the node that started before it.
pub fn grow(mut world: World) -> World {
    for index in 0..world.members.len() {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0, index - 1] };
        world.start(index);
        world.run_for(SECOND / 10);
    }
    world.run_for(30 * SECOND);
    world
}

pub fn node_index(member: &peerchannel_mesh::MemberView) -> usize {
    usize::from(member.node.as_bytes()[0]) - 1
}

pub fn statuses(world: &World, index: usize) -> Vec<(MemberStatus, bool)> {
    let count = world.members.len();
    let node = world.members[index].node.as_ref().unwrap();
    (0..count)
        .filter_map(|other| node.members().find(|m| m.node == node_id(other)))
        .map(|m| (m.status, m.suspended))
        .collect()
}

/// Returns whether every running node has a neighbor and the right count of live members.
pub fn complete(world: &World) -> bool {
    let running = world.members.iter().filter(|m| m.node.is_some()).count();
    world.members.iter().filter_map(|m| m.node.as_ref()).all(|node| {
        node.members().filter(|m| m.status == MemberStatus::Alive).count() == running
            && node.neighbors().count() > 0
    })
}

pub fn failures(world: &World, of: impl Fn(usize) -> bool) -> usize {
    let failed = |event: &Event| {
        matches!(event, Event::MemberDown { node, loss: MemberLoss::Failed, .. }
        if (0..world.members.len()).any(|i| node_id(i) == *node && of(i)))
    };
    world.members.iter().flat_map(|m| &m.events).filter(|event| failed(event)).count()
}
