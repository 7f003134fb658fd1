//! Handling of a congested parent, which pushes slowly and announces messages instead.
//!
//! The bottleneck is either the parent or this node's downlink. Pulling from other neighbors would fill a
//! slow downlink with duplicates, while waiting for a slow parent would delay the whole subtree. So the node
//! pulls from the parent, and occasionally pulls one message from another neighbor. If that one is much
//! faster, it becomes the parent (docs/protocol.md section 4.5).

use std::time::Duration;

use peerchannel_wire::limits::BATCH_BYTES_MAX;
use peerchannel_wire::{ControlFrame, Features, Flood, Route, Sequence, StreamId, StreamRange, Tree};

use super::search::ANSWER_MIN;
use crate::broadcast::{Broadcast, Env};
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::time::Time;

/// Another neighbor is tried when the parent has been behind for so long; then after twice as long.
pub(in crate::broadcast) const TRY_AFTER: Duration = Duration::from_millis(250);

/// The longest pause between two trials, each of which costs a slow line a batch that comes twice.
const TRY_AFTER_MAX: Duration = Duration::from_secs(8);

/// How many times as fast as the parent a neighbor has to be to take its place.
const FASTER: u128 = 4;

/// What the parent sent longer ago than this counts half.
const LATELY: Duration = Duration::from_secs(8);

/// How a parent gets on with a long queue.
#[derive(Debug)]
pub(crate) struct Backlog {
    /// Since when it has one, and what new came of it since then, in bytes.
    since: Time,
    pushed: usize,
    /// When another neighbor is tried, and how long after the trial before.
    try_at: Time,
    pause: Duration,
    /// Who was asked for one message, and when.
    trial: Option<(LinkId, Time)>,
}

impl Backlog {
    pub(in crate::broadcast) const fn new(since: Time, try_at: Time) -> Self {
        Self { since, pushed: 0, try_at, pause: TRY_AFTER, trial: None }
    }

    fn note_pushed(&mut self, now: Time, bytes: usize) {
        self.pushed += bytes;
        let since = now.since(self.since);
        if since > LATELY {
            (self.since, self.pushed) = (self.since + since / 2, self.pushed / 2);
        }
    }

    /// How long the next batch may take: as long as the parent took for so many bytes lately. None: not
    /// long, or nothing comes of the parent. `most`: what the largest one takes at the least rate.
    pub(in crate::broadcast) fn batch_time(&self, now: Time, most: Duration) -> Option<Duration> {
        let since = now.since(self.since);
        if self.pushed == 0 {
            return (since < most).then_some(most);
        }
        let time = since.as_micros() * BATCH_BYTES_MAX as u128 / self.pushed as u128;
        let time = Duration::from_micros(u64::try_from(time).unwrap_or(u64::MAX)).min(most);
        (time >= ANSWER_MIN / 2).then_some(time)
    }

    pub(in crate::broadcast) const fn try_at(&self) -> Time {
        self.try_at
    }

    /// Whether another neighbor is to be tried now. One that did not answer yet while messages come
    /// shares a slow line with the parent.
    fn is_due(&mut self, now: Time) -> bool {
        if now < self.try_at {
            return false;
        }
        if self.pushed > 0 {
            self.pause = (self.pause * 2).min(TRY_AFTER_MAX);
        }
        self.try_at = now + self.pause;
        let waits = |(_, asked_at): (LinkId, Time)| now.since(asked_at) < TRY_AFTER_MAX;
        self.pushed == 0 || !self.trial.is_some_and(waits)
    }

    /// The neighbor that was tried sent so many bytes after so long. Says whether it is much faster than
    /// the parent, of which as much may be half here.
    fn is_outdone(&mut self, now: Time, bytes: usize, after: Duration) -> bool {
        let parent = (self.pushed + bytes) as u128 * after.as_micros().max(1000);
        let outdone = bytes as u128 * now.since(self.since).as_micros() >= FASTER * parent;
        if !outdone && self.pushed > 0 {
            self.pause = TRY_AFTER_MAX;
            self.try_at = now + self.pause;
        }
        outdone
    }
}

