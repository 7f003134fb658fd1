//! The replay of one subscription's history from archives and from the memory of neighbors.
//!
//! ```text
//!    ┌─► open a live queue, note the cut ─► survey ─► plan ─► values ─► read up to the cut ─┐
//!    └───────────── the queue overflowed, or a source had less than it listed ◄─────────────┴─► live
//! ```
//!
//! The *live queue* buffers new messages while the history is read. The *cut* is the core's position in each
//! stream when that queue opens. The application reads the history at its own pace, and no publisher waits
//! for it. If the live queue overflows in the meantime, the next pass reads the dropped messages from the
//! sources.
//!
//! An archive with many streams lists them in several replies (*pages*). While more pages remain, each pass
//! reads only the streams of the current pages, and opens no live queue. Once the history is read, a
//! [`Follower`] takes over and fetches any messages that live delivery misses.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{History, IncompleteReason};
use peerchannel_runtime::time::{Instant, sleep, timeout};
use peerchannel_wire::{ChannelName, Channels, Sequence, StreamId};
use tokio::sync::Semaphore;

use super::awaited::Awaited;
use super::draft::{CursorAdditions, Draft};
use super::follow::Follower;
use super::inquiry::{self, Inquiry, Recall};
use super::ledger::Outlook;
use super::output::{Output, Target, report};
use super::part::Part;
use super::plan::{Cut, Progress};
use super::read::{Missing, Pass};
use super::schedule::REPORT_AFTER;
use super::source::Source;
use super::stalls::Stalls;
use super::survey::Survey;
use super::values::Latest;
use crate::dispatch::{Arrivals, Beginning, Inlet, PreludeSender, Step};
use crate::host::{Disruptions, Host};
use crate::types::{Incoming, Left};

/// How long a replay on an archive node waits for the node to get a neighbor. After that, it starts with the
/// messages in the node's own store.
const ALONE_AFTER: Duration = Duration::from_secs(1);

/// The successive delays before a replay queries its sources again, when messages or answers are missing.
/// They give messages that are still in flight time to arrive.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];

/// Number of consecutive read passes that may deliver nothing before the replay reports missing messages as
/// gaps.
const IDLE_PASSES_MAX: u32 = 3;

/// Maximum number of extra passes in which a replay asks the archives for a stream's predecessor. The
/// predecessor is the last message that the publisher sent before a restart, and must be delivered first.
/// After the last extra pass, the [`Follower`] continues the search.
const LOOKUP_PASSES_MAX: u32 = 3;

/// Maximum number of extra passes in which a replay reads values that were published while it fetched the
/// latest ones. The first suffices unless a source fails, so only the last waits.
const VALUE_PASSES_MAX: u32 = 2;

/// The parameters of a subscription at the time it began.
#[derive(Debug)]
pub(crate) struct ReplayStart {
    pub(crate) channels: Channels,
    /// The subscribed channel name or pattern, in the form in which a cursor stores it.
    pub(crate) name: ChannelName,
    pub(crate) history: History,
    pub(crate) resumes_latest: bool,
    /// Whether the subscription yields this node's own messages even if the node's echo is off.
    pub(crate) echo: bool,
    /// For a replay in a hurry, how long it waits for further sources once an archive has answered.
    pub(crate) grace: Option<Duration>,
    /// The subscription's start time in ms since 1970.
    pub(crate) wall_ms: u64,
    pub(crate) arrivals: Arc<Arrivals>,
}

