//! Origins that share what members retain.
//!
//! A slower member misses nothing as long as others retain what it lacks. What they retain is one
//! store for all origins, so that each may be ahead of the slowest by its share of it.

use std::time::Duration;

use peerchannel_wire::NodeId;

use crate::node::Node;
use crate::time::Time;

/// Whoever published within this time, and fills more than a 64th of what is retained, has a share.
const BUSY_FOR: Duration = Duration::from_secs(10);

/// How often they are counted, at most.
const COUNTED_AGAIN: Duration = Duration::from_millis(100);

/// How many origins publish much, this one included.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sharers {
    others: usize,
    counted: Option<Time>,
}

impl Sharers {
    /// At least one.
    pub(crate) const fn count(self) -> usize {
        self.others + 1
    }
}

impl Node {
    /// Looks who else publishes much, before something is published.
    pub(crate) fn count_sharers(&mut self, now: Time) {
        let counted = self.publishing.sharers.counted;
        if counted.is_some_and(|counted| now.since(counted) < COUNTED_AGAIN) {
            return;
        }
        let is_busy = |origin: &&NodeId| {
            self.streams.of_origin(**origin).any(|inbound| now.since(inbound.progress) < BUSY_FOR)
        };
        let others = self.retention.origins_with(self.config.retention_bytes / 64).filter(is_busy).count();
        self.publishing.sharers = Sharers { others, counted: Some(now) };
    }
}
