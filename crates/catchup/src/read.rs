//! The step that executes a plan. Each range is read from the source that can supply the most contiguous messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;

use peerchannel_mesh::{GapReason, IncompleteReason};
use peerchannel_wire::limits::REPLAY_RANGES_MAX;
use peerchannel_wire::{
    LoggedBatch, Position, ReplayReply, ReplayRequest, Sequence, StreamId, StreamRange, Tier,
};

use crate::awaited::Awaited;
use crate::context::{Context, Stage};
use crate::draft::CursorAdditions;
use crate::env::{Failure, Source};
use crate::io::{Input, Item, Wait};
use crate::listing::{Listing, Purpose};
use crate::part::Part;
use crate::predecessors::Now;
use crate::survey::Survey;
use crate::turn::{IDLE_MAX, Turn};

/// How a pass handles planned messages that no source can supply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    /// If a source supplied less than it listed, stop reading and query the sources again. Otherwise report a
    /// gap.
    Retry,
    Gap,
    /// Report a gap, even if an archive that did not answer may have the messages.
    Abandon,
    /// Stop reading the stream at the first missing message, and report no gap. Used when only this node's
    /// own archive and memory were queried.
    Stop,
}

/// The result of a pass.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outcome {
    /// `false` if the sources must be asked for new listings before the rest can be read.
    pub(crate) is_complete: bool,
    pub(crate) has_delivered: bool,
    /// Whether an archive did not answer, or failed to send what it had listed.
    pub(crate) awaits_archive: bool,
    /// Whether the archives have yet to be asked about a predecessor for which a stream is waiting. Their answer may
    /// show that the subscription has already read it.
    pub(crate) needs_lookup: bool,
    /// Whether a stream still waits for its predecessor.
    pub(crate) has_deferred: bool,
}

/// One attempt to read all message ranges of a plan from the sources.
///
/// A stream's *predecessor* is its publisher's last message before a restart, which must be delivered first.
pub(crate) struct Pass {
    state: State,
    sources: Vec<Source>,
    missing: Missing,
    /// The parts that one request can name, those that wait for a place among them, and the deferred ones.
    active: Vec<Part>,
    waiting: VecDeque<Part>,
    aside: Vec<Part>,
    /// The archives that did not answer. A stream stops at the first missing message that one of them may have.
    awaited: Awaited,
    /// The streams that wait for their predecessor. Each value holds the predecessor, and the last sequence number
    /// that this pass has skipped in the waiting stream.
    deferred: BTreeMap<StreamId, (Position, Sequence)>,
    /// The streams that have waited too long for their predecessor. If this is `Some`, the streams outside the set
    /// keep waiting, because an archive may list their predecessor in a later page.
    overdue: Option<BTreeSet<StreamId>>,
    needs_lookup: bool,
    /// Whether a stream waits for a predecessor that no source has listed, although no archive is awaited.
    seeks_predecessors: bool,
    /// Whether the survey had an archive of all channels, and whether it left streams out.
    is_archived: bool,
    is_truncated: bool,
    /// Whether a source supplied less than it listed.
    is_stale: bool,
    steps_before: u64,
}

/// ```text
///  Listing ─► Selecting ─ a source ─► Queued ─ the turn ─► Fetching ─┐
///              │  ▲ ◄────────────────────────────────────────────────┘
///              ▼  └─ gaps
///             done
/// ```
enum State {
    /// The latest values come before the subscription's first cursor.
    Listing(Box<Listing>, CursorAdditions),
    /// Waits for room, and then reports gaps or selects a source.
    Selecting,
    /// Waits for a turn to ask the source with this index.
    Queued(usize),
    Fetching(Fetch),
}

/// One turn with one source.
struct Fetch {
    source: usize,
    /// For each requested stream, the index of its active part and the last requested sequence.
    asked: BTreeMap<StreamId, (usize, Sequence)>,
    turn: Turn,
    steps_before: u64,
}

/// The result of a frame: read on, or end the turn and say whether the source supplied less than it listed.
type Flow = Result<ControlFlow<bool>, Failure>;

impl Pass {
    pub(crate) fn new(cx: &mut Context<'_>, survey: &Survey, parts: Vec<Part>, missing: Missing) -> Self {
        cx.outputs.wait_for(Wait::Room);
        Self {
            state: State::Selecting,
            sources: survey.sources.iter().map(|(source, _)| *source).collect(),
            missing,
            active: Vec::new(),
            waiting: parts.into(),
            aside: Vec::new(),
            awaited: cx.planner.awaited(survey),
            deferred: BTreeMap::new(),
            overdue: None,
            needs_lookup: false,
            seeks_predecessors: true,
            is_archived: survey.is_archived(),
            is_truncated: survey.is_truncated(),
            is_stale: false,
            steps_before: cx.outputs.steps(),
        }
    }

