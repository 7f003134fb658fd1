//! The event queue: a hierarchical timing wheel of events, with one alarm per node.
//!
//! There are two wheels of 4096 slots: a fine one with 131 µs per slot, which covers half a second, and a
//! coarse one with half a second per slot, which covers 37 minutes. Later events wait in an ordered map. A
//! slot is sorted only when it becomes current, so an event costs a push and its share of a small sort, which
//! is several times faster than one global heap. Events added to the current slot go into a small heap.
//!
//! The order is total and independent of the wheel's geometry: (time, node, kind, insertion sequence), with
//! events before the alarm. The same pushes therefore give the same run.
//!
//! An alarm is a node's next deadline. It is linked into an intrusive list of its slot, so moving it takes
//! constant time and leaves no stale entry in a slot. Only an alarm already moved into the current slot's
//! heap can be stale, which its time reveals.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap};

/// Log2 of a fine slot's width in nanoseconds: 131 µs. At 10^4 nodes with traffic, a slot has a few dozen
/// events.
const FINE_BITS: u32 = 17;

/// Log2 of the number of slots per wheel.
const SLOT_BITS: u32 = 12;

const SLOTS: usize = 1 << SLOT_BITS;

/// Log2 of a coarse slot's width in nanoseconds: 537 ms.
const COARSE_BITS: u32 = FINE_BITS + SLOT_BITS;

/// Maximum capacity, in events, that a slot of the fine timing wheel keeps allocated after it has been
/// emptied. Over all slots, the retained capacity totals 3 MB.
const SLOT_KEPT: usize = 16;

/// The null link in alarm lists.
const NO_NODE: u32 = u32::MAX;

/// An event at a node.
#[derive(Debug, Clone, Copy)]
struct Entry<T> {
    at: u64,
    node: u32,
    kind: Kind,
    sequence: u64,
    item: Option<T>,
}

impl<T> Entry<T> {
    /// Returns the sort key that defines the order of the run.
    fn key(&self) -> (u64, u32, Kind, u64) {
        (self.at, self.node, self.kind, self.sequence)
    }
}

impl<T> PartialEq for Entry<T> {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl<T> Eq for Entry<T> {}

impl<T> PartialOrd for Entry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Entry<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Event,
    Alarm,
}

/// The next due event or alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Next<T> {
    /// The due time, in ns.
    pub(crate) at: u64,
    /// Index of the node.
    pub(crate) node: u32,
    /// The event, or `None` for the node's alarm.
    pub(crate) item: Option<T>,
}

/// A node's alarm, with its position in a slot's linked list.
#[derive(Debug, Clone, Copy)]
struct Alarm {
    at: u64,
    place: Place,
    before: u32,
    after: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Not set.
    Unset,
    /// In the list of a fine slot.
    Fine(u16),
    /// In the list of a coarse slot.
    Coarse(u16),
    /// The alarm is due beyond the range of the coarse wheel, and is stored in the overflow map.
    Far,
    /// The alarm is due in the current slot of the fine wheel, and is stored in that slot's heap.
    Present,
}

/// One timing wheel. Each of its slots holds events and the head of a linked list of alarms.
#[derive(Debug)]
struct Ring<T> {
    events: Vec<Vec<Entry<T>>>,
    heads: Vec<u32>,
    // One bit per slot that may be non-empty.
    used: [u64; SLOTS / 64],
}

impl<T> Ring<T> {
    fn new() -> Self {
        Self {
            events: (0..SLOTS).map(|_| Vec::new()).collect(),
            heads: vec![NO_NODE; SLOTS],
            used: [0; SLOTS / 64],
        }
    }

    fn mark(&mut self, slot: usize) {
        self.used[slot / 64] |= 1 << (slot % 64);
    }

    /// Returns the first used slot at or after `from`, without wrapping around.
    fn first_used(&self, from: usize) -> Option<usize> {
        let mut word = from / 64;
        let mut bits = self.used.get(word)? & (u64::MAX << (from % 64));
        loop {
            if bits != 0 {
                return Some(word * 64 + bits.trailing_zeros() as usize);
            }
            word += 1;
            bits = *self.used.get(word)?;
        }
    }
}

