//! Lookup of callers' display names. A lookup may have to wait, because a member's first messages can arrive
//! before its member record.
//!
//! The wait usually takes a few milliseconds. The total wait is budgeted, so that a member whose record never
//! arrives cannot stall the handler.

use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep};
use peerchannel_wire::{MemberName, NodeId};

use crate::driver::DriverHandle;

/// Maximum wait for a name. A node receives the member table within this time after its first link
/// (docs/protocol.md section 5.3).
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Divisor for the refill rate of the time budget for name lookups. The budget grows by the elapsed time
/// divided by this number.
const REFILL_DIVISOR: u32 = 10;

/// Interval at which a lookup checks whether a caller's name has arrived. Each check is only a table lookup.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A token bucket of the time that may be spent waiting for names.
#[derive(Debug)]
pub(crate) struct NameLookup {
    budget: Duration,
    // When `budget` was last updated.
    updated_at: Instant,
}

impl NameLookup {
    pub(crate) fn new() -> Self {
        Self { budget: WAIT_MAX, updated_at: Instant::now() }
    }

    /// Returns a node's display name, or an empty one if it is not known in time. Cancel safe.
    pub(crate) async fn name_of(&mut self, driver: &DriverHandle, node: NodeId) -> MemberName {
        self.wait_for(|| driver.name_of(node)).await.unwrap_or_default()
    }

    async fn wait_for<T>(&mut self, poll: impl Fn() -> Option<T>) -> Option<T> {
        let begun = Instant::now();
        self.budget = WAIT_MAX.min(self.budget + (begun - self.updated_at) / REFILL_DIVISOR);
        self.updated_at = begun;
        loop {
            let found = poll();
            let waited = begun.elapsed();
            if found.is_some() || waited >= self.budget {
                self.budget = self.budget.saturating_sub(waited);
                self.updated_at = Instant::now();
                return found;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_for_names_takes_at_most_a_tenth_of_the_time() {
        let mut lookup = NameLookup::new();
        let begun = Instant::now();
        for _ in 0..1000 {
            assert_eq!(lookup.wait_for(|| None::<()>).await, None);
            sleep(Duration::from_millis(100)).await;
        }
        let waited = begun.elapsed() - Duration::from_secs(100);
        assert!((WAIT_MAX..WAIT_MAX + Duration::from_secs(21)).contains(&waited), "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_waits_for_a_name_that_arrives_late() {
        let mut lookup = NameLookup::new();
        let begun = Instant::now();
        let late = Duration::from_millis(300);
        assert!(lookup.wait_for(|| (begun.elapsed() >= late).then_some(())).await.is_some());
        assert_eq!(begun.elapsed(), late);
    }
}
