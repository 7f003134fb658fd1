//! Suppression of retried publishes: the message ids that a subscription has recently yielded. No I/O.
//!
//! No member decides for the mesh which copy of a message counts. Each subscription yields the first copy that
//! it reads, so the rule also holds for copies that were published on both sides of a partition.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_wire::Cursor;

use super::yielded::hash;
use crate::types::Message;

/// The time within which messages with the same [id](crate::channel::Publish::id) in one channel count as one
/// message: 10 minutes between their publish times.
pub const MESSAGE_ID_WINDOW: Duration = Duration::from_mins(10);

const WINDOW_MS: u64 = MESSAGE_ID_WINDOW.as_secs() * 1000;

/// Maximum number of ids that a subscription remembers (a guess). At this limit they take about 3 MiB, and
/// each new id evicts the oldest.
const IDS_MAX: usize = 1 << 16;

/// Maximum number of ids in a cursor (a guess). At this limit they take 18 kB.
const CURSOR_IDS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct RecentIds {
    /// For each yielded message, the hash of its channel and id, and its publish time in ms since 1970. An id
    /// that was reused outside the window occurs again.
    published: BTreeSet<(u64, u64)>,
    /// The same pairs in the order of reading.
    order: VecDeque<(u64, u64)>,
}

impl RecentIds {
    /// Moves the ids of an earlier subscription out of its cursor.
    pub(crate) fn take_from(cursor: &mut Cursor) -> Self {
        let mut recent = Self::default();
        for (id, published_ms) in cursor.take_message_ids() {
            recent.insert(id, published_ms);
        }
        recent
    }

    /// Stores the newest ids in a cursor.
    pub(crate) fn save_in(&self, cursor: &mut Cursor) {
        cursor.set_message_ids(self.order.iter().rev().take(CURSOR_IDS_MAX).copied());
    }

    /// Returns whether the subscription should yield a message, and if so remembers its id.
    pub(crate) fn admit(&mut self, message: &Message) -> bool {
        message.id().is_none_or(|id| {
            let id = hash(&[message.channel.as_str().as_bytes(), &[0], id.as_bytes()]);
            self.admit_hash(id, message.published_ms())
        })
    }

    fn admit_hash(&mut self, id: u64, published_ms: u64) -> bool {
        let window =
            (id, published_ms.saturating_sub(WINDOW_MS))..=(id, published_ms.saturating_add(WINDOW_MS));
        let is_new = self.published.range(window).next().is_none();
        if is_new {
            self.insert(id, published_ms);
        }
        is_new
    }

    fn insert(&mut self, id: u64, published_ms: u64) {
        if self.order.len() == IDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.published.remove(&oldest);
        }
        self.published.insert((id, published_ms));
        self.order.push_back((id, published_ms));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use peerchannel_wire::ChannelName;

    use super::*;

    fn cursor() -> Cursor {
        Cursor { channel: ChannelName::new("c").unwrap(), since_ms: 9, positions: BTreeMap::new() }
    }

    #[test]
    fn id_is_duplicate_within_the_window_in_both_directions() {
        let check = |published_ms, is_new| {
            let mut recent = RecentIds::default();
            assert!(recent.admit_hash(1, 1_000_000));
            assert_eq!(recent.admit_hash(1, published_ms), is_new, "{published_ms}");
        };
        check(399_999, true);
        check(400_000, false);
        check(1_600_000, false);
        check(1_600_001, true);
    }

    #[test]
    fn delayed_retry_is_duplicate_after_the_id_was_reused() {
        let mut recent = RecentIds::default();
        let admitted = [0, 660_000, 30_000].map(|published_ms| recent.admit_hash(1, published_ms));
        assert_eq!(admitted, [true, true, false]);
    }

    #[test]
    fn oldest_id_is_evicted_at_the_limit() {
        let mut recent = RecentIds::default();
        assert!((0..=IDS_MAX as u64).all(|id| recent.admit_hash(id, 5)));
        assert_eq!((recent.published.len(), recent.order.len()), (IDS_MAX, IDS_MAX));
        assert_eq!([1, 0].map(|id| recent.admit_hash(id, 5)), [false, true]);
    }

    #[test]
    fn cursor_carries_the_newest_ids() {
        let (mut recent, mut saved) = (RecentIds::default(), cursor());
        recent.save_in(&mut saved);
        assert_eq!(saved, cursor(), "no ids, no entries");

        // The ids share one publish time, as those of one batch do.
        assert!((0..2000).rev().all(|id| recent.admit_hash(id, 5)));
        recent.save_in(&mut saved);
        let bytes = saved.to_bytes();
        assert!(bytes[..2] == [8, 1] && bytes.len() < 19_000, "every release reads version 1");

        let mut saved = Cursor::from_bytes(&bytes).unwrap();
        let mut resumed = RecentIds::take_from(&mut saved);
        assert_eq!(saved, cursor());
        assert!(resumed.order.iter().eq(recent.order.iter().skip(2000 - CURSOR_IDS_MAX)));
        assert_eq!([0, 1023, 1024].map(|id| resumed.admit_hash(id, 5)), [false, false, true]);
    }
}