/// The queue of all pending events and alarms.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    /// Absolute number of the current fine slot. Invariant: every entry due in or before this slot is in
    /// `present`.
    now: u64,
    present: BinaryHeap<Reverse<Entry<T>>>,
    fine: Ring<T>,
    coarse: Ring<T>,
    far: BTreeMap<u64, Vec<Entry<T>>>,
    far_alarms: BTreeMap<u64, u32>,
    alarms: Vec<Alarm>,
    sequence: u64,
    /// Number of pending events.
    length: usize,
}

const fn fine_slot(at: u64) -> u64 {
    at >> FINE_BITS
}

const fn index(slot: u64) -> usize {
    (slot & (SLOTS as u64 - 1)) as usize
}

impl<T: Copy> Queue<T> {
    pub(crate) fn new() -> Self {
        Self {
            now: 0,
            present: BinaryHeap::new(),
            fine: Ring::new(),
            coarse: Ring::new(),
            far: BTreeMap::new(),
            far_alarms: BTreeMap::new(),
            alarms: Vec::new(),
            sequence: 0,
            length: 0,
        }
    }

    /// Returns the number of pending events, excluding alarms.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// Adds an event. An event in the past is due immediately.
    pub(crate) fn push(&mut self, at: u64, node: u32, item: T) {
        self.sequence += 1;
        self.length += 1;
        self.place(Entry { at, node, kind: Kind::Event, sequence: self.sequence, item: Some(item) });
    }

    fn place(&mut self, entry: Entry<T>) {
        match self.where_to(entry.at) {
            Place::Present | Place::Unset => self.present.push(Reverse(entry)),
            Place::Fine(slot) => {
                self.fine.events[usize::from(slot)].push(entry);
                self.fine.mark(usize::from(slot));
            }
            Place::Coarse(slot) => {
                self.coarse.events[usize::from(slot)].push(entry);
                self.coarse.mark(usize::from(slot));
            }
            Place::Far => self.far.entry(entry.at >> COARSE_BITS).or_default().push(entry),
        }
    }

    /// Returns the wheel and slot for an entry due at `at`.
    fn where_to(&self, at: u64) -> Place {
        let slot = fine_slot(at);
        let (turn, present_turn) = (slot >> SLOT_BITS, self.now >> SLOT_BITS);
        if slot <= self.now {
            Place::Present
        } else if turn == present_turn {
            Place::Fine(index(slot) as u16)
        } else if turn - present_turn < SLOTS as u64 {
            Place::Coarse(index(turn) as u16)
        } else {
            Place::Far
        }
    }

    /// Sets, moves or clears a node's alarm.
    pub(crate) fn set_alarm(&mut self, node: u32, at: Option<u64>) {
        let slot = node as usize;
        if slot >= self.alarms.len() {
            let unset = Alarm { at: 0, place: Place::Unset, before: NO_NODE, after: NO_NODE };
            self.alarms.resize(slot + 1, unset);
        }
        let set = self.alarms[slot].place != Place::Unset;
        match at {
            Some(at) if set && self.alarms[slot].at == at => {}
            Some(at) => {
                self.unlink(node);
                self.link(node, at);
            }
            None => self.unlink(node),
        }
    }

    fn link(&mut self, node: u32, at: u64) {
        let place = self.where_to(at);
        let mut alarm = Alarm { at, place, before: NO_NODE, after: NO_NODE };
        match place {
            Place::Present | Place::Unset => {
                alarm.place = Place::Present;
                self.present.push(Reverse(Entry { at, node, kind: Kind::Alarm, sequence: 0, item: None }));
            }
            Place::Fine(slot) => {
                alarm.after = self.fine.heads[usize::from(slot)];
                self.fine.heads[usize::from(slot)] = node;
                self.fine.mark(usize::from(slot));
            }
            Place::Coarse(slot) => {
                alarm.after = self.coarse.heads[usize::from(slot)];
                self.coarse.heads[usize::from(slot)] = node;
                self.coarse.mark(usize::from(slot));
            }
            Place::Far => {
                let turn = at >> COARSE_BITS;
                alarm.after = self.far_alarms.insert(turn, node).unwrap_or(NO_NODE);
            }
        }
        if let Some(after) = self.alarms.get_mut(alarm.after as usize) {
            after.before = node;
        }
        self.alarms[node as usize] = alarm;
    }