/// The task that replays one subscription's history.
pub(crate) struct Replay {
    host: Arc<Host>,
    channels: Channels,
    arrivals: Arc<Arrivals>,
    progress: Progress,
    sender: Arc<PreludeSender<Incoming>>,
    output: Output,
    /// The queue that the subscription had before the replay began. If the replay ends early, the
    /// subscription reads the reason from this queue.
    former: Beginning<Incoming>,
    /// The state for fetching the latest value of each key, or `None` if the subscription did not request
    /// latest values.
    latest: Option<Latest>,
    /// Per stream, the last latest value that was too new to be listed, and has yet to be read as a message.
    /// The history cannot end before it, because no source still has the value that it replaced.
    deferred_values: Cut,
    /// When the cursor's archives first seemed to be replaced.
    replaced_since: Option<Instant>,
    started: bool,
    echo: bool,
    grace: Option<Duration>,
    /// Whether the replay has stopped requesting further pages of the archives' stream listings. It stops if
    /// only an absent archive knows which of the listed messages the subscription has already read.
    is_blocked: bool,
    /// The counters of reconnects and similar events, as of when the replay last queried the sources. `None`
    /// if the answers were incomplete, for example because a live archive did not answer.
    surveyed: Option<Disruptions>,
}

/// The ranges to read in one pass, and the sources to read them from.
struct Plan {
    sources: Vec<Source>,
    parts: Vec<Part>,
    is_archived: bool,
    awaited: Awaited,
}

impl Replay {
    pub(crate) fn new(
        host: Arc<Host>,
        turns: Arc<Semaphore>,
        began: ReplayStart,
        sender: PreludeSender<Incoming>,
        former: Beginning<Incoming>,
    ) -> Self {
        let ReplayStart { channels, name, mut history, resumes_latest, echo, grace, wall_ms, arrivals } =
            began;
        former.set_fallback(report(&channels, IncompleteReason::HistoryUnanswered));
        former.abandon();
        let (silent, sender) =
            ((!echo && !host.config().echo).then_some(host.info().node()), Arc::new(sender));
        Self {
            latest: Latest::of(&channels, &mut history, resumes_latest),
            progress: Progress::new(name, history, wall_ms, silent),
            output: Output::new(host.clone(), turns, Target::Prelude(sender.clone())),
            deferred_values: Cut::new(),
            replaced_since: None,
            started: false,
            echo,
            grace,
            is_blocked: false,
            surveyed: None,
            host,
            channels,
            arrivals,
            sender,
            former,
        }
    }

    /// Replays the history, then runs catch-up until the subscription ends.
    pub(crate) async fn run(mut self) {
        let sender = self.sender.clone();
        let live = tokio::select! {
            biased;
            live = self.replay() => live,
            () = sender.closed() => return,
        };
        drop(sender);
        if let Ok(inlet) = live {
            self.into_follower(inlet).run().await;
        }
    }

    fn into_follower(mut self, inlet: Arc<Inlet>) -> Follower {
        self.output.go_live(inlet.clone());
        Follower::after_history(self.host, inlet, (self.progress, self.output), self.latest, self.surveyed)
    }

