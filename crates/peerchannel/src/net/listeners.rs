//! The registry of listeners, which accept the byte streams and requests of a mesh's channels.
//!
//! A stream or a request cannot be shared, so each channel has at most one listener of each kind, and a
//! later one replaces the earlier one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_wire::{ChannelName, MissingRight};
use tokio::sync::{mpsc, watch};

use super::builtin::Builtin;
use super::request_queue::RequestQueue;
use super::stream::MemberStream;
use crate::dispatch::Registry;

/// How long after the start of its admission a session may begin exchanges. It bounds how long a peer whose
/// credential has expired can still send or receive requests, and how long an idle session is open (a guess).
pub(super) const SESSION_LIFETIME: Duration = Duration::from_secs(10);

/// Maximum number of incoming streams waiting for the application to accept them. Further ones are refused as
/// busy. Each open stream buffers up to its receive window, 1 MiB.
const WAITING_MAX: usize = 16;

/// The stream and request listeners of one mesh.
pub(crate) struct Listeners {
    tables: Mutex<Tables>,
    // Notified of each new listener, because listening can make this node a custodian.
    registry: Arc<Registry>,
    counters: RequestCounters,
}

#[derive(Default)]
struct Tables {
    // Whether the node has left the mesh. New listeners then end immediately.
    closed: bool,
    // Dropped by `close`, which wakes its receivers.
    open: watch::Sender<()>,
    // When `expire_sessions` was last called.
    sessions_expired: Option<Instant>,
    // This map and `requests` are keyed by the normalized channel name.
    streams: HashMap<ChannelName, StreamListener>,
    requests: HashMap<ChannelName, Arc<RequestQueue>>,
    builtin: HashMap<&'static str, StreamListener>,
}

impl Listeners {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        Self { tables: Mutex::default(), registry, counters: RequestCounters::default() }
    }

    /// Accepts the byte streams of a channel until the receiver is dropped.
    pub(crate) fn accept_streams(&self, channel: &ChannelName) -> mpsc::Receiver<MemberStream> {
        let (listener, streams) = mpsc::channel(WAITING_MAX);
        let mut tables = self.lock();
        if !tables.closed {
            tables.streams.retain(|_, listener| !listener.is_closed());
            tables.streams.insert(channel.normalized(), listener);
            self.registry.note_interest_change();
        }
        streams
    }

    /// Accepts the streams of a built-in service. This does not make the node a custodian.
    pub(crate) fn accept_builtin(&self, kind: Builtin) -> mpsc::Receiver<MemberStream> {
        let (listener, streams) = mpsc::channel(WAITING_MAX);
        self.lock().builtin.insert(kind.channel(), listener);
        streams
    }

    /// Accepts the requests of a channel until the queue is closed.
    pub(crate) fn accept_requests(&self, channel: &ChannelName) -> Arc<RequestQueue> {
        let mut tables = self.lock();
        if tables.closed {
            return RequestQueue::closed();
        }
        let queue = Arc::<RequestQueue>::default();
        tables.requests.retain(|_, queue| queue.is_open());
        if let Some(replaced) = tables.requests.insert(channel.normalized(), queue.clone()) {
            replaced.close();
        }
        self.registry.note_interest_change();
        queue
    }

    /// Ends all listeners, including those that are added later.
    pub(crate) fn close(&self) {
        let tables = std::mem::replace(&mut *self.lock(), Tables { closed: true, ..Tables::default() });
        for queue in tables.requests.values() {
            queue.close();
        }
        self.expire_sessions();
    }

    /// Waits until [`close`](Self::close) has been called. Cancel safe.
    pub(crate) async fn closed(&self) {
        let open = Some(self.lock()).filter(|tables| !tables.closed).map(|tables| tables.open.subscribe());
        if let Some(mut open) = open {
            let _ = open.changed().await;
        }
    }

    /// Invalidates the request sessions in both directions, including those whose admission is in progress.
    pub(crate) fn expire_sessions(&self) {
        self.lock().sessions_expired = Some(Instant::now());
    }

    /// Returns whether a request session whose admission began at `began` may carry another exchange.
    pub(crate) fn is_session_valid(&self, began: Instant) -> bool {
        began.elapsed() < SESSION_LIFETIME
            && self.lock().sessions_expired.is_none_or(|expired| expired < began)
    }

    /// Returns whether a peer passed a check of its rights, and counts it otherwise.
    pub(crate) fn permits(&self, check: Result<(), MissingRight>) -> bool {
        let refuse = |missing: MissingRight| {
            tracing::debug!(right = %missing.right, "a member lacks a right");
            self.counters.forbidden.increment();
        };
        check.map_err(refuse).is_ok()
    }

    pub(super) fn stream_listener(&self, channel: &ChannelName) -> Option<StreamListener> {
        let tables = self.lock();
        match Builtin::of(channel) {
            Some(kind) => tables.builtin.get(kind.channel()).cloned(),
            None => tables.streams.get(&channel.normalized()).cloned(),
        }
    }

    pub(super) fn request_queue(&self, channel: &ChannelName) -> Option<Arc<RequestQueue>> {
        self.lock().requests.get(&channel.normalized()).filter(|queue| queue.is_open()).cloned()
    }

    /// Whether the application accepts streams or requests in any channel.
    pub(crate) fn any_open(&self) -> bool {
        let tables = self.lock();
        tables.requests.values().any(|queue| queue.is_open())
            || tables.streams.values().any(|listener| !listener.is_closed())
    }

    pub(crate) const fn counters(&self) -> &RequestCounters {
        &self.counters
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

type StreamListener = mpsc::Sender<MemberStream>;

/// The request counters of one mesh; see [`MeshStats`](crate::types::MeshStats).
#[derive(Debug, Default)]
pub(crate) struct RequestCounters {
    pub(super) refused: Counter,
    pub(super) declined: Counter,
    pub(super) failovers: Counter,
    /// Streams, requests and direct messages whose sender lacks a right.
    pub(super) forbidden: Counter,
}

impl RequestCounters {
    pub(crate) const fn refused(&self) -> &Counter {
        &self.refused
    }

    pub(crate) const fn declined(&self) -> &Counter {
        &self.declined
    }

    pub(crate) const fn failovers(&self) -> &Counter {
        &self.failovers
    }

    pub(crate) const fn forbidden(&self) -> &Counter {
        &self.forbidden
    }
}

/// A count that any task may increment.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
