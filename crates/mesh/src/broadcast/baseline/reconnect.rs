//! Classification of new neighbors as joining or returning, and reporting of messages that were lost during
//! an absence or a partition.

use std::time::Duration;

use peerchannel_wire::{Extension, Member, MemberStatus, NodeId, Position};

use super::JoinBaseline;
use super::absence::LINK_TIMEOUT;
use crate::broadcast::env::Env;
use crate::broadcast::stream::StreamTable;
use crate::context::Moment;
use crate::incomplete::IncompleteReason;
use crate::input::LinkId;
use crate::links::{Arrival, NeighborStatus, Separation};
use crate::membership::Membership;
use crate::time::Time;

/// Time after a member returns from an absence during which its new neighbors assume that it may have missed
/// messages. The assumption is made by every neighbor that the member gains in this time, not only by the
/// first.
const RETURN_WINDOW: Duration = Duration::from_secs(60);

impl JoinBaseline {
    /// Infers whether a new neighbor is joining the mesh, is returning after an absence, or was online all
    /// along. This node uses the inferred status until the neighbor reports its own.
    ///
    /// `apart` is set if the neighbor is known to be returning from an absence or a partition. Call this
    /// method before merging the neighbor's record into the member table.
    pub(crate) fn status_on_arrival(
        &mut self,
        membership: &Membership,
        now: Time,
        peer: NodeId,
        joining: bool,
        apart: bool,
    ) -> NeighborStatus {
        let unseen = membership
            .members()
            .get(peer)
            .map_or(membership.members().is_complete(), |member| member.status == MemberStatus::Failed);
        let failed_since = if joining { None } else { self.absence.end_partition(peer, unseen) };
        // After its own absence, this node may hold messages that no other node has.
        let arrival = if joining {
            Arrival::Joining
        } else if unseen && failed_since.is_none() {
            Arrival::Unknown
        } else if apart || self.absence.absent_since(now).is_some() {
            Arrival::Returning
        } else {
            Arrival::Connected
        };
        let partition = failed_since.map(|since| Separation { since, until: None });
        NeighborStatus::new(arrival, self.absence.separation(now).into_iter().chain(partition).collect())
    }

    /// Reports to the application that this node may have lost messages while it was unreachable. The
    /// messages are at least `age` old, and the other nodes have already expired them.
    ///
    /// If a partition was the cause, this node's longer-standing neighbors were on the same side of it and
    /// missed the same messages. This node then notifies them too.
    pub(crate) fn report_absence(
        &mut self,
        env: &mut Env<'_>,
        streams: &mut StreamTable,
        now: Time,
        age: Duration,
    ) {
        if !self.absence.admit_report(now) {
            return;
        }
        if Moment::at(now).minus(age) >= self.absence.joined() {
            streams.report_incomplete(env.cx, now, None, IncompleteReason::LongAbsence);
        }
        // If this node's own absence explains the loss, its neighbors are not affected.
        if self.absence.absent_since(now).is_some_and(|since| since <= Moment::at(now).minus(age)) {
            return;
        }
        let same_side = env.links.flooding().filter(|link| now.since(link.since) >= LINK_TIMEOUT);
        for id in same_side.map(|link| link.id).collect::<Vec<_>>() {
            env.links.send_extension(env.cx, id, &Extension::PartitionLoss(age));
        }
    }

    /// Like [`report_absence`](Self::report_absence), for a revoked stream up to `end`. The report names its channel,
    /// which the notice of a partition cannot.
    pub(super) fn report_revoked(
        &mut self,
        env: &mut Env<'_>,
        streams: &mut StreamTable,
        now: Time,
        end: &Position,
        age: Duration,
    ) {
        if self.absence.admit_revoked(end) {
            streams.report_incomplete(env.cx, now, Some(&end.stream.channel), IncompleteReason::LongAbsence);
        }
        if !self.absence.includes(Moment::at(now).minus(age)) {
            self.report_absence(env, streams, now, age);
        }
    }
}

/// Returns whether a new neighbor may have missed messages, either during an absence or after joining in
/// another partition. Call this function before merging the neighbor's new record into the member table.
pub(crate) fn is_returning(env: &Env<'_>, now: Time, id: LinkId, peer: NodeId, joining: bool) -> bool {
    if joining {
        return false;
    }
    let heals = env.links.get(id).is_some_and(|link| link.heals_until.is_some());
    let was_gone = |member: &Member| member.status != MemberStatus::Alive || member.record.facts().suspended;
    match env.membership.members().get(peer) {
        _ if heals => true,
        Some(member) if was_gone(member) => true,
        Some(_) => env.membership.members().since(peer).is_some_and(|at| now.since(at) < RETURN_WINDOW),
        // Most members are missing from a sampled table.
        None => env.membership.members().is_complete(),
    }
}
