//! Catches a running subscription up whenever live delivery may have missed something.
//!
//! ```text
//!    ┌─► a hole, or a disruption ─► survey ─► plan ─► read ─► release parked streams ─┐
//!    └──────────────── after a pause, while a hole or an archive is open ◄────────────┘
//! ```
//!
//! A round is a pass like those of the subscription's history. Live delivery goes on meanwhile, and the
//! subscription's [`Inlet`] merges the two.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::IncompleteReason;
use peerchannel_wire::{MemberStatus, ReplayQuery, Sequence, StreamId};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::output::{Output, Target};
use super::plan::{Draft, Progress};
use super::read::Pass;
use super::schedule::{Round, Schedule};
use super::source::Source;
use super::survey::Survey;
use super::values::Latest;
use crate::dispatch::Inlet;
use crate::driver::host::{Disruptions, Host};
use crate::types::Left;

/// Disruptions come in bursts, and a missing message may be in flight. Both are given this long.
const SETTLE: Duration = Duration::from_millis(500);

/// Keeps one running subscription complete.
pub(crate) struct Follower {
    host: Arc<Host>,
    inlet: Arc<Inlet>,
    progress: Progress,
    output: Output,
    latest: Option<Latest>,
    schedule: Schedule,
    /// The disruptions that the last round has covered; `None` if one is due.
    covered: Option<Disruptions>,
}

impl Follower {
    /// For a subscription without a replayed history.
    pub(crate) fn from_now(host: Arc<Host>, turns: Arc<Semaphore>, inlet: Arc<Inlet>) -> Self {
        inlet.set_parks(host.knows_archive(inlet.channels()));
        // A new subscription has missed nothing yet.
        let covered = Some(*host.disruptions.borrow()).filter(|_| inlet.age() < SETTLE);
        Self {
            progress: Progress::live(inlet.began_ms()),
            output: Output::new(
                host.clone(),
                turns,
                Target::Live { inlet: inlet.clone(), has_history: false },
            ),
            latest: None,
            schedule: Schedule::new(false),
            covered,
            host,
            inlet,
        }
    }

    pub(super) fn after_history(
        host: Arc<Host>,
        inlet: Arc<Inlet>,
        (progress, output): (Progress, Output),
        latest: Option<Latest>,
        covered: Option<Disruptions>,
    ) -> Self {
        // Values are listed again when an archive returns, so they need not wait for it.
        let schedule = Schedule::new(latest.is_none());
        Self { host, inlet, progress, output, latest, schedule, covered }
    }

    /// Ends with the subscription.
    pub(crate) async fn run(mut self) {
        let inlet = self.inlet.clone();
        tokio::select! {
            biased;
            () = inlet.closed() => {}
            _ = self.follow() => {}
        }
    }

    async fn follow(&mut self) -> Result<Infallible, Left> {
        let (mut disruptions, mut pause) = (self.host.disruptions.clone(), None);
        loop {
            let disrupted =
                async { disruptions.wait_for(|count| Some(*count) != self.covered).await.map(drop) };
            let delay = tokio::select! {
                biased;
                () = self.inlet.parked() => Duration::ZERO,
                result = disrupted => result.map(|()| SETTLE).map_err(|_| Left)?,
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => Duration::ZERO,
            };
            sleep(delay).await;
            self.host.settled().await?;
            let count = *disruptions.borrow();
            let was_offline =
                self.covered.replace(count).is_some_and(|before| before.connects != count.connects);
            if was_offline && self.may_have_missed_archive()? {
                self.schedule.on_reconnect();
            }
            // Boxed, so that an idle follower is small.
            let round = Box::pin(self.catch_up()).await?;
            pause = self.schedule.on_round(Instant::now(), round);
            if self.schedule.is_overdue(Instant::now()) {
                self.output.report(self.inlet.channels(), IncompleteReason::HistoryUnanswered).await;
                self.output.room().await;
            } else if !self.schedule.is_waiting() {
                self.output.rearm(IncompleteReason::HistoryUnanswered);
            }
        }
    }

    async fn catch_up(&mut self) -> Result<Round, Left> {
        let is_archived = self.progress.relies_on_archive() || self.host.knows_archive(self.inlet.channels());
        self.inlet.set_parks(is_archived);
        if !is_archived && !self.has_holes() {
            return Ok(Round::default());
        }
        let (mut survey, mut draft) = self.plan(self.has_holes()).await?;
        if draft.has_holes() {
            sleep(SETTLE).await;
            (survey, draft) = self.plan(true).await?;
        }
        if survey.truncated {
            self.output.report(self.inlet.channels(), IncompleteReason::HistoryTruncated).await;
        }
        let awaited = self.progress.awaited(&survey);
        let parts = self.progress.pursue(draft);
        let holes: Vec<_> = parts
            .iter()
            .filter(|part| part.is_blocked)
            .map(|part| (part.stream.clone(), part.read))
            .collect();
        let sources: Vec<Source> = survey.sources.iter().map(|(source, _)| *source).collect();
        let mut pass = Pass::new(&self.host, &mut self.progress, &mut self.output).awaiting(awaited);
        pass.read(&sources, parts, self.schedule.missing(Instant::now())).await?;
        let awaits_archive = pass.awaits_archive();
        self.output.room().await;
        self.inlet.release(|stream| self.progress.position(stream));
        if let Some(latest) = &mut self.latest {
            // A value outlives its message, and may be older than the subscription.
            let comes_later = |stream: &StreamId, sequence: Sequence| {
                self.progress.position(stream).is_some_and(|read| sequence > read)
            };
            latest.refresh(&self.host, &mut self.output, &survey, &comes_later).await?;
        }
        Ok(Round {
            progressed: holes.iter().any(|(stream, read)| self.progress.position(stream) > Some(*read)),
            has_holes: self.has_holes(),
            awaits_archive,
            lacks_archive: survey.lacks_archive() || self.progress.misses_archive(&survey),
            has_silent_archive: survey.has_silent_archive(),
        })
    }

    /// Asks the archives, and to fill holes also the neighbors.
    async fn plan(&mut self, has_holes: bool) -> Result<(Survey, Draft), Left> {
        let channels = self.inlet.channels();
        let query = ReplayQuery { window: self.progress.window(), ..ReplayQuery::new(channels.clone()) };
        let _turn = self.output.turn().await;
        // Before the survey: a hole that opens during it is left to the next round.
        let cut = self.host.delivered(channels).await?;
        let standing = self.inlet.standing(&cut);
        self.progress.follow(&standing);
        let choose = if has_holes { Source::all } else { Source::archives };
        let mut survey = Survey::of(choose, &self.host, &query, |listed| self.progress.matters(listed)).await;
        self.progress.fill_window(&survey);
        let silent = (!self.host.config.echo).then_some(self.host.info.node);
        let draft = self.progress.missed(&mut survey, &cut, &standing, silent);
        Ok((survey, draft))
    }

    /// Whether another archive may have stored messages while this node was offline. One that left has not.
    fn may_have_missed_archive(&self) -> Result<bool, Left> {
        let has_stayed =
            self.host.with(|core, _| core.archives().any(|(_, status)| status != MemberStatus::Left))?;
        Ok((has_stayed || self.progress.relies_on_archive()) && !self.host.keeps(self.inlet.channels()))
    }

    fn has_holes(&self) -> bool {
        self.inlet.has_holes() || self.progress.unfinished().next().is_some()
    }
}
