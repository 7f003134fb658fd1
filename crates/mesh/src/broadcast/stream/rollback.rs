//! Rollback of a stream's position after a neighbor's false claim made this node skip messages.
//!
//! A node skips messages when a neighbor reports a later position, or claims that the messages are gone. The
//! publisher does not sign these claims, so they may be false.
//!
//! A false claim is exposed when the publisher later publishes a message with one of the skipped sequence
//! numbers. The node then moves its position back and accepts that message. So no neighbor can silence a
//! publisher (docs/protocol.md section 4.5).

use peerchannel_wire::{Sequence, StreamId};

use super::inbound::Inbound;
use super::table::StreamTable;
use crate::input::LinkId;
use crate::time::Time;

impl StreamTable {
    /// Moves a stream's position back to just before `range`, because the messages in `range` proved that
    /// this node had skipped ahead on a false claim. `from` lists the neighbors that sent those messages.
    pub(crate) fn roll_back(&mut self, stream: &StreamId, range: (Sequence, Sequence), from: &[LinkId]) {
        if let Some(inbound) = self.table.get_mut(stream) {
            inbound.roll_back(range, from);
            self.fingerprint = None;
        }
    }
}

impl Inbound {
    /// Returns whether a message proves that this node skipped ahead on a neighbor's false claim. That is the
    /// case if the message's sequence was skipped, but the message was published after the skip.
    ///
    /// Returns `false` if a later message has already arrived, because a rollback would deliver that message
    /// twice.
    pub(crate) fn is_disproved_by(&self, first: Sequence, published_ms: u64, now: Time, now_ms: u64) -> bool {
        let unseen = self.seen < first && first <= self.contiguous;
        if !unseen || self.is_unsubscribed() {
            return false;
        }
        let ago_ms = u64::try_from(now.since(self.progress).as_millis()).unwrap_or(u64::MAX);
        published_ms > now_ms.saturating_sub(ago_ms)
    }

    /// Moves the stream's position back to just before the messages `first..=last`, which the neighbors
    /// `from` sent. Discards all earlier claims by neighbors to have messages beyond the new position.
    fn roll_back(&mut self, (first, last): (Sequence, Sequence), from: &[LinkId]) {
        let position = first.previous();
        (self.contiguous, self.gapless_after) = (position, position);
        self.truncate_skipped(position);
        self.hearsay = Sequence::ZERO;
        self.repair = None;
        self.timeline.truncate(position);
        self.sources.limit(position);
        for link in from {
            self.sources.note(*link, last);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn stream_is_rolled_back_only_if_a_skipped_message_was_published_after_the_skip() {
        let seq = |n| Sequence::new(n).unwrap();
        let at = |secs| Time::ZERO + Duration::from_secs(secs);
        // Messages arrived up to 5, and a neighbor claimed position 100 when the wall clock showed 12 s.
        let mut inbound = Inbound::new(seq(100), at(2));
        inbound.seen = seq(5);
        let disproves = |inbound: &Inbound, first, ms| inbound.is_disproved_by(seq(first), ms, at(3), 13_000);
        assert!(disproves(&inbound, 6, 12_001));
        assert!(!disproves(&inbound, 6, 12_000), "it may have been among those");
        assert!(!disproves(&inbound, 5, 12_001), "it was here");
        assert!(!disproves(&inbound, 101, 12_001), "it is the next one");
        inbound.sources.note(LinkId(1), seq(1000));
        inbound.roll_back((seq(6), seq(6)), &[LinkId(2)]);
        assert_eq!((inbound.contiguous, inbound.known_through()), (seq(5), seq(6)));
    }
}
