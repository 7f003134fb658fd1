//! Authenticated QUIC links between two Peer Channel nodes: lanes, framing, byte-bounded queues, datagrams.
//!
//! # Overview
//! An [`Endpoint`] is one UDP port with one node identity. Two nodes share one [`Connection`], on which each
//! has proved the key that is its id. Every mesh that they have in common uses the connection through its own
//! control stream: a [`ControlStream`] during admission, then a [`Link`] with its [`LinkReader`].
//!
//! A link has three [`Lane`]s: control, interactive and bulk. Each is a long-lived stream, never a stream per
//! message. [`Link::push`] queues a frame on a lane and returns an error instead of waiting if the queue is
//! full, so that one slow neighbor cannot stall the driver. [`LinkReader::recv`] returns frames in batches,
//! with an [`InFlight`] permit that applies backpressure to the peer until they are processed. Volatile
//! messages use datagrams.
//!
//! A [`Tunnel`] lets a connection switch transparently between a relay and a direct path. The crate
//! `peerchannel-nat` decides when.
//!
//! # Guarantees
//! - Frames of one lane arrive in order, once and intact. Lanes do not block each other.
//! - An unread lane blocks neither another lane nor another link of the connection.
//! - Memory is bounded regardless of what a peer sends: windows, queues, parked lanes, handshakes.
//! - A peer that violates the framing loses that link; other links and meshes continue.
//! - Dropping the last handle of any object closes it and ends its tasks.
//!
//! # Out of scope
//! The mesh layer defines what frames mean, selects neighbors and handles full queues. Admission, in the
//! security crate, decides which nodes may join. The protocol rules are in docs/protocol.md section 1.
//!
//! # Example
//! ```
//! use std::net::Ipv4Addr;
//!
//! use bytes::Bytes;
//! use peerchannel_security::Identity;
//! use peerchannel_transport::{Endpoint, EndpointConfig, Lane, LinkEvent};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (ann, bob) = (Identity::generate(), Identity::generate());
//! let mut config = EndpointConfig::default();
//! config.listen = (Ipv4Addr::LOCALHOST, 0).into();
//! let here = Endpoint::bind(&ann, config.clone())?;
//! let there = Endpoint::bind(&bob, config)?;
//!
//! // Ann dials Bob and opens a link; admission and Welcome are left out here.
//! let connection = here.connect(there.local_address(), Some(bob.node_id())).await?;
//! let (link, _reader) = connection.open_control().await?.into_link();
//! link.push(Lane::Control, Bytes::from_static(b"\x05hello").into())?;
//!
//! let accepted = there.accept().await.ok_or("closed")?;
//! assert_eq!(accepted.peer(), ann.node_id());
//! let (_link, mut reader) = accepted.accept_control().await?.into_link();
//! match reader.recv().await {
//!     LinkEvent::Frames { lane: Lane::Control, frames, .. } => assert_eq!(frames[0], "hello"),
//!     other => return Err(format!("{other:?}").into()),
//! }
//! # Ok(())
//! # }
//! ```

#[cfg(not(any(feature = "aws-lc-rs", feature = "ring")))]
compile_error!(
    "peerchannel-transport needs a TLS provider: enable the feature `aws-lc-rs` (default) or `ring`"
);

mod accept;
mod byte_stream;
mod closing;
mod config;
mod congestion;
mod connection;
mod connection_id;
mod connection_task;
mod control;
mod datagram_socket;
mod dial;
mod ending;
mod endpoint;
mod gate;
mod inlane;
mod lane;
mod link;
mod liveness;
mod mtu;
mod path;
mod queue;
mod quic;
mod reader;
mod readiness;
mod reason;
mod refusals;
mod registry;
mod repoll;
mod routed_socket;
mod routes;
#[cfg_attr(target_family = "wasm", path = "socket/browser.rs")]
mod socket;
mod stats;
mod ticks;
mod tunnel;
mod watchdog;
mod windows;
mod writer;

pub use byte_stream::ByteStream;
pub use config::{ALPN, EndpointConfig, InvalidConfig, LaneLimits};
pub use congestion::CongestionControl;
pub use connection::{Connection, ExportError};
pub use control::{ControlStream, StreamError};
pub use datagram_socket::DatagramSocket;
pub use dial::Dial;
pub use endpoint::{BindError, ConnectError, Endpoint};
pub use inlane::InFlight;
pub use lane::Lane;
pub use link::{DatagramError, EstablishError, Link};
pub use path::Path;
pub use queue::{PushError, QueueLevel};
pub use reader::{LinkEvent, LinkReader};
pub use reason::{CloseReason, ConnectionLost, LinkLost, Violation};
#[cfg(not(target_family = "wasm"))]
pub use socket::bind_tcp;
pub use stats::{ConnectionStats, EndpointStats, Traffic};
pub use ticks::Ticks;
pub use tunnel::Tunnel;
pub use windows::is_public;

/// Compiles the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Runs the example of the single-crate guide.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/single-crates.md")]
struct SingleCrates;