    /// Makes the pass begin by adding `additions` to the subscription's cursor. Before the first cursor, it lists the
    /// latest values of `value_sources`, if they are wanted.
    pub(crate) fn begin_with(
        mut self,
        cx: &mut Context<'_>,
        additions: CursorAdditions,
        value_sources: Option<Vec<Source>>,
    ) -> Self {
        match value_sources {
            Some(sources) if *cx.stage == Stage::Unstarted => {
                self.state = State::Listing(Listing::new(cx, sources, Purpose::First), additions);
            }
            _ => self.start(cx, &additions, None),
        }
        self
    }

    pub(crate) fn in_backlog(self, overdue: Option<BTreeSet<StreamId>>) -> Self {
        Self { overdue, ..self }
    }

    /// Makes the pass read the streams whose predecessors no source has listed, unless an archive is awaited.
    pub(crate) const fn give_up_predecessors(&mut self) {
        self.seeks_predecessors = false;
    }

    /// Returns the outcome once the pass has ended. The subscription has room then.
    pub(crate) fn handle(&mut self, cx: &mut Context<'_>, input: Input) -> Option<Outcome> {
        match std::mem::replace(&mut self.state, State::Selecting) {
            State::Listing(mut listing, additions) => match listing.handle(cx, input) {
                Some(last_value) => {
                    self.start(cx, &additions, last_value);
                    cx.outputs.wait_for(Wait::Room);
                }
                None => self.state = State::Listing(listing, additions),
            },
            State::Selecting => return self.select(cx),
            State::Queued(source) => self.state = State::Fetching(self.ask(cx, source)),
            State::Fetching(mut fetch) => match self.fetch(cx, &mut fetch, input) {
                Ok(ControlFlow::Continue(())) => self.state = State::Fetching(fetch),
                Ok(ControlFlow::Break(was_short)) => self.end_turn(cx, was_short),
                Err(failure) => self.fail(cx, &fetch, failure),
            },
        }
        None
    }

    fn start(&mut self, cx: &mut Context<'_>, additions: &CursorAdditions, last_value: Option<Item>) {
        cx.start(additions, last_value);
        if self.is_truncated {
            cx.outputs.report(IncompleteReason::HistoryTruncated);
        }
        if !self.is_archived {
            // Only memory has the messages, so the live queue must not overflow while they are read.
            cx.env.apply_backpressure();
        }
        self.steps_before = cx.outputs.steps();
    }

    fn select(&mut self, cx: &mut Context<'_>) -> Option<Outcome> {
        loop {
            if self.missing == Missing::Retry
                && self.is_stale
                && self.active.iter().any(|part| part.hole().is_some())
            {
                return Some(self.outcome(cx, false));
            }
            let gaps = self.pass_holes(cx);
            if !gaps.is_empty() {
                cx.outputs.deliver(gaps);
                cx.outputs.wait_for(Wait::Room);
                return None;
            }
            self.active.retain(|part| part.read < part.end);
            self.aside.extend(self.active.extract_if(.., |part| self.deferred.contains_key(&part.stream)));
            if self.deferred.values().any(|(predecessor, _)| cx.planner.has_read(predecessor)) {
                // Retry all deferred streams, because each run of an outbox waits for the previous one.
                self.deferred.clear();
                for part in self.aside.drain(..).rev() {
                    self.waiting.push_front(part);
                }
            }
            let count = self.waiting.len().min(REPLAY_RANGES_MAX - self.active.len());
            if count == 0 {
                break;
            }
            self.active.extend(self.waiting.drain(..count));
        }
        let offered = |source: &usize| {
            let runs =
                self.active.iter().filter_map(|part| Some(part.run_of(*source)?.get() - part.read.get()));
            runs.fold(0, u64::saturating_add)
        };
        // Reversed, because `max_by_key` picks the last of equal elements and the cheapest source is first.
        match (0..self.sources.len()).rev().max_by_key(offered) {
            Some(best) if !self.active.is_empty() => {
                self.state = State::Queued(best);
                cx.outputs.wait_for(Wait::Turn);
                None
            }
            _ => Some(self.outcome(cx, true)),
        }
    }

