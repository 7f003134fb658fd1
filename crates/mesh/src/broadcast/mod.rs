//! The `broadcast` files.

mod chunked;
mod flood;
mod repair;
mod stream;
mod tree;

pub(crate) use self::chunked::reassembly::{MessageId, Parcels};
pub(crate) use self::chunked::upload::{DUES_MAX, Dues, takes_turns};
pub(crate) use self::repair::digest::{COMPARED_AFTER_END, DIGEST_INTERVAL, Summed, listed};
pub(crate) use self::repair::search::FORGET_INTERVAL;
pub(crate) use self::repair::unresponsive::Ignored;
pub(crate) use self::stream::absence::{DETECTION, Reach};
pub(crate) use self::stream::baseline::Baseline;
pub(crate) use self::stream::inbound::{Inbound, Repair};
pub(crate) use self::stream::table::Streams;
pub(crate) use self::stream::timeline_queue::TimelineQueue;
pub use self::tree::interest::Interest;
pub(crate) use self::tree::state::{TREES_MAX, Trees};
