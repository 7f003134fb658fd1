//! Waiting for names: the first messages of a member may be faster than what is told of it.
//!
//! A handler that is to know who calls waits for that, as a rule some milliseconds. It must not be
//! kept waiting by a member that nobody tells of, so the time for it is limited in all.

use std::time::Duration;

use peerchannel_wire::{MemberName, NodeId};
use tokio::time::{Instant, sleep};

use crate::driver::DriverHandle;

/// The longest wait: so long after its first link a node knows the members (docs/protocol.md
/// section 5.3).
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Of all time, this part may be waited.
const SHARE: u32 = 10;

/// How often to look: it is a look into a table.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// How long names may still be waited for.
#[derive(Debug)]
pub(crate) struct NameLookup {
    left: Duration,
    // When that was so.
    at: Instant,
}

impl NameLookup {
    pub(crate) fn new() -> Self {
        Self { left: WAIT_MAX, at: Instant::now() }
    }

    /// The name a node shows; empty if it is not known in time. Cancel safe.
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
