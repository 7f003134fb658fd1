//! Tracking of a subscription's read position, which is used to produce cursors and to suppress duplicates.

use std::collections::BTreeMap;

use peerchannel_wire::limits::{CURSOR_STREAMS_MAX, WIDE_CURSOR_STREAMS_MAX};
use peerchannel_wire::{Coverage, Cursor, Epoch, NodeId, Sequence};

use crate::time::CLOCKS_DIFFER_MS;

/// Time without messages, in ms, after which a stream may be dropped from a large cursor. The value of one
/// day is a guess. It assumes that no network partition delays a stream's messages for longer.
const IDLE_MS: u64 = 24 * 3600 * 1000;

/// The read position of a subscription to one channel.
///
/// It starts at the beginning of the subscription's history ([`Past::read`](crate::Past::read)), and must be
/// updated with every reliable message and gap that the application consumes.
#[derive(Debug, Clone)]
pub struct Reader {
    cursor: Cursor,
    // Publish time of each stream's last message. Invariant: has exactly the cursor's streams.
    published: BTreeMap<(NodeId, Epoch), u64>,
    // Each stream's position before its trailing gap, which a neighbor may have reported wrongly.
    before_gap: BTreeMap<(NodeId, Epoch), Sequence>,
    streams_max: usize,
    // Number of streams above which the cursor is compacted again.
    compact_above: usize,
}

impl Reader {
    /// Creates a reader positioned at a cursor.
    #[must_use]
    pub fn new(cursor: Cursor) -> Self {
        let published = cursor
            .positions
            .keys()
            .filter(|key| Cursor::is_stream(key))
            .map(|key| (*key, cursor.since_ms))
            .collect();
        Self::with_limit(cursor, published, CURSOR_STREAMS_MAX)
    }

    /// Creates a reader whose cursor may hold [`WIDE_CURSOR_STREAMS_MAX`] streams. `last_ms` gives the
    /// publish time of each stream's last message, where known.
    #[must_use]
    pub fn wide(cursor: Cursor, last_ms: &BTreeMap<(NodeId, Epoch), u64>) -> Self {
        let time = |key: &(NodeId, Epoch)| (*key, last_ms.get(key).copied().unwrap_or(cursor.since_ms));
        let published = cursor.positions.keys().filter(|key| Cursor::is_stream(key)).map(time).collect();
        Self::with_limit(cursor, published, WIDE_CURSOR_STREAMS_MAX)
    }

    fn with_limit(cursor: Cursor, published: BTreeMap<(NodeId, Epoch), u64>, streams_max: usize) -> Self {
        let before_gap = BTreeMap::new();
        let mut reader =
            Self { cursor, published, before_gap, streams_max, compact_above: CURSOR_STREAMS_MAX };
        reader.shrink();
        reader
    }

    /// Marks the reader's position in a stream as unverified. Use it for a position that is known only from
    /// another member's report. If a message at or before that position arrives later, the reader treats the
    /// message as unread.
    pub fn doubt(&mut self, origin: NodeId, epoch: Epoch) {
        if self.cursor.positions.contains_key(&(origin, epoch)) {
            self.before_gap.insert((origin, epoch), Sequence::ZERO);
        }
    }

    /// Compacts a large cursor by dropping the streams that have been idle for a day. The messages of those
    /// streams still count as read, because they are older than the cursor's timestamp.
    ///
    /// Call this method only after the whole history has been read. `now_ms` returns the current time in ms
    /// since 1970.
    #[deprecated(
        since = "0.3.0",
        note = "it skips messages that arrive late: use `forget` and `set_coverage`"
    )]
    pub fn compact(&mut self, now_ms: impl FnOnce() -> u64) {
        if self.cursor.positions.len() > self.compact_above {
            self.forget_before(now_ms().saturating_sub(IDLE_MS));
            self.compact_above = CURSOR_STREAMS_MAX.max(2 * self.cursor.positions.len());
        }
    }

    /// Removes from the cursor each stream position for which `is_obsolete` returns `true`. The messages of a
    /// removed stream count as unread again, unless the cursor's archive watermarks or timestamp cover them.
    pub fn forget(&mut self, mut is_obsolete: impl FnMut(&(NodeId, Epoch), Sequence) -> bool) {
        for (key, _) in
            self.cursor.positions.extract_if(.., |key, at| Cursor::is_stream(key) && is_obsolete(key, *at))
        {
            self.published.remove(&key);
            self.before_gap.remove(&key);
        }
    }

    /// Replaces the cursor's archive watermarks and its [time](Cursor::since_ms).
    pub fn set_coverage(&mut self, coverage: &Coverage, since_ms: u64) {
        self.cursor.set_coverage(coverage);
        self.cursor.since_ms = since_ms;
    }

    fn forget_before(&mut self, before_ms: u64) {
        // A stream that a cursor does not name counts as unread if its epoch is recent.
        let last_ms = |key: &(NodeId, Epoch), at: u64| at.max(key.1.get());
        for (key, at) in self.published.extract_if(.., |key, at| last_ms(key, *at) < before_ms) {
            self.cursor.positions.remove(&key);
            self.before_gap.remove(&key);
            self.cursor.since_ms =
                self.cursor.since_ms.max(last_ms(&key, at).saturating_add(CLOCKS_DIFFER_MS + 1));
        }
    }

    /// Marks a stream as read up to and including the message `through`. Returns `false` if the message is a
    /// duplicate, which must not be delivered to the application.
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

    /// Advances a stream past a gap that is reported to the application. Returns `false` if the position is
    /// already past the gap.
    ///
    /// If a message in the gap still arrives, it is treated as unread.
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

    /// Returns the current cursor. The application can store it and later resume reading from it.
    #[must_use]
    pub const fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Removes the longest-idle streams from a cursor that lists too many. Messages older than the cursor's
    /// timestamp count as read, so the timestamp is advanced past the last message of each removed stream.
    fn shrink(&mut self) {
        if self.cursor.positions.len() > WIDE_CURSOR_STREAMS_MAX && !self.published.is_empty() {
            // Evict an eighth at a time, because finding the oldest takes a full scan.
            let mut times: Vec<u64> = self.published.values().copied().collect();
            let eighth = times.len() / 8;
            self.forget_before(times.select_nth_unstable(eighth).1.saturating_add(1));
        }
        while self.cursor.positions.len() > self.streams_max {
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
    fn reader_rejects_a_message_that_was_already_read() {
        let mut reader = reader(&[(1, 7)]);
        let mut read = |n, through| {
            let (origin, epoch) = key(n);
            reader.read(origin, epoch, Sequence::new(through).unwrap(), 0)
        };
        assert_eq!([read(1, 7), read(1, 8), read(1, 8), read(2, 1)], [false, true, false, true]);
        assert_eq!(reader.cursor().positions[&key(1)].get(), 8);
    }

    #[test]
    fn message_arriving_after_its_gap_report_is_delivered_once() {
        let mut reader = reader(&[(1, 7)]);
        let (origin, epoch) = key(1);
        let seq = |n| Sequence::new(n).unwrap();
        assert!(reader.skip(origin, epoch, seq(100)) && !reader.skip(origin, epoch, seq(100)));
        assert_eq!(reader.cursor().positions[&key(1)], seq(100));
        let mut read = |n| reader.read(origin, epoch, seq(n), 0);
        assert_eq!([read(8), read(8), read(9)], [true, false, true]);
    }

    #[test]
    fn streams_evicted_from_a_full_cursor_are_still_treated_as_read() {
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
