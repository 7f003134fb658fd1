//! Telling a neighbor of the messages that it has missed while it was unreachable.
//!
//! A node knows only the streams since its own join. If the neighbor's absence began earlier, the node claims that
//! absence towards an older neighbor, and relays the timelines that it gets (docs/protocol.md section 4.16).

use peerchannel_wire::StreamId;

use super::JoinBaseline;
use super::timelines::is_in_baseline;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{Inbound, StreamTable, has_ended, is_verifiable};
use crate::context::Moment;
use crate::input::LinkId;
use crate::links::{Link, Links, Missed};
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