    async fn replay(&mut self) -> Result<Arc<Inlet>, Left> {
        if self.host.archive().is_some() && timeout(ALONE_AFTER, self.host.can_replay()).await.is_err() {
            self.replay_alone().await?;
        }
        self.host.can_replay().await?;
        let (registry, mut idle_passes, mut is_stalled) = (self.host.registry().clone(), 0, false);
        let (mut lookups, mut value_passes) = (0..LOOKUP_PASSES_MAX, 0..VALUE_PASSES_MAX);
        loop {
            let (inlet, receiver) = registry.inlet(&self.channels, self.sender.largest());
            inlet.set_echo(self.echo);
            inlet.set_parks(self.host.knows_archive(&self.channels) || self.progress.relies_on_archive());
            if is_stalled {
                self.park_unfinished(&inlet);
            }
            let cut = self.attach(&inlet)?;
            // Resend the loss reports, because the live queues that held them were dropped.
            let reports: Vec<_> =
                self.arrivals.take_reports().into_iter().map(Incoming::Incomplete).collect();
            let Some(Plan { sources, parts, is_archived, awaited }) = self.plan(&cut).await? else {
                drop((inlet, receiver));
                self.read_backlog(Missing::Retry).await?;
                self.sender.send(Step::Items(reports)).await;
                continue;
            };
            self.sender.send(Step::Items(reports)).await;
            if !is_archived && self.former.is_lossless() {
                // Without an archive, only memory has the messages, so apply backpressure to publishers now.
                registry.make_lossless(&receiver);
            }
            let missing = if idle_passes < IDLE_PASSES_MAX { Missing::Retry } else { Missing::Gap };
            let steps = self.output.steps();
            let mut pass =
                Pass::new(&self.host, &self.channels, &mut self.progress, &mut self.output).awaiting(awaited);
            let is_read = pass.read(&sources, parts, missing).await?;
            let looks_up = pass.needs_lookup() && lookups.next().is_some();
            let (is_done, awaits_archive) = (is_read && !looks_up, pass.awaits_archive());
            idle_passes = if self.output.steps() == steps { idle_passes + 1 } else { 0 };
            if is_done {
                if self.lacks_deferred_values() {
                    if value_passes.next().is_some() {
                        sleep(RETRY_DELAYS[0] * u32::from(value_passes.is_empty())).await;
                        continue;
                    }
                    self.output.report(&self.channels, IncompleteReason::HistoryUnanswered).await;
                }
                self.list_expired_values().await?;
            }
            if is_done && self.former.is_lossless() {
                registry.make_lossless(&receiver);
            }
            is_stalled = is_done && self.progress.unfinished().next().is_some();
            if is_stalled && awaits_archive {
                self.output.report(&self.channels, IncompleteReason::HistoryUnanswered).await;
            }
            if is_done && !receiver.has_lagged() && self.park_unfinished(&inlet) {
                if let Some((checkpoint, dropped)) =
                    self.progress.checkpoint(self.host.now_ms(), |node| self.host.members().is_alive(node))
                {
                    inlet.take_over(dropped, self.progress.horizon_ms());
                    inlet.checkpoint(checkpoint);
                }
                self.sender.send(Step::Live(receiver)).await;
                return Ok(inlet);
            }
            sleep(RETRY_DELAYS[0] * idle_passes.min(IDLE_PASSES_MAX)).await;
        }
    }

    /// Starts live delivery into `inlet`, and returns the core's stream positions at that moment.
    fn attach(&self, inlet: &Arc<Inlet>) -> Result<Cut, Left> {
        let memory = self.host.memory()?;
        // For these streams, the live queue receives what follows the cut, and the pass reads up to the cut.
        let known = memory.positions(&self.channels).into_keys();
        inlet.follow_history(
            known.filter(|stream| self.progress.can_place(stream)).collect(),
            self.progress.horizon_ms(),
        );
        self.host.registry().attach(inlet);
        let is_archived = self.progress.relies_on_archive()
            || self.host.is_covered(self.host.members().archives().all(&self.channels), &self.channels);
        // If archives supply old streams, the core must not request them: its neighbors would mistake them for new.
        let wants_old = !self.progress.is_open() && !is_archived;
        Ok(memory.cut(inlet, wants_old.then(|| self.progress.live_since_ms())))
    }

    /// Makes `inlet` buffer the live messages of each stream that still has earlier messages to fetch.
    /// Catch-up supplies those earlier messages later.
    ///
    /// Returns `false` if it is too late for some stream, because live delivery has already moved past its
    /// unread messages.
    fn park_unfinished(&self, inlet: &Inlet) -> bool {
        self.progress.unfinished().all(|(stream, read, end)| inlet.park(stream, read, end))
    }

    /// Replays the history from this node's own archive only.
    async fn replay_alone(&mut self) -> Result<(), Left> {
        let (mut survey, cut) = (self.survey(self.progress.recent(), &[]).await, Cut::new());
        if let Some(latest) = self.latest.as_mut().filter(|latest| !latest.is_resumed()) {
            let last =
                latest.list(&self.host, &mut self.output, Latest::sources(&survey), &|_, _| None).await?;
            self.output.send_values(last).await;
            return Ok(());
        }
        if let Some(since_ms) = survey.more_since_ms() {
            self.progress.begin_backlog(since_ms);
            self.read_backlog(Missing::Stop).await?;
        } else {
            let draft = self.progress.draft(&mut survey, &cut, &self.arrivals.beginnings());
            self.read_stored(&survey, draft, Missing::Stop, None).await?;
        }
        self.list_expired_values().await
    }

