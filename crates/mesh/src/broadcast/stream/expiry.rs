//! When a stream has ended, and how long it is remembered after that.

use std::time::Duration;

use peerchannel_wire::{Member, MemberStatus, StreamId};

use super::table::StreamTable;
use crate::broadcast::env::Env;
use crate::context::{Context, Moment, Timer};
use crate::membership::{Membership, TOMBSTONE_LIFETIME};
use crate::time::Time;

/// Streams of an epoch that is over are kept this long after their last message, for those who
/// still miss some: they may have been apart (`repair::catch_up`). A guess: twice as long as a partition that
/// heals within seconds.
pub(crate) const ENDED_STREAM_LIFETIME: Duration = Duration::from_secs(3600);

/// The same where there is little room for others.
pub(crate) const ENDED_STREAM_LIFETIME_CROWDED: Duration = Duration::from_secs(120);

/// Streams of a member that failed are kept this long: it may only have been cut off, and come
/// back in the same epoch. Without its position what it publishes then could only be dropped,
/// or delivered twice. A guess: a night's sleep and a day's cut.
const SILENT_STREAM_LIFETIME: Duration = Duration::from_secs(24 * 3600);

impl StreamTable {
    /// Forgets streams that ended long ago, and unused trees.
    pub(crate) fn expire(&mut self, env: &mut Env<'_>, now: Time) -> Option<Moment> {
        let mut newest = None;
        for (stream, inbound) in self.table.iter_mut() {
            if let Some(member) = env.membership.members().get(stream.origin) {
                inbound.over = is_over(member, stream);
            } else if inbound.proven && env.membership.certificates().own().is_some() {
                // Without its publisher's certificate nobody could verify it.
                newest = newest.max(inbound.timeline.newest());
            }
        }
        let ended: Vec<(StreamId, bool)> = self
            .iter()
            .filter(|(stream, inbound)| {
                let lifetime = self.stream_lifetime(env, stream, inbound.over);
                lifetime.is_some_and(|lifetime| now.since(inbound.progress) >= lifetime)
            })
            .map(|(stream, inbound)| (stream.clone(), inbound.over || stream.origin == env.cx.me.node))
            .collect();
        for (stream, over) in ended {
            self.fingerprint = None;
            newest = newest.max(self.get(&stream).and_then(|inbound| inbound.timeline.newest()));
            if over {
                self.retire(&stream);
            } else {
                self.rest(&stream);
            }
            env.cx.timers.cancel(&Timer::Repair(stream));
        }

        newest
    }

    /// How long a stream is kept after its last message; none while its origin takes part.
    fn stream_lifetime(&self, env: &Env<'_>, stream: &StreamId, over: bool) -> Option<Duration> {
        let crowded = self.len() > env.cx.config.streams_max / 2;
        if over || stream.origin == env.cx.me.node {
            let lifetime = if crowded { ENDED_STREAM_LIFETIME_CROWDED } else { ENDED_STREAM_LIFETIME };
            return (over || has_ended(env.cx, env.membership, stream)).then_some(lifetime);
        }
        // Failed, or so long ago that it is not remembered, or outside of a sample.
        let status = env.membership.members().get(stream.origin).map(|member| member.status);
        let silent = if crowded { TOMBSTONE_LIFETIME } else { SILENT_STREAM_LIFETIME };
        (status != Some(MemberStatus::Alive)).then_some(silent)
    }

    /// Whether a stream that ended, and that this node does not know, may be one that it forgot: what
    /// was delivered then must not be again.
    pub(crate) fn may_be_forgotten(&self, cx: &Context, membership: &Membership, stream: &StreamId) -> bool {
        self.is_below_lost_floor(stream) && has_ended(cx, membership, stream)
    }
}

/// Whether nothing more is to be expected from a stream's origin in that epoch.
pub(crate) fn has_ended(cx: &Context, membership: &Membership, stream: &StreamId) -> bool {
    if stream.origin == cx.me.node {
        return stream.epoch < cx.me.epoch;
    }
    match membership.members().get(stream.origin) {
        Some(member) => member.status != MemberStatus::Alive || member.record.facts().epoch > stream.epoch,
        // Who takes part is in a complete table. One that went before this node came, or longer
        // ago than is remembered, is not.
        None => membership.members().is_complete(),
    }
}

/// Whether a stream's publisher is known to be alive in that epoch. Outside a sampled table it is unknown.
pub(crate) fn is_active(env: &Env<'_>, stream: &StreamId) -> bool {
    env.membership.members().is_alive(stream.origin) && !has_ended(env.cx, env.membership, stream)
}

/// Whether a stream's origin itself ended that epoch: by a goodbye, or by a later one.
fn is_over(origin: &Member, stream: &StreamId) -> bool {
    let epoch = origin.record.facts().epoch;
    epoch > stream.epoch || (epoch == stream.epoch && origin.status == MemberStatus::Left)
}
