//! When neighbors send each other timelines, and what the receiver skips.
//!
//! Timelines are sent to a joining neighbor, to one that was out of reach, on request, and for
//! messages that this node will never forward because it skipped or lost them.

use std::time::Duration;

use peerchannel_wire::limits::EXTENSION_STREAMS_MAX;
use peerchannel_wire::{Channels, Extension, Features, Flood, Position, Sequence, StreamId, StreamTimeline};

use super::baseline::Baseline;
use super::expiry::ENDED_STREAM_LIFETIME_CROWDED;
use super::inbound::{Inbound, Repair};
use super::table::{Evidence, Unfollowed};
use crate::broadcast::{Broadcast, Env};
use crate::context::{Context, Moment, Timeline, Timer};
use crate::input::LinkId;
use crate::links::{Level, Link};
use crate::time::Time;

/// Pause between two frames on a link: the driver reports a congested lane meanwhile.
const FRAME_PAUSE: Duration = Duration::from_millis(1);

/// How long a requested timeline may take. At 5 % packet loss, retransmissions can exceed a second.
const TIMELINE_WAIT: Duration = Duration::from_secs(3);

/// A node's first digests show it the old streams of publishers outside its sampled table. Later it neither
/// awaits their timelines nor asks again, which would help neighbors that withhold messages (a guess).
const NEWCOMER_FOR: Duration = Duration::from_secs(10);

/// After this long, digests have shown every stream that a known member had before (two rounds).
const STREAMS_KNOWN_AFTER: Duration = Duration::from_secs(60);

/// A message published this long before a join, in ms, may still have been in flight then (a guess).
const IN_FLIGHT_MS: u64 = 2000;

impl Broadcast {
    /// Dates all messages received so far.
    pub(in crate::broadcast) fn checkpoint_streams(&mut self, now: Time) {
        for (_, inbound) in self.streams.iter_mut() {
            inbound.checkpoint(now);
        }
    }

    /// Sends a joining neighbor the timelines of live and recently ended streams.
    pub(super) fn send_dated_baseline(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let own = self.local.keys().map(|channel| env.cx.own_stream(channel));
        let others =
            self.streams.iter().filter(|(stream, inbound)| self.is_in_baseline(env, now, stream, inbound));
        let streams: Vec<StreamId> = own.chain(others.map(|(stream, _)| stream.clone())).collect();
        if let Some(link) = env.links.get(id) {
            self.peers.of_mut(link).timelines.end_with_baseline();
        }
        self.send_timelines(env, now, id, streams);
    }

    fn is_in_baseline(&self, env: &Env<'_>, now: Time, stream: &StreamId, inbound: &Inbound) -> bool {
        let ended = inbound.over || self.has_ended(env.cx, env.membership, stream);
        !ended || inbound.advanced_since(Moment::at(now).minus(ENDED_STREAM_LIFETIME_CROWDED))
    }

    /// Sends a neighbor that was out of reach the streams since its join that digests may omit.
    pub(crate) fn send_missed_timelines(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(link) = env.links.get(id) else { return };
        let Some(joined) = link.status.joined() else { return };
        let missed = |(stream, inbound): &(&StreamId, &Inbound)| {
            let omitted = !inbound.proven || inbound.over || self.has_ended(env.cx, env.membership, stream);
            let sent = link.status.is_joining() && self.is_in_baseline(env, now, stream, inbound);
            let verifiable = env.membership.certificates().own().is_none()
                || env.membership.members().get(stream.origin).is_some();
            omitted && !sent && (verifiable || !inbound.proven) && inbound.advanced_since(joined)
        };
        let streams: Vec<StreamId> =
            self.streams.iter().filter(missed).map(|(stream, _)| stream.clone()).collect();
        self.send_timelines(env, now, id, streams);
    }

    /// This node passed over messages. Neighbors that joined before them must learn that they exist.
    pub(in crate::broadcast) fn relay_timeline(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        let Some(inbound) = self.streams.get(stream) else { return };
        let concerned: Vec<LinkId> = env
            .links
            .flooding()
            .filter(|link| !inbound.sources.has(link.id, inbound.stood()))
            .filter(|link| link.status.joined().is_some_and(|joined| inbound.advanced_since(joined)))
            .map(|link| link.id)
            .collect();
        for id in concerned {
            self.send_timelines(env, now, id, [stream.clone()]);
        }
    }