    /// Reads the archives' messages when their stream listings span several pages. Reads the streams of one
    /// page before it requests the next page, until every listing has ended.
    async fn read_backlog(&mut self, missing: Missing) -> Result<(), Left> {
        let (cut, mut recall, mut stalls) = (Cut::new(), Recall::Nothing, Stalls::default());
        // Set when the next pass only finishes the previous one, so that a checkpoint can follow.
        let mut is_finishing = false;
        loop {
            let is_thorough = recall != Recall::Nothing;
            let mut survey = self.survey(std::mem::replace(&mut recall, Recall::Nothing), &[]).await;
            survey.clip(|stream| self.progress.is_pending(stream));
            if is_finishing {
                self.progress.limit_to_unfinished(&mut survey);
            }
            let mut draft = self.progress.draft(&mut survey, &cut, &cut);
            if self.resolve_doubt(&draft).await {
                continue;
            }
            if !is_thorough && missing != Missing::Stop && !draft.unavailable().is_empty() {
                recall = Recall::All(draft.unavailable());
                if !draft.holes().is_empty() {
                    sleep(RETRY_DELAYS[0]).await;
                }
                continue;
            }
            self.is_blocked = !draft.advances();
            if is_finishing {
                draft.repeat_page();
            }
            let has_more = survey.more_since_ms().is_some() || is_finishing;
            // A pass that only finishes the previous one cannot read a predecessor, so no stream times out in
            // it.
            let overdue = if is_finishing { HashSet::new() } else { stalls.overdue() };
            let missing =
                if missing == Missing::Retry && !overdue.is_empty() { Missing::Gap } else { missing };
            let overdue = (has_more || missing == Missing::Gap).then_some(overdue);
            let needs_lookup = self.read_stored(&survey, draft, missing, overdue).await?;
            if !is_finishing {
                stalls.count_pass(self.progress.unfinished().map(|(stream, ..)| stream));
            }
            if self.is_blocked || !has_more {
                return Ok(());
            }
            is_finishing = needs_lookup && !is_finishing;
        }
    }

    /// Reads the messages that `draft` plans, without buffering live messages meanwhile.
    ///
    /// Returns `true` if the archives must be asked about a predecessor: a message from before a publisher's
    /// restart, for which one of the planned streams is waiting.
    async fn read_stored(
        &mut self,
        survey: &Survey,
        draft: Draft,
        missing: Missing,
        overdue: Option<HashSet<StreamId>>,
    ) -> Result<bool, Left> {
        if survey.is_archived() {
            self.progress.rely_on_archive();
        }
        let (parts, additions) = self.progress.adopt(draft, &Cut::new());
        if self.latest.as_ref().is_some_and(Latest::is_resumed) {
            self.list_values(Latest::sources(survey)).await?;
        }
        self.start(&additions, Vec::new()).await;
        if survey.is_truncated() {
            self.output.report(&self.channels, IncompleteReason::HistoryTruncated).await;
        }
        let sources: Vec<Source> = survey.sources.iter().map(|(source, _)| *source).collect();
        let awaited = self.progress.awaited(survey);
        let mut pass = Pass::new(&self.host, &self.channels, &mut self.progress, &mut self.output)
            .awaiting(awaited)
            .in_backlog(overdue);
        pass.read(&sources, parts, missing).await?;
        let needs_lookup = pass.needs_lookup();
        self.forget_read_values();
        if let Some((checkpoint, _)) =
            self.progress.checkpoint(self.host.now_ms(), |node| self.host.members().is_alive(node))
        {
            self.sender.send(Step::Checkpoint(checkpoint)).await;
        }
        Ok(needs_lookup)
    }

