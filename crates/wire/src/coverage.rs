//! Archive coverage: a cursor's record of how far it has read each archive. With this record, the cursor can
//! drop the positions of streams that were read to their end (docs/protocol.md section 9.6).
//!
//! In this module, the *time* of a stream is its latest activity: the maximum of its epoch, its last publish
//! time and its last storage time.
//!
//! [`Cursor`] has only public fields, so adding a field for coverage would break the released API. Coverage
//! is therefore stored as extra entries in the cursor's map of stream positions. These entries use the
//! highest possible epoch, which no real stream has. Older releases preserve them.
//!
//! Message ids are such entries only in memory. They are encoded in a field that older releases ignore,
//! because those would count them as streams, and drop real positions to make room.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use crate::cursor::Cursor;
use crate::id::{Epoch, NodeId, Sequence};
use crate::limits::{SEQUENCE_MAX, WIDE_CURSOR_STREAMS_MAX};
use crate::scan::Watermark;

const RESERVED: Epoch = Epoch::new(SEQUENCE_MAX).expect("the limit itself");

/// Key of the reserved entry in `Cursor::positions` that shows that the cursor was used with an archive. The
/// entry's value is `Coverage::horizon_ms` plus one.
pub(crate) const ARCHIVE_MARK: (NodeId, Epoch) = key([0; 32]);

/// The following constants are type codes for the reserved entries of `Cursor::positions`, which hold metadata instead
/// of a stream's position. The key of such an entry has a fake node id, whose first eight bytes are the type code.
const HISTORY_END: u64 = 1;
const WATERMARK: u64 = 2;
const BACKFILL: u64 = 3;
const VALUE_DATE: u64 = 4;
const FORGOTTEN_DATE: u64 = 5;
const MESSAGE_ID: u64 = 6;
const SKIPPED_UNDER: u64 = 7;

/// How far a cursor has read the archives of its channels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Coverage {
    /// A (watermark, time) pair for each archive. The watermark is how far the cursor has read that archive.
    ///
    /// To stay small, a cursor drops the positions of some streams. The watermark of one archive may not
    /// cover all of those streams. The time is the latest activity (join, publish or storage) of any dropped
    /// stream that this watermark does not cover, in ms since 1970.
    pub archives: Vec<(Watermark, u64)>,
    /// The latest activity time (join, publish or storage) of any stream whose position the cursor has
    /// dropped, in ms since 1970. Zero if the cursor has dropped none.
    pub horizon_ms: u64,
    /// The start time of the cursor's subscription, in ms since 1970. Set only while the subscription reads
    /// its requested history from an archive in several pages, and otherwise zero. Messages that had expired
    /// by this time are not reported as gaps.
    pub history_ms: u64,
    /// A hash of the reader's rights, if the watermarks have passed messages that those did not let it read.
    pub skipped_under: Option<u64>,
}

/// For each message key, the publish time of the latest value that a subscription has delivered, in ms since
/// 1970. These times are stored in the subscription's cursor.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ValueDates {
    /// One entry for each message key whose latest value was delivered. An entry is indexed by a hash of the
    /// channel and the message key. It holds the value's publish time in ms, and a hash of the stream that
    /// carried the value.
    pub keys: BTreeMap<u64, (u64, u64)>,
    /// The latest publish time among the entries that were evicted from `keys` to limit its size, in ms since
    /// 1970.
    pub forgotten_ms: u64,
}

impl Cursor {
    /// Returns whether a key of [`positions`](Self::positions) identifies a stream. The other keys are
    /// reserved for metadata, such as how far the cursor has read each archive.
    #[must_use]
    pub fn is_stream(key: &(NodeId, Epoch)) -> bool {
        key.1 != RESERVED
    }

