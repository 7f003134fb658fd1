//! Every size limit of the protocol, with the reason for its value.
//!
//! A limit is checked before memory is allocated for the item. Sizes are bytes unless the name says
//! otherwise.

use std::time::Duration;

/// Longest mesh name in UTF-8 bytes. A PNRP classifier held 149 characters (WCF Peer
/// Channel's limit); 190 leaves room for a scoped name and still fits a DNS label chain.
pub const MESH_NAME_MAX: usize = 190;

/// Longest channel name in UTF-8 bytes: one byte of length on the wire.
pub const CHANNEL_NAME_MAX: usize = 127;

/// Longest member name in UTF-8 bytes: one line of a chat window.
pub const MEMBER_NAME_MAX: usize = 64;

/// Maximum size of a member's metadata in bytes. It is small because every member stores every record.
pub const MEMBER_METADATA_MAX: usize = 512;

/// Maximum length of a member's certificate chain: its own certificate and three intermediates.
pub const CERTIFICATE_CHAIN_MAX: usize = 4;

/// Maximum size of a member's certificate with its chain and delegation. It is small because every member
/// stores every record. Fits three elliptic-curve certificates, or one with an RSA key of 4096 bits.
pub const MEMBER_CERTIFICATE_MAX: usize = 2880;

/// Maximum size of a member's encoded facts. This release uses at most 1.1 KiB, plus a certificate if the
/// mesh requires one. The rest is for future fields, which this release stores and forwards unread. Without a
/// limit, one member could fill every other member's table.
pub const MEMBER_FACTS_MAX: usize = 4 * 1024;

/// Maximum number of socket addresses that one node may advertise. PNRP registered at most 10 per cloud, and
/// 16 covers dual-stack hosts with a few interfaces.
pub const NODE_ADDRESSES_MAX: usize = 16;

/// Maximum number of referrals in one frame (Peer Channel's value: 10).
pub const REFERRALS_MAX: usize = 10;

/// Maximum number of nodes in one shuffle: twice what this release sends.
pub const SHUFFLED_NODES_MAX: usize = 16;

/// Maximum number of hops of a shuffle. A longer random walk on a random graph of this degree mixes no
/// better, and every hop costs bandwidth.
pub const SHUFFLE_HOPS_MAX: u32 = 8;

/// Maximum magnitude of a coordinate component in microseconds. A longer round trip would time out.
pub const COORDINATE_MAX_US: u32 = 10_000_000;

/// Longest control frame. Holds [`POSITIONS_MAX`] positions of ordinary channel names.
pub const CONTROL_FRAME_MAX: usize = 64 * 1024;

/// Longest admission frame: two shares, a confirmation and small fields.
pub const ADMISSION_FRAME_MAX: usize = 1024;

/// Maximum size of an admission frame while a certificate is expected: the certificate plus framing.
pub const CERTIFICATE_FRAME_MAX: usize = MEMBER_CERTIFICATE_MAX + 16;

/// Maximum size of a directory frame in bytes, which fits a reply with [`RESOLVED_NODES_MAX`] nodes.
pub const RESOLVER_FRAME_MAX: usize = 16 * 1024;

/// Maximum number of nodes in one directory reply. 32 nodes of 16 IPv6 addresses each fill one frame. A
/// joining node dials only a few, and learns the rest from its neighbors.
pub const RESOLVED_NODES_MAX: usize = 32;

/// Maximum length of the explanation in a directory's refusal: two lines of text.
pub const REFUSAL_DETAIL_MAX: usize = 256;

/// Minimum lifetime of a registration. A shorter one would cause constant refreshing.
pub const LEASE_MIN: Duration = Duration::from_secs(1);

/// Maximum lifetime of a registration. A longer one would fill a directory with departed nodes.
pub const LEASE_MAX: Duration = Duration::from_hours(24);

/// Maximum lifetime of an admitting ticket, and so the longest time that members store a revocation.
pub const GRANT_LIFETIME_MAX: Duration = Duration::from_hours(30 * 24);

