//! Routing of a connection's incoming data lanes and datagrams to their links.
//!
//! A data lane may arrive before this side knows the lane's link, because the peer's `Welcome` frame and its
//! first data lane travel on different streams. A few such lanes may wait (are *parked*) for a limited time.
//! They wait only while one of the connection's control streams may still become a link. All other lanes of
//! unknown links are refused (docs/protocol.md section 1: unknown numbers are reset).

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, timeout, timeout_at};
use peerchannel_wire::{FrameDecoder, LaneHeader, LinkNumber, split_datagram};
use quinn::{RecvStream, VarInt};
use tokio::sync::{mpsc, watch};

use crate::config::EndpointConfig;
use crate::lane::Lane;
use crate::link::LinkShared;
use crate::liveness::Signal;
use crate::reason::{CloseReason, LinkLost, Violation};
use crate::stats::Meter;
use crate::watchdog::Watchdog;
use crate::windows::Windows;

/// Maximum number of incoming data lanes per connection that may wait for their link to be established.
/// Allows for both lanes of two links.
pub(crate) const PARKED_MAX: u32 = 4;

/// How long an incoming data lane may wait for its link to be established. Equal to the admission timeout
/// (docs/protocol.md section 2).
const PARKED_FOR: Duration = Duration::from_secs(10);

/// Timeout for a new stream's lane header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum bytes per read while waiting for a lane header. Data after the header is retained.
const HEADER_READ_MAX: usize = 2 * 1024;

/// An incoming data lane whose header has been read.
#[derive(Debug)]
pub(crate) struct IncomingLane {
    pub(crate) header: LaneHeader,
    pub(crate) stream: RecvStream,
    // Holds what arrived after the header.
    pub(crate) decoder: FrameDecoder,
}

/// The channels to a link's reader for its lanes and datagrams.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) link: Arc<LinkShared>,
    pub(crate) lanes: mpsc::Sender<Box<IncomingLane>>,
    pub(crate) datagrams: mpsc::Sender<Bytes>,
}

#[derive(Debug)]
struct Entry {
    route: Route,
    // Whether a stream has been handed over, per lane.
    seen: [bool; Lane::ALL.len()],
}

#[derive(Debug, Default)]
struct Links {
    established: HashMap<LinkNumber, Entry>,
    // Control streams that carry bytes of an application.
    bytes: usize,
    // Control streams that may still become links.
    pending: usize,
    parked: u32,
}

/// The links of one connection.
#[derive(Debug)]
pub(crate) struct Registry {
    quic: quinn::Connection,
    config: Arc<EndpointConfig>,
    windows: Windows,
    pub(crate) meter: Meter,
    links: Mutex<Links>,
    // Incremented whenever parked lanes should check for their link again.
    changed: watch::Sender<u64>,
}

impl Registry {
    pub(crate) fn new(
        quic: quinn::Connection,
        config: Arc<EndpointConfig>,
        windows: Windows,
        meter: Meter,
    ) -> Self {
        Self { quic, config, windows, meter, links: Mutex::default(), changed: watch::Sender::new(0) }
    }

    /// Records that a control stream may still become a link, so that incoming lanes can wait for it.
    /// Dropping the guard undoes this.
    pub(crate) fn pending(self: &Arc<Self>) -> Pending {
        self.lock().pending += 1;
        Pending(self.clone())
    }

    /// Routes the incoming lanes for a link number to `route` until the guard is dropped. If the number is
    /// already in use on this connection, returns `route` as the error.
    pub(crate) fn register(
        self: &Arc<Self>,
        number: LinkNumber,
        route: Route,
    ) -> Result<Registration, Route> {
        let mut links = self.lock();
        if links.established.contains_key(&number) {
            return Err(route);
        }
        links.established.insert(number, Entry { route, seen: [false; Lane::ALL.len()] });
        self.grow_windows(&links);
        drop(links);
        self.changed.send_modify(|version| *version += 1);
        Ok(Registration { registry: self.clone(), number })
    }

