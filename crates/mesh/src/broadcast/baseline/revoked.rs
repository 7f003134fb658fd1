//! Messages that a returning node can no longer get, because their publisher was expelled or has lost the right to its
//! channel. Only that node knows whether it has them already, so its neighbors send it the timelines
//! (docs/protocol.md section 4.16, rule 8).

use peerchannel_wire::StreamId;

use super::JoinBaseline;
use crate::broadcast::env::Env;
use crate::broadcast::stream::StreamTable;
use crate::context::Context;
use crate::input::LinkId;
use crate::links::SEPARATIONS_KEPT;
use crate::membership::{Certification, Membership};
use crate::time::Time;

/// Returns whether this node refuses a stream's messages, and does not expect a new certificate that allows them.
pub(super) fn is_revoked(cx: &Context, membership: &Membership, now: Time, stream: &StreamId) -> bool {
    match membership.certification(cx, stream) {
        Certification::Forbidden => true,
        Certification::Expelled => !membership.certificates().may_return(now, stream.origin),
        Certification::Accepted | Certification::Unknown => false,
    }
}

impl JoinBaseline {
    /// Sends a new neighbor the timelines of the revoked streams that advanced during its absence.
    pub(super) fn send_revoked_timelines(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        id: LinkId,
    ) {
        let Some(link) = env.links.get(id).filter(|link| link.checks_revoked()) else { return };
        let Some(since) = link.status.missed().and_then(|missed| missed.dormant) else { return };
        let recent =
            streams.iter().filter(|(_, inbound)| inbound.advanced_since(since)).map(|(stream, _)| stream);
        let missed = recent.chain(streams.dormant_since(since));
        let ids: Vec<StreamId> =
            missed.filter(|stream| is_revoked(env.cx, env.membership, now, stream)).cloned().collect();
        self.send_timelines(env, streams, now, id, ids);
    }

    /// Sends them again, because a revocation can overtake a neighbor's catch-up.
    pub(crate) fn repeat_revoked_timelines(&mut self, env: &mut Env<'_>, streams: &StreamTable, now: Time) {
        if env.membership.certificates().own().is_none() {
            return;
        }
        let new = env.links.flooding().filter(|link| now.since(link.since) < SEPARATIONS_KEPT);
        for id in new.map(|link| link.id).collect::<Vec<_>>() {
            self.send_revoked_timelines(env, streams, now, id);
        }
    }
}
