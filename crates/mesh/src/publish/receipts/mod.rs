//! Roll calls, by which a publisher collects aggregated acknowledgements from all members.

pub(super) mod aggregation;
mod awaited;
pub(super) mod flow;
pub(super) mod lag;
pub(super) mod progress;
pub(super) mod queries;
pub(super) mod roll_call;
pub(super) mod stragglers;
