//! Detection of neighbors that have stopped responding to roll calls. Publishers do not wait for such a
//! *lagging* neighbor, as long as retention holds the messages that it misses.
//! ```text
//!             owes a roll call,        no frame within         a frame, and back within
//!             and is quiet             the timeout             half a publish window
//!  Current ──────────────► Pinged ───────────────► Lagging ──────────────────────► Current
//! ```
//! A neighbor that is merely slow answers the ping, and still applies backpressure to the publisher. This
//! node ends roll calls without a lagging neighbor's answer. It waits for the neighbor again once retention
//! is about to evict messages that the neighbor lacks (docs/protocol.md section 4.6).
//!
//! A neighbor on a saturated line misses pings too. So only one silence is excused, of a neighbor that kept up until
//! then, and afterwards the neighbor may catch up but not fall further behind.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerchannel_wire::limits::BATCH_BYTES_MAX;
use peerchannel_wire::{ControlFrame, Receipt, Sequence, StreamId};

use super::aggregation::{CALLS_MAX, Call};
use super::flow::call_interval;
use crate::context::Timer;
use crate::input::LinkId;
use crate::links::Link;
use crate::publish::outgoing::window_cost;
use crate::publish::{Env, Publisher};
use crate::time::Time;

/// Interval between checks for neighbors with an unanswered roll call. Such a neighbor is pinged if it has
/// sent nothing for this long.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Minimum interval between pings on a link.
const PING_INTERVAL: Duration = Duration::from_millis(250);

/// Minimum ping timeout (a guess). The timeout is four round-trip times if that is longer.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Time within which a neighbor that keeps up answers a roll call. Congestion control uses the same.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// Divisor that gives the part of retention reserved for messages that were accepted but not sent yet. This
/// node subtracts the reserve when it checks whether retention can hold the messages that an unresponsive
/// neighbor lacks.
const RESERVE_DIVISOR: u64 = 32;

/// Minimum bytes of retention reserved for unsent messages. This covers one batch being signed and one being
/// filled.
const RESERVE_MIN: u64 = 2 * BATCH_BYTES_MAX as u64;

/// How far one neighbor is behind in answering roll calls (requests for aggregated acknowledgements).
#[derive(Debug, Default)]
pub(crate) struct Lag {
    pinged: Option<Time>,
    silent: bool,
    /// Whether a call has been excused since the neighbor was last within half a publish window.
    is_behind: bool,
    /// The bytes that the neighbor lacked at the end of its silence.
    allowance: u64,
    /// The roll calls that ended without the neighbor's answer, oldest first.
    excused: VecDeque<Excused>,
    /// The first message that those calls cover, in each stream that was in retention then.
    lacking: BTreeMap<StreamId, Sequence>,
}

#[derive(Debug)]
struct Excused {
    nonce: u64,
    /// The call's [`Call::kept`].
    kept: u64,
    /// The same count before the first message that the neighbor lacks, if it has reported its position.
    kept_at_position: Option<u64>,
}

impl Lag {
    pub(in crate::publish) fn is_lagging(&self) -> bool {
        self.silent || self.is_behind
    }

    /// Returns whether the silence continues. Calls may be excused so soon that no check sees its end.
    fn is_still_silent(&self, link: &Link) -> bool {
        self.silent && self.pinged.is_some_and(|pinged| link.heard < pinged)
    }

    /// Returns how many bytes of messages the neighbor may be missing. These are the bytes that were added to
    /// retention after the neighbor's oldest unanswered roll call began, or after its position. `kept` is the total of
    /// bytes ever added to retention, at the moment of interest.
    fn bytes_at(&self, kept: u64) -> u64 {
        let Some(oldest) = self.excused.front() else { return 0 };
        // The position says nothing about the members behind the neighbor.
        let since = oldest.kept.min(oldest.kept_at_position.unwrap_or(oldest.kept));
        kept.saturating_sub(since)
    }

    /// Records the neighbor's final answer to a roll call. The neighbor stops counting as lagging if at most
    /// `tolerated` bytes were added to retention between its oldest and its newest unanswered call.
    ///
    /// Those calls still count if it lags again. A slow neighbor could otherwise fall behind without limit, half a
    /// window at a time.
    fn note_answer(&mut self, nonce: u64, tolerated: u64) {
        self.silent = false;
        self.excused.retain(|excused| excused.nonce != nonce);
        if self.excused.is_empty() {
            self.lacking.clear();
        }
        if self.excused.back().is_none_or(|newest| self.bytes_at(newest.kept) <= tolerated) {
            self.is_behind = false;
        }
    }
}

impl Publisher {
    /// Updates how far a neighbor lags from one of its receipts.
    pub(super) fn note_lag(&mut self, env: &mut Env<'_>, now: Time, link: &Link, receipt: &Receipt) {
        let lag = &mut self.peers.of_mut(link).lag;
        if receipt.complete {
            if lag.is_lagging() {
                // Retention may cover more calls now.
                env.cx.timers.set_by(Timer::Lag, now);
            }
            lag.note_answer(receipt.nonce, env.cx.config.publish_window_bytes as u64 / 2);
        } else if let Some(excused) = lag.excused.iter_mut().find(|excused| excused.nonce == receipt.nonce)
            && let Some(stream) = self.roll_calls.stream_of_ended(receipt.nonce)
            && let Some(kept) = env.store.kept_before(stream, receipt.position.next())
        {
            // The neighbor may have fallen behind while it was another node's child.
            excused.kept_at_position = Some(kept);
            env.cx.timers.set_by(Timer::Lag, now);
        }
    }

