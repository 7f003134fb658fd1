//! The size limits of the wire protocol, each with the reason for its value.
//!
//! Decoders check a limit before they allocate memory for the limited item. Sizes are in bytes unless the
//! constant's name says otherwise.

use std::time::Duration;

/// Maximum length of a mesh name in UTF-8 bytes. 190 bytes are enough for a hierarchical name, and still fit
/// in a DNS name. For comparison, WCF Peer Channel allowed 149 characters, the limit of its name resolution
/// protocol (PNRP).
pub const MESH_NAME_MAX: usize = 190;

/// Maximum length of a channel name in UTF-8 bytes, so that the length takes one byte on the wire.
pub const CHANNEL_NAME_MAX: usize = 127;

/// Longest member name in UTF-8 bytes: one line of a chat window.
pub const MEMBER_NAME_MAX: usize = 64;

/// Maximum size of a member's metadata in bytes. It is small because every member stores every record.
pub const MEMBER_METADATA_MAX: usize = 512;

/// Maximum length of a member's certificate chain: its own certificate and three intermediates.
pub const CERTIFICATE_CHAIN_MAX: usize = 4;

/// Maximum size in bytes of a member's certificate, including its chain and the signature that binds it to
/// the node. The limit is low because the certificate is part of the member's record, which every other
/// member stores. It fits three elliptic-curve certificates, or one with an RSA key of 4096 bits.
pub const MEMBER_CERTIFICATE_MAX: usize = 2880;

/// Bytes of a member's rights in their text form. A member's record has them twice.
pub const RIGHTS_TEXT_MAX: usize = 1024;

/// Earlier inviters that a renewed certificate can name (a guess).
pub const SPONSORS_MAX: usize = 8;

/// Expulsions in one frame. So many of the largest size fit into a control frame.
pub const EXPULSIONS_PER_FRAME_MAX: usize = 8;

/// Maximum size of the signed content of a member record, in bytes. This release uses at most 1.1 KiB, plus a
/// certificate if the mesh requires one. The remaining space is for fields of later releases, which this
/// release stores and forwards unread. Without a limit, one member could bloat the member table of every
/// other member.
pub const MEMBER_FACTS_MAX: usize = 4 * 1024;

/// Maximum number of socket addresses that one node may advertise. 16 addresses are enough for a dual-stack
/// host with a few interfaces. For comparison, the original Peer Channel's resolver (PNRP) registered at most
/// 10 per network scope.
pub const NODE_ADDRESSES_MAX: usize = 16;

/// Maximum number of referrals in one frame (Peer Channel's value: 10).
pub const REFERRALS_MAX: usize = 10;

/// Maximum number of nodes in one shuffle: twice what this release sends.
pub const SHUFFLED_NODES_MAX: usize = 16;

/// Maximum number of hops in the random walk of a shuffle frame. With the usual number of neighbors per node,
/// a longer walk would not spread the advertised nodes more randomly. Every hop also costs bandwidth.
pub const SHUFFLE_HOPS_MAX: u32 = 8;

/// Maximum magnitude of each component of a network coordinate, in microseconds. The distance between two
/// nodes' coordinates predicts their round-trip time. Larger values are not needed, because a connection with
/// a longer round trip would time out.
pub const COORDINATE_MAX_US: u32 = 10_000_000;

/// Maximum size of a control frame in bytes. It fits [`POSITIONS_MAX`] positions if the channel names are of
/// ordinary length.
pub const CONTROL_FRAME_MAX: usize = 64 * 1024;

/// Maximum size of an admission frame in bytes. It fits two CPace shares, a confirmation and small fields.
pub const ADMISSION_FRAME_MAX: usize = 1024;

/// Maximum size of an admission frame in bytes while a certificate is expected: the certificate plus framing.
pub const CERTIFICATE_FRAME_MAX: usize = MEMBER_CERTIFICATE_MAX + 16;

