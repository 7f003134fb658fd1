//! A bounded record of the streams that have left the arrival log, so that a reader who missed one is told.

use peerchannel_wire::{ChannelName, Channels};

use crate::engine::record::Summary;

/// Removed streams are remembered by so many hashes of their channel, and as many of its first level.
const BUCKETS: u8 = 64;

/// A stream or a stand-in was removed that last grew at an offset.
pub(crate) fn note(summary: &mut Summary, channel: &ChannelName, offset: u64) {
    for bucket in [name_bucket(channel.as_str()), level_bucket(channel.as_str())] {
        let removed = summary.removed_offsets.entry(bucket).or_default();
        *removed = offset.max(*removed);
    }
}

/// Whether streams of some channels may have been removed that grew after an offset.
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
