//! Connections to other nodes: admission, dialing, relays, byte streams and requests.
//!
//! [`LocalNode`] owns the QUIC endpoint, the connection pool and the tasks that serve them, for all meshes
//! of a node. An admitted link goes to the inbox of its mesh as an [`Arrival`]. Byte streams and requests
//! go to the mesh's [`Listeners`] and bypass the driver.
//!
//! # Invariants
//! * Until a peer is admitted, only admission frames, the proof of an expulsion and the clone probe are read from it.
//! * Connections, waiting streams and requests are bounded. A peer over a limit is refused.
//! * Tasks hold [`NodeState`] but never a [`LocalNode`], so dropping the last one aborts them.
//! * This layer never calls the mesh core.

mod admit;
mod builtin;
mod clones;
pub(crate) mod diagnostics;
mod dial;
pub(crate) mod exchange;
mod inbox;
mod incoming;
mod listeners;
mod nat;
mod node;
mod opener;
mod origins;
mod peer;
mod pool;
mod proof;
mod relayed;
mod relays;
pub(crate) mod request_queue;
mod state;
pub(crate) mod stream;
mod websocket;
mod websocket_listener;
mod websocket_table;

pub use self::request_queue::REQUEST_MAX;
pub use self::stream::MemberStream;
pub use self::websocket_listener::WebSocketOptions;

pub(crate) use self::builtin::Builtin;
pub(crate) use self::dial::{DialError, PeerRoute, dial};
pub(crate) use self::inbox::{Arrival, ExpulsionProof, LinkEvent, Opened};
pub(crate) use self::listeners::Listeners;
pub(crate) use self::nat::Exposure;
pub(crate) use self::node::LocalNode;
pub(crate) use self::opener::{Proof, prove};
pub(crate) use self::peer::AdmittedStream;
pub(crate) use self::pool::Use;
pub(crate) use self::relayed::{RelayTarget, first, relay_session};
pub(crate) use self::relays::{Home, Relays};
pub(crate) use self::state::{MeshEntry, NodeSetup, NodeState, Reservation};
pub(crate) use self::websocket::identify;
pub(crate) use self::websocket_listener::{OwnListener, TlsFiles};
pub(crate) use self::websocket_table::{WebSocketMember, WebSockets};
