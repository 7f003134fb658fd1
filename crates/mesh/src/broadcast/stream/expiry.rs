//! The rules that decide when a stream has ended, and how long its state is retained afterwards.

use std::time::Duration;

use peerchannel_wire::{Extension, Member, MemberStatus, NodeId, Sequence, StreamId};

use super::dormant::Cause;
use super::inbound::Inbound;
use super::positions::COMPARED_AFTER_END;
use super::table::StreamTable;
use crate::broadcast::env::Env;
use crate::context::{Context, Moment, Timeline, Timer};
use crate::input::LinkId;
use crate::links::Link;
use crate::membership::{Membership, TOMBSTONE_LIFETIME};
use crate::store::End;
use crate::time::Time;

/// Time for which a stream stays in the table after its last message, if the publisher has left or rejoined (a guess).
/// It is dormant afterwards.
pub(crate) const ENDED_STREAM_LIFETIME: Duration = Duration::from_secs(3600);

/// Time for which a stream is retained after its publisher's epoch has ended, if the stream table is crowded
/// or has more than [`ENDED_MAX`] ended streams.
pub(crate) const ENDED_STREAM_LIFETIME_CROWDED: Duration = Duration::from_secs(120);

/// Number of ended streams above which they leave the table early, since timers and new links visit all of it (a guess).
const ENDED_MAX: usize = 256;

/// Time for which a stream stays in the table if its publisher has been declared failed. The value is a guess, meant
/// to cover a machine that sleeps overnight.
const SILENT_STREAM_LIFETIME: Duration = Duration::from_secs(24 * 3600);

impl StreamTable {
    /// Makes the streams dormant whose lifetime has passed.
    pub(crate) fn expire(&mut self, env: &mut Env<'_>, now: Time) {
        for (stream, inbound) in self.table.iter_mut() {
            if let Some(member) = env.membership.members().get(stream.origin) {
                let over = is_over(member, stream);
                if over && !inbound.over && env.cx.config.selective {
                    inbound.heard = now;
                }
                inbound.over = over;
            }
        }
        let ended_count = self.iter().filter(|(_, inbound)| inbound.over).count();
        let expired: Vec<usize> = self
            .iter()
            .enumerate()
            .filter(|(_, (stream, inbound))| {
                let lifetime = self.stream_lifetime(env, stream, inbound, ended_count);
                // Retiring an epoch bars its other streams, which a selective node may still need and not know.
                let last = if env.cx.config.selective {
                    inbound.progress.max(inbound.heard)
                } else {
                    inbound.progress
                };
                lifetime.is_some_and(|lifetime| now.since(last) >= lifetime)
            })
            .map(|(place, _)| place)
            .collect();
        for (stream, inbound) in self.table.remove_at(&expired) {
            self.fingerprint = None;
            // The dormant streams of an expelled node are judged when a neighbor returns.
            if inbound.proven
                && !is_verifiable(env.cx, env.membership, &stream)
                && !env.membership.certificates().has_expelled(stream.origin)
            {
                self.forgotten = self.forgotten.max(inbound.timeline.newest());
            }
            if inbound.over || stream.origin == env.cx.me.node {
                self.make_dormant(&stream, inbound, Cause::Ended);
                env.store.note_ended(&stream, End::Followed(now), |other| self.get(other).is_some());
            } else {
                self.make_dormant(&stream, inbound, Cause::Silent);
            }
            env.cx.timers.cancel(&Timer::Repair(stream));
        }
    }

    /// Returns whether this node knows a stream of `origin`.
    pub(crate) fn has_origin(&self, origin: NodeId) -> bool {
        self.of_origin(origin).next().is_some() || self.dormant.of_origin(origin).next().is_some()
    }

    /// Records that the dormant streams of `origin` can no longer be offered, because its record is gone.
    pub(crate) fn note_unverifiable(&mut self, origin: NodeId) {
        let newest = self.dormant.of_origin(origin).map(|(_, dormant)| dormant.newest()).max();
        self.forgotten = self.forgotten.max(newest);
    }

    /// Returns the time of the newest message that this node can no longer offer to a neighbor, and of which it sends
    /// that neighbor no timeline.
    pub(crate) fn newest_forgotten(
        &self,
        cx: &Context,
        membership: &Membership,
        now: Time,
        link: &Link,
    ) -> Option<Moment> {
        self.forgotten.max(self.newest_unverifiable(cx, membership, now, link))
    }

