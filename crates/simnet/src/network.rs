//! The network and its sockets: one queue of datagrams in flight, and one task that delivers them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel_transport::DatagramSocket;
use rand_core::{Rng, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::line::Line;
use crate::traffic::Traffic;

/// Capacity of a socket's receive queue in datagrams, which models the OS's 2 MiB buffer. Further datagrams
/// are dropped.
const RECEIVED_MAX: usize = 1400;

/// The impairments that the network applies to every datagram.
#[derive(Debug, Clone)]
pub struct Conditions {
    /// Maximum jitter, as a share of the one-way delay. Each datagram is further delayed by a uniformly
    /// random amount up to this maximum. Datagrams between the same two sockets stay in order. Default none.
    pub jitter: f64,
    /// The share of datagrams that are lost, 0 to 1. Default none.
    pub loss: f64,
    /// Bits a second that one socket can send. Default unlimited.
    pub uplink: Option<u64>,
    /// Maximum queueing delay at a socket's uplink or downlink. A datagram that would wait longer is dropped. Default 100
    /// ms, which models a home router's buffer (a guess).
    pub uplink_queue: Duration,
    /// Maximum datagram size in bytes, excluding headers. Default 1472, as on Ethernet.
    pub datagram_max: usize,
}

impl Default for Conditions {
    fn default() -> Self {
        Self {
            jitter: 0.0,
            loss: 0.0,
            uplink: None,
            uplink_queue: Duration::from_millis(100),
            datagram_max: 1472,
        }
    }
}

/// A simulated UDP network. Clones are cheap handles, and the network runs until the last one is dropped.
#[derive(Debug, Clone)]
pub struct Network {
    shared: Arc<Shared>,
}

/// A simulated UDP socket, bound to one address on the network.
#[derive(Debug)]
pub struct Socket {
    address: SocketAddr,
    generation: u64,
    shared: Arc<Shared>,
}

type Delay = Box<dyn Fn(SocketAddr, SocketAddr) -> Duration + Send + Sync>;

struct Shared {
    conditions: Conditions,
    delay: Delay,
    // Ticks are counted from here.
    begin: Instant,
    state: Mutex<State>,
    // Wakes the delivery task when a datagram is due earlier than the one it is waiting for.
    earlier: Notify,
}

struct State {
    rng: ChaCha8Rng,
    // By arrival, then by the order of sending.
    in_flight: BTreeMap<(Instant, u64), Datagram>,
    next_number: u64,
    hosts: BTreeMap<SocketAddr, Host>,
    // The latest arrival by sender and receiver: jitter does not reorder.
    latest: BTreeMap<(SocketAddr, SocketAddr), Instant>,
    disturbed: BTreeMap<SocketAddr, Disturbance>,
    // The addresses on one side of the partition.
    apart: BTreeSet<SocketAddr>,
    // Senders and receivers between which a firewall drops everything.
    blocked: BTreeSet<(SocketAddr, SocketAddr)>,
    // Datagrams to or from an address that is on hold.
    held: Vec<Datagram>,
    // NATs, keyed by the private address behind each.
    nats: BTreeMap<SocketAddr, Nat>,
}

/// A NAT in front of one node.
struct Nat {
    outside: SocketAddr,
    // The destinations that the node has sent to, from which inbound datagrams are allowed.
    opened: BTreeSet<SocketAddr>,
}

impl State {
    /// Returns the socket address that receives a datagram, or `None` if a NAT filters it.
    fn destination(&self, from: SocketAddr, to: SocketAddr) -> Option<SocketAddr> {
        if self.nats.contains_key(&to) {
            return None;
        }
        match self.nats.iter().find(|(_, router)| router.outside == to) {
            Some((inside, router)) => router.opened.contains(&from).then_some(*inside),
            None => Some(to),
        }
    }

    /// Maps a NAT's public address to the node behind it. Other addresses map to themselves.
    fn node_at(&self, address: SocketAddr) -> SocketAddr {
        let router = self.nats.iter().find(|(_, router)| router.outside == address);
        router.map_or(address, |(inside, _)| *inside)
    }
}

/// A fault applied to the datagrams from and to an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Disturbance {
    Held,
    Lost,
}

struct Datagram {
    from: SocketAddr,
    to: SocketAddr,
    bytes: Vec<u8>,
    // Whether the datagram has passed the receiver's downlink.
    is_downloaded: bool,
}

#[derive(Default)]
struct Host {
    // Generation of the open socket at this address; zero if it is closed.
    open: u64,
    generation: u64,
    received: VecDeque<(SocketAddr, Vec<u8>)>,
    waker: Option<Waker>,
    sent: Traffic,
    received_bytes: u64,
    uplink: Line,
    downlink: Line,
}

