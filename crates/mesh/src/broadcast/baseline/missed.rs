//! Telling a neighbor of the messages that it has missed while it was unreachable.
//!
//! A node knows only the streams since its own join. If the neighbor's absence began earlier, the node claims that
//! absence towards an older neighbor, and relays the timelines that it gets (docs/protocol.md section 4.16).

use peerchannel_wire::{Features, StreamId};

use super::JoinBaseline;
use super::timelines::is_in_baseline;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{Inbound, StreamTable, has_ended, is_verifiable};
use crate::context::{Context, Moment};
use crate::input::LinkId;
use crate::links::{Link, Links, Missed, SEPARATIONS_KEPT};
use crate::membership::Membership;
use crate::time::Time;

impl JoinBaseline {
    /// Sends a neighbor the timelines of the streams that it may have missed, except for those that it learns of from
    /// digests or from its baseline.
    pub(crate) fn send_missed_timelines(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        id: LinkId,
        missed: Missed,
    ) {
        let Some(link) = env.links.get(id) else { return };
        let is_missed = |(stream, inbound): &(&StreamId, &Inbound)| {
            let omitted =
                !inbound.is_proven() || inbound.is_over() || has_ended(env.cx, env.membership, stream);
            let sent = link.status.is_joining() && is_in_baseline(env, now, stream, inbound);
            let verifiable = is_verifiable(env.cx, env.membership, stream);
            omitted && !sent && (verifiable || !inbound.is_proven()) && inbound.advanced_since(missed.recent)
        };
        let recent = streams.iter().filter(is_missed).map(|(stream, _)| stream);
        let dormant = missed.dormant.into_iter().flat_map(|since| streams.dormant_since(since));
        let dormant = dormant.filter(|stream| is_verifiable(env.cx, env.membership, stream));
        let ids: Vec<StreamId> = recent.chain(dormant).cloned().collect();
        let neighbor = self.peers.of_mut(link);
        // A neighbor that still waits for its baseline would take the mark for the end of that.
        neighbor.is_owed_mark = neighbor.deferred_baseline.is_none() && expects_mark(env, now, link);
        self.send_timelines(env, streams, now, id, ids);
        self.mark_complete_answers(env, now);
    }

    /// Handles the mark with which a neighbor ends its answer to this node's claim.
    pub(crate) fn on_answer_end(&mut self, env: &mut Env<'_>, now: Time, from: LinkId) {
        let Some(link) = env.links.get(from) else { return };
        self.absence.note_answer(link);
        // Until then, the mark ends a baseline.
        if self.known {
            self.peers.of_mut(link).asked_at = None;
        }
        self.mark_complete_answers(env, now);
    }

    /// Marks the end of each answer to an absence, unless an older neighbor has yet to supply a part of it. A neighbor
    /// that gets no mark repeats its claim on its next link.
    fn mark_complete_answers(&mut self, env: &mut Env<'_>, now: Time) {
        let last_asked = self.peers.values().filter_map(|neighbor| neighbor.asked_at).max();
        let is_waiting = last_asked.is_some_and(|at| now.since(at) < SEPARATIONS_KEPT);
        let joined = self.absence.joined();
        let is_complete =
            |link: &&Link| !is_waiting || link.status.absence().is_none_or(|since| since >= joined);
        let owed = env.links.flooding().filter(|link| self.peers.of(link).is_owed_mark);
        for id in owed.filter(is_complete).map(|link| link.id).collect::<Vec<_>>() {
            let Some(link) = env.links.get(id) else { continue };
            let neighbor = self.peers.of_mut(link);
            neighbor.is_owed_mark = false;
            neighbor.timelines.end_with_baseline();
            self.schedule_timelines(env, now, id);
        }
    }

    /// Chooses the neighbor to ask about the time before this node's join, if a neighbor that has just returned was
    /// absent then. Returns it with the start of that time, which the caller must claim.
    pub(crate) fn ask_older_neighbor(&mut self, links: &Links, now: Time) -> Option<(LinkId, Moment)> {
        let absences = links.flooding().filter_map(|link| link.status.recent_absence(now));
        let since = absences.min().filter(|since| *since < self.absence.joined())?;
        let was_present = |link: &&Link| {
            link.status.is_custodian()
                && link.has_all_channels()
                && link.status.recent_absence(now).is_none_or(|absent| absent > since)
        };
        let candidates = links.flooding().filter(was_present);
        let (_, oldest) = candidates.filter_map(|link| Some((link.status.joined()?, link.id))).min()?;
        let link = links.get(oldest).filter(|link| !link.status.has_claimed(since))?;
        // This node waits only for an older one, so that no two wait for each other.
        if link.features.contains(Features::CLIENTS) && link.status.joined_before(self.absence.joined()) {
            self.peers.of_mut(link).asked_at = Some(now);
        }
        Some((oldest, since))
    }
}

/// Returns when the oldest of the ended streams that this node is still fetching last advanced. Digests omit such
/// streams, so a new neighbor offers them only if this node claims an absence since then.
pub(crate) fn unfetched_since(
    cx: &Context,
    membership: &Membership,
    streams: &StreamTable,
    now: Time,
) -> Option<Moment> {
    let unfetched = streams
        .iter()
        .filter(|(stream, inbound)| inbound.repair().is_some() && has_ended(cx, membership, stream));
    let oldest = unfetched.filter_map(|(_, inbound)| inbound.timeline().newest()).min()?;
    // Each hop deducts from an age for clock drift, so the neighbor dates the stream earlier.
    Some(oldest.minus(Moment::at(now).since(oldest) / 100))
}

/// Returns whether a neighbor has claimed an absence whose answer ends with a mark.
fn expects_mark(env: &Env<'_>, now: Time, link: &Link) -> bool {
    let Some(since) = link.status.recent_absence(now) else { return false };
    // The baseline answers for the time since a neighbor's join. It claims an earlier time for another node.
    let is_in_baseline =
        link.status.is_joining() && link.status.joined().is_none_or(|joined| joined <= since);
    // Nothing is said yet of a publisher that has just been expelled.
    let is_settled = !env.membership.certificates().awaits_return(now);
    !is_in_baseline && is_settled && link.features.contains(Features::CLIENTS)
}
