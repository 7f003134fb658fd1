//! Which channels a store keeps, and how much of them.

use std::time::Duration;

use peerchannel_wire::{ChannelName, ChannelPattern, Channels};

/// Latest values may take this part of a rule's bytes, beside its messages.
const VALUES_SHARE: u64 = 8;

/// Latest values may always take this many bytes, so that a rule can keep values and no history.
const VALUE_BYTES_MIN: u64 = 8 << 20;

/// Bytes for the positions of streams that have expired entirely: some 100,000 of them.
const EXPIRED_BYTES: u64 = 32 << 20;

/// On disk, those positions take at most this share of all limits, beyond room for some 3,000 of them.
const EXPIRED_SHARE: u64 = 50;
const EXPIRED_BYTES_MIN: u64 = 2 << 20;

/// Frames and index entries may exceed the limits by this much, so that a tiny limit still holds messages.
const OVERHEAD_BYTES: u64 = 512 << 10;

/// How much is kept of all channels of one rule together. The oldest batches go first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub(crate) bytes: u64,
    pub(crate) age: Option<Duration>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes: 10 << 30, age: None }
    }
}

impl Limits {
    /// The most bytes of messages, with their framing and index. Latest values may take an eighth more, and at least 8 MiB.
    /// Default: 10 GiB.
    #[must_use]
    pub const fn bytes(mut self, bytes: u64) -> Self {
        self.bytes = bytes;
        self
    }

    /// How long a message is kept after an archive first stored it. Latest values do not age.
    /// Default: no limit.
    #[must_use]
    pub const fn age(mut self, age: Duration) -> Self {
        self.age = Some(age);
        self
    }

    pub(crate) fn age_ms(self) -> Option<u64> {
        self.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
    }
}

/// The channels that a store keeps. The first rule that matches a channel applies.
///
/// The default keeps none, which suits an outbox. Messages that an earlier run stored, and that no rule
/// matches, stay.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rules(pub(crate) Vec<(Channels, Limits)>);

/// Entries that share a byte budget and expire in one order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pool {
    /// Streams of which only the position is left.
    Expired,
    /// By the index of their rule, if one matches.
    Messages(Option<usize>),
    Values(Option<usize>),
}

/// The limits of a pool.
#[derive(Debug)]
pub(crate) struct Budget {
    pub(crate) pool: Pool,
    pub(crate) nominal_bytes: u64,
    pub(crate) disk_bytes: u64,
    pub(crate) age_ms: Option<u64>,
}

impl Rules {
    /// Also keeps the channels that match a pattern. Default: none.
    #[must_use]
    pub fn keep(mut self, pattern: ChannelPattern, limits: Limits) -> Self {
        self.0.push((Channels::Matching(pattern), limits));
        self
    }

    /// Also keeps every other channel. Default: none.
    #[must_use]
    pub fn keep_all(mut self, limits: Limits) -> Self {
        self.0.push((Channels::All, limits));
        self
    }

    /// Whether a channel is kept.
    #[must_use]
    pub fn keeps(&self, channel: &ChannelName) -> bool {
        self.index_of(channel).is_some()
    }

    /// The channels of each rule.
    pub fn channels(&self) -> impl Iterator<Item = &Channels> {
        self.0.iter().map(|(channels, _)| channels)
    }

    /// Whether no channel is kept.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn index_of(&self, channel: &ChannelName) -> Option<usize> {
        self.0.iter().position(|(channels, _)| channels.contains(channel))
    }

    /// Every pool that has limits. Without rules there is none, and what an earlier run stored stays.
    pub(crate) fn budgets(&self) -> impl Iterator<Item = Budget> {
        let of_rule = |(index, (_, limits)): (usize, &(Channels, Limits))| {
            let budget = |pool, nominal_bytes: u64, age_ms| Budget {
                pool,
                nominal_bytes,
                disk_bytes: nominal_bytes.saturating_add(self.overhead_bytes()),
                age_ms,
            };
            [
                budget(Pool::Messages(Some(index)), limits.bytes, limits.age_ms()),
                budget(Pool::Values(Some(index)), VALUE_BYTES_MIN.max(limits.bytes / VALUES_SHARE), None),
            ]
        };
        let total = self.0.iter().map(|(_, limits)| limits.bytes).fold(0, u64::saturating_add);
        let disk_bytes = total / EXPIRED_SHARE + EXPIRED_BYTES_MIN;
        let expired = Budget { pool: Pool::Expired, nominal_bytes: EXPIRED_BYTES, disk_bytes, age_ms: None };
        self.0.iter().enumerate().flat_map(of_rule).chain((!self.is_empty()).then_some(expired))
    }

    /// What a pool may take on disk beyond its limit.
    pub(crate) fn overhead_bytes(&self) -> u64 {
        OVERHEAD_BYTES / self.0.len().max(1) as u64
    }

    /// Changes when a channel may fall under another rule.
    pub(crate) fn fingerprint(&self) -> Vec<u8> {
        let mut hasher = blake3::Hasher::new();
        for channels in self.channels() {
            if let Channels::Matching(pattern) = channels {
                hasher.update(pattern.as_str().as_bytes());
            }
            hasher.update(&[0]);
        }
        hasher.finalize().as_bytes().to_vec()
    }
}

impl Pool {
    /// Its number on disk.
    pub(crate) const fn number(self) -> u64 {
        match self {
            Self::Expired => 0,
            Self::Messages(None) => 1,
            Self::Values(None) => 2,
            Self::Messages(Some(rule)) => 3 + 2 * rule as u64,
            Self::Values(Some(rule)) => 4 + 2 * rule as u64,
        }
    }

    /// Whether a numbered pool has batches.
    pub(crate) const fn holds_messages(number: u64) -> bool {
        number % 2 == 1
    }
}
