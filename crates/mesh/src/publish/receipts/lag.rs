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

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::ControlFrame;
use peerchannel_wire::limits::BATCH_BYTES_MAX;

use super::aggregation::{CALLS_MAX, Call};
use super::queries::call_interval;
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
    /// The roll calls that ended without the neighbor's answer, oldest first. Each entry holds a call's nonce
    /// and its [`Call::kept`].
    excused: VecDeque<(u64, u64)>,
}

impl Lag {
    pub(in crate::publish) fn is_lagging(&self) -> bool {
        self.silent || !self.excused.is_empty()
    }

    /// Returns how many bytes of messages the neighbor may be missing. These are the bytes that were added to
    /// retention after the neighbor's oldest unanswered roll call began. `kept` is the total of bytes ever
    /// added to retention, at the moment of interest.
    fn bytes_at(&self, kept: u64) -> u64 {
        self.excused.front().map_or(0, |(_, oldest)| kept.saturating_sub(*oldest))
    }

    /// Records the neighbor's final answer to a roll call. The neighbor stops counting as lagging if at most
    /// `tolerated` bytes were added to retention between its oldest and its newest unanswered call.
    pub(super) fn note_answer(&mut self, nonce: u64, tolerated: u64) {
        self.silent = false;
        self.excused.retain(|(excused, _)| *excused != nonce);
        if self.excused.back().is_none_or(|(_, newest)| self.bytes_at(*newest) <= tolerated) {
            self.excused = VecDeque::new();
        }
    }
}

impl Publisher {
    /// Pings each silent neighbor that has an unanswered roll call. If the ping times out, marks the neighbor
    /// as lagging, so that roll calls can end without it.
    pub(crate) fn check_lag(&mut self, env: &mut Env<'_>, now: Time) {
        let owes = |link: &Link| {
            self.roll_calls.iter().any(|call| !call.count && call.pending_links().any(|id| id == link.id))
        };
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
            lag.silent = silent;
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

    /// Records, for each lagging neighbor, that a roll call is ending without its answer.
    pub(super) fn note_excused(&mut self, env: &Env<'_>, call: &Call) {
        for link in call.pending_links().filter_map(|id| env.links.get(id)).filter(|_| !call.count) {
            let lag = &mut self.peers.of_mut(link).lag;
            if lag.is_lagging() && lag.excused.len() < CALLS_MAX {
                lag.excused.push_back((call.nonce, call.kept));
            }
        }
    }
}
