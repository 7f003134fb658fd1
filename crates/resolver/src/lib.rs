//! Peer discovery for Peer Channel: finds the first addresses of a mesh and announces this node's.
//!
//! A mesh has no server, so a joining node must first learn the address of one member. A [`Resolver`] is any
//! source of such addresses. Choose one by deployment:
//!
//! | Resolver | For | Needs |
//! |---|---|---|
//! | [`StaticResolver`] | a few hosts with fixed addresses | their addresses |
//! | [`TicketResolver`] | an invitation by mail or chat | the ticket |
//! | [`LanResolver`] | machines of one local network, nothing to set up | multicast |
//! | `DnsResolver` (feature `dns`) | fixed hosts, headless services | records in the DNS |
//! | `DhtResolver` (feature `dht`) | nodes anywhere, with no server of your own | UDP to the Internet |
//! | [`ServiceResolver`] | nodes anywhere, by a directory of your own | a directory service |
//! | [`CompositeResolver`] | several of these at once | |
//!
//! [`parse_resolver_uri`] parses the command-line form, such as `static:192.0.2.7:4000`. To write a resolver
//! of your own, see [`Resolver`].
//!
//! Registrations must be refreshed. [`keep_registered`] does that by driving a [`Registrar`], the sans-IO
//! state machine that schedules refreshes and retries. No error disables a resolver, not even a hundred
//! consecutive timeouts.
//!
//! ```
//! use std::time::Duration;
//! use peerchannel_resolver::{MeshKey, Resolver, StaticResolver};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // The mesh as a resolver knows it: derived from the mesh id, so that no name leaks.
//! let mesh = MeshKey::from_bytes([7; 32]);
//! let resolver = StaticResolver::new(["127.0.0.1:4000".parse()?, "no-such-host.invalid:4000".parse()?]);
//!
//! // The caller limits the time; dropping the future loses nothing.
//! let found = tokio::time::timeout(Duration::from_secs(10), resolver.resolve(mesh, 8)).await??;
//! for place in found {
//!     println!("{} knows {:?}", resolver.describe(), place.addresses);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Resolver results are untrusted: a peer's identity is established only by TLS and admission. The protocol
//! rules are in docs/protocol.md section 6.

mod composite;
#[cfg(feature = "dht")]
mod dht;
#[cfg(feature = "dns")]
mod dns;
mod dns_name;
mod ended;
mod fixed;
mod host;
mod invited;
mod keep;
#[cfg(not(target_family = "wasm"))]
mod lan;
mod registrar;
mod resolver;
mod service;
mod uri;

pub use composite::CompositeResolver;
#[cfg(feature = "dht")]
pub use dht::DhtResolver;
#[cfg(feature = "dns")]
pub use dns::DnsResolver;
pub use dns_name::{DnsName, ParseDnsNameError};
pub use fixed::StaticResolver;
pub use host::{HostPort, ParseHostPortError};
pub use invited::TicketResolver;
pub use keep::{Announcement, keep_registered};
#[cfg(not(target_family = "wasm"))]
pub use lan::{LanOptions, LanResolver};
pub use peerchannel_wire::{MeshKey, NodeId};
pub use registrar::{Registrar, RegistrarStep};
pub use resolver::{BoxFuture, Found, Lease, Registration, Resolver, ResolverError};
pub use service::ServiceResolver;
pub use uri::{DirectoryProof, ParseResolverUriError, ResolverUri, ServiceAddress, parse_resolver_uri};
