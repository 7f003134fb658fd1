//! The history of one subscription, replayed from archives and from the memory of neighbors.
//!
//! ```text
//!    ┌─► open a live queue, note the cut ─► survey ─► plan ─► values ─► read up to the cut ─┐
//!    └───────────── the queue overflowed, or a source had less than it listed ◄─────────────┴─► live
//! ```
//!
//! The reader sets the pace, and no publisher waits for it: what the live queue drops meanwhile is read
//! from the sources in the next pass.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{CLOCKS_DIFFER_MS, Delivery, DeliveryLane, GapReason, History, IncompleteReason};
use peerchannel_store::{ValueKey, ValueStamp};
use peerchannel_wire::limits::REPLAY_RANGES_MAX;
use peerchannel_wire::{
    ChannelName, Channels, LoggedBatch, MemberName, MemberStatus, ReplayQuery, ReplayReply, ReplayRequest,
    Sequence, StreamId, StreamRange, Tier,
};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::plan::{Cut, Part, Progress};
use super::session::SessionError;
use super::source::{PATIENCE, Source};
use super::survey::Survey;
use super::values::{Value, Values};
use super::verify::{Checked, Verifier};
use crate::dispatch::{Beginning, PreludeSender, Step};
use crate::driver::host::Host;
use crate::platform::wall_ms;
use crate::types::{Gap, Incoming, Incomplete, Left, Message};

/// How long an archive looks for a neighbor before it yields what it has itself.
const ALONE_AFTER: Duration = Duration::from_secs(1);

/// The pauses before a survey is repeated because messages are missing that may be in flight.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];

/// How long a new stream may take to arrive here after a source has listed it (a guess).
const IN_FLIGHT: Duration = Duration::from_millis(100);

/// Passes in a row that yield nothing, after which whatever is missing is a gap.
const IDLE_PASSES_MAX: u32 = 3;

/// While other replays wait for a turn: how long one may wait for its reader, and keep its turn.
const STALL_MAX: Duration = Duration::from_millis(100);
const TURN_MAX: Duration = Duration::from_secs(2);

/// Neighbors whose latest values are merged with those of the archives: each may send 8 MiB.
const VALUE_NEIGHBORS_MAX: usize = 2;

/// What a subscription asked for.
#[derive(Debug)]
pub(crate) struct Began {
    pub(crate) channels: Channels,
    /// The channel or the pattern, as a cursor names it.
    pub(crate) name: ChannelName,
    pub(crate) history: History,
    /// When, in ms since 1970.
    pub(crate) wall_ms: u64,
}

/// One replay.
pub(crate) struct Replay {
    host: Arc<Host>,
    /// Limits the replays of this node that have sessions open.
    turns: Arc<Semaphore>,
    channels: Channels,
    progress: Progress,
    verifier: Verifier,
    output: Arc<PreludeSender<Incoming>>,
    /// The latest values are still to be yielded.
    wants_values: bool,
    started: bool,
    reported: Vec<IncompleteReason>,
    yielded: u64,
}

/// What a pass does about messages that no source has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Missing {
    /// A gap, unless a source had less than it listed: then the pass ends.
    Retry,
    Gap,
    /// The stream stops there, because no other member was asked yet.
    Stop,
}

/// The values that a lone archive has yielded already.
type Shown = HashMap<ValueKey, ValueStamp>;

impl Replay {
    pub(crate) fn new(
        host: Arc<Host>,
        turns: Arc<Semaphore>,
        began: Began,
        output: PreludeSender<Incoming>,
    ) -> Self {
        let Began { channels, name, history, wall_ms } = began;
        let silent = (!host.config.echo).then_some(host.info.node);
        Self {
            wants_values: history == History::Latest,
            progress: Progress::new(name, history, wall_ms, silent),
            verifier: Verifier::default(),
            output: Arc::new(output),
            started: false,
            reported: Vec::new(),
            yielded: 0,
            host,
            turns,
            channels,
        }
    }

    /// Ends when the subscription is live or dropped. `former` is the queue that it had at first.
    pub(crate) async fn run(self, former: Beginning<Incoming>) {
        former.abandon();
        let output = self.output.clone();
        tokio::select! {
            () = output.closed() => {}
            _ = self.replay(former) => {}
        }
    }

