//! Types that report how full a store is and what damage it has found.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{ChannelName, Channels, StreamRange};

/// The state of a store, for monitoring.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Health {
    /// The usage of each retention rule, in the order of the rules. Empty for a store that is only an outbox,
    /// because it has no rules. [Built-in rules](crate::Rules::with_built_in) come last, and only while they
    /// hold messages.
    pub rules: Vec<RuleUsage>,
    /// The disk bytes used by the log, the index and the file that reserves space for compaction.
    pub disk_bytes: u64,
    /// The free bytes on the store's file system; `None` on a custom disk.
    pub free_bytes: Option<u64>,
    /// Archived messages.
    pub messages: u64,
    /// Latest values, including deletions.
    pub values: u64,
    /// Messages in the outbox.
    pub outbox_messages: u64,
    /// The bytes of the messages in the outbox.
    pub outbox_bytes: u64,
    /// How many times the store has found [`Damage`] since it was created.
    pub damage_count: u64,
    /// Messages that were lost to damage, and have neither been fetched again nor expired.
    pub damaged_messages: u64,
    /// Latest values that were lost to damage, and have neither been fetched again nor replaced.
    pub damaged_values: u64,
    /// Whether damage has destroyed log records that were not in the index. The store cannot tell which
    /// messages or values those records held.
    pub has_unidentified_loss: bool,
    /// What the store keeps beyond its rules for MQTT sessions.
    #[doc(hidden)]
    pub held: crate::holds::HeldUsage,
}

/// One retention rule, and how much of its byte limit is used.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RuleUsage {
    /// The channels that the rule covers.
    pub channels: Channels,
    /// The bytes that count against the limit.
    pub bytes: u64,
    /// The limit in bytes.
    pub bytes_max: u64,
    /// The age limit, if any.
    pub age_max: Option<Duration>,
}

/// Damage in one file.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The file name of the damaged log segment, or `index` if the index was damaged. The store rebuilds a
    /// damaged index without losing data.
    pub file: String,
    /// When the damage was found, in ms since 1970.
    pub found_ms: u64,
    /// The bytes of the records that could not be read.
    pub bytes: u64,
    /// Archived messages that were lost.
    pub messages: u64,
    /// Latest values that were lost.
    pub values: u64,
    /// Messages of the outbox that were lost.
    pub outbox_messages: u64,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "damage in {}", self.file)?;
        let counts = [
            (self.bytes, "unreadable byte"),
            (self.messages, "lost message"),
            (self.values, "lost value"),
            (self.outbox_messages, "lost outbox message"),
        ];
        for (index, (count, name)) in counts.into_iter().filter(|(count, _)| *count > 0).enumerate() {
            write!(
                f,
                "{} {count} {name}{}",
                if index == 0 { ":" } else { "," },
                if count == 1 { "" } else { "s" }
            )?;
        }
        Ok(())
    }
}

/// Data that was lost to damage.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// The messages of one batch.
    Messages(StreamRange),
    /// The latest value of a key in a channel.
    Value(ChannelName, Bytes),
    /// A message in the outbox, for this channel.
    OutboxMessage(ChannelName),
}