/// Maximum size of a directory frame in bytes: it fits a reply with [`RESOLVED_NODES_MAX`] nodes.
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

/// Maximum lifetime of a ticket with a grant. Members store a ticket's revocation until the ticket expires,
/// so this also limits how long they store revocations.
pub const GRANT_LIFETIME_MAX: Duration = Duration::from_hours(30 * 24);

/// Maximum number of ticket revocations in one frame (a guess). A frame usually carries far fewer.
pub const REVOCATIONS_MAX: usize = 256;

/// Maximum number of nodes that a ticket lists. With this number, at least one listed node is likely to be
/// running, and the ticket's text is still short enough to paste.
pub const TICKET_NODES_MAX: usize = 8;

/// Maximum length of a ticket's text: fits 8 nodes of 16 IPv6 addresses each in base32, with a margin.
pub const TICKET_TEXT_MAX: usize = 8 * 1024;

/// Maximum number of positions, ranges or members in one control frame, chosen so that entries of ordinary
/// size fit.
pub const POSITIONS_MAX: usize = 256;

/// Maximum number of streams in one [`Extension`](crate::Extension) frame. With this limit, the frame fits in
/// [`DIRECT_PAYLOAD_MAX`] even if each stream has [`CHECKPOINTS_MAX`] checkpoints.
pub const EXTENSION_STREAMS_MAX: usize = 64;

/// Maximum number of channel names and patterns in a selection. That many of the longest fill half a control frame.
pub const SELECTED_MAX: usize = 256;

/// Maximum number of patterns in a selection. A neighbor matches each batch against all of them.
pub const SELECTED_PATTERNS_MAX: usize = 64;

/// Maximum number of checkpoints that a node reports for one stream. A checkpoint gives the minimum age of
/// the messages up to a sequence number. The limit is enough for geometrically spaced ages from milliseconds
/// to days.
pub const CHECKPOINTS_MAX: usize = 16;

/// Maximum number of streams in a cursor (50 KiB). A channel has one stream per recent publisher.
pub const CURSOR_STREAMS_MAX: usize = 1024;

/// Maximum number of streams in a version 2 cursor (a guess; 13 MiB). Cursors for archives and channel
/// patterns need this higher limit.
pub const WIDE_CURSOR_STREAMS_MAX: usize = 1 << 18;

/// Number of shared broadcast trees. An origin uses a shared tree if it publishes too rarely to justify a
/// tree of its own. Each shared tree has a different root, so that no single node carries the traffic of all
/// these origins (protocol.md section 4).
pub const SHARED_TREES: u8 = 8;

/// Maximum number of tree probes in one control frame (a guess). It should exceed the number of origins that
/// start publishing at the same time.
pub const TREE_PROBES_MAX: usize = 64;

/// Maximum size of a body on the interactive lane, in bytes. Larger bodies use the bulk lane, so that a chat
/// line never waits behind a picture (protocol.md section 4, sizes).
pub const INTERACTIVE_BODY_MAX: usize = 32 * 1024;

/// Target for the total size in bytes of the message bodies in one batch (protocol.md section 1: a guess). A
/// publisher starts a new batch instead of exceeding it, but a single message may be larger.
pub const BATCH_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of messages in one batch. A batch of 64 small messages already reduces the cost per message
/// by a factor of 15. Much larger batches would gain little, and would delay their first message.
pub const BATCH_MESSAGES_MAX: usize = 1024;

/// Maximum number of messages in a batch that has keyed messages.
///
/// A node retains the latest message of each key. The signature covers the whole batch, so the node must also
/// retain the hashes of the batch's other messages. With sixteen messages per batch, these hashes cost half a
/// kilobyte per retained message.
pub const KEYED_BATCH_MAX: usize = 16;

/// Upper bound in bytes for a mesh's `max_message` setting in this protocol version. It equals the default
/// size of a member's retention in one mesh.
pub const MESSAGE_MAX: usize = 64 * 1024 * 1024;

