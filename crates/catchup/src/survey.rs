//! The result of asking all sources which streams they hold.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use peerchannel_wire::limits::WIDE_CURSOR_STREAMS_MAX;
use peerchannel_wire::{
    ChannelName, Channels, Growth, Listed, ReplayEnd, ScanEnd, Sequence, SequenceSet, StreamId, Tier,
    Watermark,
};

use crate::awaited::Awaited;
use crate::env::{Candidate, Source};

/// Maximum number of watermarks in a cursor. At this limit they take 7 kB.
pub(crate) const ARCHIVES_MAX: usize = 96;

/// Maximum number of sequence ranges in one survey. At this limit they take 32 MiB.
const RANGES_MAX: usize = 1 << 21;

/// The combined listings of all sources.
#[derive(Debug, Default)]
pub struct Survey {
    /// Each queried source, with the `End` frame of its reply. The frame is `None` if the source did not
    /// reply completely.
    pub(crate) sources: Vec<(Source, Option<ReplayEnd>)>,
    pub(crate) streams: BTreeMap<StreamId, Vec<Offer>>,
    /// Whether the survey reached its size limit and left out streams that may have unread messages.
    pub(crate) truncated: bool,
    /// The final frame of each archive's scan reply, keyed by source index. It carries the watermark at which
    /// the next scan resumes.
    pages: BTreeMap<usize, ScanEnd>,
    /// The archives in the member table, keyed by store id, with the channels that each one stores.
    stores: BTreeMap<NonZeroU64, Vec<Channels>>,
    /// The channels of the archives that do not support scans.
    unscanned: Vec<Channels>,
    /// How far each source has copied other archives, keyed by source index. Each watermark is a position in
    /// the store of one of those archives.
    copied: BTreeMap<usize, Vec<Watermark>>,
    /// The publish time of the newest message that any source has evicted from memory.
    evicted_ms: Option<u64>,
    ranges: usize,
    /// The indices in `sources` of the custodians that are asked for the messages in their memory.
    custodians: Vec<usize>,
    /// The indices in `sources` of the members that joined before all custodians, if there is no archive.
    seniors: Vec<usize>,
    /// Whether a custodian refused the request, because its release does not support replay sessions.
    is_refused: bool,
    /// The channels of the archives that answered.
    answered: Vec<Channels>,
    /// The archives that are absent or did not answer.
    unanswered: Awaited,
}

/// The ranges of one stream that one source holds.
#[derive(Debug)]
pub(crate) struct Offer {
    /// The source's index in `Survey::sources`.
    pub(crate) source: usize,
    pub(crate) expired: Sequence,
    pub(crate) held: SequenceSet,
    /// The ranges of `held` in which the source may lack messages, for example because of damage.
    pub(crate) doubtful: SequenceSet,
    pub(crate) last_ms: u64,
    pub(crate) start: Option<(Sequence, u64)>,
    /// How the stream has grown in the archive since the watermark in the query. `None` unless this listing
    /// comes from an archive's scan.
    pub(crate) growth: Option<Growth>,
    /// Whether the archive listed this stream only when asked for it by name, and not in its scan reply.
    pub(crate) is_lookup: bool,
}

impl Offer {
    pub(crate) fn end(&self) -> Sequence {
        self.held.last().unwrap_or(self.expired)
    }
}

impl Survey {
    pub(crate) fn new(candidates: &[Candidate]) -> Self {
        let indices = |select: fn(&Candidate) -> bool| {
            (0..candidates.len()).filter(|index| select(&candidates[*index])).collect()
        };
        Self {
            sources: candidates.iter().map(|candidate| (candidate.source, None)).collect(),
            custodians: indices(|candidate| candidate.is_custodian),
            seniors: indices(|candidate| candidate.is_senior),
            ..Self::default()
        }
    }

    /// Records the final frame of an archive's scan reply. Only the first such frame is kept, because later
    /// ones answer requests for specific streams.
    pub(crate) fn note_page(&mut self, source: usize, page: ScanEnd) {
        if self.is_archive(source) {
            self.pages.entry(source).or_insert(page);
        }
    }

