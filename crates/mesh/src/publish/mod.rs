//! The `publish` files.

mod active_publishers;
mod budget;
mod custody;
mod outgoing;
mod receipts;
mod send;
mod window;

pub(crate) use self::custody::Custody;
pub(crate) use self::custody::backfill::BACKFILL_NONCE;
pub use self::custody::role::Role;
pub(crate) use self::outgoing::{Outgoing, Publishing};
pub(crate) use self::receipts::aggregation::{Asked, CALLS_MAX, Calls};
pub(crate) use self::receipts::queries::Counts;
pub use self::receipts::queries::TooManyCounts;
pub use self::window::Priority;
