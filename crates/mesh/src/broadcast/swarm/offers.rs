//! The pieces that one neighbor has offered.

use std::collections::BTreeMap;
use std::ops::Bound;

use peerchannel_wire::{ChunkSet, Sequence, StreamId, StreamRange};

use super::Piece;
use crate::broadcast::stream::StreamTable;
use crate::context::check_bound;
use crate::time::Time;

/// Maximum number of batches that are stored for one neighbor: the default retention in the smallest full batches.
/// Repair finds further ones.
const OFFERS_MAX: usize = 4096;

/// The offers of one stream, by the first message of each batch.
pub(super) type StreamOffers = BTreeMap<Sequence, Offer>;

#[derive(Debug, Default)]
pub(super) struct Offers {
    streams: BTreeMap<StreamId, StreamOffers>,
    // Invariant: the number of batches in `streams`.
    len: usize,
    /// The stream of the last pull.
    turn: Option<StreamId>,
}

/// What a neighbor has of one batch, and what it has been asked for. Each piece is pulled from it once per offer.
#[derive(Debug)]
pub(super) struct Offer {
    last: Sequence,
    /// When it first offered any part of the batch.
    since: Time,
    /// The chunks that it has, or `None` if it has the whole batch.
    chunks: Option<ChunkSet>,
    is_batch_pulled: bool,
    pulled_chunks: ChunkSet,
}

impl Offers {
    /// Stores an offer. Returns `false` if there are too many.
    pub(super) fn insert(&mut self, now: Time, piece: &Piece) -> bool {
        let offered = self.get_mut(&piece.batch);
        let since = offered.as_ref().map_or(now, |offer| offer.since);
        if let (Some(offer), Some(index)) = (offered, piece.chunk) {
            if let Some(chunks) = &mut offer.chunks {
                chunks.insert(index);
            }
            return true;
        }
        self.remove(&piece.batch);
        if self.len >= OFFERS_MAX {
            return false;
        }
        let offer = Offer {
            last: piece.batch.last(),
            since,
            chunks: piece.chunk.map(|index| ChunkSet::from_iter([index])),
            is_batch_pulled: false,
            pulled_chunks: ChunkSet::default(),
        };
        self.streams.entry(piece.batch.stream().clone()).or_default().insert(piece.batch.first(), offer);
        self.len += 1;
        true
    }

    pub(super) fn note_pulled(&mut self, piece: &Piece) {
        self.turn = Some(piece.batch.stream().clone());
        let Some(offer) = self.get_mut(&piece.batch) else { return };
        match piece.chunk {
            Some(index) => _ = offer.pulled_chunks.insert(index),
            None => offer.is_batch_pulled = true,
        }
    }

    pub(super) fn remove(&mut self, batch: &StreamRange) {
        if self.streams.get_mut(batch.stream()).and_then(|offers| offers.remove(&batch.first())).is_some() {
            self.len -= 1;
        }
    }

    pub(super) fn remove_stream(&mut self, stream: &StreamId) {
        self.len -= self.streams.remove(stream).map_or(0, |offers| offers.len());
    }

    /// Drops the offers of batches that are behind their stream's position, and those of streams that this node does not want.
    pub(super) fn drop_outdated(&mut self, streams: &StreamTable) {
        self.streams.retain(|stream, offers| {
            let before = offers.len();
            match streams.get(stream).filter(|inbound| !inbound.is_suppressed()) {
                Some(inbound) => {
                    while offers
                        .first_key_value()
                        .is_some_and(|(_, offer)| offer.last <= inbound.contiguous())
                    {
                        offers.pop_first();
                    }
                }
                None => offers.clear(),
            }
            self.len -= before - offers.len();
            !offers.is_empty()
        });
    }

    /// Returns the offers of each stream, beginning after the stream that was pulled last.
    pub(super) fn in_turn(&self) -> impl Iterator<Item = (&StreamId, &StreamOffers)> {
        let after = self.turn.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.streams.range::<StreamId, _>((after, Bound::Unbounded));
        later.chain(&self.streams).take(self.streams.len())
    }

    pub(super) fn of_stream(&self, stream: &StreamId) -> Option<&StreamOffers> {
        self.streams.get(stream)
    }

    pub(super) fn contains(&self, piece: &Piece) -> bool {
        let offer = self.of_stream(piece.batch.stream()).and_then(|offers| offers.get(&piece.batch.first()));
        offer.is_some_and(|offer| piece.chunk.map_or(offer.chunks.is_none(), |index| offer.has_chunk(index)))
    }

    /// Returns whether so many batches are stored that offers may have been dropped, here or by the neighbor.
    pub(super) const fn is_crowded(&self) -> bool {
        self.len >= OFFERS_MAX / 4
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Panics in a debug build if there are too many offers.
    pub(super) fn check(&self) {
        check_bound("offers", self.len, OFFERS_MAX);
    }

    fn get_mut(&mut self, batch: &StreamRange) -> Option<&mut Offer> {
        self.streams.get_mut(batch.stream())?.get_mut(&batch.first())
    }
}

impl Offer {
    pub(super) const fn last(&self) -> Sequence {
        self.last
    }

    pub(super) const fn since(&self) -> Time {
        self.since
    }

    /// Returns whether the neighbor may be asked for the batch, or for its manifest.
    pub(super) const fn is_batch_open(&self) -> bool {
        !self.is_batch_pulled
    }

    /// Returns whether the neighbor may be asked for a chunk.
    pub(super) fn is_chunk_open(&self, index: usize) -> bool {
        self.has_chunk(index) && !self.pulled_chunks.contains(index)
    }

    fn has_chunk(&self, index: usize) -> bool {
        self.chunks.as_ref().is_none_or(|chunks| chunks.contains(index))
    }
}
