//! Repair: detecting missing messages, and giving up on them. `ask` sends pulls, and `serve` answers them.
//!
//! A neighbor answers a pull with the payload, `Gone` or `NotFromMe`. When every neighbor that announced a
//! range has refused it, or the repair limit expires, the application gets an exact gap and the stream
//! continues (docs/protocol.md section 4).

use std::time::Duration;

use peerchannel_wire::{Batch, Route, Sequence, StreamId, StreamRange};

use crate::broadcast::chunked::reassembly::Reassembly;
use crate::broadcast::stream::baseline::Baseline;
use crate::broadcast::stream::inbound::Repair;
use crate::broadcast::stream::table::{Evidence, Unfollowed};
use crate::broadcast::{Broadcast, Env};
use crate::context::Timer;
use crate::input::LinkId;
use crate::output::{Event, GapReason};
use crate::time::Time;

/// Shortest wait for a missing message to come by itself: the flood usually brings it.
pub(super) const REPAIR_MIN: Duration = Duration::from_millis(20);

/// Longest such wait, however late messages have come of late.
pub(super) const REPAIR_MAX: Duration = Duration::from_secs(1);

/// Where neighbors keep messages back, few come by themselves.
const FALLBACK_DELAY_MAX: Duration = Duration::from_millis(40);

/// Shortest wait for an asked neighbor before another is asked.
pub(in crate::broadcast) const ANSWER_MIN: Duration = Duration::from_millis(250);

/// After every announcer refused: long enough for the others to answer a digest. Times the local
/// health, as waits before other verdicts.
const LAST_CHANCE: Duration = Duration::from_millis(2500);

/// How often is looked whether a search can go on while no neighbor can be asked.
pub(super) const RETRY: Duration = Duration::from_secs(1);

impl Broadcast {
    /// A neighbor has shown that it has messages of a stream, from the first to the last.
    pub(crate) fn note_source(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        stream: &StreamId,
        (first, through): (Sequence, Sequence),
        whole: bool,
    ) {
        if stream.origin == env.cx.me.node && stream.epoch >= env.cx.me.epoch {
            return;
        }
        if self.is_spared_by(stream, from) {
            return self.pass_over(env, now, from, stream, through);
        }
        if self.streams.rests_beyond(stream, through) {
            return; // nothing new of a stream that is silent for long
        }
        if env.membership.certificates().has_expelled(stream.origin) {
            return; // its sender has not heard yet that the origin is no member any more
        }
        match self.streams.follow(stream, Sequence::ZERO, Evidence::Said, now) {
            Ok(inbound) => {
                let is_new = !inbound.sources.has(from, Sequence::ZERO);
                inbound.note_told(from, through);
                // Those asked before may be gone, or could not answer while they lacked the first message.
                if (is_new || first == Sequence::ZERO.next()) && self.may_be_history(env, now, stream) {
                    self.request_timeline(env, now, stream, [from]);
                }
                if let Some(range) = StreamRange::new(stream.clone(), first, through) {
                    self.note_large_source(env, now, from, &range, whole);
                }
                self.look_for_missing(env, now, stream);
                if let Some(repair) = self.streams.get_mut(stream).and_then(|i| i.repair.as_mut())
                    && first <= repair.missing
                    && repair.missing <= through
                {
                    repair.shown.insert(from);
                }
            }
            Err(Unfollowed::Full) => self.refuse_stream(env.cx, now, stream),
            Err(Unfollowed::Stale) => {}
        }
    }

    pub(crate) fn on_announce(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, ranges: &[StreamRange]) {
        for range in ranges {
            self.try_out(env, now, from, range.stream(), range.last());
            // Of a large one it may have a part so far.
            self.note_source(env, now, from, range.stream(), (range.first(), range.last()), false);
            if self.is_striped(range.stream(), range.last()) {
                self.pull_announced_stripes(env, from, range);
            } else {
                self.note_unsent(env.cx, now, from, range);
            }
        }
    }

