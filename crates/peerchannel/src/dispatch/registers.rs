//! Filters superseded values out of a latest-value subscription, regardless of the order in which streams
//! arrive.

use std::collections::HashMap;
use std::num::NonZeroU64;

use bytes::Bytes;
use peerchannel_catchup::Baseline;
use peerchannel_mesh::IncompleteReason;
use peerchannel_store::{ValueKey, ValueStamp};
use peerchannel_wire::Sequence;

use super::yielded::{Yielded, hash};
use crate::types::{Incomplete, Lane, Message};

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
    /// A hash of the value's id and payload, if it has an id and this run of the program has yielded it.
    identity: Option<NonZeroU64>,
}

/// What a subscription does with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Screening {
    Yield,
    /// The message is a superseded value, or one that the application need not know of.
    Skip,
    /// The message is a retry of one that the subscription has yielded.
    Duplicate,
}

impl Register {
    fn admits(&self, stamp: &ValueStamp, message: &Message) -> bool {
        let is_due = match self.baseline {
            // The cursor deduplicates values that arrive in stream order.
            Some(Baseline::Read) => !message.listed,
            unread => unread.is_some(),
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

    /// Returns whether a message is the value of a key.
    pub(crate) fn is_value(message: &Message) -> bool {
        !message.key.is_empty() && message.lane == Lane::Reliable && message.sequence > Sequence::ZERO
    }

    /// Decides whether the subscription yields a [value](Self::is_value).
    ///
    /// The second result is a loss report to yield after the value. It is set only for the first value that
    /// exceeds the key limit.
    pub(crate) fn screen(&mut self, message: &Message) -> (Screening, Option<Incomplete>) {
        let had_room = !self.overflowed;
        let screening = self.admit(message);
        let report = || Incomplete::new(Some(message.channel.clone()), IncompleteReason::HistoryTruncated);
        (screening, (had_room && self.overflowed).then(report))
    }

    fn admit(&mut self, message: &Message) -> Screening {
        let stamp =
            ValueStamp::from_parts(message.from, message.epoch, message.sequence, message.published_ms());
        // A copy, because the key is a slice of its batch.
        let key = (message.channel.clone(), Bytes::copy_from_slice(&message.key));
        let known = self.keys.get(&key).copied();
        let is_set = !message.payload.is_empty();
        if known.is_some_and(|known| !known.admits(&stamp, message))
            || (message.baseline.is_none() && !self.yielded.admit(message))
        {
            return Screening::Skip;
        }
        let id = if message.baseline.is_none() { message.id() } else { None };
        let identity = id.and_then(|id| NonZeroU64::new(hash(&[id.as_bytes(), &[0], &message.payload])));
        if known.is_some() || self.keys.len() < KEYS_MAX {
            self.keys.insert(key, Register { stamp, is_set, baseline: message.baseline, identity });
        } else {
            self.overflowed = true;
        }
        // After a different value, a retry changes the key again, and the application must follow.
        if identity.is_some() && known.is_some_and(|known| known.identity == identity) {
            return Screening::Duplicate;
        }
        // An old deletion matters only to a reader that has the value.
        let may_have_value = self.is_resumed || known.map_or(self.overflowed, |known| known.is_set);
        let is_news = message.baseline.is_none() && (is_set || !message.history || may_have_value);
        if is_news { Screening::Yield } else { Screening::Skip }
    }
}
