//! Tests of a relay's access control and limits.

use std::net::SocketAddr;
use std::task::{Context, Waker};
use std::time::Duration;

use peerchannel_nat::{ReachError, RelayLimits};
use peerchannel_simnet::Socket;
use peerchannel_transport::DatagramSocket as _;
use peerchannel_wire::MeshKey;
use tokio::time::{Instant, sleep};

use crate::world::{MESH, UNSERVED, World, transfer};

#[tokio::test(start_paused = true)]
async fn relay_reaches_only_peers_of_the_same_mesh_that_accept_offers() {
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
async fn relay_refuses_clients_over_the_limit_or_of_unserved_meshes() {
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
async fn per_client_rate_limit_is_enforced() {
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

#[tokio::test(start_paused = true)]
async fn total_rate_limit_is_enforced() {
    let mut limits = RelayLimits::default();
    limits.total_bytes_per_second = 500_000;
    let world = World::new(limits);
    let (ann, bob, cid) = (world.client(1).await, world.client(2).await, world.client(3).await);
    let (one, other, started) = (ann.connect(&cid).await, bob.connect(&cid).await, Instant::now());
    tokio::join!(transfer(&one, 1000, Duration::ZERO), transfer(&other, 1000, Duration::ZERO));
    assert!(started.elapsed() > Duration::from_millis(3900), "2 MB took {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn relay_disconnects_only_the_selected_client() {
    let world = World::new(RelayLimits::default());
    let (ann, bob) = (world.client(1).await, world.client(2).await);
    world.relay.disconnect(|client| client == ann.id);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        (ann.session.is_closed(), bob.session.is_closed(), world.relay.metrics().clients),
        (true, false, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn probes_to_peer_supplied_addresses_are_rate_limited() {
    let world = World::new(RelayLimits::default());
    let victims: Vec<SocketAddr> = (1..=8).map(|host| ([203, 0, 113, host], 53).into()).collect();
    let sockets: Vec<_> = victims.iter().map(|victim| world.network.socket(*victim)).collect();
    let (ann, mut strangers) = (world.client(1).await, Vec::new());
    for host in 2..50 {
        let stranger = world.client(host).await;
        stranger.traversal.set_candidates(&victims);
        strangers.push(stranger);
    }
    let started = Instant::now();
    for stranger in &strangers {
        stranger.traversal.reach(ann.id, &stranger.session).await.unwrap();
    }
    sleep(Duration::from_secs(5)).await;
    let mut context = Context::from_waker(Waker::noop());
    let mut count = |socket: &Socket| {
        (0..).take_while(|_| socket.poll_recv(&mut context, &mut [0; 1500]).is_ready()).count()
    };
    let probes: usize = sockets.iter().map(&mut count).sum();
    let allowed = 256 + 16 * usize::try_from(started.elapsed().as_secs() + 1).unwrap();
    assert!((100..=allowed).contains(&probes), "{probes} probes, {allowed} allowed");
}