/// Maximum number of ticket revocations in one frame (a guess, far above the usual number of new ones).
pub const REVOCATIONS_MAX: usize = 256;

/// Maximum number of nodes in a ticket: enough that one is likely up, and few enough to paste.
pub const TICKET_NODES_MAX: usize = 8;

/// Maximum length of a ticket's text: fits 8 nodes of 16 IPv6 addresses each in base32, with a margin.
pub const TICKET_TEXT_MAX: usize = 8 * 1024;

/// Maximum number of positions, ranges or members in one control frame, chosen so that entries of ordinary
/// size fit.
pub const POSITIONS_MAX: usize = 256;

/// Maximum number of streams in one [`Extension`](crate::Extension), so that the longest timelines fit in
/// [`DIRECT_PAYLOAD_MAX`].
pub const EXTENSION_STREAMS_MAX: usize = 64;

/// Maximum number of checkpoints per stream: enough to space them geometrically from milliseconds to days.
pub const CHECKPOINTS_MAX: usize = 16;

/// Maximum number of streams in a cursor (50 KiB). A channel has one stream per recent publisher.
pub const CURSOR_STREAMS_MAX: usize = 1024;

/// Maximum number of streams in a version 2 cursor, which archives and patterns need (a guess; 13 MiB).
pub const WIDE_CURSOR_STREAMS_MAX: usize = 1 << 18;

/// Number of trees shared by origins that publish too rarely for their own. Each has a different root, so
/// that no node carries all of their traffic (protocol.md section 4).
pub const SHARED_TREES: u8 = 8;

/// Maximum number of tree probes in one control frame (a guess, above the number of origins that start at
/// once).
pub const TREE_PROBES_MAX: usize = 64;

/// Bodies above this travel on the bulk lane, so that a chat line never waits behind
/// a picture (protocol.md section 4, sizes).
pub const INTERACTIVE_BODY_MAX: usize = 32 * 1024;

/// Target limit for the total size of the bodies in one batch (protocol.md section 1: a guess).
pub const BATCH_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of messages in one batch. Batching 64 small messages already cuts the cost of each by a
/// factor of 15, and larger batches only delay the first message.
pub const BATCH_MESSAGES_MAX: usize = 1024;

/// Maximum number of messages in a batch with keys. A latest value is retained with the hashes of the rest of
/// its batch, so sharing one signature among sixteen values costs half a kilobyte each.
pub const KEYED_BATCH_MAX: usize = 16;

/// Upper bound in bytes for a mesh's `max_message` in this protocol version. Equals a member's default
/// retention per mesh.
pub const MESSAGE_MAX: usize = 64 * 1024 * 1024;

/// Maximum size in bytes of a body that is sent in one frame. This was the largest configurable message
/// before the feature *large messages*.
pub const FRAMED_BODY_MAX: usize = 1024 * 1024;

/// Size of a chunk of a large message, which is the unit of forwarding. It is a power-of-two multiple of
/// BLAKE3's 1024-byte chunks, so that each chunk is a subtree of the body's hash.
pub const CHUNK_BYTES: usize = 16 * 1024;

/// Number of chunks in the largest message.
pub const CHUNKS_MAX: usize = MESSAGE_MAX / CHUNK_BYTES;

/// Maximum overhead of a batch beyond its bodies: header, signature, hop fields, and a tag and length per
/// body.
pub const BATCH_OVERHEAD_MAX: usize = 1024 + 8 * BATCH_MESSAGES_MAX;

/// Maximum size of a frame on the interactive lane in bytes: a full batch plus one more body.
pub const INTERACTIVE_FRAME_MAX: usize = BATCH_BYTES_MAX + INTERACTIVE_BODY_MAX + BATCH_OVERHEAD_MAX;

/// Longest frame on the bulk lane, in bytes: one body.
pub const BULK_FRAME_MAX: usize = FRAMED_BODY_MAX + BATCH_OVERHEAD_MAX;

