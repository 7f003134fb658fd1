//! The `membership` files.

mod anti_entropy;
mod certificates;
mod flap_damping;
mod gossip;
mod members;
mod presence;
mod range_sums;
mod rumor;
mod suspicion;
mod table;

pub(crate) use self::certificates::Certified;
pub(crate) use self::flap_damping::JustFailed;
pub(crate) use self::gossip::Debt;
pub use self::members::MemberView;
pub(crate) use self::members::{Change, Members, TOMBSTONE_LIFETIME, is_present};
pub use self::presence::MetadataTooLong;
pub(crate) use self::presence::{Refuting, Withheld};
pub(crate) use self::range_sums::Range;
pub(crate) use self::rumor::Rumors;
pub(crate) use self::suspicion::Suspects;