    /// Asks the sources which streams they hold, and plans which messages to read. The first call also sends
    /// the subscription its starting cursor, and the latest values if it requested them.
    ///
    /// Returns `None` if an archive needs several replies to list its streams. The caller must then call
    /// `read_backlog` first.
    async fn plan(&mut self, cut: &Cut) -> Result<Option<Plan>, Left> {
        let (mut delays, mut recall) = (RETRY_DELAYS.into_iter(), None);
        let (survey, is_unanswered, value_sources, draft) = loop {
            let (disruptions, arrivals) =
                (*self.host.watches().disruptions().borrow(), self.arrivals.beginnings());
            let mut survey = self
                .survey(recall.clone().unwrap_or_else(|| self.progress.recent()), &[cut, &arrivals])
                .await;
            if let Some(since_ms) = survey.more_since_ms().filter(|_| !self.is_blocked) {
                self.progress.begin_backlog(since_ms);
                return Ok(None);
            }
            // End the history at the cut, as the core does. This needs a second survey, which is too costly
            // with archives.
            let ends_at_cut = self.channels.name().is_some() && !survey.may_be_archived();
            if ends_at_cut && self.progress.widen(&survey, cut, &self.arrivals.beginnings()) {
                continue;
            }
            let value_sources = Latest::sources(&survey);
            let mut is_unanswered = self.progress.misses_archive(&survey) || survey.is_unanswered();
            let draft = self.progress.draft(&mut survey, cut, &self.arrivals_since(arrivals));
            if self.resolve_doubt(&draft).await {
                continue;
            }
            is_unanswered |= draft.doubt().is_some();
            is_unanswered |= self.grace.is_some() && survey.sources.iter().any(|(_, end)| end.is_none());
            let is_complete =
                !survey.has_silent_archive() && draft.advances() && survey.more_since_ms().is_none();
            self.surveyed = is_complete.then_some(disruptions);
            let unavailable = draft.unavailable();
            match delays.next().filter(|_| is_unanswered || !draft.holes().is_empty()) {
                _ if is_unanswered && self.grace.is_some() => {
                    break (survey, is_unanswered, value_sources, draft);
                }
                Some(delay) => sleep(delay).await,
                None if recall.is_none() && !unavailable.is_empty() => {}
                None => break (survey, is_unanswered, value_sources, draft),
            }
            recall = Some(Recall::All(unavailable));
        };
        if is_unanswered {
            self.output.report(&self.channels, IncompleteReason::HistoryUnanswered).await;
        }
        if survey.is_truncated() || self.latest.as_ref().is_some_and(|latest| latest.is_truncated(&survey)) {
            self.output.report(&self.channels, IncompleteReason::HistoryTruncated).await;
        }
        let is_archived = survey.is_archived();
        if is_archived {
            self.progress.rely_on_archive();
        }
        let (parts, additions) = self.progress.adopt(draft, cut);
        if let Some(latest) = self.latest.as_mut().filter(|_| !self.started) {
            latest.staleness().note_start(cut);
        }
        let last_value = self.list_values(value_sources).await?;
        self.start(&additions, last_value).await;
        Ok(Some(Plan {
            awaited: self.progress.awaited(&survey),
            sources: survey.sources.into_iter().map(|(source, _)| source).collect(),
            parts,
            is_archived,
        }))
    }

    /// Returns, for each stream, the position at which live delivery to the subscription began.
    ///
    /// `earlier` is a snapshot of these positions from before the sources were last queried. The result adds
    /// the streams whose live delivery has begun since. Such a stream is left out if an archive must first be
    /// asked how far the subscription has already read it.
    fn arrivals_since(&self, mut earlier: Cut) -> Cut {
        let later = self.arrivals.beginnings().into_iter();
        earlier.extend(later.filter(|(stream, before)| {
            self.progress.is_open() || (*before == Sequence::ZERO && self.progress.can_place(stream))
        }));
        earlier
    }

