//! The `links` files.

mod link;
mod ping;
mod status;
mod vivaldi;

pub(crate) use self::link::{ANNOUNCE_MAX, Level, Link, LinkState, Links, SERVING_MAX, Urgency};
pub(crate) use self::status::{Arrival, NeighborStatus};
pub(crate) use self::vivaldi::{Place, RoundTrips};
