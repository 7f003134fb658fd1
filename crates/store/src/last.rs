//! The search for the last N messages of a log, one page at a time.
//!
//! Messages are ranked by publish time, except that a run ranks after the runs that it follows.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use peerchannel_wire::{Listed, Sequence, StreamId, Window};

use crate::answer::PAGE_ENTRIES;
use crate::error::StoreError;
use crate::log::{Log, Page};
use crate::runs::{Run, Runs};

/// Maximum number of streams that the search considers (a guess). The streams with the newest messages are preferred.
/// Tracking this number of streams takes 8 MiB of memory.
const CANDIDATES_MAX: usize = 1 << 16;

/// Maximum number of predecessors that the search follows, which take about 12 MiB. Further runs rank by their clocks.
const LINKS_MAX: usize = 1 << 16;

/// Time in ms by which a log may store a run before the one that it follows, as while it catches up (a guess).
const REORDERING_MS: u64 = 60_000;

/// The first message of a stream that lies in the requested history range, and the time by which it ranks.
pub(crate) type Start = (Sequence, u64);

/// The history range that an answer must list, and where it starts in each stream.
type Chosen = (Window, HashMap<StreamId, Start>);

/// A batch, as the time by which it ranks, its stream and its last sequence.
type Ranked = (u64, StreamId, Sequence);

#[derive(Debug)]
pub(crate) struct Last {
    count: u32,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Listing(Listing),
    Linking(Linking),
    Choosing(Choosing),
}

/// The first pass, which finds the streams with the newest publish times.
#[derive(Debug, Default)]
struct Listing {
    /// The last batch of each candidate. The oldest is on top.
    candidates: BinaryHeap<Reverse<Ranked>>,
    after: Option<StreamId>,
    /// The number of messages in all listed streams.
    total: u64,
}

/// The second pass, which reads the predecessors of the streams that may follow a candidate.
#[derive(Debug)]
struct Linking {
    runs: Runs,
    /// The number of predecessors that were found.
    links: usize,
    after: Option<StreamId>,
    /// A stream that was stored before this time follows no candidate.
    stored_since_ms: u64,
}

#[derive(Debug)]
struct Choosing {
    /// For each candidate, the newest batch that is not chosen yet.
    newest: BinaryHeap<Ranked>,
    runs: Runs,
    /// The number of messages that are still to be chosen.
    left: u64,
    starts: HashMap<StreamId, Start>,
}

impl Last {
    pub(crate) fn new(count: u32) -> Self {
        Self { count, stage: Stage::Listing(Listing::default()) }
    }

    /// Advances the search by one page, and returns its result once it is complete. `streams` returns the page of
    /// streams after the given one.
    pub(crate) fn step(
        &mut self,
        log: &(impl Log + ?Sized),
        streams: impl Fn(Option<&StreamId>) -> Result<Page<Listed, StreamId>, StoreError>,
    ) -> Result<Option<Chosen>, StoreError> {
        let everything = || (Window::Since(0), HashMap::new());
        let count = u64::from(self.count);
        match &mut self.stage {
            Stage::Listing(listing) => {
                listing.add(streams(listing.after.as_ref())?, CANDIDATES_MAX.min(self.count as usize));
                if listing.after.is_none() {
                    if listing.total <= count {
                        return Ok(Some(everything()));
                    }
                    self.stage = Stage::Linking(Linking::new(log, std::mem::take(listing))?);
                }
            }
            Stage::Linking(linking) => {
                linking.add(log, streams(linking.after.as_ref())?)?;
                if linking.after.is_none() {
                    self.stage = Stage::Choosing(Choosing::new(std::mem::take(&mut linking.runs), count));
                }
            }
            Stage::Choosing(choosing) => {
                choosing.choose_page(log)?;
                if choosing.left == 0 || choosing.newest.is_empty() {
                    // If the messages span more streams than are tracked, all messages are offered instead.
                    if choosing.starts.len() >= CANDIDATES_MAX && self.count as usize > CANDIDATES_MAX {
                        return Ok(Some(everything()));
                    }
                    return Ok(Some((Window::Last(self.count), std::mem::take(&mut choosing.starts))));
                }
            }
        }
        Ok(None)
    }
}

impl Listing {
    fn add(&mut self, page: Page<Listed, StreamId>, candidates_max: usize) {
        for listed in page.items {
            let Some(last) = listed.held.last() else { continue };
            let lengths = listed.held.ranges().map(|(first, last)| last.get() - first.get() + 1);
            self.total = lengths.fold(self.total, u64::saturating_add);
            self.candidates.push(Reverse((listed.last_ms, listed.stream, last)));
            if self.candidates.len() > candidates_max {
                self.candidates.pop();
            }
        }
        self.after = page.next;
    }
}

impl Linking {
    fn new(log: &(impl Log + ?Sized), listing: Listing) -> Result<Self, StoreError> {
        let mut runs = Runs::default();
        let mut oldest_ms = u64::MAX;
        for Reverse((last_ms, stream, last)) in listing.candidates {
            oldest_ms = oldest_ms.min(log.steady_ms(&stream)?);
            runs.insert(stream, Run::new(last, last_ms, Vec::new()));
        }
        Ok(Self { runs, links: 0, after: None, stored_since_ms: oldest_ms.saturating_sub(REORDERING_MS) })
    }

    fn add(&mut self, log: &(impl Log + ?Sized), page: Page<Listed, StreamId>) -> Result<(), StoreError> {
        for Listed { stream, held, last_ms, .. } in page.items {
            let Some(last) = held.last() else { continue };
            if log.steady_ms(&stream)? < self.stored_since_ms {
                continue;
            }
            let Some(predecessor) = log.predecessor(&stream)? else { continue };
            let follows: Vec<_> = predecessor.positions().map(|position| position.stream.clone()).collect();
            self.links += follows.len();
            if self.links <= LINKS_MAX {
                self.runs.insert(stream, Run::new(last, last_ms, follows));
            }
        }
        self.after = page.next;
        Ok(())
    }
}

impl Choosing {
    fn new(mut runs: Runs, count: u64) -> Self {
        runs.date_after_predecessors();
        let newest = runs.iter().map(|(stream, run)| (run.last_ms(), stream.clone(), run.last())).collect();
        Self { newest, runs, left: count, starts: HashMap::new() }
    }

    fn choose_page(&mut self, log: &(impl Log + ?Sized)) -> Result<(), StoreError> {
        for _ in 0..PAGE_ENTRIES {
            if self.left == 0 {
                break;
            }
            let Some((_, stream, through)) = self.newest.pop() else { break };
            let Some(head) = log.at_or_before(&stream, through)? else { continue };
            let floor_ms = self.runs.floor_ms(&stream);
            let length = head.last.get() - head.first.get() + 1;
            let first = head.first.plus(length.saturating_sub(self.left));
            self.left = self.left.saturating_sub(length);
            self.starts.insert(stream.clone(), (first, head.published_ms.max(floor_ms)));
            if let Some(earlier) = log.at_or_before(&stream, head.first.previous())? {
                self.newest.push((earlier.published_ms.max(floor_ms), stream, earlier.last));
            }
        }
        Ok(())
    }
}