    /// Stops waiting for an archive that has been replaced, or waits a little for it to appear in the member table.
    /// Returns whether the sources must be queried again.
    async fn resolve_doubt(&mut self, draft: &Draft) -> bool {
        match draft.doubt() {
            Some(Outlook::Replaced) if self.grace.is_some() => return false,
            Some(Outlook::Replaced)
                if self.replaced_since.get_or_insert_with(Instant::now).elapsed() < REPORT_AFTER =>
            {
                sleep(RETRY_DELAYS[1]).await;
            }
            Some(Outlook::Lost | Outlook::Replaced) => {
                self.progress.give_up(draft);
                self.output.report_again(&self.channels, IncompleteReason::ArchiveReplaced).await;
            }
            Some(Outlook::Unknown | Outlook::Expected) | None => return false,
        }
        true
    }

    /// Sends the latest value of each key to the subscription. Does nothing if the subscription has already
    /// received its starting cursor.
    ///
    /// The value that would be sent last is returned instead, so that the caller can send it together with
    /// that cursor.
    async fn list_values(&mut self, sources: Vec<Source>) -> Result<Vec<Incoming>, Left> {
        let Some(latest) = self.latest.as_mut().filter(|_| !self.started) else { return Ok(Vec::new()) };
        let comes_later = |stream: &StreamId, sequence: Sequence| {
            let position = self.progress.position(stream);
            position.map(|read| sequence > read).or_else(|| self.arrivals.has(stream).then_some(true))
        };
        let last = latest.list(&self.host, &mut self.output, sources, &comes_later).await?;
        self.deferred_values = latest.take_deferred();
        Ok(last)
    }

    /// Returns whether a deferred value is still unread. A stalled stream does not count, because catch-up
    /// continues it and reports what is missing.
    fn lacks_deferred_values(&mut self) -> bool {
        self.forget_read_values();
        self.deferred_values.keys().any(|stream| !self.progress.is_unfinished(stream))
    }

    /// Removes the deferred values that were read. Call this before a checkpoint, which drops positions.
    fn forget_read_values(&mut self) {
        self.deferred_values.retain(|stream, last| self.progress.position(stream) < Some(*last));
    }

    async fn list_expired_values(&mut self) -> Result<(), Left> {
        let Some(latest) = &mut self.latest else { return Ok(()) };
        let comes_later =
            |stream: &StreamId, sequence| self.progress.position(stream).map(|read| sequence > read);
        latest.list_unread(&self.host, &mut self.output, &comes_later).await
    }

    /// Sends the stream positions in `additions` to the subscription. The first call sends them as its
    /// starting cursor, together with `last_value`. Later calls send them as a cursor update.
    async fn start(&mut self, additions: &CursorAdditions, last_value: Vec<Incoming>) {
        if std::mem::replace(&mut self.started, true) {
            return self.sender.send(Step::Checkpoint(self.progress.named(additions))).await;
        }
        self.sender.send(Step::Start(self.progress.reader(additions), last_value)).await;
        self.former.set_fallback(report(&self.channels, IncompleteReason::HistoryInterrupted));
    }

    /// Asks the sources which streams they hold. `known` holds further streams to ask the archives about,
    /// each with its last sequence.
    async fn survey(&mut self, recall: Recall, known: &[&Cut]) -> Survey {
        let _turn = self.output.turn().await;
        let ask = |progress: &Progress| Inquiry {
            grace: self.grace.unwrap_or(inquiry::GRACE),
            ..progress.inquiry(&self.channels, recall.clone(), 0)
        };
        let survey = inquiry::survey(&self.host, &mut self.progress, ask, known).await;
        match self.latest.as_mut().map(Latest::staleness) {
            Some(staleness) if self.started => staleness.note_survey(&survey),
            Some(staleness) => _ = staleness.note_holes(&survey),
            None => {}
        }
        survey
    }
}