    fn outcome(&self, cx: &Context<'_>, is_complete: bool) -> Outcome {
        Outcome {
            is_complete,
            has_delivered: cx.outputs.steps() != self.steps_before,
            awaits_archive: !self.awaited.is_empty(),
            needs_lookup: self.needs_lookup,
            has_deferred: !self.deferred.is_empty(),
        }
    }

    /// Handles each stream whose next message is not available from any source. Either returns a gap for it, or
    /// stops reading it at that point. A gap may cover only the first of the missing messages.
    fn pass_holes(&mut self, cx: &mut Context<'_>) -> Vec<Item> {
        let mut gaps = Vec::new();
        for part in &mut self.active {
            let Some(end) = part.hole() else { continue };
            let lost = self.awaited.lost_through(&part.stream.channel, &part.damage, end);
            let is_awaited = lost <= part.read;
            let last = if is_awaited { end } else { lost };
            let stops = match self.missing {
                Missing::Stop => part.offers.iter().all(|offer| offer.expired < last),
                Missing::Retry | Missing::Gap => is_awaited,
                Missing::Abandon => false,
            };
            if stops {
                part.end = part.read;
                continue;
            }
            gaps.push(Item::Gap {
                stream: part.stream.clone(),
                first: part.read.next(),
                last,
                reason: if is_awaited { GapReason::TimedOut } else { GapReason::Gone },
                is_damaged: !is_awaited && part.damage.last() > part.read,
                is_hearsay: last > part.proven,
            });
            part.read = last;
            cx.planner.advance(&part.stream, last);
        }
        gaps
    }

    fn ask(&self, cx: &mut Context<'_>, source: usize) -> Fetch {
        let mut asked = BTreeMap::new();
        let mut ranges = Vec::new();
        for (index, part) in self.active.iter().enumerate() {
            if let Some(last) = part.run_of(source) {
                asked.insert(part.stream.clone(), (index, last));
                ranges.extend(StreamRange::new(part.stream.clone(), part.read.next(), last));
            }
        }
        cx.outputs.ask(0, self.sources[source], ReplayRequest::Read(self.sources[source].tier, ranges));
        Fetch { source, asked, turn: Turn::default(), steps_before: cx.outputs.steps() }
    }

    fn fetch(&mut self, cx: &mut Context<'_>, fetch: &mut Fetch, input: Input) -> Flow {
        let Input::Replied { reply, .. } = input else {
            match fetch.turn.resume(cx, &input) {
                Some(ControlFlow::Break(())) => return Ok(ControlFlow::Break(false)),
                Some(ControlFlow::Continue(())) => cx.outputs.receive(0),
                None => {}
            }
            return Ok(ControlFlow::Continue(()));
        };
        let is_overdue = fetch.turn.age(cx.now) > IDLE_MAX;
        match reply? {
            ReplayReply::Batch(logged) => self.take_batch(cx, fetch, logged, is_overdue),
            ReplayReply::Damaged(damaged)
                if self.sources[fetch.source].tier == Tier::Archive
                    && let Some((index, _)) = fetch.asked.get(damaged.range.stream()) =>
            {
                let part = &mut self.active[*index];
                if part.damage.extend(part.read, &damaged) {
                    part.withdraw(fetch.source, damaged.range.last());
                }
                if is_overdue {
                    return Err(Failure::Unavailable);
                }
                cx.outputs.receive(0);
                Ok(ControlFlow::Continue(()))
            }
            ReplayReply::End(_) => {
                let mut was_short = false;
                for (index, last) in fetch.asked.values() {
                    let part = &mut self.active[*index];
                    if part.read < *last && !self.deferred.contains_key(&part.stream) {
                        part.withdraw(fetch.source, *last);
                        was_short |= part.damage.last() < *last;
                    }
                }
                Ok(ControlFlow::Break(was_short))
            }
            _ => Err(Failure::Violation("a frame that was not asked for")),
        }
    }