impl Broadcast {
    /// Who would push messages tells of them instead: it is asked for them at once, and sends them after
    /// what is in its queue.
    pub(in crate::broadcast) fn note_unsent(
        &mut self,
        cx: &mut Context,
        now: Time,
        from: LinkId,
        range: &StreamRange,
    ) {
        let stream = range.stream();
        if self.parent_of(stream) != Some(from) {
            return;
        }
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        let Some(first) = inbound.flow.note_unsent(now, range.first(), range.last()) else { return };
        let is_hole = inbound.first_gap_end().is_some_and(|end| end < range.last());
        let Some(repair) = &mut inbound.repair else { return };
        // The others were asked of a neighbor already, this one or another.
        let asked_to = repair.asked.map_or(Sequence::ZERO, |_| repair.asked_to);
        let first = first.max(inbound.contiguous.max(asked_to).next());
        let Some(news) = StreamRange::new(stream.clone(), first, range.last()) else { return };
        // Who says more and more must not put off the search for what is missing.
        if repair.asked == Some(from) {
            repair.asked_to = range.last();
        } else if repair.asked.is_none() && !is_hole {
            repair.ask(now, from, range.last());
            cx.timers.set(Timer::Repair(stream.clone()), now + ANSWER_MIN);
        }
        cx.send_control(from, ControlFrame::Pull(vec![news]));
    }

    /// Asks another neighbor than the parent for one message, if it is time for that.
    pub(super) fn try_another(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        let parent = self.parent_of(stream);
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        let missing = inbound.contiguous.next();
        if inbound.flow.is_striped(missing) {
            // Stripes do not come from the parent, so its pace says nothing.
            inbound.flow.backlog = None;
        }
        let Some(backlog) = &mut inbound.flow.backlog else { return };
        if !backlog.is_due(now) {
            return;
        }
        // Who is asked for more already would take this for all that is missing.
        let asked = inbound.repair.as_ref().and_then(|repair| repair.asked);
        let tried = backlog.trial.map(|(tried, _)| tried);
        let is_other = |id| ![parent, asked, tried].contains(&Some(id));
        let others = inbound.sources.iter().filter(|(id, has)| is_other(*id) && *has >= missing);
        let others = others.filter_map(|(id, _)| env.links.get(id));
        let able =
            others.filter(|link| link.carries_floods() && env.policy.scores().of(link).unanswered.is_none());
        // Each in its turn.
        let next = able.map(|link| link.id).min_by_key(|id| (tried > Some(*id), *id));
        let (Some(next), Some(question)) = (next, StreamRange::new(stream.clone(), missing, missing)) else {
            return;
        };
        backlog.trial = Some((next, now));
        env.cx.send_control(next, ControlFrame::Pull(vec![question]));
    }

    /// Something came of a stream whose parent has a long queue.
    pub(in crate::broadcast) fn compare_with_parent(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        flood: &Flood,
    ) {
        let (stream, bytes) = (&flood.stream, flood.batch.encoded().len());
        let parent = self.parent_of(stream);
        let rtt = env.links.get(from).map_or(Duration::ZERO, |link| link.rtt);
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        let is_news = !inbound.has_all(flood.batch.first(), flood.batch.last());
        let Some(backlog) = &mut inbound.flow.backlog else { return };
        if parent == Some(from) {
            if is_news {
                backlog.note_pushed(now, bytes);
            }
            return;
        }
        let Some((_, asked_at)) = backlog.trial.take_if(|(tried, _)| *tried == from) else { return };
        if backlog.is_outdone(now, bytes, now.since(asked_at).saturating_sub(rtt)) {
            self.replace_parent(env, now, from, stream, flood.batch.last());
        }
    }

    /// The neighbor that was tried has no such message any more. If nothing comes of the parent either, how
    /// much else it lacks is worth knowing.
    pub(super) fn refused_trial(
        &mut self,
        cx: &mut Context,
        now: Time,
        from: LinkId,
        stream: &StreamId,
    ) -> bool {
        let Some(inbound) = self.streams.get_mut(stream) else { return false };
        let Some(backlog) = &mut inbound.flow.backlog else { return false };
        if backlog.trial.take_if(|(tried, _)| *tried == from).is_none() {
            return false;
        }
        if backlog.pushed == 0 {
            inbound.flow.backlog = None;
            self.ask_for_all(cx, now, from, stream, Sequence::ZERO);
        }
        true
    }

