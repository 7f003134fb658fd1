//! A bounded summary of the streams removed from the arrival log, used to notify readers that missed one.

use peerchannel_wire::{ChannelName, Channels};

use crate::engine::record::Summary;

/// Number of hash buckets for the channel names of removed streams, and separately for the names' first
/// levels.
const BUCKETS: u8 = 64;

/// Records the removal of a stream or placeholder whose last arrival was at `offset`.
pub(crate) fn note(summary: &mut Summary, channel: &ChannelName, offset: u64) {
    for bucket in [name_bucket(channel.as_str()), level_bucket(channel.as_str())] {
        let removed = summary.removed_offsets.entry(bucket).or_default();
        *removed = offset.max(*removed);
    }
}

/// Returns whether a stream in `channels` that grew after `offset` may have been removed.
pub(crate) fn any_after(summary: &Summary, channels: &Channels, offset: u64) -> bool {
    let bucket = match channels {
        Channels::One(channel) => Some(name_bucket(channel.as_str())),
        // The prefix may end within the first level.
        Channels::Matching(pattern) => pattern
            .as_str()
            .split('/')
            .next()
            .filter(|level| channels.prefix().starts_with(level))
            .map(level_bucket),
        Channels::All => None,
    };
    summary
        .removed_offsets
        .iter()
        .any(|(other, removed)| *removed > offset && bucket.is_none_or(|bucket| bucket == *other))
}

fn name_bucket(name: &str) -> u32 {
    u32::from(blake3::hash(name.as_bytes()).as_bytes()[0] % BUCKETS)
}

fn level_bucket(name: &str) -> u32 {
    u32::from(BUCKETS) + name_bucket(name.split('/').next().unwrap_or_default())
}
