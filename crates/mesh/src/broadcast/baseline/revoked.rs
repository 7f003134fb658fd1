//! Messages that a returning node can no longer get, because their publisher has lost the right to their channel, or is
//! expelled while the node catches up. Only that node knows whether it has them already, so its neighbors send it the
//! timelines (docs/protocol.md section 4.16, rule 8).

use peerchannel_wire::StreamId;

use super::JoinBaseline;
use crate::broadcast::env::Env;
use crate::broadcast::stream::StreamTable;
use crate::links::Link;
use crate::membership::Certification;
use crate::time::Time;

/// Returns whether this node refuses a stream's messages, and does not expect a new certificate that allows them.
pub(crate) fn is_revoked(env: &Env<'_>, now: Time, stream: &StreamId) -> bool {
    match env.membership.certification(env.cx, stream) {
        Certification::Forbidden => true,
        Certification::Expelled => !env.membership.certificates().may_return(now, stream.origin),
        Certification::Accepted | Certification::Unknown => false,
    }
}

impl JoinBaseline {
    /// Sends each new neighbor the timelines of the revoked streams that advanced during its absence.
    pub(crate) fn send_revoked_timelines(&mut self, env: &mut Env<'_>, streams: &StreamTable, now: Time) {
        if env.membership.certificates().own().is_none() {
            return;
        }
        let new = env.links.flooding().filter(|link| link.checks_revoked(now));
        for (id, revoked) in new.map(|link| (link.id, missed_by(env, streams, now, link))).collect::<Vec<_>>()
        {
            self.send_timelines(env, streams, now, id, revoked);
        }
    }
}

fn missed_by(env: &Env<'_>, streams: &StreamTable, now: Time, link: &Link) -> Vec<StreamId> {
    let Some(since) = link.status.missed().and_then(|missed| missed.dormant) else { return Vec::new() };
    let certificates = env.membership.certificates();
    // The status covers a publisher that was expelled before the link began.
    let is_in_status =
        |origin| certificates.has_expelled(origin) && !certificates.has_expelled_after(origin, link.since);
    let recent =
        streams.iter().filter(|(_, inbound)| inbound.advanced_since(since)).map(|(stream, _)| stream);
    let missed = recent.chain(streams.dormant_since(since));
    missed.filter(|stream| is_revoked(env, now, stream) && !is_in_status(stream.origin)).cloned().collect()
}
