//! The exchange of timelines. A timeline is a stream's position plus checkpoints that give the minimum age of
//! its messages. A node skips the messages that a timeline shows to be older than its own join.
//!
//! This node sends timelines to a joining neighbor, to a neighbor that was unreachable, and on request. It
//! also sends them for messages that it will never forward because it skipped or lost them.
//!
//! A node waits for a timeline before it pulls if the stream has ended or, during `NEWCOMER_FOR`, if the
//! publisher is outside its sampled member table. It then also asks later announcers, and a neighbor that
//! refuses a pull. The wait restarts if the neighbor asked first is lost, or a source appears after all were
//! lost, and takes at most half of the repair limit. Unless the publisher is known to be alive, a batch from
//! before the join starts the search by itself.

use std::time::Duration;

use peerchannel_wire::{Channels, Extension, Features, Position, Sequence, StreamId, StreamTimeline};

use super::JoinBaseline;
use super::revoked::is_revoked;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{
    ENDED_STREAM_LIFETIME_CROWDED, Evidence, FollowError, Inbound, Repair, StreamTable, has_ended, is_active,
};
use crate::context::{Moment, Timeline, Timer};
use crate::input::LinkId;
use crate::links::{Level, Link};
use crate::time::Time;

/// Interval between two frames of stream timelines on a link. The pause gives the driver time to report that
/// the control lane is congested.
const FRAME_PAUSE: Duration = Duration::from_millis(1);

/// Timeout for a neighbor's answer to a request for a stream's timeline. It allows for retransmissions, which
/// can take more than a second at 5 % packet loss.
const TIMELINE_WAIT: Duration = Duration::from_secs(3);

/// Time after its join during which this node expects to discover streams that began before the join (a
/// guess).
///
/// A sampled member table lacks some publishers, so digests may reveal old streams that this node does not
/// know. During this time, the node requests the timeline of such a stream. It pulls the stream's messages
/// only after the timeline has arrived.
///
/// After this time, the node neither waits for the timeline nor repeats the request. Otherwise a neighbor
/// that withholds messages could use the wait to delay them further.
const NEWCOMER_FOR: Duration = Duration::from_secs(10);

/// Time after first learning of a member at which this node assumes that it knows all of that member's
/// streams. The value allows for two digest exchanges with each neighbor.
const STREAMS_KNOWN_AFTER: Duration = Duration::from_secs(60);

/// Maximum time in ms for which a message is assumed to be in flight (a guess).
///
/// A message that was published at most this long before this node joined may still have been in flight at
/// the join. This node accepts such a message as new, without requesting the stream's timeline.
const IN_FLIGHT_MS: u64 = 2000;

/// The effect on a stream of a timeline (its position and message ages) that a neighbor sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimelineOutcome {
    /// This node does not follow the stream, or the received timeline holds no new information.
    Ignored,
    /// The neighbor's timeline was recorded, and this node's position in the stream is unchanged.
    Recorded,
    /// The timeline showed that some messages predate this node's join, and this node skipped them. Later
    /// messages that were held back may now be deliverable.
    Skipped,
}

impl JoinBaseline {
    /// Sends a joining neighbor its baseline: the timelines (positions and message ages) of live and recently
    /// ended streams.
    pub(super) fn send_dated_baseline(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        id: LinkId,
    ) {
        let own = streams.local().channels().map(|channel| env.cx.own_stream(channel));
        let others = streams.iter().filter(|(stream, inbound)| is_in_baseline(env, now, stream, inbound));
        let ids: Vec<StreamId> = own.chain(others.map(|(stream, _)| stream.clone())).collect();
        if let Some(link) = env.links.get(id) {
            self.peers.of_mut(link).timelines.end_with_baseline();
        }
        self.send_timelines(env, streams, now, id, ids);
    }

    /// Forwards the timeline of a stream in which this node skipped messages as history.
    ///
    /// This node will never forward the skipped messages. A neighbor that joined earlier may still need them,
    /// and the timeline shows that neighbor that they exist.
    pub(crate) fn relay_timeline(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        stream: &StreamId,
    ) {
        if !streams.selection().has_all() {
            return;
        }
        let Some(inbound) = streams.get(stream) else { return };
        let concerned: Vec<LinkId> = env
            .links
            .flooding()
            .filter(|link| !inbound.sources().has(link.id, inbound.processed()))
            .filter(|link| link.status.needs_since().is_some_and(|since| inbound.advanced_since(since)))
            .map(|link| link.id)
            .collect();
        for id in concerned {
            self.send_timelines(env, streams, now, id, [stream.clone()]);
        }
    }

