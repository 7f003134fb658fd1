//! Tracking of the periods in which this node may have missed messages.
//!
//! This module records when the node joined the mesh, when it had no neighbors, and when it lost contact with members.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_wire::{Features, NodeId, PeerStatus, Position, Sequence, StreamId};

use crate::broadcast::stream::ENDED_STREAM_LIFETIME_CROWDED;
use crate::context::{Moment, TokenBucket};
use crate::links::{Link, Separation};
use crate::time::Time;

/// Maximum time from a link's last frame until it is detected as dead (the idle timeout, rounded up).
pub(super) const LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum age of the messages that are still on their way when a working link is closed (a guess).
const IN_FLIGHT: Duration = Duration::from_secs(2);

/// Approximate time that failure detection takes, from a member's last frame until the member is declared
/// failed.
const FAILURE_DETECTION: Duration = Duration::from_secs(15);

/// Maximum number of failed members whose time of last contact this node remembers. The value equals the
/// number of past members that a node remembers for healing partitions.
const FAILURES_MAX: usize = 256;

/// Maximum number of revoked streams whose report this node remembers (a guess). Beyond that, reports repeat.
const REVOKED_MAX: usize = 4096;

/// Assumed maximum time that a node needs to find neighbors again after it was offline, or that a partition
/// needs to heal.
const HEALING_TIME: Duration = Duration::from_secs(60);

/// An absence that is too short for any message to expire. Only an expulsion makes a node forget messages sooner.
const SHORT_ABSENCE: Duration = ENDED_STREAM_LIFETIME_CROWDED;

#[derive(Debug)]
pub(crate) struct Absence {
    joined: Moment,
    /// The start of this node's latest period without a neighbor. The field `back` holds the end of that
    /// period.
    absent_since: Moment,
    back: Option<Time>,
    /// Whether a custodian has told this node what it missed before `back`.
    is_answered: bool,
    /// The start of the earliest absence that was answered by a neighbor that had been offline too. Both may have missed
    /// the same messages, so this node asks again when it meets a neighbor that has stayed online.
    unconfirmed: Option<Moment>,
    /// When a link last failed.
    link_failure: Option<Time>,
    /// The start and end of the latest pause of the process.
    pause: Option<(Moment, Time)>,
    /// The members that were declared failed, each with the time of its last contact (an estimate), oldest
    /// first. They may still be running in another partition.
    failures: VecDeque<(NodeId, Moment)>,
    /// When this node last had contact with the failed member that it most recently evicted from the bounded
    /// list `failures`. The time serves as the estimate for any failed member that is not in that list.
    evicted_failure: Option<Moment>,
    /// The start of a partition that a link has ended, until the other side has told this node what it missed.
    unanswered_partition: Option<Moment>,
    reports: TokenBucket,
    /// The ends of the revoked streams whose loss has been reported.
    revoked: BTreeSet<(StreamId, Sequence)>,
}

impl Absence {
    pub(crate) fn new(now: Time) -> Self {
        let joined = Moment::at(now);
        Self {
            joined,
            absent_since: joined,
            back: None,
            is_answered: false,
            unconfirmed: None,
            link_failure: None,
            pause: None,
            failures: VecDeque::new(),
            evicted_failure: None,
            unanswered_partition: None,
            reports: TokenBucket::default(),
            revoked: BTreeSet::new(),
        }
    }

    /// Moves the recorded times of this node's join and absences back by `time`. This accounts for a period
    /// in which this node's clock was stopped.
    pub(crate) fn age_by(&mut self, time: Duration) {
        let failures = self.failures.iter_mut().map(|(_, at)| at).chain(&mut self.evicted_failure);
        let failures = failures.chain(&mut self.unanswered_partition).chain(&mut self.unconfirmed);
        for at in [&mut self.joined, &mut self.absent_since].into_iter().chain(failures) {
            *at = at.minus(time);
        }
    }

    /// Records that the process was paused. Its links survive only a short pause.
    pub(crate) fn resumed(&mut self, now: Time, paused: Duration) {
        self.pause = Some((Moment::at(now).minus(paused), now));
    }

    /// Records that a link ended without a farewell, and so may have been dead for some time.
    pub(crate) const fn link_failed(&mut self, now: Time) {
        self.link_failure = Some(now);
    }

    pub(crate) fn went_offline(&mut self, now: Time) {
        let has_failed = self.link_failure.is_some_and(|at| now.since(at) < LINK_TIMEOUT);
        let silent_since = Moment::at(now).minus(if has_failed { LINK_TIMEOUT } else { IN_FLIGHT });
        // An absence continues if the links ended before this node could learn what it had missed.
        let is_answered = std::mem::take(&mut self.is_answered);
        let earlier = if is_answered { self.recent_pause(now) } else { self.absent_since(now) };
        let since = earlier.unwrap_or(silent_since);
        (self.absent_since, self.back) = (since.max(self.joined), None);
    }

    pub(crate) fn came_online(&mut self, now: Time) {
        self.back.get_or_insert(now);
    }

