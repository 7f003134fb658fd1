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
use crate::links::{Link, Links, Missed};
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
        if is_answered_in_full(env, now, link) {
            self.peers.of_mut(link).timelines.end_with_baseline();
        }
        self.send_timelines(env, streams, now, id, ids);
    }

    /// Returns the neighbor to ask about the time before this node's join, and the start of that time, if a neighbor
    /// that has just returned was absent then.
    pub(crate) fn neighbor_to_ask(&self, links: &Links, now: Time) -> Option<(LinkId, Moment)> {
        let absences = links.flooding().filter_map(|link| link.status.recent_absence(now));
        let since = absences.min().filter(|since| *since < self.absence.joined())?;
        let was_present = |link: &&Link| {
            link.status.is_custodian()
                && link.has_all_channels()
                && link.status.recent_absence(now).is_none_or(|absent| absent > since)
        };
        let candidates = links.flooding().filter(was_present);
        let (_, oldest) = candidates.filter_map(|link| Some((link.status.joined()?, link.id))).min()?;
        let is_asked = links.get(oldest)?.status.has_claimed(since);
        (!is_asked).then_some((oldest, since))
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

/// Returns whether the missed timelines complete the answer to an absence that a neighbor has claimed. The neighbor
/// repeats its claim on its next link unless their end is marked.
fn is_answered_in_full(env: &Env<'_>, now: Time, link: &Link) -> bool {
    // A joining neighbor would take the mark for the end of its baseline.
    let is_returning = link.status.recent_absence(now).is_some() && !link.status.is_joining();
    // Nothing is said yet of a publisher that has just been expelled.
    let is_settled = !env.membership.certificates().awaits_return(now);
    is_returning && is_settled && link.features.contains(Features::CLIENTS)
}
