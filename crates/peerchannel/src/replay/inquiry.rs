//! The queries by which a replay asks all sources concurrently which streams they hold. The answers form a
//! [`Survey`].
//!
//! An archive lists only the streams that have grown since the watermark in the query. A second step
//! therefore asks each archive by name about the streams that only other sources listed.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep, timeout_at};
use peerchannel_wire::limits::SCAN_STREAMS_MAX;
use peerchannel_wire::{
    Channels, Listed, NodeId, ReplayQuery, ReplayReply, ReplayRequest, Scan, StreamId, Tier, Watermark,
    Window,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::plan::{Cut, Progress};
use super::session::SessionError;
use super::source::{SEARCH_MAX, Source};
use super::survey::Survey;
use crate::host::{Archives, Host};
use crate::platform::millis;
use crate::types::StreamError;

/// How long a survey waits for the remaining sources once an archive or custodian has answered. Without this
/// limit, a crashed member would stall the survey until its failure is detected, which takes some seconds.
pub(super) const GRACE: Duration = Duration::from_secs(3);

/// Capacity of the channel that carries the sources' reply frames to the task that collects them.
const FRAMES_MAX: usize = 256;

/// Delay before this node asks an archive to continue its listing, if the last reply listed no streams. It
/// prevents an archive from keeping this node in a busy loop.
const IDLE_PAGE_DELAY: Duration = Duration::from_millis(250);

/// Maximum number of publishers to query directly, in addition to the usual sources (a guess).
const PUBLISHERS_MAX: usize = 8;

/// The parameters for asking all sources which streams they hold.
#[derive(Debug)]
pub(super) struct Inquiry {
    pub(super) query: ReplayQuery,
    pub(super) recall: Recall,
    /// The watermark at which each archive resumes its scan, keyed by store id. If `None`, the archives list
    /// all streams.
    pub(super) watermarks: Option<BTreeMap<NonZeroU64, Watermark>>,
    /// The ids of the archive stores that have answered this subscription before. These stores may omit
    /// unchanged streams from their listings, and all other stores must list every stream. If `None`, any
    /// store may omit unchanged streams.
    pub(super) known: Option<BTreeSet<NonZeroU64>>,
    /// The range of history (the last N messages, or those since a time) to request in archive scans. It
    /// replaces the range in `query`.
    pub(super) scan_window: Window,
    /// How recently an archive must have stored a message for it to count as new, in ms before the start of
    /// [`run`](Self::run). See [`Scan::age_ms`].
    pub(super) age_ms: Option<u64>,
    /// Usually [`GRACE`].
    pub(super) grace: Duration,
}

/// Selects the messages that members are asked to list from their memory. Archives are queried in every case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Recall {
    Nothing,
    /// Members list only the messages in this range of history. If no live archive stores all of the queried
    /// channels, members list all their messages instead.
    Recent(Window),
    /// Members list all messages in their memory. The publishers in the set are queried too, if they are
    /// alive.
    All(BTreeSet<NodeId>),
}

type Frame = (usize, Result<ReplayReply, SessionError>);

impl Survey {
    /// Lists every stream of every source. `is_relevant` selects the streams to keep when there are too many.
    pub(crate) async fn take(
        host: &Arc<Host>,
        query: &ReplayQuery,
        is_relevant: impl Fn(&Listed) -> bool,
    ) -> Self {
        let recall = Recall::All(BTreeSet::new());
        let inquiry = Inquiry {
            query: query.clone(),
            scan_window: query.window,
            recall,
            watermarks: None,
            known: None,
            age_ms: None,
            grace: GRACE,
        };
        inquiry.run(host, is_relevant, |_| Vec::new()).await
    }
}

/// Asks the sources which of a subscription's streams they hold.
///
/// `known` names further streams, each with its last sequence. These are looked up explicitly, because the
/// sources may not list them.
pub(super) async fn survey(
    host: &Arc<Host>,
    progress: &mut Progress,
    ask: impl Fn(&Progress) -> Inquiry,
    known: &[&Cut],
) -> Survey {
    loop {
        let inquiry = ask(progress);
        let mut survey = inquiry
            .run(host, |listed| progress.is_relevant(listed), |survey| progress.wanted(survey, known))
            .await;
        survey.streams.retain(|stream, _| host.info().rights().may_read(&stream.channel));
        progress.review(&survey, host.now_ms());
        // The first reading of an archive's clock may move the cursor's start time. If so, survey again.
        if progress.window() == inquiry.query.window {
            return survey;
        }
    }
}

