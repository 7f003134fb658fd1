//! Flow control for pulls: a limit on the number of streams that this node pulls from one neighbor at a time.
//!
//! A node that was partitioned may lack messages of thousands of streams, but a neighbor queues only
//! [`SERVING_MAX`] pulled ranges. If the node kept repeating its pulls for every stream, duplicates would
//! fill a slow link.
//!
//! So the node pulls at most `SERVING_MAX` streams from one neighbor, and the other streams wait their turn.
//! Waiting cannot cause a gap, because a stream's repair timeout (`Config::repair_limit`) starts only with
//! its first pull. The node also does not repeat a pull while the neighbor is still answering earlier pulls.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::StreamId;

use super::LossRecovery;
use super::detect::REPAIR_MIN;
use super::pull::RETRY;
use super::serve::SERVING_MAX;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{PULL_TIMEOUT_MIN, SERVE_TIMEOUT, StreamTable};
use crate::context::Timer;
use crate::input::LinkId;
use crate::time::Time;

/// Maximum time that a neighbor may go without completely answering any of this node's pulls (a guess). After
/// that, the neighbor counts as stalled rather than busy.
const STALLED: Duration = Duration::from_secs(2);

/// Maximum time for which this node assumes that its pull is still in a busy neighbor's queue. Without this
/// limit, a neighbor could stall one stream indefinitely by serving others.
const QUEUED_MAX: Duration = Duration::from_secs(10);

/// Minimum interval at which this node scans its outstanding pulls to one neighbor, to remove those that have
/// been answered.
const SWEEP_PAUSE: Duration = Duration::from_millis(5);

/// Time by which the retries of different streams are staggered while the streams wait for their turn to pull
/// from a busy neighbor. The spacing limits the retries to 10,000 a second.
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
    /// The latest retry time given to a stream that waits for a free pull slot. The next stream to wait is
    /// scheduled after it.
    next_retry: Time,
    /// When the neighbor may next be used to repair a hole that is offered to the swarm.
    next_doubt: Time,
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

    /// Returns whether the neighbor may be used for an offered hole now. If so, it is not for a while.
    pub(super) fn take_doubt_turn(&mut self, now: Time) -> bool {
        let is_due = now >= self.next_doubt;
        if is_due {
            self.next_doubt = now + SERVE_TIMEOUT;
        }
        is_due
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

    /// Removes the outstanding pulls that are no longer needed, so that waiting streams can be pulled. A pull
    /// is removed if its stream is now complete, or if the neighbor has left it unanswered for too long.
    fn sweep(&mut self, now: Time, streams: &StreamTable) {
        if now.since(self.swept) < SWEEP_PAUSE {
            return;
        }
        self.swept = now;
        let mut open = std::mem::take(&mut self.open);
        open.retain(|stream, pulled| {
            // A stream that waits for an earlier run holds back what has arrived.
            let is_missed = streams.get(stream).is_some_and(|inbound| {
                inbound.repair().is_some() && !inbound.has_all(inbound.contiguous(), inbound.known_through())
            });
            if !is_missed {
                (self.progress, self.answered) = (now, self.answered.max(*pulled));
            }
            is_missed && (now.since(*pulled) < STALLED || self.is_queued(now, *pulled))
        });
        self.open = open;
    }
}

impl LossRecovery {
    /// Returns whether this node must wait before it pulls a stream's missing messages, and sets the repair
    /// timer if so.
    ///
    /// The stream's first pull waits if this node has too many pulls outstanding at every neighbor that has
    /// the messages. A repeated pull waits if the previous pull is probably still queued at the neighbor.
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

    /// Returns whether this node has so many pulls outstanding at a neighbor that further streams are waiting
    /// to be pulled. A digest exchange with that neighbor is then pointless, since it would only reveal the
    /// same missing messages again.
    pub(super) fn is_catching_up_from(&self, now: Time, id: LinkId) -> bool {
        let window = &self.peers.by_id(id).pulls;
        let is_busy = window.is_catching_up() && now.since(window.progress) < STALLED;
        is_busy && self.peers.values().any(|neighbor| neighbor.pulls.has_waiting(now))
    }
}
