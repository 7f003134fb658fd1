//! The `policy` files.

mod backoff;
mod bans;
mod filter;
mod revocations;

pub(crate) use self::backoff::Avoided;
pub(crate) use self::bans::Bans;
pub use self::bans::{BANS_MAX, BanError};
pub(crate) use self::filter::Filters;
pub use self::filter::{Filter, FilterView, Origination, Verdict};
pub(crate) use self::revocations::Revocations;
