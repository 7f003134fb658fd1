//! A sorted map keyed by stream id, optimized for fast lookups.
//!
//! The node looks up a stream for every message copy that it receives. The map's index holds only the first
//! eight bytes of each stream's origin, and a pointer to the entry. A search among a few dozen streams
//! therefore touches only a few adjacent cache lines.
//!
//! If two prefixes are equal, the full ids are compared. So even with deliberately colliding prefixes, a
//! lookup costs no more than in a tree.

use std::ops::Range;

use peerchannel_wire::{ChannelName, Epoch, NodeId, Sequence, StreamId};

/// A sorted map from stream id to value.
#[derive(Debug)]
pub(crate) struct StreamList<T> {
    // Invariant: ascending by id; the number is `head` of the id.
    rows: Vec<(u64, Box<(StreamId, T)>)>,
}

impl<T> Default for StreamList<T> {
    fn default() -> Self {
        Self { rows: Vec::new() }
    }
}

/// Returns the first eight bytes of a stream's origin as an integer sort key. If two streams have different
/// keys, comparing the keys gives the same order as comparing the full stream ids.
fn head(id: &StreamId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *id.origin.as_bytes();
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// Returns a stream id to use as the start of a range query. It sorts before every stream of `origin` whose
/// epoch is above zero.
pub(crate) fn lower_bound(origin: NodeId) -> Option<StreamId> {
    Some(StreamId { origin, epoch: Epoch::new(0)?, channel: ChannelName::new("0").ok()? })
}

impl<T> StreamList<T> {
    /// Returns the index of a stream, or the index at which to insert it.
    pub(crate) fn place(&self, id: &StreamId) -> Result<usize, usize> {
        let wanted = head(id);
        self.rows.binary_search_by(|(head, row)| head.cmp(&wanted).then_with(|| row.0.cmp(id)))
    }

    /// Returns the value at an index obtained from [`place`](Self::place).
    pub(crate) fn at_mut(&mut self, place: usize) -> &mut T {
        &mut self.rows[place].1.1
    }

    pub(crate) fn get(&self, id: &StreamId) -> Option<&T> {
        self.place(id).ok().map(|place| &self.rows[place].1.1)
    }

    pub(crate) fn get_mut(&mut self, id: &StreamId) -> Option<&mut T> {
        self.place(id).ok().map(|place| self.at_mut(place))
    }

    /// Inserts a stream or replaces its value. Returns its index.
    pub(crate) fn insert(&mut self, id: StreamId, value: T) -> usize {
        let head = head(&id);
        match self.place(&id) {
            Ok(place) => {
                self.rows[place].1.1 = value;
                place
            }
            Err(place) => {
                self.rows.insert(place, (head, Box::new((id, value))));
                place
            }
        }
    }

    pub(crate) fn remove(&mut self, id: &StreamId) -> Option<T> {
        let place = self.place(id).ok()?;
        Some(self.rows.remove(place).1.1)
    }

    /// Removes the streams at ascending indexes in one pass. Removing them one by one would take quadratic time.
    pub(crate) fn remove_at(&mut self, places: &[usize]) -> Vec<(StreamId, T)> {
        let mut wanted = places.iter().copied().peekable();
        let mut next = 0;
        let removed = self.rows.extract_if(.., |_| {
            next += 1;
            wanted.next_if_eq(&(next - 1)).is_some()
        });
        removed.map(|(_, row)| *row).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&StreamId, &T)> {
        self.rows.iter().map(pair)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&StreamId, &mut T)> {
        self.rows.iter_mut().map(|(_, row)| {
            let (id, value) = &mut **row;
            (&*id, value)
        })
    }

    /// Iterates over the streams of one origin.
    pub(crate) fn of_origin(&self, origin: NodeId) -> impl Iterator<Item = (&StreamId, &T)> {
        let start = self.rows.partition_point(|(_, row)| row.0.origin < origin);
        self.rows[start..].iter().map(pair).take_while(move |(id, _)| id.origin == origin)
    }

    /// Iterates over the streams in `from..until`. A missing bound is unbounded.
    pub(crate) fn between(
        &self,
        from: Option<&StreamId>,
        until: Option<&StreamId>,
    ) -> impl ExactSizeIterator<Item = (&StreamId, &T)> {
        let at = |id: &StreamId| self.place(id).unwrap_or_else(|place| place);
        let until = until.map_or(self.rows.len(), at);
        let from = from.map_or(0, at).min(until);
        self.rows[from..until].iter().map(pair)
    }

    /// Returns the index range of an origin's streams in one epoch.
    pub(crate) fn places_of(&self, origin: NodeId, epoch: Epoch) -> Range<usize> {
        let start = self.rows.partition_point(|(_, row)| (row.0.origin, row.0.epoch) < (origin, epoch));
        start..self.rows.partition_point(|(_, row)| (row.0.origin, row.0.epoch) <= (origin, epoch))
    }

    /// Iterates over the streams in an index range.
    pub(crate) fn at(&self, places: Range<usize>) -> impl DoubleEndedIterator<Item = (&StreamId, &T)> {
        self.rows[places].iter().map(pair)
    }
}

fn pair<T>((_, row): &(u64, Box<(StreamId, T)>)) -> (&StreamId, &T) {
    (&row.0, &row.1)
}

/// Identifies a message by its stream and sequence number.
pub(crate) type MessageId = (StreamId, Sequence);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use peerchannel_wire::{ChannelName, Epoch};
    use proptest::prelude::*;

    use super::*;

    fn id(first: u8, last: u8, epoch: u64, channel: u8) -> StreamId {
        let mut origin = [0; 32];
        (origin[0], origin[31]) = (first, last);
        StreamId {
            origin: NodeId::from_bytes(origin),
            epoch: Epoch::new(epoch).unwrap(),
            channel: ChannelName::new(&format!("c{channel}")).unwrap(),
        }
    }

    proptest! {
        /// Compares `StreamList` with a `BTreeMap` as the reference model, using many stream ids that share a
        /// prefix.
        #[test]
        fn stream_list_behaves_like_a_btree_map(
            steps in prop::collection::vec((0..3u8, 0..3u8, 0..3u8, 1..3u64, 0..3u8, 0..99u32), 0..100),
        ) {
            let (mut list, mut naive) = (StreamList::default(), BTreeMap::new());
            for (step, first, last, epoch, channel, value) in steps {
                let id = id(first, last, epoch, channel);
                if step == 0 {
                    prop_assert_eq!(list.remove(&id), naive.remove(&id));
                } else {
                    let place = list.insert(id.clone(), value);
                    prop_assert_eq!(*list.at_mut(place), value);
                    naive.insert(id.clone(), value);
                }
                prop_assert_eq!((list.len(), list.get(&id)), (naive.len(), naive.get(&id)));
                prop_assert!(list.iter().eq(naive.iter()));
                let of_origin = naive.iter().filter(|(other, _)| other.origin == id.origin);
                prop_assert!(list.of_origin(id.origin).eq(of_origin));
                prop_assert!(list.between(Some(&id), None).eq(naive.range(&id..)));
                prop_assert!(list.between(None, Some(&id)).eq(naive.range(..&id)));
                let of_join = naive.iter().filter(|(other, _)| (other.origin, other.epoch) == (id.origin, id.epoch));
                prop_assert!(list.at(list.places_of(id.origin, id.epoch)).eq(of_join));
            }
            let places: Vec<_> = naive.values().zip(0..).filter(|(value, _)| **value < 50).map(|it| it.1).collect();
            let removed: Vec<_> = naive.extract_if(.., |_, value| *value < 50).collect();
            prop_assert_eq!(list.remove_at(&places), removed);
            prop_assert!(list.iter().eq(naive.iter()));
        }
    }
}
