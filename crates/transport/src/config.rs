//! Endpoint configuration: addresses, timers, windows and queue limits.

use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use peerchannel_wire::limits::{BULK_FRAME_MAX, CONTROL_FRAME_MAX, INTERACTIVE_FRAME_MAX};
use thiserror::Error;

use crate::congestion::CongestionControl;
use crate::lane::Lane;

/// The ALPN of this version of the protocol (docs/protocol.md section 1).
pub const ALPN: &[u8] = b"peerchannel/1";

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Settings of an [`Endpoint`](crate::Endpoint). Start from [`Default`], change fields;
/// [`Endpoint::bind`](crate::Endpoint::bind) validates them once.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EndpointConfig {
    /// The listen address. Default `[::]:0`: any port, IPv4 and IPv6. Without IPv6 support, falls back to
    /// `0.0.0.0` with the same port.
    pub listen: SocketAddr,
    /// The ALPN protocol that both sides must offer. Default [`ALPN`] (docs/protocol.md section 1).
    pub alpn: Vec<u8>,
    /// Additional ALPN protocols accepted on incoming connections; see
    /// [`Connection::protocol`](crate::Connection::protocol). Default: none.
    pub other_protocols: Vec<Vec<u8>>,
    /// The congestion control algorithm. Default: [`CongestionControl::LossTolerant`].
    pub congestion_control: CongestionControl,
    /// Keep-alive interval of an idle connection, and the period of the endpoint's
    /// [ticks](crate::Endpoint::ticks). The dialing side sends the keep-alives, and the accepting side only
    /// acknowledges them. Default 3 s (docs/protocol.md section 1).
    pub keep_alive: Duration,
    /// Time without a response after which a connection is lost. Default 6.3 s (docs/protocol.md section 1).
    ///
    /// The timeout starts with the first unanswered packet, at the latest `keep_alive` after the last packet
    /// from the peer. A dead peer is therefore detected within `keep_alive + idle_timeout` plus the path
    /// delay. With the defaults, that is 9.5 s for round trips up to 350 ms.
    ///
    /// A process that is suspended for up to 6 s keeps its connections. When it resumes, it reads the pending
    /// packets before it checks the idle timer.
    pub idle_timeout: Duration,
    /// Whether to ask every peer for a keep-alive interval of 27 s (docs/protocol.md section 1.4). Both ends
    /// of an idle connection then detect a dead peer within 33.5 s. A peer of an earlier release keeps the
    /// normal interval. Default `false`.
    pub low_power: bool,
    /// Timeout for an incoming or outgoing QUIC and TLS handshake. Default 5 s (a guess: three lost packets
    /// on a satellite link).
    pub handshake_timeout: Duration,
    /// Maximum number of concurrent incoming handshakes. The endpoint refuses further ones. Default 64 (a
    /// guess: each costs about 0.5 ms of one core, so a flood can queue at most about 32 ms of work).
    ///
    /// One network (IPv4 /24, IPv6 /48) may use half of the limit. The endpoint requires address validation
    /// (QUIC Retry) when more than half of the limit is in use, or when one network uses more than a quarter.
    pub handshakes_max: usize,
    /// Receive window of one stream, in bytes. Default 1 MiB, which allows 80 Mbit/s at a round-trip time of
    /// 100 ms.
    pub stream_window: u32,
    /// Receive window of one stream on connections to public addresses, in bytes. It applies only if it is
    /// larger than `stream_window`. Default 4 MiB, which is twice the bandwidth-delay product of a 160 Mbit/s
    /// path with a 100 ms round trip.
    pub wan_stream_window: u32,
    /// Total memory budget in bytes for the large receive windows (`wan_stream_window`) of all connections to
    /// public addresses.
    ///
    /// Each such connection reserves three large windows from the budget, which is enough for one link.
    /// Further links and byte streams on that connection add their own windows.
    ///
    /// Once the budget is exhausted, new connections get the smaller `stream_window`. Default 256 MiB, which
    /// is enough for 21 connections. A window occupies memory only while its reader lags behind the sender.
    pub wan_window_budget: usize,
    /// Receive window of a connection without links, in bytes. Bounds the memory that any peer can occupy
    /// before a link is up. Each established link adds three stream windows, so that an unread lane cannot
    /// starve the others. Default 512 KiB (a guess).
    pub base_window: u32,
    /// Maximum number of unsent and unacknowledged bytes per established link. Until a link is established,
    /// `base_window` is the limit instead.
    ///
    /// Default: two stream windows plus 256 KiB. The extra 256 KiB lets the control lane send even when both
    /// data lanes have filled their windows.
    pub send_window: u64,
    /// Maximum number of control streams that a peer may have open on one connection. Each mesh shared with
    /// the peer uses one. Default 32 (docs/protocol.md section 1: few streams).
    pub control_streams_max: u32,
    /// Maximum number of data lanes that a peer may have open on one connection. Each link uses two. Default
    /// 64, twice the number of control streams.
    pub data_lanes_max: u32,
    /// Size of the datagram buffer in each direction, in bytes. Default 64 KiB, since stale volatile messages
    /// are worthless (docs/protocol.md section 1).
    pub datagram_buffer: usize,
    /// Requested UDP socket buffer size in each direction, in bytes. The system may grant less. Default 2 MiB
    /// (a guess: 15 ms at 1 Gbit/s).
    pub socket_buffer: usize,
    /// Capacity of a link's outgoing queues, in bytes. The interactive queue grows on fast links. Default:
    /// [`LaneLimits::QUEUES`].
    pub queues: LaneLimits,
    /// Per-lane limit on the bytes of received frames that the caller is still processing. Frames count until
    /// the caller drops their [`InFlight`](crate::InFlight) permit. At the limit, the link stops reading that
    /// lane. Default: [`LaneLimits::IN_FLIGHT`].
    pub in_flight: LaneLimits,
    /// Timeout for [`Link::finish`](crate::Link::finish). Default 2 s (a guess).
    ///
    /// The timeout also applies on the receiving side. A received `Disconnect` frame is held back until the
    /// link's data lanes have ended, but for no longer than this time.
    pub finish_timeout: Duration,
    /// How long [`Endpoint::close`](crate::Endpoint::close) waits for the close frames to be sent. Default 1
    /// s (a guess: three probe timeouts on a slow path).
    pub close_timeout: Duration,
}

