//! Every size limit of the protocol, with the reason for its value.
//!
//! A limit is checked before memory is taken for what it limits. Sizes are bytes
//! unless the name says otherwise.

use std::time::Duration;

/// Longest mesh name in UTF-8 bytes. A PNRP classifier held 149 characters (WCF Peer
/// Channel's limit); 190 leaves room for a scoped name and still fits a DNS label chain.
pub const MESH_NAME_MAX: usize = 190;

/// Longest channel name in UTF-8 bytes: one byte of length on the wire.
pub const CHANNEL_NAME_MAX: usize = 127;

/// Longest member name in UTF-8 bytes: one line of a chat window.
pub const MEMBER_NAME_MAX: usize = 64;

/// Longest metadata of a member, in bytes: it is in every record, and every member keeps
/// every record.
pub const MEMBER_METADATA_MAX: usize = 512;

/// Most certificates a member shows: its own, and three between that and a root of the mesh.
pub const CERTIFICATE_CHAIN_MAX: usize = 4;

/// Longest certificate of a member, with its chain and delegation: it is in every record, and every
/// member keeps every record. Three of elliptic curves fit, or one with an RSA key of 4096 bits.
pub const MEMBER_CERTIFICATE_MAX: usize = 2880;

/// Longest encoded facts of a member. This release's are at most 1.1 KiB, and a certificate where
/// the mesh asks for one; the rest is for
/// fields of later ones, which members of this release keep and pass on unread: without a limit
/// one member could fill every other's table.
pub const MEMBER_FACTS_MAX: usize = 4 * 1024;

/// Most socket addresses one node may advertise. PNRP registered at most 10 per cloud;
/// 16 covers dual-stack hosts with a few interfaces.
pub const NODE_ADDRESSES_MAX: usize = 16;

/// Most referrals in one frame (Peer Channel's value: 10).
pub const REFERRALS_MAX: usize = 10;

/// Most nodes in one shuffle: twice what this release sends.
pub const SHUFFLED_NODES_MAX: usize = 16;

/// Most links a shuffle may travel: beyond, a random walk on a random graph of this degree
/// gets no more random, and every hop costs its bytes once more.
pub const SHUFFLE_HOPS_MAX: u32 = 8;

/// Largest part of a coordinate in microseconds: no round trip that ends in time is longer.
pub const COORDINATE_MAX_US: u32 = 10_000_000;

/// Longest control frame. Holds [`POSITIONS_MAX`] positions of ordinary channel names.
pub const CONTROL_FRAME_MAX: usize = 64 * 1024;

/// Longest admission frame: two shares, a confirmation and small fields.
pub const ADMISSION_FRAME_MAX: usize = 1024;

/// Longest admission frame while a certificate is awaited, in bytes: the certificate and what names it.
pub const CERTIFICATE_FRAME_MAX: usize = MEMBER_CERTIFICATE_MAX + 16;

/// Longest frame of the directory service, in bytes: [`RESOLVED_NODES_MAX`] says what fills it.
pub const RESOLVER_FRAME_MAX: usize = 16 * 1024;

/// Most nodes in one answer of the directory: 32 nodes of 16 IPv6 addresses each fill one
/// frame; a joining node dials a handful and learns the rest from its neighbors.
pub const RESOLVED_NODES_MAX: usize = 32;

/// Longest explanation in a refusal of the directory: two lines for a person.
pub const REFUSAL_DETAIL_MAX: usize = 256;

/// Shortest lifetime of a registration: below, refreshing would be all that anyone does.
pub const LEASE_MIN: Duration = Duration::from_secs(1);

/// Longest lifetime of a registration: above, a directory fills with nodes long gone.
pub const LEASE_MAX: Duration = Duration::from_hours(24);

/// The longest life of a ticket that admits: for as long members remember that it was revoked.
pub const GRANT_LIFETIME_MAX: Duration = Duration::from_hours(30 * 24);

