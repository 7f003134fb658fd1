//! Tests of connections that switch between a relayed path and a direct path.

use std::time::Duration;

use peerchannel_nat::RelayLimits;
use peerchannel_transport::Path;
use tokio::time::sleep;

use crate::world::{World, relay_address, transfer, until_path};

const SECOND: Duration = Duration::from_secs(1);

fn relayed() -> Path {
    Path::Relayed { relay: relay_address() }
}

#[tokio::test(start_paused = true)]
async fn hole_punched_connection_survives_a_relay_outage() {
    let world = World::new(RelayLimits::default());
    world.block_direct_paths(false);
    let (ann, bob) = (world.client(1).await, world.client(2).await);
    let connections = ann.connect(&bob).await;
    until_path(&connections, Path::Punched, SECOND).await;
    assert_eq!(Some(connections[0].remote_address()), bob.session.observed());
    assert!(!connections[1].is_unsolicited());
    world.network.silence(relay_address());
    sleep(60 * SECOND).await;
    transfer(&connections, 100, Duration::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn stream_is_lossless_across_path_switches() {
    let world = World::new(RelayLimits::default());
    let (ann, bob) = (world.client(1).await, world.client(2).await);
    let connections = ann.connect(&bob).await;
    let changes = async {
        sleep(6 * SECOND).await;
        for (blocked, path) in
            [(true, relayed()), (false, Path::Punched), (true, relayed()), (false, Path::Punched)]
        {
            world.block_direct_paths(blocked);
            until_path(&connections, path, 12 * SECOND).await;
        }
    };
    tokio::join!(transfer(&connections, 1000, SECOND / 25), changes);
}

#[tokio::test(start_paused = true)]
async fn connection_without_traffic_falls_back_to_the_relay_if_its_direct_path_is_blocked() {
    for blocked_after in 0..6 {
        let world = World::new(RelayLimits::default());
        world.block_direct_paths(false);
        let (ann, bob) = (world.client(1).await, world.client(2).await);
        let connections = ann.connect(&bob).await;
        sleep(10 * SECOND + SECOND / 2 * blocked_after).await;
        world.block_direct_paths(true);
        sleep(30 * SECOND).await;
        assert_eq!(connections.each_ref().map(|end| (end.is_closed(), end.path())), [(false, relayed()); 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn sparse_direct_traffic_does_not_use_relay() {
    let world = World::new(RelayLimits::default());
    world.block_direct_paths(false);
    let (ann, bob) = (world.client(1).await, world.client(2).await);
    let connections = ann.connect(&bob).await;
    sleep(5 * SECOND).await;
    let before = world.relay.metrics();
    transfer(&connections, 40, SECOND * 17 / 10).await;
    assert_eq!(world.relay.metrics(), before);
}

#[tokio::test(start_paused = true)]
async fn simultaneous_dials_share_one_path() {
    let world = World::new(RelayLimits::default());
    world.block_direct_paths(false);
    let (ann, bob) = (world.client(1).await, world.client(2).await);
    let (one, other) = tokio::join!(ann.connect(&bob), bob.connect(&ann));
    for connections in [one, other] {
        until_path(&connections, Path::Punched, SECOND).await;
        transfer(&connections, 10, Duration::ZERO).await;
    }
}

#[tokio::test(start_paused = true)]
async fn relay_session_ends_once_no_handle_or_path_uses_it() {
    let world = World::new(RelayLimits::default());
    let (ann, bob) = (world.client(1).await, world.client(2).await);
    let connections = ann.connect(&bob).await;
    drop(ann.session);
    sleep(30 * SECOND).await;
    transfer(&connections, 10, Duration::ZERO).await;
    drop(connections);
    sleep(30 * SECOND).await;
    assert_eq!(world.relay.metrics().clients, 1);
}
