//! Telling a neighbor of the messages that it has missed while it was unreachable.
//!
//! A node knows only the streams since its own join. If the neighbor's absence began earlier, the node claims that
//! absence towards an older neighbor, and relays the timelines that it gets (docs/protocol.md section 4.16).
//!
//! A status ends the answer. A neighbor that has not received it repeats its claim on its next link.

use peerchannel_wire::{Features, StreamId};

use super::JoinBaseline;
use super::timelines::is_in_baseline;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{Inbound, StreamTable, has_ended, is_verifiable};
use crate::context::{Context, Moment};
use crate::input::LinkId;
use crate::links::{Link, Links, Missed};
use crate::membership::Membership;
use crate::time::Time;

/// The progress of this node's answer to the absence that a neighbor has claimed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    #[default]
    NotAsked,
    /// It must be repeated, because nothing could be said of a publisher that had just been expelled.
    Postponed,
    /// Its timelines are queued, or an older neighbor has yet to supply them.
    Pending,
    /// It is complete for an absence since this moment.
    Complete(Moment),
}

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
        if link.status.absence().is_some() && link.features.contains(Features::CLIENTS) {
            let is_settled = !env.membership.certificates().awaits_return(now);
            self.peers.of_mut(link).answer = if is_settled { Answer::Pending } else { Answer::Postponed };
        }
        self.send_timelines(env, streams, now, id, ids);
    }

    /// Advances the answers to absences. Returns the links whose answer is now complete, and needs its status.
    pub(crate) fn complete_answers(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
    ) -> Vec<LinkId> {
        let mut completed = Vec::new();
        if !self.known || env.membership.certificates().awaits_return(now) {
            return completed;
        }
        let links = env.links;
        for link in links.flooding() {
            let (Some(since), Some(missed)) = (link.status.absence(), link.status.missed()) else { continue };
            if self.peers.of(link).answer == Answer::Postponed {
                self.send_missed_timelines(env, streams, now, link.id, missed);
            }
            let neighbor = self.peers.of(link);
            let is_sent = neighbor.answer == Answer::Pending && neighbor.timelines.is_empty();
            if is_sent && !self.awaits_older_neighbor(links, now, link) {
                self.peers.of_mut(link).answer = Answer::Complete(since);
                completed.push(link.id);
            }
        }
        completed
    }

    /// Returns the start of a neighbor's absence, if this node has answered it completely.
    pub(crate) fn answered_since(&self, link: &Link) -> Option<Moment> {
        if let Answer::Complete(since) = self.peers.of(link).answer { Some(since) } else { None }
    }

    /// Returns the newest message that older neighbors have forgotten, if `link` was absent before this node's join.
    pub(crate) fn forgotten_before_join(&self, links: &Links, link: &Link) -> Option<Moment> {
        link.status.claimed_absence().filter(|since| *since < self.absence.joined())?;
        let older = links.flooding().filter(|other| other.id != link.id && self.can_answer(other));
        older.filter_map(|other| other.status.forgotten()).max()
    }

    /// Returns the neighbor to ask about the time before this node's join, and the start of that time, if a neighbor
    /// that has just returned was absent then. After a new claim, it repeats a request that is still unanswered.
    pub(crate) fn neighbor_to_ask(
        &self,
        links: &Links,
        now: Time,
        has_new_claim: bool,
    ) -> Option<(LinkId, Moment)> {
        let absences = links.flooding().filter_map(|link| link.status.recent_absence(now));
        let since = absences.min()?;
        let witness = self.witness(links, now, since)?;
        let is_unanswered = self.can_answer(witness) && !witness.status.has_answered(since);
        let is_due = !witness.status.has_claimed(since) || (has_new_claim && is_unanswered);
        is_due.then_some((witness.id, since))
    }

    /// Returns whether an older neighbor has yet to answer for the part of an absence from before this node's join.
    fn awaits_older_neighbor(&self, links: &Links, now: Time, absent: &Link) -> bool {
        let Some(since) = absent.status.claimed_absence() else { return false };
        let witness = self.witness(links, now, since).filter(|witness| witness.id != absent.id);
        witness.is_some_and(|witness| self.can_answer(witness) && !witness.status.has_answered(since))
    }

    /// Returns the neighbor that knows most about the time from `since` to this node's join, if `since` is earlier.
    fn witness<'a>(&self, links: &'a Links, now: Time, since: Moment) -> Option<&'a Link> {
        if since >= self.absence.joined() {
            return None;
        }
        let was_present = |link: &&Link| {
            link.status.joined().is_some()
                && link.status.is_custodian()
                && link.has_all_channels()
                && link.status.recent_absence(now).is_none_or(|absent| absent > since)
        };
        let candidates = links.flooding().filter(was_present);
        candidates.min_by_key(|link| (!self.can_answer(link), link.status.joined(), link.id))
    }

    /// Returns whether this node may wait for a neighbor's answer. It must be older, so that no two wait for each other.
    fn can_answer(&self, link: &Link) -> bool {
        link.features.contains(Features::CLIENTS) && link.status.joined_before(self.absence.joined())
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