/// Maximum size in bytes of a message body that is sent in one frame, rather than in chunks. Releases without
/// the *large messages* feature support no larger message.
pub const FRAMED_BODY_MAX: usize = 1024 * 1024;

/// Size in bytes of one chunk of a large message. Nodes verify and forward each chunk separately. The size is
/// a power-of-two multiple of BLAKE3's own 1024-byte chunks, so that each chunk corresponds to a subtree of
/// the body's BLAKE3 hash tree.
pub const CHUNK_BYTES: usize = 16 * 1024;

/// Maximum number of chunks in a message: those of the largest message.
pub const CHUNKS_MAX: usize = MESSAGE_MAX / CHUNK_BYTES;

/// Maximum number of bytes that a batch's frame needs in addition to the message bodies. It covers the
/// header, the signature, the fields that change at each hop, and a protobuf tag and length for each body.
pub const BATCH_OVERHEAD_MAX: usize = 1024 + 8 * BATCH_MESSAGES_MAX;

/// Maximum size of a frame on the interactive lane in bytes: a full batch plus one more body.
pub const INTERACTIVE_FRAME_MAX: usize = BATCH_BYTES_MAX + INTERACTIVE_BODY_MAX + BATCH_OVERHEAD_MAX;

/// Maximum size of a frame on the bulk lane in bytes: the largest body plus the batch overhead.
pub const BULK_FRAME_MAX: usize = FRAMED_BODY_MAX + BATCH_OVERHEAD_MAX;

/// Maximum length of a message key in bytes: enough to use a node id in hexadecimal as a key.
pub const KEY_MAX: usize = 64;

/// Maximum length of a message id in UTF-8 bytes: enough for a UUID or a hash with a prefix.
pub const MESSAGE_ID_MAX: usize = 128;

/// Maximum size of one message's headers in bytes, where each counts as its name and value plus
/// [`HEADER_OVERHEAD`]. With more, a message of [`FRAMED_BODY_MAX`] bytes would not fit the frame that every
/// release accepts.
pub const HEADERS_MAX: usize = 4096;

/// Bytes that a header counts against [`HEADERS_MAX`] in addition to its name and value: about its framing.
pub const HEADER_OVERHEAD: usize = 8;

/// Maximum size in bytes of one message's encoded id and headers. The remaining space is for fields of later
/// releases.
pub(crate) const ATTRIBUTES_ENCODED_MAX: usize = 2 * HEADERS_MAX;

/// Maximum payload of a direct message in bytes. It is small because direct messages share the control lane.
pub const DIRECT_PAYLOAD_MAX: usize = 32 * 1024;

/// Maximum hop count of a received message. It is far above any mesh's diameter, and far below integer
/// overflow. A decoder clamps a larger count instead of rejecting the frame, because the neighbor that
/// forwarded the frame may not be at fault.
pub const HOP_COUNT_MAX: u32 = 65_535;

/// Maximum number of links that a hop-limited message may traverse (protocol.md section 4).
pub const HOPS_MAX: u32 = 64;

/// Largest sequence number: exact in JSON and far beyond any stream's life
/// (a million messages a second for 285 years).
pub const SEQUENCE_MAX: u64 = (1 << 53) - 1;

/// Maximum number of entries in the dictionary by which a data lane maps stream ids to short indexes (a
/// guess; a few hundred KiB of memory). When the dictionary is full, the sender reuses the oldest index.
pub const DICTIONARY_MAX: u32 = 4096;

const _: () = assert!(DIRECT_PAYLOAD_MAX < CONTROL_FRAME_MAX);
const _: () = assert!(INTERACTIVE_BODY_MAX <= BATCH_BYTES_MAX && BATCH_BYTES_MAX <= FRAMED_BODY_MAX);
const _: () = assert!(32 * CHUNKS_MAX < FRAMED_BODY_MAX, "a manifest fits a frame");
const _: () = assert!(BULK_FRAME_MAX < 1 << 28, "four varint bytes of length");