    /// Begins, continues or ends the search for missing messages of a stream.
    pub(in crate::broadcast) fn look_for_missing(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        if self.baseline != Baseline::Known {
            return;
        }
        let Some(route) = self.streams.get(stream).map(|inbound| inbound.route) else { return };
        let fallback = self.needs_fallback_for(env, now, stream.origin, route);
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        // What comes in chunks is asked for in chunks, and what is behind it has time.
        let in_chunks = |missing: &Sequence| {
            self.reassemblies.get(&(stream.clone(), *missing)).is_some_and(Reassembly::is_live)
        };
        // What neighbors keep from here is not missed.
        let missing = inbound
            .first_missing()
            .filter(|next| !inbound.is_spared() && (self.reassemblies.is_empty() || !in_chunks(next)));
        if let Some(repair) = &inbound.repair
            && repair.asked.is_none()
            && missing != Some(repair.missing)
            && !inbound.flow.is_striped(repair.missing)
        {
            // It came by itself: that is how long it is worth waiting.
            self.reorder_delay = (self.reorder_delay * 7 / 8).max(now.since(repair.since)).min(REPAIR_MAX);
        }
        let Some(missing) = missing else {
            inbound.flow.rest();
            // A message whose only source disappeared is still missed, and reported in the end.
            let next = inbound
                .first_missing()
                .is_none()
                .then(|| inbound.contiguous.next())
                .filter(|_| !inbound.is_spared());
            if inbound.repair.take_if(|repair| Some(repair.missing) != next).is_some() {
                env.cx.timers.cancel(&Timer::Repair(stream.clone()));
            }
            return;
        };
        inbound.flow.wait(now, inbound.contiguous, inbound.known_through());
        // On an own tree one parent sends everything, in order.
        let is_hole = route == Route::OwnTree && inbound.flow.is_hole(missing);
        let longest = match (fallback, is_hole) {
            (true, _) => FALLBACK_DELAY_MAX,
            (false, true) => ANSWER_MIN,
            (false, false) => REPAIR_MAX,
        };
        let patience = (self.reorder_delay * 3 / 2).clamp(REPAIR_MIN, longest);
        match &mut inbound.repair {
            Some(repair) if repair.missing == missing => {
                if is_hole && repair.asked.is_none() {
                    env.cx.timers.set_by(Timer::Repair(stream.clone()), now + ANSWER_MIN);
                }
            }
            Some(repair) => {
                // Progress: the neighbor that is serving goes on; refusals were about another.
                let asked_to = repair.asked_to;
                let asked = repair.asked.filter(|_| missing <= asked_to);
                **repair = Repair { asked, asked_to, ..Repair::new(missing, now) };
                let rtt = asked.and_then(|id| env.links.get(id)).map_or(Duration::ZERO, |l| l.rtt);
                let wait = if asked.is_some() { ANSWER_MIN.max(rtt * 4).max(patience) } else { patience };
                let due = inbound.flow.due(env.cx.health.factor(now)).filter(|_| asked.is_none());
                let look_by = inbound.flow.look_by(due.map_or(now + wait, |due| due.min(now + wait)));
                env.cx.timers.set(Timer::Repair(stream.clone()), look_by);
            }
            None => {
                inbound.repair = Some(Box::new(Repair::new(missing, now)));
                let rtt = inbound.sources.iter().filter_map(|(id, _)| env.links.get(id)).map(|l| l.rtt).min();
                let wait = patience.max(rtt.unwrap_or_default() * 3 / 2);
                env.cx.timers.set(Timer::Repair(stream.clone()), now + wait);
                let sources: Vec<LinkId> = inbound.sources.iter().map(|(id, _)| id).collect();
                self.request_timeline(env, now, stream, sources);
            }
        }
    }

