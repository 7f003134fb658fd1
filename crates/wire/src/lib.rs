//! The Peer Channel wire protocol: encoding and validating decoding of its frames.
//!
//! All traffic between nodes passes through this crate, in both directions. `proto/` defines the layout and
//! can be read without Rust, and `docs/protocol.md` defines what the frames mean.
//!
//! # Validation at the boundary
//! A decoder returns either a [`DecodeError`] or a type that is valid by construction: a [`StreamRange`] is
//! never empty, a [`NodeAddress`] always has a dialable address, and a [`ChannelName`] has no control
//! characters. Other crates need not check again. The generated protobuf types are private to this crate.
//!
//! # Limits before allocation
//! [`FrameDecoder`] rejects an oversized frame as soon as its length is known, and holds only bytes that
//! arrived. The messages of a batch are counted before they are decoded. Payloads share the memory of their
//! frame.
//!
//! # Signed data is forwarded verbatim
//! A [`Batch`], an [`Aside`] and a [`MemberRecord`] retain their origin's encoding. Forwarders send those
//! bytes and never re-encode them, so a signature survives forwarders that know fewer fields than the origin.
//! Per-hop fields (hop counts, stream indexes) are outside the signed part. The bytes that a signature covers
//! are a [`Transcript`], and the security crate signs and verifies them.
//!
//! # The frames
//! | where | frames |
//! |---|---|
//! | control stream, before admission | [`AdmissionFrame`] |
//! | control stream, after admission | [`ControlFrame`] |
//! | a uni stream per data lane | [`LaneHeader`], then [`DataFrame`] by [`LaneEncoder`] and [`LaneDecoder`] |
//! | datagrams | [`encode_datagram`], [`split_datagram`], [`decode_volatile`] |
//! | the directory service | [`ResolverRequest`], [`ResolverReply`] |
//! | stored in the DHT | [`DhtSlot`] |
//! | pasted by users | [`Ticket`] |
//! | stored by applications | [`Cursor`] |
//!
//! # Example
//! ```
//! use peerchannel_wire::{ControlFrame, FrameDecoder, limits};
//!
//! let sent = ControlFrame::Ping(7).encode();
//! let mut stream = FrameDecoder::new(limits::CONTROL_FRAME_MAX);
//! stream.push(&sent[..2]); // a partial frame
//! assert_eq!(stream.next_frame()?, None);
//! stream.push(&sent[2..]);
//! let body = stream.next_frame()?.expect("the frame is complete");
//! assert_eq!(ControlFrame::decode(body)?, ControlFrame::Ping(7));
//! # Ok::<(), peerchannel_wire::DecodeError>(())
//! ```
//!
//! # Scope
//! This crate has no sockets, clock, randomness, tasks or policy. The mesh crate decides whether a frame is
//! acceptable, and the security crate whether a signature is valid.

mod address;
mod admission;
mod archive_scope;
mod aside;
mod attributes;
mod batch;
mod batch_header;
mod certificate;
mod channel_summary;
mod chunks;
mod control;
mod coverage;
mod cursor;
mod damaged;
mod data;
mod dht;
mod diagnostics;
mod digest;
mod enrollment;
mod epoch_notice;
mod error;
mod expulsion;
mod extension;
mod features;
mod frame;
mod generated;
mod grant;
mod history;
mod id;
mod introduction;
mod large;
pub mod limits;
mod lookup;
mod member;
mod member_list;
mod name;
mod neighborhood;
mod pattern;
mod predecessor;
mod probe;
mod receipt;
mod relay;
mod relay_address;
mod replay;
mod resolver;
mod rights;
mod roster;
mod scan;
mod sealing;
mod selection;
mod sequence_set;
mod stream;
mod ticket;
mod transcript;
mod tree;
mod websocket_url;

