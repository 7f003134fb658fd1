//! The history of one subscription, replayed from archives and from the memory of neighbors.
//!
//! ```text
//!    ┌─► open a live queue, note the cut ─► survey ─► plan ─► values ─► read up to the cut ─┐
//!    └───────────── the queue overflowed, or a source had less than it listed ◄─────────────┴─► live
//! ```
//!
//! The reader sets the pace, and no publisher waits for it: what the live queue drops meanwhile is read
//! from the sources in the next pass. Once the subscription is live, a [`Follower`] takes over the position.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{History, IncompleteReason, Reader};
use peerchannel_wire::{ChannelName, Channels, ReplayQuery, Sequence, StreamId};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::follow::Follower;
use super::output::{Output, Target, report};
use super::part::Part;
use super::plan::{Cut, Progress};
use super::read::{Missing, Pass};
use super::source::Source;
use super::survey::Survey;
use super::values::Latest;
use crate::dispatch::{Arrivals, Beginning, Inlet, PreludeSender, Step};
use crate::driver::host::{Disruptions, Host};
use crate::types::{Incoming, Left};

/// How long an archive looks for a neighbor before it yields what it has itself.
const ALONE_AFTER: Duration = Duration::from_secs(1);

/// The pauses before a survey is repeated because messages are missing that may be in flight.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];

/// Passes in a row that yield nothing, after which whatever is missing is a gap.
const IDLE_PASSES_MAX: u32 = 3;

/// What a subscription asked for.
#[derive(Debug)]
pub(crate) struct Began {
    pub(crate) channels: Channels,
    /// The channel or the pattern, as a cursor names it.
    pub(crate) name: ChannelName,
    pub(crate) history: History,
    /// When, in ms since 1970.
    pub(crate) wall_ms: u64,
    pub(crate) arrivals: Arc<Arrivals>,
}

/// One replay.
pub(crate) struct Replay {
    host: Arc<Host>,
    channels: Channels,
    arrivals: Arc<Arrivals>,
    progress: Progress,
    sender: Arc<PreludeSender<Incoming>>,
    output: Output,
    /// The queue that the subscription had at first. It yields why the replay ended early, if it does.
    former: Beginning<Incoming>,
    /// If the latest values were asked for.
    latest: Option<Latest>,
    started: bool,
    /// The disruptions before the last survey, if every live archive answered it.
    surveyed: Option<Disruptions>,
}

/// A plan, with the sources that its offers refer to.
struct Plan {
    sources: Vec<Source>,
    parts: Vec<Part>,
    is_archived: bool,
    awaited: Vec<Channels>,
}

impl Replay {
    pub(crate) fn new(
        host: Arc<Host>,
        turns: Arc<Semaphore>,
        began: Began,
        sender: PreludeSender<Incoming>,
        former: Beginning<Incoming>,
    ) -> Self {
        let Began { channels, name, history, wall_ms, arrivals } = began;
        former.set_fallback(report(&channels, IncompleteReason::HistoryUnanswered));
        former.abandon();
        let (silent, sender) = ((!host.config.echo).then_some(host.info.node), Arc::new(sender));
        Self {
            latest: (history == History::Latest).then(|| Latest::new(channels.clone())),
            progress: Progress::new(name, history, wall_ms, silent),
            output: Output::new(host.clone(), turns, Target::Prelude(sender.clone())),
            started: false,
            surveyed: None,
            host,
            channels,
            arrivals,
            sender,
            former,
        }
    }

