//! Keeps sessions with reachable members while this node cannot be dialed itself.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::RelayAddress;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::net::{Exposure, Home, MeshEntry, NodeState, relay_session};
use crate::platform::addresses;

/// Home relays that a node wants, services included: with two, either may fail.
const HOMES_WANTED: usize = 2;

/// Possible relays that are remembered. The oldest makes room.
const KNOWN_MAX: usize = 16;

/// The pause before a relay is tried again; it doubles up to the second value.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));

struct Known {
    address: RelayAddress,
    due: Instant,
    pause: Duration,
}

pub(super) async fn keep(
    node: Arc<NodeState>,
    mesh: Arc<MeshEntry>,
    mut exposure: watch::Receiver<Exposure>,
    mut suggested: mpsc::Receiver<SocketAddr>,
) {
    let mut known: VecDeque<Known> = VecDeque::new();
    let mut homes = mesh.relays.homes();
    // One task per address in `used`, while it dials and while its relay is a home.
    let (mut sessions, mut used) = (JoinSet::new(), Vec::new());
    loop {
        let is_needed = !exposure.borrow_and_update().is_reachable();
        if !is_needed {
            sessions.shutdown().await;
            used.clear();
        }
        let mut taken = used.clone();
        let others = homes.borrow_and_update().iter().map(|home| home.address).collect::<Vec<_>>();
        let count =
            used.len() + others.iter().filter(|home| home.is_none_or(|home| !used.contains(&home))).count();
        taken.extend(others.into_iter().flatten());
        let free = known.iter().enumerate().filter(|(_, relay)| !taken.contains(&relay.address));
        let next =
            free.map(|(index, relay)| (relay.due, index)).min().filter(|_| is_needed && count < HOMES_WANTED);
        tokio::select! {
            Some(address) = suggested.recv() => remember(&mut known, address),
            Some(ended) = sessions.join_next() => used.retain(|address| ended.as_ref().ok() != Some(address)),
            Ok(()) = exposure.changed() => {}
            Ok(()) = homes.changed() => {}
            Some(index) = when_due(next) => {
                let relay = &mut known[index];
                (relay.due, relay.pause) = (Instant::now() + relay.pause, (relay.pause * 2).min(BACKOFF.1));
                used.push(relay.address);
                sessions.spawn(use_as_home(node.clone(), mesh.clone(), relay.address));
            }
            else => return,
        }
    }
}

async fn when_due(next: Option<(Instant, usize)>) -> Option<usize> {
    let (due, index) = next?;
    sleep_until(due).await;
    Some(index)
}

fn remember(known: &mut VecDeque<Known>, address: SocketAddr) {
    let is_new = |address: &RelayAddress| known.iter().all(|relay| relay.address != *address);
    // A member on this link is behind the same NAT, if there is one.
    let Some(address) =
        RelayAddress::new(address).filter(is_new).filter(|_| !addresses::is_on_link(address.ip()))
    else {
        return;
    };
    if known.len() >= KNOWN_MAX {
        known.pop_front();
    }
    known.push_back(Known { address, due: Instant::now(), pause: BACKOFF.0 });
}

async fn use_as_home(node: Arc<NodeState>, mesh: Arc<MeshEntry>, address: RelayAddress) -> RelayAddress {
    match relay_session(&node, &mesh, &address.get().into()).await {
        Ok(session) if session.is_reachable() => {
            tracing::debug!(event = "relay_up", relay = %address.get(), websocket = session.is_websocket(), "a relay");
            mesh.relays.keep_home(Home { session, address: Some(address) }).await;
        }
        Ok(_) => {}
        Err(error) => tracing::debug!(address = %address.get(), error, "no relay session"),
    }
    address
}