    /// Enlarges the connection's windows for one more byte stream, until the guard is dropped.
    pub(crate) fn byte_window(self: &Arc<Self>) -> ByteWindow {
        let mut links = self.lock();
        links.bytes += 1;
        self.grow_windows(&links);
        ByteWindow(self.clone())
    }

    /// Recomputes the connection's flow control windows and stream limit. They grow with each link, so that
    /// an unread data lane cannot starve the control lane or another link (docs/protocol.md section 1). Each
    /// byte stream adds a window too, since applications may read at any pace.
    fn grow_windows(&self, links: &Links) {
        let lanes_max = u64::from(self.config.data_lanes_max);
        let bytes = links.bytes as u64 * u64::from(self.windows.stream);
        let links = u64::try_from(links.established.len()).unwrap_or(lanes_max).min(lanes_max);
        let base = u64::from(self.config.base_window) + bytes;
        let window = base + 3 * links * u64::from(self.windows.stream);
        self.quic.set_receive_window(VarInt::from_u64(window).unwrap_or(VarInt::MAX));
        self.quic.set_send_window(base + links * self.windows.link_send);
        let lanes = (u64::from(PARKED_MAX) + 2 * links).min(lanes_max);
        self.quic.set_max_concurrent_uni_streams(VarInt::from_u64(lanes).unwrap_or(VarInt::MAX));
    }

    /// Reads a new stream's lane header and hands the lane to its link. If the link is not established yet,
    /// waits for it or refuses the lane.
    pub(crate) async fn route_lane(self: Arc<Self>, stream: RecvStream) {
        let Some(lane) = self.read_header(stream).await else {
            return self.meter.count(|c| c.lanes_refused.add(1));
        };
        if let Err(mut lane) = self.hand_over_or_wait(lane).await {
            self.meter.count(|c| c.lanes_refused.add(1));
            let _ = lane.stream.stop(CloseReason::UnknownLink.varint());
        }
    }

    async fn read_header(&self, mut stream: RecvStream) -> Option<Box<IncomingLane>> {
        let mut decoder = FrameDecoder::new(LaneHeader::LIMIT);
        let reading = timeout(HEADER_TIMEOUT, async {
            loop {
                match decoder.next_frame() {
                    Ok(Some(body)) => {
                        return LaneHeader::decode(body).map_err(|_| CloseReason::ProtocolViolation);
                    }
                    Ok(None) => {}
                    Err(_) => return Err(CloseReason::ProtocolViolation),
                }
                match stream.read_chunk(HEADER_READ_MAX, true).await {
                    Ok(Some(chunk)) => decoder.push(&chunk.bytes),
                    Ok(None) | Err(_) => return Err(CloseReason::ProtocolViolation),
                }
            }
        });
        match reading.await.unwrap_or(Err(CloseReason::DeadlinePassed)) {
            Ok(header) => {
                decoder.set_limit(Lane::from(header.lane).frame_max());
                Some(Box::new(IncomingLane { header, stream, decoder }))
            }
            Err(reason) => {
                let _ = stream.stop(reason.varint());
                None
            }
        }
    }

    async fn hand_over_or_wait(&self, mut lane: Box<IncomingLane>) -> Result<(), Box<IncomingLane>> {
        // Subscribe before the first check, so that no change is missed.
        let mut changed = self.changed.subscribe();
        let mut parked: Option<Parked<'_>> = None;
        let deadline = Instant::now() + PARKED_FOR;
        loop {
            lane = match self.hand_over(lane) {
                Ok(()) => return Ok(()),
                Err(lane) => lane,
            };
            if parked.is_none() {
                parked = self.park();
            }
            // The guard also ends the wait when nothing is pending any longer.
            if parked.is_none() || self.lock().pending == 0 {
                return Err(lane);
            }
            if !matches!(timeout_at(deadline, changed.changed()).await, Ok(Ok(()))) {
                return Err(lane);
            }
        }
    }

