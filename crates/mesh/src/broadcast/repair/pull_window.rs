//! The limit on the number of streams that this node pulls from one neighbor at a time.
//!
//! A node that was partitioned may miss messages of thousands of streams. A neighbor queues only
//! [`SERVING_MAX`] pulled ranges. If the node kept repeating its pulls for every stream, duplicates would
//! fill a slow link.
//!
//! So the node pulls at most that many streams from a neighbor, and further streams wait for a free slot. The
//! timeout after which a stream reports a gap (`Config::repair_limit`) starts only with the stream's first
//! pull. A pull is not repeated while the neighbor is still answering earlier pulls.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::StreamId;

use super::LossRecovery;
use super::detect::REPAIR_MIN;
use super::pull::RETRY;
use super::serve::SERVING_MAX;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{PULL_TIMEOUT_MIN, StreamTable};
use crate::context::Timer;
use crate::input::LinkId;
use crate::time::Time;

/// Maximum time that a neighbor may go without completely answering any of this node's pulls (a guess). After
/// that, the neighbor counts as stalled rather than busy.
const STALLED: Duration = Duration::from_secs(2);

/// Maximum time for which this node assumes that its pull is still in a busy neighbor's queue. Without this
/// limit, a neighbor could stall one stream indefinitely by serving others.
const QUEUED_MAX: Duration = Duration::from_secs(10);

/// Minimum interval between two scans of a neighbor's outstanding pulls for completed ones.
const SWEEP_PAUSE: Duration = Duration::from_millis(5);

/// Interval between the retry timers of streams that wait for their turn to pull from a neighbor. It allows
/// at most 10,000 pulls a second.
const RETRY_SPACING: Duration = Duration::from_micros(100);

/// Threshold for the number of outstanding pulls to one neighbor (a guess). At or above it, this node assumes
/// that it is catching up on a backlog and that the neighbor's answers are queued.
const CATCHING_UP: usize = SERVING_MAX * 3 / 4;

/// The streams with an outstanding pull to one neighbor.
#[derive(Debug, Default)]
pub(crate) struct PullWindow {
    /// The streams that are being pulled from the neighbor, each with the time of its first pull. Holds at
    /// most [`SERVING_MAX`] entries.
    open: BTreeMap<StreamId, Time>,
    /// When the neighbor last completed its answer to a pull. Before the first complete answer, this is when
    /// the first pull was sent.
    progress: Time,
    /// The send time of the newest pull that the neighbor has fully answered.
    answered: Time,
    swept: Time,
    /// The latest retry time scheduled for any stream that waits for a free pull slot.
    next_retry: Time,
}

impl PullWindow {
    pub(super) fn has_room(&self) -> bool {
        self.open.len() < SERVING_MAX
    }

    pub(super) fn note_pull(&mut self, now: Time, stream: &StreamId) {
        if self.open.is_empty() {
            self.progress = now;
        }
        if self.has_room() {
            self.open.entry(stream.clone()).or_insert(now);
        }
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.open.len() >= CATCHING_UP
    }

    /// Returns whether any stream is waiting for its turn to pull from this neighbor, because too many pulls
    /// are outstanding.
    fn has_waiting(&self, now: Time) -> bool {
        now < self.next_retry
    }

    /// Returns whether the answer to a pull sent at `pulled` is probably still in the neighbor's queue.
    fn is_queued(&self, now: Time, pulled: Time) -> bool {
        pulled >= self.answered && now.since(self.progress) < STALLED && now.since(pulled) < QUEUED_MAX
    }

    /// Frees the pull slots of streams that no longer miss messages, and of streams whose pull the neighbor
    /// has left unanswered for too long.
    fn sweep(&mut self, now: Time, streams: &StreamTable) {
        if now.since(self.swept) < SWEEP_PAUSE {
            return;
        }
        self.swept = now;
        let mut open = std::mem::take(&mut self.open);
        open.retain(|stream, pulled| {
            let is_missed = streams.get(stream).is_some_and(|inbound| inbound.repair().is_some());
            if !is_missed {
                (self.progress, self.answered) = (now, self.answered.max(*pulled));
            }
            is_missed && (now.since(*pulled) < STALLED || self.is_queued(now, *pulled))
        });
        self.open = open;
    }
}

impl LossRecovery {
    /// Returns whether the next pull of a stream must wait, and sets the repair timer if so.
    ///
    /// A first pull waits while every source has too many outstanding pulls. A repeated pull waits while the
    /// earlier one is probably still in the neighbor's queue.
    pub(super) fn waits_to_pull(
        &mut self,
        env: &mut Env<'_>,
        streams: &mut StreamTable,
        now: Time,
        stream: &StreamId,
    ) -> bool {
        let Some(inbound) = streams.get(stream) else { return false };
        let Some(repair) = inbound.repair() else { return false };
        let sources = inbound.sources().iter().filter(|(_, has)| *has >= repair.missing());
        let sources = sources.filter_map(|(id, _)| env.links.get(id)).filter(|link| link.carries_floods());
        let (mut full, mut free): (Option<LinkId>, bool) = (None, false);
        for link in sources {
            let window = &mut self.peers.of_mut(link).pulls;
            window.sweep(now, streams);
            free |= window.has_room();
            full = full.or(Some(link.id));
        }
        if !repair.is_unasked() {
            let is_queued = repair.asked().filter(|id| !repair.is_refused_by(*id)).is_some_and(|id| {
                let window = &self.peers.by_id(id).pulls;
                let is_long = window.is_catching_up() || window.has_waiting(now);
                is_long && window.open.get(stream).is_some_and(|pulled| window.is_queued(now, *pulled))
            });
            if is_queued {
                env.cx.timers.set(Timer::Repair(stream.clone()), now + PULL_TIMEOUT_MIN);
            }
            return is_queued;
        }
        let Some(link) = full.filter(|_| !free).and_then(|id| env.links.get(id)) else { return false };
        let window = &mut self.peers.of_mut(link).pulls;
        window.next_retry = (window.next_retry + RETRY_SPACING).clamp(now + REPAIR_MIN, now + RETRY);
        env.cx.timers.set(Timer::Repair(stream.clone()), window.next_retry);
        if let Some(repair) = streams.get_mut(stream).and_then(|inbound| inbound.repair_mut()) {
            repair.restart_deadline(now);
        }
        true
    }

    /// Returns whether this neighbor is busy answering many pulls while further streams wait for a pull slot.
    /// A digest exchange with the neighbor is pointless then, since it would only list the same streams
    /// again.
    pub(super) fn is_catching_up_from(&self, now: Time, id: LinkId) -> bool {
        let window = &self.peers.by_id(id).pulls;
        let is_busy = window.is_catching_up() && now.since(window.progress) < STALLED;
        is_busy && self.peers.values().any(|neighbor| neighbor.pulls.has_waiting(now))
    }
}
