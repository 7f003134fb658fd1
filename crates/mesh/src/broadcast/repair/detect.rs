//! Detection of lost messages. This node tracks the messages that neighbors advertise, and starts a repair
//! when it lacks one of them.
//!
//! A missing message is first given time to arrive by push. That time adapts to how late messages have
//! recently arrived.

use std::time::Duration;

use peerchannel_wire::{Batch, Route, Sequence, StreamId, StreamRange};

use super::slow_parent::supplier;
use super::{LossRecovery, RecoveryParts};
use crate::broadcast::baseline::{is_revoked, needs_timeline, request_timeline};
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::stream::{Evidence, FollowError, PULL_TIMEOUT_MIN, Repair, StreamTable, is_active};
use crate::broadcast::tree::unsuppress;
use crate::context::{Moment, Timer};
use crate::input::LinkId;
use crate::membership::Certification;
use crate::time::Time;

/// Minimum wait before a missing message is pulled. The node waits because a neighbor usually pushes the
/// message soon.
pub(super) const REPAIR_MIN: Duration = Duration::from_millis(20);

/// Maximum wait before a missing message is pulled. The actual wait adapts to how late pushed messages have
/// recently arrived.
pub(super) const REPAIR_MAX: Duration = Duration::from_secs(1);

/// Maximum wait before a pull while neighbors are withholding messages. It is short, because few messages
/// then arrive by push.
const FALLBACK_DELAY_MAX: Duration = Duration::from_millis(40);

/// A range of one stream's messages that a neighbor has advertised to this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Advertised {
    first: Sequence,
    last: Sequence,
    /// Whether the neighbor has all chunks of every large message in the advertised range.
    is_complete: bool,
    /// Whether the range is a swarmed batch, which the swarm pulls. Repair pulls the others.
    is_offer: bool,
}

impl Advertised {
    /// Describes a range of messages that the neighbor has in full.
    pub(crate) const fn complete(first: Sequence, last: Sequence) -> Self {
        Self { first, last, is_complete: true, is_offer: false }
    }

    /// Describes a range of messages that the neighbor has, except that it may still lack chunks of the large
    /// ones.
    pub(crate) const fn partial(first: Sequence, last: Sequence) -> Self {
        Self { first, last, is_complete: false, is_offer: false }
    }

    /// Describes a swarmed batch that the neighbor has offered.
    pub(crate) const fn offered(first: Sequence, last: Sequence) -> Self {
        Self { first, last, is_complete: false, is_offer: true }
    }
}

impl LossRecovery {
    pub(crate) fn on_ihave(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        from: LinkId,
        ranges: &[StreamRange],
    ) {
        for range in ranges {
            self.send_test_pull(env, parts, now, from, range.stream(), range.last());
            // The neighbor may have only some chunks of a large message.
            self.note_source(
                env,
                parts,
                now,
                from,
                range.stream(),
                Advertised::partial(range.first(), range.last()),
            );
            if !parts.streams.is_swarmed(range.stream(), range.first()) {
                self.on_parent_ihave(env, parts, now, from, range);
            }
        }
    }

    /// Records that a neighbor has advertised messages of a stream, and starts to recover any of them that
    /// this node lacks.
    pub(crate) fn note_source(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        from: LinkId,
        stream: &StreamId,
        advertised: Advertised,
    ) {
        let Advertised { first, last: through, is_complete, is_offer } = advertised;
        if stream.origin == env.cx.me.node && stream.epoch >= env.cx.me.epoch {
            return;
        }
        if parts.streams.is_suppressed_by(stream, from) {
            if parts.tree.on_suppressed_position(env, parts.streams, now, from, stream, through) {
                parts.events.push_back(BroadcastEvent::PositionMoved(stream.clone()));
            }
            return;
        }
        if parts.streams.is_dormant_through(stream, through) || parts.streams.is_forgotten_own(env.cx, stream)
        {
            return; // nothing new in a dormant stream
        }
        // A node that returns hears of a change of rights as an expulsion first. Its repair then either gets the
        // messages under the new certificate, or reports them.
        let was_missed = || {
            let newest = parts.streams.get(stream).and_then(|inbound| inbound.timeline().newest());
            env.links.get(from).zip(newest).is_some_and(|(link, newest)| {
                newest <= Moment::at(link.since) && link.status.was_apart_at(now.since(link.since), newest)
            })
        };
        let is_expelled = env.membership.certification(env.cx, stream) == Certification::Expelled;
        if is_revoked(env, now, stream) || (is_expelled && !was_missed()) {
            return; // this node would not accept the messages
        }
        if parts.streams.request_age(env, from, stream) {
            return;
        }
        match parts.streams.follow(stream, Sequence::ZERO, Evidence::Advertised, now) {
            Ok(inbound) => {
                let is_new = !inbound.sources().has(from, Sequence::ZERO);
                inbound.note_advertised(from, through);
                // The sources asked earlier may be gone, or could not answer while they lacked the first
                // message.
                if (is_new || first == Sequence::ZERO.next())
                    && parts.baseline.may_be_history(env, now, stream)
                {
                    request_timeline(env, parts.streams, now, stream, [from]);
                }
                if let Some(range) = StreamRange::new(stream.clone(), first, through) {
                    parts.chunks.note_source(env, now, from, &range, is_complete);
                }
                self.detect_loss(env, parts, now, stream);
                if let Some(repair) = parts.streams.get_mut(stream).and_then(|i| i.repair_mut())
                    && !is_offer
                    && first <= repair.missing()
                    && repair.missing() <= through
                {
                    repair.record_advertised(from);
                }
            }
            Err(FollowError::Full) => parts.streams.refuse_stream(env.cx, now, stream),
            Err(FollowError::Stale | FollowError::Unselected) => {}
        }
    }

