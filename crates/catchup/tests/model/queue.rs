//! A subscription's live queue behind its gate, reduced to what catch-up relies on.

use std::collections::{BTreeMap, VecDeque};

use peerchannel_catchup::{Checkpoint, Cut, Standing};
use peerchannel_mesh::Reader;
use peerchannel_wire::{LoggedBatch, Sequence, StreamId};

/// What the application reads.
pub(crate) enum Entry {
    Start(Box<Reader>),
    Message { logged: LoggedBatch, sequence: Sequence, is_history: bool },
    Value { logged: LoggedBatch, sequence: Sequence },
    Gap { stream: StreamId, first: Sequence, last: Sequence },
    Report,
    Checkpoint(Checkpoint),
    EndOfHistory,
}

#[derive(Default)]
pub(crate) struct LiveQueue {
    entries: VecDeque<Entry>,
    /// The last sequence that the gate has let through in each stream.
    passed: Cut,
    /// Where the history ends in each stream that it includes.
    history_ends: Cut,
    parked: BTreeMap<StreamId, Parked>,
    is_due: bool,
}

#[derive(Default)]
struct Parked {
    through: Sequence,
    held: Vec<LoggedBatch>,
    /// Whether it is unknown how far the subscription has read the stream.
    is_unplaced: bool,
}

impl LiveQueue {
    /// Takes a batch from live delivery. Its stream is parked if earlier messages may be unread.
    pub(crate) fn admit(&mut self, logged: LoggedBatch) {
        let stream = logged.stream.clone();
        let before = logged.batch.first().previous();
        let known = self.passed.get(&stream).or(self.history_ends.get(&stream)).copied();
        let awaits_predecessor = logged
            .batch
            .follows()
            .is_some_and(|predecessor| self.passed.get(&predecessor.stream) < Some(&predecessor.contiguous));
        if !self.parked.contains_key(&stream) {
            match known {
                None | Some(Sequence::ZERO) if awaits_predecessor => {
                    self.park(&stream, Sequence::ZERO, logged.batch.first());
                }
                None if before > Sequence::ZERO => {
                    self.parked.insert(
                        stream.clone(),
                        Parked { through: before, held: Vec::new(), is_unplaced: true },
                    );
                    self.is_due = true;
                }
                Some(known) if before > known && self.passed.contains_key(&stream) => {
                    self.park(&stream, known, before);
                }
                Some(known) if before > known => {
                    self.parked.insert(
                        stream.clone(),
                        Parked { through: before, held: Vec::new(), is_unplaced: true },
                    );
                    self.is_due = true;
                }
                _ => {}
            }
        }
        let Some(parked) = self.parked.get_mut(&stream) else { return self.pass_batch(&logged) };
        if parked.held.last().map_or(parked.through, |held| held.batch.last()) < before {
            parked.held.clear();
            parked.through = before;
        }
        parked.held.push(logged);
    }

    /// Appends an entry, unless the gate has already let it through.
    pub(crate) fn pass(&mut self, mut entry: Entry) {
        let (stream, last) = match &entry {
            Entry::Message { logged, sequence, .. } => (logged.stream.clone(), *sequence),
            Entry::Gap { stream, last, .. } => (stream.clone(), *last),
            _ => return self.entries.push_back(entry),
        };
        let passed = self.passed.entry(stream).or_default();
        if last > *passed {
            if let Entry::Gap { first, .. } = &mut entry {
                *first = passed.next().max(*first);
            }
            *passed = last;
            self.entries.push_back(entry);
        }
    }

    fn pass_batch(&mut self, logged: &LoggedBatch) {
        for (sequence, _) in logged.batch.messages() {
            self.pass(Entry::Message { logged: logged.clone(), sequence, is_history: false });
        }
    }

    pub(crate) fn park(&mut self, stream: &StreamId, read: Sequence, through: Sequence) -> bool {
        let passed = self.passed.entry(stream.clone()).or_default();
        if *passed > read {
            return false;
        }
        *passed = read;
        let parked = self.parked.entry(stream.clone()).or_default();
        parked.through = parked.through.max(through);
        self.is_due = true;
        true
    }

    pub(crate) fn release(&mut self, read: &dyn Fn(&StreamId) -> Option<Sequence>) {
        let filled: Vec<_> =
            self.parked.extract_if(.., |stream, parked| read(stream) >= Some(parked.through)).collect();
        for (stream, parked) in filled {
            if parked.is_unplaced {
                self.take_over(stream.clone(), read(&stream).unwrap_or_default());
            }
            for logged in &parked.held {
                self.pass_batch(logged);
            }
        }
    }

    pub(crate) fn take_over(&mut self, stream: StreamId, position: Sequence) {
        let passed = self.passed.entry(stream).or_default();
        *passed = position.max(*passed);
    }

    pub(crate) fn standing(&self) -> Standing {
        let mut standing = Standing::default();
        standing.read = self.passed.clone();
        for (stream, parked) in &self.parked {
            standing.holes.insert(stream.clone(), parked.through);
            if parked.is_unplaced {
                standing.unplaced.insert(stream.clone(), parked.through);
            }
        }
        standing
    }

    pub(crate) fn end_history_at(&mut self, cut: Cut) {
        self.history_ends = cut;
    }

    /// Returns whether a stream was parked since the last call.
    pub(crate) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    pub(crate) fn has_holes(&self) -> bool {
        !self.parked.is_empty()
    }

    pub(crate) fn pop(&mut self) -> Option<Entry> {
        self.entries.pop_front()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}
