//! The queue of stored outbox entries that have yet to be sent. No I/O.
//!
//! The sending task (the *pump*) scans the entries in id order. It skips the entries of a *held* (blocked)
//! channel. When that channel is resumed, the scan rewinds to the first entry that it skipped. Memory use
//! grows with the number of channels, not of entries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use peerchannel_wire::ChannelName;

#[derive(Debug)]
pub(super) struct Backlog {
    /// The ids of the outbox entries that the sending task has yet to read.
    ahead: Range<u64>,
    /// The sending task has processed all outbox entries with ids below this one, except in the channels in
    /// `passed`. Those channels were blocked, so their entries may still be waiting.
    frontier: u64,
    passed: BTreeMap<ChannelName, Passed>,
    held: BTreeSet<ChannelName>,
    /// The ranges of entry ids that the sending task must ignore. Each key is the start of a range, and its
    /// value is the exclusive end.
    skipped: BTreeMap<u64, u64>,
}

/// The sending task's progress in a channel whose outbox entries it skipped because the channel was blocked.
#[derive(Debug)]
struct Passed {
    /// The id of the outbox entry at which sending continues in this channel. The channel's entries with
    /// lower ids have been processed.
    from: u64,
    /// Whether the sending task has gone back to read the entries that it skipped while this channel was
    /// blocked.
    is_rewound: bool,
}

/// Distinguishes entries that were never sent from those that an earlier run may have sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Unsent,
    Sent,
}

/// The state of the outbox's queue, as seen by a new message of one channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    Empty,
    /// Earlier messages are queued in the outbox and are being sent. The value is an upper bound on their
    /// number.
    Moving(u64),
    Held,
}

impl Backlog {
    /// Creates a backlog with the entries of earlier runs, whose ids are below `end`.
    pub(super) const fn new(end: u64) -> Self {
        Self {
            ahead: 0..end,
            frontier: 0,
            passed: BTreeMap::new(),
            held: BTreeSet::new(),
            skipped: BTreeMap::new(),
        }
    }

    /// Queues an entry. `id` must be higher than all earlier ids.
    pub(super) const fn push(&mut self, id: u64) {
        if self.ahead.start >= self.ahead.end {
            self.ahead.start = id;
            self.frontier = id;
        }
        self.ahead.end = id + 1;
    }

    /// Makes the sending task ignore outbox entry `id`. Used in three cases: the entry was sent without
    /// queuing, its batch has already been handled, or it could not be written to disk.
    pub(super) fn skip(&mut self, id: u64) {
        match self.skipped.range_mut(..=id).next_back() {
            Some((_, end)) if *end >= id => *end = (id + 1).max(*end),
            _ => _ = self.skipped.insert(id, id + 1),
        }
    }

    /// Blocks the unsent entries of a channel until `resume`.
    pub(super) fn hold(&mut self, channel: &ChannelName) {
        self.held.insert(channel.clone());
    }

    pub(super) fn resume(&mut self, channel: &ChannelName) {
        self.held.remove(channel);
    }

    /// Returns the range of entry ids that the sending task has yet to read. If a blocked channel has been
    /// resumed, the range starts at the first entry that the task skipped in that channel.
    pub(super) fn begin_page(&mut self) -> Range<u64> {
        for (channel, passed) in &mut self.passed {
            if !passed.is_rewound && !self.held.contains(channel) {
                passed.is_rewound = true;
                self.ahead.start = self.ahead.start.min(passed.from);
            }
        }
        self.ahead.clone()
    }

    /// Returns whether the caller should process entry `id` now. Returns `true` at most once per entry.
    pub(super) fn take(&mut self, id: u64, channel: &ChannelName, kind: Kind) -> bool {
        let is_skipped = self.skipped.range(..=id).next_back().is_some_and(|(_, end)| id < *end);
        let passed = self.passed.get_mut(channel);
        let is_next =
            passed.as_ref().map_or(id >= self.frontier, |passed| passed.is_rewound && id >= passed.from);
        if is_skipped || !is_next {
            return false;
        }
        if kind == Kind::Unsent && self.held.contains(channel) {
            self.passed.insert(channel.clone(), Passed { from: id, is_rewound: false });
            return false;
        }
        if let Some(passed) = passed {
            passed.from = id + 1;
        }
        true
    }

