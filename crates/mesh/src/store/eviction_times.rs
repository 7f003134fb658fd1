//! The publish time of each channel's newest evicted message, by which a reader can tell whether a history is complete.

use std::collections::BTreeMap;

use peerchannel_wire::{ChannelName, Channels};

/// Maximum number of channels that are remembered individually (a guess).
const CHANNELS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct EvictionTimes {
    by_channel: BTreeMap<ChannelName, u64>,
    /// The time for all channels that have found no room in `by_channel`.
    others_ms: Option<u64>,
}

impl EvictionTimes {
    pub(super) fn note(&mut self, channel: &ChannelName, published_ms: u64) {
        if let Some(newest_ms) = self.by_channel.get_mut(channel) {
            *newest_ms = published_ms.max(*newest_ms);
        } else if self.by_channel.len() < CHANNELS_MAX {
            self.by_channel.insert(channel.clone(), published_ms);
        } else {
            self.others_ms = self.others_ms.max(Some(published_ms));
        }
    }

    /// Returns a time that is not before that of any evicted message in `channels`.
    pub(super) fn newest(&self, channels: &Channels) -> Option<u64> {
        if let Channels::One(channel) = channels {
            return self.by_channel.get(channel).copied().or(self.others_ms);
        }
        let matching = self.by_channel.iter().filter(|(channel, _)| channels.contains(channel));
        matching.map(|(_, ms)| *ms).max().max(self.others_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_beyond_the_limit_share_one_time() {
        let name = |number: usize| ChannelName::new(&number.to_string()).unwrap();
        let mut times = EvictionTimes::default();
        (0..CHANNELS_MAX).for_each(|number| times.note(&name(number), 10));
        assert_eq!(times.newest(&Channels::One(name(CHANNELS_MAX))), None);

        times.note(&name(CHANNELS_MAX), 20);
        assert_eq!(times.newest(&Channels::One(name(0))), Some(10));
        assert_eq!(times.newest(&Channels::One(name(CHANNELS_MAX))), Some(20));
        assert_eq!(times.newest(&Channels::All), Some(20));
    }
}
