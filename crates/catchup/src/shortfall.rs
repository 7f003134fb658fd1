//! Completes a history of the last N messages, of which a source has selected some that arrive live.
//!
//! A source selects its last messages when it answers, which is later than the subscription began. Asking again cannot
//! settle that while messages keep arriving, so earlier messages take the place of the live ones.

use std::cmp::Reverse;

use peerchannel_wire::{Sequence, StreamId};

use crate::env::Cut;
use crate::survey::Offer;

/// One stream of the selection.
pub(crate) struct Selected {
    stream: StreamId,
    /// The position after which the history begins.
    read: u64,
    /// The lowest value of `read` for which the source lacks no message.
    floor: u64,
    /// The number of selected messages that are history, and of those that arrive live.
    history: u64,
    live: u64,
    /// The publish time of the oldest selected message, or of the last message if none is selected.
    oldest_ms: u64,
}

impl Selected {
    /// Splits a source's selection at `live_after`, the position at which live delivery began.
    pub(crate) fn new(stream: &StreamId, offer: &Offer, live_after: Option<Sequence>) -> Self {
        let end = offer.end().get();
        let cut = live_after.map_or(end, |after| after.get().min(end));
        let read = offer.start.map_or(end, |(first, _)| first.previous().get()).min(cut);
        let mut floor = read;
        let mut history = 0;
        for (first, last) in offer.held.ranges() {
            let before = first.previous().get();
            if (before..=last.get()).contains(&read) {
                floor = before;
            }
            history += last.get().min(cut).saturating_sub(before.max(read));
        }
        let oldest_ms = offer.start.map_or(offer.last_ms, |(_, start_ms)| start_ms);
        Self { stream: stream.clone(), read, floor, history, live: end - cut, oldest_ms }
    }

    /// Adds up to `count` earlier messages, and returns their number.
    fn extend(&mut self, count: u64) -> u64 {
        let added = count.min(self.read - self.floor);
        self.read -= added;
        added
    }
}

/// Returns the position after which each stream's history begins, so that all together have `count` messages.
pub(crate) fn fill(mut streams: Vec<Selected>, count: u32) -> Cut {
    let history = streams.iter().map(|selected| selected.history).fold(0, u64::saturating_add);
    let mut lacking = u64::from(count).saturating_sub(history);
    if lacking == 0 {
        return Cut::new();
    }
    streams.sort_by_key(|selected| Reverse(selected.oldest_ms));
    // The source does not date earlier messages. Each stream's share of the live ones estimates its share of them.
    let live = streams.iter().map(|selected| u128::from(selected.live)).sum::<u128>().max(1);
    let total = u128::from(lacking);
    for selected in &mut streams {
        let share = u64::try_from(total * u128::from(selected.live) / live).unwrap_or(lacking);
        lacking -= selected.extend(share);
    }
    for selected in &mut streams {
        lacking -= selected.extend(lacking);
    }
    streams
        .into_iter()
        .map(|selected| (selected.stream, Sequence::new(selected.read).unwrap_or_default()))
        .collect()
}
