//! Catch-up, which fetches the messages that a running subscription may have missed in live delivery.
//!
//! ```text
//!    ┌─► a hole, a disruption or a timer ─► survey ─► plan ─► read ─► release ─► checkpoint ─┐
//!    └───────────────────── sooner while a hole or an archive is open ◄──────────────────────┘
//! ```
//!
//! Each catch-up round asks the sources which streams they hold, plans which ranges to read, and reads them.
//! Live delivery continues during the round. The subscription's [`Inlet`] merges the fetched messages with
//! the live ones.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{History, IncompleteReason};
use peerchannel_runtime::time::{Instant, sleep};
use peerchannel_wire::{Cursor, Sequence, StreamId};
use tokio::sync::Semaphore;

use super::draft::{Draft, Live};
use super::inquiry::{self, Recall};
use super::ledger::Outlook;
use super::output::{Output, Target};
use super::plan::{Cut, Progress};
use super::read::{Missing, Pass};
use super::schedule::{Round, Schedule};
use super::source::Source;
use super::survey::{Offer, Survey};
use super::values::Latest;
use crate::dispatch::{Checkpoint, Inlet, Standing};
use crate::host::{Disruptions, Host};
use crate::platform::millis;
use crate::types::Left;

/// Delay before a catch-up round starts. It lets one round handle a whole burst of reconnects, and gives a
/// missing message that is still in flight time to arrive.
const SETTLE: Duration = Duration::from_millis(500);

/// `POLL` is the interval at which a subscription polls the archives. Polling finds messages that bypassed
/// live delivery, such as those from a site that was offline.
///
/// Subscriptions without a cursor use the longer `PLAIN_POLL`, because an idle mesh may have many of them.
const POLL: Duration = Duration::from_secs(15);
const PLAIN_POLL: Duration = Duration::from_secs(60);

/// The catch-up task of one running subscription.
pub(crate) struct Follower {
    host: Arc<Host>,
    inlet: Arc<Inlet>,
    progress: Progress,
    output: Output,
    latest: Option<Latest>,
    schedule: Schedule,
    /// The disruption counters (reconnects and similar events) at the start of the last catch-up round. A new
    /// round is due if the counters have changed since, or if this is `None`.
    covered: Option<Disruptions>,
}