    async fn replay(mut self, former: Beginning<Incoming>) -> Result<(), Left> {
        let mut shown = Shown::new();
        if self.host.archive.is_some() && timeout(ALONE_AFTER, self.host.settled()).await.is_err() {
            self.replay_alone(&mut shown).await?;
        }
        self.host.settled().await?;
        let mut idle_passes = 0;
        loop {
            let receiver = self.host.registry.messages_from_now(&self.channels, self.output.largest());
            let (sources, parts) = self.plan(&mut shown).await?;
            let missing = if idle_passes < IDLE_PASSES_MAX { Missing::Retry } else { Missing::Gap };
            let yielded = self.yielded;
            let is_done = self.read(&sources, parts, missing).await?;
            idle_passes = if self.yielded == yielded { idle_passes + 1 } else { 0 };
            if is_done && former.is_lossless() {
                self.host.registry.make_lossless(&receiver);
            }
            if is_done && !receiver.has_lagged() {
                self.output.send(Step::Live { receiver, complete: self.reported.is_empty() }).await;
                return Ok(());
            }
            sleep(RETRY_PAUSES[0] * idle_passes).await;
        }
    }

    /// Yields what this node's own archive has.
    async fn replay_alone(&mut self, shown: &mut Shown) -> Result<(), Left> {
        let (mut survey, cut) = (self.survey().await, Cut::new());
        let sources: Vec<Source> = survey.sources.iter().map(|(source, _)| *source).collect();
        if self.wants_values {
            return self.yield_values(sources, shown, true).await;
        }
        let (parts, reader) = self.progress.adopt(self.progress.draft(&mut survey, &cut), &cut);
        self.started = true;
        self.output.send(Step::Start(reader)).await;
        self.read(&sources, parts, Missing::Stop).await.map(drop)
    }

    /// Plans a pass. The first one also yields the latest values and the starting position.
    async fn plan(&mut self, shown: &mut Shown) -> Result<(Vec<Source>, Vec<Part>), Left> {
        let mut cut: Cut = self.host.with(|core, now| {
            if !self.progress.is_open() {
                core.want_since(now, self.channels.clone(), self.progress.unread_since_ms());
            }
            core.positions(&self.channels).map(|position| (position.stream, position.contiguous)).collect()
        })?;
        let mut pauses = RETRY_PAUSES.into_iter();
        let (survey, value_sources, draft) = loop {
            let mut survey = self.survey().await;
            self.add_new_streams(&survey, &mut cut).await?;
            let value_sources = value_sources(&survey);
            let draft = self.progress.draft(&mut survey, &cut);
            match pauses.next().filter(|_| draft.has_holes() || self.is_unanswered(&survey)) {
                Some(pause) => sleep(pause).await,
                None => break (survey, value_sources, draft),
            }
        };
        if self.is_unanswered(&survey) {
            self.report(IncompleteReason::HistoryUnanswered).await;
        }
        if survey.truncated || self.is_truncated(&survey) {
            self.report(IncompleteReason::HistoryTruncated).await;
        }
        let (parts, reader) = self.progress.adopt(draft, &cut);
        if std::mem::take(&mut self.wants_values) {
            self.yield_values(value_sources, shown, false).await?;
        }
        if !std::mem::replace(&mut self.started, true) {
            self.output.send(Step::Start(reader)).await;
        }
        Ok((survey.sources.into_iter().map(|(source, _)| source).collect(), parts))
    }

    async fn survey(&self) -> Survey {
        let query = ReplayQuery { window: self.progress.window(), ..ReplayQuery::new(self.channels.clone()) };
        let _turn = self.turns.acquire().await;
        Survey::take(&self.host, &query, |listed| self.progress.matters(listed)).await
    }

