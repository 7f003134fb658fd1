//! The thread that drives the mDNS responder and browser, and the handle through which the resolver uses
//! them.
//!
//! The thread handles one packet at a time, and queues nothing: what it cannot keep up with, the kernel
//! drops. A flood therefore fills no queue. It can delay the application's runtime only through the lock on
//! the state, and by waking pending lookups with announcements of a mesh that was looked up.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use mio::{Events, Poll, Token, Waker};
use peerchannel_wire::MeshKey;
use tokio::sync::Notify;

use crate::lan::LanOptions;
use crate::lan::browser::Browser;
use crate::lan::link::{Interfaces, LinkId};
use crate::lan::packet::Message;
use crate::lan::record::{InstanceName, Tag};
use crate::lan::responder::Responder;
use crate::lan::sockets::{Arrival, Membership, PACKET_BYTES_MAX, Read, Sockets, Transmits};
use crate::resolver::{Found, Registration, ResolverError};

/// Interval at which the interfaces are read and the cache is expired, besides at each call (a guess).
const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// Random delay in ms of a multicast answer, which spreads the answers of many nodes (RFC 6762 section 6).
const ANSWER_DELAY_MS: Range<u64> = 20..120;

/// Number of turns with only read errors after which the thread pauses (a guess). An error usually concerns a
/// single packet, as when Windows reports that a unicast answer was refused.
const FAILED_TURNS_MAX: u32 = 64;

/// Length of the pause that keeps a persistent read error from occupying a core.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// The token of all events. The thread reads every socket whenever it wakes.
const ANY: Token = Token(0);

/// The handle of a running mDNS thread. Dropping it withdraws all announcements and ends the thread.
pub(super) struct Daemon {
    shared: Arc<Shared>,
}

struct Shared {
    sockets: Sockets,
    /// The names of the interfaces to use, or none for all.
    interface_names: Vec<String>,
    state: Mutex<State>,
    waker: Waker,
    /// Notified when an instance of a mesh that was looked up is cached.
    changed: Notify,
}

struct State {
    responder: Responder,
    browser: Browser,
    interfaces: Interfaces,
    memberships: BTreeMap<LinkId, Membership>,
    next_scan: Instant,
    is_stopped: bool,
}

/// Decides how long the thread waits for events after it has read each socket once.
#[derive(Default)]
struct Backoff {
    failed_turns: u32,
}

impl Daemon {
    /// Binds the sockets and starts the thread.
    pub(super) fn start(options: &LanOptions) -> io::Result<Self> {
        let poll = Poll::new()?;
        let shared = Arc::new(Shared {
            sockets: Sockets::bind(options.port, poll.registry(), ANY)?,
            interface_names: options.interfaces.clone(),
            state: Mutex::new(State {
                responder: Responder::new(options.listening),
                browser: Browser::default(),
                interfaces: Interfaces::default(),
                memberships: BTreeMap::new(),
                next_scan: Instant::now(),
                is_stopped: false,
            }),
            waker: Waker::new(poll.registry(), ANY)?,
            changed: Notify::new(),
        });
        let for_thread = shared.clone();
        std::thread::Builder::new().name("mdns".to_owned()).spawn(move || for_thread.run(poll))?;
        Ok(Self { shared })
    }

    /// Adds or replaces a registration, and announces it.
    pub(super) fn register(&self, registration: &Registration) -> Result<(), ResolverError> {
        self.call(|state, now, _| {
            self.shared.scan(state, now);
            state.responder.register(now, registration, &state.interfaces)?;
            state.browser.note_own(state.responder.addresses());
            Ok(())
        })
    }

    /// Withdraws a registration. Its first goodbye is sent when this returns.
    pub(super) fn unregister(&self, registration: &Registration) {
        let name = InstanceName::of(registration.mesh, registration.node);
        self.call(|state, now, transmits| state.responder.unregister(now, &name, transmits));
    }

    /// Queries for the nodes of a mesh, unless the cache is current.
    pub(super) fn look_up(&self, mesh: MeshKey) {
        self.call(|state, now, _| {
            self.shared.scan(state, now);
            let has_nodes = !state.others(mesh, 1).is_empty();
            state.browser.look_up(now, Tag::of(mesh), has_nodes, &state.interfaces);
        });
    }

