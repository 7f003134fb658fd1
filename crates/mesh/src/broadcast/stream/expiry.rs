//! The rules that decide when a stream has ended, and how long its state is retained afterwards.

use std::time::Duration;

use peerchannel_wire::{Member, MemberStatus, NodeId, StreamId};

use super::table::StreamTable;
use crate::broadcast::env::Env;
use crate::context::{Context, Moment, Timer};
use crate::membership::{Membership, TOMBSTONE_LIFETIME};
use crate::time::Time;

/// Time for which this node retains a stream after its last message, if the publisher has left or rejoined.
/// During this time, nodes that were partitioned can still fetch the stream's messages (`repair::catch_up`).
///
/// The value is a guess. The mesh heals within seconds after partitions of up to 30 minutes, and the value is
/// twice the length of such a partition.
pub(crate) const ENDED_STREAM_LIFETIME: Duration = Duration::from_secs(3600);

/// Time for which a stream is retained after its publisher's epoch has ended, if the stream table is more
/// than half full.
pub(crate) const ENDED_STREAM_LIFETIME_CROWDED: Duration = Duration::from_secs(120);

/// Time for which this node retains a stream whose publisher has been declared failed. The value is a guess.
/// It is meant to cover a machine that sleeps overnight, or a partition that lasts a day.
///
/// The publisher may only be unreachable, and may return and continue the stream. This node then needs its
/// position in the stream. Without the position, it would have to either drop the publisher's next messages
/// or risk delivering duplicates.
const SILENT_STREAM_LIFETIME: Duration = Duration::from_secs(24 * 3600);

impl StreamTable {
    /// Removes the streams whose lifetime has passed. Returns the time of the newest message in the removed
    /// streams, which this node can no longer serve.
    pub(crate) fn expire(&mut self, env: &mut Env<'_>, now: Time) -> Option<Moment> {
        for (stream, inbound) in self.table.iter_mut() {
            if let Some(member) = env.membership.members().get(stream.origin) {
                let over = is_over(member, stream);
                if over && !inbound.over && env.cx.config.selective {
                    inbound.heard = now;
                }
                inbound.over = over;
            }
        }
        let ended: Vec<(StreamId, bool)> = self
            .iter()
            .filter(|(stream, inbound)| {
                let lifetime = self.stream_lifetime(env, stream, inbound.over);
                // Retiring an epoch bars its other streams, which a selective node may still need and not know.
                let last = if env.cx.config.selective {
                    inbound.progress.max(inbound.heard)
                } else {
                    inbound.progress
                };
                lifetime.is_some_and(|lifetime| now.since(last) >= lifetime)
            })
            .map(|(stream, inbound)| (stream.clone(), inbound.over || stream.origin == env.cx.me.node))
            .collect();
        let mut newest = None;
        for (stream, over) in ended {
            self.fingerprint = None;
            newest = newest.max(self.get(&stream).and_then(|inbound| inbound.timeline.newest()));
            if over {
                self.retire(&stream);
            } else {
                self.make_dormant(&stream);
            }
            env.cx.timers.cancel(&Timer::Repair(stream));
        }

        newest
    }

    /// Returns the time of the newest message that `peer` can no longer get from this node, because the publisher's
    /// certificate is gone.
    pub(crate) fn newest_unverifiable(
        &self,
        cx: &Context,
        membership: &Membership,
        now: Time,
        peer: NodeId,
    ) -> Option<Moment> {
        membership.certificates().own()?;
        self.iter()
            .filter(|(stream, inbound)| inbound.proven && stream.origin != peer)
            .filter(|(stream, _)| !is_verifiable(cx, membership, stream))
            .filter(|(stream, _)| !membership.certificates().may_return(now, stream.origin))
            .filter_map(|(_, inbound)| inbound.timeline.newest())
            .max()
    }

    /// Returns how long a stream is retained after its last message, or `None` while its publisher is alive.
    fn stream_lifetime(&self, env: &Env<'_>, stream: &StreamId, over: bool) -> Option<Duration> {
        let crowded = self.len() > env.cx.config.streams_max / 2;
        if over || stream.origin == env.cx.me.node {
            let lifetime = if crowded { ENDED_STREAM_LIFETIME_CROWDED } else { ENDED_STREAM_LIFETIME };
            return (over || has_ended(env.cx, env.membership, stream)).then_some(lifetime);
        }
        // The publisher has failed, was removed from the member table, or is outside the sample.
        let status = env.membership.members().get(stream.origin).map(|member| member.status);
        let silent = if crowded { TOMBSTONE_LIFETIME } else { SILENT_STREAM_LIFETIME };
        (status != Some(MemberStatus::Alive)).then_some(silent)
    }

    /// Returns whether this node may have followed a stream earlier and then expired it, although the stream
    /// is now unknown. This is possible only if the stream has ended. If the result is `true`, the stream's
    /// messages could be duplicates and must not be delivered.
    pub(crate) fn may_be_forgotten(&self, cx: &Context, membership: &Membership, stream: &StreamId) -> bool {
        self.is_below_lost_floor(stream) && has_ended(cx, membership, stream)
    }
}

/// Returns whether a stream has ended, because its publisher has left, has failed or has rejoined in a later
/// epoch.
pub(crate) fn has_ended(cx: &Context, membership: &Membership, stream: &StreamId) -> bool {
    if stream.origin == cx.me.node {
        return stream.epoch < cx.me.epoch;
    }
    match membership.members().get(stream.origin) {
        Some(member) => member.status != MemberStatus::Alive || member.record.facts().epoch > stream.epoch,
        // A complete table lists every live member. It lacks publishers that left before this node joined, or
        // whose record has expired.
        None => membership.members().is_complete(),
    }
}

/// Returns whether this node can supply the certificate that a neighbor needs to verify a stream's messages.
pub(crate) fn is_verifiable(cx: &Context, membership: &Membership, stream: &StreamId) -> bool {
    membership.certificates().own().is_none()
        || stream.origin == cx.me.node
        || membership.members().get(stream.origin).is_some()
}

/// Returns whether a stream's publisher is known to be alive in the stream's epoch. Returns `false` for a
/// publisher that is missing from a sampled member table.
pub(crate) fn is_active(env: &Env<'_>, stream: &StreamId) -> bool {
    env.membership.members().is_alive(stream.origin) && !has_ended(env.cx, env.membership, stream)
}

/// Returns whether the publisher itself ended the stream's epoch, by leaving or by rejoining.
fn is_over(origin: &Member, stream: &StreamId) -> bool {
    let epoch = origin.record.facts().epoch;
    epoch > stream.epoch || (epoch == stream.epoch && origin.status == MemberStatus::Left)
}
