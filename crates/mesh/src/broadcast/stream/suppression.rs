//! The state of streams that this node has opted out of: which neighbors have stopped pushing them, and which
//! messages were skipped. Such a stream is *suppressed*.
//!
//! `Plumtree` decides when a stream is suppressed (docs/protocol.md section 4.12).

use peerchannel_wire::{ChannelName, HistoryPart, Position, Route, Sequence, StreamId, StreamRange};

use super::inbound::Inbound;
use super::table::{Evidence, StreamTable};
use crate::input::LinkId;
use crate::store::Store;
use crate::time::Time;

/// Number of consecutive batches of a stream that must arrive unneeded before this node opts out of the
/// stream (a guess). A batch is unneeded if neither this node nor a neighbor wants it. Opting out costs about
/// as much traffic as two batches.
const UNUSED_BATCHES_MAX: u8 = 8;

/// The suppression state of one stream: what this node skips, or has skipped.
#[derive(Debug, Default)]
pub(crate) struct Suppression {
    /// The neighbors that this node has asked to stop pushing the stream, with an `Unwanted` frame. They now
    /// send only their positions in the stream.
    by: Vec<LinkId>,
    /// The range of messages that may have been skipped, exclusive at the start and inclusive at the end.
    skipped: (Sequence, Sequence),
    /// The position that the stream had before this node moved it back. This node does so to fetch skipped
    /// messages that a neighbor has requested. The messages up to this position are fetched only for that
    /// neighbor, and are not delivered to the application.
    done: Sequence,
}

impl StreamTable {
    /// Returns whether this node has skipped any message because it had opted out of the stream. If so, its
    /// retention is incomplete.
    pub(crate) fn has_skipped(&self) -> bool {
        self.skipped
    }

    /// Returns the streams that satisfy `matches` and whose latest batch was unused. A batch is unused if
    /// neither this node nor a neighbor needed it.
    pub(crate) fn unused_where(&self, matches: impl Fn(&StreamId, &Inbound) -> bool) -> Vec<StreamId> {
        let unused = self.iter().filter(|(_, inbound)| inbound.unused_batches > 0);
        unused
            .filter(|(stream, inbound)| matches(stream, inbound))
            .map(|(stream, _)| stream.clone())
            .collect()
    }

    /// Returns whether a neighbor announces a stream's positions instead of pushing its messages.
    pub(crate) fn is_suppressed_by(&self, stream: &StreamId, link: LinkId) -> bool {
        self.get(stream).is_some_and(|inbound| inbound.is_suppressed_by(link))
    }

    /// Skips the messages before `first` if this node has opted out of the stream, so that they are not
    /// repaired.
    pub(crate) fn skip_unsubscribed(&mut self, stream: &StreamId, first: Sequence) {
        if let Some(inbound) = self.table.get_mut(stream).filter(|inbound| inbound.is_unsubscribed()) {
            self.skipped |= first.previous() > inbound.contiguous;
            self.held_bytes -= inbound.skip_unwanted(first.previous());
            self.fingerprint = None;
        }
    }

    /// Advances a stream that this node has opted out of to the position that a neighbor announced, skipping
    /// the messages in between. Returns the stream's route if the position moved.
    pub(crate) fn skip_suppressed(
        &mut self,
        now: Time,
        from: LinkId,
        stream: &StreamId,
        through: Sequence,
    ) -> Option<Route> {
        let inbound = self.table.get_mut(stream)?;
        inbound.sources.note(from, through);
        if through <= inbound.contiguous {
            return None;
        }
        self.held_bytes -= inbound.skip_unwanted(through);
        (inbound.progress, inbound.heard) = (now, now);
        inbound.checkpoint(now);
        self.fingerprint = None;
        self.skipped = true;
        Some(inbound.route)
    }

    /// Moves a stream's position back to `position`, so that this node can fetch the messages that it skipped
    /// while it had opted out of the stream. Returns `false` if the stream is unknown.
    pub(crate) fn rewind_skipped(&mut self, stream: &StreamId, position: Sequence) -> bool {
        let Some(inbound) = self.table.get_mut(stream) else { return false };
        inbound.rewind_to(position);
        self.fingerprint = None;
        true
    }

    /// Follows a dormant stream again if `sequence` was skipped as history, with the neighbor `elder` as its source.
    pub(crate) fn wake_history(&mut self, now: Time, stream: &StreamId, sequence: Sequence, elder: LinkId) {
        if self.dormant.get(stream).is_some_and(|dormant| sequence <= dormant.unfetched)
            && let Ok(inbound) = self.follow(stream, Sequence::ZERO, Evidence::Advertised, now)
        {
            inbound.sources.note(elder, inbound.unfetched);
        }
    }

    /// Returns whether this node has skipped a message as history, and a neighbor that `is_older` probably has it.
    pub(crate) fn can_fetch_history(
        &self,
        stream: &StreamId,
        sequence: Sequence,
        is_older: impl Fn(LinkId) -> bool,
    ) -> bool {
        self.get(stream).is_some_and(|inbound| {
            sequence <= inbound.unfetched
                && inbound.sources.iter().any(|(link, through)| through >= sequence && is_older(link))
        })
    }

    /// Returns the ranges of a channel's messages that this node retains, for a history request.
    ///
    /// If `part` asks for the most recent messages, a range is omitted if this node skipped the messages that
    /// follow it. Such a range does not hold the newest messages of its stream.
    pub(crate) fn retained_history(
        &self,
        store: &Store,
        channel: &ChannelName,
        part: HistoryPart,
    ) -> (Vec<StreamRange>, Vec<Position>) {
        let (mut ranges, ends) = store.history(channel, part);
        if matches!(part, HistoryPart::Last(_)) {
            let later = |range: &StreamRange| {
                let inbound = self.get(range.stream());
                inbound.is_some_and(|i| i.contiguous > range.last() && i.was_skipped(range.last().next()))
            };
            ranges.retain(|range| !later(range));
        }
        (ranges, ends)
    }
}

