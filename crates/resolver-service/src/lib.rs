//! The Peer Channel directory: a server through which the nodes of a mesh find each other.
//!
//! A mesh needs no server, but nodes spread over the Internet need a rendezvous point, and this crate lets
//! you host one. A directory identifies meshes by derived keys, not by their names, and sees no messages. It
//! is needed only while a node joins: existing meshes keep working when it is down.
//!
//! # What it does
//! A node **registers** its addresses in a mesh and gets a **lease** (10 min). It **refreshes** before half
//! of the lease has passed, **updates** its addresses when they change and **unregisters** when it leaves.
//! Other nodes **resolve**: they get up to 32 random nodes of the mesh, excluding themselves and expired
//! registrations.
//!
//! The server is also a **relay**: nodes behind NATs use it to coordinate hole punching, and send their
//! encrypted packets through it if that fails. Only relayed links depend on the service staying up.
//!
//! # Guarantees
//! * **A client can change only its own records.** Clients are identified by the node key of their TLS
//!   connection.
//! * **Acknowledged means stored.** With a [`DurableStore`], a registration is acknowledged after its commit
//!   is on disk. Requests that arrive during one fsync share the next.
//! * **A restart loses no client.** Every stored registration gets a full lifetime, within which its owner
//!   refreshes.
//! * **Everything is bounded**: registrations per client, per mesh and in total, connections, requests per
//!   second, frames and queues. A request over a limit gets a typed refusal.
//! * **Misbehaving clients are isolated.** Only the offending connection is closed, with a reason.
//!
//! # Components
//! [`Registry`] is the sans-IO request logic, with time and randomness passed in. A [`Store`] persists
//! registrations: [`DurableStore`] in one file, [`MemoryStore`] not at all. An optional [`MeshShaper`]
//! controls the mesh topology. [`Server`] combines them and serves QUIC. The client is `ServiceResolver` in
//! the crate `peerchannel-resolver`; the protocol is docs/protocol.md section 6.
//!
//! Several servers can share one directory in a PostgreSQL database through `PostgresStore` (feature
//! `postgres`). It does not implement [`Store`], because the request logic then runs in the database.
//!
//! # Example
//! ```
//! use std::net::Ipv4Addr;
//!
//! use peerchannel_resolver::{MeshKey, Registration, Resolver, ResolverUri, ServiceResolver};
//! use peerchannel_resolver_service::{DurableStore, Server, ServerConfig};
//! use peerchannel_security::Identity;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let place = tempfile::tempdir()?;
//! let store = DurableStore::open(place.path().join("directory.redb"))?;
//! let mut config = ServerConfig::default();
//! config.listen = (Ipv4Addr::LOCALHOST, 0).into();
//! let server = Server::start(&Identity::generate(), config, store).await?;
//!
//! // The URI that the operator gives to users.
//! let uri = format!("service:{}@{}", server.node_id(), server.local_address());
//! let ResolverUri::Service(addresses) = uri.parse()? else { return Err("a service".into()) };
//!
//! let mesh = MeshKey::from_bytes([7; 32]);
//! let (ann, bob) = (Identity::generate(), Identity::generate());
//! let registration =
//!     Registration { mesh, node: ann.node_id(), addresses: vec!["127.0.0.1:4000".parse()?] };
//! let lease = ServiceResolver::new(ann, addresses.clone()).register(&registration).await?;
//! assert!(lease.lifetime.is_some());
//!
//! let found = ServiceResolver::new(bob, addresses).resolve(mesh, 8).await?;
//! assert_eq!(found[0].node, Some(registration.node));
//! server.shutdown().await;
//! # Ok(())
//! # }
//! ```

mod allowed;
mod committer;
mod directory;
mod durable;
mod metrics;
#[cfg(feature = "postgres")]
mod postgres;
mod registry;
mod relaying;
mod server;
mod session;
mod shape;
mod store;

pub use allowed::mesh_keys;
pub use durable::DurableStore;
pub use metrics::Metrics;
pub use peerchannel_nat::{
    RelayLimits, RelayMetrics, TlsIdentity, TrustedProxy, TrustedProxyError, WebSocketMetrics,
};
#[cfg(feature = "postgres")]
pub use postgres::PostgresStore;
pub use rand::Rng;
pub use registry::{Answer, Member, Members, Registry, RegistryConfig};
pub use server::{ServeError, Server, ServerConfig};
pub use shape::{LineShape, MeshShaper, NearFirstShape, RandomShape};
pub use store::{Change, MemoryStore, Store, StoreError, StoredRegistration};
