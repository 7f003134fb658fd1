//! Catch-up after an absence, for streams whose publishers have gone in the meantime.
//!
//! Digests omit ended streams, because nodes expire them at different times. A node that was partitioned,
//! asleep or suspended would never learn of those. This file classifies a new neighbor as joining or
//! returning, and sends a returning one the positions of ended streams, unless it supports timelines. Normal
//! repair then fetches the messages, and the flood carries them to the rest of that partition.

use std::time::Duration;

use peerchannel_wire::{ControlFrame, Features, Member, MemberStatus, NodeId, Sequence, StreamId};

use super::digest::{COMPARED_AFTER_END, by_weight, listed};
use crate::broadcast::stream::expiry::ENDED_STREAM_LIFETIME;
use crate::broadcast::{Broadcast, Env};
use crate::context::Context;
use crate::input::LinkId;
use crate::links::{Arrival, NeighborStatus};
use crate::membership::Membership;
use crate::time::Time;

/// Most streams that a neighbor is told of: those that ended last.
const TOLD_MAX: usize = 1024;

/// How far wall clocks of members may differ: what ended so long before a member joined is told to it,
/// too (a guess, as for baselines).
const CLOCKS_APART: Duration = Duration::from_secs(60);

/// Whoever came back is told by all who become its neighbors for so long, and not by the first alone.
const LATELY: Duration = Duration::from_secs(60);

impl Broadcast {
    /// Whether a node that becomes a neighbor may have missed something since it joined, as far as this
    /// one knows: it was gone, or joined in another part of the mesh. To be asked before its new record
    /// is taken.
    pub(crate) fn was_apart(
        &self,
        env: &Env<'_>,
        now: Time,
        id: LinkId,
        peer: NodeId,
        joining: bool,
    ) -> bool {
        if joining {
            return false;
        }
        let heals = env.links.get(id).is_some_and(|link| link.heals_until.is_some());
        let was_gone =
            |member: &Member| member.status != MemberStatus::Alive || member.record.facts().suspended;
        match env.membership.members().get(peer) {
            _ if heals => true,
            Some(member) if was_gone(member) => true,
            Some(_) => env.membership.members().since(peer).is_some_and(|at| now.since(at) < LATELY),
            // Of a sample most are not known.
            None => env.membership.members().is_complete(),
        }
    }

    /// What is known of a new neighbor before it sends its status. Call before its record is taken.
    pub(crate) fn status_on_arrival(
        &self,
        membership: &Membership,
        now: Time,
        peer: NodeId,
        joining: bool,
        apart: bool,
    ) -> NeighborStatus {
        // After its own absence, this node may hold messages that nobody else has.
        let arrival = match (joining, apart || self.absence.absent_since(now).is_some()) {
            (true, _) => Arrival::Joining,
            (false, true) => Arrival::Returning,
            (false, false) => Arrival::Connected,
        };
        let unseen = membership
            .members()
            .get(peer)
            .map_or(membership.members().is_complete(), |member| member.status == MemberStatus::Failed);
        let partitioned = self.absence.failed_since(peer).filter(|_| unseen && !joining);
        NeighborStatus::new(arrival, self.absence.absent_since(now).into_iter().chain(partitioned).min())
    }

    /// Tells a neighbor without timelines where streams stand that ended while it was gone. Wall clocks
    /// decide which of them ended before it joined.
    pub(crate) fn tell_ended(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if env.links.supports(id, Features::CUSTODY) {
            return;
        }
        let Some(joined) = env.links.get(id).and_then(|link| link.epoch) else { return };
        let is_news = |at: Time| env.cx.wall_ms(at + CLOCKS_APART) >= joined.get();
        // Nobody could verify the others.
        let is_certain = |origin| {
            env.membership.certificates().own().is_none() || env.membership.members().get(origin).is_some()
        };
        let age = COMPARED_AFTER_END..ENDED_STREAM_LIFETIME;
        let mut ended: Vec<(Time, &StreamId, Sequence)> = self
            .streams
            .iter()
            .filter(|(stream, inbound)| {
                let left_out = inbound.over || self.has_ended(env.cx, env.membership, stream);
                age.contains(&now.since(inbound.progress))
                    && left_out
                    && inbound.proven
                    && is_news(inbound.progress)
                    && is_certain(stream.origin)
            })
            .map(|(stream, inbound)| (inbound.progress, stream, inbound.contiguous))
            .filter(|(.., contiguous)| *contiguous > Sequence::ZERO)
            .collect();
        if ended.is_empty() {
            return;
        }
        ended.sort_unstable_by_key(|(progress, ..)| std::cmp::Reverse(*progress));
        ended.truncate(TOLD_MAX);
        let mut positions: Vec<(StreamId, Sequence)> =
            ended.into_iter().map(|(_, stream, at)| (stream.clone(), at)).collect();
        positions.sort_unstable();
        for ranges in by_weight(listed(positions, None, None, false)) {
            env.cx.send_control(id, ControlFrame::Digest(ranges));
        }
    }

    /// Whether a stream that ended, and that this node does not know, may be one that it forgot: what
    /// was delivered then must not be again.
    pub(crate) fn may_be_forgotten(&self, cx: &Context, membership: &Membership, stream: &StreamId) -> bool {
        self.streams.may_be_forgotten(stream) && self.has_ended(cx, membership, stream)
    }
}
