//! Serverless multiparty messaging: named meshes, channels, exactly-once delivery in order.
//!
//! A **node** joins a **mesh** by its name and password. There is no server: nodes find each
//! other on the local network, by an invitation, or by a directory, and keep links to a few
//! **neighbors**. What one member publishes in a **channel** reaches every other member
//! exactly once and in the publisher's order, or the member is told exactly what it missed.
//!
//! This example runs: two nodes in one process, which find each other by an address. Between
//! machines of one network leave the `listen` and `resolver` lines out.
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
//! # What there is
//! * [`Mesh::join`] returns [`Join`]: options, then `.await`. Every option has a good default,
//!   except that a credential must be chosen. Joining works without a network: the node goes
//!   on looking, and [`Mesh::events`] tells how that goes.
//! * [`Channel`]: [`publish`](Channel::publish) and [`subscribe`](Channel::subscribe).
//!   [`Published::committed`] waits until the message survives this node,
//!   [`Published::delivered`] tells how many members have it. Messages for nearby nodes only ([`publish_within`](Channel::publish_within)) and values that are worth
//!   something only now ([`publish_volatile`](Channel::publish_volatile)) have lanes of their
//!   own. [`Mesh::channel_of`] is for protobuf messages.
//! * [`Subscription::history`](Subscribed::history): a subscription may begin with the last
//!   messages, or go on where an earlier one ended, in another life of the program too.
//! * [`Mesh::subscribe_matching`] takes a pattern with MQTT's wildcards, such as `sensors/#`.
//! * [`Join::store`] makes a member an archive, whose history survives restarts, and gives it an outbox.
//!   [`Published::stored`] waits until a message is on disk.
//! * [`Mesh::send_direct`] reaches one member alone. [`Channel::request`] asks one and returns its
//!   reply, [`request_any`](Channel::request_any) whoever answers first, and
//!   [`request_all`](Channel::request_all) everybody.
//! * [`service`]: contracts in `.proto` files as typed proxies and handlers.
//! * [`Mesh::members`] tells who is there, with a text or bytes that each member says of
//!   itself ([`Mesh::set_metadata`]); [`Mesh::suspend`] takes a break without leaving.
//!   [`Contacts`] are names of one's own for those one knows.
//! * [`Node`] joins several meshes over one port and one identity.
//! * A [`Filter`] decides what this node delivers and passes on, for the mesh and for a
//!   [channel](Channel::set_filter); a [`Resolver`](resolver::Resolver) of one's own finds nodes where only the program can look.
//!
//! # What to rely on
//! * **Loss is visible.** A subscription yields [`Incoming::Gap`] for messages that no longer
//!   exist anywhere near, and [`Incoming::Lagged`] for those it was too slow to take. Where the node
//!   cannot name the messages, it yields [`Incoming::Incomplete`].
//! * **Committed means a member that stays has it.** Await [`Published::committed`] or
//!   [`Mesh::leave_within`] before a short-lived program exits.
//! * **Nobody waits for a slow reader or neighbor.** Each queue is bounded in bytes: between
//!   nodes the slow one is served later, between the mesh and the program the oldest items go,
//!   unless the subscription is [`lossless`](Subscription::lossless).
//!   Only [`publish`](Channel::publish) waits, while members that keep up have not yet taken
//!   what this node published before: whoever takes 64 KiB/s misses nothing.
//! * **Members are proven.** Every link is encrypted and both its ends know the password, or have a
//!   certificate ([`Join::certificate`]), or both; every message carries its author's signature. A
//!   wrong password is refused, and gives nothing away that could be tried offline.
//! * **NATs need no setup.** With a directory service or one reachable member, nodes behind NATs link by
//!   hole punching, and through a relay where that fails. [`Mesh::status`] shows each link's [`Path`].
//! * **Handles end things.** Meshes, channels and subscriptions are handles; with the last one
//!   all tasks of the mesh end. [`Mesh::leave`] says goodbye first, within 2 s.
//!
//! # What is beneath
//! One task per mesh, the *driver*, owns a pure state machine (`peerchannel-mesh`) that makes
//! every decision about neighbors and messages. The driver gives it facts, carries out its
//! orders over QUIC (`peerchannel-transport`, `peerchannel-security`, `peerchannel-resolver`),
//! and never awaits a neighbor.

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
    Channel, Codec, Directs, Events, IncomingRequest, Join, Mesh, Node, NodeOptions, Protobuf, Published,
    Publisher, Replies, Reply, Request, RequestAll, RequestAny, Requests, Sent, Streams, Subscribed,
    Subscription, TypedChannel, TypedIncoming, TypedSubscription,
};
pub use driver::CertificateFiles;
pub use net::{MemberStream, REQUEST_MAX};
pub use platform::{Contacts, ContactsError};
pub use types::{
    Ban, BanError, CertificateFileError, CertificateRefusal, ChangePasswordError, CommitError, Config,
    DeliveryError, Direct, DirectError, Error, Gap, HistoryError, Incoming, IncomingDirect, Incomplete,
    InviteError, JoinError, Lane, LeaveError, Left, MemberInfo, MeshEvent, MeshSize, MeshStats, Message,
    MetadataError, NeighborInfo, NetworkReport, PathReport, Printable, PublishError, Reached, Refusal,
    RelayInfo, ReloadError, ReplyError, RequestError, ResolverInfo, Result, RevokeError, StartError, Status,
    StoreOptions, StoredError, StreamError, TicketRefusal, neighbor_loss_text,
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
    ChannelName, ChannelPattern, Channels, Cursor, DisconnectReason, Epoch, Features, MemberName,
    MemberStatus, MeshId, MeshName, NameError, NodeId, ParseCursorError, ParseNodeIdError, ParseTicketError,
    PatternError, Sequence, Ticket, TicketError,
};
pub use prost;

/// Resolvers: finding the first addresses of a mesh, and writing one's own way of doing that.
pub mod resolver {
    pub use peerchannel_resolver::{
        BoxFuture, Found, Lease, MeshKey, Registration, Resolver, ResolverError, ResolverUri,
        parse_resolver_uri,
    };
}
