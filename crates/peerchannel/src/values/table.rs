//! The table of keys whose writes may still need a check for conflicting values, and of the channels in which
//! such a check is due. No I/O.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use peerchannel_mesh::Config;
use peerchannel_store::ValueKey;
use peerchannel_wire::ChannelName;

use super::slot::{Slot, Write};

/// Memory budget in bytes for *pinned* writes. A pinned write is kept until it has been checked for
/// conflicting values, even if no caller waits for it.
///
/// Each pinned write costs its payload size plus `PINNED_OVERHEAD`. A write that exceeds the budget is
/// checked only if the application awaits its confirmation.
const PINNED_BYTES_MAX: usize = 32 << 20;
const PINNED_OVERHEAD: usize = 512;

/// The budget of a standalone node that has never had a neighbor. It may never get one, and so never check a write.
const PINNED_ALONE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Table {
    /// The write state of each key. A key's state stays alive while the key is in `pinned` or the application
    /// holds a handle to one of its writes.
    slots: BTreeMap<ValueKey, Weak<Slot>>,
    prune_at: usize,
    /// The writes made before the node had fetched the latest timestamps of their channel, each with its
    /// memory cost in bytes. They are kept until they have been checked for conflicting values.
    pinned: BTreeMap<ValueKey, (Arc<Slot>, usize)>,
    pinned_bytes: usize,
    pinned_bytes_max: usize,
    /// The channels whose writes are due to be checked for conflicting values, each with the number of
    /// archives that must answer.
    due: BTreeMap<ChannelName, usize>,
    last_taken: Option<ChannelName>,
}

impl Table {
    pub(super) fn new(config: &Config) -> Self {
        let pinned_bytes_max = if config.standalone { PINNED_ALONE_BYTES_MAX } else { PINNED_BYTES_MAX };
        Self { pinned_bytes_max, ..Self::default() }
    }

    pub(super) const fn note_online(&mut self) {
        self.pinned_bytes_max = PINNED_BYTES_MAX;
    }

    pub(super) fn slot(&mut self, key: &ValueKey) -> Arc<Slot> {
        if let Some(slot) = self.slots.get(key).and_then(Weak::upgrade) {
            return slot;
        }
        if self.slots.len() >= self.prune_at {
            self.slots.retain(|_, slot| slot.strong_count() > 0);
            self.prune_at = 2 * self.slots.len() + 64;
        }
        let slot = Arc::default();
        self.slots.insert(key.clone(), Arc::downgrade(&slot));
        slot
    }

    pub(super) fn slots_of(&self, channel: &ChannelName) -> Vec<(ValueKey, Arc<Slot>)> {
        let slots =
            self.slots.range((channel.clone(), Bytes::new())..).take_while(|(key, _)| key.0 == *channel);
        slots.filter_map(|(key, slot)| Some((key.clone(), slot.upgrade()?))).collect()
    }

    /// Keeps a key's write state alive until the write has been checked for conflicting values, unless that
    /// would exceed the budget.
    pub(super) fn pin(&mut self, key: ValueKey, slot: Arc<Slot>, payload_bytes: usize) {
        self.unpin(&key);
        let cost = payload_bytes + PINNED_OVERHEAD;
        if self.pinned_bytes + cost <= self.pinned_bytes_max {
            self.pinned_bytes += cost;
            self.pinned.insert(key, (slot, cost));
        }
    }

    pub(super) fn unpin(&mut self, key: &ValueKey) {
        self.pinned_bytes -= self.pinned.remove(key).map_or(0, |(_, cost)| cost);
    }

    pub(super) fn pinned(&self) -> Vec<(ValueKey, Arc<Slot>)> {
        self.pinned.iter().map(|(key, (slot, _))| (key.clone(), slot.clone())).collect()
    }

    pub(super) fn has_pinned(&self) -> bool {
        !self.pinned.is_empty()
    }

    /// Schedules a check for conflicting values for each write in `pinned` that a custodian has acknowledged.
    pub(super) fn demand_pinned(&mut self) {
        for ((channel, _), (slot, _)) in &self.pinned {
            if !self.due.contains_key(channel) && slot.lock().latest.as_ref().is_some_and(Write::is_committed)
            {
                self.due.insert(channel.clone(), 0);
            }
        }
    }

    pub(super) fn demand(&mut self, channel: &ChannelName, archives: usize) {
        let due = self.due.entry(channel.clone()).or_default();
        *due = archives.max(*due);
    }

    /// Iterates over the channels whose writes are due to be checked, in round-robin order. Each has the number of
    /// archives that must answer.
    pub(super) fn due(&self) -> impl Iterator<Item = (&ChannelName, usize)> {
        let after = self.last_taken.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let in_turn = self.due.range::<ChannelName, _>((after, Bound::Unbounded)).chain(&self.due);
        in_turn.take(self.due.len()).map(|(channel, archives)| (channel, *archives))
    }

    /// Notes that a check of some [due](Self::due) channels begins. The turn passes only the first of them, because
    /// those between the others may have been left out.
    pub(super) fn take(&mut self, channels: &[ChannelName]) {
        for channel in channels {
            self.due.remove(channel);
        }
        self.last_taken = channels.first().cloned();
    }
}
