//! The public handles and builders: [`Node`], [`Mesh`], [`Channel`], subscriptions and requests.
//!
//! This layer validates arguments and turns calls into driver commands or network exchanges. It owns only
//! per-handle state, such as a subscription's cursor.
//!
//! # Invariants
//! * Every handle that keeps a mesh joined holds a [`DriverHandle`](crate::driver::DriverHandle).
//!   [`Published`] holds only a weak sender.
//! * The core is reached only through that handle.

#[macro_use]
mod doctest;

mod channel;
mod codec;
mod credential;
mod enrollment;
mod find_member;
mod inspector;
mod join;
mod member;
mod mesh;
mod node;
mod published;
mod publisher;
mod read_state;
mod request;
mod resolvers;
mod role;
mod spelling;
mod start;
mod streams;
mod subscription;
mod typed;

pub use self::channel::{Channel, DUE_HEADER, Publish};
#[cfg(feature = "cbor")]
pub use self::codec::Cbor;
#[cfg(feature = "json")]
pub use self::codec::Json;
pub use self::codec::{Codec, Protobuf};
pub use self::enrollment::MemberInvitation;
pub use self::find_member::FindMember;
pub use self::inspector::Inspector;
pub use self::join::Join;
pub use self::member::{create_mesh, create_sealed_mesh};
pub use self::mesh::Mesh;
pub use self::node::{Node, NodeOptions};
pub use self::published::{Published, Sent};
pub use self::publisher::Publisher;
pub use self::request::{
    IncomingRequest, Outcome, Replies, Reply, Request, RequestAll, RequestAny, Requests,
};
pub use self::start::Start;
pub use self::streams::Streams;
pub use self::subscription::{Directs, Events, Subscribed, Subscription};
pub use self::typed::{TypedChannel, TypedIncoming, TypedSubscription};
