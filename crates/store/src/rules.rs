//! Retention rules: which channels a store retains, and their size and age limits.

use std::time::Duration;

use peerchannel_wire::{ChannelName, ChannelPattern, Channels};

/// Divisor that sets the byte budget for latest values. The budget is a retention rule's byte limit divided
/// by this number. It is in addition to the rule's budget for messages.
const VALUES_SHARE: u64 = 8;

/// Minimum byte budget for latest values, so that a rule can retain values without history.
const VALUE_BYTES_MIN: u64 = 8 << 20;

/// Byte budget for remembering the positions of streams whose messages have all expired. It holds about
/// 100,000 streams.
const EXPIRED_BYTES: u64 = 32 << 20;

/// Divisor for the disk budget in which the store remembers the positions of fully expired streams. The
/// budget is the sum of all byte limits divided by this number, plus space for about 3,000 streams.
const EXPIRED_SHARE: u64 = 50;
const EXPIRED_BYTES_MIN: u64 = 2 << 20;

/// Bytes by which the log's frames and the index entries may exceed the retention limits. This allowance lets
/// even a tiny limit hold some messages.
const OVERHEAD_BYTES: u64 = 512 << 10;

/// The pattern and limits for the progress of consumer groups. Only its latest values matter. They get 64 MiB,
/// which holds a thousand groups, or a few with 100,000 waiting jobs each (a guess).
const GROUP_PROGRESS: (&str, Limits) =
    ("$groups/#", Limits { bytes: 512 << 20, age: Some(Duration::from_mins(10)) });

/// The pattern and limits for the sessions of MQTT listeners. Only their latest values matter. They get 128 MiB,
/// which holds 100,000 sessions (a guess).
const MQTT_RECORDS: (&str, Limits) =
    ("$mqtt/#", Limits { bytes: 1 << 30, age: Some(Duration::from_mins(10)) });

/// The pattern and limits for the dead letters of consumer groups (a guess).
const DEAD_LETTERS: (&str, Limits) = ("$dead/#", Limits { bytes: 256 << 20, age: None });

/// Retention limits, shared by all channels of one rule. The oldest batches are evicted first.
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
    /// Sets the maximum bytes of stored messages, including their framing and index entries. Default: 10 GiB.
    ///
    /// Latest values have a separate, additional budget. It is one eighth of this limit, and at least 8 MiB.
    /// MQTT's retained messages, and the messages that its sessions wait for, have budgets of their own.
    #[must_use]
    pub const fn bytes(mut self, bytes: u64) -> Self {
        self.bytes = bytes;
        self
    }

    /// Sets how long a message is retained after an archive first stored it. Latest values do not expire by
    /// age. Default: no limit.
    #[must_use]
    pub const fn age(mut self, age: Duration) -> Self {
        self.age = Some(age);
        self
    }

    /// Returns the maximum bytes of stored messages.
    #[must_use]
    pub const fn bytes_max(self) -> u64 {
        self.bytes
    }

    /// Returns how long a message is retained, or `None` without a limit.
    #[must_use]
    pub const fn age_max(self) -> Option<Duration> {
        self.age
    }

    pub(crate) fn age_ms(self) -> Option<u64> {
        self.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Retention rules, which determine the channels that a store retains. The first rule that matches a channel
/// applies.
///
/// The default has no rules and retains no channel, which suits a store that is only an outbox. Previously
/// stored messages that match no rule are not deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    pub(crate) list: Vec<(Channels, Limits)>,
    /// The key whose values have a budget of their own, and its bytes.
    reserved: (&'static [u8], u64),
}

impl Default for Rules {
    fn default() -> Self {
        // Released programs rely on this reservation: without it, their stores would evict values when opened.
        Self { list: Vec::new(), reserved: (b"retained", 1 << 30) }
    }
}

/// An eviction pool: a group of entries that share a byte budget and are evicted oldest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pool {
    /// Fully expired streams, of which only the position is retained.
    Expired,
    /// The messages that match the rule with this index. `None` stands for the messages that match no rule.
    Messages(Option<usize>),
    Values(Option<usize>),
    /// The values with the [reserved key](Rules::reserve) that match any rule. Their deletions are ordinary values.
    Reserved,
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
    /// Adds a rule that retains the channels matching a pattern. Default: none.
    #[must_use]
    pub fn keep(mut self, pattern: ChannelPattern, limits: Limits) -> Self {
        self.list.push((Channels::Matching(pattern), limits));
        self
    }

    /// Adds a rule that retains all remaining channels. Default: none.
    #[must_use]
    pub fn keep_all(mut self, limits: Limits) -> Self {
        self.list.push((Channels::All, limits));
        self
    }

    /// Adds the rules that every archive has for consumer groups and MQTT listeners, unless a rule for their
    /// patterns exists: `$groups/#` up to 512 MiB and `$mqtt/#` up to 1 GiB, both for 10 minutes, and `$dead/#` up
    /// to 256 MiB. A rule for all channels keeps the dead letters, but must not fill up with outdated values.
    /// Default: no such rules.
    #[must_use]
    pub fn with_built_in(mut self) -> Self {
        let [progress, sessions, dead_letters] = built_in();
        let covering =
            |rules: &Self, wanted: &Channels| rules.list.iter().position(|(kept, _)| kept.covers(wanted));
        for values in [progress, sessions] {
            match covering(&self, &values.0) {
                Some(index) if self.list[index].0 == Channels::All => self.list.insert(index, values),
                Some(_) => {}
                None => self.list.push(values),
            }
        }
        if covering(&self, &dead_letters.0).is_none() {
            self.list.push(dead_letters);
        }
        self
    }

    /// Gives the latest values with one key a budget of their own, which all rules share. Their deletions count as
    /// ordinary values. Default: `retained`, with 1 GiB.
    #[must_use]
    pub const fn reserve(mut self, key: &'static [u8], bytes: u64) -> Self {
        self.reserved = (key, bytes);
        self
    }

    pub(crate) fn is_reserved(&self, key: &[u8]) -> bool {
        self.reserved.0 == key
    }

    /// Returns whether a rule matches the channel.
    #[must_use]
    pub fn keeps(&self, channel: &ChannelName) -> bool {
        self.index_of(channel).is_some()
    }

    /// Returns the channels of each rule.
    pub fn channels(&self) -> impl Iterator<Item = &Channels> {
        self.list.iter().map(|(channels, _)| channels)
    }

    /// Iterates over the limits of each rule, in the order of [`channels`](Self::channels).
    pub fn limits(&self) -> impl Iterator<Item = Limits> {
        self.list.iter().map(|(_, limits)| *limits)
    }

    /// Returns whether there are no rules.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn index_of(&self, channel: &ChannelName) -> Option<usize> {
        self.list.iter().position(|(channels, _)| channels.contains(channel))
    }

    /// Returns the limits of every eviction pool that has any. A store without rules has no limits, so it
    /// evicts nothing.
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
        let total = self.list.iter().map(|(_, limits)| limits.bytes).fold(0, u64::saturating_add);
        let disk_bytes = total / EXPIRED_SHARE + EXPIRED_BYTES_MIN;
        let expired = Budget { pool: Pool::Expired, nominal_bytes: EXPIRED_BYTES, disk_bytes, age_ms: None };
        let (_, bytes) = self.reserved;
        let reserved = Budget { pool: Pool::Reserved, nominal_bytes: bytes, disk_bytes: bytes, age_ms: None };
        let shared = (!self.is_empty()).then_some([expired, reserved]);
        self.list.iter().enumerate().flat_map(of_rule).chain(shared.into_iter().flatten())
    }

    /// Returns the bytes that a pool may use on disk beyond its limit.
    pub(crate) fn overhead_bytes(&self) -> u64 {
        OVERHEAD_BYTES / self.list.len().max(1) as u64
    }

    /// Returns a hash of the rules' patterns and key, which changes whenever an entry may belong to a different pool.
    pub(crate) fn fingerprint(&self) -> Vec<u8> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.reserved.0);
        for channels in self.channels() {
            if let Channels::Matching(pattern) = channels {
                hasher.update(pattern.as_str().as_bytes());
            }
            hasher.update(&[0]);
        }
        hasher.finalize().as_bytes().to_vec()
    }
}

