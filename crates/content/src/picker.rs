//! The choice of the piece that a download requests next from each of its sources.
//!
//! As in BitTorrent, it is the *rarest* piece: the one that the fewest sources have. A receiver thus asks the sender
//! first for what no other source has, and the sender's uplink carries few pieces twice.

use std::collections::BTreeMap;

use peerchannel::NodeId;
use rand::seq::IteratorRandom as _;

use crate::bits::Bits;

/// Number of missing pieces among which the next one is chosen: 256 MiB.
///
/// Among equally rare pieces the choice is random, so the larger the window, the fewer receivers request the same
/// one. The limit bounds the time that a choice takes.
const WINDOW: usize = 1024;

/// The window while a download has one source. It has nobody to trade with, and disks are faster in sequence.
const LONE_WINDOW: usize = 32;

pub(crate) struct Picker {
    /// The pieces that this node has, or has requested.
    claimed: Bits,
    /// The pieces of each connected source.
    sources: BTreeMap<NodeId, Bits>,
}

impl Picker {
    /// Creates the picker of a download that already has the pieces `here`.
    pub(crate) const fn new(here: Bits) -> Self {
        Self { claimed: here, sources: BTreeMap::new() }
    }

    pub(crate) fn add_source(&mut self, source: NodeId, pieces: Bits) {
        self.sources.insert(source, pieces);
    }

    /// Records that a source has received another piece.
    pub(crate) fn add_piece(&mut self, source: NodeId, index: u64) {
        if let Some(pieces) = self.sources.get_mut(&source) {
            pieces.insert(index);
        }
    }

    /// Removes a source. The other sources can then be asked for the pieces that it has not sent.
    pub(crate) fn remove_source(&mut self, source: NodeId, unanswered: &[u64]) {
        self.sources.remove(&source);
        for index in unanswered {
            self.claimed.remove(*index);
        }
    }

    /// Chooses a piece to request from `source`, which is then not chosen again.
    pub(crate) fn pick(&mut self, source: NodeId) -> Option<u64> {
        let window = if self.sources.len() > 1 { WINDOW } else { LONE_WINDOW };
        let candidates: Vec<u64> = self.sources.get(&source)?.without(&self.claimed).take(window).collect();
        let copies = |index: u64| self.sources.values().filter(|pieces| pieces.contains(index)).count();
        let fewest = candidates.iter().map(|index| copies(*index)).min()?;
        let index =
            candidates.into_iter().filter(|index| copies(*index) == fewest).choose(&mut rand::rng())?;
        self.claimed.insert(index);
        Some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDER: NodeId = NodeId::from_bytes([1; 32]);
    const RECEIVER: NodeId = NodeId::from_bytes([2; 32]);

    #[test]
    fn sender_is_asked_first_for_what_no_other_source_has() {
        let mut picker = Picker::new(Bits::none(100));
        picker.add_source(SENDER, Bits::all(100));
        picker.add_source(RECEIVER, Bits::none(100));
        for index in (0..100).filter(|index| *index != 70) {
            picker.add_piece(RECEIVER, index);
        }
        assert_eq!(picker.pick(SENDER), Some(70));
    }

    #[test]
    fn missing_piece_is_requested_once_unless_its_source_fails() {
        let mut here = Bits::all(3);
        here.remove(1);
        let mut picker = Picker::new(here);
        picker.add_source(SENDER, Bits::all(3));
        picker.add_source(RECEIVER, Bits::all(3));
        assert_eq!(picker.pick(RECEIVER), Some(1));
        assert_eq!(picker.pick(SENDER), None);
        picker.remove_source(RECEIVER, &[1]);
        assert_eq!(picker.pick(RECEIVER), None);
        assert_eq!(picker.pick(SENDER), Some(1));
    }
}
