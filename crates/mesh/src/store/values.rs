//! The last-value cache, which holds the latest value of each key of a channel.
//!
//! The cache is separate from the retained batches of each stream. A value that rarely changes therefore
//! stays available after the messages around it are evicted (docs/protocol.md section 4.13).
//!
//! The cache is bounded in bytes, and evicts the least recently updated values. An empty value deletes its
//! key. It is stored like any other value, as a tombstone that supersedes older values on other nodes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{Batch, ChannelName, Channels, Epoch, NodeId, Sequence, StreamId, StreamRange};

use super::Retained;
use super::evicted::EvictedKeys;
use crate::context::lower_bound;

/// Memory overhead of a value: three map entries and reference counts.
const VALUE_OVERHEAD: usize = 384;

/// Maximum number of keyed values that this node lists in reply to a history request (a guess). The most
/// recently updated values are chosen.
///
/// A higher limit would gain little. A history of 8 MiB can hold only slightly more values than this, even if
/// all have the minimum size.
const LISTED_MAX: usize = 8192;

/// Maximum number of keys for which the cache holds only a publish time and no value. At the limit, these
/// entries take a few MiB.
const UNSTORED_MAX: usize = 16_384;

/// The latest message with a given key.
#[derive(Debug)]
struct Value {
    stream: StreamId,
    sequence: Sequence,
    /// The batch that carries the value. Its other messages are reduced to their hashes, which are needed to
    /// verify the batch's signature.
    retained: Retained,
    turn: u64,
    /// The store's age when it took the value's batch, or `None` if it took only the value.
    age: Option<u64>,
}

impl Value {
    fn cost(&self, key: &Bytes) -> usize {
        self.retained.batch.memory_bytes() + key.len() + VALUE_OVERHEAD
    }

    /// Returns whether the given message supersedes this value. Within one stream, the higher sequence number
    /// wins. Across streams, values are ordered by publish time, origin and epoch, as in the message store.
    fn is_before(&self, stream: &StreamId, sequence: Sequence, batch: &Batch) -> bool {
        if self.stream == *stream {
            return self.sequence < sequence;
        }
        (self.published_ms(), self.stream.origin, self.stream.epoch)
            < (batch.published_ms(), stream.origin, stream.epoch)
    }

    fn published_ms(&self) -> u64 {
        self.retained.batch.published_ms()
    }
}

/// The last-value cache of one mesh.
#[derive(Debug)]
pub(crate) struct Values {
    limit: usize,
    bytes: usize,
    next: u64,
    // Boxed, because most channels have one value, and a map allocates room for eleven.
    channels: BTreeMap<ChannelName, BTreeMap<Bytes, Box<Value>>>,
    // Invariant: indexes every value by its update order.
    turns: BTreeMap<u64, (ChannelName, Bytes)>,
    // Invariant: indexes every value by its message id.
    messages: BTreeMap<(StreamId, Sequence), Bytes>,
    evicted: EvictedKeys,
    /// The publish times of values that other members have but this node does not store.
    unstored: BTreeMap<(ChannelName, Bytes), u64>,
    /// The turn of the first value that [`release`](Self::release) has not examined.
    examined_before: u64,
    /// The latest publish time of a released value.
    released_ms: Option<u64>,
}

impl Values {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            bytes: 0,
            next: 0,
            channels: BTreeMap::new(),
            turns: BTreeMap::new(),
            messages: BTreeMap::new(),
            evicted: EvictedKeys::default(),
            unstored: BTreeMap::new(),
            examined_before: 0,
            released_ms: None,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Stores the messages of a batch that are the latest values of their keys.
    pub(super) fn keep(&mut self, stream: &StreamId, retained: &Retained, age: Option<u64>) {
        let batch = &retained.batch;
        for (sequence, key) in batch.keys() {
            let old = self.channels.get(&stream.channel).and_then(|values| values.get(key));
            if old.is_some_and(|old| !old.is_before(stream, sequence, batch)) {
                continue;
            }
            let alone =
                if batch.count() == 1 { Some(batch.clone()) } else { batch.alone(sequence).map(Arc::new) };
            // The message's body may have been withheld.
            let has_body = |batch: &Arc<Batch>| batch.payload_of(sequence).is_some();
            let Some(batch) = alone.filter(has_body) else { continue };
            if batch.memory_bytes() + key.len() + VALUE_OVERHEAD > self.limit {
                // The value would evict all others and still not fit. It still supersedes the older value.
                self.remove(&stream.channel, key);
                self.evicted.insert(&stream.channel, key);
                self.note_publish_time(&stream.channel, key, batch.published_ms());
                continue;
            }
            let retained = Retained { batch, ..*retained };
            let value = Value { stream: stream.clone(), sequence, retained, turn: self.next, age };
            self.next += 1;
            // The key is a slice of the original frame, which it must not keep alive.
            self.insert(Bytes::copy_from_slice(key), value);
        }
        while self.bytes > self.limit {
            let Some((_, (channel, key))) = self.turns.pop_first() else { return };
            let value = self.channels.get(&channel).and_then(|values| values.get(&key));
            let deleted = value
                .and_then(|value| value.retained.batch.payload_of(value.sequence))
                .is_some_and(Bytes::is_empty);
            if !deleted {
                self.evicted.insert(&channel, &key);
            }
            self.remove(&channel, &key);
        }
    }