    fn unlink(&mut self, node: u32) {
        let Alarm { at, place, before, after } = self.alarms[node as usize];
        self.alarms[node as usize] = Alarm { at: 0, place: Place::Unset, before: NO_NODE, after: NO_NODE };
        if let Some(after) = self.alarms.get_mut(after as usize) {
            after.before = before;
        }
        if let Some(before) = self.alarms.get_mut(before as usize) {
            before.after = after;
            return;
        }
        match place {
            Place::Fine(slot) => self.fine.heads[usize::from(slot)] = after,
            Place::Coarse(slot) => self.coarse.heads[usize::from(slot)] = after,
            Place::Far if after == NO_NODE => {
                self.far_alarms.remove(&(at >> COARSE_BITS));
            }
            Place::Far => {
                self.far_alarms.insert(at >> COARSE_BITS, after);
            }
            // A heap entry is detected as stale when it is popped.
            Place::Present | Place::Unset => {}
        }
    }

    /// Removes and returns the next event or alarm, unless it is due after `end`.
    pub(crate) fn pop(&mut self, end: u64) -> Option<Next<T>> {
        loop {
            while let Some(Reverse(entry)) = self.present.peek() {
                if entry.at > end {
                    return None;
                }
                let Reverse(entry) = self.present.pop()?;
                let next = Next { at: entry.at, node: entry.node, item: entry.item };
                if entry.kind == Kind::Event {
                    self.length -= 1;
                    return Some(next);
                }
                let alarm = &mut self.alarms[entry.node as usize];
                if alarm.place == Place::Present && alarm.at == entry.at {
                    alarm.place = Place::Unset;
                    return Some(next);
                }
            }
            if !self.advance(end) {
                return None;
            }
        }
    }

    /// Advances to the next non-empty slot. Returns `false` if there is none up to `end`.
    fn advance(&mut self, end: u64) -> bool {
        loop {
            let from = index(self.now) + 1;
            if let Some(slot) = self.fine.first_used(from) {
                let turn = self.now >> SLOT_BITS;
                let next = (turn << SLOT_BITS) + slot as u64;
                if next > fine_slot(end) {
                    return false;
                }
                self.now = next;
                self.draw(slot);
                if !self.present.is_empty() {
                    return true;
                }
                continue;
            }
            // The fine wheel is exhausted: skip to the next non-empty revolution.
            let Some(turn) = self.next_turn() else { return false };
            if turn > end >> COARSE_BITS {
                return false;
            }
            self.now = turn << SLOT_BITS;
            self.spread(turn);
            if !self.present.is_empty() {
                return true;
            }
        }
    }

    /// Returns the next non-empty revolution of the fine wheel.
    fn next_turn(&self) -> Option<u64> {
        let turn = self.now >> SLOT_BITS;
        let at = index(turn);
        let ahead = self.coarse.first_used(at + 1).map(|slot| slot - at);
        let round = || self.coarse.first_used(0).filter(|slot| *slot < at).map(|slot| slot + SLOTS - at);
        let coarse = ahead.or_else(round).map(|steps| turn + steps as u64);
        let far = self.far.first_key_value().map(|(turn, _)| *turn);
        let far_alarm = self.far_alarms.first_key_value().map(|(turn, _)| *turn);
        coarse.into_iter().chain(far).chain(far_alarm).min()
    }

    /// Moves a fine slot's entries into the current heap.
    fn draw(&mut self, slot: usize) {
        self.fine.used[slot / 64] &= !(1 << (slot % 64));
        let mut events = std::mem::take(&mut self.fine.events[slot]);
        self.present.extend(events.drain(..).map(Reverse));
        // Reuse the slot's allocation, unless a burst made it large.
        if events.capacity() <= SLOT_KEPT {
            self.fine.events[slot] = events;
        }
        let mut node = std::mem::replace(&mut self.fine.heads[slot], NO_NODE);
        while let Some(alarm) = self.alarms.get_mut(node as usize) {
            let (at, after) = (alarm.at, alarm.after);
            *alarm = Alarm { at, place: Place::Present, before: NO_NODE, after: NO_NODE };
            self.present.push(Reverse(Entry { at, node, kind: Kind::Alarm, sequence: 0, item: None }));
            node = after;
        }
    }