impl Inquiry {
    /// Asks all sources which streams they hold, and returns their combined listings.
    ///
    /// The callback `wanted` receives the initial listings and returns the streams of interest. If an
    /// archive's listing omitted any of these streams, the archive is then asked about them by name.
    pub(super) async fn run(
        &self,
        host: &Arc<Host>,
        is_relevant: impl Fn(&Listed) -> bool,
        wanted: impl FnOnce(&Survey) -> Vec<StreamId>,
    ) -> Survey {
        let (archives, channels) = (host.members().archives(), &self.query.channels);
        let (sources, began) = (self.sources(host, &archives), Instant::now());
        let is_custodian = |source: &Source| {
            let neighbor = source.member.filter(|_| source.tier == Tier::Memory);
            neighbor.is_some_and(|node| host.members().is_custodian_neighbor(node))
        };
        let requests = sources.iter().map(|source| vec![self.request(host, &archives, *source)]).collect();
        let mut survey = Survey::new(sources, is_custodian);
        if !host.knows_archive(channels) {
            survey.await_seniors(&host.members());
        }
        self.gather(host, &mut survey, (requests, began), &is_relevant).await;

        if !self.check_pages(&mut survey, |source| store_of(host, &archives, source.member)) {
            sleep(IDLE_PAGE_DELAY).await;
        }

        let streams = wanted(&survey);
        let lookups =
            (0..survey.sources.len()).map(|source| self.lookups(&survey, source, &streams)).collect();
        self.gather(host, &mut survey, (lookups, began), &is_relevant).await;

        for archive in archives.all(channels) {
            survey.note_archive(Source::of(archive), archive.store(), archive.declared_channels(), channels);
        }
        if let Some(store) = host.archive() {
            let kept: Vec<_> = store.rules().channels().cloned().collect();
            survey.note_archive(
                Source { member: None, tier: Tier::Archive },
                Some(store.id()),
                Some(&kept),
                channels,
            );
        }
        survey
    }

    fn sources(&self, host: &Host, archives: &Archives) -> Vec<Source> {
        let mut sources = Source::all(host, archives, &self.query.channels);
        match &self.recall {
            Recall::Nothing => sources.retain(|source| source.tier == Tier::Archive),
            Recall::Recent(_) => {}
            Recall::All(publishers) => {
                let is_alive =
                    |node: &&NodeId| **node != host.info().node() && host.members().is_alive(**node);
                let others = publishers
                    .iter()
                    .filter(is_alive)
                    .map(|node| Source { member: Some(*node), tier: Tier::Memory });
                let others: Vec<_> =
                    others.filter(|source| !sources.contains(source)).take(PUBLISHERS_MAX).collect();
                sources.extend(others);
            }
        }
        sources
    }

    fn request(&self, host: &Host, archives: &Archives, Source { member, tier }: Source) -> ReplayRequest {
        let (query, channels) = (self.query.clone(), &self.query.channels);
        let scan = match (tier, &self.recall, &self.watermarks) {
            (Tier::Memory, Recall::Recent(window), _)
                if host.is_covered(archives.live(channels), channels) =>
            {
                Scan::new(ReplayQuery { window: *window, ..query }, None)
            }
            (Tier::Archive, _, Some(watermarks)) if let Some(store) = store_of(host, archives, member) => {
                let query = ReplayQuery { window: self.scan_window, ..query };
                let mut scan = Scan::new(query, watermarks.get(&store).copied());
                scan.is_exhaustive = self.known.as_ref().is_some_and(|known| !known.contains(&store));
                scan.age_ms = self.age_ms;
                scan
            }
            _ => return ReplayRequest::List(tier, query),
        };
        ReplayRequest::Scan(tier, Box::new(scan))
    }

    /// Validates the archives' scan replies. Discards a reply if it names the wrong store, or if it announces
    /// more streams without advancing the watermark.
    ///
    /// Returns `false` if an archive announced more streams but made no progress in listing them. The caller
    /// must then wait before it requests the next page.
    fn check_pages(&self, survey: &mut Survey, store_of: impl Fn(Source) -> Option<NonZeroU64>) -> bool {
        let mut is_productive = true;
        for source in 0..survey.sources.len() {
            let Some(page) = survey.page(source).copied() else { continue };
            let (store, has_more) = (page.watermark.store, page.more_since_ms.is_some());
            let sent = self.watermarks.as_ref().and_then(|watermarks| watermarks.get(&store));
            let is_stuck =
                has_more && page.is_resumed && sent.is_none_or(|sent| page.watermark.offset <= sent.offset);
            if is_stuck || store_of(survey.sources[source].0) != Some(store) {
                survey.sources[source].1 = None;
            } else if has_more {
                let has_streams = survey.streams.values().flatten().any(|offer| offer.source == source);
                is_productive &= has_streams && (page.is_resumed || sent.is_none());
            }
        }
        is_productive
    }

    /// Builds the requests that ask an archive about those of `streams` that its scan did not list. Returns
    /// no requests if the scan listed every stream that the archive has.
    fn lookups(&self, survey: &Survey, source: usize, streams: &[StreamId]) -> Vec<ReplayRequest> {
        let Some(page) = survey.page(source).filter(|page| !page.is_exhaustive) else { return Vec::new() };
        let unlisted: Vec<_> =
            streams.iter().filter(|stream| !survey.has_offer(source, stream)).cloned().collect();
        let window = if let Window::Last(_) = self.scan_window { Window::Last(0) } else { self.scan_window };
        let lookup = |streams: &[StreamId]| {
            let mut scan = Scan::new(ReplayQuery { window, ..self.query.clone() }, Some(page.watermark));
            (scan.streams, scan.age_ms) = (streams.to_vec(), self.age_ms);
            ReplayRequest::Scan(Tier::Archive, Box::new(scan))
        };
        unlisted.chunks(SCAN_STREAMS_MAX).map(lookup).collect()
    }