    /// Removes the oldest values whose channel and publish time `is_expendable` accepts, until `limit` bytes are left or
    /// the next value is not older than the age `synced_before`. They do not count as evicted, because an archive has them.
    pub(super) fn release(
        &mut self,
        limit: usize,
        synced_before: u64,
        is_expendable: impl Fn(&ChannelName, u64) -> bool,
    ) {
        while self.bytes > limit
            && let Some((turn, (channel, key))) = self.turns.range(self.examined_before..).next()
            && let Some(value) = self.value_of(channel, key)
            && value.age < Some(synced_before)
        {
            let published_ms = value.published_ms();
            self.examined_before = turn + 1;
            if is_expendable(channel, published_ms) {
                self.released_ms = self.released_ms.max(Some(published_ms));
                self.remove(&channel.clone(), &key.clone());
            }
        }
    }

    pub(super) const fn has_released(&self) -> bool {
        self.released_ms.is_some()
    }

    /// Returns the publish time to assign to a new value of `key`. The result is `wall_ms`, or a later time
    /// if that is needed to supersede the key's latest known value. This makes it a hybrid logical clock per
    /// key (Kulkarni et al., 2014).
    pub(super) fn stamp(&self, stream: &StreamId, key: &[u8], wall_ms: u64) -> u64 {
        let after_known = self.value_of(&stream.channel, key).map(|known| {
            // The sequence number breaks a tie with the publisher's own value, so a fast writer does not
            // outrun its clock.
            let wins_tie = known.stream.origin == stream.origin && known.stream.epoch <= stream.epoch;
            known.published_ms().saturating_add(u64::from(!wins_tie))
        });
        let unstored =
            (!self.unstored.is_empty()).then(|| (stream.channel.clone(), Bytes::copy_from_slice(key)));
        let after_unkept = unstored.and_then(|key| self.unstored.get(&key)).map(|ms| ms.saturating_add(1));
        // This exceeds `wall_ms` only if the clock has been set back.
        let after_released = self.released_ms.map(|ms| ms.saturating_add(1));
        wall_ms.max(after_known.max(after_unkept).max(after_released).unwrap_or_default())
    }

    /// Returns the publish time of the previous value of `key`, if the publisher of `stream` wrote that
    /// value. The caller uses it as a lower bound on the publish time of the publisher's next value.
    ///
    /// Returns `None` if the previous value is from an earlier epoch and its time is not after `wall_ms`. The
    /// next value may have been written before that value, and then carries its own, older timestamp. Raising
    /// that timestamp would make the older write supersede the newer one.
    pub(super) fn own_stamp(&self, stream: &StreamId, key: &[u8], wall_ms: u64) -> Option<u64> {
        let known =
            self.value_of(&stream.channel, key).filter(|known| known.stream.origin == stream.origin)?;
        Some(known.published_ms()).filter(|ms| known.stream.epoch == stream.epoch || *ms > wall_ms)
    }

    /// Records the publish time of a value of `key`, even if the cache does not hold that value. New values
    /// of the key get a later publish time.
    pub(super) fn note_publish_time(&mut self, channel: &ChannelName, key: &[u8], published_ms: u64) {
        if self.value_of(channel, key).is_some_and(|known| known.published_ms() >= published_ms) {
            return;
        }
        if self.unstored.len() >= UNSTORED_MAX {
            self.unstored.pop_first();
        }
        let known_ms = self.unstored.entry((channel.clone(), Bytes::copy_from_slice(key))).or_default();
        *known_ms = published_ms.max(*known_ms);
    }

