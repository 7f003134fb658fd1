//! The cursors from which the messages of this listener's sessions can be read again.
//!
//! The listener takes a checkpoint of its subscription about once a second. The one before the newest is the
//! *floor*, which serves every session that has acknowledged all earlier messages. A session that lags *pins* an
//! older checkpoint. Sessions share these records, because a cursor can be a hundred times as large as a session.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::context::Context;
use crate::hash::hash;
use crate::record::{CheckpointRecord, Key, Run};

/// Number of recent checkpoints that a lagging session can move to.
const RECENT_MAX: usize = 16;

/// Bytes of pinned cursors above which sessions share older pins. Pins are latest values, which have 40 MiB.
const PINNED_BYTES_MAX: usize = 8 << 20;

/// The number of a checkpoint of this listener, from 1. Those of other listeners have slot 0.
pub(crate) type Slot = u64;

#[derive(Debug)]
pub(crate) struct Checkpoint {
    slot: Slot,
    taken_ms: u64,
    /// The hash of the record.
    id: u64,
    record: CheckpointRecord,
}

impl Checkpoint {
    fn new(slot: Slot, taken_ms: u64, record: CheckpointRecord) -> Arc<Self> {
        let id = hash(&[&record.wall_ms.to_be_bytes(), &record.cursor]);
        Arc::new(Self { slot, taken_ms, id, record })
    }

    pub(super) const fn slot(&self) -> Slot {
        self.slot
    }

    pub(super) const fn taken_ms(&self) -> u64 {
        self.taken_ms
    }

    pub(crate) const fn record(&self) -> &CheckpointRecord {
        &self.record
    }
}

#[derive(Debug)]
pub(super) struct Checkpoints {
    run: Run,
    // Invariant: has at least two checkpoints, in the order of their slots.
    recent: VecDeque<Arc<Checkpoint>>,
    /// The pins by their indices.
    pins: Vec<Option<Arc<Checkpoint>>>,
    /// The index of each pin by its id.
    indices: BTreeMap<u64, u32>,
    pinned_bytes: usize,
}

impl Checkpoints {
    pub(super) fn new(run: Run, first: CheckpointRecord) -> Self {
        let first = Checkpoint::new(1, 0, first);
        Self {
            run,
            recent: [first.clone(), first].into(),
            pins: Vec::new(),
            indices: BTreeMap::new(),
            pinned_bytes: 0,
        }
    }

    /// Adds a checkpoint, which raises the floor. Each session must then advance.
    pub(super) fn push(&mut self, record: CheckpointRecord, now_ms: u64) {
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        // A pin is freed one checkpoint after its last use, by when the sessions' records have changed.
        for pin in &mut self.pins {
            if let Some(unused) = pin.take_if(|pin| Arc::strong_count(pin) == 1) {
                self.indices.remove(&unused.id);
                self.pinned_bytes -= unused.record.cursor.len();
            }
        }
        self.recent.push_back(Checkpoint::new(self.slot() + 1, now_ms, record));
    }

    /// Returns the slot for a message that is routed now.
    pub(super) fn slot(&self) -> Slot {
        self.recent[self.recent.len() - 1].slot
    }

    pub(super) fn floor(&self) -> &Arc<Checkpoint> {
        &self.recent[self.recent.len() - 2]
    }

    /// Returns a pin from before the messages of `slot`. `current` is the session's pin so far.
    pub(super) fn pin(
        &mut self,
        cx: &mut Context,
        slot: Slot,
        current: Option<&Arc<Checkpoint>>,
    ) -> Arc<Checkpoint> {
        let is_early = |checkpoint: &&Arc<Checkpoint>| (1..=slot).contains(&checkpoint.slot);
        let mut best = self.recent.iter().rfind(is_early);
        if self.pinned_bytes > PINNED_BYTES_MAX {
            best = current
                .or_else(|| self.pins.iter().flatten().filter(is_early).max_by_key(|pin| pin.slot))
                .or(best);
        }
        // A session without a pin was at the previous floor, which is recent.
        let best = best.or(current).unwrap_or(&self.recent[0]).clone();
        self.insert(cx, best)
    }

    /// Pins a checkpoint of another listener, which may delete its own record of it.
    pub(super) fn adopt(&mut self, cx: &mut Context, record: CheckpointRecord) -> Arc<Checkpoint> {
        self.insert(cx, Checkpoint::new(0, 0, record))
    }

    fn insert(&mut self, cx: &mut Context, checkpoint: Arc<Checkpoint>) -> Arc<Checkpoint> {
        if let Some(pin) = self.index_of(&checkpoint).and_then(|index| self.pinned(index)) {
            return pin.clone();
        }
        let index = self.pins.iter().position(Option::is_none).unwrap_or(self.pins.len());
        self.pins.resize(self.pins.len().max(index + 1), None);
        self.pinned_bytes += checkpoint.record.cursor.len();
        self.pins[index] = Some(checkpoint.clone());
        // There are no more pins than sessions and recent checkpoints.
        let index = index as u32;
        self.indices.insert(checkpoint.id, index);
        cx.save(Key::Pin(self.run, index));
        checkpoint
    }

    pub(super) fn save_pins(&self, cx: &mut Context) {
        for index in self.indices.values() {
            cx.save(Key::Pin(self.run, *index));
        }
    }

    pub(super) fn index_of(&self, pin: &Checkpoint) -> Option<u32> {
        self.indices.get(&pin.id).copied()
    }

    pub(super) fn pinned(&self, index: u32) -> Option<&Arc<Checkpoint>> {
        self.pins.get(index as usize)?.as_ref()
    }
}
