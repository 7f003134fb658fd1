//! Answers to replay requests, produced page by page so that memory does not grow with the history.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use peerchannel_wire::{
    Channels, Listed, Lookup, ReplayEnd, ReplayQuery, ReplayReply, Right, Rights, Scan, ScanEnd, Scanned,
    Sequence, StreamId, StreamRange, Window,
};

use crate::described::Described;
use crate::error::StoreError;
use crate::last::{Last, Start};
use crate::log::{Head, Log, Page, ValueKey};
use crate::summary::Summary;

/// Size in bytes of the batches at which one page of a replay answer ends. A page is large enough to amortize
/// the cost of switching to a blocking thread to read it.
pub(crate) const PAGE_BYTES: usize = 512 << 10;

/// Maximum number of entries in one page of a replay answer, regardless of their size.
pub(crate) const PAGE_ENTRIES: usize = 1024;

/// A response to a replay request, produced one page at a time.
#[derive(Debug)]
pub struct Answer {
    channels: Channels,
    // Taken before anything is read, so that the revision is not newer than the content.
    end: Option<ReplayEnd>,
    rest: Phase,
    selection: Selection,
    /// The reader's rights, if it may read only some of the channels.
    partial: Option<Rights>,
}

/// The streams that a listing covers.
#[derive(Debug, Default)]
enum Selection {
    #[default]
    All,
    /// The streams that have a message in the requested history range.
    Windowed,
    /// The streams that one page of a scan found, ordered by stream.
    Scanned(Vec<Scanned>, ScanEnd),
}

#[derive(Debug)]
enum Phase {
    Scan { scan: Box<Scan>, now_ms: u64 },
    Choose { query: ReplayQuery, last: Last },
    List { query: ReplayQuery, starts: HashMap<StreamId, Start>, after: Option<StreamId> },
    Values { query: ReplayQuery, after: Option<ValueKey>, lists_damage: bool },
    DamagedValues { query: ReplayQuery, after: Option<ValueKey> },
    Lookup(Lookup),
    Read(Merge),
    Summary { query: ReplayQuery, summary: Summary },
}

impl Answer {
    /// Creates an answer that lists the streams matching a query.
    #[must_use]
    pub fn list(query: ReplayQuery) -> Self {
        Self::new(query.channels.clone(), Phase::list(query))
    }

    /// Creates an answer that lists one page of the streams that have new messages, as requested by `scan`.
    /// `now_ms` is the time in ms since 1970.
    #[must_use]
    pub fn scan(scan: Scan, now_ms: u64) -> Self {
        Self::new(scan.query.channels.clone(), Phase::Scan { scan: Box::new(scan), now_ms })
    }

    /// Creates an answer with the totals of each channel that matches a query.
    #[must_use]
    pub fn summary(query: ReplayQuery) -> Self {
        Self::new(query.channels.clone(), Phase::Summary { query, summary: Summary::Streams { after: None } })
    }

    const fn new(channels: Channels, rest: Phase) -> Self {
        Self { channels, end: None, rest, selection: Selection::All, partial: None }
    }

    /// Makes a summary, or a request for the last N messages, count only those that a reader with `rights` may
    /// read. Default: it counts all.
    #[must_use]
    pub fn for_reader(self, rights: &Rights) -> Self {
        let reads_all = match &self.channels {
            Channels::One(channel) => rights.may_read(channel),
            Channels::Matching(pattern) => rights.holds(&Right::Read(pattern.clone())),
            Channels::All => !rights.is_restricted(),
        };
        Self { partial: (!reads_all).then(|| rights.clone()), ..self }
    }

    /// Creates an answer with the latest values, ordered by channel and key.
    #[must_use]
    pub fn values(query: ReplayQuery) -> Self {
        Self::new(
            query.channels.clone(),
            Phase::Values { after: query.after.clone(), query, lists_damage: false },
        )
    }

    /// Creates an answer with the latest values, followed by the values that were lost to damage.
    #[must_use]
    pub fn values_and_damage(query: ReplayQuery) -> Self {
        Self::new(
            query.channels.clone(),
            Phase::Values { after: query.after.clone(), query, lists_damage: true },
        )
    }

    /// Creates an answer with the latest values of some keys, ordered by channel and key.
    #[must_use]
    pub const fn lookup(lookup: Lookup) -> Self {
        Self::new(Channels::All, Phase::Lookup(lookup))
    }

    /// Creates an answer with the batches in `ranges`, ordered by publish time. Each stream stays in sequence
    /// order, and a publisher's epochs in one channel stay in order too.
    #[must_use]
    pub fn read(mut ranges: Vec<StreamRange>) -> Self {
        ranges.sort_by(|a, b| Merge::order(a).cmp(&Merge::order(b)));
        Self::new(Channels::All, Phase::Read(Merge { ranges, heads: None }))
    }

