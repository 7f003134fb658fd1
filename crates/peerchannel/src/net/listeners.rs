//! The registry of listeners, which accept the byte streams and requests of a mesh's channels.
//!
//! A stream or a request cannot be shared, so each channel has at most one listener of each kind, and a
//! later one replaces the earlier one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use peerchannel_wire::{ChannelName, NodeId};
use tokio::sync::mpsc;

use super::permits::{Permit, Permits, REQUESTS_MAX};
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
}

impl Builtin {
    /// Returns the channel on which this service's streams are opened.
    pub(crate) const fn channel(self) -> &'static str {
        match self {
            Self::Replay => "$peerchannel/replay",
            Self::Diagnostics => "$peerchannel/diagnostics",
        }
    }
}

/// The stream and request listeners of one mesh.
pub(crate) struct Listeners {
    tables: Mutex<Tables>,
    // Notified of each new listener, because listening can make this node a custodian.
    registry: Arc<Registry>,
    requests_refused: AtomicU64,
}

#[derive(Default)]
struct Tables {
    // Whether the node has left the mesh. New listeners then end immediately.
    closed: bool,
    // This map and `requests` are keyed by the normalized channel name.
    streams: HashMap<ChannelName, StreamListener>,
    requests: HashMap<ChannelName, RequestListener>,
    builtin: HashMap<&'static str, StreamListener>,
}

impl Listeners {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        Self { tables: Mutex::default(), registry, requests_refused: AtomicU64::new(0) }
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

    /// Accepts the requests of a channel until the receiver is dropped.
    pub(crate) fn accept_requests(&self, channel: &ChannelName) -> mpsc::Receiver<Arrived> {
        let (arrived, requests) = mpsc::channel(REQUESTS_MAX);
        let mut tables = self.lock();
        if !tables.closed {
            tables.requests.retain(|_, listener| listener.is_open());
            tables
                .requests
                .insert(channel.normalized(), RequestListener { arrived, permits: Arc::default() });
            self.registry.note_interest_change();
        }
        requests
    }

    /// Ends all listeners, including those that are added later.
    pub(crate) fn close(&self) {
        *self.lock() = Tables { closed: true, ..Tables::default() };
    }

    pub(super) fn count_refused_request(&self) {
        self.requests_refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn stream_listener(&self, channel: &ChannelName) -> Option<StreamListener> {
        let tables = self.lock();
        tables.builtin.get(channel.as_str()).or_else(|| tables.streams.get(&channel.normalized())).cloned()
    }

    pub(super) fn request_listener(&self, channel: &ChannelName) -> Option<RequestListener> {
        self.lock().requests.get(&channel.normalized()).filter(|listener| listener.is_open()).cloned()
    }

    /// Whether the application accepts streams or requests in any channel.
    pub(crate) fn any_open(&self) -> bool {
        let tables = self.lock();
        tables.requests.values().any(RequestListener::is_open)
            || tables.streams.values().any(|listener| !listener.is_closed())
    }

    /// Returns the number of incoming requests that were refused because too many were pending.
    pub(crate) fn requests_refused(&self) -> u64 {
        self.requests_refused.load(Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

type StreamListener = mpsc::Sender<MemberStream>;

/// The sending end of a channel's request queue.
#[derive(Clone)]
pub(super) struct RequestListener {
    arrived: mpsc::Sender<Arrived>,
    permits: Arc<Permits>,
}

impl RequestListener {
    pub(super) fn permit(&self, from: NodeId, bytes: usize) -> Option<Permit> {
        self.permits.take(from, bytes)
    }

    /// Queues a request for the application. The queue is large enough for the maximum number of pending
    /// requests, so this fails only if the receiver was dropped. The request is then dropped, and the
    /// requester sees its stream end.
    pub(super) fn hand_over(&self, arrived: Arrived) {
        let _ = self.arrived.try_send(arrived);
    }

    fn is_open(&self) -> bool {
        !self.arrived.is_closed()
    }
}

/// A request that was received in full.
pub(crate) struct Arrived {
    pub(crate) stream: MemberStream,
    pub(crate) permit: Permit,
    pub(crate) payload: Bytes,
}
