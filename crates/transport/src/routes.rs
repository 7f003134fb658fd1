//! The routing table of an endpoint's socket. It routes the datagrams of tunnels, and diverts datagrams that
//! are not QUIC.
//!
//! # Invariants
//! * A real address maps to (is an *alias* of) at most one tunnel.
//! * An address that a direct connection or dial uses is *pinned*, and never becomes an alias. The reason is
//!   that a QUIC client drops packets that do not come from the address that it dialed.
//! * An address does not become an alias during an incoming handshake from it either. The connection would
//!   migrate to the tunnel, and its client would drop the packets that then arrive through the relay.
//! * The table holds no socket. A connection that references the table therefore does not keep the UDP port
//!   bound.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use peerchannel_runtime::time::Instant;
use tokio::sync::mpsc;

use crate::path::Path;
use crate::tunnel::{Tunnel, TunnelState};

/// Capacity of the queue of datagrams that have arrived through relays and wait for QUIC to read them. It
/// holds a few of QUIC's receive batches. While the queue is full, tunnels wait before adding more.
const INJECTED_MAX: usize = 256;

/// Capacity of each queue of non-QUIC datagrams that `Endpoint::intercept` diverts from the socket (a guess).
/// Further datagrams are dropped.
const INTERCEPTED_MAX: usize = 256;

/// Longest datagram that is intercepted: Ethernet's MTU.
const INTERCEPTED_BYTES_MAX: usize = 1500;

/// Maximum number of real addresses that map to one tunnel: a LAN address, a NAT address and two IPv6
/// addresses. The oldest is evicted.
const ALIASES_MAX: usize = 4;

/// Maximum number of recently contacted hosts to remember (a guess: several times a node's number of
/// connections).
const CONTACTED_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");

/// How long after this endpoint's last packet to a host a NAT or firewall may still admit packets from that
/// host (RFC 4787 section 4.3).
const CONTACTED_FOR: Duration = Duration::from_secs(300);

/// A datagram and its source.
pub(crate) type Received = (SocketAddr, Bytes);

/// Returns whether `address` is a tunnel's virtual address. Tunnels use 0.0.0.0/8, which is never a real
/// destination (RFC 1122 section 3.2.1.3).
pub(crate) fn is_virtual(address: SocketAddr) -> bool {
    matches!(address.ip().to_canonical(), IpAddr::V4(ip) if ip.octets()[0] == 0)
}

/// Converts an IPv4-mapped address to plain IPv4.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        IpAddr::V6(_) => address,
    }
}

#[derive(Debug)]
pub(crate) struct Routes {
    table: Mutex<Table>,
    injected: mpsc::Sender<Received>,
}

#[derive(Debug)]
pub(crate) struct Table {
    tunnels: HashMap<SocketAddr, Entry>,
    tunnels_opened: u64,
    aliases: HashMap<SocketAddr, Arc<TunnelState>>,
    /// Number of direct connections and dials that use each real address. No tunnel may claim these
    /// addresses.
    pinned: HashMap<SocketAddr, usize>,
    /// The source of each incoming handshake in progress. No tunnel may claim these addresses, but unlike
    /// pinned ones, they are not validated and do not count as contacted.
    accepting: Vec<SocketAddr>,
    contacted: LruCache<IpAddr, Instant>,
    interceptors: Vec<(&'static [u8], mpsc::Sender<Received>)>,
}

#[derive(Debug)]
struct Entry {
    state: Arc<TunnelState>,
    /// The real addresses that map to this tunnel, oldest first.
    aliases: Vec<SocketAddr>,
}

impl Routes {
    /// Creates the table, and the receiver for datagrams that its tunnels get from relays.
    pub(crate) fn new() -> (Arc<Self>, mpsc::Receiver<Received>) {
        let (injected, receiver) = mpsc::channel(INJECTED_MAX);
        let table = Table {
            tunnels: HashMap::new(),
            tunnels_opened: 0,
            aliases: HashMap::new(),
            pinned: HashMap::new(),
            accepting: Vec::new(),
            contacted: LruCache::sparse(CONTACTED_MAX),
            interceptors: Vec::new(),
        };
        (Arc::new(Self { table: Mutex::new(table), injected }), receiver)
    }

    pub(crate) fn open_tunnel(self: &Arc<Self>, peer: SocketAddr) -> Tunnel {
        let mut table = self.lock();
        // 31 bits of a counter, in an address whose IP and port are not zero.
        let [.., d, c, b, a] = table.tunnels_opened.to_be_bytes();
        table.tunnels_opened += 1;
        let address = SocketAddr::from((Ipv4Addr::new(0, 1, b, a), u16::from_be_bytes([d | 0x80, c])));
        let state = Arc::new(TunnelState::new(address, peer));
        table.tunnels.insert(address, Entry { state: state.clone(), aliases: Vec::new() });
        Tunnel::new(state, self.clone())
    }