    /// Returns the time of the newest such message whose publisher's certificate is gone.
    fn newest_unverifiable(
        &self,
        cx: &Context,
        membership: &Membership,
        now: Time,
        link: &Link,
    ) -> Option<Moment> {
        let certificates = membership.certificates();
        certificates.own()?;
        let absence =
            link.status.missed().and_then(|missed| missed.dormant).filter(|_| link.checks_revoked(now));
        // With a sampled member table, the neighbor may not know the publisher, and so cannot judge the timeline.
        let gets_timeline = |stream: &StreamId, timeline: &Timeline| {
            membership.members().is_complete()
                && certificates.has_expelled_after(stream.origin, link.since)
                && absence.is_some_and(|since| timeline.newest() >= Some(since))
        };
        let proven = self.iter().filter(|(_, inbound)| inbound.proven);
        let dormant = certificates.expelled().flat_map(|node| self.dormant.of_origin(node));
        proven
            .map(|(stream, inbound)| (stream, &inbound.timeline))
            .chain(dormant.map(|(stream, dormant)| (stream, &dormant.timeline)))
            .filter(|(stream, _)| stream.origin != link.peer && !is_verifiable(cx, membership, stream))
            .filter(|(stream, _)| !certificates.may_return(now, stream.origin))
            .filter(|(stream, timeline)| !gets_timeline(stream, timeline))
            .filter_map(|(_, timeline)| timeline.newest())
            .max()
    }

    /// Returns how long a stream is retained after its last message, or `None` while its publisher is alive.
    fn stream_lifetime(
        &self,
        env: &Env<'_>,
        stream: &StreamId,
        inbound: &Inbound,
        ended_count: usize,
    ) -> Option<Duration> {
        let crowded = self.len() > env.cx.config.past_streams_max() / 2;
        if inbound.over || stream.origin == env.cx.me.node {
            // A stream stays while it lacks messages, or while this node offers it because digests omit it.
            let is_surplus = ended_count > ENDED_MAX && inbound.is_idle() && self.selection.includes(stream);
            let lifetime =
                if crowded || is_surplus { ENDED_STREAM_LIFETIME_CROWDED } else { ENDED_STREAM_LIFETIME };
            return (inbound.over || has_ended(env.cx, env.membership, stream)).then_some(lifetime);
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

    /// Requests the timeline of a stream that this node may have forgotten, because only its age tells whether it is new.
    /// Returns whether it did. The stream must then not be followed before the answer.
    pub(crate) fn request_age(&self, env: &mut Env<'_>, from: LinkId, stream: &StreamId) -> bool {
        let is_needed = self.may_be_forgotten(env.cx, env.membership, stream)
            && env
                .links
                .get(from)
                .is_some_and(|link| link.peer != stream.origin && link.status.joined().is_some());
        if is_needed {
            env.links.send_extension(env.cx, from, &Extension::TimelineRequest(stream.clone()));
        }
        is_needed
    }

    /// Returns whether a timeline has messages as old as those of a stream that this node has forgotten. If not, the stream
    /// is none of those, however long ago its epoch began.
    pub(crate) fn reaches_evicted(&self, now: Time, timeline: &Timeline) -> bool {
        self.evicted.is_some_and(|evicted| timeline.before(with_margin(now, evicted)) > Sequence::ZERO)
    }

    /// Returns whether a stream is in the table, or has left it early.
    pub(crate) fn is_recent(&self, cx: &Context, now: Time, stream: &StreamId) -> bool {
        let since = Moment::at(now).minus(ENDED_STREAM_LIFETIME);
        self.get(stream).is_some()
            || self.timeline_of(cx, stream).is_some_and(|(_, it)| it.newest() > Some(since))
    }
}

/// Returns the latest time at which another node may date a message that one node dates at `moment`. It may have received
/// the message later, and each hop deducts from its age for clock drift.
pub(crate) fn with_margin(now: Time, moment: Moment) -> Moment {
    let age = Moment::at(now).since(moment);
    Moment::at(now).minus(age.saturating_sub(COMPARED_AFTER_END + age / 100))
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
        || membership.statement_of(stream.origin).is_some()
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
