//! The set of messages that a group has finished, as ranges of sequence numbers.
//!
//! Jobs finish out of order, so the group's cursor stays at the oldest unfinished message. This set records
//! what is finished beyond the cursor. It also retains some ranges before the cursor, so that the two sides of
//! a partition can merge their work.

use std::collections::BTreeMap;

use super::position::Position;

/// Number of ranges retained although the cursor has passed them (a guess: 9 kB of a checkpoint).
pub(super) const PASSED_MAX: usize = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Finished {
    /// Keyed by each range's first message. Invariant: ranges neither overlap nor touch.
    ranges: BTreeMap<Position, Range>,
    may_have_unread: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range {
    last: u64,
    /// The read index of the range's last message. `None` if the reader has not reached that message.
    read: Option<u64>,
}

impl Finished {
    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    pub(super) fn contains(&self, position: Position) -> bool {
        self.at_or_before(position).is_some_and(|(_, range)| position.sequence <= range.last)
    }

    /// Counts the finished messages from `first` through the sequence number `last`.
    pub(super) fn count(&self, first: Position, last: u64) -> u64 {
        let ranges = self.ranges.range(..=Position { sequence: last, ..first }).rev();
        let overlapping =
            ranges.take_while(|(start, range)| start.stream == first.stream && range.last >= first.sequence);
        overlapping.map(|(start, range)| range.last.min(last) - start.sequence.max(first.sequence) + 1).sum()
    }

    /// Adds the messages from `first` through the sequence number `last`. `read` is the read index of the last
    /// one, if the reader has reached it.
    pub(super) fn insert(&mut self, mut first: Position, last: u64, read: Option<u64>) {
        self.may_have_unread |= read.is_none();
        let mut merged = Range { last, read };
        // Absorb the ranges that overlap or touch, from the highest down.
        let end = Position { sequence: last.saturating_add(1), ..first };
        while let Some((start, range)) = self.at_or_before(end)
            && range.last.saturating_add(1) >= first.sequence
        {
            self.ranges.remove(&start);
            first = first.min(start);
            if range.last > merged.last || range.last == merged.last && range.read.is_some() {
                merged = range;
            }
        }
        self.ranges.insert(first, merged);
    }

    /// Removes a message whose read index is `index`.
    pub(super) fn remove(&mut self, position: Position, index: Option<u64>) {
        let Some((first, range)) = self.at_or_before(position) else { return };
        if position.sequence > range.last {
            return;
        }
        self.may_have_unread |= index.is_none();
        self.ranges.remove(&first);
        if first < position {
            // The true read index is lower, so the range is only kept a little longer.
            self.ranges.insert(first, Range { last: position.sequence - 1, read: index });
        }
        if position.sequence < range.last {
            self.ranges.insert(Position { sequence: position.sequence + 1, ..position }, range);
        }
    }

    /// Returns whether there may be finished messages that the reader has not reached.
    pub(super) const fn may_have_unread(&self) -> bool {
        self.may_have_unread
    }

    /// Records that the reader has reached a message at `index`. Returns whether the message is finished.
    pub(super) fn note_read(&mut self, position: Position, index: u64) -> bool {
        let Some((first, range)) = self.ranges.range_mut(..=position).next_back() else { return false };
        if first.stream != position.stream || position.sequence > range.last {
            return false;
        }
        if position.sequence == range.last {
            range.read = Some(index);
        }
        true
    }

    /// Records that the reader has read everything at `index`, so it will not reach the remaining ranges.
    pub(super) fn note_caught_up(&mut self, index: u64) {
        if std::mem::take(&mut self.may_have_unread) {
            self.ranges.values_mut().for_each(|range| _ = range.read.get_or_insert(index));
        }
    }

    /// Records that the reader starts again at `index`.
    pub(super) fn rewind(&mut self, index: u64) {
        self.may_have_unread = true;
        for range in self.ranges.values_mut() {
            range.read = range.read.filter(|read| *read < index);
        }
    }

    /// Drops the oldest of the ranges that lie before the cursor, whose read index is `cursor`.
    pub(super) fn compact(&mut self, cursor: u64) {
        let passed = self.ranges.iter().filter_map(|(first, range)| Some((range.read?, *first)));
        let mut passed: Vec<_> = passed.filter(|(read, _)| *read < cursor).collect();
        passed.sort_unstable();
        for (_, first) in &passed[..passed.len().saturating_sub(PASSED_MAX)] {
            self.ranges.remove(first);
        }
    }

    /// Iterates over each range's first message, last sequence number and read index.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Position, u64, Option<u64>)> {
        self.ranges.iter().map(|(first, range)| (*first, range.last, range.read))
    }

    /// Returns the last range of the position's stream that starts at or before the position.
    fn at_or_before(&self, position: Position) -> Option<(Position, Range)> {
        let (first, range) = self.ranges.range(..=position).next_back()?;
        (first.stream == position.stream).then_some((*first, *range))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn at(stream: u64, sequence: u64) -> Position {
        Position { stream: (stream, 0), sequence }
    }

    #[test]
    fn ranges_hold_exactly_the_inserted_messages() {
        for seed in 0..50 {
            let (mut rng, mut finished, mut model) =
                (StdRng::seed_from_u64(seed), Finished::default(), BTreeSet::new());
            for _ in 0..30 {
                let (stream, first) = (rng.random_range(0..2), rng.random_range(1..60));
                let last = first + rng.random_range(0..4);
                finished.insert(at(stream, first), last, None);
                model.extend((first..=last).map(|sequence| at(stream, sequence)));
                let removed = at(stream, rng.random_range(1..60));
                finished.remove(removed, None);
                model.remove(&removed);
            }
            for position in (0..2).flat_map(|stream| (0..70).map(move |sequence| at(stream, sequence))) {
                assert_eq!(finished.contains(position), model.contains(&position), "seed {seed}");
            }
            assert_eq!(finished.count(at(1, 9), 40), model.range(at(1, 9)..=at(1, 40)).count() as u64);
            let starts = model.iter().filter(|p| !model.contains(&at(p.stream.0, p.sequence - 1)));
            assert_eq!(finished.len(), starts.count(), "seed {seed}");
        }
    }

    #[test]
    fn compaction_drops_only_ranges_before_the_cursor() {
        let mut finished = Finished::default();
        (0..1000).for_each(|stream| finished.insert(at(stream, 1), 1, Some(stream)));
        finished.insert(at(5000, 1), 9, None);
        finished.compact(600);
        assert_eq!(finished.len(), PASSED_MAX + 401);
        assert!(!finished.contains(at(343, 1)) && finished.contains(at(344, 1)));
        assert!(finished.contains(at(5000, 9)));
    }

    #[test]
    fn rewound_ranges_are_retained_until_they_are_read_again() {
        let mut finished = Finished::default();
        (0..1000).for_each(|stream| finished.insert(at(stream, 1), 2, Some(stream)));
        finished.rewind(0);
        (0..1000).for_each(|stream| assert!(finished.note_read(at(stream, 1), stream)));
        finished.compact(2000);
        assert_eq!(finished.len(), 1000);
        (0..1000).for_each(|stream| assert!(finished.note_read(at(stream, 2), stream)));
        finished.compact(2000);
        assert_eq!(finished.len(), PASSED_MAX);
    }
}