    /// Sends each source its requests, one after another, and records the answers in `survey`. A source
    /// counts as having answered only if it answers all of them.
    async fn gather(
        &self,
        host: &Arc<Host>,
        survey: &mut Survey,
        (requests, began): (Vec<Vec<ReplayRequest>>, Instant),
        is_relevant: impl Fn(&Listed) -> bool,
    ) {
        let (sender, mut frames) = mpsc::channel(FRAMES_MAX);
        let (mut tasks, mut open) = (JoinSet::new(), BTreeSet::new());
        for (index, requests) in requests.into_iter().enumerate().filter(|(_, requests)| !requests.is_empty())
        {
            let (host, source, sender) = (host.clone(), survey.sources[index].0, sender.clone());
            survey.sources[index].1 = None;
            open.insert(index);
            tasks.spawn(async move {
                if let Err(error) = list(&host, (index, source), (requests, began), &sender).await {
                    tracing::debug!(?source, %error, "a source of history did not answer");
                    let _ = sender.send((index, Err(error))).await;
                }
            });
        }
        let (limit, wants_archive) = (Instant::now() + SEARCH_MAX, host.knows_archive(&self.query.channels));
        let (mut answering, mut grace) = (BTreeSet::new(), None);
        while !open.is_empty() && Instant::now() < limit {
            let has_members = !wants_archive && survey.has_custodian() && !survey.lacks_senior();
            if grace.is_none() && (survey.is_archived() || has_members) {
                grace = Some(Instant::now() + self.grace);
            }
            let until = grace.filter(|_| answering.is_empty()).unwrap_or(limit);
            let Ok(Some((index, frame))) = timeout_at(until, frames.recv()).await else { break };
            answering.insert(index);
            match frame {
                Ok(ReplayReply::Listed(listed)) if self.query.contains(&listed.stream) => {
                    survey.add(index, listed, None, &is_relevant);
                }
                Ok(ReplayReply::Scanned(scanned)) if self.query.contains(&scanned.listed.stream) => {
                    survey.add(index, scanned.listed, Some(scanned.growth), &is_relevant);
                }
                Ok(ReplayReply::Listed(_) | ReplayReply::Scanned(_)) => {}
                Ok(ReplayReply::Copied(watermark)) => survey.note_copied(index, watermark),
                Ok(ReplayReply::ScanEnd(page)) => survey.note_page(index, page),
                last => {
                    match last {
                        Ok(ReplayReply::End(end)) => survey.note_end(index, end),
                        Err(SessionError::Stream(StreamError::NotTaken | StreamError::Unsupported)) => {
                            survey.note_refusal(index);
                        }
                        _ => {}
                    }
                    open.remove(&index);
                    answering.remove(&index);
                }
            }
        }
    }
}

/// Returns the store id that an archive advertises, or this node's if `member` is `None`.
pub(super) fn store_of(host: &Host, archives: &Archives, member: Option<NodeId>) -> Option<NonZeroU64> {
    match member {
        Some(node) => archives.live(&Channels::All).find(|archive| archive.node() == node)?.store(),
        None => host.archive().map(|store| store.id()),
    }
}

/// Sends `requests` to a source and forwards its replies to `frames`. Of the `End` frames, only the last is
/// forwarded. `began` is the time at which the requests were built.
async fn list(
    host: &Arc<Host>,
    (index, source): (usize, Source),
    (requests, began): (Vec<ReplayRequest>, Instant),
    frames: &mpsc::Sender<Frame>,
) -> Result<(), SessionError> {
    let mut last = None;
    for mut request in requests {
        // The archive measures the age from when it receives the request, so add the dial time, which can be
        // seconds.
        let aged = |round_trip| {
            if let ReplayRequest::Scan(_, scan) = &mut request {
                let delay_ms = millis(began.elapsed() + round_trip);
                scan.age_ms = scan.age_ms.map(|age_ms| age_ms.saturating_add(delay_ms));
            }
            request
        };
        let mut reading = source.ask_when_open(host, aged).await?;
        last = loop {
            match reading.next().await? {
                end @ ReplayReply::End(_) => break Some(end),
                frame @ (ReplayReply::Listed(_)
                | ReplayReply::Scanned(_)
                | ReplayReply::ScanEnd(_)
                | ReplayReply::Copied(_)) => {
                    // The survey aborts this task when it stops listening.
                    let _ = frames.send((index, Ok(frame))).await;
                }
                _ => return Err(SessionError::Violation("a frame that was not asked for")),
            }
        };
    }
    if let Some(end) = last {
        let _ = frames.send((index, Ok(end))).await;
    }
    Ok(())
}