/// A byte limit for each lane. The defaults are [`QUEUES`](Self::QUEUES) and [`IN_FLIGHT`](Self::IN_FLIGHT).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneLimits {
    /// Bytes on the control lane.
    pub control: usize,
    /// Bytes on the interactive lane.
    pub interactive: usize,
    /// Bytes on the bulk lane.
    pub bulk: usize,
}

impl LaneLimits {
    /// Default of [`EndpointConfig::queues`]: 256 KiB control, 1 MiB interactive, 4 MiB bulk. Each holds at
    /// least three maximum-size frames (a guess).
    ///
    /// On a fast link, the interactive queue may hold 100 ms of throughput, up to four times its limit.
    pub const QUEUES: Self = Self { control: 256 * KIB, interactive: MIB, bulk: 4 * MIB };

    /// Default of [`EndpointConfig::in_flight`]: 256 KiB control, 1 MiB interactive, 2 MiB bulk (a guess).
    /// Each lane has its own limit, so that unprocessed data frames cannot block the control lane.
    pub const IN_FLIGHT: Self = Self { control: 256 * KIB, interactive: MIB, bulk: 2 * MIB };

    /// Returns the limit for `lane`.
    #[must_use]
    pub const fn of(&self, lane: Lane) -> usize {
        match lane {
            Lane::Control => self.control,
            Lane::Interactive => self.interactive,
            Lane::Bulk => self.bulk,
        }
    }
}

const _: () = assert!(LaneLimits::QUEUES.control >= 3 * CONTROL_FRAME_MAX);
const _: () = assert!(LaneLimits::QUEUES.interactive >= 3 * INTERACTIVE_FRAME_MAX);
const _: () = assert!(LaneLimits::QUEUES.bulk >= 3 * BULK_FRAME_MAX);

