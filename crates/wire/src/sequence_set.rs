//! Sets of sequence numbers, held as ranges.

use crate::id::Sequence;

/// A set of sequence numbers. Ranges include both ends.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SequenceSet {
    // Invariant: ascending, and neither overlapping nor adjacent.
    ranges: Vec<(Sequence, Sequence)>,
}

impl SequenceSet {
    /// Adds a range. An empty one changes nothing.
    pub fn insert(&mut self, first: Sequence, last: Sequence) {
        if first > last {
            return;
        }
        let from = self.ranges.partition_point(|(_, end)| end.get() + 1 < first.get());
        let to = self.ranges.partition_point(|(start, _)| start.get() <= last.get() + 1);
        let merged = self.ranges[from..to].iter().fold((first, last), |a, b| (a.0.min(b.0), a.1.max(b.1)));
        self.ranges.splice(from..to, [merged]);
    }

    /// Removes a range.
    pub fn remove(&mut self, first: Sequence, last: Sequence) {
        let from = self.ranges.partition_point(|(_, end)| *end < first);
        let to = self.ranges.partition_point(|(start, _)| *start <= last);
        if first > last || from >= to {
            return;
        }
        let (start, end) = (self.ranges[from].0, self.ranges[to - 1].1);
        let before = (start < first).then(|| (start, first.previous()));
        let after = (end > last).then(|| (last.next(), end));
        self.ranges.splice(from..to, before.into_iter().chain(after));
    }

    /// Merges the lowest ranges by filling the holes between them, until at most `most` ranges are left.
    /// Returns the sequences that were added.
    pub fn coarsen(&mut self, most: usize) -> Self {
        let excess = self.ranges.len().saturating_sub(most.max(1));
        let holes = self.ranges.windows(2).take(excess).map(|pair| (pair[0].1.next(), pair[1].0.previous()));
        let added = Self { ranges: holes.collect() };
        added.ranges().for_each(|(first, last)| self.insert(first, last));
        added
    }

    /// Returns the sequences that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        other.ranges().for_each(|(first, last)| rest.remove(first, last));
        rest
    }

    /// Returns the first contiguous range at or after `sequence`.
    #[must_use]
    pub fn run_from(&self, sequence: Sequence) -> Option<(Sequence, Sequence)> {
        let (first, last) = self.ranges.get(self.ranges.partition_point(|(_, end)| *end < sequence))?;
        Some((sequence.max(*first), *last))
    }

    /// Returns whether the set contains `sequence`.
    #[must_use]
    pub fn contains(&self, sequence: Sequence) -> bool {
        self.run_from(sequence).is_some_and(|(first, _)| first == sequence)
    }

    /// Iterates over the ranges in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = (Sequence, Sequence)> {
        self.ranges.iter().copied()
    }

    /// Returns the lowest sequence.
    #[must_use]
    pub fn first(&self) -> Option<Sequence> {
        self.ranges.first().map(|(first, _)| *first)
    }

    /// Returns the highest sequence.
    #[must_use]
    pub fn last(&self) -> Option<Sequence> {
        self.ranges.last().map(|(_, last)| *last)
    }

    /// Returns the first and last number of each range, as a flat list.
    #[must_use]
    pub fn to_bounds(&self) -> Vec<u64> {
        self.ranges().flat_map(|(first, last)| [first.get(), last.get()]).collect()
    }

    /// Parses the output of [`to_bounds`](Self::to_bounds). Returns `None` for any other list.
    #[must_use]
    pub fn from_bounds(bounds: &[u64]) -> Option<Self> {
        let (pairs, []) = bounds.as_chunks() else { return None };
        let range = |[first, last]: &[u64; 2]| {
            (0 < *first && first <= last).then_some((Sequence::new(*first)?, Sequence::new(*last)?))
        };
        let ranges: Vec<_> = pairs.iter().map(range).collect::<Option<_>>()?;
        ranges.is_sorted_by(|a, b| a.1.get() + 1 < b.0.get()).then_some(Self { ranges })
    }
}

impl FromIterator<(Sequence, Sequence)> for SequenceSet {
    fn from_iter<I: IntoIterator<Item = (Sequence, Sequence)>>(ranges: I) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|(first, last)| set.insert(first, last));
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn sequence_set_behaves_like_a_btree_set_under_insertion_and_removal() {
        let seq = |number| Sequence::new(number).unwrap();
        let ranges = || (1..=6).flat_map(|first| (first - 1..=6).map(move |last| (first, last)));
        for (a, b, removed) in
            ranges().flat_map(|a| ranges().flat_map(move |b| ranges().map(move |c| (a, b, c))))
        {
            let mut set: SequenceSet =
                [a, b].into_iter().map(|(first, last)| (seq(first), seq(last))).collect();
            set.remove(seq(removed.0), seq(removed.1));
            let model: BTreeSet<u64> =
                (a.0..=a.1).chain(b.0..=b.1).filter(|n| !(removed.0..=removed.1).contains(n)).collect();
            assert!((0..8).all(|n| set.contains(seq(n)) == model.contains(&n)), "{a:?} {b:?} {removed:?}");
            assert_eq!(SequenceSet::from_bounds(&set.to_bounds()), Some(set));
        }
    }

    #[test]
    fn coarsening_a_set_merges_its_lowest_ranges_first() {
        let mut set = SequenceSet::from_bounds(&[1, 1, 3, 4, 8, 8, 10, 10]).unwrap();
        assert_eq!(set.coarsen(2).to_bounds(), [2, 2, 5, 7]);
        assert_eq!(set.to_bounds(), [1, 8, 10, 10]);
    }

    #[test]
    fn invalid_bounds_are_rejected() {
        for bounds in [&[1][..], &[0, 1], &[2, 1], &[1, 2, 3, 4], &[5, 6, 1, 2], &[1, u64::MAX]] {
            assert_eq!(SequenceSet::from_bounds(bounds), None, "{bounds:?}");
        }
    }
}
