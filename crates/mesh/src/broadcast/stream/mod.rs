//! The state of every stream: its position, its hold-back buffer, and when it ends.
//!
//! [`StreamTable`] delivers messages in order and reports gaps. Only its methods move a position, which keeps
//! the count of held bytes and the cached fingerprint consistent.

mod dating;
mod delivery;
mod dormant;
mod expiry;
mod floor;
mod flow;
mod inbound;
mod live;
mod local;
mod open_pulls;
mod positions;
mod repair;
mod replay;
mod reports;
mod rollback;
mod selection;
mod sources;
mod suppression;
mod table;

pub(crate) use self::delivery::{BatchArrival, Inserted};
pub(crate) use self::expiry::{
    ENDED_STREAM_LIFETIME, ENDED_STREAM_LIFETIME_CROWDED, has_ended, is_active, is_verifiable, with_margin,
};
pub(crate) use self::flow::Flow;
pub(crate) use self::inbound::Inbound;
pub(crate) use self::live::live_wait;
pub(crate) use self::open_pulls::SERVE_TIMEOUT;
pub(crate) use self::positions::{COMPARED_AFTER_END, Positions};
pub(crate) use self::repair::{Loss, PULL_TIMEOUT_MIN, Repair};
pub(crate) use self::selection::OwnSelection;
pub(crate) use self::sources::Sources;
pub(crate) use self::table::{Evidence, FollowError, JoinRanks, StreamTable};

#[cfg(test)]
mod tests;