    /// A stream that began after the cut is wanted whole, whatever the window says of it.
    async fn add_new_streams(&self, survey: &Survey, cut: &mut Cut) -> Result<(), Left> {
        let recent_ms = wall_ms().saturating_sub(CLOCKS_DIFFER_MS);
        let unknown = survey.streams.iter().filter(|(stream, offers)| {
            self.progress.is_open()
                && !cut.contains_key(stream)
                && offers.iter().any(|offer| offer.last_ms >= recent_ms)
        });
        let unknown: Vec<&StreamId> = unknown.map(|(stream, _)| stream).collect();
        if !unknown.is_empty() {
            sleep(IN_FLIGHT).await;
        }
        self.host.with(|core, _| {
            cut.extend(
                unknown
                    .into_iter()
                    .filter(|stream| core.is_live(stream))
                    .map(|stream| (stream.clone(), Sequence::ZERO)),
            );
        })
    }

    fn is_unanswered(&self, survey: &Survey) -> bool {
        if survey.is_answered(true) {
            return false;
        }
        let silent_archive =
            survey.sources.iter().any(|(source, end)| source.tier == Tier::Archive && end.is_none());
        let failed_archive =
            self.host.with(|core, _| core.archives().any(|(_, status)| status == MemberStatus::Failed));
        let has_others = survey.sources.iter().any(|(source, _)| source.member.is_some());
        silent_archive || failed_archive == Ok(true) || (has_others && !survey.is_answered(false))
    }

    /// Whether the best sources have evicted values that are wanted.
    fn is_truncated(&self, survey: &Survey) -> bool {
        let mut ends = survey.sources.iter().filter_map(|(_, end)| *end);
        match (self.wants_values, survey.is_answered(true)) {
            (false, _) => false,
            (true, true) => ends.filter(|end| end.archived).all(|end| end.truncated),
            (true, false) => ends.any(|end| end.truncated),
        }
    }

    async fn report(&mut self, reason: IncompleteReason) {
        if !self.reported.contains(&reason) {
            self.reported.push(reason);
            self.output.send(Step::Items(vec![report(&self.channels, reason)])).await;
        }
    }

    // ---- latest values -----------------------------------------------------

    /// With `alone`, what is yielded is remembered in `shown`.
    async fn yield_values(
        &mut self,
        mut sources: Vec<Source>,
        shown: &mut Shown,
        alone: bool,
    ) -> Result<(), Left> {
        let mut query = ReplayQuery::new(self.channels.clone());
        let (mut failures, is_main) = (HashMap::<Source, u32>::new(), main_sources(&sources));
        loop {
            self.output.room().await;
            let before = query.after.clone();
            let (source, error) = match self.values_turn(&sources, &mut query, shown, alone).await {
                Ok(true) => return Ok(()),
                Ok(false) => continue,
                Err((_, SessionError::Left(left))) => return Err(left),
                Err(failure) => failure,
            };
            tracing::debug!(?source, %error, "a source of latest values failed");
            let failures = failures.entry(source).or_default();
            *failures += u32::from(query.after == before);
            if *failures >= 2 {
                sources.retain(|other| *other != source);
                if is_main(&source) && !sources.iter().any(&is_main) {
                    self.report(IncompleteReason::HistoryUnanswered).await;
                }
            }
        }
    }

    /// Yields values until they end, which it returns, or until the turn is over.
    async fn values_turn(
        &self,
        sources: &[Source],
        query: &mut ReplayQuery,
        shown: &mut Shown,
        alone: bool,
    ) -> Result<bool, (Source, SessionError)> {
        let _turn = self.turns.acquire().await;
        let (began, mut values) = (Instant::now(), Values::ask(&self.host, sources, query.clone()).await?);
        while let Some((Value { key, sequence, stamp, logged }, checked)) = values.next().await? {
            let comes_later = match self.progress.position(&logged.stream) {
                Some(read) => sequence > read,
                None => !alone && self.host.with(|core, _| core.is_live(&logged.stream)) == Ok(true),
            };
            let is_deletion = logged.batch.payload_of(sequence).is_some_and(|payload| payload.is_empty());
            let is_news = shown.get(&key).map_or(!is_deletion, |old| stamp.supersedes(old));
            if is_news && !comes_later {
                self.output.send(Step::Items(self.items(&logged, &checked, sequence, sequence))).await;
                shown.extend(alone.then(|| (key.clone(), stamp)));
            }
            query.after = Some(key);
            if !self.keeps_turn(began).await {
                return Ok(false);
            }
        }
        Ok(true)
    }

    // ---- messages ----------------------------------------------------------