    /// Learns from what came while it was being pulled: by the neighbor that was asked, or by
    /// itself after all, so that asking was too soon.
    pub(in crate::broadcast) fn learn_reorder_delay(
        &mut self,
        stream: &StreamId,
        batch: &Batch,
        sources: &[LinkId],
    ) {
        let Some(repair) = self.streams.get(stream).and_then(|inbound| inbound.repair.as_ref()) else {
            return;
        };
        let Some(asked) = repair.asked else { return };
        if batch.first() <= repair.missing && repair.missing <= batch.last() {
            self.reorder_delay = if sources.contains(&asked) {
                self.reorder_delay * 7 / 8
            } else {
                (self.reorder_delay * 2).clamp(REPAIR_MIN, REPAIR_MAX)
            };
        }
    }

    /// All that are known to have the first missing message said no, or there is nobody.
    pub(super) fn nobody_serves(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        // Where processes wait for processors, answers do too.
        let last_chance = LAST_CHANCE * env.cx.health.factor(now);
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        let gap_end = inbound.first_gap_end();
        let Some(repair) = &mut inbound.repair else { return };
        let (false, Some(gap_end)) = (repair.refused.is_empty(), gap_end) else {
            // Whoever announced it is gone, and another's digest may name it; or it came just
            // now and is being verified.
            return env.cx.timers.set(Timer::Repair(stream.clone()), now + RETRY);
        };
        let news = repair.refused_by_all.is_none();
        let since = *repair.refused_by_all.get_or_insert(now);
        if now.since(since) < last_chance {
            env.cx.timers.set(Timer::Repair(stream.clone()), since + last_chance);
            if news {
                // Others may have it without having said so.
                self.compare_before_gap(env, now, stream);
            }
            return;
        }
        let reason = if repair.refused.values().any(|(reason, _)| *reason == GapReason::Filtered) {
            GapReason::Filtered
        } else {
            GapReason::Gone
        };
        let refused_through = repair.refused.values().map(|(_, last)| *last).min();
        let last = refused_through.map_or(gap_end, |last| last.min(gap_end));
        self.give_up(env, now, stream, last, reason);
    }

    /// Reports the messages from the first missing one to `last` as lost, and goes on.
    pub(in crate::broadcast) fn give_up(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        stream: &StreamId,
        last: Sequence,
        reason: GapReason,
    ) {
        let past = stream.origin == env.cx.me.node || self.is_forgotten_history(env, stream);
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        inbound.presumed_old |= past && stream.origin != env.cx.me.node;
        // What was fetched for others is no loss to the application.
        let past = past || last <= inbound.stood();
        let first = inbound.stood().next();
        let dropped = inbound.skip_to(last);
        inbound.repair = None;
        self.streams.held_bytes -= dropped;
        if !past {
            env.cx.stats.gaps += last.get().saturating_sub(first.get()) + 1;
            env.cx.emit(Event::Gap { stream: stream.clone(), first, last, reason });
        }
        self.note_activity(env, now);
        // It is done with here, as what is delivered is.
        self.acknowledge(now, stream);
        // Digests omit an ended stream of which nothing arrived.
        if !past && self.streams.get(stream).is_some_and(|inbound| inbound.is_dated() && !inbound.proven) {
            self.relay_timeline(env, now, stream);
        }
        self.advance(env, now, stream);
    }

    pub(crate) fn on_refused_range(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        ranges: &[StreamRange],
        reason: GapReason,
    ) {
        if let Some(link) = env.links.get(from) {
            self.peers.of_mut(link).tried_out = None;
        }
        for range in ranges {
            self.refused_chunks(env, now, from, range);
            if self.refused_trial(env.cx, now, from, range.stream()) {
                continue;
            }
            let Some(inbound) = self.streams.get_mut(range.stream()) else { continue };
            let Some(repair) = &mut inbound.repair else { continue };
            if range.first() <= repair.missing && repair.missing <= range.last() {
                repair.refused.insert(from, (reason, range.last()));
                env.cx.timers.set_by(Timer::Repair(range.stream().clone()), now);
                // Messages that predate the join are no gap.
                self.request_timeline(env, now, range.stream(), [from]);
            }
        }
    }
}