    /// Returns whether a stream that is new to this node probably began before this node joined. If so, it is
    /// worth waiting for the stream's timeline.
    pub(crate) fn may_be_history(&self, env: &Env<'_>, now: Time, stream: &StreamId) -> bool {
        let is_newcomer = Moment::at(now).since(self.absence.joined()) < NEWCOMER_FOR;
        has_ended(env.cx, env.membership, stream)
            || (is_newcomer && !env.membership.members().is_alive(stream.origin))
    }

    /// Returns whether this node must wait for a stream's timeline before it first pulls the stream's
    /// messages. The timeline may show that those messages predate this node's join.
    pub(crate) fn awaits_timeline(
        &self,
        env: &Env<'_>,
        streams: &StreamTable,
        now: Time,
        stream: &StreamId,
    ) -> bool {
        let unknown = |inbound: &&Inbound| !inbound.is_proven() && lacks_timeline(env, stream, inbound);
        let Some(inbound) = streams.get(stream).filter(unknown) else { return false };
        let dates = |(id, _)| env.links.get(id).is_some_and(|link| link.status.joined().is_some());
        // Half of the repair limit is reserved for the pull.
        let waits = |repair: &Repair| {
            repair.timeline_requested().is_some_and(|(_, at)| now.since(at) < TIMELINE_WAIT)
                && now.since(repair.since()) < env.cx.config.repair_limit / 2
        };
        inbound.repair().is_some_and(waits)
            && self.may_be_history(env, now, stream)
            && (!inbound.is_dated() || has_ended(env.cx, env.membership, stream))
            && inbound.sources().iter().any(dates)
    }

    pub(crate) fn send_timelines(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        id: LinkId,
        ids: impl IntoIterator<Item = StreamId>,
    ) {
        let Some(link) = env.links.get(id).filter(|link| link.features.contains(Features::CUSTODY)) else {
            return;
        };
        let is_known = |stream: &StreamId| streams.timeline_of(env.cx, stream).is_some();
        let known = ids.into_iter().filter(|stream| link.follows(stream) && is_known(stream)).collect();
        let limit = 2 * env.cx.config.streams_max + env.cx.config.channels_per_join();
        self.peers.of_mut(link).timelines.extend(known, limit);
        self.schedule_timelines(env, now, id);
    }

    pub(crate) fn on_control_level(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, level: Level) {
        if let Some(link) = env.links.get(id) {
            self.peers.of_mut(link).timelines.set_congested(level != Level::Low);
            self.schedule_timelines(env, now, id);
        }
    }

    fn schedule_timelines(&mut self, env: &mut Env<'_>, at: Time, id: LinkId) {
        let ready = env
            .links
            .get(id)
            .is_some_and(|link| link.carries_floods() && self.peers.of(link).timelines.is_ready());
        if ready && !env.cx.timers.is_set(&Timer::Timelines(id)) {
            env.cx.timers.set(Timer::Timelines(id), at);
        }
    }

    /// Sends the next frame of queued timelines on a link.
    pub(crate) fn flush_timelines(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        id: LinkId,
    ) {
        let link = env
            .links
            .get(id)
            .filter(|link| link.carries_floods() && self.peers.of(link).timelines.is_ready());
        let Some(queue) = link.map(|link| &mut self.peers.of_mut(link).timelines) else { return };
        let (ids, ends_baseline) = queue.next_frame();
        let export = |stream| {
            let (contiguous, timeline) = streams.timeline_of(env.cx, &stream)?;
            Some(StreamTimeline {
                position: Position { stream, contiguous },
                checkpoints: timeline.export(now, contiguous),
            })
        };
        if !ids.is_empty() || ends_baseline {
            let timelines = ids.into_iter().filter_map(export).collect();
            env.links.send_extension(env.cx, id, &Extension::Timelines { streams: timelines, ends_baseline });
        }
        if let Some(answer) = queue.take_answer() {
            env.links.send_extension(env.cx, id, &answer);
        }
        self.schedule_timelines(env, now + FRAME_PAUSE, id);
    }

