//! When a stream has ended, and how long it is remembered after that.

use std::time::Duration;

use peerchannel_wire::{Epoch, Member, MemberStatus, NodeId, StreamId};

use crate::broadcast::{Broadcast, Env};
use crate::context::{Context, Timer};
use crate::membership::{Membership, TOMBSTONE_LIFETIME};
use crate::time::Time;

/// Streams of an epoch that is over are kept this long after their last message, for those who
/// still miss some: they may have been apart (`repair::catch_up`). A guess: twice as long as a partition that
/// heals within seconds.
pub(in crate::broadcast) const ENDED_STREAM_LIFETIME: Duration = Duration::from_secs(3600);

/// The same where there is little room for others.
pub(super) const ENDED_STREAM_LIFETIME_CROWDED: Duration = Duration::from_secs(120);

/// Streams of a member that failed are kept this long: it may only have been cut off, and come
/// back in the same epoch. Without its position what it publishes then could only be dropped,
/// or delivered twice. A guess: a night's sleep and a day's cut.
const SILENT_STREAM_LIFETIME: Duration = Duration::from_secs(24 * 3600);

impl Broadcast {
    /// Forgets streams that ended long ago, and unused trees.
    pub(crate) fn forget_streams(&mut self, env: &mut Env<'_>, now: Time) {
        self.expire_uncertified(now);
        self.forget_unwanted();
        self.forget_trees(now);
        for (stream, inbound) in self.streams.iter_mut() {
            if let Some(member) = env.membership.members().get(stream.origin) {
                inbound.over = is_over(member, stream);
            } else if inbound.proven && env.membership.certificates().own().is_some() {
                // Without its publisher's certificate nobody could verify it.
                self.absence.forgot(inbound.timeline.newest());
            }
        }
        let ended: Vec<(StreamId, bool)> = self
            .streams
            .iter()
            .filter(|(stream, inbound)| {
                let lifetime = self.stream_lifetime(env, stream, inbound.over);
                lifetime.is_some_and(|lifetime| now.since(inbound.progress) >= lifetime)
            })
            .map(|(stream, inbound)| (stream.clone(), inbound.over || stream.origin == env.cx.me.node))
            .collect();
        for (stream, over) in ended {
            self.fingerprint = None;
            self.absence.forgot(self.streams.get(&stream).and_then(|inbound| inbound.timeline.newest()));
            if over {
                self.streams.retire(&stream);
            } else {
                self.streams.rest(&stream);
            }
            env.cx.timers.cancel(&Timer::Repair(stream));
        }

        // What they said stays as history for as long as there is room.
        env.store.trim(env.cx.config.streams_max);
    }

    /// How long a stream is kept after its last message; none while its origin takes part.
    fn stream_lifetime(&self, env: &Env<'_>, stream: &StreamId, over: bool) -> Option<Duration> {
        let crowded = self.streams.len() > env.cx.config.streams_max / 2;
        if over || stream.origin == env.cx.me.node {
            let lifetime = if crowded { ENDED_STREAM_LIFETIME_CROWDED } else { ENDED_STREAM_LIFETIME };
            return (over || self.has_ended(env.cx, env.membership, stream)).then_some(lifetime);
        }
        // Failed, or so long ago that it is not remembered, or outside of a sample.
        let status = env.membership.members().get(stream.origin).map(|member| member.status);
        let silent = if crowded { TOMBSTONE_LIFETIME } else { SILENT_STREAM_LIFETIME };
        (status != Some(MemberStatus::Alive)).then_some(silent)
    }

    /// Whether nothing more is to be expected from a stream's origin in that epoch.
    pub(in crate::broadcast) fn has_ended(
        &self,
        cx: &Context,
        membership: &Membership,
        stream: &StreamId,
    ) -> bool {
        if stream.origin == cx.me.node {
            return stream.epoch < cx.me.epoch;
        }
        match membership.members().get(stream.origin) {
            Some(member) => {
                member.status != MemberStatus::Alive || member.record.facts().epoch > stream.epoch
            }
            // Who takes part is in a complete table. One that went before this node came, or longer
            // ago than is remembered, is not.
            None => membership.members().is_complete(),
        }
    }

    /// A publisher is known to have joined in this epoch, so its streams are accepted even below a
    /// retired one.
    pub(crate) fn readmit(&mut self, origin: NodeId, epoch: Epoch) {
        self.streams.readmit(origin, epoch);
    }
}

/// Whether a stream's origin itself ended that epoch: by a goodbye, or by a later one.
fn is_over(origin: &Member, stream: &StreamId) -> bool {
    let epoch = origin.record.facts().epoch;
    epoch > stream.epoch || (epoch == stream.epoch && origin.status == MemberStatus::Left)
}