    pub(crate) fn note_copied(&mut self, source: usize, watermark: Watermark) {
        let copied = self.copied.entry(source).or_default();
        if copied.len() < ARCHIVES_MAX {
            copied.push(watermark);
        }
    }

    pub(crate) fn note_evicted(&mut self, published_ms: u64) {
        self.evicted_ms = self.evicted_ms.max(Some(published_ms));
    }

    /// Returns the publish time of the newest message that was evicted from memory, unless an archive makes up for that.
    pub(crate) fn evicted_ms(&self) -> Option<u64> {
        self.evicted_ms.filter(|_| !self.is_archived())
    }

    pub(crate) fn note_end(&mut self, source: usize, mut end: ReplayEnd) {
        if !self.is_archive(source) {
            end.archived = false;
            end.store = None;
        }
        self.sources[source].1 = Some(end);
    }

    pub(crate) fn note_refusal(&mut self, source: usize) {
        self.is_refused |= self.custodians.contains(&source);
    }

    /// Records an archive from the member table, with its advertised store and channels.
    pub(crate) fn note_archive(
        &mut self,
        source: Source,
        store: Option<NonZeroU64>,
        declared_channels: Option<&[Channels]>,
        asked: &Channels,
    ) {
        let end = self.sources.iter().find(|(other, _)| *other == source).and_then(|(_, end)| *end);
        let assumed = end.is_none_or(|end| end.archived).then(|| asked.clone());
        let kept: Vec<_> = declared_channels
            .unwrap_or(assumed.as_slice())
            .iter()
            .filter(|kept| kept.may_overlap(asked))
            .cloned()
            .collect();
        self.stores.extend(store.map(|store| (store, kept.clone())));
        let has_page = self
            .sources
            .iter()
            .position(|(other, _)| *other == source)
            .is_some_and(|index| self.pages.contains_key(&index));
        if store.is_none() || (end.is_some() && !has_page) {
            self.unscanned.extend(kept.iter().cloned());
        }
        match end {
            Some(_) => self.answered.extend(kept),
            // An archive that crashed with all its neighbors can stay listed as alive for minutes after its restart.
            None if store.is_some_and(|store| self.has_listed(store)) => {}
            None => self.unanswered.add(store, kept),
        }
    }

    /// Adds a source's listing of one stream. `is_relevant` selects the streams to keep when there are too many.
    pub(crate) fn add(
        &mut self,
        source: usize,
        listed: Listed,
        growth: Option<Growth>,
        is_relevant: impl Fn(&Listed) -> bool,
    ) {
        let is_new = !self.streams.contains_key(&listed.stream);
        if is_new && self.streams.len() >= WIDE_CURSOR_STREAMS_MAX / 2 && !is_relevant(&listed) {
            return;
        }
        let ranges = self.ranges + listed.held.ranges().chain(listed.doubtful.ranges()).count() + 1;
        if (is_new && self.streams.len() >= WIDE_CURSOR_STREAMS_MAX) || ranges > RANGES_MAX {
            self.truncated = true;
            return;
        }
        self.ranges = ranges;
        let Listed { stream, expired, held, doubtful, last_ms, start } = listed;
        let (expired, mut growth) =
            if self.is_archive(source) { (expired, growth) } else { (Sequence::ZERO, None) };
        let page = self.pages.get(&source);
        if page.is_some_and(|page| !page.is_resumed)
            && let Some(growth) = &mut growth
        {
            // A first page omits messages older than its window, and those may be unread.
            growth.before = Sequence::ZERO;
        }
        let offers = self.streams.entry(stream).or_default();
        offers.retain(|offer| offer.source != source);
        offers.reserve_exact(1);
        offers.push(Offer {
            source,
            expired,
            held,
            doubtful,
            last_ms,
            start,
            growth,
            is_lookup: page.is_some(),
        });
    }

