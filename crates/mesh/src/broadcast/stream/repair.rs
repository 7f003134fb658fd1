//! The state of one stream's repair: the first missing message, and the neighbors that were asked for it.
//!
//! It is stored with the stream, so that the receive path needs no second lookup. `LossRecovery` drives it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerchannel_wire::Sequence;

use super::open_pulls::OpenPulls;
use crate::input::LinkId;
use crate::output::GapReason;
use crate::time::Time;

/// Minimum timeout for a pull, after which another neighbor is asked.
pub(crate) const PULL_TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// The messages of a stream that cannot be recovered: from the first missing one up to `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Loss {
    pub(crate) last: Sequence,
    pub(crate) reason: GapReason,
}

/// The state of the repair of one stream.
#[derive(Debug)]
pub(crate) struct Repair {
    /// The first missing message of the stream. The other fields of `Repair` describe the attempts to recover
    /// this message.
    missing: Sequence,
    /// When the repair began, or last made progress.
    since: Time,
    /// The time since then that does not count toward the repair limit.
    paused: Duration,
    /// The neighbor that was asked last.
    asked: Option<LinkId>,
    /// When the last pull was sent, or the repair last made progress.
    asked_at: Time,
    /// The last message that the outstanding pull covers.
    asked_to: Sequence,
    open_pulls: OpenPulls,
    /// When neighbors were asked to offer the missing messages to the swarm.
    wanted_at: Option<Time>,
    /// The neighbors that this node has asked for the missing message in the current round of pulls. A round
    /// asks each source once.
    tried: BTreeSet<LinkId>,
    /// The neighbors that have advertised the missing message since the repair began. Neighbors that only
    /// sent later messages may lack it too.
    advertised_by: BTreeSet<LinkId>,
    /// The neighbors that have refused the missing message, with the reason and the end of the refused range.
    refused: BTreeMap<LinkId, (GapReason, Sequence)>,
    /// When this node first found that every source had refused the missing message.
    refused_by_all: Option<Time>,
    /// Whether this node has already sent digests to all neighbors to find out which of them have the missing
    /// message. It does so only once for that message, after it has asked every neighbor that was known to
    /// have it.
    compared: bool,
    /// The neighbor that was asked for the ages of the stream's messages (the stream's timeline), and when.
    /// This node waits for that timeline before it first pulls the missing messages.
    timeline_requested: Option<(LinkId, Time)>,
}

impl Repair {
    pub(super) fn new(missing: Sequence, now: Time) -> Self {
        Self {
            missing,
            since: now,
            paused: Duration::ZERO,
            asked: None,
            asked_at: now,
            asked_to: Sequence::ZERO,
            open_pulls: OpenPulls::default(),
            wanted_at: None,
            tried: BTreeSet::new(),
            advertised_by: BTreeSet::new(),
            refused: BTreeMap::new(),
            timeline_requested: None,
            refused_by_all: None,
            compared: false,
        }
    }

    /// Records a pull up to `through` from a neighbor that is known to have those messages.
    pub(crate) fn record_advertised_pull(&mut self, now: Time, link: LinkId, through: Sequence) {
        self.record_pull(now, link, through);
        self.advertised_by.insert(link);
    }

    /// Records that a neighbor was asked for the messages up to `through`.
    pub(crate) fn record_pull(&mut self, now: Time, link: LinkId, through: Sequence) {
        (self.asked, self.asked_at, self.asked_to) = (Some(link), now, through);
        self.tried.insert(link);
    }

    /// Extends the outstanding pull to `through` without postponing its timeout.
    pub(crate) const fn extend_pull(&mut self, through: Sequence) {
        self.asked_to = through;
    }

    /// Moves the repair on to the later missing message `missing`, and clears the neighbors' refusals. An
    /// outstanding pull stays valid if it covers the new message.
    pub(crate) fn advance(&mut self, missing: Sequence, now: Time) {
        let asked = self.asked.filter(|_| missing <= self.asked_to);
        let open_pulls = std::mem::take(&mut self.open_pulls);
        *self = Self { asked, asked_to: self.asked_to, open_pulls, ..Self::new(missing, now) };
    }

    /// Restarts the time limit (`repair_limit`) after which the repair gives up.
    pub(crate) const fn restart_deadline(&mut self, now: Time) {
        self.since = now;
    }

    /// Counts at most `longest` of the time so far toward that limit.
    pub(crate) fn pause_after(&mut self, now: Time, longest: Duration) {
        let excess = now.since(self.since).saturating_sub(longest);
        self.since = self.since + excess;
        self.paused += excess;
    }

    /// Makes the first pull for the missing message avoid the neighbor `link`, by marking that neighbor as
    /// already asked. Has no effect if any neighbor has been asked already.
    pub(crate) fn skip_as_first_choice(&mut self, link: LinkId) {
        if self.tried.is_empty() {
            self.tried.insert(link);
        }
    }

    /// Starts a new round of pulls, in which every source may be asked again. Returns `true` only on the
    /// first call.
    pub(crate) fn restart_round(&mut self) -> bool {
        self.tried.clear();
        !std::mem::replace(&mut self.compared, true)
    }