    /// Records that the sending task has read all outbox entries with ids below `next`.
    pub(super) fn end_page(&mut self, next: u64) {
        self.ahead.start = self.ahead.start.max(next);
        if self.ahead.start >= self.frontier {
            self.frontier = self.ahead.start;
            self.passed.retain(|_, passed| !passed.is_rewound);
        }
        let lowest = self.passed.values().map(|passed| passed.from).fold(self.ahead.start, u64::min);
        while let Some(range) = self.skipped.first_entry().filter(|range| *range.get() <= lowest) {
            range.remove();
        }
    }

    /// Returns whether no entry waits to be sent.
    pub(super) fn is_empty(&self) -> bool {
        self.ahead.is_empty() && self.passed.is_empty()
    }

    pub(super) fn queue(&self, channel: &ChannelName) -> Queue {
        if self.held.contains(channel) {
            return Queue::Held;
        }
        let from = self.passed.get(channel).filter(|passed| !passed.is_rewound).map(|passed| passed.from);
        match self.ahead.end.saturating_sub(from.unwrap_or(u64::MAX).min(self.ahead.start)) {
            0 => Queue::Empty,
            length => Queue::Moving(length),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(letter: char) -> ChannelName {
        ChannelName::new(&letter.to_string()).unwrap()
    }

    /// Scans the next two entries, and returns the ids to send. `disk` describes the stored entries: the
    /// letter at index `i` is the channel of entry `i`.
    fn page(backlog: &mut Backlog, disk: &str) -> Vec<u64> {
        let ahead = backlog.begin_page();
        let page = ahead.start..ahead.end.min(ahead.start + 2);
        let entries = (0..).zip(disk.chars()).filter(|(id, _)| page.contains(id));
        let taken = entries.filter(|(id, letter)| backlog.take(*id, &name(*letter), Kind::Unsent));
        let taken = taken.map(|(id, _)| id).collect();
        backlog.end_page(page.end);
        taken
    }

    fn drain(backlog: &mut Backlog, disk: &str) -> Vec<u64> {
        disk.chars().flat_map(|_| page(backlog, disk)).collect()
    }

    #[test]
    fn entries_of_a_blocked_channel_are_sent_in_order_once_it_is_resumed() {
        let (disk, mut backlog) = ("abcabcabc", Backlog::new(9));
        backlog.hold(&name('a'));
        backlog.hold(&name('b'));
        assert_eq!(drain(&mut backlog, disk), [2, 5, 8]);
        assert_eq!([backlog.queue(&name('a')), backlog.queue(&name('c'))], [Queue::Held, Queue::Empty]);
        backlog.resume(&name('b'));
        assert_eq!(backlog.queue(&name('b')), Queue::Moving(8));
        assert_eq!(page(&mut backlog, disk), [1]);
        backlog.resume(&name('a'));
        assert_eq!(drain(&mut backlog, disk), [0, 3, 4, 6, 7]);
        assert_eq!(backlog.queue(&name('a')), Queue::Empty);
    }

    #[test]
    fn channel_resumed_during_a_scan_keeps_its_order() {
        let mut backlog = Backlog::new(2);
        backlog.hold(&name('a'));
        assert!(!backlog.take(0, &name('a'), Kind::Unsent));
        backlog.resume(&name('a'));
        assert!(!backlog.take(1, &name('a'), Kind::Unsent));
        backlog.end_page(2);
        assert_eq!(drain(&mut backlog, "aa"), [0, 1]);
    }

    #[test]
    fn rescan_skips_entries_that_were_sent_directly() {
        let (disk, mut backlog) = ("abab", Backlog::new(1));
        backlog.hold(&name('a'));
        assert!(drain(&mut backlog, disk).is_empty());
        backlog.skip(1);
        backlog.push(2);
        backlog.resume(&name('a'));
        backlog.skip(3);
        assert_eq!(drain(&mut backlog, disk), [0, 2]);
    }
}