    /// Pings each silent neighbor that has an unanswered roll call. If the ping times out, marks the neighbor
    /// as lagging, so that roll calls can end without it.
    pub(crate) fn check_lag(&mut self, env: &mut Env<'_>, now: Time) {
        let oldest_owed = |link: &Link| {
            self.roll_calls.iter().find(|call| !call.count && call.pending_links().any(|id| id == link.id))
        };
        let owes = |link: &Link| oldest_owed(link).is_some();
        let (mut watching, mut lagging) = (false, false);
        for link in env.links.flooding().filter(|link| owes(link)) {
            let lag = &mut self.peers.of_mut(link).lag;
            let unanswered = lag.pinged.filter(|pinged| link.heard < *pinged);
            let silent = unanswered.is_some_and(|pinged| {
                let timeout = TIMEOUT_MIN.max(link.rtt * 4) * env.cx.health.factor(now);
                // If no neighbor answers, the cause is this node or its link.
                let answers = |other: &Link| other.heard >= pinged || !owes(other);
                now.since(pinged) >= timeout
                    && now >= env.cx.suspicion_paused_until
                    && env.links.flooding().any(answers)
            });
            let quiet = now.since(link.heard) >= CHECK_EVERY;
            if unanswered.is_none()
                && quiet
                && lag.pinged.is_none_or(|pinged| now.since(pinged) >= PING_INTERVAL)
            {
                lag.pinged = Some(now);
                env.cx.send_control(link.id, ControlFrame::Ping(0));
            }
            let kept_up =
                !lag.is_behind && oldest_owed(link).is_some_and(|call| link.heard < call.since + ANSWER_TIME);
            lag.silent = silent && (lag.silent || kept_up || link.intermittent);
            watching |= !silent;
            lagging |= lag.is_lagging();
        }
        if lagging {
            self.end_calls_if_done(env, now);
            self.recompute_confirmed(env);
        }
        if watching {
            env.cx.timers.set_by(Timer::Lag, now + CHECK_EVERY);
        }
    }

    /// Returns whether a roll call may end without a lagging neighbor's answer.
    ///
    /// Ending the call lets the publisher send more, which can evict older messages from retention. So the
    /// call may end only if the neighbor's missing messages will still be retained afterwards, or if
    /// the neighbor is intermittent.
    pub(super) fn may_excuse(&self, env: &Env<'_>, id: LinkId, call: &Call) -> bool {
        let lag = &self.peers.by_id(id).lag;
        if lag.is_lagging() && env.links.get(id).is_some_and(|link| link.intermittent) {
            return true;
        }
        if call.count || !lag.is_lagging() || lag.excused.len() >= CALLS_MAX {
            return false;
        }
        let is_silent = env.links.get(id).is_some_and(|link| lag.is_still_silent(link));
        if !is_silent && lag.bytes_at(call.kept) > lag.allowance {
            return false;
        }
        let stream = call.messages.stream();
        let Some(latest) = env.store.peek(stream, call.messages.last()) else { return false };
        let batch = window_cost(&latest.batch);
        // The neighbor also lacks the messages covered by its oldest call.
        let ahead = self.mesh_window_for(env.cx, 1) + call_interval(env.cx) + batch;
        let ahead = ahead * latest.cost() as u64 / batch;
        let room = env.store.room_for(stream.origin) as u64;
        let reserve = (room / RESERVE_DIVISOR).max(RESERVE_MIN);
        lag.bytes_at(call.kept) + ahead + reserve <= room
    }

    /// Adds the messages that lagging neighbors may lack to those that retention should keep.
    pub(super) fn add_lacking(&self, env: &Env<'_>, awaited: &mut BTreeMap<StreamId, Sequence>) {
        for link in env.links.flooding().filter(|link| self.peers.of(link).keeps_up && !link.intermittent) {
            for (stream, first) in &self.peers.of(link).lag.lacking {
                let earliest = awaited.entry(stream.clone()).or_insert(*first);
                *earliest = (*first).min(*earliest);
            }
        }
    }

    /// Records, for each lagging neighbor, that a roll call is ending without its answer.
    pub(super) fn note_excused(&mut self, env: &Env<'_>, call: &Call) {
        for link in call.pending_links().filter_map(|id| env.links.get(id)).filter(|_| !call.count) {
            let lag = &mut self.peers.of_mut(link).lag;
            if lag.is_lagging() && lag.excused.len() < CALLS_MAX {
                lag.is_behind = true;
                lag.excused.push_back(Excused { nonce: call.nonce, kept: call.kept, kept_at_position: None });
                for range in
                    call.ranges().filter(|range| env.store.peek(range.stream(), range.last()).is_some())
                {
                    lag.lacking.entry(range.stream().clone()).or_insert(range.first());
                }
                if lag.is_still_silent(link) {
                    lag.allowance = lag.bytes_at(call.kept);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_calls_count_after_a_neighbor_has_stopped_lagging() {
        let mut lag = Lag { is_behind: true, ..Lag::default() };
        for nonce in 1..=3 {
            lag.excused.push_back(Excused { nonce, kept: nonce * 100, kept_at_position: None });
        }
        lag.note_answer(1, 100);
        assert!(!lag.is_lagging());
        assert_eq!(lag.bytes_at(1000), 800);
    }
}