    /// Reads the parts of a plan. Returns `false` if the sources must be surveyed again.
    async fn read(&mut self, sources: &[Source], parts: Vec<Part>, missing: Missing) -> Result<bool, Left> {
        let (mut waiting, mut active, mut is_stale) = (parts.into_iter(), Vec::<Part>::new(), false);
        loop {
            let mut gaps = Vec::new();
            for part in &mut active {
                let Some(last) = part.hole() else { continue };
                let has_expired = part.offers.iter().any(|offer| offer.expired >= last);
                match missing {
                    Missing::Retry if is_stale => return self.send(gaps).await.map(|()| false),
                    Missing::Stop if !has_expired => part.end = part.read,
                    _ => {
                        let name = self.host.core()?.name_of(part.stream.origin).unwrap_or_default();
                        gaps.push(gap(&part.stream, name, (part.read.next(), last), GapReason::Gone));
                        part.read = last;
                        self.progress.advance(&part.stream, last);
                    }
                }
            }
            self.send(gaps).await?;
            active.retain(|part| part.read < part.end);
            if active.len() < REPLAY_RANGES_MAX && waiting.len() > 0 {
                active.extend(waiting.by_ref().take(REPLAY_RANGES_MAX - active.len()));
                continue;
            }
            let offered = |source: &usize| {
                let runs =
                    active.iter().filter_map(|part| Some(part.run_of(*source)?.get() - part.read.get()));
                runs.fold(0, u64::saturating_add)
            };
            // The last of equals wins, and the cheapest source is the first.
            let Some(best) = (0..sources.len()).rev().max_by_key(offered).filter(|_| !active.is_empty())
            else {
                return Ok(true);
            };
            self.output.room().await;
            let yielded = self.yielded;
            match self.read_turn((best, sources[best]), &mut active).await {
                Ok(was_short) => is_stale |= was_short,
                Err(SessionError::Left(left)) => return Err(left),
                Err(error) => {
                    tracing::debug!(source = ?sources[best], %error, "a source of history failed");
                    if self.yielded == yielded {
                        active.iter_mut().for_each(|part| part.withdraw(best, part.end));
                        is_stale = true;
                    }
                }
            }
        }
    }

    /// Reads what one source has of the parts. Returns whether it had less than it listed.
    async fn read_turn(
        &mut self,
        (index, source): (usize, Source),
        parts: &mut [Part],
    ) -> Result<bool, SessionError> {
        let mut asked: HashMap<StreamId, (&mut Part, Sequence)> = parts
            .iter_mut()
            .filter_map(|part| part.run_of(index).map(|last| (part.stream.clone(), (part, last))))
            .collect();
        let range = |(part, last): &(&mut Part, Sequence)| {
            StreamRange::new(part.stream.clone(), part.read.next(), *last)
        };
        let ranges = asked.values().filter_map(range).collect();
        let turns = self.turns.clone();
        let _turn = turns.acquire().await;
        let mut reading = source.ask(&self.host, |tier| ReplayRequest::Read(tier, ranges)).await?;
        let (began, mut was_short) = (Instant::now(), false);
        loop {
            let mut frame = reading.next().await?;
            if let ReplayReply::Publisher(publisher) = frame {
                self.verifier.learn(&self.host, publisher)?;
                frame = reading.next().await?;
            }
            let logged = match frame {
                ReplayReply::Batch(logged) => logged,
                ReplayReply::End(_) => break,
                _ => return Err(SessionError::Violation("a frame that was not asked for")),
            };
            let wanted = asked
                .get_mut(&logged.stream)
                .filter(|(part, last)| part.read < logged.batch.last().min(*last));
            let Some((part, last)) = wanted else {
                return Err(SessionError::Violation("a batch that was not asked for"));
            };
            if logged.batch.first() > part.read.next() {
                part.withdraw(index, logged.batch.first().previous());
                return Ok(true);
            }
            let checked = self.verifier.check(&self.host, &logged)?;
            let through = logged.batch.last().min(*last);
            let items = self.items(&logged, &checked, part.read.next(), through);
            part.read = through;
            self.progress.advance(&part.stream, through);
            self.yielded += 1;
            self.output.send(Step::Items(items)).await;
            if !self.keeps_turn(began).await {
                return Ok(false);
            }
        }
        for (part, last) in asked.into_values().filter(|(part, last)| part.read < *last) {
            part.withdraw(index, last);
            was_short = true;
        }
        Ok(was_short)
    }

