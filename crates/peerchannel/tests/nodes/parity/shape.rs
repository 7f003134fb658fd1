//! Tests of how resolvers and settings control the topology of a mesh.

use std::time::Duration;

use peerchannel::{Config, Mesh, MeshEvent, NodeId};

use crate::world::{World, next_message, within};

/// A wait that is longer than every timer of a mesh.
const SETTLED: Duration = Duration::from_secs(1200);

async fn neighbors(mesh: &Mesh) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = mesh.status().await.unwrap().neighbors.iter().map(|n| n.node).collect();
    nodes.sort_unstable();
    nodes
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn custom_resolver_determines_the_mesh_topology() {
    let line = World::new().line(&["1", "2", "3", "4", "5"]).await;
    let mut inbox = line[4].channel("c").subscribe();
    tokio::time::sleep(SETTLED).await;
    for (place, mesh) in line.iter().enumerate() {
        let beside = line.iter().enumerate().filter(|(other, _)| other.abs_diff(place) == 1);
        let mut expected: Vec<NodeId> = beside.map(|(_, mesh)| mesh.node_id()).collect();
        expected.sort_unstable();
        assert_eq!(neighbors(mesh).await, expected, "node {}", place + 1);
        assert_eq!(mesh.members().await.unwrap().len(), 5, "all know each other nevertheless");
    }
    line[0].channel("c").publish("all the way").await.unwrap();
    assert_eq!(next_message(&mut inbox).await.hops, 4);
}

#[tokio::test(start_paused = true)]
async fn node_with_referrals_disabled_connects_only_to_peers_from_its_resolver() {
    let mut world = World::new();
    let mut config = Config::default();
    config.mesh.referrals = false;
    let hub = world.join("hub").config(config.clone()).await.unwrap();
    let near = format!("static:{}", hub.local_address());
    let mut star = Vec::new();
    for name in ["a", "b", "c"] {
        star.push(world.join(name).config(config.clone()).resolver(near.clone()).await.unwrap());
    }
    tokio::time::sleep(SETTLED).await;
    for mesh in &star {
        assert_eq!(neighbors(mesh).await, [hub.node_id()]);
    }
    assert_eq!(neighbors(&hub).await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn neighbors_appear_in_status_and_events() {
    let mut world = World::new();
    let (ann, bob) = world.pair().await;
    let mut events = ann.events();
    let up = MeshEvent::NeighborUp { node: bob.node_id(), address: bob.local_address() };
    while within(events.next()).await.unwrap() != up {}
    let status = ann.status().await.unwrap();
    let [neighbor] = status.neighbors.as_slice() else { panic!("{status:?}") };
    assert_eq!((neighbor.node, neighbor.address), (bob.node_id(), bob.local_address()));
    assert!(neighbor.rtt >= Duration::from_millis(20), "{:?}", neighbor.rtt);
    bob.leave().await;
    let is_bob = |e: &MeshEvent| matches!(e, MeshEvent::NeighborDown { node, .. } if *node == bob.node_id());
    while !is_bob(&within(events.next()).await.unwrap()) {}
    assert!(ann.status().await.unwrap().neighbors.is_empty());
}

/// Both nodes resolve and dial each other at the same moment.
#[tokio::test(start_paused = true)]
async fn simultaneous_dials_result_in_one_link() {
    let mut world = World::new();
    let ann = world.join("ann").resolver("static:10.0.0.2:4000").await.unwrap();
    let bob = world.join("bob").resolver("static:10.0.0.1:4000").await.unwrap();
    tokio::time::sleep(SETTLED).await;
    assert_eq!(neighbors(&ann).await, [bob.node_id()]);
    assert_eq!(neighbors(&bob).await, [ann.node_id()]);
}

mod full {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "large"]
    async fn neighbor_counts_respect_the_configured_limits() {
        let mut world = World::new();
        let mut meshes: Vec<Mesh> = Vec::new();
        for number in 0..16 {
            let join = world.join(&number.to_string()).config(Config::peer_channel());
            meshes.push(join.resolver("static:10.0.0.1:4000").await.unwrap());
        }
        tokio::time::sleep(SETTLED).await;
        for mesh in &meshes {
            let count = neighbors(mesh).await.len();
            assert!((2..=7).contains(&count), "{count} neighbors");
        }
    }
}