    fn park(&self) -> Option<Parked<'_>> {
        let mut links = self.lock();
        if links.parked >= PARKED_MAX {
            return None;
        }
        links.parked += 1;
        Some(Parked(self))
    }

    /// Hands a lane to its link. Returns `Ok` if the link exists, even if it refuses the lane.
    fn hand_over(&self, mut lane: Box<IncomingLane>) -> Result<(), Box<IncomingLane>> {
        let mut links = self.lock();
        let Some(entry) = links.established.get_mut(&lane.header.link) else { return Err(lane) };
        let kind = Lane::from(lane.header.lane);
        if entry.seen[kind.index()] {
            let link = entry.route.link.clone();
            drop(links);
            self.meter.count(|c| c.lanes_refused.add(1));
            let _ = lane.stream.stop(CloseReason::ProtocolViolation.varint());
            link.end(LinkLost::Violation(Violation::SecondLane(kind)));
            return Ok(());
        }
        entry.seen[kind.index()] = true;
        // The channel has capacity for both lanes, so this fails only if the reader is gone and the link
        // closed.
        entry.route.lanes.try_send(lane).map_err(mpsc::error::TrySendError::into_inner)
    }

    /// Hands a datagram to its link, or drops and counts it.
    pub(crate) fn deliver_datagram(&self, datagram: Bytes) {
        let meter = match split_datagram(datagram) {
            Ok((number, body)) => match self.lock().established.get(&number) {
                Some(Entry { route, .. }) if route.datagrams.try_send(body).is_ok() => return,
                Some(Entry { route, .. }) => route.link.meter.clone(),
                None => self.meter.clone(),
            },
            Err(_) => self.meter.clone(),
        };
        meter.count(|c| c.datagrams_dropped.add(1));
    }

    fn lock(&self) -> MutexGuard<'_, Links> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that counts a control stream as one that may still become a link.
#[derive(Debug)]
pub(crate) struct Pending(Arc<Registry>);

impl Drop for Pending {
    fn drop(&mut self) {
        let mut links = self.0.lock();
        links.pending = links.pending.saturating_sub(1);
        drop(links);
        self.0.changed.send_modify(|version| *version += 1);
    }
}

/// A guard that enlarges the connection's flow control windows for one application byte stream.
#[derive(Debug)]
pub(crate) struct ByteWindow(Arc<Registry>);

impl Drop for ByteWindow {
    fn drop(&mut self) {
        let mut links = self.0.lock();
        links.bytes = links.bytes.saturating_sub(1);
        self.0.grow_windows(&links);
    }
}

struct Parked<'a>(&'a Registry);

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        let mut links = self.0.lock();
        links.parked = links.parked.saturating_sub(1);
    }
}

/// A guard that keeps a link registered for routing.
#[derive(Debug)]
pub(crate) struct Registration {
    registry: Arc<Registry>,
    number: LinkNumber,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut links = self.registry.lock();
        links.established.remove(&self.number);
        self.registry.grow_windows(&links);
    }
}

/// Accepts the peer's data lanes and datagrams until the connection closes.
///
/// The peer's limit on open data lanes also bounds the number of lane headers that are read concurrently.
pub(crate) async fn serve(registry: Arc<Registry>, watchdog: Arc<Watchdog>) {
    let mut placing = tokio::task::JoinSet::new();
    let quic = registry.quic.clone();
    let mut datagrams_over = false;
    loop {
        tokio::select! {
            stream = quic.accept_uni() => match stream {
                Ok(stream) => { placing.spawn(registry.clone().route_lane(stream)); }
                Err(_) => break,
            },
            datagram = quic.read_datagram(), if !datagrams_over => match datagram {
                Ok(datagram) => match Signal::decode(&datagram) {
                    Some(signal) => watchdog.handle(signal),
                    None => registry.deliver_datagram(datagram),
                },
                // Lanes that arrived before the end are still accepted.
                Err(_) => datagrams_over = true,
            },
            Some(_) = placing.join_next() => {}
        }
    }
    // The connection is lost, but data that arrived on these lanes must still reach its link.
    while placing.join_next().await.is_some() {}
}