impl Default for EndpointConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
            alpn: ALPN.to_vec(),
            other_protocols: Vec::new(),
            congestion_control: CongestionControl::default(),
            keep_alive: Duration::from_secs(3),
            idle_timeout: Duration::from_millis(6300),
            low_power: false,
            handshake_timeout: Duration::from_secs(5),
            handshakes_max: 64,
            stream_window: 1024 * 1024,
            wan_stream_window: 4 * 1024 * 1024,
            wan_window_budget: 256 * MIB,
            base_window: 512 * 1024,
            send_window: 2 * 1024 * 1024 + 256 * 1024,
            control_streams_max: 32,
            data_lanes_max: 64,
            datagram_buffer: 64 * KIB,
            socket_buffer: 2 * MIB,
            queues: LaneLimits::QUEUES,
            in_flight: LaneLimits::IN_FLIGHT,
            finish_timeout: Duration::from_secs(2),
            close_timeout: Duration::from_secs(1),
        }
    }
}

/// An invalid configuration value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{field} {why}")]
pub struct InvalidConfig {
    /// The field of [`EndpointConfig`].
    pub field: &'static str,
    /// Why the value is invalid.
    pub why: &'static str,
}

impl EndpointConfig {
    /// Checks that the settings are valid and consistent.
    ///
    /// # Errors
    /// [`InvalidConfig`] names the first invalid field.
    pub fn validate(&self) -> Result<(), InvalidConfig> {
        let rules = [
            (is_protocol(&self.alpn), "alpn", "must have 1 to 255 bytes"),
            (
                self.other_protocols.iter().all(|name| is_protocol(name)),
                "other_protocols",
                "must have 1 to 255 bytes each",
            ),
            (!self.keep_alive.is_zero(), "keep_alive", "must not be zero"),
            (self.keep_alive < self.idle_timeout, "keep_alive", "must be shorter than idle_timeout"),
            (self.idle_timeout.as_secs() < 3600, "idle_timeout", "must be below an hour"),
            (!self.handshake_timeout.is_zero(), "handshake_timeout", "must not be zero"),
            (self.handshakes_max >= 1, "handshakes_max", "must be at least 1"),
            (self.stream_window as usize >= CONTROL_FRAME_MAX, "stream_window", "must be at least 64 KiB"),
            (self.base_window as usize >= CONTROL_FRAME_MAX, "base_window", "must be at least 64 KiB"),
            (self.send_window >= CONTROL_FRAME_MAX as u64, "send_window", "must be at least 64 KiB"),
            (self.control_streams_max >= 1, "control_streams_max", "must be at least 1"),
            (self.data_lanes_max >= 2, "data_lanes_max", "must be at least 2"),
            (self.datagram_buffer >= 1500, "datagram_buffer", "must hold at least one datagram"),
            (holds_frames(&self.queues), "queues", "must hold the largest frame of each lane"),
            (holds_frames(&self.in_flight), "in_flight", "must hold the largest frame of each lane"),
            (in_u32(&self.in_flight), "in_flight", "must be below 1 GiB"),
        ];
        rules
            .into_iter()
            .find(|(holds, ..)| !holds)
            .map_or(Ok(()), |(_, field, why)| Err(InvalidConfig { field, why }))
    }
}

fn is_protocol(name: &[u8]) -> bool {
    (1..=255).contains(&name.len())
}

fn holds_frames(limits: &LaneLimits) -> bool {
    Lane::ALL.iter().all(|lane| limits.of(*lane) >= lane.frame_max())
}

fn in_u32(limits: &LaneLimits) -> bool {
    Lane::ALL.iter().all(|lane| limits.of(*lane) < 1 << 30)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_config_is_valid() {
        assert_eq!(EndpointConfig::default().validate(), Ok(()));
    }

    #[test]
    fn validation_error_names_invalid_field() {
        let check = |change: fn(&mut EndpointConfig), field: &str| {
            let mut config = EndpointConfig::default();
            change(&mut config);
            assert_eq!(config.validate().unwrap_err().field, field);
        };
        check(|c| c.alpn.clear(), "alpn");
        check(|c| c.keep_alive = c.idle_timeout, "keep_alive");
        check(|c| c.queues.bulk = 1000, "queues");
        check(|c| c.in_flight.control = 1000, "in_flight");
        check(|c| c.data_lanes_max = 1, "data_lanes_max");
        check(|c| c.other_protocols = vec![Vec::new()], "other_protocols");
        check(|c| c.handshakes_max = 0, "handshakes_max");
    }
}