/// Longest key of a message in bytes: a node id in hexadecimal digits fits.
pub const KEY_MAX: usize = 64;

/// Largest payload of a direct message: it shares the control lane.
pub const DIRECT_PAYLOAD_MAX: usize = 32 * 1024;

/// Cap on hop counts: far above any mesh's diameter, and far below overflow. Larger values are clamped rather
/// than rejected, since the forwarder is not at fault.
pub const HOP_COUNT_MAX: u32 = 65_535;

/// Maximum number of links that a hop-limited message may traverse (protocol.md section 4).
pub const HOPS_MAX: u32 = 64;

/// Largest sequence number: exact in JSON and far beyond any stream's life
/// (a million messages a second for 285 years).
pub const SEQUENCE_MAX: u64 = (1 << 53) - 1;

/// Maximum number of entries in a lane's stream dictionary (a guess; a few hundred KiB of memory). At the
/// limit, the sender reuses the oldest index.
pub const DICTIONARY_MAX: u32 = 4096;

const _: () = assert!(DIRECT_PAYLOAD_MAX < CONTROL_FRAME_MAX);
const _: () = assert!(INTERACTIVE_BODY_MAX <= BATCH_BYTES_MAX && BATCH_BYTES_MAX <= FRAMED_BODY_MAX);
const _: () = assert!(32 * CHUNKS_MAX < FRAMED_BODY_MAX, "a manifest fits a frame");
const _: () = assert!(BULK_FRAME_MAX < 1 << 28, "four varint bytes of length");

/// Longest datagram that a relay forwards, in bytes: Ethernet's MTU fits.
pub const RELAYED_DATAGRAM_MAX: usize = 1500;

/// Longest frame between a relay and a client, in bytes: a datagram with its header fits.
pub const RELAY_FRAME_MAX: usize = 2048;

/// Maximum number of directory services in a ticket (a guess: a mesh usually has one, and the text stays
/// short).
pub const TICKET_DIRECTORIES_MAX: usize = 2;

/// Longest URI of a directory service in a ticket, in bytes: a key and four IPv6 addresses fit.
pub const TICKET_DIRECTORY_MAX: usize = 512;

/// Maximum number of ranges in one replay read, so that the longest request fits in [`REPLAY_REQUEST_MAX`].
pub const REPLAY_RANGES_MAX: usize = 4096;

/// Maximum number of streams in one page of a scan, or in one lookup. A cursor that lists them all takes 70
/// kB.
pub const SCAN_STREAMS_MAX: usize = 1024;

/// Maximum number of ranges that describe the held messages of one stream (a guess: each hole is an outage).
pub const REPLAY_SPANS_MAX: usize = 1024;

/// Maximum number of stores recorded as lacking a damaged batch (a guess). Readers wait for any store that is
/// not recorded.
pub const DAMAGED_STORES_MAX: usize = 64;

/// Longest request of a replay session, in bytes (a guess).
pub const REPLAY_REQUEST_MAX: usize = 1024 * 1024;

/// Longest reply of a replay session, in bytes: the largest message fits.
pub const REPLAY_REPLY_MAX: usize = MESSAGE_MAX + BATCH_OVERHEAD_MAX;

/// Maximum length of a replay session's error message, in bytes: a few lines of text.
pub const REPLAY_FAILURE_MAX: usize = 1024;

/// Maximum number of links in a diagnostics report: twice the highest neighbor limit.
pub const DIAGNOSTICS_LINKS_MAX: usize = 128;

/// Maximum number of retention rules in a diagnostics report. With the longest patterns, they take a sixth of
/// a reply.
pub const DIAGNOSTICS_RULES_MAX: usize = 32;

/// Longest diagnostics reply, in bytes: the longest report fits twice, which leaves room for new fields.
pub const DIAGNOSTICS_REPLY_MAX: usize = 32 * 1024;

/// Longest software version in a diagnostics report, in bytes: a semantic version with a commit fits.
pub const DIAGNOSTICS_VERSION_MAX: usize = 64;
