//! The registry of listeners, which accept the byte streams and requests of a mesh's channels.
//!
//! A stream or a request cannot be shared, so each channel has at most one listener of each kind, and a
//! later one replaces the earlier one.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerchannel_runtime::time::Instant;
use peerchannel_wire::{ChannelName, MissingRight, Right, Rights};
use tokio::sync::{mpsc, watch};

use super::exchange::{RequestCounters, RequestQueue, SESSION_LIFETIME};
use super::stream::MemberStream;
use crate::dispatch::Registry;

/// Maximum number of incoming streams waiting for the application to accept them. Further ones are refused as
/// busy. Each open stream buffers up to its receive window, 1 MiB.
const WAITING_MAX: usize = 16;

/// The byte stream services that are built into a node. Release 0.1.0 has none, and refuses such streams as
/// having no listener.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Builtin {
    Replay,
    Diagnostics,
    Renewal,
    Keys,
}

impl Builtin {
    /// Returns the channel on which this service's streams are opened.
    pub(crate) const fn channel(self) -> &'static str {
        match self {
            Self::Replay => "$peerchannel/replay",
            Self::Diagnostics => "$peerchannel/diagnostics",
            Self::Renewal => "$peerchannel/renewal",
            Self::Keys => "$peerchannel/keys",
        }
    }

    /// Checks that a member with `opener`'s rights may open a stream in `channel`, which may be that of a service.
    /// The services check further rights themselves.
    pub(super) fn check_opener(channel: &ChannelName, opener: &Rights) -> Result<(), MissingRight> {
        match Self::of(channel) {
            Some(Self::Diagnostics) => opener.check(Right::Diagnostics),
            Some(Self::Replay | Self::Renewal | Self::Keys) => Ok(()),
            None => opener.check_exchange(channel),
        }
    }

    pub(super) fn of(channel: &ChannelName) -> Option<Self> {
        [Self::Replay, Self::Diagnostics, Self::Renewal, Self::Keys]
            .into_iter()
            .find(|kind| kind.channel() == channel.as_str())
    }
}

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
        tables.requests.values().for_each(|queue| queue.close());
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
