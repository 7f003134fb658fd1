//! Delivery of messages and events to the subscriptions in this process.
//!
//! The [`Registry`] of a mesh owns the sending end of every subscription queue, and the backlog of each
//! lossless subscription.
//!
//! # Invariants
//! * Delivery never waits for the application, and no lock is held across an await.
//! * Every queue and backlog is bounded. The number of dropped items is reported to the reader.
//! * A subscription yields items in delivery order, except that a stream with a hole waits for catch-up while
//!   the other streams continue.

mod arrivals;
mod backlog;
mod feed;
mod gate;
mod inlet;
mod interest_change;
mod items;
mod prelude;
mod queue;
mod recent_ids;
mod registers;
mod registry;
mod republished;
mod runs;
mod yielded;

pub(crate) use self::arrivals::Arrivals;
pub(crate) use self::inlet::Inlet;
pub(crate) use self::items::Messages;
pub(crate) use self::prelude::{Next, Prelude, PreludeSender, Step, prelude};
pub(crate) use self::queue::{Beginning, QueueLimits, QueueReceiver, Queued};
pub use self::recent_ids::MESSAGE_ID_WINDOW;
pub(crate) use self::recent_ids::RecentIds;
pub(crate) use self::registers::{Registers, Screening};
pub(crate) use self::registry::Registry;
pub(crate) use self::republished::Republished;
pub(crate) use self::yielded::Yielded;
