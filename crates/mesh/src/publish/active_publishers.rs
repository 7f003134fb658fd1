//! Counting of the publishers that are currently active, for use in flow control.
//!
//! A slow member loses no messages as long as other members still retain them. All publishers share each
//! member's retention. So each publisher may run ahead of the slowest member only by its own share of
//! retention, which depends on the number of publishers.

use std::time::Duration;

use peerchannel_wire::NodeId;

use super::{Env, Publisher};
use crate::time::Time;

/// Period used to count active publishers. An origin is active if it has published within this period and its
/// messages occupy more than 1/64 of retention.
const ACTIVE_WINDOW: Duration = Duration::from_secs(10);

/// Minimum interval between recounts of the active publishers.
const RECOUNT_INTERVAL: Duration = Duration::from_millis(100);

/// The cached number of high-volume publishers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ActivePublishers {
    others: usize,
    counted: Option<Time>,
}

impl ActivePublishers {
    /// Returns the number of active publishers, always including this node.
    pub(super) const fn count(self) -> usize {
        self.others + 1
    }
}

impl Publisher {
    /// Recounts the other active publishers before a publish, if the count is stale.
    pub(super) fn count_active_publishers(&mut self, env: &Env<'_>, now: Time) {
        let counted = self.publishing.active_publishers.counted;
        if counted.is_some_and(|counted| now.since(counted) < RECOUNT_INTERVAL) {
            return;
        }
        let is_busy = |origin: &&NodeId| {
            env.broadcast
                .streams()
                .of_origin(**origin)
                .any(|(_, inbound)| now.since(inbound.progress()) < ACTIVE_WINDOW)
        };
        let others = env.store.origins_with(env.cx.config.retention_bytes / 64).filter(is_busy).count();
        self.publishing.active_publishers = ActivePublishers { others, counted: Some(now) };
    }
}
