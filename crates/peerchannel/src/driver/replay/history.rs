//! The history of one subscription, replayed from archives and from the memory of neighbors.
//!
//! ```text
//!    ┌─► open a live queue, note the cut ─► survey ─► plan ─► values ─► read up to the cut ─┐
//!    └───────────── the queue overflowed, or a source had less than it listed ◄─────────────┴─► live
//! ```
//!
//! The reader sets the pace, and no publisher waits for it: what the live queue drops meanwhile is read
//! from the sources in the next pass.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{History, IncompleteReason, Reader};
use peerchannel_wire::{ChannelName, Channels, ReplayQuery, Sequence, StreamId};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::output::{Output, report};
use super::plan::{Cut, Part, Progress};
use super::read::{Missing, Pass};
use super::source::Source;
use super::survey::Survey;
use super::values::{Latest, Scope};
use crate::dispatch::{Arrivals, Beginning, PreludeSender, Step};
use crate::driver::host::Host;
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
    /// Until the latest values are yielded, if they were asked for.
    latest: Option<Latest>,
    started: bool,
}

/// A plan, with the sources that its offers refer to.
struct Plan {
    sources: Vec<Source>,
    parts: Vec<Part>,
    is_archived: bool,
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
            output: Output::new(host.clone(), turns, sender.clone()),
            started: false,
            host,
            channels,
            arrivals,
            sender,
            former,
        }
    }

    /// Ends when the subscription is live or dropped.
    pub(crate) async fn run(self) {
        let sender = self.sender.clone();
        tokio::select! {
            () = sender.closed() => {}
            _ = self.replay() => {}
        }
    }

    async fn replay(mut self) -> Result<(), Left> {
        if self.host.archive.is_some() && timeout(ALONE_AFTER, self.host.settled()).await.is_err() {
            self.replay_alone().await?;
        }
        self.host.settled().await?;
        let (registry, mut idle_passes) = (self.host.registry.clone(), 0);
        loop {
            let receiver = registry.messages_from_now(&self.channels, self.sender.largest());
            // The queues that held these are gone.
            let reports: Vec<_> =
                self.arrivals.take_reports().into_iter().map(Incoming::Incomplete).collect();
            let Plan { sources, parts, is_archived } = self.plan().await?;
            self.sender.send(Step::Items(reports)).await;
            if !is_archived && self.former.is_lossless() {
                // Memory is all there is, so publishers have to wait for this reader already.
                registry.make_lossless(&receiver);
            }
            let missing = if idle_passes < IDLE_PASSES_MAX { Missing::Retry } else { Missing::Gap };
            let steps = self.output.steps();
            let is_done = Pass::new(&self.host, &mut self.progress, &mut self.output)
                .read(&sources, parts, missing)
                .await?;
            idle_passes = if self.output.steps() == steps { idle_passes + 1 } else { 0 };
            if is_done && self.former.is_lossless() {
                registry.make_lossless(&receiver);
            }
            if is_done && !receiver.has_lagged() {
                self.sender.send(Step::Live { receiver, complete: !self.output.has_reported() }).await;
                return Ok(());
            }
            sleep(RETRY_PAUSES[0] * idle_passes.min(IDLE_PASSES_MAX)).await;
        }
    }

    /// Yields what this node's own archive has.
    async fn replay_alone(&mut self) -> Result<(), Left> {
        let (mut survey, cut) = (self.survey().await, Cut::new());
        if let Some(latest) = &mut self.latest {
            return latest.list(&self.host, &mut self.output, Latest::sources(&survey), Scope::Alone).await;
        }
        if survey.is_archived() {
            self.progress.rely_on_archive();
        }
        let draft = self.progress.draft(&mut survey, &cut, &self.arrivals.beginnings());
        let (parts, reader) = self.progress.adopt(draft, &cut);
        self.start(reader).await;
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
            let mut survey = self.survey().await;
            let misses_archive = self.progress.relies_on_archive() && !survey.is_archived();
            let (is_unanswered, value_sources) =
                (misses_archive || survey.is_unanswered(&self.host), Latest::sources(&survey));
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
        if let Some(mut latest) = self.latest.take() {
            let comes_later = |stream: &StreamId, sequence: Sequence| {
                self.progress
                    .position(stream)
                    .map_or_else(|| self.arrivals.has(stream), |read| sequence > read)
            };
            latest.list(&self.host, &mut self.output, value_sources, Scope::Except(&comes_later)).await?;
        }
        self.start(reader).await;
        Ok(Plan {
            sources: survey.sources.into_iter().map(|(source, _)| source).collect(),
            parts,
            is_archived,
        })
    }

    async fn start(&mut self, reader: Reader) {
        if !std::mem::replace(&mut self.started, true) {
            self.sender.send(Step::Start(reader)).await;
            self.former.set_fallback(report(&self.channels, IncompleteReason::HistoryInterrupted));
        }
    }

    async fn survey(&self) -> Survey {
        let query = ReplayQuery { window: self.progress.window(), ..ReplayQuery::new(self.channels.clone()) };
        let _turn = self.output.turn().await;
        Survey::take(&self.host, &query, |listed| self.progress.matters(listed)).await
    }
}