    /// Checks whether this node lacks a message of a stream that is known to exist. Starts or updates the
    /// stream's repair if so, and ends the repair otherwise.
    pub(crate) fn detect_loss(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        stream: &StreamId,
    ) {
        if !parts.baseline.is_known_in(parts.streams, stream) {
            return;
        }
        let Some(route) = parts.streams.get(stream).map(|inbound| inbound.route()) else { return };
        let fallback = parts.tree.needs_fallback_for(env, now, stream.origin, route);
        let Some(inbound) = parts.streams.get_mut(stream) else { return };
        // A message that is being reassembled is requested in chunks, and later messages can wait.
        let in_chunks = |missing: &Sequence| parts.chunks.is_receiving(stream, *missing);
        // Messages that neighbors suppress at this node's request are not missing.
        let missing = inbound.first_missing().filter(|next| !inbound.is_suppressed() && !in_chunks(next));
        if let Some(repair) = inbound.repair()
            && repair.asked().is_none()
            && missing != Some(repair.missing())
            && !inbound.flow().is_swarmed(repair.missing())
        {
            // The message arrived without a pull, which shows how long it is worth waiting.
            self.reorder_delay = (self.reorder_delay * 7 / 8).max(now.since(repair.since())).min(REPAIR_MAX);
        }
        let Some(missing) = missing else {
            inbound.flow_mut().end_wait();
            // A message whose only source disappeared still counts as missing, and is eventually reported.
            let next = inbound
                .first_missing()
                .is_none()
                .then(|| inbound.contiguous().next())
                .filter(|_| !inbound.is_suppressed());
            if inbound.repair().is_some_and(|repair| Some(repair.missing()) != next) {
                inbound.end_repair();
                env.cx.timers.cancel(&Timer::Repair(stream.clone()));
            }
            // The source may have disappeared while earlier messages were missing.
            if let Some(next) = next
                && inbound.take_orphaned()
                && inbound.repair().is_none()
            {
                inbound.begin_repair(next, now);
                env.cx.timers.set(Timer::Repair(stream.clone()), now + REPAIR_MAX);
            }
            return;
        };
        inbound.begin_waiting(now);
        // On a publisher's own tree, one parent pushes all messages in order.
        let is_hole = route == Route::OwnTree && inbound.flow().is_hole(missing);
        let longest = match (fallback, is_hole) {
            (true, _) => FALLBACK_DELAY_MAX,
            (false, true) => PULL_TIMEOUT_MIN,
            (false, false) => REPAIR_MAX,
        };
        let timeout =
            (self.reorder_delay * 3 / 2).max(parts.downloads.queue_time() / 2).clamp(REPAIR_MIN, longest);
        match inbound.repair_mut() {
            Some(repair) if repair.missing() == missing => {
                if is_hole && repair.asked().is_none() {
                    env.cx.timers.set_by(Timer::Repair(stream.clone()), now + PULL_TIMEOUT_MIN);
                }
            }
            Some(repair) => {
                // The repair has progressed: the serving neighbor continues, and earlier refusals no longer
                // apply.
                repair.advance(missing, now);
                let asked = repair.asked();
                let rtt = asked.and_then(|id| env.links.get(id)).map_or(Duration::ZERO, |l| l.rtt);
                let wait = if asked.is_some() { PULL_TIMEOUT_MIN.max(rtt * 4).max(timeout) } else { timeout };
                let due = inbound.flow().due(env.cx.health.factor(now)).filter(|_| asked.is_none());
                let next_poll = due.map_or(now + wait, |due| due.min(now + wait));
                let next_poll = self.trial_or(now, supplier(env, parts, stream), next_poll);
                env.cx.timers.set(Timer::Repair(stream.clone()), next_poll);
            }
            None => {
                inbound.begin_repair(missing, now);
                let rtt =
                    inbound.sources().iter().filter_map(|(id, _)| env.links.get(id)).map(|l| l.rtt).min();
                let wait = timeout.max(rtt.unwrap_or_default() * 3 / 2);
                env.cx.timers.set(Timer::Repair(stream.clone()), now + wait);
                let sources: Vec<LinkId> = inbound.sources().iter().map(|(id, _)| id).collect();
                request_timeline(env, parts.streams, now, stream, sources);
            }
        }
    }

