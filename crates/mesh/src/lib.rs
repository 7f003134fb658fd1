//! The core of Peer Channel: a sans-IO state machine of one node in one mesh.
//!
//! [`Node`] chooses neighbors, suppresses duplicates, routes messages, and detects and repairs losses. It
//! uses no sockets, clock, OS randomness, tasks or locks. A driver feeds it inputs and executes its outputs.
//! The same code runs over QUIC in the `peerchannel` facade and on virtual time in tests, where the same
//! seed gives the same run.
//!
//! # The contract
//! 1. Create a node with [`Node::new`].
//! 2. When something happens, call [`Node::handle`] with one [`Input`], or call an application method
//!    ([`Node::publish`], [`Node::send_direct`], [`Node::leave`], …).
//! 3. Call [`Node::poll_output`] until it returns `None`, and execute each [`Output`].
//! 4. Report the queues that those outputs raised to the high level, then call [`Node::send_waiting`].
//!    If it returns `true`, go back to step 3. Without this step a burst is sent more slowly.
//! 5. Read [`Node::poll_timeout`] and call `handle(now, Input::Timeout)` at that time.
//!
//! `now` must never decrease. Spurious timeouts are harmless. The driver must not block on an output:
//! results come back as inputs, and a slow neighbor must not delay the others.
//!
//! # Guarantees
//! - **Ordered, at-most-once delivery.** Messages of one stream, (origin, epoch, channel), are delivered in
//!   sequence, each at most once. Each lost range is reported as exactly one [`Event::Gap`].
//! - **Bounded memory.** Every table, queue and cache that a neighbor can grow has a limit in [`Config`] or
//!   a named constant. [`Event::Overloaded`] and [`Stats`] report when one is reached.
//! - **Fault isolation.** A protocol violation closes only the link on which it arrived.
//!
//! The design draws on HyParView (links), Plumtree (pull repair), SWIM (membership and refutation),
//! range-based set reconciliation (digests), and WCF Peer Channel (referrals, propagation filters, hop
//! counts). `docs/protocol.md` sections 3 to 5 are normative.
//!
//! # Example: driving a node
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
//! let mut outputs = Vec::new();
//! while let Some(output) = node.poll_output() {
//!     if let Output::Sign { job, .. } = output {
//!         // A real driver signs the transcript with the node's identity.
//!         node.handle(now, Input::Signed { job, signature: Signature::from_bytes([0; 64]) });
//!     } else {
//!         outputs.push(output);
//!     }
//! }
//! assert!(matches!(outputs[..], [Output::Resolve]));
//! assert_eq!(node.stats().published, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod attributed;
mod batched;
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

pub use attributed::Attributed;
pub use batched::{Batched, Deliveries};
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
pub use policy::{
    BANS_MAX, BanError, EXPULSIONS_MAX, Filter, FilterView, Origination, TooManyExpulsions, Verdict,
};
pub use publish::{Priority, Role, TooManyCounts, Unacknowledged, Unsent};
pub use publish_error::{PublishError, Published};
pub use stats::Stats;
pub use store::{Retention, VerifyFn};
pub use time::{CLOCKS_DIFFER_MS, Time};
