//! The schedule by which an archive fetches missed messages from members' memory. No I/O.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_wire::NodeId;

/// Time limit for a *sweep*. In a sweep, an archive that has missed messages reads the messages that each of
/// its neighbors holds in memory.
const SWEEP_FOR: Duration = Duration::from_secs(30);

/// Maximum number of attempts to read one neighbor's memory after the archive has missed messages.
const ATTEMPTS_MAX: u32 = 3;

/// Maximum number of concurrent fetches, so that an unresponsive publisher does not block the others.
const FETCHES_MAX: usize = 8;

/// One fetch of messages from a member's memory into this node's archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Pull {
    /// Fetches everything that a neighbor retains. `None` stands for this node's own memory.
    Sweep(Option<NodeId>),
    /// Fetches a publisher's messages from its own memory, because it is waiting for this archive to confirm
    /// them.
    Publisher(NodeId),
}

#[derive(Debug, Default)]
pub(super) struct PullPlan {
    attempts: HashMap<Option<NodeId>, u32>,
    running: HashSet<Pull>,
    /// The time at which the archive stops reading its neighbors' memory for missed messages. `None` until
    /// the first read starts.
    sweep_until: Option<Instant>,
}

impl PullPlan {
    /// Starts reading every neighbor's memory again, because the store has missed messages.
    pub(super) fn on_missed(&mut self) {
        self.attempts = HashMap::new();
        self.sweep_until = None;
    }

    /// Starts the next fetch of missed messages from a member's memory, or returns `None` if none is due.
    /// Only one such fetch runs at a time, because neighbors retain mostly the same messages.
    pub(super) fn start_sweep(&mut self, now: Instant, neighbors: &[NodeId]) -> Option<Pull> {
        if self.running.iter().any(|pull| matches!(pull, Pull::Sweep(_))) {
            return None;
        }
        let until = *self.sweep_until.get_or_insert(now + SWEEP_FOR);
        if now >= until {
            return None;
        }
        let attempts = |member: &Option<NodeId>| self.attempts.get(member).copied().unwrap_or(0);
        let members = [None].into_iter().chain(neighbors.iter().copied().map(Some));
        let member = members.filter(|member| attempts(member) < ATTEMPTS_MAX).min_by_key(attempts)?;
        *self.attempts.entry(member).or_default() += 1;
        self.running.insert(Pull::Sweep(member));
        Some(Pull::Sweep(member))
    }

    /// Returns the number of additional fetches that may start.
    pub(super) fn room(&self) -> usize {
        FETCHES_MAX.saturating_sub(self.running.len())
    }

    /// Starts a fetch from `publisher`, or returns `None` if one is already running. The request need not be
    /// queued, because the publisher asks again if its messages remain unconfirmed.
    pub(super) fn start_publisher(&mut self, publisher: NodeId) -> Option<Pull> {
        self.running.insert(Pull::Publisher(publisher)).then_some(Pull::Publisher(publisher))
    }

    pub(super) fn on_failed(&mut self, pull: Pull) {
        self.running.remove(&pull);
    }

    pub(super) fn on_completed(&mut self, pull: Pull) {
        self.running.remove(&pull);
        if let Pull::Sweep(member) = pull {
            // The entry is absent if the sweep was restarted, so the member is queried again.
            self.attempts.entry(member).and_modify(|attempts| *attempts = ATTEMPTS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEIGHBOR: NodeId = NodeId::from_bytes([1; 32]);

    #[test]
    fn archive_fetches_from_a_member_again_only_if_the_last_attempt_failed() {
        let (mut plan, now) = (PullPlan::default(), Instant::now());
        assert_eq!([(); 2].map(|()| plan.start_sweep(now, &[NEIGHBOR])), [Some(Pull::Sweep(None)), None]);
        plan.on_completed(Pull::Sweep(None));
        for _ in 0..ATTEMPTS_MAX {
            assert_eq!(plan.start_sweep(now, &[NEIGHBOR]), Some(Pull::Sweep(Some(NEIGHBOR))));
            plan.on_failed(Pull::Sweep(Some(NEIGHBOR)));
        }
        assert_eq!(plan.start_sweep(now, &[NEIGHBOR]), None);
    }

    #[test]
    fn fetch_is_repeated_if_messages_are_missed_during_it() {
        let (mut plan, now) = (PullPlan::default(), Instant::now());
        let pull = plan.start_sweep(now, &[]).unwrap();
        plan.on_missed();
        assert_eq!(plan.start_sweep(now, &[]), None, "the first fetch is still running");
        plan.on_completed(pull);
        assert_eq!(plan.start_sweep(now + SWEEP_FOR, &[]), Some(pull));
        plan.on_completed(pull);
        assert_eq!(plan.start_sweep(now + 2 * SWEEP_FOR, &[NEIGHBOR]), None, "the sweep is over");
    }

    #[test]
    fn archive_runs_only_one_fetch_per_publisher_at_a_time() {
        let (mut plan, pull) = (PullPlan::default(), Pull::Publisher(NEIGHBOR));
        assert_eq!([(); 2].map(|()| plan.start_publisher(NEIGHBOR)), [Some(pull), None]);
        assert_eq!(plan.room(), FETCHES_MAX - 1);
        plan.on_failed(pull);
        assert_eq!(plan.start_publisher(NEIGHBOR), Some(pull));
    }
}