    /// Asks `sources` for the timeline of a stream whose beginning is missing: it may predate the join.
    pub(in crate::broadcast) fn request_timeline(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        stream: &StreamId,
        sources: impl IntoIterator<Item = LinkId>,
    ) {
        let is_undated =
            self.streams.get(stream).is_some_and(|inbound| self.lacks_timeline(env, stream, inbound));
        let Some(inbound) = self.streams.get_mut(stream).filter(|_| is_undated) else { return };
        let has_begun = inbound.stood() > Sequence::ZERO;
        let Some(repair) = inbound.repair.as_mut() else { return };
        // A source that has nothing undated would answer with the same timeline, and be asked again.
        let can_extend = |id: &LinkId| !has_begun || inbound.sources.has(*id, inbound.dated_through.next());
        for id in sources.into_iter().filter(can_extend) {
            if env.links.get(id).is_some_and(Link::is_up) && env.links.supports(id, Features::CUSTODY) {
                env.links.send_extension(env.cx, id, &Extension::TimelineRequest(stream.clone()));
                // Only the loss of that source restarts the wait: silent ones must not prolong it.
                if repair.timeline_requested.is_none_or(|(asked, _)| env.links.get(asked).is_none()) {
                    repair.timeline_requested = Some((id, now));
                }
            }
        }
    }

    /// Whether a stream that has not begun here is likely enough to predate the join to wait for its timeline.
    pub(in crate::broadcast) fn may_be_history(&self, env: &Env<'_>, now: Time, stream: &StreamId) -> bool {
        let is_newcomer = Moment::at(now).since(self.absence.joined()) < NEWCOMER_FOR;
        self.has_ended(env.cx, env.membership, stream)
            || (is_newcomer && !env.membership.members().is_alive(stream.origin))
    }

    /// Whether the first pull of a stream waits for its timeline: the stream may be history.
    pub(in crate::broadcast) fn awaits_timeline(&self, env: &Env<'_>, now: Time, stream: &StreamId) -> bool {
        let unknown = |inbound: &&Inbound| !inbound.proven && self.lacks_timeline(env, stream, inbound);
        let Some(inbound) = self.streams.get(stream).filter(unknown) else { return false };
        let dates = |(id, _)| env.links.get(id).is_some_and(|link| link.status.joined().is_some());
        // Half of the repair limit is reserved for the pull.
        let waits = |repair: &Repair| {
            repair.timeline_requested.is_some_and(|(_, at)| now.since(at) < TIMELINE_WAIT)
                && now.since(repair.since) < env.cx.config.repair_limit / 2
        };
        inbound.repair.as_deref().is_some_and(waits)
            && self.may_be_history(env, now, stream)
            && (!inbound.is_dated() || self.has_ended(env.cx, env.membership, stream))
            && inbound.sources.iter().any(dates)
    }

    /// Requests the timeline for a batch that looks older than this node's join, and returns whether to drop the
    /// batch meanwhile. It is pulled again unless the timeline marks it as history: clocks only decide whether to
    /// wait. A node that accepted it would date it as new, and so would every neighbor that it forwards it to.
    pub(in crate::broadcast) fn defer_until_dated(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        (stream, last): (&StreamId, Sequence),
        published_ms: u64,
    ) -> bool {
        // A publisher has no timeline of its uncommitted messages.
        let dates = |link: &Link| link.status.joined().is_some() && link.peer != stream.origin;
        // Whatever follows a message that was dated after the join is new.
        let is_undated = |inbound: &Inbound| {
            (inbound.dated_through..last).contains(&inbound.stood())
                && self.lacks_timeline(env, stream, inbound)
        };
        let may_be_history = published_ms.saturating_add(IN_FLIGHT_MS) < env.cx.me.wall_ms
            && self.streams.get(stream).is_some_and(is_undated)
            && env.links.get(from).is_some_and(dates);
        if !may_be_history {
            return false;
        }
        let Some(Inbound { repair, hearsay, .. }) = self.streams.get(stream) else { return false };
        match repair.as_ref().map(|repair| repair.since) {
            Some(since) if now.since(since) >= env.cx.config.repair_limit / 2 => return false,
            Some(_) => self.request_timeline(env, now, stream, [from]),
            // The baseline has dated the old streams of active publishers, unless one was announced since.
            None if *hearsay == Sequence::ZERO && self.is_active(env, stream) => return false,
            // A new search asks every source.
            None => self.look_for_missing(env, now, stream),
        }
        let repair = self.streams.get(stream).and_then(|inbound| inbound.repair.as_deref());
        repair.is_some_and(|repair| repair.timeline_requested.is_some())
    }