    fn value_of(&self, channel: &ChannelName, key: &[u8]) -> Option<&Value> {
        self.channels.get(channel)?.get(key).map(Box::as_ref)
    }

    /// Returns whether the channel may have values that [`list`](Self::list) omits.
    pub(super) fn is_truncated(&self, channel: &ChannelName) -> bool {
        self.evicted.affects(channel)
            || self.channels.get(channel).is_some_and(|values| values.len() > LISTED_MAX)
    }

    pub(super) fn has_evicted(&self, channels: &Channels) -> bool {
        self.evicted.affects_any(channels)
    }

    /// Iterates over keys and values in (channel, key) order, from the channel `start`.
    pub(super) fn iter_from(
        &self,
        start: Bound<&ChannelName>,
    ) -> impl Iterator<Item = (&Bytes, &StreamId, &Retained)> + use<'_> {
        let channels = self.channels.range::<ChannelName, _>((start, Bound::Unbounded));
        channels.flat_map(|(_, values)| values).map(|(key, value)| (key, &value.stream, &value.retained))
    }

    /// Returns the value of a key.
    pub(super) fn of_key(&self, channel: &ChannelName, key: &[u8]) -> Option<(&StreamId, &Retained)> {
        self.value_of(channel, key).map(|value| (&value.stream, &value.retained))
    }

    fn insert(&mut self, key: Bytes, value: Value) {
        let channel = value.stream.channel.clone();
        self.remove(&channel, &key);
        self.evicted.remove(&channel, &key);
        self.bytes += value.cost(&key);
        self.turns.insert(value.turn, (channel.clone(), key.clone()));
        self.messages.insert((value.stream.clone(), value.sequence), key.clone());
        self.channels.entry(channel).or_default().insert(key, Box::new(value));
    }

    fn remove(&mut self, channel: &ChannelName, key: &Bytes) {
        let Some(values) = self.channels.get_mut(channel) else { return };
        let Some(value) = values.remove(key) else { return };
        if values.is_empty() {
            self.channels.remove(channel);
        }
        self.bytes -= value.cost(key);
        self.turns.remove(&value.turn);
        self.messages.remove(&(value.stream, value.sequence));
    }

    /// Returns the message ids of a channel's values, as single-message ranges.
    pub(super) fn list(&self, channel: &ChannelName) -> Vec<StreamRange> {
        let mut values: Vec<&Value> =
            self.channels.get(channel).into_iter().flat_map(BTreeMap::values).map(Box::as_ref).collect();
        if values.len() > LISTED_MAX {
            values.sort_unstable_by_key(|value| std::cmp::Reverse(value.turn));
        }
        let range = |value: &Value| StreamRange::new(value.stream.clone(), value.sequence, value.sequence);
        values.into_iter().take(LISTED_MAX).filter_map(range).collect()
    }

    /// Returns the highest epoch in which an origin set one of the values.
    pub(super) fn highest_epoch(&self, origin: NodeId) -> Option<Epoch> {
        let streams =
            self.messages.range((lower_bound(origin)?, Sequence::ZERO)..).map(|((stream, _), _)| stream);
        streams.take_while(|stream| stream.origin == origin).last().map(|stream| stream.epoch)
    }

    /// Returns a message if it is the latest value of its key.
    pub(super) fn get(&self, stream: &StreamId, sequence: Sequence) -> Option<&Retained> {
        let key = self.messages.get(&(stream.clone(), sequence))?;
        Some(&self.channels.get(&stream.channel)?.get(key)?.retained)
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{Route, UnsignedBatch};

    use super::*;

    fn stream(origin: u8) -> StreamId {
        StreamId {
            origin: NodeId::from_bytes([origin; 32]),
            epoch: Epoch::new(1).unwrap(),
            channel: ChannelName::new("c").unwrap(),
        }
    }

    fn seq(n: u64) -> Sequence {
        Sequence::new(n).unwrap()
    }

    /// Builds a batch from (key, body) pairs.
    fn batch(first: u64, published_ms: u64, messages: &[(&str, &str)]) -> Retained {
        let bodies = messages.iter().map(|(_, body)| Bytes::copy_from_slice(body.as_bytes())).collect();
        let keys = (0..).zip(messages).filter(|(_, (key, _))| !key.is_empty());
        let keys = keys.map(|(index, (key, _))| (index, Bytes::copy_from_slice(key.as_bytes()))).collect();
        let unsigned = UnsignedBatch::new(seq(first), published_ms, bodies).unwrap().with_keys(keys);
        Retained { batch: Arc::new(unsigned.sign(None)), hops: 1, route: Route::AllLinks }
    }

    fn kept(values: &Values) -> Vec<(u8, u64)> {
        let ranges = values.list(&ChannelName::new("c").unwrap());
        ranges.iter().map(|range| (range.stream().origin.as_bytes()[0], range.first().get())).collect()
    }

    #[test]
    fn cache_holds_the_newest_value_of_each_key() {
        let mut values = Values::new(1 << 20);
        values.keep(
            &stream(1),
            &batch(1, 10, &[("a", "old"), ("", "no key"), ("b", "x"), ("a", "new")]),
            None,
        );
        assert_eq!(kept(&values), [(1, 4), (1, 3)]);
        let alone = values.get(&stream(1), seq(4)).unwrap();
        assert_eq!(alone.batch.payload_of(seq(4)), Some(&"new".into()));
        assert!(alone.batch.payload_of(seq(3)).is_none() && values.get(&stream(1), seq(1)).is_none());
        values.keep(&stream(2), &batch(1, 9, &[("a", "earlier")]), None);
        assert_eq!(kept(&values), [(1, 4), (1, 3)]);
        values.keep(&stream(2), &batch(2, 11, &[("a", "")]), None);
        values.keep(&stream(1), &batch(5, 10, &[("b", "the same time")]), None);
        assert_eq!(kept(&values), [(2, 2), (1, 5)]);
    }

    #[test]
    fn oversized_value_evicts_only_its_own_key() {
        let mut values = Values::new(10_000);
        values.keep(&stream(1), &batch(1, 1, &[("a", "x"), ("b", "x")]), None);
        values.keep(&stream(1), &batch(3, 2, &[("a", &"x".repeat(9_700))]), None);
        assert_eq!(kept(&values), [(1, 2)]);
    }

    #[test]
    fn least_recently_updated_value_is_evicted() {
        let mut values = Values::new(10_000);
        for n in 1..=100 {
            values.keep(&stream(1), &batch(n, n, &[(&format!("key {n}"), "x")]), None);
            values.keep(&stream(2), &batch(n, n, &[("busy", "x")]), None);
            assert!(values.bytes() <= 10_000);
        }
        let kept = kept(&values);
        assert!(kept.contains(&(2, 100)) && kept.contains(&(1, 100)) && !kept.contains(&(1, 1)));
        assert_eq!((values.turns.len(), values.messages.len()), (kept.len(), kept.len()));
        for (channel, key) in values.turns.clone().into_values() {
            values.remove(&channel, &key);
        }
        assert_eq!(values.bytes(), 0);
    }

    #[test]
    fn latest_value_is_independent_of_arrival_order() {
        let restarted = StreamId { epoch: Epoch::new(2).unwrap(), ..stream(1) };
        let writes = [(stream(1), 7, 50), (stream(2), 1, 30), (restarted, 1, 10)];
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut values = Values::new(1 << 20);
            for (stream, sequence, published_ms) in order.map(|index| &writes[index]) {
                values.keep(stream, &batch(*sequence, *published_ms, &[("a", "x")]), None);
            }
            assert_eq!(kept(&values), [(1, 7)], "{order:?}");
        }
    }

    #[test]
    fn restarted_publisher_overwrites_its_value_despite_a_slow_clock() {
        let (later, mut values) =
            (StreamId { epoch: Epoch::new(2).unwrap(), ..stream(1) }, Values::new(1 << 20));
        values.keep(&stream(1), &batch(7, 50, &[("a", "old")]), None);
        assert_eq!([10, 60].map(|wall_ms| values.own_stamp(&later, b"a", wall_ms)), [Some(50), None]);
        values.keep(&later, &batch(1, values.stamp(&later, b"a", 10), &[("a", "new")]), None);
        assert_eq!(kept(&values), [(1, 1)]);
    }

    #[test]
    fn new_value_gets_a_later_stamp_than_a_value_that_was_seen_but_not_stored() {
        let mut values = Values::new(1 << 20);
        values.note_publish_time(&stream(1).channel, b"a", 50);
        assert_eq!([b"a", b"b"].map(|key| values.stamp(&stream(1), key, 10)), [51, 10]);
    }

    #[test]
    fn value_does_not_keep_its_original_batch_alive() {
        let mut values = Values::new(1 << 20);
        let original = batch(1, 1, &[("a", "x"), ("", "unrelated")]);
        values.keep(&stream(1), &original, None);
        assert!(original.batch.key(seq(1)).unwrap().is_unique());
    }
}
