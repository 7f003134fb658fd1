//! The relays of one mesh: this node's sessions with other relays, and the relay that it runs itself.
//!
//! A *home* relay is one that this node advertises and accepts connection offers from. To dial a peer, this
//! node also opens sessions with the peer's home relays. Such a session lasts as long as a path uses it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use peerchannel_nat::{Relay, RelayLimits, RelaySession, WeakRelaySession};
use peerchannel_wire::{MeshKey, RelayAddress};
use tokio::sync::{mpsc, watch};

use super::websocket_table::WebSockets;

/// Limits of the relay that a member runs. `CLIENTS_MAX` is the number of clients, `BYTES_PER_SECOND` the
/// rate per client (20 Mbit/s), and `TOTAL_BYTES_PER_SECOND` the total rate (50 Mbit/s). They are a guess at
/// what an ordinary machine, not a dedicated server, can spare.
const CLIENTS_MAX: usize = 256;
const BYTES_PER_SECOND: u64 = 2_500_000;
const TOTAL_BYTES_PER_SECOND: u64 = 6_250_000;

/// Maximum number of queued addresses of members that this node might use as its relays. Further addresses
/// are dropped.
const SUGGESTIONS_MAX: usize = 16;

/// The session with the relay at one address. A dial holds the lock while it opens the session, so that
/// concurrent dials share one session.
pub(super) type Slot = Arc<tokio::sync::Mutex<WeakRelaySession>>;

pub(crate) struct Relays {
    pub(super) mesh: MeshKey,
    /// The relay that this node runs for other members.
    pub(super) own: Relay,
    pub(super) websockets: Arc<WebSockets>,
    /// Whether this node expects to get a home relay (a relay that it advertises), from a directory service or
    /// over a WebSocket.
    expects_home: bool,
    slots: Mutex<HashMap<SocketAddr, Slot>>,
    homes: watch::Sender<Vec<Home>>,
    suggestions: mpsc::Sender<SocketAddr>,
    /// How the proxy failed the latest attempt to reach a relay, until an attempt gets further.
    proxy_failure: Mutex<Option<String>>,
}

/// A home relay: a relay that this node advertises and accepts connection offers from.
#[derive(Debug, Clone)]
pub(crate) struct Home {
    pub(crate) session: RelaySession,
    /// The relay's UDP address. Unknown if only a proxy can resolve its name.
    pub(crate) address: Option<RelayAddress>,
}

impl Relays {
    /// Creates the relay state, and a receiver for the home relay candidates that dials discover.
    pub(crate) fn new(
        mesh: MeshKey,
        has_service: bool,
        websockets: Arc<WebSockets>,
    ) -> (Arc<Self>, mpsc::Receiver<SocketAddr>) {
        let mut limits = RelayLimits::default();
        limits.clients_max = CLIENTS_MAX;
        limits.bytes_per_second = BYTES_PER_SECOND;
        limits.total_bytes_per_second = TOTAL_BYTES_PER_SECOND;
        let (suggestions, suggested) = mpsc::channel(SUGGESTIONS_MAX);
        let own = Relay::new(limits);
        let homes = watch::Sender::default();
        let slots = Mutex::default();
        let proxy_failure = Mutex::default();
        let expects_home = has_service || websockets.are_used();
        (
            Arc::new(Self { mesh, own, websockets, expects_home, slots, homes, suggestions, proxy_failure }),
            suggested,
        )
    }

    pub(crate) const fn own(&self) -> &Relay {
        &self.own
    }

    pub(crate) const fn websockets(&self) -> &Arc<WebSockets> {
        &self.websockets
    }

    pub(crate) fn homes(&self) -> watch::Receiver<Vec<Home>> {
        self.homes.subscribe()
    }

    /// Returns this node's home relays. If there are none yet but one is expected, waits for it.
    pub(super) async fn await_homes(&self) -> Vec<Home> {
        let mut homes = self.homes();
        let ready = homes.wait_for(|homes| !homes.is_empty() || !self.expects_home).await;
        ready.map_or_default(|homes| homes.clone())
    }

    /// Lists a relay as a home relay until its session ends or the future is dropped. Returns immediately if
    /// it is already listed.
    pub(crate) async fn keep_home(&self, home: Home) {
        struct Listed<'a>(&'a Relays, RelaySession);
        impl Drop for Listed<'_> {
            fn drop(&mut self) {
                self.0.homes.send_modify(|homes| homes.retain(|home| home.session != self.1));
            }
        }
        let session = home.session.clone();
        session.accept_offers();
        let mut changed = session.changed();
        let is_new = self.homes.send_if_modified(|homes| {
            let is_new = homes.iter().all(|other| other.session != session);
            homes.extend(is_new.then_some(home));
            is_new
        });
        if !is_new {
            return;
        }
        let listed = Listed(self, session);
        loop {
            changed.await;
            changed = listed.1.changed();
            if listed.1.is_closed() {
                return;
            }
            // Notify the watchers, because the observed address has changed.
            self.homes.send_modify(|_| {});
        }
    }

    /// Returns whether this node reaches any home relay over UDP, which shows that UDP is not blocked.
    pub(super) fn has_udp(&self) -> bool {
        self.homes.borrow().iter().any(|home| !home.session.is_websocket())
    }

    /// Proposes a member's address as a home relay, which is a relay that this node advertises. The address
    /// must come from an admitted member, because this node trusts its home relays to report its public
    /// address.
    pub(super) fn suggest(&self, address: SocketAddr) {
        let _ = self.suggestions.try_send(address);
    }

    pub(super) fn set_proxy_failure(&self, failure: Option<&str>) {
        *self.proxy_failure.lock().unwrap_or_else(PoisonError::into_inner) = failure.map(str::to_owned);
    }

    /// Returns a clause that names the proxy and its failure, if that is why relays cannot be reached.
    pub(super) fn proxy_failure(&self) -> Option<String> {
        if self.has_udp() {
            return None;
        }
        self.proxy_failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn slot(&self, address: SocketAddr) -> Slot {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let is_live = |slot: &Slot| slot.try_lock().is_ok_and(|session| session.upgrade().is_some());
        slots.retain(|_, slot| Arc::strong_count(slot) > 1 || is_live(slot));
        slots.entry(address).or_default().clone()
    }
}
