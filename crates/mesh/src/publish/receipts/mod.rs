//! Aggregated acknowledgements, which report the progress of all members to a publisher.

pub(super) mod aggregation;
pub(super) mod lag;
pub(super) mod queries;
pub(super) mod roll_call;