/// Most revocations of tickets in one frame: a guess, far more than are new at a time.
pub const REVOCATIONS_MAX: usize = 256;

/// Most nodes a ticket names: enough that one of them is up, few enough to paste.
pub const TICKET_NODES_MAX: usize = 8;

/// Longest text of a ticket: 8 nodes of 16 IPv6 addresses each, in base32, with room.
pub const TICKET_TEXT_MAX: usize = 8 * 1024;

/// Most positions, ranges or members in one control frame: so many of ordinary size fit.
pub const POSITIONS_MAX: usize = 256;

/// Most streams that one [`Extension`](crate::Extension) names: the longest timelines then fit into
/// [`DIRECT_PAYLOAD_MAX`].
pub const EXTENSION_STREAMS_MAX: usize = 64;

/// Most checkpoints of one stream: enough to space them geometrically from milliseconds to days.
pub const CHECKPOINTS_MAX: usize = 16;

/// Most streams a cursor names: 50 KiB. A channel has as many as it has authors that were
/// there lately.
pub const CURSOR_STREAMS_MAX: usize = 1024;

/// Most streams in a cursor of version 2, which archives and patterns need: a guess, for 13 MiB.
pub const WIDE_CURSOR_STREAMS_MAX: usize = 1 << 18;

/// Trees that origins share which publish too rarely for one of their own. Each is rooted
/// elsewhere, so that no node carries the messages of all of them (protocol.md section 4).
pub const SHARED_TREES: u8 = 8;

/// Most tree probes in one control frame: a guess, more origins than begin at a time.
pub const TREE_PROBES_MAX: usize = 64;

/// Bodies above this travel on the bulk lane, so that a chat line never waits behind
/// a picture (protocol.md section 4, sizes).
pub const INTERACTIVE_BODY_MAX: usize = 32 * 1024;

/// Bytes of bodies gathered into one batch (protocol.md section 1: a guess).
pub const BATCH_BYTES_MAX: usize = 64 * 1024;

/// Most messages in one batch: 64 small messages per burst already cost 15 times less
/// each; more only delays the first one.
pub const BATCH_MESSAGES_MAX: usize = 1024;

/// Most messages in a batch with a key in it. A value is kept alone, with the hashes of the others
/// of its batch: half a kilobyte of them is the price of one signature for sixteen values.
pub const KEYED_BATCH_MAX: usize = 16;

/// Largest `max_message` in bytes that a mesh may be configured with in this version of the protocol:
/// as much as a member retains of a mesh by default.
pub const MESSAGE_MAX: usize = 64 * 1024 * 1024;

/// Largest body in bytes that travels in one frame: what fitted a mesh's configuration before the
/// feature *large messages*.
pub const FRAMED_BODY_MAX: usize = 1024 * 1024;

/// Bytes of a chunk of a large message: what a relay holds before it passes it on. A power of
/// two of the 1024 bytes that BLAKE3 begins with, so that each chunk is a subtree of the body's
/// hash.
pub const CHUNK_BYTES: usize = 16 * 1024;

/// Most chunks of a message: those of the largest.
pub const CHUNKS_MAX: usize = MESSAGE_MAX / CHUNK_BYTES;

/// What a batch adds to its bodies at most: header, signature, hop fields, one tag and
/// length per body.
pub const BATCH_OVERHEAD_MAX: usize = 1024 + 8 * BATCH_MESSAGES_MAX;

/// Longest frame on the interactive lane, in bytes: a batch that the last of its bodies overfilled.
pub const INTERACTIVE_FRAME_MAX: usize = BATCH_BYTES_MAX + INTERACTIVE_BODY_MAX + BATCH_OVERHEAD_MAX;

/// Longest frame on the bulk lane, in bytes: one body.
pub const BULK_FRAME_MAX: usize = FRAMED_BODY_MAX + BATCH_OVERHEAD_MAX;

