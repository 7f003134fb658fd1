//! What a relay refuses and limits.

use std::time::Duration;

use peerchannel_nat::{ReachError, RelayLimits};
use peerchannel_wire::MeshKey;
use tokio::time::Instant;

use crate::world::{MESH, UNSERVED, World, transfer};

#[tokio::test(start_paused = true)]
async fn only_clients_of_the_same_mesh_that_accept_offers_are_reached() {
    let world = World::new(RelayLimits::default());
    let ann = world.client(1).await;
    let stranger = world.guest(2, MeshKey::from_bytes([2; 32])).await.unwrap();
    stranger.session.accept_offers();
    assert_eq!(ann.traversal.reach(stranger.id, &ann.session).await.unwrap_err(), ReachError::NoAnswer);
    assert_eq!(world.relay.metrics().offers, 0);

    let guest = world.guest(3, MESH).await.unwrap();
    assert_eq!(ann.traversal.reach(guest.id, &ann.session).await.unwrap_err(), ReachError::NoAnswer);
    transfer(&guest.connect(&ann).await, 10, Duration::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn clients_beyond_the_limit_and_of_other_meshes_are_refused_and_counted() {
    let mut limits = RelayLimits::default();
    limits.clients_max = 2;
    let world = World::new(limits);
    assert!(world.guest(1, UNSERVED).await.is_err());
    let _clients = (world.client(2).await, world.client(3).await);
    assert!(world.guest(4, MESH).await.is_err());
    let metrics = world.relay.metrics();
    assert_eq!((metrics.clients, metrics.clients_refused), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn a_client_is_held_to_its_rate() {
    let mut limits = RelayLimits::default();
    limits.bytes_per_second = 500_000;
    let world = World::new(limits);
    let (ann, bob) = (world.client(1).await, world.client(2).await);
    let (connections, started) = (ann.connect(&bob).await, Instant::now());
    transfer(&connections, 2000, Duration::ZERO).await;
    let (seconds, metrics) = (started.elapsed().as_secs_f64(), world.relay.metrics());
    assert!((3.9..6.0).contains(&seconds), "2 MB took {seconds} s");
    assert!(metrics.throttled > 0 && metrics.bytes > 2_000_000, "{metrics:?}");
}
