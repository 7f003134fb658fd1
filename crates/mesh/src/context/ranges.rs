//! Difference and union of lists of sequence number ranges. All ranges are inclusive.

use peerchannel_wire::Sequence;

/// An inclusive range of sequence numbers: first and last.
pub(crate) type Span = (Sequence, Sequence);

/// Returns the parts of `spans` that are not in `holes`. Both lists must be ascending and contain no empty
/// range.
pub(crate) fn without(spans: &[Span], holes: &[Span]) -> Vec<Span> {
    let mut left = Vec::new();
    let mut holes = holes.iter().peekable();
    for (first, last) in spans {
        let (mut next, mut covered) = (*first, false);
        while holes.next_if(|(_, end)| *end < next).is_some() {}
        while let Some((from, to)) = holes.peek().filter(|(from, _)| from <= last) {
            if *from > next {
                left.push((next, from.previous()));
            }
            // The maximum sequence number has no successor.
            covered |= to >= last;
            next = next.max(to.next());
            if to > last {
                break;
            }
            holes.next();
        }
        if next <= *last && !covered {
            left.push((next, *last));
        }
    }
    left
}

/// Sorts ranges and merges those that overlap or touch.
pub(crate) fn united(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_unstable();
    let mut united: Vec<Span> = Vec::new();
    for (first, last) in spans {
        match united.last_mut() {
            Some((_, end)) if first <= end.next() => *end = last.max(*end),
            _ => united.push((first, last)),
        }
    }
    united
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn spans(numbers: &[(u64, u64)]) -> Vec<Span> {
        let seq = |n| Sequence::new(n).unwrap();
        united(numbers.iter().map(|(first, length)| (seq(*first), seq(first + length))).collect())
    }

    fn numbers(spans: &[Span]) -> BTreeSet<u64> {
        spans.iter().flat_map(|(first, last)| first.get()..=last.get()).collect()
    }

    #[test]
    fn subtracting_ranges_works_at_the_maximum_sequence_number() {
        let seq = |n| Sequence::new(n).unwrap();
        let last = seq(peerchannel_wire::limits::SEQUENCE_MAX);
        assert_eq!(without(&[(seq(5), last)], &[(seq(3), last)]), []);
        assert_eq!(without(&[(seq(5), last)], &[(seq(9), last)]), [(seq(5), seq(8))]);
        assert_eq!(without(&[(last, last)], &[]), [(last, last)]);
    }

    proptest! {
        /// Compares range subtraction with a reference model, a set of individual numbers.
        #[test]
        fn subtracting_ranges_gives_the_same_result_as_subtracting_sets(
            some in prop::collection::vec((1..40u64, 0..9u64), 0..6),
            others in prop::collection::vec((1..40u64, 0..9u64), 0..6),
        ) {
            let (some, others) = (spans(&some), spans(&others));
            let left = without(&some, &others);
            prop_assert_eq!(numbers(&left), &numbers(&some) - &numbers(&others));
            prop_assert_eq!(united(left.clone()).len(), left.len(), "in order, and none touches another");
        }
    }
}
