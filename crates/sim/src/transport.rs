//! The constants of the real transport that the simulator's link model uses.
//!
//! `tests/sim/constants.rs` checks that the values that the transport crate configures match their copies
//! here. Packet sizes follow from the formats of IP, UDP and QUIC (RFC 9000 section 17.3).

use std::time::Duration;

/// Idle time after which a connection sends a PING: the transport's `keep_alive`.
pub const KEEP_ALIVE: Duration = Duration::from_secs(3);

/// Keep-alive interval of the dialer. It is shorter than the acceptor's interval, so the dialer sends the
/// PINGs and the acceptor only acknowledges them.
pub const KEEP_ALIVE_OF_DIALER: Duration = Duration::from_millis(2700);

/// Idle timeout, equal to the transport's `idle_timeout`. The timer restarts when a packet is received, and
/// again when the next ack-eliciting packet is sent.
pub const IDLE_TIMEOUT: Duration = Duration::from_millis(6300);

/// How long a dial waits for the QUIC handshake: the transport's `handshake_timeout`.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long admission may take: the constant of this name in the security crate.
pub const ADMISSION_DEADLINE: Duration = Duration::from_secs(10);

/// Timeout for the acknowledgement of a link's closing frame: the transport's `finish_timeout`.
pub const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of concurrent inbound handshakes; further dialers are asked to retry. This is the
/// transport's `handshakes_max`.
pub const HANDSHAKES_MAX: u32 = 64;

/// Delay before retrying a dial that the peer refused because it had too many handshakes in progress. The
/// value is copied from the real driver.
pub const CROWDED_RETRY: Duration = Duration::from_millis(500);

/// Timeout for a node's query of all its resolvers. The value is copied from the real driver.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a candidate's next address is tried in parallel (RFC 8305 section 5).
pub const STAGGER: Duration = Duration::from_millis(250);

/// Queue capacities of the control, interactive and bulk lanes, in bytes. The real transport may use a larger
/// interactive queue on links of several 100 Mbit/s. The simulator does not model that.
pub const QUEUE_BYTES: [u64; 3] = [256 * 1024, 1024 * 1024, 4 * 1024 * 1024];

/// Number of bytes that each frame counts against a send queue's capacity, in addition to its length. The
/// value is copied from the real transport.
pub const FRAME_COST: u64 = 64;

/// Number of bytes per lane that QUIC accepts before the lane's queue begins to fill. This is the peer's
/// stream window.
pub const STREAM_WINDOW: u64 = 1024 * 1024;

/// Maximum acknowledgement delay (RFC 9000 section 18.2, the default).
pub const ACK_DELAY: Duration = Duration::from_millis(25);

/// Bytes of stream data in a full packet: 1452 bytes of UDP payload minus QUIC's overhead.
pub const PACKET_PAYLOAD: u64 = 1410;

/// Overhead of a packet with stream data, in bytes: IPv4 20, UDP 8, flags 1, connection id 5, packet number
/// 2, authentication tag 16, stream frame header 6.
pub const PACKET_OVERHEAD: u64 = 58;

/// Size of an ACK-only packet in bytes: the packet headers plus a 5-byte ACK frame. Measurements with quinn
/// gave 57 to 58 bytes.
pub const ACK_PACKET: u64 = 57;

/// Bytes of a packet that keeps a connection alive: a PING frame, padded (measured over quinn: 60 to 61).
pub const PING_PACKET: u64 = 60;

/// Bytes that the dialer sends to connect and complete admission.
///
/// The QUIC handshake takes 5650 bytes (measured over quinn). It consists of two padded datagrams for the
/// `ClientHello` with its post-quantum key share, a third with `Finished`, an MTU probe, connection ids and
/// acknowledgements. The admission frames make up the rest.
pub const DIAL_BYTES: u64 = 5650 + 150 + ACK_PACKET;

/// Bytes that the acceptor sends to accept a connection and complete admission.
///
/// The QUIC handshake takes 4350 bytes (measured over quinn). It consists of the `ServerHello` with its key
/// share, the certificate, `Finished`, an MTU probe, connection ids and acknowledgements. The admission
/// frames make up the rest.
pub const ANSWER_BYTES: u64 = 4350 + 150 + ACK_PACKET;

/// Bytes that a dialer sends if the peer never answers: the first flight of the QUIC handshake, and its
/// retransmissions after 1 and 3 s.
pub const VAIN_DIAL_BYTES: u64 = 3 * 2 * 1228;

/// Threshold for process pauses, equal to the core's `STOPPED`. The driver reports a pause to the core only
/// if it lasted at least this long.
pub const RESUME_NOTICED: Duration = Duration::from_secs(2);

/// Maximum retry delay after a failed registration (the resolver crate's value).
pub const REGISTER_PAUSE: Duration = Duration::from_secs(60);

/// Minimum uptime before a node's anchors are saved. Anchors are the neighbors to dial after a restart. The
/// real driver first saves them after this uptime, and then every ten minutes. The simulator instead saves
/// the current anchors when a process ends.
pub const ANCHORS_KEPT_AFTER: Duration = Duration::from_secs(30);

/// Returns QUIC's probe timeout in ns for a round-trip time and its variation (RFC 9002 section 6.2.1).
#[must_use]
pub const fn probe_timeout(rtt_ns: u64, variation_ns: u64) -> u64 {
    let granularity = 1_000_000;
    let spread = if 4 * variation_ns > granularity { 4 * variation_ns } else { granularity };
    rtt_ns + spread + ACK_DELAY.as_nanos() as u64
}
