//! Execution of a replay plan. Each range is read from the source that can supply the most contiguous
//! messages.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use peerchannel_mesh::GapReason;
use peerchannel_runtime::time::Instant;
use peerchannel_wire::limits::REPLAY_RANGES_MAX;
use peerchannel_wire::{
    Channels, LoggedBatch, Position, ReplayReply, ReplayRequest, Sequence, StreamId, StreamRange, Tier,
};

use super::awaited::Awaited;
use super::output::Output;
use super::part::Part;
use super::plan::Progress;
use super::session::SessionError;
use super::source::{SESSION_TIMEOUT, Source};
use super::verify::Verifier;
use crate::host::Host;
use crate::types::{Gap, Incoming, Left};

/// How a replay handles planned messages that no source can supply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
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

/// One attempt to read all message ranges of a plan from the sources.
pub(super) struct Pass<'a> {
    host: &'a Arc<Host>,
    progress: &'a mut Progress,
    output: &'a mut Output,
    verifier: Verifier,
    awaited: Awaited,
    /// The streams that must wait until their predecessor (the publisher's last message before a restart) has
    /// been read. Each value holds the predecessor, and the last sequence number that this pass has skipped
    /// in the waiting stream.
    deferred: HashMap<StreamId, (Position, Sequence)>,
    needs_lookup: bool,
    /// The streams that have waited too long for their predecessor (the publisher's last message before a
    /// restart). If this is `Some`, the streams outside the set keep waiting, because an archive may list
    /// their predecessor in a later page.
    overdue: Option<HashSet<StreamId>>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        host: &'a Arc<Host>,
        channels: &Channels,
        progress: &'a mut Progress,
        output: &'a mut Output,
    ) -> Self {
        Self {
            host,
            progress,
            output,
            verifier: Verifier::for_history(host, channels),
            awaited: Awaited::default(),
            deferred: HashMap::new(),
            needs_lookup: false,
            overdue: None,
        }
    }

    /// Sets the archives that did not answer the survey. The pass stops reading a stream at the first missing
    /// message that one of these archives may have.
    pub(super) fn awaiting(self, awaited: Awaited) -> Self {
        Self { awaited, ..self }
    }

    /// Sets the streams that have waited too long for their predecessor (the publisher's last message before
    /// a restart). All other streams keep waiting, because a later pass may find their predecessor.
    pub(super) fn in_backlog(self, overdue: Option<HashSet<StreamId>>) -> Self {
        Self { overdue, ..self }
    }

    /// Reads all planned ranges. Returns `false` if the caller must first ask the sources for new listings.
    pub(super) async fn read(
        &mut self,
        sources: &[Source],
        parts: Vec<Part>,
        missing: Missing,
    ) -> Result<bool, Left> {
        let (mut waiting, mut active, mut is_stale) = (VecDeque::from(parts), Vec::<Part>::new(), false);
        let mut aside = Vec::new();
        loop {
            if missing == Missing::Retry && is_stale && active.iter().any(|part| part.hole().is_some()) {
                return Ok(false);
            }
            while self.pass_holes(&mut active, missing).await? {}
            active.retain(|part| part.read < part.end);
            aside.extend(active.extract_if(.., |part| self.deferred.contains_key(&part.stream)));
            if self.deferred.values().any(|(predecessor, _)| self.progress.has_read(predecessor)) {
                // Retry all deferred streams, because each run of an outbox waits for the previous one.
                self.deferred.clear();
                aside.drain(..).rev().for_each(|part| waiting.push_front(part));
            }
            if active.len() < REPLAY_RANGES_MAX && !waiting.is_empty() {
                active.extend(waiting.drain(..waiting.len().min(REPLAY_RANGES_MAX - active.len())));
                continue;
            }
            let offered = |source: &usize| {
                let runs =
                    active.iter().filter_map(|part| Some(part.run_of(*source)?.get() - part.read.get()));
                runs.fold(0, u64::saturating_add)
            };
            // Reversed, because `max_by_key` picks the last of equal elements and the cheapest source is
            // first.
            let Some(best) = (0..sources.len()).rev().max_by_key(offered).filter(|_| !active.is_empty())
            else {
                return Ok(true);
            };
            self.output.room().await;
            let steps = self.output.steps();
            match self.read_turn((best, sources[best]), &mut active, missing).await {
                Ok(was_short) => is_stale |= was_short,
                Err(SessionError::Left(left)) => return Err(left),
                Err(error) => {
                    tracing::debug!(source = ?sources[best], %error, "a source of history failed");
                    if self.output.steps() == steps {
                        active.iter_mut().for_each(|part| part.withdraw(best, part.end));
                        is_stale = true;
                        if sources[best].tier == Tier::Archive && !matches!(error, SessionError::Violation(_))
                        {
                            self.awaited = Awaited::everything();
                        }
                    }
                }
            }
        }
    }

    /// Handles each stream whose next message is not available from any source. Either reports a gap, or
    /// stops reading the stream at that point.
    ///
    /// Returns whether any gap was reported. A gap may cover only the first of the missing messages.
    async fn pass_holes(&mut self, parts: &mut [Part], missing: Missing) -> Result<bool, Left> {
        let mut gaps = Vec::new();
        for part in parts {
            let Some(end) = part.hole() else { continue };
            let lost = self.awaited.lost_through(&part.stream.channel, &part.damage, end);
            let is_awaited = lost <= part.read;
            let last = if is_awaited { end } else { lost };
            let stops = match missing {
                Missing::Stop => part.offers.iter().all(|offer| offer.expired < last),
                Missing::Retry | Missing::Gap => is_awaited,
                Missing::Abandon => false,
            };
            if stops {
                part.end = part.read;
                continue;
            }
            let name = self.host.members().name_of(part.stream.origin).unwrap_or_default();
            let reason = if is_awaited { GapReason::TimedOut } else { GapReason::Gone };
            let gap = Gap::new(part.stream.clone(), name, part.read.next(), last, reason);
            let damaged = !is_awaited && part.damage.last() > part.read;
            gaps.push(Incoming::Gap(Gap { history: true, damaged, hearsay: last > part.proven, ..gap }));
            part.read = last;
            self.progress.advance(&part.stream, last);
        }
        if gaps.is_empty() {
            return Ok(false);
        }
        self.output.send(gaps).await;
        Ok(true)
    }

    /// Returns the predecessor of a batch (its publisher's last message before a restart), if the batch must
    /// wait for that message.
    ///
    /// The publisher's claim is the only evidence that the predecessor exists. The wait therefore delays no
    /// other stream, and a missing predecessor is never reported as a gap.
    fn awaited_predecessor(&mut self, logged: &LoggedBatch, missing: Missing) -> Option<Position> {
        let needs_lookup = self.progress.needs_lookup(&logged.batch.follows()?.stream);
        let predecessor = self.progress.await_predecessor(logged, self.output.now())?;
        let has_time = self.overdue.as_ref().is_some_and(|overdue| !overdue.contains(&logged.stream));
        let missing = if has_time { Missing::Retry } else { missing };
        self.needs_lookup |= needs_lookup && missing == Missing::Retry;
        // A planned predecessor is read or reported within this pass. Comparing epochs rules out a cycle.
        let is_planned = predecessor.stream.epoch < logged.stream.epoch
            && self.progress.is_unfinished(&predecessor.stream);
        let waits = match missing {
            Missing::Retry => true,
            Missing::Gap => is_planned || self.awaited.contains(&logged.stream.channel),
            Missing::Abandon | Missing::Stop => is_planned,
        };
        waits.then_some(predecessor)
    }

    /// Whether an archive did not answer, or failed to send what it had listed.
    pub(super) const fn awaits_archive(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns whether the archives have yet to be asked about a predecessor (a publisher's last message
    /// before a restart) for which a stream is waiting. Their answer may show that the subscription has
    /// already read the predecessor.
    pub(super) const fn needs_lookup(&self) -> bool {
        self.needs_lookup
    }

    /// Reads ranges from one source until its reply ends, or until the replay must release its permit to open
    /// sessions. Returns whether the source supplied less than it listed.
    async fn read_turn(
        &mut self,
        (index, source): (usize, Source),
        parts: &mut [Part],
        missing: Missing,
    ) -> Result<bool, SessionError> {
        let mut asked: HashMap<StreamId, (&mut Part, Sequence)> = parts
            .iter_mut()
            .filter_map(|part| part.run_of(index).map(|last| (part.stream.clone(), (part, last))))
            .collect();
        let range = |(part, last): &(&mut Part, Sequence)| {
            StreamRange::new(part.stream.clone(), part.read.next(), *last)
        };
        let ranges = asked.values().filter_map(range).collect();
        let _turn = self.output.turn().await;
        let mut reading = source.ask(self.host, |tier| ReplayRequest::Read(tier, ranges)).await?;
        let (began, mut was_short) = (Instant::now(), false);
        loop {
            let mut frame = reading.next().await?;
            if let ReplayReply::Publisher(publisher) = frame {
                self.verifier.learn(self.host, publisher)?;
                frame = reading.next().await?;
            }
            let logged = match frame {
                ReplayReply::Batch(logged) => logged,
                ReplayReply::Damaged(damaged)
                    if source.tier == Tier::Archive
                        && let Some((part, _)) = asked.get_mut(damaged.range.stream()) =>
                {
                    if part.damage.extend(part.read, &damaged) {
                        part.withdraw(index, damaged.range.last());
                    }
                    if began.elapsed() > SESSION_TIMEOUT {
                        return Err(SessionError::Failed("it reports only damage".to_owned()));
                    }
                    continue;
                }
                ReplayReply::End(_) => break,
                _ => return Err(SessionError::Violation("a frame that was not asked for")),
            };
            let wanted = asked
                .get_mut(&logged.stream)
                .filter(|(part, last)| part.read < logged.batch.last().min(*last));
            let Some((part, last)) = wanted else {
                return Err(SessionError::Violation("a batch that was not asked for"));
            };
            if let Some((_, passed_over)) = self.deferred.get_mut(&part.stream) {
                if std::mem::replace(passed_over, logged.batch.last()) >= logged.batch.first()
                    || began.elapsed() > SESSION_TIMEOUT
                {
                    return Ok(false);
                }
                continue;
            }
            if logged.batch.first() > part.read.next() {
                part.withdraw(index, logged.batch.first().previous());
                // Do not survey again for damaged messages: the source would list them again.
                return Ok(logged.batch.first() > part.damage.last().next());
            }
            let checked = self.verifier.check(self.host, source, &logged)?;
            if checked.needs_archive {
                part.withdraw(index, part.end);
                return Ok(false);
            }
            if part.read == Sequence::ZERO
                && let Some(predecessor) = self.awaited_predecessor(&logged, missing)
            {
                self.deferred.insert(logged.stream, (predecessor, logged.batch.last()));
                continue;
            }
            let through = logged.batch.last().min(*last);
            if source.is_neighbor() && checked.propagates() {
                self.host.memory()?.retain(&logged);
            }
            let mut items = if part.skips(&logged, self.host.now_ms()) {
                Vec::new()
            } else {
                self.output.items(&logged, &checked, part.read.next(), through)
            };
            for item in &mut items {
                if let Incoming::Message(message) = item {
                    message.history = part.live_after.is_none_or(|last| message.sequence <= last);
                }
            }
            part.read = through;
            self.progress.prove(&part.stream, through);
            self.progress.advance(&part.stream, through);
            self.output.send(items).await;
            if !self.output.keeps_turn(began).await {
                return Ok(false);
            }
        }
        asked.retain(|stream, _| !self.deferred.contains_key(stream));
        for (part, last) in asked.into_values().filter(|(part, last)| part.read < *last) {
            part.withdraw(index, last);
            was_short |= part.damage.last() < last;
        }
        Ok(was_short)
    }
}
