//! Serverless multiparty messaging: named meshes, channels, exactly-once delivery in order.
//!
//! A **node** joins a **mesh** by its name and password. There is no server: nodes find each other on the
//! local network, through a ticket, or through a directory, and keep links to a few **neighbors**. What one
//! member publishes in a **channel** reaches every other member exactly once and in the publisher's order,
//! or the member gets a report of exactly what it missed.
//!
//! This example runs two nodes in one process, which find each other by address. For machines on one LAN,
//! omit the `listen` and `resolver` lines.
//!
//! ```
//! use peerchannel::{Mesh, Result};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<()> {
//! let password = "violet anchor tundra pickle orbit lamp"; // six random words
//! let here = "127.0.0.1:0".parse().expect("an address");
//!
//! let ann = Mesh::join("kitchen").password(password).name("ann").listen(here).await?;
//! let near_ann = format!("static:{}", ann.local_address());
//! let bob = Mesh::join("kitchen").password(password).name("bob").listen(here).resolver(near_ann).await?;
//!
//! let mut inbox = bob.channel("chat").subscribe();
//! ann.channel("chat").publish("the tea is ready").await?; // held until a neighbor is there
//! if let Some(incoming) = inbox.next().await {
//!     assert_eq!(incoming.to_string(), "ann: the tea is ready");
//! }
//! bob.leave().await; // says goodbye; dropping the handles would look like a crash
//! # Ok(())
//! # }
//! ```
//!
//! # Overview
//! * [`Mesh::join`] returns a [`Join`] builder: set options, then `.await` it. Only the credential has no
//!   default. Joining works without a network: the node keeps searching, and [`Mesh::events`] reports its
//!   progress.
//! * [`Channel`]: [`publish`](Channel::publish) and [`subscribe`](Channel::subscribe).
//!   [`Published::committed`] waits until the message survives this node, and [`Published::delivered`]
//!   counts the members that have it. Hop-limited messages ([`publish_within`](Channel::publish_within)) and
//!   short-lived values ([`publish_volatile`](Channel::publish_volatile)) have their own lanes.
//!   [`Mesh::channel_of`] is for protobuf messages.
//! * [`Subscription::history`](Subscribed::history): a subscription can start with the last messages, or
//!   resume where an earlier one ended, even in a previous run of the program.
//! * [`Mesh::subscribe_matching`] takes a pattern with MQTT's wildcards, such as `sensors/#`.
//! * [`Join::store`] makes a member an archive, whose history survives restarts, and gives it an outbox.
//!   [`Published::stored`] waits until a message is on disk.
//! * [`Mesh::send_direct`] sends to one member. [`Channel::request`] sends a request to one member and
//!   returns its reply, [`request_any`](Channel::request_any) returns the first reply of any member, and
//!   [`request_all`](Channel::request_all) the replies of all.
//! * [`service`]: contracts in `.proto` files as typed proxies and handlers.
//! * [`Mesh::members`] lists the members with their metadata ([`Mesh::set_metadata`]), and [`Mesh::suspend`]
//!   disconnects without leaving. [`Contacts`] are local names for node ids.
//! * [`Node`] joins several meshes over one port and one identity.
//! * A [`Filter`] decides what this node delivers and forwards, for the mesh or for a
//!   [channel](Channel::set_filter). A custom [`Resolver`](resolver::Resolver) adds another way to discover
//!   nodes.
//!
//! # Guarantees
//! * **Loss is visible.** A subscription yields [`Incoming::Gap`] for messages that can no longer be
//!   recovered, and [`Incoming::Lagged`] for those it was too slow to read. Where the node cannot name the
//!   messages, it yields [`Incoming::Incomplete`].
//! * **Committed means a long-running member has it.** Await [`Published::committed`] or
//!   [`Mesh::leave_within`] before a short-lived program exits.
//! * **A slow reader or neighbor does not block the mesh.** Each queue is bounded in bytes. A slow node is
//!   served later, and a slow subscription loses its oldest items unless it is
//!   [`lossless`](Subscription::lossless). Only [`publish`](Channel::publish) waits, while members that keep
//!   up are too far behind: a member that reads 64 KiB/s misses nothing.
//! * **Members are authenticated.** Every link is encrypted, and both its ends prove the password, a
//!   certificate ([`Join::certificate`]), or both. Every message carries its publisher's signature. A wrong
//!   password is refused, and the handshake allows no offline guessing.
//! * **NATs need no setup.** With a directory service or one reachable member, nodes behind NATs link by
//!   hole punching, and through a relay where that fails. [`Mesh::status`] shows each link's [`Path`].
//! * **Handles own the mesh.** Meshes, channels and subscriptions are handles, and dropping the last one
//!   ends all tasks of the mesh. [`Mesh::leave`] leaves gracefully, within 2 s.
//!
//! # Architecture
//! One task per mesh, the *driver*, owns a pure state machine (`peerchannel-mesh`) that makes every decision
//! about neighbors and messages. The driver feeds it inputs, executes its outputs over QUIC
//! (`peerchannel-transport`, `peerchannel-security`, `peerchannel-resolver`), and never awaits a neighbor.

