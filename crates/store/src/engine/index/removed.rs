//! A bounded summary of the streams that the store has removed. The store uses the summary to warn a reader
//! that its scan may have missed a stream.
//!
//! Offsets refer to the arrival log, which records in commit order which streams got new messages.

use peerchannel_wire::{ChannelName, Channels};

use crate::engine::record::Summary;

/// Number of hash buckets into which the store sorts removed streams by channel name. A second set of 64
/// buckets answers queries by channel pattern. For that set, only the part of each name before the first `/`
/// is hashed.
const BUCKETS: u8 = 64;

/// Records that a stream, or the placeholder of a damaged batch, was removed. `offset` is its last entry in
/// the arrival log.
pub(crate) fn note(summary: &mut Summary, channel: &ChannelName, offset: u64) {
    for bucket in [name_bucket(channel.as_str()), level_bucket(channel.as_str())] {
        let removed = summary.removed_offsets.entry(bucket).or_default();
        *removed = offset.max(*removed);
    }
}

/// Returns whether a reader that is at `offset` in the arrival log may have missed a removed stream in
/// `channels`. This is the case if the stream got new messages after `offset`.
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