impl Follower {
    /// Creates the catch-up task for a subscription that requested no history.
    pub(crate) fn from_now(host: Arc<Host>, turns: Arc<Semaphore>, inlet: Arc<Inlet>) -> Self {
        inlet.set_parks(host.knows_archive(inlet.channels()));
        // A new subscription has missed nothing yet.
        let covered = Some(*host.watches().disruptions().borrow()).filter(|_| inlet.age() < SETTLE);
        let start = covered
            .and(host.memory().ok())
            .map(|memory| memory.positions(inlet.channels()))
            .unwrap_or_default();
        Self {
            progress: Progress::live(inlet.began_ms(), start),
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

    /// Creates the catch-up task for a subscription that got its history directly from the core, without a
    /// replay. `cursor` is the position at the end of that history.
    pub(crate) fn after_gathered(
        host: Arc<Host>,
        turns: Arc<Semaphore>,
        inlet: Arc<Inlet>,
        cursor: Cursor,
    ) -> Self {
        let progress = Progress::new(cursor.channel.clone(), History::From(cursor), inlet.began_ms(), None);
        let output =
            Output::new(host.clone(), turns, Target::Live { inlet: inlet.clone(), has_history: true });
        let covered = Some(*host.watches().disruptions().borrow());
        Self::after_history(host, inlet, (progress, output), None, covered)
    }

    pub(super) fn after_history(
        host: Arc<Host>,
        inlet: Arc<Inlet>,
        (progress, output): (Progress, Output),
        latest: Option<Latest>,
        covered: Option<Disruptions>,
    ) -> Self {
        // A new latest-value subscription need not wait indefinitely for an archive, because it lists the
        // values again when the archive returns.
        let schedule = Schedule::new(latest.as_ref().is_none_or(Latest::is_resumed));
        Self { host, inlet, progress, output, latest, schedule, covered }
    }

    /// Runs catch-up rounds until the subscription ends.
    pub(crate) async fn run(mut self) {
        let inlet = self.inlet.clone();
        tokio::select! {
            biased;
            () = inlet.closed() => {}
            _ = self.follow() => {}
        }
    }

    async fn follow(&mut self) -> Result<Infallible, Left> {
        let (mut disruptions, mut pause) = (self.host.watches().disruptions().clone(), Some(POLL));
        loop {
            let disrupted =
                async { disruptions.wait_for(|count| Some(*count) != self.covered).await.map(drop) };
            let delay = tokio::select! {
                biased;
                () = self.inlet.due() => Duration::ZERO,
                result = disrupted => result.map(|()| SETTLE).map_err(|_| Left)?,
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => Duration::ZERO,
            };
            sleep(delay).await;
            self.host.can_replay().await?;
            let count = *disruptions.borrow();
            let was_offline =
                self.covered.replace(count).is_some_and(|before| before.connects != count.connects);
            if was_offline && self.may_have_missed_archive()? {
                self.schedule.on_reconnect();
            }
            // Boxed, so that an idle follower is small.
            let round = Box::pin(self.catch_up()).await?;
            let poll = if self.progress.has_cursor() { POLL } else { PLAIN_POLL };
            pause = self.schedule.on_round(Instant::now(), round).or(self.is_archived().then_some(poll));
            if self.schedule.is_overdue(Instant::now()) {
                self.output.report(self.inlet.channels(), IncompleteReason::HistoryUnanswered).await;
                self.output.room().await;
            } else if !self.schedule.is_waiting() {
                self.output.rearm(IncompleteReason::HistoryUnanswered);
            }
        }
    }

    async fn catch_up(&mut self) -> Result<Round, Left> {
        self.inlet.set_parks(self.is_archived());
        // A parked stream may have been waiting only for its position to be known.
        self.inlet.release(|stream| self.progress.position(stream));
        if !self.is_archived() && !self.has_holes() {
            if self.progress.has_cursor() {
                self.follow_live().await?;
                self.purge().await?;
            }
            return Ok(Round::default());
        }
        let (mut survey, mut draft) = self.plan(Recall::Nothing).await?;
        if !draft.unavailable().is_empty() {
            (survey, draft) = self.plan(Recall::All(draft.unavailable())).await?;
        }
        if !draft.holes().is_empty() {
            sleep(SETTLE).await;
            (survey, draft) = self.plan(Recall::All(draft.unavailable())).await?;
        }
        if draft.doubt().is_some_and(|outlook| self.gives_up(outlook)) {
            self.progress.give_up(&draft);
            self.output.report_again(self.inlet.channels(), IncompleteReason::ArchiveReplaced).await;
            self.output.room().await;
            return Ok(Round { has_more: true, ..Round::default() });
        }
        if survey.is_truncated() {
            self.output.report(self.inlet.channels(), IncompleteReason::HistoryTruncated).await;
        } else {
            self.output.rearm(IncompleteReason::HistoryTruncated);
        }
        let (is_doubted, has_more) =
            (draft.doubt().is_some(), draft.advances() && survey.more_since_ms().is_some());
        let awaited = self.progress.awaited(&survey);
        let parts = self.progress.adopt_missed(draft);
        let holes: Vec<_> = parts
            .iter()
            .filter(|part| part.is_blocked)
            .map(|part| (part.stream.clone(), part.read))
            .collect();
        let sources: Vec<Source> = survey.sources.iter().map(|(source, _)| *source).collect();
        let mut pass = Pass::new(&self.host, self.inlet.channels(), &mut self.progress, &mut self.output)
            .awaiting(awaited);
        pass.read(&sources, parts, self.schedule.missing(Instant::now())).await?;
        let (awaits_archive, needs_lookup) = (pass.awaits_archive(), pass.needs_lookup());
        self.output.room().await;
        self.inlet.release(|stream| self.progress.position(stream));
        let unanswered = self.output.unanswered();
        if let Some(latest) = &mut self.latest {
            // Refresh separately: a value outlives its message, and may be older than the subscription.
            let comes_later = |stream: &StreamId, sequence: Sequence| {
                self.progress.position(stream).map(|read| sequence > read)
            };
            latest.refresh(&self.host, &mut self.output, &survey, &comes_later).await?;
        }
        if let Some((checkpoint, dropped)) =
            self.progress.checkpoint(self.host.now_ms(), |node| self.host.members().is_alive(node))
        {
            self.inlet.take_over(dropped, self.progress.horizon_ms());
            self.checkpoint(checkpoint);
        }
        if !has_more {
            self.purge().await?;
        }
        // A resumed subscription to latest values also reports values that it cannot order, which no round repairs.
        let has_values =
            self.output.unanswered() == unanswered && !self.latest.as_ref().is_some_and(Latest::is_resumed);
        if survey.is_archived()
            && has_values
            && !(has_more || is_doubted || awaits_archive || self.has_holes())
        {
            self.inlet.set_recovered(true);
        }
        Ok(Round {
            has_more,
            progressed: holes.iter().any(|(stream, read)| self.progress.position(stream) > Some(*read)),
            has_holes: self.has_holes() || is_doubted,
            awaits_archive: awaits_archive || is_doubted,
            lacks_archive: survey.lacks_archive() || self.progress.misses_archive(&survey),
            has_silent_archive: survey.has_silent_archive(),
            needs_lookup,
        })
    }

    async fn plan(&mut self, recall: Recall) -> Result<(Survey, Draft), Left> {
        // Snapshot before the survey: a hole that opens during the survey is left to the next round.
        let (mut cut, standing) = self.follow_live().await?;
        let mut survey = self.survey(recall, &standing.holes).await;
        let is_ahead = |(stream, offers): (&StreamId, &Vec<Offer>)| {
            offers.iter().any(|offer| self.progress.position(stream) < Some(offer.end()))
        };
        if !self.has_holes() && survey.more_since_ms().is_none() && survey.streams.iter().any(is_ahead) {
            // An archive is often a moment ahead of live delivery.
            sleep(SETTLE).await;
            (cut, _) = self.follow_live().await?;
        }
        self.progress.fill_window(&survey);
        let silent = (!self.host.config().echo && !self.inlet.echoes()).then_some(self.host.info().node());
        let live = Live { cut: &cut, standing: &standing, silent, age_ms: millis(self.inlet.age()) };
        let draft = self.progress.missed(&mut survey, &live);
        Ok((survey, draft))
    }

    async fn follow_live(&mut self) -> Result<(Cut, Standing), Left> {
        let cut = self.host.delivered(self.inlet.channels()).await?;
        let memory = self.host.memory()?;
        self.progress.note_history(&cut, |stream| memory.last_before_join(stream));
        let standing = self.inlet.standing(&cut);
        self.progress.follow(&standing);
        Ok((cut, standing))
    }

    async fn survey(&mut self, recall: Recall, holes: &Cut) -> Survey {
        let _turn = self.output.turn().await;
        self.progress.redate(self.host.now_ms(), millis(self.inlet.age()));
        let (channels, age_ms) = (self.inlet.channels(), millis(self.inlet.age()));
        let ask = |progress: &Progress| progress.inquiry(channels, recall.clone(), age_ms);
        let survey = inquiry::survey(&self.host, &mut self.progress, ask, &[holes]).await;
        self.latest.iter_mut().for_each(|latest| latest.staleness().note_survey(&survey));
        survey
    }

    /// Shrinks the cursor if it has too many positions. Drops the positions of old streams that are no longer
    /// available from any source.
    async fn purge(&mut self) -> Result<(), Left> {
        if self.progress.wants_purge() {
            let survey = self.survey(Recall::All(BTreeSet::new()), &Cut::new()).await;
            let (cut, _) = self.follow_live().await?;
            if survey.is_complete() {
                let checkpoint = self.progress.purge(&survey, &cut, self.host.now_ms());
                self.checkpoint(checkpoint);
            }
        }
        Ok(())
    }

    fn checkpoint(&self, checkpoint: Checkpoint) {
        if self.progress.has_cursor() {
            self.inlet.checkpoint(checkpoint);
        }
    }

    fn gives_up(&self, outlook: Outlook) -> bool {
        match outlook {
            Outlook::Lost => true,
            Outlook::Replaced | Outlook::Unknown => self.schedule.is_overdue(Instant::now()),
            Outlook::Expected => self.schedule.missing(Instant::now()) == Missing::Abandon,
        }
    }

    fn is_archived(&self) -> bool {
        self.progress.relies_on_archive() || self.host.knows_archive(self.inlet.channels())
    }

    /// Returns whether another archive may have stored messages while this node was offline. Archives that
    /// left the mesh do not count.
    fn may_have_missed_archive(&self) -> Result<bool, Left> {
        let has_stayed = self.host.members().has_remaining_archive();
        Ok((has_stayed || self.progress.relies_on_archive()) && !self.host.keeps(self.inlet.channels()))
    }

    fn has_holes(&self) -> bool {
        self.inlet.has_holes() || self.progress.unfinished().next().is_some()
    }
}