// The layers, lowest first. Each imports only those before it, which `cargo xtask tidy` checks.
mod types;

mod platform;

mod dispatch;

mod net;

mod driver;

mod api;

pub mod service;

#[cfg(feature = "cbor")]
pub use api::Cbor;
#[cfg(feature = "json")]
pub use api::Json;
pub use api::{
    Channel, Codec, Directs, Events, IncomingRequest, Inspector, Join, Mesh, Node, NodeOptions, Protobuf,
    Published, Publisher, Replies, Reply, Request, RequestAll, RequestAny, Requests, Sent, Streams,
    Subscribed, Subscription, TypedChannel, TypedIncoming, TypedSubscription,
};
pub use driver::CertificateFiles;
pub use net::{MemberStream, REQUEST_MAX};
pub use platform::{Contacts, ContactsError};
pub use types::{
    Ban, BanError, CertificateFileError, CertificateRefusal, ChangePasswordError, CommitError, Config,
    DeliveryError, DiagnosticsError, Direct, DirectError, Error, Gap, HistoryError, Incoming, IncomingDirect,
    Incomplete, InviteError, JoinError, Lane, LeaveError, Left, MemberInfo, MeshEvent, MeshSize, MeshStats,
    Message, MetadataError, NeighborInfo, NetworkReport, PathReport, Printable, PublishError, Reached,
    Refusal, RelayInfo, ReloadError, ReplyError, RequestError, ResolverInfo, Result, RevokeError, StartError,
    Status, StoreId, StoreOptions, StoredError, StreamError, TicketRefusal, neighbor_loss_text,
};

pub use bytes::Bytes;
pub use peerchannel_mesh::{
    BanError as BanRejection, Config as MeshConfig, ConfigError, DirectError as DirectFailure, Filter,
    FilterView, GapReason, History, IncompleteReason, LinkLoss, MemberLoss, MetadataTooLong, NeighborLoss,
    Origination, Priority, PublishError as PublishRejection, Role, Stats, TooManyCounts, Verdict,
};
pub use peerchannel_nat::{NatKind, UdpReach};
pub use peerchannel_security::{
    Applicant, CertificateError, CertificateFault, GrantError, Identity, IdentityError, PasswordError,
    StretchError, Text, TextEncoding, TextError, X509File, exposed_mode,
};
pub use peerchannel_store::{Disk, Limits, SimulatedDisk, StoreError, Usage as StoreUsage};
pub use peerchannel_transport::{BindError, CongestionControl, DatagramSocket, Path};
pub use peerchannel_wire::{
    ChannelName, ChannelPattern, Channels, Cursor, Diagnostics, DisconnectReason, Epoch, Features,
    LinkDiagnostics, MemberName, MemberStatus, MeshId, MeshName, NameError, NodeId, ParseCursorError,
    ParseNodeIdError, ParseTicketError, PathKind, PatternError, Sequence, Ticket, TicketError,
};
pub use prost;

/// Monitoring of a node's [store](Join::store), and an operator's tools for its folder.
pub mod store {
    #[cfg(not(peerchannel_omit = "store"))]
    pub use peerchannel_store::{
        ChannelUsage, Contents, Progress, StoreFolder, StoredMessage, Tally, Verification,
    };
    pub use peerchannel_store::{Damage, Health, Loss, RuleUsage};
    pub use peerchannel_wire::{ArchiveDiagnostics, ArchiveFailure, RuleDiagnostics, StreamId, StreamRange};

    pub use crate::types::{StoreStats, StoreStatus};
}

/// Resolvers, which find the first addresses of a mesh, and the trait for writing a custom one.
pub mod resolver {
    pub use peerchannel_resolver::{
        BoxFuture, Found, Lease, MeshKey, Registration, Resolver, ResolverError, ResolverUri,
        parse_resolver_uri,
    };
}
