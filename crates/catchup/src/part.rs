//! The part of a plan that concerns one stream: what is left to read, and which sources have it.

use std::ops::Range;

use peerchannel_wire::{LoggedBatch, Sequence, SequenceSet, StreamId, Tier};

use crate::awaited::Damage;
use crate::survey::{Offer, Survey};

/// The unread range of one stream, and the sources that offer it.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) stream: StreamId,
    pub(crate) read: Sequence,
    pub(crate) end: Sequence,
    /// The highest sequence number that is known to exist in the stream. An archive's listing counts as
    /// proof, but a neighbor's does not.
    pub(crate) proven: Sequence,
    pub(crate) offers: Vec<Offer>,
    /// The time before which the replay skips this stream's batches, in ms since 1970. Reset to `None` once a
    /// newer batch is read.
    pub(crate) floor_ms: Option<u64>,
    /// Messages after this sequence are not marked as history.
    pub(crate) live_after: Option<Sequence>,
    /// Whether live delivery has skipped the stream's next unread message. If so, the stream cannot continue
    /// until catch-up fetches that message.
    pub(crate) is_blocked: bool,
    /// Whether `read` was moved past messages that the subscription does not want.
    pub(crate) is_skipped: bool,
    pub(crate) damage: Damage,
}

impl Part {
    /// Creates a part that reads the messages after `span.start`, up to and including `span.end`. `known` is
    /// the last sequence that is known to exist.
    pub(crate) fn new(
        stream: StreamId,
        span: Range<Sequence>,
        known: Option<Sequence>,
        mut offers: Vec<Offer>,
        survey: &Survey,
    ) -> Self {
        let archived = offers.iter().filter(|offer| survey.sources[offer.source].0.tier == Tier::Archive);
        let proven = archived.map(Offer::end).chain(known).max().unwrap_or_default();
        prefer_certain(&mut offers);
        Self {
            stream,
            read: span.start,
            end: span.end,
            proven,
            offers,
            floor_ms: None,
            live_after: None,
            is_blocked: false,
            is_skipped: false,
            damage: Damage::default(),
        }
    }

    /// Returns whether to skip a batch because it is older than `floor_ms`. A batch is skipped only if both
    /// its storage time and its publish time are older. If the publish time is in the future, the storage
    /// time alone decides.
    pub(crate) fn skips(&mut self, logged: &LoggedBatch, now_ms: u64) -> bool {
        let is_old = |floor: &u64| {
            logged.stored_ms < *floor && !(*floor..=now_ms).contains(&logged.batch.published_ms())
        };
        self.floor_ms = self.floor_ms.filter(is_old);
        self.floor_ms.is_some()
    }

    /// Returns the last sequence number that a source can supply without a hole, starting at the stream's
    /// next unread message. Returns `None` if the source lacks that message.
    pub(crate) fn run_of(&self, source: usize) -> Option<Sequence> {
        self.run(self.offers.iter().position(|offer| offer.source == source)?, self.read)
    }

    pub(crate) fn run(&self, offer: usize, after: Sequence) -> Option<Sequence> {
        let (first, last) = self.offers[offer].held.run_from(after.next())?;
        (first == after.next() && after < self.end).then(|| last.min(self.end))
    }

    /// If no source has the stream's next unread message, returns the last sequence number of the missing
    /// range that begins with it.
    pub(crate) fn hole(&self) -> Option<Sequence> {
        let next = self.offers.iter().filter_map(|offer| offer.held.run_from(self.read.next())).min();
        let last = next.map_or(self.end, |(first, _)| first.previous().min(self.end));
        (last > self.read).then_some(last)
    }

    /// Removes the messages up to `through` from a source's offer, after the source failed to supply them.
    pub(crate) fn withdraw(&mut self, source: usize, through: Sequence) {
        for offer in self.offers.iter_mut().filter(|offer| offer.source == source) {
            offer.held.remove(Sequence::ZERO, through);
        }
    }
}

/// Makes the replay prefer intact copies. If a source reports a range as possibly incomplete and another
/// source has it intact, removes the range from the first source's offer.
pub(crate) fn prefer_certain(offers: &mut [Offer]) {
    if offers.iter().any(|offer| offer.doubtful.first().is_some()) {
        let certain: SequenceSet = offers
            .iter()
            .flat_map(|offer| offer.held.without(&offer.doubtful).ranges().collect::<Vec<_>>())
            .collect();
        for offer in offers {
            let elsewhere = offer.doubtful.without(&offer.doubtful.without(&certain));
            offer.held = offer.held.without(&elsewhere);
        }
    }
}