    /// Waits until `count` nodes of a mesh are cached. Cancel safe.
    pub(super) async fn wait_for(&self, mesh: MeshKey, count: usize) {
        loop {
            // Created before the check, so that no notification is missed.
            let changed = self.shared.changed.notified();
            if self.others(mesh, count).len() >= count {
                return;
            }
            changed.await;
        }
    }

    /// Returns at most `max` discovered nodes of a mesh, excluding this process's own.
    pub(super) fn others(&self, mesh: MeshKey, max: usize) -> Vec<Found> {
        lock(&self.shared.state).others(mesh, max)
    }

    /// Returns how long a lookup that has just found a node should wait for more.
    pub(super) fn answers_pending_for(&self) -> Duration {
        lock(&self.shared.state).browser.answers_pending_for(Instant::now())
    }

    pub(super) fn holds(&self, registration: &Registration) -> bool {
        lock(&self.shared.state).responder.holds(&InstanceName::of(registration.mesh, registration.node))
    }

    /// Changes the state, sends what is due, and wakes the thread because its next deadline may have changed.
    fn call<T>(&self, act: impl FnOnce(&mut State, Instant, &mut Transmits) -> T) -> T {
        let result = self.shared.step(|state, now, transmits| {
            let result = act(state, now, transmits);
            state.on_timeout(now, transmits);
            result
        });
        if let Err(error) = self.shared.waker.wake() {
            tracing::debug!(%error, "the mDNS thread could not be woken");
        }
        result
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.call(|state, _, transmits| {
            state.responder.unregister_all(transmits);
            state.is_stopped = true;
        });
    }
}

impl std::fmt::Debug for Daemon {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Daemon").field("port", &self.shared.sockets.port()).finish_non_exhaustive()
    }
}

impl Shared {
    fn run(&self, mut poll: Poll) {
        let (mut events, mut buffer) = (Events::with_capacity(8), vec![0; PACKET_BYTES_MAX]);
        let (mut reads, mut backoff) = (Vec::new(), Backoff::default());
        while let Some(deadline) = self.on_wake() {
            // One packet per socket and turn, so that a flood starves neither a socket nor the timers.
            reads.clear();
            for receiver in self.sockets.receivers() {
                let read = receiver.receive(&mut buffer);
                if let Read::Packet(arrival) = read
                    && let Some(message) = buffer.get(..arrival.bytes).and_then(Message::decode)
                {
                    self.on_message(arrival, message);
                }
                reads.push(read);
            }
            if let Some(wait) = backoff.wait_after(&reads, deadline.duration_since(Instant::now()))
                && let Err(error) = poll.poll(&mut events, Some(wait))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return tracing::error!(%error, "mDNS has stopped: its sockets cannot be polled");
            }
        }
    }

    /// Handles what is due. Returns the next deadline, or `None` if the thread should end.
    fn on_wake(&self) -> Option<Instant> {
        self.step(|state, now, transmits| {
            if state.next_scan <= now {
                self.scan(state, now);
            }
            state.on_timeout(now, transmits);
            let timeouts = [state.responder.poll_timeout(), state.browser.poll_timeout()];
            (!state.is_stopped).then(|| timeouts.into_iter().flatten().fold(state.next_scan, Instant::min))
        })
    }

    fn on_message(&self, Arrival { link, source, is_multicast, .. }: Arrival, message: Message) {
        let is_from_mdns_port = source.port() == self.sockets.port();
        self.step(|State { responder, browser, interfaces, .. }, now, transmits| {
            // Routers forward unicast, so it must come from a local subnet, and go only to one (RFC 6762
            // sections 5.5 and 11).
            let is_local = (is_multicast && is_from_mdns_port) || interfaces.is_on_link(source.ip());
            if !is_local || interfaces.address_on(link).is_none() {
                return;
            }
            match message {
                Message::Query(query) if is_from_mdns_port => {
                    let delay = Duration::from_millis(rand::random_range(ANSWER_DELAY_MS));
                    responder.on_query(now + delay, link, &query);
                    if query.browses {
                        browser.on_query(now, link);
                    }
                }
                Message::Query(query) => responder.on_one_shot_query(now, (link, source), &query, transmits),
                Message::Response(response) if is_from_mdns_port => {
                    let is_own = |name: &InstanceName| responder.holds(name);
                    if browser.on_response(now, (link, source.ip()), response, is_own, transmits) {
                        self.changed.notify_waiters();
                    }
                }
                Message::Response(_) => {}
            }
        });
    }

    /// Runs `act` on the state, and sends its packets.
    fn step<T>(&self, act: impl FnOnce(&mut State, Instant, &mut Transmits) -> T) -> T {
        let mut state = lock(&self.state);
        let (now, mut transmits) = (Instant::now(), Transmits::default());
        let result = act(&mut state, now, &mut transmits);
        for (to, packet) in transmits {
            if let Err(error) = self.sockets.send(to, &packet, &state.interfaces) {
                tracing::trace!(%error, ?to, "an mDNS packet was not sent");
            }
        }
        result
    }

    /// Reads the interfaces, updates the multicast group memberships, and expires the cache.
    fn scan(&self, state: &mut State, now: Instant) {
        state.next_scan = now + SCAN_INTERVAL;
        match if_addrs::get_if_addrs() {
            Ok(all) => state.set_interfaces(now, Interfaces::select(&all, &self.interface_names)),
            Err(error) => tracing::debug!(%error, "the interfaces cannot be read"),
        }
        let State { browser, interfaces, memberships, .. } = state;
        browser.on_clocks(now, SystemTime::now());
        browser.expire(now, interfaces);
        for (link, membership) in memberships.extract_if(.., |link, _| interfaces.address_on(*link).is_none())
        {
            if let Err(error) = self.sockets.leave(link, membership) {
                tracing::debug!(%error, ?link, "cannot leave the mDNS group");
            }
        }
        for link in interfaces.links() {
            let Some(own) = interfaces.address_on(link).filter(|_| !memberships.contains_key(&link)) else {
                continue;
            };
            match self.sockets.join(link, own) {
                Ok(membership) => drop(memberships.insert(link, membership)),
                Err(error) => tracing::debug!(%error, address = %own, "cannot join the mDNS group"),
            }
        }
    }
}

