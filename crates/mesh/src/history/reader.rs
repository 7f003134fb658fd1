//! The read position of a subscription, which produces cursors and suppresses duplicates.

use std::collections::BTreeMap;

use peerchannel_wire::limits::CURSOR_STREAMS_MAX;
use peerchannel_wire::{Cursor, Epoch, NodeId, Sequence};

/// How far wall clocks of members may differ without harm to cursors (a guess, as for baselines).
pub(super) const CLOCKS_DIFFER_MS: u64 = 60_000;

/// How far a subscription to one channel was read.
///
/// It begins where its history begins ([`Past::read`](crate::Past::read)) and is told of every
/// reliable message and gap that the application takes.
#[derive(Debug, Clone)]
pub struct Reader {
    cursor: Cursor,
    // When the last message of each stream was published. Invariant: the keys of the cursor.
    published: BTreeMap<(NodeId, Epoch), u64>,
    // Where a stream stood before the gap that it ended in, of which a neighbor may have been wrong.
    before_gap: BTreeMap<(NodeId, Epoch), Sequence>,
}

impl Reader {
    /// A reader that stands at a cursor.
    #[must_use]
    pub fn new(cursor: Cursor) -> Self {
        let published = cursor.positions.keys().map(|key| (*key, cursor.since_ms)).collect();
        let mut reader = Self { cursor, published, before_gap: BTreeMap::new() };
        reader.shrink();
        reader
    }

    /// Notes that the messages of a stream were read up to this one. `false`: they were before,
    /// so the application must not get it again.
    pub fn read(&mut self, origin: NodeId, epoch: Epoch, through: Sequence, published_ms: u64) -> bool {
        let key = (origin, epoch);
        let position = self.cursor.positions.entry(key).or_default();
        if through <= self.before_gap.get(&key).copied().unwrap_or(*position) {
            return false;
        }
        self.before_gap.remove(&key);
        *position = through;
        self.published.insert(key, published_ms);
        self.shrink();
        true
    }

    /// Notes that the application is told of a gap in a stream. `false`: it was before.
    ///
    /// Should a message of it come all the same, it is news.
    pub fn skip(&mut self, origin: NodeId, epoch: Epoch, through: Sequence) -> bool {
        let key = (origin, epoch);
        let position = self.cursor.positions.entry(key).or_default();
        if through <= *position {
            return false;
        }
        self.before_gap.entry(key).or_insert(*position);
        *position = through;
        self.published.entry(key).or_insert(self.cursor.since_ms);
        self.shrink();
        true
    }

    /// Where it stands: what to store to go on from here.
    #[must_use]
    pub const fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Streams that nobody published in for longest are left out of a cursor that names too many:
    /// by their time they count as read.
    fn shrink(&mut self) {
        while self.cursor.positions.len() > CURSOR_STREAMS_MAX {
            let oldest = self.published.iter().min_by_key(|(_, at)| **at).map(|(key, at)| (*key, *at));
            let Some((key, at)) = oldest else { return };
            self.published.remove(&key);
            self.cursor.positions.remove(&key);
            self.before_gap.remove(&key);
            self.cursor.since_ms = self.cursor.since_ms.max(at.saturating_add(CLOCKS_DIFFER_MS + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::ChannelName;

    use super::*;

    fn key(n: u64) -> (NodeId, Epoch) {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&n.to_be_bytes());
        (NodeId::from_bytes(id), Epoch::new(5).unwrap())
    }

    fn reader(positions: &[(u64, u64)]) -> Reader {
        let positions = positions.iter().map(|(n, at)| (key(*n), Sequence::new(*at).unwrap())).collect();
        Reader::new(Cursor { channel: ChannelName::new("c").unwrap(), since_ms: 1_000_000, positions })
    }

    #[test]
    fn nothing_is_read_twice() {
        let mut reader = reader(&[(1, 7)]);
        let mut read = |n, through| {
            let (origin, epoch) = key(n);
            reader.read(origin, epoch, Sequence::new(through).unwrap(), 0)
        };
        assert_eq!([read(1, 7), read(1, 8), read(1, 8), read(2, 1)], [false, true, false, true]);
        assert_eq!(reader.cursor().positions[&key(1)].get(), 8);
    }

    #[test]
    fn what_comes_after_it_was_called_lost_is_news_once() {
        let mut reader = reader(&[(1, 7)]);
        let (origin, epoch) = key(1);
        let seq = |n| Sequence::new(n).unwrap();
        assert!(reader.skip(origin, epoch, seq(100)) && !reader.skip(origin, epoch, seq(100)));
        assert_eq!(reader.cursor().positions[&key(1)], seq(100));
        let mut read = |n| reader.read(origin, epoch, seq(n), 0);
        assert_eq!([read(8), read(8), read(9)], [true, false, true]);
    }

    #[test]
    fn a_cursor_is_bounded_and_what_it_leaves_out_counts_as_read() {
        let mut reader = reader(&[]);
        let max = CURSOR_STREAMS_MAX as u64;
        for n in 0..max + 10 {
            let (origin, epoch) = key(n);
            assert!(reader.read(origin, epoch, Sequence::new(1).unwrap(), 2_000_000 + n));
        }
        let cursor = reader.cursor();
        assert_eq!(cursor.positions.len() as u64, max);
        assert!(!cursor.positions.contains_key(&key(9)) && cursor.positions.contains_key(&key(10)));
        assert_eq!(cursor.since_ms - CLOCKS_DIFFER_MS, 2_000_009 + 1, "just after the last one left out");
    }
}
