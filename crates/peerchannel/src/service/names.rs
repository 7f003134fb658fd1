//! Waits for callers' display names, since a member's first messages may arrive before its record.
//!
//! The wait usually takes a few milliseconds. The total wait is budgeted, so that a member whose record never
//! arrives cannot stall the handler.

use std::time::Duration;

use peerchannel_wire::{MemberName, NodeId};
use tokio::time::{Instant, sleep};

use crate::driver::DriverHandle;

/// Maximum wait for a name: a node knows the members this long after its first link (docs/protocol.md section
/// 5.3).
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The wait budget refills by the elapsed time divided by this number.
const SHARE: u32 = 10;

/// Polling interval. Each poll is only a table lookup.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// A token bucket of the time that may be spent waiting for names.
#[derive(Debug)]
pub(crate) struct NameLookup {
    left: Duration,
    // When `budget` was last updated.
    at: Instant,
}

impl NameLookup {
    pub(crate) fn new() -> Self {
        Self { left: WAIT_MAX, at: Instant::now() }
    }

    /// Returns a node's display name, or an empty one if it is not known in time. Cancel safe.
    pub(crate) async fn name_of(&mut self, driver: &DriverHandle, node: NodeId) -> MemberName {
        self.wait_for(|| driver.name_of(node)).await.unwrap_or_default()
    }

    async fn wait_for<T>(&mut self, look: impl Fn() -> Option<T>) -> Option<T> {
        let begun = Instant::now();
        self.left = WAIT_MAX.min(self.left + (begun - self.at) / SHARE);
        self.at = begun;
        loop {
            let found = look();
            let waited = begun.elapsed();
            if found.is_some() || waited >= self.left {
                self.left = self.left.saturating_sub(waited);
                self.at = Instant::now();
                return found;
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_stays_unknown_takes_a_tenth_of_the_time_at_most() {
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
    async fn a_name_that_comes_late_is_waited_for() {
        let mut lookup = NameLookup::new();
        let begun = Instant::now();
        let late = Duration::from_millis(300);
        assert!(lookup.wait_for(|| (begun.elapsed() >= late).then_some(())).await.is_some());
        assert_eq!(begun.elapsed(), late);
    }
}