    /// Moves the entries that are due in revolution number `turn` of the fine wheel into that wheel. They
    /// come from the coarse wheel and the overflow map.
    fn spread(&mut self, turn: u64) {
        let slot = index(turn);
        self.coarse.used[slot / 64] &= !(1 << (slot % 64));
        let events = std::mem::take(&mut self.coarse.events[slot]);
        let far = self.far.remove(&turn).unwrap_or_default();
        for entry in events.into_iter().chain(far) {
            self.place(entry);
        }
        let coarse = std::mem::replace(&mut self.coarse.heads[slot], NO_NODE);
        let far = self.far_alarms.remove(&turn).unwrap_or(NO_NODE);
        for mut node in [coarse, far] {
            while let Some(alarm) = self.alarms.get(node as usize) {
                let (at, after) = (alarm.at, alarm.after);
                self.link(node, at);
                node = after;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// The reference model for the queue, which keeps all entries in one ordered set.
    #[derive(Default)]
    struct Plain {
        events: BTreeSet<(u64, u32, Kind, u64, u64)>,
        alarms: BTreeMap<u32, u64>,
        sequence: u64,
        now: u64,
    }

    impl Plain {
        fn push(&mut self, at: u64, node: u32, item: u64) {
            self.sequence += 1;
            self.events.insert((at, node, Kind::Event, self.sequence, item));
        }

        fn set_alarm(&mut self, node: u32, at: Option<u64>) {
            match at {
                Some(at) => self.alarms.insert(node, at),
                None => self.alarms.remove(&node),
            };
        }

        fn pop(&mut self, end: u64) -> Option<Next<u64>> {
            let event = self.events.first().copied();
            let alarm = self.alarms.iter().map(|(node, at)| (*at, *node, Kind::Alarm, 0, 0)).min();
            let next = event.into_iter().chain(alarm).min()?;
            if next.0 > end {
                return None;
            }
            self.now = self.now.max(next.0);
            if next.2 == Kind::Alarm {
                self.alarms.remove(&next.1);
                return Some(Next { at: next.0, node: next.1, item: None });
            }
            self.events.pop_first();
            Some(Next { at: next.0, node: next.1, item: Some(next.4) })
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        Push { after: u64, node: u32 },
        Alarm { node: u32, after: Option<u64> },
        Pop { end: u64 },
    }

    /// Generates delays that fall into the current slot, the fine wheel, the coarse wheel, or beyond.
    fn after() -> impl Strategy<Value = u64> {
        prop_oneof![
            0u64..4,
            0u64..1 << FINE_BITS,
            0u64..1 << COARSE_BITS,
            0u64..1 << (COARSE_BITS + SLOT_BITS),
            0u64..1 << (COARSE_BITS + SLOT_BITS + 2),
        ]
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => (after(), 0u32..5).prop_map(|(after, node)| Step::Push { after, node }),
            2 => (0u32..5, prop::option::weighted(0.8, after()))
                .prop_map(|(node, after)| Step::Alarm { node, after }),
            4 => after().prop_map(|end| Step::Pop { end }),
        ]
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn pop_order_matches_sorted_set_model(steps in prop::collection::vec(step(), 1..200)) {
            let (mut queue, mut plain) = (Queue::new(), Plain::default());
            for (item, step) in (0u64..).zip(steps) {
                match step {
                    Step::Push { after, node } => {
                        queue.push(plain.now + after, node, item);
                        plain.push(plain.now + after, node, item);
                    }
                    Step::Alarm { node, after } => {
                        let at = after.map(|after| plain.now + after);
                        queue.set_alarm(node, at);
                        plain.set_alarm(node, at);
                    }
                    Step::Pop { end } => {
                        let end = plain.now + end;
                        prop_assert_eq!(queue.pop(end), plain.pop(end));
                    }
                }
                prop_assert_eq!(queue.len(), plain.events.len());
            }
            while let Some(next) = plain.pop(u64::MAX) {
                prop_assert_eq!(queue.pop(u64::MAX), Some(next));
            }
            prop_assert_eq!(queue.pop(u64::MAX), None);
        }
    }

    #[test]
    fn postponed_alarm_fires_once() {
        let mut queue: Queue<u8> = Queue::new();
        queue.push(5, 0, 1);
        queue.set_alarm(0, Some(10));
        assert_eq!(queue.pop(100), Some(Next { at: 5, node: 0, item: Some(1) }));
        queue.set_alarm(0, Some(20));
        assert_eq!(queue.pop(100), Some(Next { at: 20, node: 0, item: None }));
        assert_eq!(queue.pop(100), None);
    }
}