impl Network {
    /// Creates a network with an RNG seed and a function that gives the one-way delay between two addresses.
    ///
    /// Must be called within a tokio runtime, at its first instant, so that the network's ticks align with
    /// the runtime's timers.
    pub fn new(
        seed: u64,
        conditions: Conditions,
        delay: impl Fn(SocketAddr, SocketAddr) -> Duration + Send + Sync + 'static,
    ) -> Self {
        let state = State {
            rng: ChaCha8Rng::seed_from_u64(seed),
            in_flight: BTreeMap::new(),
            next_number: 0,
            hosts: BTreeMap::new(),
            latest: BTreeMap::new(),
            disturbed: BTreeMap::new(),
            apart: BTreeSet::new(),
            blocked: BTreeSet::new(),
            held: Vec::new(),
            nats: BTreeMap::new(),
        };
        let shared = Arc::new(Shared {
            conditions,
            delay: Box::new(delay),
            begin: Instant::now(),
            state: Mutex::new(state),
            earlier: Notify::new(),
        });
        // The task wakes at least once a second, so it ends soon after the last handle is dropped.
        tokio::spawn(deliver(Arc::downgrade(&shared)));
        Self { shared }
    }

    /// Binds a socket to an address, replacing any previous socket there. The address's traffic counters
    /// carry over.
    #[must_use]
    pub fn socket(&self, address: SocketAddr) -> Socket {
        let mut state = self.shared.state();
        let host = state.hosts.entry(address).or_default();
        host.generation += 1;
        host.open = host.generation;
        host.received.clear();
        Socket { address, generation: host.generation, shared: self.shared.clone() }
    }

    /// Limits the bits per second that an address can send and receive. `uplink` replaces [`Conditions::uplink`].
    pub fn set_line(&self, address: SocketAddr, uplink: u64, downlink: u64) {
        let mut state = self.shared.state();
        let host = state.hosts.entry(address).or_default();
        host.uplink.set_rate(uplink);
        host.downlink.set_rate(downlink);
    }

    /// Puts the node at `inside` behind a NAT without port forwarding. Peers see it at `outside`, and their
    /// datagrams pass only if the node has sent to their address before. Datagrams sent directly to `inside`
    /// are dropped.
    pub fn put_behind_router(&self, inside: SocketAddr, outside: SocketAddr) {
        self.shared.state().nats.insert(inside, Nat { outside, opened: BTreeSet::new() });
    }

    /// Returns the traffic that an address has sent so far, including dropped datagrams.
    #[must_use]
    pub fn sent(&self, address: SocketAddr) -> Traffic {
        self.shared.state().hosts.get(&address).map_or_default(|host| host.sent.clone())
    }

    /// Returns the bytes that have reached the sockets at an address so far, headers included.
    #[must_use]
    pub fn received_bytes(&self, address: SocketAddr) -> u64 {
        self.shared.state().hosts.get(&address).map_or(0, |host| host.received_bytes)
    }

    /// Drops all datagrams from and to an address, including those in flight. This simulates a crashed
    /// machine or an unplugged cable.
    pub fn silence(&self, address: SocketAddr) {
        self.shared.state().disturbed.insert(address, Disturbance::Lost);
    }

    /// Holds back all datagrams from and to an address, so that peers see a stopped process. The node itself
    /// keeps running: its timers fire, and it gets no replies.
    pub fn hold(&self, address: SocketAddr) {
        self.shared.state().disturbed.insert(address, Disturbance::Held);
    }

    /// Partitions the network, so that datagrams between the addresses in `side` and all other addresses are
    /// dropped. Replaces any earlier partition, so an empty `side` heals the network.
    pub fn partition(&self, side: impl IntoIterator<Item = SocketAddr>) {
        self.shared.state().apart = side.into_iter().collect();
    }

    /// Drops all datagrams between two addresses from now on, as a firewall does.
    pub fn block(&self, one: SocketAddr, other: SocketAddr) {
        self.shared.state().blocked.extend([(one, other), (other, one)]);
    }