impl Inbound {
    /// Returns whether any neighbor has stopped pushing the stream because this node opted out of it.
    pub(crate) fn is_suppressed(&self) -> bool {
        self.suppression.as_ref().is_some_and(|suppression| !suppression.by.is_empty())
    }

    /// Returns whether this node should opt out of the stream, because neither it nor a neighbor needed the
    /// last several batches.
    pub(crate) const fn is_unsubscribed(&self) -> bool {
        self.unused_batches == UNUSED_BATCHES_MAX
    }

    /// Caps at `position` the recorded range of messages that this node skipped while it had opted out of the
    /// stream.
    pub(super) fn truncate_skipped(&mut self, position: Sequence) {
        if let Some(suppression) = &mut self.suppression {
            suppression.done = suppression.done.min(position);
            let (after, through) = suppression.skipped;
            suppression.skipped = (after.min(position), through.min(position));
        }
    }

    /// Returns the position up to which the application needs no more messages of the stream. This exceeds
    /// `contiguous` while this node fetches skipped messages for a neighbor.
    pub(crate) fn processed(&self) -> Sequence {
        self.suppression.as_ref().map_or(self.contiguous, |suppression| suppression.done.max(self.contiguous))
    }

    /// Returns whether this node may have skipped a message because it had opted out of the stream.
    pub(crate) fn was_skipped(&self, sequence: Sequence) -> bool {
        self.skipped().is_some_and(|(after, through)| after < sequence && sequence <= through)
    }

    /// Returns the range of messages that may have been skipped, exclusive at the start, unless it is empty.
    pub(super) fn skipped(&self) -> Option<(Sequence, Sequence)> {
        self.suppression
            .as_ref()
            .map(|suppression| suppression.skipped)
            .filter(|(after, through)| after < through)
    }

    /// Skips the messages up to `through` because this node has opted out of the stream. Returns the number
    /// of bytes that this freed in the hold-back buffer.
    pub(super) fn skip_unwanted(&mut self, through: Sequence) -> usize {
        if through <= self.contiguous {
            return 0;
        }
        let skipped = &mut self.suppression.get_or_insert_default().skipped;
        if skipped.0 == skipped.1 {
            skipped.0 = self.contiguous;
        }
        skipped.1 = through;
        self.skip_to(through)
    }

    /// Rewinds the position to fetch skipped messages for a neighbor.
    fn rewind_to(&mut self, position: Sequence) {
        let suppression = self.suppression.get_or_insert_default();
        suppression.done = suppression.done.max(self.contiguous);
        suppression.skipped.1 = position.clamp(suppression.skipped.0, suppression.skipped.1);
        self.unfetched = self.unfetched.min(position);
        self.contiguous = position;
        self.gapless_after = self.gapless_after.min(position);
    }

    pub(crate) fn remove_suppressor(&mut self, link: LinkId) {
        if let Some(suppression) = &mut self.suppression {
            suppression.by.retain(|by| *by != link);
        }
    }

    /// Returns whether a neighbor announces the stream's positions instead of pushing its messages.
    fn is_suppressed_by(&self, link: LinkId) -> bool {
        self.suppression.as_ref().is_some_and(|suppression| suppression.by.contains(&link))
    }

    /// Returns whether the latest batch was needed by neither this node nor a neighbor.
    pub(crate) const fn has_unused_batches(&self) -> bool {
        self.unused_batches > 0
    }

    pub(crate) fn count_unused_batch(&mut self) {
        self.unused_batches = (self.unused_batches + 1).min(UNUSED_BATCHES_MAX);
    }

    /// Records that this node asks a neighbor to stop pushing the stream. Returns `false` if the neighbor was
    /// already asked.
    pub(crate) fn add_suppressor(&mut self, link: LinkId) -> bool {
        let by = &mut self.suppression.get_or_insert_default().by;
        let is_new = !by.contains(&link);
        if is_new {
            by.push(link);
        }
        is_new
    }

    /// Marks the stream as needed again, and returns the neighbors that this node had asked to stop pushing
    /// it.
    pub(crate) fn end_suppression(&mut self) -> Vec<LinkId> {
        self.unused_batches = 0;
        self.suppression.as_mut().map_or_default(|suppression| std::mem::take(&mut suppression.by))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seq(n: u64) -> Sequence {
        Sequence::new(n).unwrap()
    }

    #[test]
    fn rewinding_a_stream_does_not_move_the_applications_position_back() {
        let mut inbound = Inbound::new(seq(10), Time::ZERO);
        inbound.skip_unwanted(seq(20));
        inbound.skip_unwanted(seq(15));
        let spared = |inbound: &Inbound| (1..=30).filter(|n| inbound.was_skipped(seq(*n))).count();
        assert_eq!((inbound.contiguous, spared(&inbound)), (seq(20), 10));
        inbound.rewind_to(seq(12));
        assert_eq!((inbound.contiguous, inbound.processed(), spared(&inbound)), (seq(12), seq(20), 2));
        assert!(!inbound.has(seq(13)) && inbound.has(seq(12)));
        inbound.skip_unwanted(seq(40));
        assert_eq!((inbound.processed(), spared(&inbound)), (seq(40), 20));
    }
}