impl State {
    fn set_interfaces(&mut self, now: Instant, interfaces: Interfaces) {
        if interfaces == self.interfaces {
            return;
        }
        if interfaces.links().any(|link| interfaces.address_on(link) != self.interfaces.address_on(link)) {
            self.browser.on_new_link(now);
        }
        self.responder.on_interfaces_changed(now, &interfaces);
        self.browser.note_own(self.responder.addresses());
        self.interfaces = interfaces;
    }

    fn on_timeout(&mut self, now: Instant, transmits: &mut Transmits) {
        self.responder.on_timeout(now, transmits);
        self.browser.on_timeout(now, &self.interfaces, transmits);
    }

    fn others(&self, mesh: MeshKey, max: usize) -> Vec<Found> {
        self.browser.sample(Tag::of(mesh), max, &self.responder.nodes(mesh))
    }
}

impl Backoff {
    /// Returns the time to wait after a turn's `reads`, at most `limit`, or `None` to read again at once.
    fn wait_after(&mut self, reads: &[Read], limit: Duration) -> Option<Duration> {
        if reads.iter().any(|read| matches!(read, Read::Packet(_) | Read::Empty)) {
            return None;
        }
        if reads.iter().all(|read| matches!(read, Read::Drained)) {
            self.failed_turns = 0;
            return Some(limit);
        }
        self.failed_turns = (self.failed_turns + 1) % FAILED_TURNS_MAX;
        (self.failed_turns == 0).then(|| limit.min(FAILURE_PAUSE))
    }
}

/// Locks a mutex and ignores poisoning, since no panic leaves these maps and handles inconsistent.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_errors_are_retried_without_an_event_but_not_in_a_busy_loop() {
        let mut backoff = Backoff::default();
        let mut wait_after = |read| backoff.wait_after(&[Read::Drained, read], SCAN_INTERVAL);
        assert_eq!(wait_after(Read::Empty), None);
        assert_eq!(wait_after(Read::Failed), None);
        assert_eq!(wait_after(Read::Drained), Some(SCAN_INTERVAL));
        let waits: Vec<_> = (0..3 * FAILED_TURNS_MAX).filter_map(|_| wait_after(Read::Failed)).collect();
        assert_eq!(waits, [FAILURE_PAUSE; 3]);
    }
}