pub use address::{NodeAddress, is_dialable};
pub use admission::{
    AdmissionFrame, AdmissionRefusal, CredentialKind, FormerProof, Hello, HelloCredential, HelloReply,
    PROTOCOL_VERSION, PasswordKey, ReplyCredential, VersionRange,
};
pub use archive_scope::ArchiveScope;
pub use aside::{Aside, AsideContent, AsideKind, UnsignedAside};
pub use attributes::{Attributes, HeaderError, Headers, MessageId};
pub use batch::{Batch, Body, UnsignedBatch};
pub use certificate::{Delegation, MemberCertificate};
pub use channel_summary::ChannelSummary;
pub use chunks::{ChunkId, ChunkPull, ChunkSet, ChunksLater};
pub use control::{
    Connect, ControlFrame, Disconnect, DisconnectReason, LinkPurpose, Refuse, RefuseReason, Welcome,
};
pub use coverage::{Coverage, ValueDates};
pub use cursor::{Cursor, ParseCursorError};
pub use damaged::{DamagedBatch, DamagedValue};
pub use data::{
    DataFrame, DataLane, EncodedFrame, Flood, LaneDecoder, LaneEncoder, LaneHeader, Local, Volatile,
    decode_volatile, encode_datagram, split_datagram,
};
pub use dht::{DhtEntry, DhtSlot};
pub use diagnostics::{
    ArchiveDiagnostics, ArchiveFailure, Diagnostics, DiagnosticsReply, LinkDiagnostics, PathKind,
    RuleDiagnostics,
};
pub use digest::{DigestContent, DigestRange, Fingerprint};
pub use enrollment::{EnrollmentRequest, IssuedCertificates, MemberFile, RenewalTerms, Sponsor};
pub use epoch_notice::{EpochNotice, JoinState};
pub use error::DecodeError;
pub use expulsion::{Expulsion, ExpulsionFrame};
pub use extension::{Checkpoint, CustodyRequest, Extension, PeerStatus, StreamTimeline};
pub use features::Features;
pub use frame::FrameDecoder;
pub use grant::{Grant, GrantId, GrantTerms, Revocation};
pub use history::{HistoryAnswer, HistoryAsk, HistoryList, HistoryPart, HistoryPull};
pub use id::{Epoch, LinkNumber, MeshId, NodeId, ParseNodeIdError, Sequence, Signature};
pub use introduction::{Introduce, Introduced};
pub use large::{Assembly, Chunk, Large, Manifest, Put, Supply};
pub use lookup::Lookup;
pub use member::{Client, Member, MemberFacts, MemberRecord, MemberStatus, UnsignedMember};
pub use name::{ChannelName, MemberName, MeshName, NameError};
pub use neighborhood::{Balance, Coordinate, LinkKind, Pong, Shuffle, ShuffledNode};
pub use pattern::{ChannelPattern, Channels, PatternError};
pub use predecessor::Predecessor;
pub use probe::{Echo, PathProbe};
pub use receipt::{Receipt, RollCall};
pub use relay::{MEMBER_RELAY_ALPN, PathOffer, RELAY_ALPN, RelayFrame, SessionId};
pub use relay_address::RelayAddress;
pub use replay::{
    Listed, LoggedBatch, PublisherRecord, ReplayEnd, ReplayQuery, ReplayReply, ReplayRequest, Tier, Window,
};
pub use resolver::{
    MeshKey, RESOLVER_ALPN, RegistrationId, ResolverRefusal, ResolverRefusalKind, ResolverReply,
    ResolverRequest,
};
pub use rights::{MissingRight, ParseRightsError, Right, Rights};
pub use roster::{MemberContent, MemberDigest, MemberMark, MemberRange, MemberSum};
pub use scan::{Growth, Scan, ScanEnd, Scanned, Watermark};
pub use sealing::{
    Audience, Envelope, Exclusion, KeyEntry, KeyFrame, KeyGeneration, KeyId, KeyParcel, Recipient,
    SealedChannels, SealedMessage, SignedKeyEntry,
};
pub use selection::BackboneLabel;
pub use sequence_set::SequenceSet;
pub use stream::{Position, StreamId, StreamRange};
pub use ticket::{ParseTicketError, Ticket, TicketError, TicketFacts, UnsignedTicket};
pub use transcript::Transcript;
pub use tree::{Route, Tree, TreeProbe};
pub use websocket_url::{ParseWebSocketUrlError, WebSocketUrl};
