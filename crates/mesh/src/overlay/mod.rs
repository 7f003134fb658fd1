//! The `overlay` files.

mod bootstrap;
mod candidate;
mod certificate_limit;
mod kinds;
mod liveness;
mod maintain;
mod passive_view;
mod prune;
mod quota;
mod reservoir;
mod sampler;
mod selection;
mod shuffle;
mod swap;

pub(crate) use self::candidate::{CandidateKey, Source};
pub(crate) use self::kinds::Neighborhood;
pub(crate) use self::maintain::DIALS_MAX;
pub(crate) use self::passive_view::Candidates;
pub(crate) use self::quota::Room;
pub(crate) use self::reservoir::{RESERVOIR_MAX, Reservoir};
pub(crate) use self::sampler::Sampler;
pub(crate) use self::shuffle::Credit;
pub(crate) use self::swap::Swap;