    /// Keeps a batch that was repaired late from the neighbors to which it is history. Their baseline may have left
    /// its stream out, and they would take it for new.
    pub(in crate::broadcast) fn omit_later_joiners(
        &self,
        env: &Env<'_>,
        now: Time,
        flood: &Flood,
        links: &mut Vec<LinkId>,
    ) {
        let predates = |moment| flood.batch.last() <= self.published_before(&flood.stream, Some(moment));
        if !links.is_empty() && predates(Moment::at(now).minus(ENDED_STREAM_LIFETIME_CROWDED / 2)) {
            links
                .retain(|id| !env.links.get(*id).and_then(|link| link.status.joined()).is_some_and(predates));
        }
    }

    pub(crate) fn send_timelines(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        streams: impl IntoIterator<Item = StreamId>,
    ) {
        let known = streams.into_iter().filter(|stream| self.timeline_of(env.cx, stream).is_some()).collect();
        let limit = env.cx.config.streams_max + env.cx.config.channels_per_join();
        if let Some(link) = env.links.get(id).filter(|link| link.features.contains(Features::CUSTODY)) {
            self.peers.of_mut(link).timelines.extend(known, limit);
            self.schedule_timelines(env, now, id);
        }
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

    /// Sends the next frame of a link's queue.
    pub(crate) fn flush_timelines(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let link = env
            .links
            .get(id)
            .filter(|link| link.carries_floods() && self.peers.of(link).timelines.is_ready());
        let Some((streams, ends_baseline)) = link.map(|link| self.peers.of_mut(link).timelines.next_frame())
        else {
            return;
        };
        let export = |stream| {
            let (contiguous, timeline) = self.timeline_of(env.cx, &stream)?;
            Some(StreamTimeline {
                position: Position { stream, contiguous },
                checkpoints: timeline.export(now, contiguous),
            })
        };
        let streams = streams.into_iter().filter_map(export).collect();
        env.links.send_extension(env.cx, id, &Extension::Timelines { streams, ends_baseline });
        self.schedule_timelines(env, now + FRAME_PAUSE, id);
    }

    /// The position and timeline of a stream that has begun. Uncommitted own messages are left out:
    /// they are history to nobody.
    fn timeline_of(&self, cx: &Context, stream: &StreamId) -> Option<(Sequence, &Timeline)> {
        let found = if cx.is_own(stream) {
            self.local.get(&stream.channel).map(|local| (local.committed, &local.timeline))
        } else {
            let inbound = self.streams.get(stream).filter(|inbound| inbound.proven || !inbound.presumed_old);
            inbound.map(|inbound| (inbound.stood(), &inbound.timeline))
        };
        found.filter(|(position, _)| *position > Sequence::ZERO)
    }

    pub(crate) fn on_timelines(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        streams: &[StreamTimeline],
        ends_baseline: bool,
    ) {
        if streams.len() == EXTENSION_STREAMS_MAX {
            self.baseline_grew = Some(now);
        }
        for timeline in streams {
            self.take_timeline(env, now, from, timeline);
        }
        if ends_baseline {
            self.on_baseline_end(env, now, from);
        }
    }

    fn take_timeline(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, told: &StreamTimeline) {
        let Position { stream, contiguous } = &told.position;
        let known = self.may_be_forgotten(env.cx, env.membership, stream)
            || self.streams.rests_beyond(stream, *contiguous);
        if known || env.cx.is_own(stream) || *contiguous == Sequence::ZERO {
            return;
        }
        let mut timeline = Timeline::default();
        timeline.merge(now, &told.checkpoints);
        let history = timeline.before(self.absence.joined());
        // A restored publisher may have committed these below an epoch that is retired here.
        if history < *contiguous {
            self.streams.readmit(stream.origin, stream.epoch);
        }
        let joining = self.baseline != Baseline::Known;
        let may_skip = joining || self.may_skip_late(env, now, &told.position, &timeline);
        let inbound = match self.streams.follow(stream, Sequence::ZERO, Evidence::Said, now) {
            Ok(inbound) => inbound,
            Err(Unfollowed::Full) if history < *contiguous => return self.refuse_stream(env.cx, now, stream),
            Err(Unfollowed::Full) => return env.cx.overloaded("streams"),
            Err(Unfollowed::Stale) => return,
        };
        inbound.dated_through = inbound.dated_through.max(*contiguous);
        if may_skip || inbound.presumed_old {
            inbound.presumed_old &= *contiguous < inbound.stood();
            inbound.timeline.merge(now, &told.checkpoints);
        }
        if may_skip && history > inbound.contiguous {
            inbound.is_past |= !joining;
            inbound.progress = now;
            inbound.repair = None;
            inbound.sources.note(from, *contiguous);
            self.streams.held_bytes -= inbound.skip_to(history);
            self.fingerprint = None;
            self.relay_timeline(env, now, stream);
            self.advance(env, now, stream);
        }
        self.note_source(env, now, from, stream, (Sequence::ZERO.next(), *contiguous), true);
    }

    /// Whether a timeline that arrives after the baseline may still mark messages as history.
    fn may_skip_late(&self, env: &Env<'_>, now: Time, position: &Position, timeline: &Timeline) -> bool {
        let stream = &position.stream;
        let begun = self.streams.rests_beyond(stream, Sequence::ZERO)
            || self.streams.get(stream).is_some_and(|inbound| {
                inbound.stood() > Sequence::ZERO && !self.is_inactive_and_unseen(env, stream, inbound)
            });
        // Timelines are not signed: a neighbor must not hide the new stream of a familiar member.
        let familiar = !self.has_ended(env.cx, env.membership, stream)
            && env
                .membership
                .members()
                .since(stream.origin)
                .is_some_and(|since| now.since(since) >= STREAMS_KNOWN_AFTER);
        // Patterns sort before single channels.
        let patterns =
            self.wanted_since.iter().take_while(|(channels, _)| !matches!(channels, Channels::One(_)));
        let wanted = patterns
            .chain(self.wanted_since.get_key_value(&Channels::One(stream.channel.clone())))
            .any(|(channels, since)| {
                channels.contains(&stream.channel) && timeline.before(*since) < position.contiguous
            });
        !begun && !familiar && !wanted
    }

    /// Whether a timeline could still mark missing messages of a stream as history.
    fn lacks_timeline(&self, env: &Env<'_>, stream: &StreamId, inbound: &Inbound) -> bool {
        if inbound.stood() == Sequence::ZERO {
            return !inbound.is_dated();
        }
        inbound.known_through() > inbound.dated_through && self.is_inactive_and_unseen(env, stream, inbound)
    }

    /// Whether a stream may have ended and none of it has arrived here. The neighbor that dated its beginning may
    /// have been cut off before its end.
    fn is_inactive_and_unseen(&self, env: &Env<'_>, stream: &StreamId, inbound: &Inbound) -> bool {
        !inbound.proven && inbound.is_dated() && !self.is_active(env, stream)
    }

    /// Whether a stream's publisher is known to be alive in that epoch. Outside a sampled table it is unknown.
    fn is_active(&self, env: &Env<'_>, stream: &StreamId) -> bool {
        env.membership.members().is_alive(stream.origin) && !self.has_ended(env.cx, env.membership, stream)
    }

    /// A subscription needs every message of some channels from this time on, also of streams that turn up late.
    pub(crate) fn want_since(&mut self, channels: Channels, since: Moment) {
        let earliest = self.wanted_since.entry(channels).or_insert(since);
        *earliest = since.min(*earliest);
    }

    /// The last message that a stream's timeline dates before a moment, or else before this node's join.
    pub(crate) fn published_before(&self, stream: &StreamId, moment: Option<Moment>) -> Sequence {
        let moment = moment.unwrap_or_else(|| self.absence.joined());
        self.streams.get(stream).map_or(Sequence::ZERO, |inbound| inbound.timeline.before(moment))
    }

    /// Only a custodian dates messages as they arrive.
    pub(crate) fn set_custodian(&mut self, now: Time, custodian: bool) {
        self.custodian = custodian;
        if custodian {
            self.checkpoint_streams(now);
        }
    }

    /// Accounts for time that this node's clock did not count.
    pub(crate) fn age_timelines(&mut self, lasted: Duration) {
        self.absence.age_by(lasted);
        self.streams.iter_mut().for_each(|(_, inbound)| inbound.timeline.age_by(lasted));
        self.local.values_mut().for_each(|local| local.timeline.age_by(lasted));
    }
}