    pub(crate) fn remove_tunnel(&self, address: SocketAddr) {
        self.remove_aliases(address);
        self.lock().tunnels.remove(&address);
    }

    pub(crate) fn remove_aliases(&self, tunnel: SocketAddr) {
        let table = &mut *self.lock();
        for alias in table.tunnels.get_mut(&tunnel).into_iter().flat_map(|entry| entry.aliases.drain(..)) {
            table.aliases.remove(&alias);
        }
    }

    /// Makes the real address `alias` belong to `tunnel`, so that QUIC sees its datagrams as coming from the
    /// tunnel. Removes the address from any other tunnel. Returns `false` if a direct connection or handshake
    /// is using the address.
    pub(crate) fn add_alias(&self, alias: SocketAddr, tunnel: &Arc<TunnelState>) -> bool {
        let (table, alias) = (&mut *self.lock(), canonical(alias));
        if table.pinned.contains_key(&alias) || table.accepting.contains(&alias) {
            return false;
        }
        if let Some(former) = table.aliases.insert(alias, tunnel.clone())
            && let Some(entry) = table.tunnels.get_mut(&former.address())
        {
            entry.aliases.retain(|other| *other != alias);
        }
        if let Some(entry) = table.tunnels.get_mut(&tunnel.address()) {
            entry.aliases.push(alias);
            if entry.aliases.len() > ALIASES_MAX {
                table.aliases.remove(&entry.aliases.remove(0));
            }
        }
        true
    }

    /// Returns the address that QUIC must dial to reach the real address `address`.
    ///
    /// If `address` belongs to a tunnel, the result is the tunnel's virtual address. Otherwise the result is
    /// `address` itself, together with a guard. While the guard exists, no tunnel can claim `address`.
    pub(crate) fn begin_dial(self: &Arc<Self>, address: SocketAddr) -> (SocketAddr, Option<Pinned>) {
        let mut table = self.lock();
        table.note_contacted(address);
        match table.aliases.get(&canonical(address)) {
            Some(tunnel) => (tunnel.address(), None),
            None => (address, Some(self.pin_in(&mut table, address))),
        }
    }

    /// Keeps tunnels from claiming `address` during an incoming handshake from it.
    ///
    /// Returns `None` if a tunnel has claimed the address since the handshake's first packet arrived. QUIC
    /// would see the handshake's other packets come from that tunnel.
    pub(crate) fn begin_accept(self: &Arc<Self>, address: SocketAddr) -> Option<Accepting> {
        let (mut table, address) = (self.lock(), canonical(address));
        if table.aliases.contains_key(&address) {
            return None;
        }
        table.accepting.push(address);
        Some(Accepting { routes: self.clone(), address })
    }

    /// Marks a real address as in direct use. No tunnel can claim the address until the guard is dropped.
    pub(crate) fn pin(self: &Arc<Self>, address: SocketAddr) -> Pinned {
        self.pin_in(&mut self.lock(), address)
    }

    fn pin_in(self: &Arc<Self>, table: &mut Table, address: SocketAddr) -> Pinned {
        let address = canonical(address);
        *table.pinned.entry(address).or_default() += 1;
        Pinned { routes: self.clone(), address }
    }

    pub(crate) async fn inject(&self, from: SocketAddr, datagram: Bytes) {
        // Fails only when the endpoint is closed.
        let _ = self.injected.send((from, datagram)).await;
    }

    pub(crate) fn intercept(&self, prefix: &'static [u8]) -> mpsc::Receiver<Received> {
        let (sender, receiver) = mpsc::channel(INTERCEPTED_MAX);
        let mut table = self.lock();
        table.interceptors.retain(|(_, sender)| !sender.is_closed());
        table.interceptors.push((prefix, sender));
        receiver
    }

    pub(crate) fn tunnel(&self, address: SocketAddr) -> Option<Arc<TunnelState>> {
        self.lock().tunnels.get(&canonical(address)).map(|entry| entry.state.clone())
    }