    /// Records that a neighbor has told this node all that it has missed.
    pub(crate) fn note_answer(&mut self, link: &Link) {
        // Only a custodian keeps its timelines up to date.
        if link.status.is_custodian() && !self.is_answered {
            self.is_answered = true;
            // A node has missed nothing before its first link.
            if link.status.was_offline() && self.absent_since > self.joined {
                self.unconfirmed.get_or_insert(self.absent_since);
            }
        }
        if can_confirm(link) {
            self.unconfirmed.take_if(|since| link.status.has_answered(*since));
        }
        if self.failed_since(link.peer).is_some() {
            self.unanswered_partition.take_if(|since| link.status.has_claimed(*since));
        }
    }

    /// Returns the start of an earlier absence that this node has yet to claim towards a neighbor.
    pub(crate) fn to_confirm(&self, link: &Link) -> Option<Moment> {
        self.unconfirmed.filter(|since| can_confirm(link) && !link.status.has_claimed(*since))
    }

    pub(crate) fn member_failed(&mut self, now: Time, node: NodeId) {
        self.failures.retain(|(other, _)| *other != node);
        if self.failures.len() == FAILURES_MAX {
            self.evicted_failure = self.failures.pop_front().map(|(_, at)| at);
        }
        self.failures.push_back((node, Moment::at(now).minus(FAILURE_DETECTION)));
    }

    /// Returns the estimated time since which a failed member has been unreachable. The member may have been
    /// running in another partition since then.
    fn failed_since(&self, node: NodeId) -> Option<Moment> {
        self.failures.iter().find(|(other, _)| *other == node).map(|(_, at)| *at).or(self.evicted_failure)
    }

    /// Returns the start of the partition that a new link to `node` ends, if any. `is_unseen` tells whether the node
    /// still counts as failed, which it no longer does after a link that ended before its answer.
    pub(super) fn end_partition(&mut self, node: NodeId, is_unseen: bool) -> Option<Moment> {
        let failed_since = self.failed_since(node)?;
        if is_unseen {
            let earlier = self.unanswered_partition.unwrap_or(failed_since);
            self.unanswered_partition = Some(earlier.min(failed_since));
        }
        self.unanswered_partition
    }

    /// Returns whether this node may now report that it lost messages during a long absence. One such report
    /// is allowed per `HEALING_TIME`.
    pub(super) fn admit_report(&mut self, now: Time) -> bool {
        self.reports.take(now, 1, HEALING_TIME)
    }

    /// Returns whether the loss of a revoked stream up to `end` has yet to be reported. Every new neighbor tells of it,
    /// several times.
    pub(super) fn admit_revoked(&mut self, end: &Position) -> bool {
        let is_new = self.revoked.insert((end.stream.clone(), end.contiguous));
        if self.revoked.len() > REVOKED_MAX {
            self.revoked.clear();
        }
        is_new
    }

    /// Returns the time at which this node joined the mesh. Messages published earlier are history to this
    /// node.
    pub(crate) const fn joined(&self) -> Moment {
        self.joined
    }

    /// Returns when this node's current or recent absence began. An absence is a period in which the node had
    /// no neighbor, or in which its process was paused long enough that its links may have died.
    ///
    /// An absence is still returned for `HEALING_TIME` after it has ended. The reason is that the node's
    /// first new neighbor may have joined only recently, and so may not know which messages the node missed.
    pub(crate) fn absent_since(&self, now: Time) -> Option<Moment> {
        let recent = self.back.is_none_or(|back| now.since(back) < HEALING_TIME);
        recent.then_some(self.absent_since).or(self.recent_pause(now))
    }

    /// Returns whether a moment is within this node's latest absence or pause, however long ago that ended.
    pub(super) fn includes(&self, moment: Moment) -> bool {
        let was_offline =
            self.absent_since <= moment && self.back.is_none_or(|back| moment <= Moment::at(back));
        was_offline || self.pause.is_some_and(|(began, ended)| began <= moment && moment <= Moment::at(ended))
    }

    /// Returns the period of this node's current or recent absence, in which a new neighbor may have received
    /// messages that this node lacks.
    ///
    /// A neighbor reports only its newest forgotten message, which can hide an older one. The period therefore has no
    /// end if it was long enough for messages to expire.
    pub(crate) fn separation(&self, now: Time) -> Option<Separation> {
        let since = self.absent_since(now)?;
        if self.recent_pause(now).is_some() {
            return Some(Separation { since, until: None });
        }
        let until = self.back.map(Moment::at).filter(|back| back.since(since) < SHORT_ABSENCE);
        Some(Separation { since, until })
    }

    /// Returns the start of a pause that ended so recently that this node's links may be dead without its knowing.
    fn recent_pause(&self, now: Time) -> Option<Moment> {
        let (began, ended) = self.pause?;
        (now.since(ended) < LINK_TIMEOUT).then(|| began.max(self.joined))
    }

    /// Returns the status that this node reports to its neighbors: its uptime, whether it was offline
    /// recently, and the age of its newest `forgotten` message. The status's role field is left at
    /// its default.
    pub(crate) fn status(&self, now: Time, forgotten: Option<Moment>) -> PeerStatus {
        let mut status = PeerStatus::default();
        status.was_offline = self.absent_since(now).is_some();
        status.uptime = Moment::at(now).since(self.joined);
        status.forgotten_age = forgotten.map(|at| Moment::at(now).since(at));
        status
    }
}

/// Returns whether a neighbor can be expected to know what this node missed while others were offline too.
fn can_confirm(link: &Link) -> bool {
    link.status.is_custodian() && !link.status.was_offline() && link.features.contains(Features::CLIENTS)
}
