//! NAT traversal for Peer Channel: relays, UDP hole punching, a WebSocket fallback and port mapping.
//!
//! Two nodes that cannot dial each other each open a [`RelaySession`] with the same [`Relay`]. Their QUIC
//! connection starts through the relay, which forwards its encrypted datagrams. Meanwhile both send probes
//! to each other's addresses, and move the connection to the first direct path that works. If that path
//! fails, it moves back. QUIC notices neither move.
//!
//! | item | job |
//! |---|---|
//! | [`Relay`] | forwards between its clients, within per-client limits |
//! | [`Traversal`] | one per endpoint: opens sessions, punches holes, chooses paths |
//! | [`EchoService`] | reports and discovers public addresses |
//! | [`WebSocketLink`], [`WebSocketListener`] | carry datagrams over TCP, for browsers and where UDP is blocked |
//! | [`Proxy`], [`TrustedProxy`] | the forward proxy of a WebSocket's client, and the reverse proxies of its listener |
//! | `PortMapper` (feature `port-mapping`) | requests a NAT port mapping by PCP, NAT-PMP or UPnP |
//!
//! The caller chooses the relays and authorizes their clients. The protocol is docs/protocol.md
//! section 8.
//!
//! # Example
//! ```
//! use std::net::Ipv4Addr;
//!
//! use peerchannel_nat::{Relay, RelayLimits, Traversal};
//! use peerchannel_security::Identity;
//! use peerchannel_transport::{Endpoint, EndpointConfig};
//! use peerchannel_wire::MeshKey;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut config = EndpointConfig::default();
//! config.listen = (Ipv4Addr::LOCALHOST, 0).into();
//! let identities = [(); 3].map(|()| Identity::generate());
//! let server = Endpoint::bind(&identities[0], config.clone())?;
//! let address = server.local_address();
//! tokio::spawn(async move {
//!     let relay = Relay::new(RelayLimits::default());
//!     while let Some(connection) = server.accept().await {
//!         let relay = relay.clone();
//!         tokio::spawn(async move {
//!             let Ok(stream) = connection.accept_control().await else { return };
//!             relay.serve(stream, |_mesh| true).await;
//!         });
//!     }
//! });
//!
//! let mut clients = Vec::new();
//! for identity in &identities[1..] {
//!     let endpoint = Endpoint::bind(identity, config.clone())?;
//!     let stream = endpoint.connect(address, None).await?.open_control().await?;
//!     let traversal = Traversal::new(&endpoint);
//!     let session = traversal.open_session(stream, MeshKey::from_bytes([7; 32]), None).await?;
//!     session.accept_offers();
//!     clients.push((traversal, session));
//! }
//!
//! let (ann, session) = &clients[0];
//! let bob = identities[2].node_id();
//! let connection = ann.reach(bob, session).await?.connect().await?;
//! assert_eq!(connection.peer(), bob);
//! # Ok(())
//! # }
//! ```
#![cfg_attr(
    any(peerchannel_omit = "websocket", target_family = "wasm"),
    allow(dead_code, reason = "only native WebSockets use some items")
)]

mod echo;
mod fallback;
mod forwarded;
mod framed;
#[cfg(feature = "port-mapping")]
mod port_mapping;
mod proxy;
mod punch;
mod relay;
mod route;
mod session;
#[cfg_attr(target_family = "wasm", path = "tls_identity/browser.rs")]
mod tls_identity;
mod traversal;
#[cfg(not(target_family = "wasm"))]
mod upgrade;
#[cfg_attr(target_family = "wasm", path = "websocket/browser.rs")]
#[cfg_attr(all(peerchannel_omit = "websocket", not(target_family = "wasm")), path = "websocket/omitted.rs")]
mod websocket;
mod websocket_config;
mod websocket_link;

pub use echo::{EchoService, NatKind, UdpReach};
pub use fallback::{WebSocketError, prefer_udp};
pub use forwarded::{TrustedProxy, TrustedProxyError};
#[cfg(feature = "port-mapping")]
pub use port_mapping::{Mapping, MappingProtocol, PortMapper};
pub use proxy::{Proxy, ProxyUrlError};
pub use relay::{Relay, RelayLimits, RelayMetrics};
pub use session::{RelaySession, SessionError, WeakRelaySession};
pub use tls_identity::TlsIdentity;
pub use traversal::{PeerPath, ReachError, Traversal};
#[cfg(not(target_family = "wasm"))]
#[doc(hidden)]
pub use upgrade::UpgradeRequest;
pub use websocket::WebSocketListener;
pub use websocket_config::{
    HttpConnection, HttpHandler, OriginFilter, WebSocketConfig, WebSocketMetrics, WebSocketProtocols,
};
pub use websocket_link::WebSocketLink;

/// Locks a mutex and ignores poisoning. Use it only for data that a panic cannot leave inconsistent.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