    /// Ends with the subscription.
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
        if self.host.archive.is_some() && timeout(ALONE_AFTER, self.host.settled()).await.is_err() {
            self.replay_alone().await?;
        }
        self.host.settled().await?;
        let (registry, mut idle_passes, mut is_stalled) = (self.host.registry.clone(), 0, false);
        loop {
            let (inlet, receiver) = registry.inlet(&self.channels, self.sender.largest());
            inlet.set_parks(self.host.knows_archive(&self.channels));
            if is_stalled {
                self.park_unfinished(&inlet);
            }
            registry.attach(&inlet);
            // The queues that held these are gone.
            let reports: Vec<_> =
                self.arrivals.take_reports().into_iter().map(Incoming::Incomplete).collect();
            let Plan { sources, parts, is_archived, awaited } = self.plan().await?;
            self.sender.send(Step::Items(reports)).await;
            if !is_archived && self.former.is_lossless() {
                // Memory is all there is, so publishers have to wait for this reader already.
                registry.make_lossless(&receiver);
            }
            let missing = if idle_passes < IDLE_PASSES_MAX { Missing::Retry } else { Missing::Gap };
            let steps = self.output.steps();
            let mut pass = Pass::new(&self.host, &mut self.progress, &mut self.output).awaiting(awaited);
            let (is_done, awaits_archive) =
                (pass.read(&sources, parts, missing).await?, pass.awaits_archive());
            idle_passes = if self.output.steps() == steps { idle_passes + 1 } else { 0 };
            if is_done && self.former.is_lossless() {
                registry.make_lossless(&receiver);
            }
            is_stalled = is_done && self.progress.unfinished().next().is_some();
            if is_stalled && awaits_archive {
                self.output.report(&self.channels, IncompleteReason::HistoryUnanswered).await;
            }
            if is_done && !receiver.has_lagged() && self.park_unfinished(&inlet) {
                self.sender
                    .send(Step::Live { receiver, complete: !is_stalled && !self.output.has_reported() })
                    .await;
                return Ok(inlet);
            }
            sleep(RETRY_PAUSES[0] * idle_passes.min(IDLE_PASSES_MAX)).await;
        }
    }

    /// Keeps live messages behind the holes that wait for an archive. `false` if one is already past its hole.
    fn park_unfinished(&self, inlet: &Inlet) -> bool {
        self.progress.unfinished().all(|(stream, read, end)| inlet.park(stream, read, end))
    }

    /// Yields what this node's own archive has.
    async fn replay_alone(&mut self) -> Result<(), Left> {
        let (mut survey, cut) = (self.survey().await, Cut::new());
        if let Some(latest) = &mut self.latest {
            let last =
                latest.list(&self.host, &mut self.output, Latest::sources(&survey), &|_, _| false).await?;
            self.output.send_values(last).await;
            return Ok(());
        }
        if survey.is_archived() {
            self.progress.rely_on_archive();
        }
        let draft = self.progress.draft(&mut survey, &cut, &self.arrivals.beginnings());
        let (parts, reader) = self.progress.adopt(draft, &cut);
        self.start(reader, Vec::new()).await;
        let sources: Vec<Source> = survey.sources.iter().map(|(source, _)| *source).collect();
        Pass::new(&self.host, &mut self.progress, &mut self.output)
            .read(&sources, parts, Missing::Stop)
            .await
            .map(drop)
    }

    /// Plans a pass. The first one also yields the latest values and the starting position.
    async fn plan(&mut self) -> Result<Plan, Left> {
        let cut: Cut = self.host.with(|core, now| {
            if !self.progress.is_open() {
                core.want_since(now, self.channels.clone(), self.progress.unread_since_ms());
            }
            core.positions(&self.channels).map(|position| (position.stream, position.contiguous)).collect()
        })?;
        let mut pauses = RETRY_PAUSES.into_iter();
        let (survey, is_unanswered, value_sources, draft) = loop {
            let disruptions = *self.host.disruptions.borrow();
            let mut survey = self.survey().await;
            self.surveyed = (!survey.has_silent_archive()).then_some(disruptions);
            // As the core does for the histories that it gathers. Listing archives twice would be costly.
            let ends_at_cut = self.channels.name().is_some() && !survey.may_be_archived();
            if ends_at_cut && self.progress.widen(&survey, &cut, &self.arrivals.beginnings()) {
                continue;
            }
            let misses_archive = self.progress.misses_archive(&survey);
            let (is_unanswered, value_sources) =
                (misses_archive || survey.is_unanswered(), Latest::sources(&survey));
            let draft = self.progress.draft(&mut survey, &cut, &self.arrivals.beginnings());
            match pauses.next().filter(|_| is_unanswered || draft.has_holes()) {
                Some(pause) => sleep(pause).await,
                None => break (survey, is_unanswered, value_sources, draft),
            }
        };
        if is_unanswered {
            self.output.report(&self.channels, IncompleteReason::HistoryUnanswered).await;
        }
        if survey.truncated || (self.latest.is_some() && Latest::is_truncated(&survey)) {
            self.output.report(&self.channels, IncompleteReason::HistoryTruncated).await;
        }
        let is_archived = survey.is_archived();
        if is_archived {
            self.progress.rely_on_archive();
        }
        let (parts, reader) = self.progress.adopt(draft, &cut);
        let mut last_value = Vec::new();
        if let Some(latest) = self.latest.as_mut().filter(|_| !self.started) {
            let comes_later = |stream: &StreamId, sequence: Sequence| {
                self.progress
                    .position(stream)
                    .map_or_else(|| self.arrivals.has(stream), |read| sequence > read)
            };
            last_value = latest.list(&self.host, &mut self.output, value_sources, &comes_later).await?;
        }
        self.start(reader, last_value).await;
        Ok(Plan {
            awaited: self.progress.awaited(&survey),
            sources: survey.sources.into_iter().map(|(source, _)| source).collect(),
            parts,
            is_archived,
        })
    }

    async fn start(&mut self, reader: Reader, last_value: Vec<Incoming>) {
        if !std::mem::replace(&mut self.started, true) {
            self.sender.send(Step::Start(reader, last_value)).await;
            self.former.set_fallback(report(&self.channels, IncompleteReason::HistoryInterrupted));
        }
    }

    async fn survey(&self) -> Survey {
        let query = ReplayQuery { window: self.progress.window(), ..ReplayQuery::new(self.channels.clone()) };
        let _turn = self.output.turn().await;
        Survey::take(&self.host, &query, |listed| self.progress.matters(listed)).await
    }
}
