//! Detection of a dead link in a fully connected mesh, where the publisher sends each batch to every member itself.
//!
//! If the receivers announced each batch to one another, as on other trees, that would double the traffic of small
//! messages. But the publisher knows from its acknowledgements who lacks a batch. It then *reminds* two neighbors that
//! have it, and only those announce it (docs/protocol.md section 4.4 rule 11).

use std::time::Duration;

use peerchannel_wire::{ControlFrame, Features, Flood, NodeId, Route, StreamRange, Tree};

use super::Plumtree;
use super::lazy_push::{Announcements, LAZY_FANOUT};
use crate::broadcast::env::Env;
use crate::broadcast::stream::StreamTable;
use crate::context::Timer;
use crate::input::LinkId;
use crate::links::Link;
use crate::time::Time;

/// Time that an acknowledgement may take, in addition to the longest round trip. A batch is checked after one or two
/// such periods.
const ACK_TIMEOUT: Duration = Duration::from_millis(50);

/// Maximum round trip that lengthens the period, so that one distant neighbor does not delay the repairs of the others.
const RTT_MAX: Duration = Duration::from_millis(50);

/// Maximum number of checks of batches that no neighbor has acknowledged. By then, digests have compared them.
const CHECKS_MAX: u8 = 64;

/// Maximum number of reminders per second that this node follows for one publisher. It is above the rate of checks.
const REMINDERS_PER_SECOND: usize = 24;

/// This node's direct batches whose acknowledgements have not been checked yet.
#[derive(Debug, Default)]
pub(super) struct Unchecked {
    /// The batches for the next check, and those that were sent too late for it.
    due: Announcements,
    later: Announcements,
    /// Number of checks that `due` has had.
    checks: u8,
}

impl Plumtree {
    /// Returns whether a batch's publisher sends it to every member itself, and reminds others if one lacks it.
    pub(super) fn is_direct(&self, env: &Env<'_>, now: Time, flood: &Flood) -> bool {
        let origin = flood.stream.origin;
        // Releases without the feature send no reminders.
        let reminds = origin == env.cx.me.node
            || env.links.up_to(origin).is_some_and(|link| link.features.contains(Features::SELECTION));
        flood.route == Route::OwnTree && flood.hops <= 1 && !self.is_probed(now, origin) && reminds
    }

    /// Schedules the check that all neighbors have acknowledged a batch of this node.
    pub(super) fn expect_acks(&mut self, env: &mut Env<'_>, now: Time, flood: &Flood) {
        let batches = if env.cx.timers.is_set(&Timer::Reminders) {
            &mut self.unchecked.later
        } else {
            schedule_check(env, now);
            &mut self.unchecked.due
        };
        batches.add(&flood.stream, flood.batch.first(), flood.batch.last());
    }

    /// Sends reminders for the batches that a member has not acknowledged in time.
    pub(crate) fn check_acks(&mut self, env: &mut Env<'_>, streams: &StreamTable, now: Time) {
        let unchecked = &mut self.unchecked;
        unchecked.due = send_reminders(env, streams, std::mem::take(&mut unchecked.due));
        unchecked.checks += 1;
        if unchecked.due.len() == 0 || unchecked.checks == CHECKS_MAX {
            unchecked.due = std::mem::take(&mut unchecked.later);
            unchecked.checks = 0;
        }
        if unchecked.due.len() > 0 {
            schedule_check(env, now);
        }
    }

    /// Sends reminders for all batches that a member has not acknowledged yet, because this node is about to disconnect.
    pub(crate) fn flush_reminders(&mut self, env: &mut Env<'_>, streams: &StreamTable) {
        let Unchecked { due, later, .. } = std::mem::take(&mut self.unchecked);
        send_reminders(env, streams, due);
        send_reminders(env, streams, later);
    }

    /// Announces to the other neighbors the messages of which their publisher has reminded this node.
    pub(crate) fn on_reminder(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        from: LinkId,
        ranges: &[StreamRange],
    ) {
        let Some(link) = env.links.get(from) else { return };
        if !self.forwards() || self.is_probed(now, link.peer) {
            return;
        }
        let is_here = |range: &&StreamRange| {
            range.stream().origin == link.peer
                && streams.get(range.stream()).is_some_and(|inbound| inbound.contiguous() >= range.last())
        };
        let ranges: Vec<StreamRange> = ranges.iter().filter(is_here).cloned().collect();
        if ranges.is_empty() {
            return;
        }
        if !self.peers.of_mut(link).reminders.take(now, REMINDERS_PER_SECOND, Duration::from_secs(1)) {
            return env.cx.overloaded("reminders of a neighbor");
        }
        for id in env.links.flooding_ids().into_iter().filter(|id| *id != from) {
            self.queue_ihave(env, now, id, &ranges);
        }
    }

    fn is_probed(&self, now: Time, origin: NodeId) -> bool {
        self.trees.get(&Tree::Own(origin)).is_some_and(|state| state.round > 0 && !state.is_overdue(now))
    }
}

/// Reminds two neighbors of those `batches` that they have and another member may lack. Returns the missed batches that
/// no such neighbor has yet.
fn send_reminders(env: &mut Env<'_>, streams: &StreamTable, batches: Announcements) -> Announcements {
    let has = |link: &Link, range: &StreamRange| {
        streams.local().acked_by(link.id, &range.stream().channel) >= range.last()
    };
    // A member may have lost its link since.
    let is_complete = env.membership.are_all_neighbors(env.links);
    let is_missed = |range: &StreamRange| {
        !is_complete || env.links.flooding().any(|link| link.follows(range.stream()) && !has(link, range))
    };
    let missed: Vec<_> =
        batches.into_ranges().filter(|range| env.cx.is_own(range.stream()) && is_missed(range)).collect();
    let able = || {
        env.links
            .flooding()
            .filter(|link| link.has_all_channels() && link.features.contains(Features::SELECTION))
    };
    let mut reminders: Vec<(LinkId, Vec<StreamRange>)> = able()
        .map(|link| (link.id, missed.iter().filter(|range| has(link, range)).cloned().collect()))
        .collect();
    let mut unheld = Announcements::default();
    if !reminders.is_empty() {
        for range in missed.iter().filter(|range| !able().any(|link| has(link, range))) {
            unheld.add(range.stream(), range.first(), range.last());
        }
    }
    reminders.retain(|(_, ranges)| !ranges.is_empty());
    for (id, ranges) in env.cx.rng.sample(reminders, LAZY_FANOUT) {
        env.cx.send_control(id, ControlFrame::Announce(ranges));
    }
    unheld
}

fn schedule_check(env: &mut Env<'_>, now: Time) {
    let slowest = env.links.flooding().map(|link| link.rtt).max().unwrap_or_default();
    env.cx.timers.set(Timer::Reminders, now + ACK_TIMEOUT + slowest.min(RTT_MAX));
}
