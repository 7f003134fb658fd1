//! One round of asking all sources concurrently which streams they hold. The answers form a [`Survey`].
//!
//! An archive lists only the streams that have grown since the watermark in the query. A second step
//! therefore asks each archive by name about the streams that only other sources listed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_mesh::Time;
use peerchannel_wire::{Listed, ReplayReply, ReplayRequest, Tier};

use crate::env::{Archive, Candidate, Cut, Failure, Source};
use crate::io::Input;
use crate::outputs::Outputs;
use crate::plan::Planner;
use crate::question::{Question, Recall};
use crate::survey::Survey;
use crate::time::millis;

/// Maximum time for which the sources may take to list their streams (a guess).
const LISTING_MAX: Duration = Duration::from_secs(120);

/// Delay before this node asks an archive to continue its listing, if the last reply listed no streams. It
/// prevents an archive from keeping this node in a busy loop.
const IDLE_PAGE_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Inquiry {
    step: Step,
    question: Question,
    archives: Vec<Archive>,
    /// Further streams to look up, each with its last sequence. The sources may not list them.
    known: Cut,
    survey: Survey,
    began: Time,
    /// For each source that has yet to finish this step, the requests that follow its current one.
    open: BTreeMap<usize, VecDeque<ReplayRequest>>,
    /// The sources that are in the middle of an answer. The grace period does not cut them off.
    answering: BTreeSet<usize>,
    limit: Time,
    grace: Option<Time>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Starting,
    Listing,
    Pausing,
    LookingUp,
}

impl Inquiry {
    pub(crate) fn new(
        question: Question,
        mut sources: Vec<Candidate>,
        archives: Vec<Archive>,
        known: Cut,
    ) -> Self {
        if question.recall == Recall::Nothing {
            sources.retain(|candidate| candidate.source.tier == Tier::Archive);
        }
        let has_archive = archives.iter().any(|archive| archive.may_store(&question.query.channels));
        for candidate in &mut sources {
            candidate.is_senior &= !has_archive;
        }
        Self {
            step: Step::Starting,
            question,
            archives,
            known,
            survey: Survey::new(&sources),
            began: Time::ZERO,
            open: BTreeMap::new(),
            answering: BTreeSet::new(),
            limit: Time::ZERO,
            grace: None,
        }
    }

    /// Starts the inquiry at the first call, and then handles its inputs. Returns the survey once it is complete.
    ///
    /// `planner` selects the streams to look up, and those to keep when there are too many.
    pub(crate) fn handle(
        &mut self,
        now: Time,
        input: Input,
        planner: Option<&Planner>,
        outputs: &mut Outputs,
    ) -> Option<Survey> {
        if let Input::Replied { session, reply } = input {
            self.receive(now, session, reply, planner, outputs);
        } else {
            self.open.clear();
        }
        loop {
            if !self.open.is_empty() && now < self.limit {
                outputs.wake_at(self.deadline(now));
                return None;
            }
            outputs.close_sessions();
            let sources = 0..self.survey.sources.len();
            match self.step {
                Step::Starting => {
                    self.step = Step::Listing;
                    self.began = now;
                    let request =
                        |index: usize| self.question.request(&self.archives, self.survey.sources[index].0);
                    self.gather(
                        now,
                        sources.map(|index| VecDeque::from([request(index)])).collect(),
                        outputs,
                    );
                }
                Step::Listing if !self.question.check_pages(&mut self.survey, &self.archives) => {
                    self.step = Step::Pausing;
                    outputs.wake_at(now + IDLE_PAGE_DELAY);
                    return None;
                }
                Step::Listing | Step::Pausing => {
                    self.step = Step::LookingUp;
                    let streams = planner.map_or_default(|planner| planner.wanted(&self.survey, &self.known));
                    let lookups = sources.map(|index| self.question.lookups(&self.survey, index, &streams));
                    self.gather(now, lookups.collect(), outputs);
                }
                Step::LookingUp => return Some(self.finish()),
            }
        }
    }

