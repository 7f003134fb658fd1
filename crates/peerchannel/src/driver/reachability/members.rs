//! Relay sessions with reachable members, which this node maintains while it cannot be dialed directly.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep_until};
use peerchannel_wire::RelayAddress;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::net::{Exposure, Home, MeshEntry, NodeState, RelayTarget, relay_session};
use crate::platform::addresses;

/// Target number of home relays (the relays that this node advertises), including directory services. With
/// two, the node stays reachable if one fails.
const HOMES_WANTED: usize = 2;

/// Maximum number of relay candidates. The oldest is evicted.
const KNOWN_MAX: usize = 16;

/// Initial and maximum delay before this node dials a relay candidate again. The delay doubles with each
/// attempt.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));

/// Initial and maximum delay between dials of a candidate that has never been a relay, while this node has
/// another home relay. Such a candidate is usually behind a NAT for good, and each dial costs 10 KB.
const SPARE_BACKOFF: (Duration, Duration) = (Duration::from_secs(4), Duration::from_hours(6));

/// Factor by which [`SPARE_BACKOFF`] grows with each attempt.
const SPARE_BACKOFF_FACTOR: u32 = 64;

struct Known {
    address: RelayAddress,
    due: Instant,
    backoff: Duration,
    /// The same for [`SPARE_BACKOFF`].
    spare_due: Instant,
    spare_backoff: Duration,
    /// Whether the relay has ever reported itself as reachable. This is remembered because a restarted relay
    /// may not yet know that it is reachable.
    was_home: bool,
}

impl Known {
    fn new(address: RelayAddress, now: Instant) -> Self {
        Self {
            address,
            due: now,
            backoff: BACKOFF.0,
            spare_due: now,
            spare_backoff: SPARE_BACKOFF.0,
            was_home: false,
        }
    }

    /// Returns when to dial the candidate, if this node has `homes` home relays.
    fn next_dial(&self, homes: usize) -> Instant {
        if homes == 0 || self.was_home { self.due } else { self.due.max(self.spare_due) }
    }

    /// Records a dial that was made while this node had `homes` home relays.
    fn note_dial(&mut self, now: Instant, homes: usize) {
        self.due = now + self.backoff;
        self.backoff = (self.backoff * 2).min(BACKOFF.1);
        if homes > 0 {
            self.spare_due = now + self.spare_backoff;
            self.spare_backoff = (self.spare_backoff * SPARE_BACKOFF_FACTOR).min(SPARE_BACKOFF.1);
        }
    }
}

pub(super) async fn maintain(
    node: Arc<NodeState>,
    mesh: Arc<MeshEntry>,
    mut exposure: watch::Receiver<Exposure>,
    mut suggested: mpsc::Receiver<SocketAddr>,
) {
    let mut known: VecDeque<Known> = VecDeque::new();
    let mut homes = mesh.relays().homes();
    // One task per address in `used`, while it dials and while its relay is a home.
    let mut sessions = JoinSet::new();
    let mut used = Vec::new();
    let mut is_translated = false;
    loop {
        let observed: Vec<_> = homes.borrow().iter().filter_map(|home| home.session.observed()).collect();
        if !observed.is_empty() {
            let own = addresses::of_machine();
            is_translated = observed.iter().any(|address| !own.contains(&address.ip()));
        }
        // A node that can be dialed through a NAT still needs a relay to learn its public address.
        let now = *exposure.borrow_and_update();
        let is_needed = !now.is_reachable() || (is_translated && !now.knows_address());
        if !is_needed {
            sessions.shutdown().await;
            used.clear();
        }
        let mut taken = used.clone();
        let others = homes.borrow_and_update().iter().map(|home| home.address).collect::<Vec<_>>();
        let count =
            used.len() + others.iter().filter(|home| home.is_none_or(|home| !used.contains(&home))).count();
        let homes_now = others.len();
        taken.extend(others.into_iter().flatten());
        let free = known.iter().enumerate().filter(|(_, relay)| !taken.contains(&relay.address));
        let dials = free.map(|(index, relay)| (relay.next_dial(homes_now), index));
        let next = if is_needed && count < HOMES_WANTED { dials.min() } else { None };
        tokio::select! {
            Some(address) = suggested.recv() => remember(&mut known, address),
            Some(Ok((address, was_home))) = sessions.join_next() => {
                used.retain(|other| *other != address);
                if let Some(relay) = known.iter_mut().find(|relay| was_home && relay.address == address) {
                    relay.was_home = true;
                    relay.backoff = BACKOFF.0;
                }
            }
            Ok(()) = exposure.changed() => {}
            Ok(()) = homes.changed() => {}
            Some(index) = when_due(next) => {
                let relay = &mut known[index];
                relay.note_dial(Instant::now(), homes_now);
                used.push(relay.address);
                sessions.spawn(use_as_home(node.clone(), mesh.clone(), relay.address, relay.was_home));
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

/// Adds a member's address as a relay candidate. Skips members on the local network: they are behind the same
/// NAT as this node, and so cannot relay for it.
fn remember(known: &mut VecDeque<Known>, address: SocketAddr) {
    let Some(address) = RelayAddress::new(address) else { return };
    if let Some(relay) = known.iter_mut().find(|relay| relay.address == address) {
        // The member has just answered a dial, so its backoff is shortened.
        relay.due = relay.due.min(Instant::now() + BACKOFF.0);
        relay.spare_due = relay.spare_due.min(relay.due);
    } else if !addresses::is_on_link(address.get().ip()) {
        if known.len() >= KNOWN_MAX {
            known.pop_front();
        }
        known.push_back(Known::new(address, Instant::now()));
    }
}

/// Opens a relay session with a member and, if the member is reachable, advertises it as a relay until the
/// session ends. Returns `address` and whether the member was used as a relay.
async fn use_as_home(
    node: Arc<NodeState>,
    mesh: Arc<MeshEntry>,
    address: RelayAddress,
    was_home: bool,
) -> (RelayAddress, bool) {
    match relay_session(&node, &mesh, &RelayTarget::named(address.get(), &mesh)).await {
        Ok(session) if was_home || session.is_reachable() => {
            tracing::debug!(event = "relay_up", relay = %address.get(), websocket = session.is_websocket(), "a relay");
            mesh.relays().keep_home(Home { session, address: Some(address) }).await;
            return (address, true);
        }
        Ok(_) => {}
        Err(error) => tracing::debug!(address = %address.get(), error, "no relay session"),
    }
    (address, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dials_without_a_home_relay_do_not_delay_the_search_for_a_spare_one() {
        let now = Instant::now();
        let mut known = Known::new(RelayAddress::new(([192, 0, 2, 1], 4000).into()).unwrap(), now);
        for _ in 0..3 {
            known.note_dial(now, 0);
        }
        assert_eq!(known.next_dial(1) - now, Duration::from_secs(8));
        known.note_dial(now, 1);
        assert_eq!(known.next_dial(1) - now, Duration::from_secs(16));
    }

    #[test]
    fn candidate_that_never_relayed_is_rarely_dialed_while_there_is_a_home_relay() {
        let now = Instant::now();
        let mut known = Known::new(RelayAddress::new(([192, 0, 2, 1], 4000).into()).unwrap(), now);
        let delays = [(); 4].map(|()| {
            known.note_dial(now, 1);
            [0, 1].map(|homes| (known.next_dial(homes) - now).as_secs())
        });
        assert_eq!(delays, [[2, 4], [4, 256], [8, 16_384], [16, 21_600]]);
        known.was_home = true;
        assert_eq!(known.next_dial(1), known.next_dial(0));
    }
}