/// Longest key of a message in bytes: a node id in hexadecimal digits fits.
pub const KEY_MAX: usize = 64;

/// Largest payload of a direct message: it shares the control lane.
pub const DIRECT_PAYLOAD_MAX: usize = 32 * 1024;

/// Where counts of links travelled stop: far beyond any mesh's diameter, far below overflow
/// at the next addition. A larger one is read as this, since a relay is not to blame for it.
pub const HOP_COUNT_MAX: u32 = 65_535;

/// Most links a hop-limited message may travel (protocol.md section 4).
pub const HOPS_MAX: u32 = 64;

/// Largest sequence number: exact in JSON and far beyond any stream's life
/// (a million messages a second for 285 years).
pub const SEQUENCE_MAX: u64 = (1 << 53) - 1;

/// Most entries of a lane's stream dictionary: a guess, for a few hundred KiB of memory. The sender
/// reuses the oldest index.
pub const DICTIONARY_MAX: u32 = 4096;

const _: () = assert!(DIRECT_PAYLOAD_MAX < CONTROL_FRAME_MAX);
const _: () = assert!(INTERACTIVE_BODY_MAX <= BATCH_BYTES_MAX && BATCH_BYTES_MAX <= FRAMED_BODY_MAX);
const _: () = assert!(32 * CHUNKS_MAX < FRAMED_BODY_MAX, "a manifest fits a frame");
const _: () = assert!(BULK_FRAME_MAX < 1 << 28, "four varint bytes of length");

/// Longest datagram that a relay forwards, in bytes: Ethernet's MTU fits.
pub const RELAYED_DATAGRAM_MAX: usize = 1500;

/// Longest frame between a relay and a client, in bytes: a datagram with its header fits.
pub const RELAY_FRAME_MAX: usize = 2048;

/// Most directory services in a ticket (a guess: a mesh has one, and the text stays short).
pub const TICKET_DIRECTORIES_MAX: usize = 2;

/// Longest URI of a directory service in a ticket, in bytes: a key and four IPv6 addresses fit.
pub const TICKET_DIRECTORY_MAX: usize = 512;

/// Most ranges in one read of a replay session: the longest then fit into [`REPLAY_REQUEST_MAX`].
pub const REPLAY_RANGES_MAX: usize = 4096;

/// Most streams in one page of a scan, or in one lookup. A cursor that names them all has 70 kB.
pub const SCAN_STREAMS_MAX: usize = 1024;

/// Most ranges that describe what is held of one stream (a guess: each hole is an outage).
pub const REPLAY_SPANS_MAX: usize = 1024;

/// Most stores that are remembered as lacking a damaged batch (a guess). Readers wait for any further one.
pub const DAMAGED_STORES_MAX: usize = 64;

/// Longest request of a replay session, in bytes (a guess).
pub const REPLAY_REQUEST_MAX: usize = 1024 * 1024;

/// Longest reply of a replay session, in bytes: the largest message fits.
pub const REPLAY_REPLY_MAX: usize = MESSAGE_MAX + BATCH_OVERHEAD_MAX;

/// Longest reason for a failed replay session, in bytes: a few lines for a person.
pub const REPLAY_FAILURE_MAX: usize = 1024;

/// Most links in a diagnostics report: twice the highest neighbor limit.
pub const DIAGNOSTICS_LINKS_MAX: usize = 128;

/// Most retention rules in a diagnostics report: with the longest patterns, they take a sixth of a reply.
pub const DIAGNOSTICS_RULES_MAX: usize = 32;

/// Longest diagnostics reply, in bytes: the longest report fits twice, which leaves room for new fields.
pub const DIAGNOSTICS_REPLY_MAX: usize = 32 * 1024;

/// Longest software version in a diagnostics report, in bytes: a semantic version with a commit fits.
pub const DIAGNOSTICS_VERSION_MAX: usize = 64;
