//! The requests by which the sources are asked which streams they hold.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::time::Duration;

use peerchannel_wire::limits::SCAN_STREAMS_MAX;
use peerchannel_wire::{NodeId, ReplayQuery, ReplayRequest, Scan, StreamId, Tier, Watermark, Window};

use crate::env::{Archive, Source, store_of};
use crate::survey::Survey;

/// How long a survey waits for the remaining sources once an archive or custodian has answered. Without this
/// limit, a crashed member would stall the survey until its failure is detected, which takes some seconds.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// The parameters for asking all sources which streams they hold.
#[derive(Debug)]
pub(crate) struct Question {
    pub(crate) query: ReplayQuery,
    pub(crate) recall: Recall,
    /// The watermark at which each archive resumes its scan, keyed by store id. If `None`, the archives list
    /// all streams.
    pub(crate) watermarks: Option<BTreeMap<NonZeroU64, Watermark>>,
    /// The ids of the archive stores that have answered this subscription before. These stores may omit
    /// unchanged streams from their listings, and all other stores must list every stream. If `None`, any
    /// store may omit unchanged streams.
    pub(crate) known: Option<BTreeSet<NonZeroU64>>,
    /// The range of history (the last N messages, or those since a time) to request in archive scans. It
    /// replaces the range in `query`.
    pub(crate) scan_window: Window,
    /// How recently an archive must have stored a message for it to count as new, in ms before the start of
    /// the inquiry. See [`Scan::age_ms`].
    pub(crate) age_ms: Option<u64>,
    /// Usually [`GRACE`].
    pub(crate) grace: Duration,
}

/// Selects the messages that members are asked to list from their memory. Archives are queried in every case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Recall {
    Nothing,
    /// Members list only the messages in this range of history. If no live archive stores all of the queried
    /// channels, members list all their messages instead.
    Recent(Window),
    /// Members list all messages in their memory. The publishers in the set are queried too, if they are
    /// alive.
    All(BTreeSet<NodeId>),
}

impl Question {
    /// Asks for every stream of every source.
    pub(crate) const fn of_everything(query: ReplayQuery) -> Self {
        Self {
            scan_window: query.window,
            query,
            recall: Recall::All(BTreeSet::new()),
            watermarks: None,
            known: None,
            age_ms: None,
            grace: GRACE,
        }
    }

    pub(crate) fn request(&self, archives: &[Archive], source: Source) -> ReplayRequest {
        let query = self.query.clone();
        let is_covered = || archives.iter().any(|archive| archive.is_live && archive.covers(&query.channels));
        let scan = match (source.tier, &self.recall, &self.watermarks) {
            (Tier::Memory, Recall::Recent(window), _) if is_covered() => {
                Scan::new(ReplayQuery { window: *window, ..query }, None)
            }
            (Tier::Archive, _, Some(watermarks)) if let Some(store) = store_of(archives, source) => {
                let query = ReplayQuery { window: self.scan_window, ..query };
                let mut scan = Scan::new(query, watermarks.get(&store).copied());
                scan.is_exhaustive = self.known.as_ref().is_some_and(|known| !known.contains(&store));
                scan.age_ms = self.age_ms;
                scan
            }
            _ => return ReplayRequest::List(source.tier, query),
        };
        ReplayRequest::Scan(source.tier, Box::new(scan))
    }

    /// Validates the archives' scan replies. Discards a reply if it names the wrong store, or if it announces
    /// more streams without advancing the watermark.
    ///
    /// Returns `false` if an archive announced more streams but made no progress in listing them. The caller
    /// must then wait before it requests the next page.
    pub(crate) fn check_pages(&self, survey: &mut Survey, archives: &[Archive]) -> bool {
        let mut is_productive = true;
        for source in 0..survey.sources.len() {
            let Some(page) = survey.page(source).copied() else { continue };
            let store = page.watermark.store;
            let has_more = page.more_since_ms.is_some();
            let sent = self.watermarks.as_ref().and_then(|watermarks| watermarks.get(&store));
            let is_stuck =
                has_more && page.is_resumed && sent.is_none_or(|sent| page.watermark.offset <= sent.offset);
            if is_stuck || store_of(archives, survey.sources[source].0) != Some(store) {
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
    pub(crate) fn lookups(
        &self,
        survey: &Survey,
        source: usize,
        streams: &[StreamId],
    ) -> VecDeque<ReplayRequest> {
        let Some(page) = survey.page(source).filter(|page| !page.is_exhaustive) else {
            return VecDeque::new();
        };
        let unlisted: Vec<_> =
            streams.iter().filter(|stream| !survey.has_offer(source, stream)).cloned().collect();
        let window = if let Window::Last(_) = self.scan_window { Window::Last(0) } else { self.scan_window };
        let lookup = |streams: &[StreamId]| {
            let mut scan = Scan::new(ReplayQuery { window, ..self.query.clone() }, Some(page.watermark));
            scan.streams = streams.to_vec();
            scan.age_ms = self.age_ms;
            ReplayRequest::Scan(Tier::Archive, Box::new(scan))
        };
        unlisted.chunks(SCAN_STREAMS_MAX).map(lookup).collect()
    }
}
