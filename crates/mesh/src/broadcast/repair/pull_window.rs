//! Limits the streams for which one neighbor is asked at a time.
//!
//! A node that was cut off may miss messages of thousands of streams. A neighbor remembers only
//! [`SERVING_MAX`] ranges, and repeated pulls for all of them would fill a slow link with copies. So the
//! other streams wait, and their repair limit begins with their first pull. A pull is not repeated while
//! the neighbor is working through earlier ones.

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

/// A neighbor that completes no stream for this long is not working through a queue (a guess).
const STALLED: Duration = Duration::from_secs(2);

/// No pull is taken to be queued for longer, so a neighbor cannot hold one stream back by serving others.
const QUEUED_MAX: Duration = Duration::from_secs(10);

/// Least time between two searches of a window for free places.
const SWEEP_PAUSE: Duration = Duration::from_millis(5);

/// Waiting streams try again this far apart: at most 10,000 pulls a second.
const TURN: Duration = Duration::from_micros(100);

/// From this many streams on, a node is catching up (a guess).
const CATCHING_UP: usize = SERVING_MAX * 3 / 4;

/// The streams for which a neighbor was asked.
#[derive(Debug, Default)]
pub(crate) struct PullWindow {
    /// With the time of the first pull. At most [`SERVING_MAX`].
    open: BTreeMap<StreamId, Time>,
    /// When a stream was last completed, or the first was pulled.
    progress: Time,
    /// The time of the latest pull that was completed.
    answered: Time,
    swept: Time,
    /// When the last waiting stream tries again.
    next_turn: Time,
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

    /// Whether streams wait for a place.
    fn has_waiting(&self, now: Time) -> bool {
        now < self.next_turn
    }

    /// Whether the answer to a pull of that time is probably still in the neighbor's queue.
    fn is_queued(&self, now: Time, pulled: Time) -> bool {
        pulled >= self.answered && now.since(self.progress) < STALLED && now.since(pulled) < QUEUED_MAX
    }

    /// Frees the places of streams that are complete, and of those that the neighbor does not serve.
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
    /// Whether the next pull of a stream has to wait. If so, a timer tries again.
    pub(super) fn waits_to_pull(
        &mut self,
        env: &mut Env<'_>,
        streams: &mut StreamTable,
        now: Time,
        stream: &StreamId,
    ) -> bool {
        let Some(inbound) = streams.get(stream) else { return false };
        let Some(repair) = inbound.repair() else { return false };
        let able = inbound.sources().iter().filter(|(_, has)| *has >= repair.missing());
        let able = able.filter_map(|(id, _)| env.links.get(id)).filter(|link| link.carries_floods());
        let (mut full, mut free): (Option<LinkId>, bool) = (None, false);
        for link in able {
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
        window.next_turn = (window.next_turn + TURN).clamp(now + REPAIR_MIN, now + RETRY);
        env.cx.timers.set(Timer::Repair(stream.clone()), window.next_turn);
        if let Some(repair) = streams.get_mut(stream).and_then(|inbound| inbound.repair_mut()) {
            repair.restart_deadline(now);
        }
        true
    }

    /// Whether this node has more to pull than it can ask for, and a neighbor is busy with that. A
    /// comparison with it would only list those streams again.
    pub(super) fn is_catching_up_from(&self, now: Time, id: LinkId) -> bool {
        let window = &self.peers.by_id(id).pulls;
        let is_busy = window.is_catching_up() && now.since(window.progress) < STALLED;
        is_busy && self.peers.values().any(|neighbor| neighbor.pulls.has_waiting(now))
    }
}
