//! Tracking of the position that each neighbor probably has in one stream, which shows where missing messages
//! can be pulled from.
//!
//! The positions are updated for every received copy of a batch. They are stored in a sorted vector, which is
//! faster than a tree for about ten neighbors.

use peerchannel_wire::Sequence;

use crate::input::LinkId;

/// The position that each neighbor is believed to have in one stream, keyed by link.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    // Invariant: ascending by link, each once.
    list: Vec<(LinkId, Sequence)>,
}

impl Sources {
    /// Records that a neighbor has the stream up to `through`.
    pub(super) fn note(&mut self, link: LinkId, through: Sequence) {
        match self.list.binary_search_by_key(&link, |(link, _)| *link) {
            Ok(place) => self.list[place].1 = self.list[place].1.max(through),
            Err(place) => {
                // A node usually has eight neighbors, so grow in small steps.
                if self.list.len() == self.list.capacity() {
                    self.list.reserve_exact(if self.list.is_empty() {
                        4
                    } else {
                        4.max(self.list.len() / 2)
                    });
                }
                self.list.insert(place, (link, through));
            }
        }
    }

    /// Returns whether a neighbor probably has the message `sequence`, because its position is at least that
    /// high.
    pub(crate) fn has(&self, link: LinkId, sequence: Sequence) -> bool {
        let place = self.list.binary_search_by_key(&link, |(link, _)| *link);
        place.is_ok_and(|place| self.list[place].1 >= sequence)
    }

    /// Caps all positions at `most`.
    pub(super) fn limit(&mut self, most: Sequence) {
        for (_, through) in &mut self.list {
            *through = most.min(*through);
        }
    }

    /// Removes the position of a closed link.
    pub(super) fn remove(&mut self, link: LinkId) {
        self.list.retain(|(of, _)| *of != link);
    }

    /// Returns the highest position of any neighbor.
    pub(super) fn furthest(&self) -> Sequence {
        self.list.iter().map(|(_, through)| *through).max().unwrap_or_default()
    }

    /// Returns each link with its position, in the order of link ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LinkId, Sequence)> {
        self.list.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Checks that `Sources` gives the same results as a `BTreeMap` for random sequences of operations.
        #[test]
        fn table_of_positions_by_link_behaves_like_a_btree_map(steps in prop::collection::vec((0..3u8, 0..12u64, 0..9u64), 0..100)) {
            let (mut sources, mut naive) = (Sources::default(), BTreeMap::new());
            for (step, link, through) in steps {
                let (link, through) = (LinkId(link), Sequence::new(through).unwrap_or_default());
                if step == 0 {
                    sources.remove(link);
                    naive.remove(&link);
                } else {
                    sources.note(link, through);
                    let entry = naive.entry(link).or_insert(through);
                    *entry = (*entry).max(through);
                }
                prop_assert_eq!(sources.furthest(), naive.values().copied().max().unwrap_or_default());
                prop_assert!(sources.iter().eq(naive.iter().map(|(link, through)| (*link, *through))));
            }
        }
    }
}
