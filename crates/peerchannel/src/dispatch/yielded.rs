//! Remembers the timestamp of the newest value that a subscription has yielded for each key.
//!
//! The cursor carries these timestamps to the program's next run. That run may reach only archives that lack
//! the values, and would otherwise yield older ones.

use std::collections::BTreeSet;

use peerchannel_mesh::CLOCKS_DIFFER_MS;
use peerchannel_wire::{ChannelName, ValueDates};

use crate::types::Message;

/// Maximum number of keys whose timestamps are remembered. At this limit they take 36 kB in a cursor.
const KEYS_MAX: usize = 512;

/// A reserved key hash that serves as a flag in the map of timestamps.
///
/// The flag means that the map is complete: it has recorded every value that the subscription yielded, in
/// this run of the program and in all earlier ones.
const COMPLETE: u64 = 0;

#[derive(Debug)]
pub(crate) struct Yielded {
    dates: ValueDates,
    /// The keys of `dates` as `(timestamp, key)`, oldest first.
    order: BTreeSet<(u64, u64)>,
}

impl Default for Yielded {
    fn default() -> Self {
        let mut dates = ValueDates::default();
        dates.keys.insert(COMPLETE, (1, 0));
        Self { dates, order: BTreeSet::new() }
    }
}

impl Yielded {
    /// Restores the timestamps from a cursor, except those in the future.
    ///
    /// If the mesh loses a value with a future timestamp, writers no longer know that they must exceed that
    /// timestamp. Restoring it would make the subscription discard their writes as older.
    pub(crate) fn new(mut dates: ValueDates, now_ms: u64) -> Self {
        let count = dates.keys.len();
        dates.keys.retain(|_, (published_ms, _)| *published_ms <= now_ms.saturating_add(CLOCKS_DIFFER_MS));
        if dates.keys.len() < count {
            dates.keys.remove(&COMPLETE);
        }
        let keys = dates.keys.range(COMPLETE + 1..);
        Self { order: keys.map(|(key, (published_ms, _))| (*published_ms, *key)).collect(), dates }
    }

    /// Records the timestamp of a value, and returns whether the subscription may yield the value.
    ///
    /// Returns `false` if the subscription has yielded a newer value of the key from another stream. Within
    /// one stream, the cursor's position determines the order instead.
    pub(super) fn admit(&mut self, message: &Message) -> bool {
        let key = key_hash(&message.channel, &message.key);
        let published_ms = message.published_ms();
        let stream = hash(&[message.from.as_bytes(), &message.epoch.get().to_be_bytes()]);
        if let Some((known_ms, known_stream)) = self.dates.keys.get(&key) {
            if *known_ms > published_ms && *known_stream != stream {
                return false;
            }
            self.order.remove(&(*known_ms, key));
        }
        self.dates.keys.insert(key, (published_ms, stream));
        self.order.insert((published_ms, key));
        if self.order.len() > KEYS_MAX
            && let Some((oldest_ms, oldest)) = self.order.pop_first()
        {
            self.dates.keys.remove(&oldest);
            self.dates.forgotten_ms = self.dates.forgotten_ms.max(oldest_ms);
        }
        true
    }

    /// Returns whether the subscription may have yielded a value of `key` that is newer than `published_ms`,
    /// and has since evicted that value's timestamp.
    pub(crate) fn may_supersede(&self, channel: &ChannelName, key: &[u8], published_ms: u64) -> bool {
        published_ms < self.dates.forgotten_ms && !self.dates.keys.contains_key(&key_hash(channel, key))
    }

    /// Returns `true` if it is certain that the subscription has yielded no value of `key` that was published
    /// at or after `published_ms`.
    pub(crate) fn lacks(&self, channel: &ChannelName, key: &[u8], published_ms: u64) -> bool {
        match self.dates.keys.get(&key_hash(channel, key)) {
            Some((known_ms, _)) => *known_ms < published_ms,
            None => self.dates.keys.contains_key(&COMPLETE) && self.dates.forgotten_ms < published_ms,
        }
    }

    pub(crate) const fn dates(&self) -> &ValueDates {
        &self.dates
    }
}

fn key_hash(channel: &ChannelName, key: &[u8]) -> u64 {
    hash(&[channel.as_str().as_bytes(), &[0], key])
}

pub(super) fn hash(parts: &[&[u8]]) -> u64 {
    u64::from_be_bytes(blake3::hash(&parts.concat()).as_bytes().as_chunks().0[0])
}