    /// Limits the survey to the messages in the archives' current scan pages, so that the subscription reads
    /// messages in the order in which the archives stored them.
    ///
    /// Streams for which `is_exempt` returns `true` are left unchanged.
    pub(crate) fn clip(&mut self, is_exempt: impl Fn(&StreamId) -> bool) {
        let partial =
            |offer: &&Offer| self.pages.get(&offer.source).is_some_and(|page| page.more_since_ms.is_some());
        let paged =
            |offer: &Offer| if offer.is_lookup { None } else { offer.growth.map(|growth| growth.through) };
        self.streams.retain(|stream, offers| {
            let Some(through) = offers.iter().filter_map(paged).max() else { return is_exempt(stream) };
            if !is_exempt(stream) && offers.iter().any(|offer| partial(&offer)) {
                for offer in offers {
                    offer.held.remove(through.next(), offer.end());
                    offer.expired = offer.expired.min(through);
                }
            }
            true
        });
    }

    /// Returns the final frame of a source's scan reply, if the source answered completely.
    pub(crate) fn page(&self, source: usize) -> Option<&ScanEnd> {
        self.sources[source].1.and(self.pages.get(&source))
    }

    pub(crate) fn pages(&self) -> impl Iterator<Item = &ScanEnd> {
        self.pages.keys().filter_map(|source| self.page(*source))
    }

    /// Returns the time in ms since 1970 from which an archive's listing continues in a further page. With
    /// several such archives, returns the earliest time. Returns `None` if every archive has completed its
    /// listing.
    pub(crate) fn more_since_ms(&self) -> Option<u64> {
        self.pages().filter_map(|page| page.more_since_ms).min()
    }

    /// Returns whether streams are missing from the survey. Either it reached its size limit, or an archive
    /// has lost track of streams.
    pub(crate) fn is_truncated(&self) -> bool {
        self.truncated || self.pages().any(|page| page.is_truncated)
    }

    /// Whether every source has answered, and no archive is missing.
    pub(crate) fn is_complete(&self) -> bool {
        !self.truncated && self.unanswered.is_empty() && self.sources.iter().all(|(_, end)| end.is_some())
    }

    pub(crate) fn unscanned(&self) -> &[Channels] {
        &self.unscanned
    }

    /// Returns whether the archive with this store id has answered, whether or not it supports scans.
    pub(crate) fn has_listed(&self, store: NonZeroU64) -> bool {
        self.sources.iter().any(|(_, end)| end.is_some_and(|end| end.store == Some(store)))
    }

    /// Whether any archive has answered.
    pub(crate) fn has_archive(&self) -> bool {
        self.sources.iter().any(|(source, end)| source.tier == Tier::Archive && end.is_some())
    }