    pub(crate) const fn question(&self) -> &Question {
        &self.question
    }

    /// Sends each source its requests, one after another. A source counts as having answered only if it answers all.
    fn gather(&mut self, now: Time, requests: Vec<VecDeque<ReplayRequest>>, outputs: &mut Outputs) {
        self.limit = now + LISTING_MAX;
        self.grace = None;
        self.answering.clear();
        self.open = requests.into_iter().enumerate().filter(|(_, requests)| !requests.is_empty()).collect();
        for source in 0..self.survey.sources.len() {
            if self.ask_next(now, source, outputs) {
                self.survey.sources[source].1 = None;
            }
        }
    }

    /// Sends a source its next request, and returns whether it had one.
    fn ask_next(&mut self, now: Time, source: usize, outputs: &mut Outputs) -> bool {
        let Some(mut request) = self.open.get_mut(&source).and_then(VecDeque::pop_front) else {
            return false;
        };
        if let ReplayRequest::Scan(_, scan) = &mut request {
            // The archive measures the age from when it receives the request.
            scan.age_ms = scan.age_ms.map(|age_ms| age_ms.saturating_add(millis(now - self.began)));
        }
        outputs.ask(source, self.survey.sources[source].0, request);
        true
    }

    fn receive(
        &mut self,
        now: Time,
        source: usize,
        reply: Result<ReplayReply, Failure>,
        planner: Option<&Planner>,
        outputs: &mut Outputs,
    ) {
        let is_relevant = |listed: &Listed| planner.is_none_or(|planner| planner.is_relevant(listed));
        let query = &self.question.query;
        match reply {
            Ok(ReplayReply::Listed(listed)) if query.contains(&listed.stream) => {
                self.survey.add(source, listed, None, is_relevant);
            }
            Ok(ReplayReply::Scanned(scanned)) if query.contains(&scanned.listed.stream) => {
                self.survey.add(source, scanned.listed, Some(scanned.growth), is_relevant);
            }
            Ok(ReplayReply::Listed(_) | ReplayReply::Scanned(_)) => {}
            Ok(ReplayReply::Copied(watermark)) => self.survey.note_copied(source, watermark),
            Ok(ReplayReply::Evicted(published_ms)) => self.survey.note_evicted(published_ms),
            Ok(ReplayReply::ScanEnd(page)) => self.survey.note_page(source, page),
            Ok(ReplayReply::End(_)) if self.ask_next(now, source, outputs) => return,
            last => {
                match last {
                    Ok(ReplayReply::End(end)) => self.survey.note_end(source, end),
                    Err(Failure::Refused) => self.survey.note_refusal(source),
                    _ => {}
                }
                self.open.remove(&source);
                self.answering.remove(&source);
                return;
            }
        }
        self.answering.insert(source);
        outputs.receive(source);
    }

    /// Returns when to stop waiting. The grace period begins once the sources that matter have answered.
    fn deadline(&mut self, now: Time) -> Time {
        let channels = &self.question.query.channels;
        let has_members = || {
            self.survey.has_custodian()
                && !self.survey.lacks_senior()
                && !self.archives.iter().any(|archive| archive.may_store(channels))
        };
        if self.grace.is_none() && (self.survey.is_archived() || has_members()) {
            self.grace = Some(now + self.question.grace);
        }
        if self.answering.is_empty() { self.grace.unwrap_or(self.limit) } else { self.limit }
    }

    fn finish(&mut self) -> Survey {
        let channels = &self.question.query.channels;
        for archive in &self.archives {
            if archive.member.is_none() || archive.may_store(channels) {
                self.survey.note_archive(
                    Source::archive(archive.member),
                    archive.store,
                    archive.channels.as_deref(),
                    channels,
                );
            }
        }
        std::mem::take(&mut self.survey)
    }
}