    /// Merges a neighbor's timeline, and skips the messages that the timeline shows to be older than this
    /// node's join.
    pub(crate) fn apply_timeline(
        &mut self,
        env: &mut Env<'_>,
        streams: &mut StreamTable,
        now: Time,
        from: LinkId,
        received: &StreamTimeline,
    ) -> TimelineOutcome {
        let Position { stream, contiguous } = &received.position;
        let mut timeline = Timeline::default();
        timeline.merge(now, &received.checkpoints);
        let is_forgotten = streams.may_be_forgotten(env.cx, env.membership, stream)
            && streams.reaches_evicted(now, &timeline);
        let history = timeline.before(self.absence.joined());
        let lacks_revoked = is_revoked(env, now, stream)
            && history < *contiguous
            && streams.timeline_of(env.cx, stream).is_none_or(|(position, _)| position < *contiguous);
        if let Some((link, newest)) = env.links.get(from).zip(timeline.newest()) {
            let was_apart = link.status.was_apart_at(now.since(link.since), newest);
            // A neighbor that joined later passes on the timelines of an absence that this node has claimed.
            let was_absent = link.checks_revoked(now) && link.status.has_claimed(newest);
            let age = Moment::at(now).since(newest);
            if lacks_revoked && (was_apart || was_absent) {
                self.report_revoked(env, streams, now, &received.position, age);
            } else if is_forgotten && was_apart {
                // The stream may be one from the other side of a partition, which never reached this node.
                self.report_absence(env, streams, now, age);
            }
        }
        let known = is_forgotten || streams.is_dormant_through(stream, *contiguous);
        if known || env.cx.is_own(stream) || *contiguous == Sequence::ZERO {
            return TimelineOutcome::Ignored;
        }
        // A restored publisher may have committed these below an epoch that is retired here.
        if history < *contiguous {
            streams.readmit(stream.origin, stream.epoch);
        }
        let joining = !self.is_known_in(streams, stream);
        let may_skip = joining || self.may_skip_late(env, streams, now, &received.position, &timeline);
        let unselected = match streams.skippable_before(now, stream) {
            Some(since) if joining || !self.is_wanted(&received.position, &timeline) => {
                timeline.before(since)
            }
            _ => Sequence::ZERO,
        };
        let inbound = match streams.follow(stream, Sequence::ZERO, Evidence::Advertised, now) {
            Ok(inbound) => inbound,
            Err(FollowError::Full) => {
                if history < *contiguous {
                    streams.refuse_stream(env.cx, now, stream);
                } else {
                    env.cx.overloaded("streams");
                }
                return TimelineOutcome::Ignored;
            }
            Err(FollowError::Stale | FollowError::Unselected) => return TimelineOutcome::Ignored,
        };
        let skips_history = may_skip && history > inbound.processed();
        let skips_unselected = unselected > inbound.processed();
        // This node forwards what it fetches of an ended stream, and must not pass that off as new.
        let is_trusted = may_skip || skips_unselected || has_ended(env.cx, env.membership, stream);
        inbound.merge_timeline(now, received, is_trusted);
        if !skips_history && !skips_unselected {
            return TimelineOutcome::Recorded;
        }
        if skips_history {
            streams.skip_dated(now, from, &received.position, history, !joining);
        }
        if skips_unselected {
            streams.skip_unselected(now, from, &received.position, unselected);
        }
        self.relay_timeline(env, streams, now, stream);
        TimelineOutcome::Skipped
    }

    /// Returns whether this node may skip a stream's messages as history because of a neighbor's timeline
    /// that arrived late, after this node had finalized its baseline.
    fn may_skip_late(
        &self,
        env: &Env<'_>,
        streams: &StreamTable,
        now: Time,
        position: &Position,
        timeline: &Timeline,
    ) -> bool {
        let stream = &position.stream;
        let begun = streams.is_dormant_through(stream, Sequence::ZERO)
            || streams.get(stream).is_some_and(|inbound| {
                inbound.processed() > Sequence::ZERO && !is_inactive_and_unseen(env, stream, inbound)
            });
        // Timelines are not signed: a neighbor must not hide the new stream of a familiar member.
        let familiar = !has_ended(env.cx, env.membership, stream)
            && env
                .membership
                .members()
                .since(stream.origin)
                .is_some_and(|since| now.since(since) >= STREAMS_KNOWN_AFTER);
        !begun && !familiar && !self.is_wanted(position, timeline)
    }

