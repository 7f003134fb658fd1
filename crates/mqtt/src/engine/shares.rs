//! The members of each shared subscription at this listener. A consumer group supplies their messages.

use std::collections::{BTreeMap, VecDeque};

use mqtt_proto::TopicFilter;

use super::context::{Context, Effect, JobId, ShareChange};
use super::ids::SessionId;

/// Maximum number of shared subscriptions at one listener. Each has a worker with its own subscriptions.
const SHARES_MAX: usize = 256;

/// Interval between new shared subscriptions after a burst of [`SHARES_MAX`]. A worker outlives its subscription,
/// so the limit alone does not bound their number.
const CREATION_INTERVAL_MS: u64 = 100;

#[derive(Debug, Default)]
struct Share {
    /// The members, of which the first is next in turn.
    members: VecDeque<SessionId>,
    /// When the oldest member subscribed, in ms since 1970.
    since_ms: u64,
    is_running: bool,
}

#[derive(Debug, Default)]
pub(super) struct Shares {
    shares: BTreeMap<TopicFilter, Share>,
    /// The subscription of each job that a client holds.
    jobs: BTreeMap<JobId, TopicFilter>,
    /// The time at which the whole burst is available again.
    refilled_ms: u64,
}

impl Shares {
    pub(super) fn has_room(&self, filter: &TopicFilter) -> bool {
        self.shares.len() < SHARES_MAX || self.contains(filter)
    }

    /// Returns whether a subscription may be made now, and counts it against the rate if it is new.
    pub(super) fn pace(&mut self, filter: &TopicFilter, now_ms: u64) -> bool {
        if self.contains(filter) {
            return true;
        }
        let is_due = self.refilled_ms < now_ms + SHARES_MAX as u64 * CREATION_INTERVAL_MS;
        if is_due {
            self.refilled_ms = self.refilled_ms.max(now_ms) + CREATION_INTERVAL_MS;
        }
        is_due
    }

    pub(super) fn contains(&self, filter: &TopicFilter) -> bool {
        self.shares.contains_key(filter)
    }

    pub(super) fn join(&mut self, filter: &TopicFilter, session: SessionId, since_ms: u64) {
        let share =
            self.shares.entry(filter.clone()).or_insert_with(|| Share { since_ms, ..Share::default() });
        share.since_ms = share.since_ms.min(since_ms);
        if !share.members.contains(&session) {
            share.members.push_back(session);
        }
    }

    pub(super) fn leave(&mut self, filter: &TopicFilter, session: SessionId) {
        if let Some(share) = self.shares.get_mut(filter) {
            share.members.retain(|member| *member != session);
        }
    }

    /// Starts or stops the worker of a subscription whose members have changed.
    pub(super) fn review(
        &mut self,
        cx: &mut Context,
        filter: &TopicFilter,
        is_connected: impl Fn(SessionId) -> bool,
    ) {
        let Some(share) = self.shares.get_mut(filter) else { return };
        let is_needed = share.members.iter().copied().any(is_connected);
        if std::mem::replace(&mut share.is_running, is_needed) != is_needed {
            let change =
                if is_needed { ShareChange::Run { since_ms: share.since_ms } } else { ShareChange::Pause };
            cx.emit(Effect::Share(filter.clone(), change));
        }
        if share.members.is_empty() {
            self.shares.remove(filter);
        }
    }

    /// Assigns a job to the member with the least `load`, and in turn among equals. `load` returns `None` for a
    /// member that cannot take it.
    pub(super) fn assign(
        &mut self,
        filter: &TopicFilter,
        job: JobId,
        load: impl Fn(SessionId) -> Option<usize>,
    ) -> Option<SessionId> {
        let members = &mut self.shares.get_mut(filter)?.members;
        let (_, index) =
            members.iter().enumerate().filter_map(|(index, member)| Some((load(*member)?, index))).min()?;
        let member = members.remove(index)?;
        members.push_back(member);
        self.jobs.insert(job, filter.clone());
        Some(member)
    }

    /// Ends a job's assignment, and returns its subscription.
    pub(super) fn unassign(&mut self, job: JobId) -> Option<TopicFilter> {
        self.jobs.remove(&job)
    }

    pub(super) fn is_running(&self, filter: &TopicFilter) -> bool {
        self.shares.get(filter).is_some_and(|share| share.is_running)
    }

    pub(super) fn filters(&self) -> impl Iterator<Item = &TopicFilter> {
        self.shares.keys()
    }
}