    /// Asks a neighbor for everything that is missing after a message.
    fn ask_for_all(&mut self, cx: &mut Context, now: Time, from: LinkId, stream: &StreamId, after: Sequence) {
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        let through = inbound.known_through();
        if let Some(repair) = &mut inbound.repair {
            repair.ask(now, from, through);
        }
        let range = |(first, last): (Sequence, Sequence)| {
            StreamRange::new(stream.clone(), first.max(after.next()), last)
        };
        let missing: Vec<StreamRange> = inbound.missing(through).into_iter().filter_map(range).collect();
        if !missing.is_empty() {
            cx.send_control(from, ControlFrame::Pull(missing));
        }
    }

    /// Takes everything after a message from this neighbor from now on.
    fn replace_parent(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        by: LinkId,
        stream: &StreamId,
        came: Sequence,
    ) {
        let parent = self.parent_of(stream);
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        inbound.flow.stop();
        let route = inbound.route;
        self.ask_for_all(env.cx, now, by, stream, came);
        self.graft_to_source(env, now, by, stream.origin, route);
        let before =
            parent.filter(|parent| route == Route::OwnTree && env.links.supports(*parent, Features::TREES));
        if let Some(before) = before {
            env.cx.stats.cuts += 1;
            env.cx.send_control(before, ControlFrame::Cut(vec![Tree::Own(stream.origin)]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn a_batch_takes_as_long_as_the_parent_took_for_as_much() {
        let ms = |ms| Some(Duration::from_millis(ms));
        for (pushed, after, expected) in [
            (0, 999, Some(SECOND)),
            (0, 1000, None), // nothing comes
            (BATCH_BYTES_MAX, 600, ms(600)),
            (BATCH_BYTES_MAX * 4, 2000, ms(500)),
            (BATCH_BYTES_MAX, 3000, Some(SECOND)),
            (BATCH_BYTES_MAX * 100, 1000, None), // not worth waiting for
        ] {
            let backlog = Backlog { pushed, ..Backlog::new(at(0), at(250)) };
            assert_eq!(backlog.batch_time(at(after), SECOND), expected, "{pushed} B after {after} ms");
        }
    }

    #[test]
    fn only_who_is_much_faster_outdoes_the_parent() {
        for (pushed, bytes, after, outdone) in [
            (0, 8192, 10, true),
            (0, 8192, 200, false), // a batch of the parent may be half here
            (8192, 8192, 10, true),
            (65_536, 8192, 30, false),
            (65_536, 65_536, 50, true),
        ] {
            let mut backlog = Backlog { pushed, ..Backlog::new(at(0), at(250)) };
            let came = at(500 + after);
            let context = format!("{bytes} B after {after} ms, {pushed} B of the parent");
            assert_eq!(backlog.is_outdone(came, bytes, Duration::from_millis(after)), outdone, "{context}");
            let rests = !outdone && pushed > 0;
            assert_eq!(backlog.try_at == came + TRY_AFTER_MAX, rests, "{context}");
        }
    }

    #[test]
    fn nobody_is_tried_while_an_answer_may_be_behind_what_the_parent_sends() {
        let mut backlog = Backlog::new(at(0), at(250));
        assert!(!backlog.is_due(at(249)) && backlog.is_due(at(250)));
        backlog.trial = Some((LinkId(1), at(250)));
        assert!(backlog.is_due(at(500)), "nothing comes of the parent");
        backlog.trial = Some((LinkId(2), at(500)));
        backlog.pushed = 1000;
        let due = (6..200).map(|n| n * 100).find(|ms| backlog.is_due(at(*ms)));
        assert!(due.is_some_and(|ms| ms >= 8500), "eight seconds after the trial at the earliest: {due:?}");
    }
}