    fn take_batch(
        &mut self,
        cx: &mut Context<'_>,
        fetch: &mut Fetch,
        logged: LoggedBatch,
        is_overdue: bool,
    ) -> Flow {
        const UNASKED: Failure = Failure::Violation("a batch that was not asked for");
        let (index, asked_last) = *fetch.asked.get(&logged.stream).ok_or(UNASKED)?;
        let part = &mut self.active[index];
        let last = logged.batch.last().min(asked_last);
        if last <= part.read {
            return Err(UNASKED);
        }
        if let Some((_, skipped)) = self.deferred.get_mut(&part.stream) {
            if std::mem::replace(skipped, logged.batch.last()) >= logged.batch.first() || is_overdue {
                return Ok(ControlFlow::Break(false));
            }
            cx.outputs.receive(0);
            return Ok(ControlFlow::Continue(()));
        }
        if logged.batch.first() > part.read.next() {
            part.withdraw(fetch.source, logged.batch.first().previous());
            // Do not survey again for damaged messages: the source would list them again.
            return Ok(ControlFlow::Break(logged.batch.first() > part.damage.last().next()));
        }
        let source = self.sources[fetch.source];
        let checked = cx.env.verify(source, &logged)?;
        if checked.needs_archive {
            part.withdraw(fetch.source, part.end);
            return Ok(ControlFlow::Break(false));
        }
        if part.read == Sequence::ZERO
            && let Some(predecessor) = self.awaited_predecessor(cx, &logged)
        {
            self.deferred.insert(logged.stream, (predecessor, logged.batch.last()));
            cx.outputs.receive(0);
            return Ok(ControlFlow::Continue(()));
        }
        if source.is_neighbor() && checked.propagates() {
            cx.env.retain(&logged);
        }
        let part = &mut self.active[index];
        let mut items = Vec::new();
        if !part.skips(&logged, cx.env.wall_ms()) {
            items.push(Item::Messages {
                logged,
                checked,
                first: part.read.next(),
                last,
                live_after: part.live_after,
            });
        }
        part.read = last;
        cx.planner.prove(&part.stream, last);
        cx.planner.advance(&part.stream, last);
        cx.outputs.deliver(items);
        // A run that has waited for this one precedes the rest of the answer, in which a lost run may break the chain.
        let is_awaited =
            |(awaited, _): &(Position, _)| awaited.stream == part.stream && awaited.contiguous <= last;
        if self.deferred.values().any(is_awaited) {
            return Ok(ControlFlow::Break(false));
        }
        fetch.turn.await_room(cx);
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the predecessor of a batch, if the batch must wait for that message.
    ///
    /// The publisher's claim is the only evidence that the predecessor exists. The wait therefore delays no
    /// other stream, and a missing predecessor is never reported as a gap.
    fn awaited_predecessor(&mut self, cx: &mut Context<'_>, logged: &LoggedBatch) -> Option<Position> {
        let needs_lookup =
            logged.batch.predecessor()?.positions().any(|at| cx.planner.needs_lookup(&at.stream));
        let now = Now { wall_ms: cx.env.wall_ms(), age_ms: cx.age_ms() };
        let predecessor = cx.planner.await_predecessor(logged, now)?;
        let has_time = self.overdue.as_ref().is_some_and(|overdue| !overdue.contains(&logged.stream));
        let missing = if has_time { Missing::Retry } else { self.missing };
        self.needs_lookup |= needs_lookup && missing == Missing::Retry;
        // A planned predecessor is read or reported within this pass. Comparing epochs rules out a cycle.
        let is_planned =
            predecessor.stream.epoch < logged.stream.epoch && cx.planner.is_unfinished(&predecessor.stream);
        // Only an outbox may yet hand an archive a message that no source has listed.
        let may_turn_up = has_time
            || cx.planner.is_unfinished(&predecessor.stream)
            || logged.batch.predecessor().is_some_and(|named| named.is_archived);
        let waits = match missing {
            Missing::Retry if self.seeks_predecessors && may_turn_up => true,
            Missing::Retry | Missing::Gap => is_planned || self.awaited.contains(&logged.stream.channel),
            Missing::Abandon | Missing::Stop => is_planned,
        };
        waits.then_some(predecessor)
    }

    /// Withdraws the offers of a source that failed before it delivered anything.
    fn fail(&mut self, cx: &mut Context<'_>, fetch: &Fetch, failure: Failure) {
        let source = self.sources[fetch.source];
        tracing::debug!(?source, ?failure, "a source of history failed");
        let is_useless = cx.outputs.steps() == fetch.steps_before;
        if is_useless {
            for part in &mut self.active {
                part.withdraw(fetch.source, part.end);
            }
            if source.tier == Tier::Archive && !matches!(failure, Failure::Violation(_)) {
                self.awaited = Awaited::everything();
            }
        }
        self.end_turn(cx, is_useless);
    }

    fn end_turn(&mut self, cx: &mut Context<'_>, was_short: bool) {
        self.is_stale |= was_short;
        cx.outputs.end_turn();
        cx.outputs.wait_for(Wait::Room);
    }
}