    /// Returns the next page of frames, which may be empty. The last frame of the last page is
    /// [`ReplayReply::End`].
    ///
    /// # Errors
    /// [`StoreError`] if the log cannot be read.
    pub fn page(&mut self, log: &(impl Log + ?Sized)) -> Result<Vec<ReplayReply>, StoreError> {
        let end = match &mut self.end {
            Some(end) => end,
            end @ None => end.insert(log.describe(&self.channels)?),
        };
        let mut frames = Vec::new();
        let more = match &mut self.rest {
            Phase::Scan { scan, now_ms } => {
                // A scan would count the messages of every channel.
                let counts_some = self.partial.is_some() && matches!(scan.query.window, Window::Last(1..));
                self.selection = match if counts_some { None } else { log.scan(scan, *now_ms)? } {
                    Some((mut streams, end)) => {
                        streams.sort_unstable_by(|a, b| a.listed.stream.cmp(&b.listed.stream));
                        Selection::Scanned(streams, end)
                    }
                    None if end.store.is_none() => Selection::Windowed,
                    None => Selection::All,
                };
                self.rest = Phase::list(scan.query.clone());
                return self.page(log);
            }
            Phase::Choose { query, last } => {
                let readable = |after: Option<&StreamId>| {
                    let mut page = self.selection.streams(log, query, after)?;
                    if let Some(rights) = &self.partial {
                        page.items.retain(|listed| rights.may_read(&listed.stream.channel));
                    }
                    Ok(page)
                };
                if let Some((window, starts)) = last.step(log, readable)? {
                    let query = ReplayQuery { window, ..query.clone() };
                    self.rest = Phase::List { query, starts, after: None };
                }
                true
            }
            Phase::List { query, starts, after } => {
                let page = self.selection.streams(log, query, after.as_ref())?;
                for mut listed in page.items {
                    let lag_ms = log.lag_ms(&listed.stream)?;
                    let start = match query.window {
                        Window::Since(ms) => start_since(log, &listed, ms.saturating_sub(lag_ms))?,
                        Window::Last(_) => starts.get(&listed.stream).copied(),
                    };
                    // A run that ranks after its predecessor may be dated later already.
                    let arrived_ms = listed.last_ms.saturating_add(lag_ms);
                    listed.start =
                        start.map(|(first, ms)| (first, ms.saturating_add(lag_ms).min(arrived_ms).max(ms)));
                    frames.extend(self.selection.frame(listed));
                }
                *after = page.next;
                after.is_some()
            }
            Phase::Values { query, after, lists_damage } => {
                let (page, mut described) = (log.values(query, after.as_ref())?, Described::default());
                let since_ms = if let Window::Since(ms) = query.window { ms } else { 0 };
                for (value, publisher) in page.items {
                    if value.batch.published_ms() < since_ms {
                        continue;
                    }
                    frames.extend(described.frame_before(&value.stream, || Ok(publisher))?);
                    frames.push(ReplayReply::Batch(value));
                }
                // Reading may have found a damaged value.
                end.truncated |= log.describe(&self.channels)?.truncated;
                *after = page.next;
                if after.is_none() && *lists_damage && end.truncated {
                    self.rest = Phase::DamagedValues { after: query.after.clone(), query: query.clone() };
                    return Ok(frames);
                }
                after.is_some()
            }
            Phase::DamagedValues { query, after } => {
                let page = log.damaged_values(query, after.as_ref())?;
                frames.extend(page.items.into_iter().map(ReplayReply::DamagedValue));
                *after = page.next;
                after.is_some()
            }
            Phase::Lookup(Lookup { keys, .. }) => {
                let mut described = Described::default();
                let mut bytes = 0;
                while bytes < PAGE_BYTES
                    && let Some((key, since_ms)) = keys.pop_first()
                {
                    let Some((value, publisher)) = log.value(&key, since_ms)? else { continue };
                    bytes += value.batch.encoded().len();
                    frames.extend(described.frame_before(&value.stream, || Ok(publisher))?);
                    frames.push(ReplayReply::Batch(value));
                }
                !keys.is_empty()
            }
            Phase::Read(merge) => merge.page(log, &mut frames)?,
            Phase::Summary { query, summary } => {
                let mut parts = summary.page(log, query)?;
                parts
                    .retain(|part| self.partial.as_ref().is_none_or(|rights| rights.may_read(&part.channel)));
                frames.extend(parts.into_iter().map(ReplayReply::Channel));
                !matches!(summary, Summary::Done)
            }
        };
        if !more {
            if let Selection::Scanned(_, end) = &self.selection {
                frames.push(ReplayReply::ScanEnd(*end));
            }
            frames.push(ReplayReply::End(*end));
        }
        Ok(frames)
    }
}

impl Phase {
    fn list(query: ReplayQuery) -> Self {
        match query.window {
            Window::Last(count @ 1..) => Self::Choose { query, last: Last::new(count) },
            _ => Self::List { query, starts: HashMap::new(), after: None },
        }
    }
}

