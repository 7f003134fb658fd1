//! The brain of Peer Channel: a sans-IO state machine of one node in one mesh.
//!
//! [`Node`] decides who is a neighbor, what is new, where a message goes next, what is missing
//! and whom to ask for it. It does nothing: no sockets, no clock, no dice, no tasks, no locks.
//! A driver tells it what happened and carries out what it orders. The same code runs in the
//! `peerchannel` facade over QUIC and in tests on virtual time: same seed, same run.
//!
//! # The contract
//! 1. Make a node with [`Node::new`].
//! 2. When something happens, call [`Node::handle`] with one [`Input`], or one of the
//!    application's verbs ([`Node::publish`], [`Node::send_direct`], [`Node::leave`], …).
//! 3. Then call [`Node::poll_output`] until it returns `None`, and carry out each [`Output`].
//! 4. When all are carried out, and the queues told that became high by them, call
//!    [`Node::send_waiting`]; if it says so, go on with 3. Without it a burst leaves more slowly.
//! 5. Then read [`Node::poll_timeout`] and call `handle(now, Input::Timeout)` at that time.
//!
//! `now` never goes back. Spurious time-outs are harmless. Orders are facts to wait for, never
//! to wait *on*: a driver that takes long over one neighbor must not delay the others.
//!
//! # What it promises
//! - **Order and once.** Messages of one stream, (origin, epoch, channel), are delivered in
//!   sequence, each at most once. What will never come is reported as exactly one
//!   [`Event::Gap`] per range.
//! - **Bounds.** Every table, queue and memory that a neighbor can grow has a limit in
//!   [`Config`] or a named constant, and says so by [`Event::Overloaded`] and [`Stats`].
//! - **Blame.** What breaks the protocol closes the link it came by, and nothing else.
//!
//! The ideas come from HyParView (links), Plumtree (pull repair), SWIM (members and their
//! refutations), range-based set reconciliation (digests), and WCF Peer Channel (referrals,
//! propagation filters, hop counts). `docs/protocol.md` sections 3 to 5 are normative.
//!
//! # Example: two nodes and the orders between them
//! ```
//! use peerchannel_mesh::{Config, Event, Input, Me, Node, Output, Time};
//! use peerchannel_wire::{ChannelName, Epoch, MemberName, MeshId, NodeId, Signature};
//!
//! let me = Me {
//!     mesh: MeshId::from_bytes([1; 32]),
//!     node: NodeId::from_bytes([7; 32]),
//!     epoch: Epoch::new(1).expect("small"),
//!     name: MemberName::new("ann")?,
//!     addresses: vec!["127.0.0.1:4000".parse()?],
//!     wall_ms: 0,
//! };
//! let now = Time::ZERO;
//! let mut node = Node::new(Config::default(), me, [0; 32], now)?;
//!
//! // A message published without a neighbor is held; the node asks for signatures and addresses.
//! node.publish(now, &ChannelName::new("chat")?, "hello".into())?;
//! let mut orders = Vec::new();
//! while let Some(output) = node.poll_output() {
//!     if let Output::Sign { job, .. } = output {
//!         // A real driver signs the transcript with the node's identity.
//!         node.handle(now, Input::Signed { job, signature: Signature::from_bytes([0; 64]) });
//!     } else {
//!         orders.push(output);
//!     }
//! }
//! assert!(matches!(orders[..], [Output::Resolve]));
//! assert_eq!(node.stats().published, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod best_effort;
mod broadcast;
mod config;
mod context;
mod direct;
mod epochs;
mod history;
mod incomplete;
mod input;
mod links;
mod me;
mod membership;
mod node;
mod output;
mod overlay;
mod policy;
mod publish;
mod publish_error;
mod stats;
mod store;
mod time;

pub use broadcast::Interest;
pub use config::{Config, ConfigError, NEIGHBORS_MAX, TIME_MAX};
pub use context::STOPPED;
pub use history::{History, Reader};
pub use incomplete::IncompleteReason;
pub use input::{Candidate, DialFailure, DialId, Input, JobId, Lane, LinkId, LinkLoss, LinkOpened};
pub use me::Me;
pub use membership::{MemberView, MetadataTooLong};
pub use node::{NeighborView, Node};
pub use output::{
    CloseCause, Delivery, DeliveryLane, DirectError, Event, Farewell, GapReason, MemberLoss, NeighborLoss,
    Output, Past, PastItem, VOLATILE_LIFETIME,
};
pub use policy::{BANS_MAX, BanError, Filter, FilterView, Origination, Verdict};
pub use publish::{Priority, Role, TooManyCounts};
pub use publish_error::{PublishError, Published};
pub use stats::Stats;
pub use time::Time;
