//! Tracking of the keys that are missing from the last-value cache because their value was evicted. A key is
//! tracked until it gets a new value.

use std::collections::BTreeSet;

use bytes::Bytes;
use peerchannel_wire::{ChannelName, Channels};

/// Maximum number of evicted keys that the last-value cache remembers individually (a guess). Beyond this
/// limit, the cache remembers only the channel of each evicted key. The same limit applies to the number of
/// those channels.
const REMEMBERED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct EvictedKeys {
    keys: BTreeSet<(ChannelName, Bytes)>,
    /// The channels of the evicted keys that could not be recorded because `keys` was full. Once this set is
    /// full too, every channel is assumed to have evicted keys.
    overflowed: BTreeSet<ChannelName>,
}

impl EvictedKeys {
    pub(super) fn insert(&mut self, channel: &ChannelName, key: &[u8]) {
        if self.keys.len() < REMEMBERED_MAX {
            self.keys.insert((channel.clone(), Bytes::copy_from_slice(key)));
        } else if self.overflowed.len() < REMEMBERED_MAX {
            self.overflowed.insert(channel.clone());
        }
    }

    pub(super) fn remove(&mut self, channel: &ChannelName, key: &Bytes) {
        self.keys.remove(&(channel.clone(), key.clone()));
    }

    /// Returns whether a channel may be missing evicted values.
    pub(super) fn affects(&self, channel: &ChannelName) -> bool {
        let next = self.keys.range((channel.clone(), Bytes::new())..).next();
        next.is_some_and(|(other, _)| other == channel)
            || self.overflowed.contains(channel)
            || self.overflowed.len() == REMEMBERED_MAX
    }

    /// Returns whether any of `channels` may be missing evicted values.
    pub(super) fn affects_any(&self, channels: &Channels) -> bool {
        let mut affected = self.keys.iter().map(|(channel, _)| channel).chain(&self.overflowed);
        affected.any(|channel| channels.contains(channel)) || self.overflowed.len() == REMEMBERED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_an_evicted_key_again_clears_the_eviction() {
        let [a, b] = ["a", "b"].map(|name| ChannelName::new(name).unwrap());
        let mut evicted = EvictedKeys::default();
        evicted.insert(&b, b"key");
        assert!(evicted.affects(&b) && !evicted.affects(&a));
        evicted.remove(&b, &"key".into());
        assert!(!evicted.affects(&b));
    }
}