    /// Adapts the time that this node waits before it pulls a missing message. Called when a pulled message
    /// arrives.
    ///
    /// If the message came from the neighbor that was asked, the wait shrinks. If another neighbor pushed it,
    /// the pull was premature and the wait doubles.
    pub(crate) fn update_reorder_delay(
        &mut self,
        streams: &StreamTable,
        stream: &StreamId,
        batch: &Batch,
        sources: &[LinkId],
    ) {
        let Some(repair) = streams.get(stream).and_then(|inbound| inbound.repair()) else {
            return;
        };
        let Some(asked) = repair.asked() else { return };
        if batch.first() <= repair.missing() && repair.missing() <= batch.last() {
            self.reorder_delay = if sources.contains(&asked) {
                self.reorder_delay * 7 / 8
            } else {
                (self.reorder_delay * 2).clamp(REPAIR_MIN, REPAIR_MAX)
            };
        }
    }

    /// Defers a batch that may predate this node's join. If the batch's timestamp is earlier than the join,
    /// requests the stream's timeline, which shows whether the batch is history. Returns `true` if the caller
    /// must drop the batch because that timeline has not arrived yet.
    ///
    /// Accepting the batch at once would be wrong if it is history. This node would record it as new, and so
    /// would every neighbor to which this node forwards it.
    ///
    /// If the timeline shows that the batch is new, this node pulls the batch again. A wrong timestamp
    /// therefore only delays the batch.
    pub(crate) fn defer_until_dated(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        from: LinkId,
        (stream, last): (&StreamId, Sequence),
        published_ms: u64,
    ) -> bool {
        if !needs_timeline(env, parts.streams, from, (stream, last), published_ms) {
            return false;
        }
        let Some(inbound) = parts.streams.get(stream) else { return false };
        match inbound.repair().map(Repair::since) {
            Some(since) if now.since(since) >= env.cx.config.repair_limit / 2 => return false,
            Some(_) => request_timeline(env, parts.streams, now, stream, [from]),
            // The baseline has dated the old streams of active publishers, unless one was announced since.
            None if inbound.hearsay() == Sequence::ZERO && is_active(env, stream) => return false,
            // A new repair requests the timeline from every source.
            None => self.detect_loss(env, parts, now, stream),
        }
        let repair = parts.streams.get(stream).and_then(|inbound| inbound.repair());
        repair.is_some_and(|repair| repair.timeline_requested().is_some())
    }

    /// Opts back in to streams that this node had opted out of, and repairs their missing messages.
    pub(crate) fn resume_streams(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        streams: &[StreamId],
    ) {
        unsuppress(env.cx, parts.streams, streams);
        for stream in streams {
            self.detect_loss(env, parts, now, stream);
        }
    }

    /// Fetches messages that this node skipped because it had opted out of their stream, starting at the
    /// sequence `first`. Called when a neighbor requests one of those messages from this node.
    pub(crate) fn fetch_skipped(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        stream: &StreamId,
        first: Sequence,
    ) {
        // A node that is about to stand in leaves the pull unanswered, and the neighbor repeats it.
        if parts.streams.selection().includes(stream)
            && parts.streams.rewind_skipped(stream, first.previous())
        {
            self.resume_streams(env, parts, now, std::slice::from_ref(stream));
            env.cx.timers.set_by(Timer::Repair(stream.clone()), now);
        }
    }
}
