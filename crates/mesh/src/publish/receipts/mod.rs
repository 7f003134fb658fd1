//! Aggregated acknowledgements, which tell a publisher how far all members are.

pub(super) mod aggregation;
pub(super) mod lag;
pub(super) mod queries;
pub(super) mod roll_call;