    /// Waits until the reader has room, unless the sessions should be closed first.
    async fn keeps_turn(&self, began: Instant) -> bool {
        let stalled_since = Instant::now();
        loop {
            let has_room = timeout(STALL_MAX, self.output.room()).await.is_ok();
            let others_wait = self.turns.available_permits() == 0;
            if has_room {
                return !others_wait || began.elapsed() < TURN_MAX;
            }
            if others_wait || stalled_since.elapsed() >= PATIENCE {
                return false;
            }
        }
    }

    async fn send(&mut self, items: Vec<Incoming>) -> Result<(), Left> {
        if !items.is_empty() {
            self.yielded += 1;
            self.output.send(Step::Items(items)).await;
        }
        self.host.core().map(drop)
    }

    /// What a subscription gets of some messages of a batch.
    fn items(
        &self,
        logged: &LoggedBatch,
        checked: &Checked,
        first: Sequence,
        last: Sequence,
    ) -> Vec<Incoming> {
        let (LoggedBatch { stream, batch, .. }, name) = (logged, checked.name());
        if checked.uncertified {
            return vec![gap(stream, name, (first, last), GapReason::Filtered)];
        }
        let own = stream.origin == self.host.info.node;
        let delivers =
            |index: &usize| checked.verdicts.as_ref().is_none_or(|verdicts| verdicts[*index].delivers());
        let wanted = batch.messages().map(|(sequence, _)| sequence).enumerate();
        let wanted = wanted.filter(|(index, sequence)| (first..=last).contains(sequence) && delivers(index));
        let mut items = Vec::with_capacity(batch.count());
        items.extend(wanted.map(|(_, sequence)| {
            let Some(payload) = batch.payload_of(sequence).cloned() else {
                return gap(stream, name.clone(), (sequence, sequence), GapReason::Filtered);
            };
            let delivery = Delivery {
                stream: stream.clone(),
                sequence,
                lane: DeliveryLane::Reliable,
                hops: u32::from(!own),
                published_ms: batch.published_ms(),
                key: batch.key(sequence).cloned().unwrap_or_default(),
                payload,
                own,
            };
            Incoming::Message(Message { history: true, ..Message::new(delivery, name.clone()) })
        }));
        items
    }
}

pub(crate) fn report(channels: &Channels, reason: IncompleteReason) -> Incoming {
    let channel = if let Channels::One(name) = channels { Some(name.clone()) } else { None };
    Incoming::Incomplete(Incomplete::new(channel, reason))
}

fn gap(
    stream: &StreamId,
    name: MemberName,
    (first, last): (Sequence, Sequence),
    reason: GapReason,
) -> Incoming {
    Incoming::Gap(Gap { history: true, ..Gap::new(stream.clone(), name, first, last, reason) })
}

/// The archives that answered, this node's memory, and the neighbors that listed the most streams.
fn value_sources(survey: &Survey) -> Vec<Source> {
    let mut listed = vec![0_usize; survey.sources.len()];
    survey.streams.values().flatten().for_each(|offer| listed[offer.source] += 1);
    let answered = survey.sources.iter().zip(listed).filter(|((_, end), _)| end.is_some());
    let (mut neighbors, others): (Vec<_>, Vec<_>) =
        answered.partition(|((source, _), _)| source.member.is_some() && source.tier == Tier::Memory);
    neighbors.sort_by_key(|(_, streams)| std::cmp::Reverse(*streams));
    neighbors.truncate(VALUE_NEIGHBORS_MAX);
    others.into_iter().chain(neighbors).map(|((source, _), _)| *source).collect()
}

/// Tells the sources of which one must be heard: archives if there are any, and else other members.
fn main_sources(sources: &[Source]) -> impl Fn(&Source) -> bool + use<> {
    let has_archive = sources.iter().any(|source| source.tier == Tier::Archive);
    move |source| if has_archive { source.tier == Tier::Archive } else { source.member.is_some() }
}
