//! Filters superseded values out of a latest-value subscription, regardless of the order in which streams
//! arrive.

use std::collections::HashMap;

use bytes::Bytes;
use peerchannel_mesh::IncompleteReason;
use peerchannel_store::{ValueKey, ValueStamp};
use peerchannel_wire::Sequence;

use super::yielded::Yielded;
use crate::types::{Baseline, Incoming, Incomplete, Lane, Message};

/// Maximum number of keys to track. At this limit they take about 200 MiB. An archive with default limits
/// stores about as many small values.
const KEYS_MAX: usize = 1 << 20;

/// A last-writer-wins register for each key that a subscription has seen.
#[derive(Debug, Default)]
pub(crate) struct Registers {
    keys: HashMap<ValueKey, Register>,
    /// Whether a key was left untracked because of `KEYS_MAX`.
    overflowed: bool,
    /// Whether the subscription resumes from a cursor. If so, the application already has values from earlier
    /// runs of the program.
    is_resumed: bool,
    yielded: Yielded,
}

#[derive(Debug, Clone, Copy)]
struct Register {
    stamp: ValueStamp,
    is_set: bool,
    /// Whether an earlier run of the program has already read this value. `None` once this run has yielded
    /// the value.
    baseline: Option<Baseline>,
}

impl Register {
    fn admits(&self, stamp: &ValueStamp, message: &Message) -> bool {
        let is_due = match self.baseline {
            Some(Baseline::Unread) => true,
            // The cursor deduplicates values that arrive in stream order.
            Some(Baseline::Read) => !message.listed,
            None => false,
        };
        stamp.supersedes(&self.stamp) || (is_due && *stamp == self.stamp)
    }
}

impl Registers {
    pub(crate) fn new(earlier_runs: Option<Yielded>) -> Self {
        Self {
            is_resumed: earlier_runs.is_some(),
            yielded: earlier_runs.unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(crate) const fn yielded(&self) -> &Yielded {
        &self.yielded
    }

    /// Returns whether the subscription should yield an item, which is `false` for a superseded value.
    ///
    /// The second result is a loss report to yield after the item. It is set only for the first item that
    /// exceeds the key limit.
    pub(crate) fn screen(&mut self, item: &Incoming) -> (bool, Option<Incoming>) {
        let Incoming::Message(message) = item else { return (true, None) };
        let (had_room, is_news) = (!self.overflowed, self.admit(message));
        let report = || Incomplete::new(Some(message.channel.clone()), IncompleteReason::HistoryTruncated);
        (is_news, (had_room && self.overflowed).then(report).map(Incoming::Incomplete))
    }

    fn admit(&mut self, message: &Message) -> bool {
        if message.key.is_empty() || message.lane != Lane::Reliable || message.sequence == Sequence::ZERO {
            return true;
        }
        let stamp =
            ValueStamp::from_parts(message.from, message.epoch, message.sequence, message.published_ms());
        // A copy, because the key is a slice of its batch.
        let key = (message.channel.clone(), Bytes::copy_from_slice(&message.key));
        let (known, is_set) = (self.keys.get(&key).copied(), !message.payload.is_empty());
        if known.is_some_and(|known| !known.admits(&stamp, message))
            || (message.baseline.is_none() && !self.yielded.admit(message))
        {
            return false;
        }
        if known.is_some() || self.keys.len() < KEYS_MAX {
            self.keys.insert(key, Register { stamp, is_set, baseline: message.baseline });
        } else {
            self.overflowed = true;
        }
        // An old deletion matters only to a reader that has the value.
        let may_have_value = self.is_resumed || known.map_or(self.overflowed, |known| known.is_set);
        message.baseline.is_none() && (is_set || !message.history || may_have_value)
    }
}