/// Returns the rules of [`Rules::with_built_in`].
pub(crate) fn built_in() -> [(Channels, Limits); 3] {
    [GROUP_PROGRESS, MQTT_RECORDS, DEAD_LETTERS].map(|(pattern, limits)| {
        (Channels::Matching(ChannelPattern::new(pattern).expect("a valid pattern")), limits)
    })
}

impl Pool {
    /// Returns the number that identifies the pool on disk.
    pub(crate) const fn number(self) -> u64 {
        match self {
            Self::Expired => 0,
            Self::Messages(None) => 1,
            Self::Values(None) => 2,
            Self::Messages(Some(rule)) => 3 + 2 * rule as u64,
            Self::Values(Some(rule)) => 4 + 2 * rule as u64,
            Self::Reserved => 1 << 32,
        }
    }

    /// Returns whether the pool with this number holds batches.
    pub(crate) const fn holds_messages(number: u64) -> bool {
        number % 2 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the byte limit that applies to each of three channels: orders, progress and dead letters.
    fn limits(rules: Rules) -> [Option<u64>; 3] {
        let rules = rules.with_built_in();
        let limit = |name| Some(rules.list[rules.index_of(&ChannelName::new(name).unwrap())?].1.bytes);
        ["orders", "$groups/1", "$dead/billing"].map(limit)
    }

    #[test]
    fn built_in_rules_yield_to_explicit_ones_except_for_progress_under_keep_all() {
        let keep =
            |pattern: &str| Rules::default().keep(pattern.parse().unwrap(), Limits::default().bytes(1));
        let (progress, dead_letters) = (Some(GROUP_PROGRESS.1.bytes), Some(DEAD_LETTERS.1.bytes));
        assert_eq!(limits(keep("#")), [Some(1), progress, dead_letters]);
        assert_eq!(limits(keep("$groups/#")), [None, Some(1), dead_letters]);
        assert_eq!(limits(keep("$dead/#")), [None, progress, Some(1)]);
        assert_eq!(
            limits(Rules::default().keep_all(Limits::default().bytes(1))),
            [Some(1), progress, Some(1)]
        );
    }
}
