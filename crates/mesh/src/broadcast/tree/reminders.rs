//! Detection of a dead link in a fully connected mesh, where the publisher sends each batch to every member itself.
//!
//! If the receivers announced each batch to one another, as on other trees, that would double the traffic of small
//! messages. But the publisher knows from its acknowledgements who lacks a batch. It then *reminds* two neighbors that
//! have it, and only those announce it (docs/protocol.md section 4.4 rule 11).

use std::time::Duration;

use peerchannel_wire::{ControlFrame, Features, Flood, Route, StreamRange, Tree};

use super::Plumtree;
use super::lazy_push::{Announcements, LAZY_FANOUT};
use crate::broadcast::env::Env;
use crate::broadcast::stream::StreamTable;
use crate::context::Timer;
use crate::input::LinkId;
use crate::links::Link;
use crate::time::Time;

/// Time that an acknowledgement may take, in addition to the longest round trip. A batch is checked after one or two
/// such periods, and so as early as it would be announced on another tree.
const ACK_TIMEOUT: Duration = Duration::from_millis(50);

/// This node's direct batches whose acknowledgements have not been checked yet.
#[derive(Debug, Default)]
pub(super) struct Unchecked {
    /// The batches for the next check, and those that were sent too late for it.
    due: Announcements,
    later: Announcements,
}

impl Plumtree {
    /// Returns whether a batch's publisher sends it to every member itself, and reminds others if one lacks it.
    pub(super) fn is_direct(&self, env: &Env<'_>, now: Time, flood: &Flood) -> bool {
        let origin = flood.stream.origin;
        let state = self.trees.get(&Tree::Own(origin));
        let is_probed = state.is_some_and(|state| state.round > 0 && !state.is_overdue(now));
        // Releases without the feature send no reminders.
        let reminds = origin == env.cx.me.node
            || env.links.up_to(origin).is_some_and(|link| link.features.contains(Features::SELECTION));
        flood.route == Route::OwnTree && flood.hops <= 1 && !is_probed && reminds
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
    pub(crate) fn send_reminders(&mut self, env: &mut Env<'_>, streams: &StreamTable, now: Time) {
        let later = std::mem::take(&mut self.unchecked.later);
        let due = std::mem::replace(&mut self.unchecked.due, later);
        if self.unchecked.due.len() > 0 {
            schedule_check(env, now);
        }
        let has = |link: &Link, range: &StreamRange| {
            streams.local().acked_by(link.id, &range.stream().channel) >= range.last()
        };
        // A member may have lost its link since.
        let is_complete = env.membership.are_all_neighbors(env.links);
        let is_missed = |range: &StreamRange| {
            !is_complete || env.links.flooding().any(|link| link.follows(range.stream()) && !has(link, range))
        };
        let missed: Vec<_> =
            due.into_ranges().filter(|range| env.cx.is_own(range.stream()) && is_missed(range)).collect();
        let held_by = |link: &Link| missed.iter().filter(|range| has(link, range)).cloned().collect();
        let reminders: Vec<(LinkId, Vec<StreamRange>)> = env
            .links
            .flooding()
            .filter(|link| link.has_all_channels() && link.features.contains(Features::SELECTION))
            .map(|link| (link.id, held_by(link)))
            .filter(|(_, ranges): &(_, Vec<_>)| !ranges.is_empty())
            .collect();
        for (id, ranges) in env.cx.rng.sample(reminders, LAZY_FANOUT) {
            env.cx.send_control(id, ControlFrame::Announce(ranges));
        }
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
        let Some(publisher) = env.links.get(from).map(|link| link.peer) else { return };
        if !self.forwards() {
            return;
        }
        for range in ranges.iter().filter(|range| range.stream().origin == publisher) {
            let Some(inbound) = streams.get(range.stream()) else { continue };
            if inbound.contiguous() < range.last() {
                continue;
            }
            for id in env.links.flooding_ids() {
                if id != from && !inbound.sources().has(id, range.last()) {
                    self.queue_ihave(env, now, id, std::slice::from_ref(range));
                }
            }
        }
    }
}

fn schedule_check(env: &mut Env<'_>, now: Time) {
    let slowest = env.links.flooding().map(|link| link.rtt).max().unwrap_or_default();
    env.cx.timers.set(Timer::Reminders, now + ACK_TIMEOUT + slowest);
}