    /// Returns how far the archives have copied each other. Each pair holds the id of the copying store, and
    /// the watermark that it has reached in the other store. An archive is included only if it has no more
    /// streams to list.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (NonZeroU64, Watermark)> {
        let complete = |source| self.page(source).filter(|page| page.more_since_ms.is_none());
        let copies = self
            .copied
            .iter()
            .filter_map(move |(source, copied)| Some((complete(*source)?.watermark.store, copied)));
        copies.flat_map(|(store, copied)| copied.iter().map(move |watermark| (store, *watermark)))
    }

    /// Returns the channels that a store archives, if it is in the member table.
    pub(crate) fn kept_by(&self, store: NonZeroU64) -> Option<&[Channels]> {
        self.stores.get(&store).map(Vec::as_slice)
    }

    pub(crate) fn is_archive(&self, source: usize) -> bool {
        self.sources[source].0.tier == Tier::Archive
    }

    pub(crate) fn has_offer(&self, source: usize, stream: &StreamId) -> bool {
        self.streams.get(stream).is_some_and(|offers| offers.iter().any(|offer| offer.source == source))
    }

    /// Returns whether the survey has an answer from an archive that stores all of the queried channels.
    #[must_use]
    pub fn is_archived(&self) -> bool {
        self.sources.iter().any(|(_, end)| end.is_some_and(|end| end.archived))
    }

    /// Returns whether a custodian (a neighbor that retains messages for others) has answered.
    #[must_use]
    pub fn has_custodian(&self) -> bool {
        self.custodians.iter().any(|index| self.sources[*index].1.is_some())
    }

    /// Returns whether members joined before all custodians, and none of them has answered.
    pub(crate) fn lacks_senior(&self) -> bool {
        !self.seniors.is_empty() && self.seniors.iter().all(|index| self.sources[*index].1.is_none())
    }

    /// Returns whether any archive stores some of the queried channels. An archive that has not answered
    /// counts if it may store them.
    #[must_use]
    pub const fn may_be_archived(&self) -> bool {
        !self.answered.is_empty() || !self.unanswered.is_empty()
    }

    /// Returns whether an archive that answered stores a channel.
    pub(crate) fn keeps(&self, channel: &ChannelName) -> bool {
        self.answered.iter().any(|kept| kept.contains(channel))
    }

    /// Returns the archives that did not answer and may have a missing message.
    pub(crate) const fn unanswered(&self) -> &Awaited {
        &self.unanswered
    }

    /// Whether a live archive did not answer.
    pub(crate) fn has_silent_archive(&self) -> bool {
        self.sources.iter().any(|(source, end)| source.tier == Tier::Archive && end.is_none())
    }

    /// Returns whether there are archived channels for which none of the archives answered.
    pub(crate) fn lacks_archive(&self) -> bool {
        let is_covered = |channels| self.answered.iter().any(|kept| kept.covers(channels));
        !self.is_archived() && !self.unanswered.channels().all(is_covered)
    }

    /// Returns whether a subscription's history may be incomplete because the most reliable sources did not
    /// answer. Those sources are the archives or, if there are no archives, the custodians and the members
    /// that joined before them.
    pub(crate) fn is_unanswered(&self) -> bool {
        // Transient neighbors that hold no messages know no more than this node.
        let has_neighbors = self.sources.iter().any(|(source, _)| source.member.is_some());
        let needs_custodian = !self.custodians.is_empty() || (has_neighbors && self.streams.is_empty());
        !self.is_archived()
            && (self.lacks_archive()
                || self.is_refused
                || self.lacks_senior()
                || (needs_custodian && !self.has_custodian()))
    }

    /// Returns whether any source in `tier` (memory or archive) holds a message, or held it until it expired.
    #[must_use]
    pub fn has(&self, tier: Tier, stream: &StreamId, sequence: Sequence) -> bool {
        let holds = |offer: &Offer| offer.held.contains(sequence) && !offer.doubtful.contains(sequence);
        let has = |offer: &Offer| {
            self.sources[offer.source].0.tier == tier && (sequence <= offer.expired || holds(offer))
        };
        self.streams.get(stream).is_some_and(|offers| offers.iter().any(has))
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::NodeId;

    use super::*;

    /// Returns whether a replay waits for a second archive that did not answer. That archive advertises the
    /// store id `silent_store`, and the archive that did answer has the store id 1.
    fn awaits(silent_store: u64) -> bool {
        let archive = |id| Source { member: Some(NodeId::from_bytes([id; 32])), tier: Tier::Archive };
        let mut survey = Survey::new(&[archive(1).into(), archive(2).into()]);
        survey.note_end(0, ReplayEnd { store: NonZeroU64::new(1), archived: true, ..ReplayEnd::default() });
        survey.note_archive(archive(2), NonZeroU64::new(silent_store), None, &Channels::All);
        survey.note_archive(archive(1), NonZeroU64::new(1), None, &Channels::All);
        !survey.unanswered().is_empty()
    }

    #[test]
    fn replay_does_not_wait_for_an_archive_whose_store_answered_under_another_node_id() {
        assert!(!awaits(1));
        assert!(awaits(2));
        assert!(awaits(0), "an archive of release 0.2.0 names no store");
    }
}