    /// Returns the real peer address and path for an address that QUIC reports, or `None` for a closed
    /// tunnel.
    pub(crate) fn locate(&self, address: SocketAddr) -> Option<(SocketAddr, Path)> {
        if is_virtual(address) {
            return self.tunnel(address).map(|tunnel| tunnel.locate());
        }
        Some((SocketAddr::new(address.ip().to_canonical(), address.port()), Path::Direct))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    /// Returns the tunnel that datagrams from a real address belong to.
    pub(crate) fn alias(&self, from: SocketAddr) -> Option<&TunnelState> {
        if self.aliases.is_empty() {
            None
        } else {
            self.aliases.get(&canonical(from)).map(|tunnel| &**tunnel)
        }
    }

    /// Passes a datagram to every interceptor whose prefix matches. Returns whether any matched.
    pub(crate) fn offer(&self, from: SocketAddr, datagram: &[u8]) -> bool {
        let mut taken = false;
        for (prefix, reader) in &self.interceptors {
            if datagram.starts_with(prefix) && datagram.len() <= INTERCEPTED_BYTES_MAX {
                let _ = reader.try_send((canonical(from), Bytes::copy_from_slice(datagram)));
                taken = true;
            }
        }
        taken
    }

    pub(crate) fn note_contacted(&mut self, address: SocketAddr) {
        self.contacted.put(address.ip().to_canonical(), Instant::now());
    }

    /// Returns whether this endpoint has recently contacted the host of `address`. If so, a local NAT or
    /// firewall may still admit packets from that host.
    pub(crate) fn has_contacted(&self, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        self.contacted.peek(&ip).is_some_and(|at| at.elapsed() < CONTACTED_FOR)
            || self.pinned.keys().chain(self.aliases.keys()).any(|other| other.ip() == ip)
    }
}

/// A guard that marks a real address as in direct use.
#[derive(Debug)]
pub(crate) struct Pinned {
    routes: Arc<Routes>,
    address: SocketAddr,
}

impl Drop for Pinned {
    fn drop(&mut self) {
        let mut table = self.routes.lock();
        table.note_contacted(self.address);
        match table.pinned.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(table.pinned.remove(&self.address)),
        }
    }
}

/// A guard that marks an address as the source of an incoming handshake.
#[derive(Debug)]
pub(crate) struct Accepting {
    routes: Arc<Routes>,
    address: SocketAddr,
}

impl Drop for Accepting {
    fn drop(&mut self) {
        let accepting = &mut self.routes.lock().accepting;
        if let Some(index) = accepting.iter().position(|other| *other == self.address) {
            accepting.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 7], port))
    }

    fn owner(routes: &Routes, address: SocketAddr) -> Option<SocketAddr> {
        routes.lock().alias(address).map(TunnelState::address)
    }

    #[test]
    fn tunnel_cannot_claim_an_address_in_direct_use() {
        let (routes, _) = Routes::new();
        let tunnel = routes.open_tunnel(at(1));
        let (dialed, pinned) = routes.begin_dial(at(1));
        assert_eq!((dialed, tunnel.accept_direct(at(1))), (at(1), false));
        drop(pinned);
        assert!(tunnel.accept_direct(at(1)));
        assert_eq!(routes.begin_dial(at(1)).0, tunnel.address(), "a later dial goes through the tunnel");
    }

    #[test]
    fn address_serves_either_an_incoming_handshake_or_a_tunnel() {
        let (routes, _) = Routes::new();
        let tunnel = routes.open_tunnel(at(1));
        let (first, second) = (routes.begin_accept(at(1)), routes.begin_accept(at(1)));
        drop(first);
        assert!(!tunnel.accept_direct(at(1)));
        drop(second);
        assert!(!routes.lock().has_contacted(at(1)));
        assert!(tunnel.accept_direct(at(1)));
        assert!(routes.begin_accept(at(1)).is_none());
    }

    #[test]
    fn address_belongs_to_the_tunnel_that_accepted_it_last() {
        let (routes, _) = Routes::new();
        let (old, new) = (routes.open_tunnel(at(1)), routes.open_tunnel(at(1)));
        assert!(old.accept_direct(at(1)) && new.accept_direct(at(1)));
        drop(old);
        assert_eq!(owner(&routes, at(1)), Some(new.address()));
        drop(new);
        assert_eq!(owner(&routes, at(1)), None);
    }

    #[test]
    fn tunnel_releases_the_address_of_an_abandoned_direct_path() {
        let (routes, _) = Routes::new();
        let tunnel = routes.open_tunnel(at(1));
        assert!(tunnel.accept_direct(at(1)));
        tunnel.use_direct(at(1));
        tunnel.abandon_direct();
        assert_eq!(owner(&routes, at(1)), Some(tunnel.address()), "it is not in doubt");
        tunnel.doubt_direct();
        tunnel.abandon_direct();
        assert_eq!(owner(&routes, at(1)), None);
    }

    #[test]
    fn tunnel_evicts_its_oldest_direct_addresses() {
        let (routes, _) = Routes::new();
        let tunnel = routes.open_tunnel(at(1));
        assert!((1..=100).all(|port| tunnel.accept_direct(at(port))));
        assert_eq!(routes.lock().aliases.len(), ALIASES_MAX);
        assert_eq!(owner(&routes, at(100)), Some(tunnel.address()));
    }
}
