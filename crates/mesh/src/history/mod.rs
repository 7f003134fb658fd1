//! The `history` files.

mod coverage;
mod fetch;
mod gather;
mod part;
mod reader;
mod serve;

use peerchannel_wire::StreamId;

pub(crate) use self::gather::Histories;
pub use self::gather::History;
pub use self::reader::Reader;
use crate::node::Node;

impl Node {
    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check_history(&self) {
        self.history_limits.check(&self.links);
    }
}

/// What this component reports to `node`, which routes it to other components.
#[derive(Debug)]
pub(crate) enum HistoryEvent {
    /// Pulled messages of a stream are in retention.
    Retained(StreamId),
}