impl Selection {
    fn streams(
        &self,
        log: &(impl Log + ?Sized),
        query: &ReplayQuery,
        after: Option<&StreamId>,
    ) -> Result<Page<Listed, StreamId>, StoreError> {
        let streams = match (self, query.window) {
            (Self::Scanned(streams, _), _) => streams,
            (Self::Windowed, Window::Since(ms)) => return log.streams_since(query, after, ms),
            (Self::Windowed, Window::Last(0)) => return Ok(Page { items: Vec::new(), next: None }),
            (Self::Windowed | Self::All, _) => return log.streams(query, after),
        };
        let rest = &streams[streams.partition_point(|scanned| Some(&scanned.listed.stream) <= after)..];
        let items: Vec<_> = rest.iter().take(PAGE_ENTRIES).map(|scanned| scanned.listed.clone()).collect();
        let next = items.last().filter(|_| rest.len() > PAGE_ENTRIES).map(|listed| listed.stream.clone());
        Ok(Page { items, next })
    }

    fn frame(&self, listed: Listed) -> Option<ReplayReply> {
        match self {
            Self::All => Some(ReplayReply::Listed(listed)),
            Self::Windowed => listed.start.is_some().then_some(ReplayReply::Listed(listed)),
            Self::Scanned(streams, _) => {
                let index =
                    streams.binary_search_by(|scanned| scanned.listed.stream.cmp(&listed.stream)).ok()?;
                Some(ReplayReply::Scanned(Scanned::new(listed, streams[index].growth)))
            }
        }
    }
}

/// Finds the first batch of a stream published at or after `ms`. Uses binary search, as publish times
/// increase within a stream.
fn start_since(log: &(impl Log + ?Sized), listed: &Listed, ms: u64) -> Result<Option<Start>, StoreError> {
    let Some((mut low, mut high)) = listed.held.first().zip(listed.held.last()) else { return Ok(None) };
    let (mut found, mut probe) = (None, low);
    while low <= high && listed.last_ms >= ms {
        match log.at_or_after(&listed.stream, probe)? {
            Some(head) if head.published_ms < ms && head.last < high => low = head.last.next(),
            Some(head) if head.published_ms < ms => break,
            Some(head) => {
                found = Some((head.first, head.published_ms));
                high = probe.min(head.first).previous();
            }
            None => high = probe.previous(),
        }
        probe = low.plus(high.get().saturating_sub(low.get()) / 2);
    }
    Ok(found)
}

/// A k-way merge of stream ranges by publish time. The ranges of one publisher in one channel form a *chain*.
/// Each chain is read in order, so the heap holds only its next batch.
#[derive(Debug)]
struct Merge {
    ranges: Vec<StreamRange>,
    heads: Option<BinaryHeap<ChainHead>>,
}

/// The next batch of a chain of ranges, as (publish time, index of its range, last sequence).
type ChainHead = Reverse<(u64, usize, Sequence)>;

impl Merge {
    fn order(range: &StreamRange) -> impl Ord + '_ {
        let stream = range.stream();
        (&stream.channel, stream.origin, stream.epoch, range.first())
    }

    /// Appends one page of batches to `frames`. Returns whether more pages follow.
    fn page(&mut self, log: &(impl Log + ?Sized), frames: &mut Vec<ReplayReply>) -> Result<bool, StoreError> {
        let mut heads = match self.heads.take() {
            Some(heads) => heads,
            None => {
                let chains = (0..self.ranges.len()).filter(|index| !self.continues_chain(*index));
                let first = |index| self.next_head(log, index, None).transpose();
                chains.filter_map(first).collect::<Result<_, _>>()?
            }
        };
        let (mut bytes, mut described) = (0, Described::default());
        for _ in 0..PAGE_ENTRIES {
            let Some(Reverse((_, index, last))) = heads.pop() else { break };
            let stream = self.ranges[index].stream();
            if let Some(found) = log.batch(stream, last)? {
                frames.extend(described.frame_before(stream, || log.publisher(stream))?);
                bytes += found.batch.encoded().len();
                frames.push(ReplayReply::Batch(found));
            } else {
                frames.extend(log.damaged_batch(stream, last)?.map(ReplayReply::Damaged));
            }
            heads.extend(self.next_head(log, index, Some(last))?);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        Ok(!self.heads.insert(heads).is_empty())
    }

    /// Returns the next batch of a chain, which is the sequence of ranges of one publisher in one channel.
    /// The search starts in range `index`, after the message `after`.
    fn next_head(
        &self,
        log: &(impl Log + ?Sized),
        mut index: usize,
        mut after: Option<Sequence>,
    ) -> Result<Option<ChainHead>, StoreError> {
        loop {
            let range = &self.ranges[index];
            if after < Some(range.last()) {
                let head = log.at_or_after(range.stream(), after.map_or(range.first(), Sequence::next))?;
                if let Some(Head { last, published_ms, .. }) = head.filter(|head| head.first <= range.last())
                {
                    return Ok(Some(Reverse((published_ms, index, last))));
                }
            }
            (index, after) = (index + 1, None);
            if !self.continues_chain(index) {
                return Ok(None);
            }
        }
    }

    fn continues_chain(&self, index: usize) -> bool {
        let pair = index.checked_sub(1).and_then(|previous| self.ranges.get(previous..=index));
        let Some([a, b]) = pair else { return false };
        a.stream().origin == b.stream().origin && a.stream().channel == b.stream().channel
    }
}