    /// Records that a neighbor has advertised the first missing message.
    pub(crate) fn record_advertised(&mut self, link: LinkId) {
        self.advertised_by.insert(link);
    }

    /// Records that a neighbor cannot serve the messages from the first missing one up to `last`.
    pub(crate) fn record_refusal(&mut self, link: LinkId, reason: GapReason, last: Sequence) {
        self.refused.insert(link, (reason, last));
        self.open_pulls.remove(link);
    }

    /// Adds messages to a neighbor's refusal if they follow it directly, as they do when a pull was extended.
    pub(crate) fn extend_refusal(
        &mut self,
        link: LinkId,
        reason: GapReason,
        first: Sequence,
        last: Sequence,
    ) {
        if let Some(refusal) = self.refused.get_mut(&link).filter(|it| **it == (reason, first.previous())) {
            refusal.1 = last;
        }
    }

    /// Records that no source is left to ask for the missing message. Returns `None` on the first call. Later
    /// calls return the time of the first call.
    pub(crate) fn mark_refused_by_all(&mut self, now: Time) -> Option<Time> {
        let earlier = self.refused_by_all;
        self.refused_by_all.get_or_insert(now);
        earlier
    }

    pub(crate) const fn clear_refused_by_all(&mut self) {
        self.refused_by_all = None;
    }

    /// Returns the range to report as lost after neighbors have refused to send a stream's first missing
    /// messages.
    ///
    /// Neighbors may have refused ranges of different lengths. Only the messages that all of them refused are
    /// lost, so the shortest range is used. The range never extends beyond `gap_end`, the last of the
    /// consecutive missing messages.
    pub(crate) fn refused_loss(&self, gap_end: Sequence) -> Loss {
        let is_filtered = self.refused.values().any(|(reason, _)| *reason == GapReason::Filtered);
        let last = self.refused.values().map(|(_, last)| *last).fold(gap_end, Sequence::min);
        Loss { last, reason: if is_filtered { GapReason::Filtered } else { GapReason::Gone } }
    }

    pub(crate) const fn set_timeline_requested(&mut self, requested: Option<(LinkId, Time)>) {
        self.timeline_requested = requested;
    }

    pub(super) fn remove_link(&mut self, link: LinkId) {
        self.refused.remove(&link);
        self.tried.remove(&link);
        self.open_pulls.remove(link);
        self.advertised_by.remove(&link);
        if self.asked == Some(link) {
            self.asked = None;
        }
    }

    /// Returns whether a pull is outstanding that the neighbor can be expected to answer: it has advertised the missing
    /// message, or has sent the one before.
    pub(crate) fn is_being_answered(&self) -> bool {
        let will_answer =
            |link| (self.is_advertised_by(link) || !self.was_tried(link)) && !self.is_refused_by(link);
        self.asked.is_some_and(will_answer)
    }

    pub(crate) const fn open_pulls_mut(&mut self) -> &mut OpenPulls {
        &mut self.open_pulls
    }

    pub(crate) const fn wanted_at(&self) -> Option<Time> {
        self.wanted_at
    }

    pub(crate) const fn record_want(&mut self, now: Time) {
        self.wanted_at = Some(now);
    }

    /// Returns the neighbors that have advertised the missing message.
    pub(crate) fn advertisers(&self) -> impl Iterator<Item = LinkId> {
        self.advertised_by.iter().copied()
    }

    /// Returns whether no neighbor has been asked yet.
    pub(crate) fn is_unasked(&self) -> bool {
        self.asked.is_none() && self.tried.is_empty() && self.refused.is_empty()
    }

    /// Returns whether a neighbor was asked for the missing message in the current round of pulls, or is
    /// still answering an earlier pull.
    pub(crate) fn has_asked(&self, link: LinkId) -> bool {
        self.asked == Some(link) || self.tried.contains(&link)
    }

    /// Returns the neighbors that were asked for the missing message in the current round of pulls.
    pub(crate) fn tried(&self) -> impl Iterator<Item = LinkId> {
        self.tried.iter().copied()
    }

    pub(crate) fn was_tried(&self, link: LinkId) -> bool {
        self.tried.contains(&link)
    }

    pub(crate) fn is_advertised_by(&self, link: LinkId) -> bool {
        self.advertised_by.contains(&link)
    }

    pub(crate) fn is_refused_by(&self, link: LinkId) -> bool {
        self.refused.contains_key(&link)
    }

    pub(crate) fn has_refusals(&self) -> bool {
        !self.refused.is_empty()
    }

    pub(crate) const fn missing(&self) -> Sequence {
        self.missing
    }

    pub(crate) const fn since(&self) -> Time {
        self.since
    }

    pub(crate) const fn paused(&self) -> Duration {
        self.paused
    }

    pub(crate) const fn asked(&self) -> Option<LinkId> {
        self.asked
    }

    pub(crate) const fn asked_at(&self) -> Time {
        self.asked_at
    }

    pub(crate) const fn asked_to(&self) -> Sequence {
        self.asked_to
    }

    pub(crate) const fn timeline_requested(&self) -> Option<(LinkId, Time)> {
        self.timeline_requested
    }
}