    /// Ends [`silence`](Self::silence) or [`hold`](Self::hold). Held datagrams are delivered immediately.
    pub fn restore(&self, address: SocketAddr) {
        let mut state = self.shared.state();
        let state = &mut *state;
        state.disturbed.remove(&address);
        let now = self.shared.tick(Instant::now());
        let held = std::mem::take(&mut state.held);
        let is_free = |held: &Datagram| [held.from, held.to].map(|at| state.node_at(at)).contains(&address);
        let (free, held): (Vec<_>, Vec<_>) = held.into_iter().partition(is_free);
        state.held = held;
        for datagram in free {
            state.next_number += 1;
            state.in_flight.insert((now, state.next_number), datagram);
        }
        self.shared.earlier.notify_one();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Rounds `at` to the nearest tick of the network's millisecond clock. The result is never earlier than
    /// the current time.
    fn tick(&self, at: Instant) -> Instant {
        let nanos = at.duration_since(self.begin).as_nanos() + 500_000;
        let tick = self.begin + Duration::from_millis(u64::try_from(nanos / 1_000_000).unwrap_or(u64::MAX));
        tick.max(Instant::now())
    }

    fn send(&self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        let now = Instant::now();
        let mut state = self.state();
        let state = &mut *state;
        let Some(host) = state.hosts.get_mut(&from) else { return };
        host.sent.add(bytes.len());
        let seen = state.nats.get_mut(&from).map_or(from, |router| {
            router.opened.insert(to);
            router.outside
        });
        if bytes.len() > self.conditions.datagram_max {
            return;
        }
        let Conditions { uplink, uplink_queue, .. } = self.conditions;
        let Some(leaves) = host.uplink.pass(now, bytes.len(), uplink, uplink_queue) else { return };
        // Always draw both values, so that changing one condition does not shift the other's random sequence.
        let (lost, jitter) = (share(&mut state.rng), share(&mut state.rng));
        let is_apart = state.apart.contains(&from) != state.apart.contains(&to);
        if lost < self.conditions.loss || is_apart || state.blocked.contains(&(from, to)) {
            return;
        }
        let due = leaves + (self.delay)(from, to).mul_f64(1.0 + self.conditions.jitter * jitter);
        let latest = state.latest.entry((from, to)).or_insert(due);
        *latest = due.max(*latest);
        let arrival = self.tick(*latest);
        let first = state.in_flight.first_key_value().is_none_or(|((at, _), _)| arrival < *at);
        state.next_number += 1;
        let datagram = Datagram { from: seen, to, bytes: bytes.to_vec(), is_downloaded: false };
        state.in_flight.insert((arrival, state.next_number), datagram);
        if first {
            self.earlier.notify_one();
        }
    }

    /// Delivers the datagrams that are due, and returns the arrival time of the next one.
    fn deliver_due(&self) -> Option<Instant> {
        let now = Instant::now();
        let mut state = self.state();
        let state = &mut *state;
        while let Some(entry) = state.in_flight.first_entry() {
            let at = entry.key().0;
            if at > now {
                return Some(at);
            }
            let datagram = entry.remove();
            let Datagram { from, to, .. } = datagram;
            let disturbance = |address| state.disturbed.get(&state.node_at(address));
            match disturbance(from).max(disturbance(to)) {
                Some(Disturbance::Lost) => continue,
                Some(Disturbance::Held) => {
                    state.held.push(datagram);
                    continue;
                }
                None => {}
            }
            let Some(to) = state.destination(from, to) else { continue };
            let Some(host) = state.hosts.get_mut(&to).filter(|host| host.open > 0) else { continue };
            if !datagram.is_downloaded && host.downlink.is_limited() {
                let passed =
                    host.downlink.pass(now, datagram.bytes.len(), None, self.conditions.uplink_queue);
                if let Some(passed) = passed {
                    state.next_number += 1;
                    let key = (self.tick(passed), state.next_number);
                    state.in_flight.insert(key, Datagram { is_downloaded: true, ..datagram });
                }
                continue;
            }
            host.received_bytes += datagram.bytes.len() as u64 + crate::traffic::HEADERS;
            if host.received.len() < RECEIVED_MAX {
                host.received.push_back((from, datagram.bytes));
            }
            if let Some(waker) = host.waker.take() {
                waker.wake();
            }
        }
        None
    }
}

async fn deliver(shared: Weak<Shared>) {
    loop {
        let Some(shared) = shared.upgrade() else { return };
        let next_poll = Instant::now() + Duration::from_secs(1);
        let next = shared.deliver_due().map_or(next_poll, |at| at.min(next_poll));
        let earlier = shared.earlier.notified();
        // Poll in a fixed order, so that the same seed gives the same run.
        tokio::select! {
            biased;
            () = sleep_until(next) => {}
            () = earlier => {}
        }
    }
}

/// Returns a uniform random number from 0 to 1.
fn share(rng: &mut ChaCha8Rng) -> f64 {
    f64::from(rng.next_u32()) / f64::from(u32::MAX)
}

impl DatagramSocket for Socket {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn send(&self, to: SocketAddr, datagram: &[u8]) {
        self.shared.send(self.address, to, datagram);
    }

    fn poll_recv(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut state = self.shared.state();
        let of_this = |host: &&mut Host| host.open == self.generation;
        let Some(host) = state.hosts.get_mut(&self.address).filter(of_this) else { return Poll::Pending };
        let Some((from, bytes)) = host.received.pop_front() else {
            host.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let len = bytes.len().min(buffer.len());
        buffer[..len].copy_from_slice(&bytes[..len]);
        Poll::Ready(Ok((len, from)))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        if let Some(host) = state.hosts.get_mut(&self.address).filter(|host| host.open == self.generation) {
            host.open = 0;
            host.received.clear();
            host.waker = None;
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("conditions", &self.conditions).finish_non_exhaustive()
    }
}