    /// Returns whether a subscription that starts in the past needs messages that a timeline covers.
    fn is_wanted(&self, position: &Position, timeline: &Timeline) -> bool {
        let mut starts = self.wanted_since.matching(&position.stream.channel);
        starts.any(|since| timeline.before(*since) < position.contiguous)
    }

    /// Records that a subscription needs every message of some channels from `since` on, including those of
    /// streams that are discovered late.
    pub(crate) fn want_since(&mut self, channels: Channels, since: Moment) {
        let earliest = self.wanted_since.entries.entry(channels).or_insert(since);
        *earliest = since.min(*earliest);
    }
}

pub(super) fn is_in_baseline(env: &Env<'_>, now: Time, stream: &StreamId, inbound: &Inbound) -> bool {
    let ended = inbound.is_over() || has_ended(env.cx, env.membership, stream);
    !ended || inbound.advanced_since(Moment::at(now).minus(ENDED_STREAM_LIFETIME_CROWDED))
}

/// Requests a stream's timeline from the neighbors in `sources`. This node lacks the stream's first messages,
/// and the timeline shows whether they were published before this node joined.
pub(crate) fn request_timeline(
    env: &mut Env<'_>,
    streams: &mut StreamTable,
    now: Time,
    stream: &StreamId,
    sources: impl IntoIterator<Item = LinkId>,
) {
    let is_undated = streams.get(stream).is_some_and(|inbound| lacks_timeline(env, stream, inbound));
    let Some(inbound) = streams.get_mut(stream).filter(|_| is_undated) else { return };
    let has_begun = inbound.processed() > Sequence::ZERO;
    let Some(mut requested) = inbound.repair().map(Repair::timeline_requested) else { return };
    // A source without undated messages would answer with the same timeline, and be asked again.
    let can_extend = |id: &LinkId| !has_begun || inbound.sources().has(*id, inbound.dated_through().next());
    for id in sources.into_iter().filter(can_extend) {
        if env.links.get(id).is_some_and(Link::is_up) && env.links.supports(id, Features::CUSTODY) {
            env.links.send_extension(env.cx, id, &Extension::TimelineRequest(stream.clone()));
            // Restart the wait only if the asked source is gone, so that silent sources cannot prolong it.
            if requested.is_none_or(|(asked, _)| env.links.get(asked).is_none()) {
                requested = Some((id, now));
            }
        }
    }
    if let Some(repair) = inbound.repair_mut() {
        repair.set_timeline_requested(requested);
    }
}

/// Returns whether to ask neighbor `from` for a stream's timeline (the ages of its messages) before accepting
/// a batch of that stream. This is the case if the batch's timestamp precedes this node's join and the
/// neighbor can send a timeline.
pub(crate) fn needs_timeline(
    env: &Env<'_>,
    streams: &StreamTable,
    from: LinkId,
    (stream, last): (&StreamId, Sequence),
    published_ms: u64,
) -> bool {
    // A publisher has no timeline of its uncommitted messages.
    let dates = |link: &Link| link.status.joined().is_some() && link.peer != stream.origin;
    // Every message after one that was dated after the join is new.
    let is_undated = |inbound: &Inbound| {
        (inbound.dated_through()..last).contains(&inbound.processed()) && lacks_timeline(env, stream, inbound)
    };
    published_ms.saturating_add(IN_FLIGHT_MS) < env.cx.me.wall_ms
        && streams.get(stream).is_some_and(is_undated)
        && env.links.get(from).is_some_and(dates)
}

/// Returns whether this node still needs a timeline to decide if the missing messages of a stream are
/// history.
fn lacks_timeline(env: &Env<'_>, stream: &StreamId, inbound: &Inbound) -> bool {
    if inbound.processed() == Sequence::ZERO {
        return !inbound.is_dated();
    }
    inbound.known_through() > inbound.dated_through() && is_inactive_and_unseen(env, stream, inbound)
}

/// Returns whether this node knows a stream only from a timeline, and the stream's publisher is not known to
/// be alive. Such a timeline may be incomplete, because the neighbor that sent it may have been partitioned
/// before the stream ended.
fn is_inactive_and_unseen(env: &Env<'_>, stream: &StreamId, inbound: &Inbound) -> bool {
    !inbound.is_proven() && inbound.is_dated() && !is_active(env, stream)
}
