//! Traffic counters of links, connections and endpoints.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Cumulative traffic counters. Byte counts cover whole frames.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// Frames handed to QUIC.
    pub frames_sent: u64,
    /// Bytes of sent frames.
    pub bytes_sent: u64,
    /// Writes to QUIC. Frames per write is a measure of batching.
    pub writes: u64,
    /// Frames handed to the driver.
    pub frames_received: u64,
    /// Bytes of received frames, excluding length prefixes.
    pub bytes_received: u64,
    /// Datagrams handed to QUIC.
    pub datagrams_sent: u64,
    /// Datagrams handed to the driver.
    pub datagrams_received: u64,
    /// Datagrams dropped on arrival: no such link, or the driver was behind.
    pub datagrams_dropped: u64,
    /// Pushes refused because a queue was full.
    pub pushes_refused: u64,
    /// Incoming data lanes refused because of an unknown link, a header timeout or a duplicate stream.
    pub lanes_refused: u64,
}

/// Statistics of a connection.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ConnectionStats {
    /// Traffic of all links on the connection.
    pub traffic: Traffic,
    /// The smoothed round-trip time.
    pub rtt: Duration,
    /// UDP payload bytes sent, including QUIC overhead.
    pub udp_bytes_sent: u64,
    /// UDP payload bytes received.
    pub udp_bytes_received: u64,
    /// Packets sent.
    pub packets_sent: u64,
    /// Packets declared lost.
    pub packets_lost: u64,
    /// Bytes the congestion controller allows in flight.
    pub congestion_window: u64,
    /// Largest UDP payload the path is known to carry, in bytes.
    pub path_mtu: u16,
}

/// Statistics of an endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EndpointStats {
    /// Traffic of all links on the endpoint.
    pub traffic: Traffic,
    /// Connections that are open now.
    pub connections_open: u64,
    /// Total outgoing connections.
    pub connections_dialed: u64,
    /// Total incoming connections.
    pub connections_accepted: u64,
    /// Incoming handshakes that failed or timed out.
    pub handshakes_failed: u64,
    /// Incoming handshakes refused because too many were in progress.
    pub handshakes_refused: u64,
    /// Incoming handshakes answered with a QUIC Retry for address validation.
    pub handshakes_retried: u64,
}

/// A monotonic counter. Uses relaxed ordering, since it synchronizes nothing.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct TrafficCounters {
    pub(crate) frames_sent: Count,
    pub(crate) bytes_sent: Count,
    pub(crate) writes: Count,
    pub(crate) frames_received: Count,
    pub(crate) bytes_received: Count,
    pub(crate) datagrams_sent: Count,
    pub(crate) datagrams_received: Count,
    pub(crate) datagrams_dropped: Count,
    pub(crate) pushes_refused: Count,
    pub(crate) lanes_refused: Count,
}

impl TrafficCounters {
    pub(crate) fn read(&self) -> Traffic {
        Traffic {
            frames_sent: self.frames_sent.get(),
            bytes_sent: self.bytes_sent.get(),
            writes: self.writes.get(),
            frames_received: self.frames_received.get(),
            bytes_received: self.bytes_received.get(),
            datagrams_sent: self.datagrams_sent.get(),
            datagrams_received: self.datagrams_received.get(),
            datagrams_dropped: self.datagrams_dropped.get(),
            pushes_refused: self.pushes_refused.get(),
            lanes_refused: self.lanes_refused.get(),
        }
    }
}

/// Hierarchical traffic counters: each update also applies to all parent meters.
#[derive(Debug, Clone)]
pub(crate) struct Meter {
    own: Arc<TrafficCounters>,
    above: Option<Arc<Meter>>,
}

impl Meter {
    pub(crate) fn root() -> Self {
        Self { own: Arc::default(), above: None }
    }

    pub(crate) fn below(above: &Self) -> Self {
        Self { own: Arc::default(), above: Some(Arc::new(above.clone())) }
    }

    pub(crate) fn count(&self, count: impl Fn(&TrafficCounters)) {
        let mut meter = Some(self);
        while let Some(Self { own, above }) = meter {
            count(own);
            meter = above.as_deref();
        }
    }

    pub(crate) fn read(&self) -> Traffic {
        self.own.read()
    }
}

#[derive(Debug, Default)]
pub(crate) struct EndpointCounters {
    pub(crate) dialed: Count,
    pub(crate) accepted: Count,
    pub(crate) failed: Count,
    pub(crate) refused: Count,
    pub(crate) retried: Count,
}