/// Longest datagram that a relay forwards, in bytes: Ethernet's MTU fits.
pub const RELAYED_DATAGRAM_MAX: usize = 1500;

/// Longest frame between a relay and a client, in bytes: a datagram with its header fits.
pub const RELAY_FRAME_MAX: usize = 2048;

/// Maximum number of directory services that a ticket lists (a guess). A mesh usually has one, and a low
/// limit keeps the ticket's text short.
pub const TICKET_DIRECTORIES_MAX: usize = 2;

/// Longest URI of a directory service in a ticket, in bytes: a key and four IPv6 addresses fit.
pub const TICKET_DIRECTORY_MAX: usize = 512;

/// Maximum number of WebSocket URLs in a ticket: as many as the nodes that an inviter lists, which fits a QR code.
pub const TICKET_WEBSOCKETS_MAX: usize = 4;

/// Maximum number of message ranges in one `Read` request of a replay session. With this limit, the longest
/// request fits in [`REPLAY_REQUEST_MAX`].
pub const REPLAY_RANGES_MAX: usize = 4096;

/// Maximum number of keys in one [`Lookup`](crate::Lookup). The longest one takes 210 kB.
pub const LOOKUP_KEYS_MAX: usize = 1024;

/// Maximum number of streams in one reply to an archive scan, or in one lookup by stream id. A cursor that
/// lists this many streams takes 70 kB.
pub const SCAN_STREAMS_MAX: usize = 1024;

/// Maximum number of sequence ranges per stream when a member lists the messages that it holds (a guess). A
/// stream has several ranges only if the member missed messages, typically one more range per outage.
pub const REPLAY_SPANS_MAX: usize = 1024;

/// Maximum number of store ids in an archive's report of a batch lost to corruption (a guess). The report
/// lists the stores that are known to lack the batch. A reader assumes that any unlisted store may still have
/// the batch, and keeps waiting for that store.
pub const DAMAGED_STORES_MAX: usize = 64;

/// Longest request of a replay session, in bytes (a guess).
pub const REPLAY_REQUEST_MAX: usize = 1024 * 1024;

/// Longest reply of a replay session, in bytes: the largest message fits.
pub const REPLAY_REPLY_MAX: usize = MESSAGE_MAX + BATCH_OVERHEAD_MAX;

/// Maximum length of a replay session's error message, in bytes: a few lines of text.
pub const REPLAY_FAILURE_MAX: usize = 1024;

/// Maximum number of links in a diagnostics report: twice the highest neighbor limit.
pub const DIAGNOSTICS_LINKS_MAX: usize = 128;

/// Maximum number of an archive's retention rules in a diagnostics report. Even with the longest channel
/// patterns, the rules take only a sixth of `DIAGNOSTICS_REPLY_MAX`.
pub const DIAGNOSTICS_RULES_MAX: usize = 32;

/// Maximum size of a diagnostics reply in bytes. This is twice the longest report, to allow for new fields.
pub const DIAGNOSTICS_REPLY_MAX: usize = 32 * 1024;

/// Longest software version in a diagnostics report, in bytes: a semantic version with a commit fits.
pub const DIAGNOSTICS_VERSION_MAX: usize = 64;

/// Maximum number of audiences in the envelope of a sealed message. Further ones must request its key.
pub const RECIPIENTS_MAX: usize = 16;

/// Maximum number of bytes that sealing adds to a payload: the largest envelope and attributes, and the tag.
pub const SEAL_OVERHEAD_MAX: usize = 32 + RECIPIENTS_MAX * 212 + ATTRIBUTES_ENCODED_MAX;

/// Maximum size of a keyring's entry in bytes. It fits a generation that excludes two full tables of expulsions.
pub const KEY_ENTRY_MAX: usize = 768 * 1024;

/// Maximum size of a [`KeyFrame`](crate::KeyFrame) in bytes. It fits the ids of a full keyring.
pub const KEY_FRAME_MAX: usize = 3 * 1024 * 1024;
