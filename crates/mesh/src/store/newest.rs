//! An iterator that merges several streams into one history, ordered from the newest message to the oldest.
//!
//! The sort key is (publish time, origin, epoch, sequence). For sorting, a message's time is capped at the
//! time of the next message in its stream. The cap preserves the order within a stream even if the
//! publisher's clock went backwards. The caller can also chain the streams from successive epochs of one
//! publisher, which are then ordered like a single stream (docs/protocol.md section 4.11).

use std::collections::BinaryHeap;

/// A lazy merge of streams, from the newest message to the oldest.
///
/// Each stream yields (publish time, item), newest first. If two times are equal, the stream with the higher
/// index counts as newer.
pub(crate) struct Newest<T, I> {
    // The time of each stream's next item, with the stream's index.
    heads: BinaryHeap<(u64, usize)>,
    // Invariant: a stream has an item if it is in `heads`.
    streams: Vec<(Option<T>, I)>,
    // Whether each stream is continued by the next one, and so waits until that one is exhausted.
    continued: Vec<bool>,
}

impl<T, I: Iterator<Item = (u64, T)>> Newest<T, I> {
    /// Creates a merge of several streams. `continues` is called for each pair of adjacent streams, and
    /// returns whether all messages of the second are newer than those of the first.
    pub(crate) fn chained(
        streams: impl IntoIterator<Item = I>,
        continues: impl Fn(usize, usize) -> bool,
    ) -> Self {
        let streams: Vec<_> = streams.into_iter().map(|rest| (None, rest)).collect();
        let count = streams.len();
        let continued = (1..=count).map(|next| next < count && continues(next - 1, next)).collect();
        let mut newest = Self { heads: BinaryHeap::new(), streams, continued };
        for stream in 0..count {
            if !newest.continued[stream] {
                newest.advance(stream, u64::MAX);
            }
        }
        newest
    }

    fn advance(&mut self, stream: usize, no_later: u64) -> Option<T> {
        let taken = self.streams[stream].0.take();
        let earlier = (0..stream).rev().take_while(|earlier| self.continued[*earlier]);
        for stream in std::iter::once(stream).chain(earlier) {
            let (head, rest) = &mut self.streams[stream];
            if let Some((published, item)) = rest.next() {
                *head = Some(item);
                self.heads.push((published.min(no_later), stream));
                break;
            }
        }
        taken
    }
}

impl<T, I: Iterator<Item = (u64, T)>> Iterator for Newest<T, I> {
    /// The index of the stream that yielded the item, the publish time by which the item was sorted, and the
    /// item itself.
    type Item = (usize, u64, T);

    fn next(&mut self) -> Option<Self::Item> {
        let (published, stream) = self.heads.pop()?;
        self.advance(stream, published).map(|item| (stream, published, item))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Merges streams given as lists of publish times, oldest first. Returns (stream, message number) pairs,
    /// oldest first.
    fn merged(streams: &[&[u64]]) -> Vec<(usize, usize)> {
        let newest_first = streams.iter().map(|times| {
            let numbered: Vec<(u64, usize)> = times.iter().copied().zip(1..).collect();
            numbered.into_iter().rev()
        });
        let mut order: Vec<_> =
            Newest::chained(newest_first, |_, _| false).map(|(stream, _, number)| (stream, number)).collect();
        order.reverse();
        order
    }

    #[test]
    fn merged_messages_are_sorted_by_time_but_stay_in_order_within_each_stream() {
        assert_eq!(merged(&[]), []);
        assert_eq!(merged(&[&[], &[5]]), [(1, 1)]);
        assert_eq!(merged(&[&[1, 3], &[2, 4]]), [(0, 1), (1, 1), (0, 2), (1, 2)], "by publish time");
        assert_eq!(merged(&[&[7, 7], &[7]]), [(0, 1), (0, 2), (1, 1)], "then by origin and sequence");
        assert_eq!(merged(&[&[9, 2], &[5]]), [(0, 1), (0, 2), (1, 1)], "a clock that was set back");
    }
}