    /// Returns how far this cursor has read each archive.
    #[must_use]
    pub fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        for ((id, _), position) in self.positions.iter().filter(|(key, _)| !Self::is_stream(key)) {
            let words = words(id);
            match (words, NonZeroU64::new(words[1])) {
                ([0, 0, 0, 0], _) => coverage.horizon_ms = position.previous().get(),
                ([HISTORY_END, ..], _) => coverage.history_ms = position.get(),
                ([SKIPPED_UNDER, rights, ..], _) => coverage.skipped_under = Some(rights),
                ([kind @ (WATERMARK | BACKFILL), _, era, blind_ms], Some(store)) => {
                    let watermark =
                        Watermark { store, era, offset: position.get(), is_backfill: kind == BACKFILL };
                    coverage.archives.push((watermark, blind_ms));
                }
                _ => {}
            }
        }
        coverage
    }

    /// Replaces the cursor's record of how far it has read each archive. Afterwards,
    /// [`relies_on_archive`](Self::relies_on_archive) returns `true`.
    pub fn set_coverage(&mut self, coverage: &Coverage) {
        self.positions.retain(|key, _| Self::is_stream(key));
        self.positions.insert(ARCHIVE_MARK, position(coverage.horizon_ms.saturating_add(1)));
        if coverage.history_ms > 0 {
            self.positions.insert(entry([HISTORY_END, 0, 0, 0]), position(coverage.history_ms));
        }
        if let Some(rights) = coverage.skipped_under {
            self.positions.insert(entry([SKIPPED_UNDER, rights, 0, 0]), position(1));
        }
        for (Watermark { store, era, offset, is_backfill }, blind_ms) in &coverage.archives {
            let kind = if *is_backfill { BACKFILL } else { WATERMARK };
            self.positions.insert(entry([kind, store.get(), *era, *blind_ms]), position(*offset));
        }
    }

    /// Removes and returns the publish times of the latest values that the cursor's subscription has
    /// delivered. While a subscription runs, it stores these times separately from its cursor.
    pub fn take_value_dates(&mut self) -> ValueDates {
        let mut dates = ValueDates::default();
        self.positions.retain(|key, position| {
            match words(&key.0) {
                _ if Self::is_stream(key) => return true,
                [VALUE_DATE, key, stream, _] => _ = dates.keys.insert(key, (position.get(), stream)),
                [FORGOTTEN_DATE, ..] => dates.forgotten_ms = position.get(),
                _ => return true,
            }
            false
        });
        dates
    }

    /// Stores in the cursor, for each message key, the publish time of the latest value that a subscription
    /// has delivered. Replaces any such times that the cursor already has. If an entry does not fit in the
    /// cursor, it is omitted, and the stored `ValueDates::forgotten_ms` is raised to that entry's publish
    /// time.
    pub fn set_value_dates(&mut self, dates: &ValueDates) {
        self.take_value_dates();
        let mut forgotten_ms = dates.forgotten_ms;
        for (key, (published_ms, stream)) in &dates.keys {
            if self.positions.len() + 1 < WIDE_CURSOR_STREAMS_MAX {
                self.positions.insert(entry([VALUE_DATE, *key, *stream, 0]), position(*published_ms));
            } else {
                forgotten_ms = forgotten_ms.max(*published_ms);
            }
        }
        if forgotten_ms > 0 && self.positions.len() < WIDE_CURSOR_STREAMS_MAX {
            self.positions.insert(entry([FORGOTTEN_DATE, 0, 0, 0]), position(forgotten_ms));
        }
    }

    /// Removes and returns the message ids that the cursor's subscription has delivered, oldest first. Each
    /// is a hash of the channel and the id, with the message's publish time in ms since 1970.
    pub fn take_message_ids(&mut self) -> Vec<(u64, u64)> {
        let mut ids: Vec<_> = self.message_ids().collect();
        ids.reverse();
        self.positions.retain(|key, _| !is_message_id(key));
        ids
    }

    /// Stores message ids in the cursor, in the form of [`take_message_ids`](Self::take_message_ids) but
    /// newest first. Replaces any ids that the cursor already has. Omits the oldest if they do not fit in the
    /// cursor.
    pub fn set_message_ids(&mut self, ids: impl IntoIterator<Item = (u64, u64)>) {
        self.positions.retain(|key, _| !is_message_id(key));
        let free = WIDE_CURSOR_STREAMS_MAX.saturating_sub(self.positions.len());
        for (rank, (hash, published_ms)) in (0..).zip(ids).take(free) {
            self.positions.insert(entry([MESSAGE_ID, rank, hash, published_ms]), Sequence::ZERO);
        }
    }

    /// Returns the hash and publish time of each message id, newest first.
    pub(crate) fn message_ids(&self) -> impl Iterator<Item = (u64, u64)> {
        self.positions.keys().filter(|key| is_message_id(key)).map(|(id, _)| {
            let [_, _, hash, published_ms] = words(id);
            (hash, published_ms)
        })
    }
}

/// Returns whether a key of `Cursor::positions` holds a message id.
pub(crate) fn is_message_id(key: &(NodeId, Epoch)) -> bool {
    !Cursor::is_stream(key) && words(&key.0)[0] == MESSAGE_ID
}

fn position(number: u64) -> Sequence {
    Sequence::new(number.min(SEQUENCE_MAX)).unwrap_or_default()
}

fn entry(words: [u64; 4]) -> (NodeId, Epoch) {
    key(std::array::from_fn(|at| words[at / 8].to_be_bytes()[at % 8]))
}

fn words(id: &NodeId) -> [u64; 4] {
    std::array::from_fn(|index| u64::from_be_bytes(id.as_bytes().as_chunks().0[index]))
}

const fn key(id: [u8; 32]) -> (NodeId, Epoch) {
    (NodeId::from_bytes(id), RESERVED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::ChannelName;

    #[test]
    fn archive_coverage_round_trips_without_changing_stream_positions() {
        let stream = ((NodeId::from_bytes([1; 32]), Epoch::new(5).unwrap()), Sequence::ZERO.next());
        let mut cursor =
            Cursor { channel: ChannelName::new("c").unwrap(), since_ms: 9, positions: [stream].into() };
        let watermark = Watermark::new(NonZeroU64::MAX, 7, 8);
        let archives = vec![(watermark, 3), (Watermark { is_backfill: true, ..watermark }, 0)];
        let coverage = Coverage { archives, horizon_ms: 4, history_ms: 6, skipped_under: Some(u64::MAX) };
        cursor.set_coverage(&coverage);
        cursor.rely_on_archive();
        assert_eq!(cursor.to_string().parse::<Cursor>().unwrap().coverage(), coverage);
        assert_eq!(cursor.to_bytes()[..2], [8, 3], "releases that would repeat messages refuse it");
        cursor.set_coverage(&Coverage::default());
        assert_eq!((cursor.positions.len(), cursor.positions[&stream.0]), (2, stream.1));
    }
}
