//! What the application must have seen, given what was published.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use peerchannel_catchup::Cut;
use peerchannel_store::ValueStamp;
use peerchannel_wire::{LoggedBatch, Sequence, StreamId};

#[derive(Default)]
pub(crate) struct Oracle {
    published: Cut,
    /// How far each stream was yielded or reported, in all runs of the reader.
    read: Cut,
    /// How far each stream precedes the first history, or had expired when that began. That is no loss.
    unwanted: Cut,
    /// Whether the subscription began with latest values, and therefore anywhere in a stream.
    wants_values: bool,
    /// Whether the runs of an outbox must arrive in order. An expired run does not hold the next one back.
    orders_runs: bool,
    winners: BTreeMap<Bytes, ValueStamp>,
    values: BTreeMap<Bytes, ValueStamp>,
    /// The keys that must have a value at the end of the history, unless a source was reported missing.
    initial_keys: BTreeSet<Bytes>,
    transcript: Vec<String>,
    violation: Option<String>,
}

impl Oracle {
    pub(crate) fn new(wants_values: bool, orders_runs: bool) -> Self {
        Self { wants_values, orders_runs, ..Self::default() }
    }

    pub(crate) fn on_published(&mut self, logged: &LoggedBatch) {
        self.published.insert(logged.stream.clone(), logged.batch.last());
        keep_newer(&mut self.winners, logged, logged.batch.last());
    }

    /// Records that a history of latest values begins while every archive has all of them.
    pub(crate) fn expect_all_keys(&mut self) {
        self.initial_keys = self.winners.keys().cloned().collect();
    }

    /// Forgets the initial keys, because an archive has failed.
    pub(crate) fn on_report(&mut self) {
        self.initial_keys.clear();
    }

    /// Records how far the first history may skip each stream, given its last message so far.
    pub(crate) fn excuse(&mut self, unwanted: impl Fn(&StreamId, Sequence) -> Sequence) {
        self.unwanted =
            self.published.iter().map(|(stream, last)| (stream.clone(), unwanted(stream, *last))).collect();
    }

    pub(crate) fn on_value(&mut self, logged: &LoggedBatch, sequence: Sequence) {
        self.transcript.push(format!("value {} {sequence}", logged.stream.epoch.get()));
        keep_newer(&mut self.values, logged, sequence);
    }

    pub(crate) fn on_message(&mut self, logged: &LoggedBatch, sequence: Sequence) {
        if self.orders_runs
            && let Some(predecessor) = logged.batch.follows()
            && self.read.get(&predecessor.stream) < Some(&predecessor.contiguous)
        {
            self.fail(format!("{:?} overtook its predecessor {predecessor:?}", logged.stream));
        }
        self.advance(&logged.stream, sequence..=sequence);
        keep_newer(&mut self.values, logged, sequence);
    }

    /// `expired` is how far the stream has expired in any archive.
    pub(crate) fn on_gap(&mut self, stream: &StreamId, range: RangeInclusive<Sequence>, expired: Sequence) {
        if *range.end() > expired && !self.wants_values {
            self.fail(format!("{range:?} of {stream:?} was reported lost, but every archive has or gets it"));
        }
        self.advance(stream, range);
    }

    pub(crate) fn on_end_of_history(&mut self) {
        if let Some(key) = self.initial_keys.iter().find(|key| !self.values.contains_key(*key)) {
            self.fail(format!("the initial values lack {key:?}"));
        }
    }

    /// Checks that the reader has caught up, once all faults have ended.
    pub(crate) fn finish(&mut self) {
        let is_unread = |(stream, last): &(&StreamId, &Sequence)| {
            self.read.get(stream).max(self.unwanted.get(stream)) < Some(*last)
        };
        if self.wants_values {
            if self.values != self.winners {
                self.fail(format!("the values are {:?} instead of {:?}", self.values, self.winners));
            }
        } else if let Some((stream, last)) = self.published.iter().find(is_unread) {
            self.fail(format!("{stream:?} was read up to {:?} instead of {last}", self.read.get(stream)));
        }
    }

    pub(crate) fn fail(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    pub(crate) fn transcript(&self) -> &[String] {
        &self.transcript
    }

    fn advance(&mut self, stream: &StreamId, range: RangeInclusive<Sequence>) {
        self.transcript.push(format!("{} {range:?}", stream.epoch.get()));
        let before = range.start().previous();
        let is_next = match self.read.insert(stream.clone(), *range.end()) {
            Some(read) => before == read,
            None => self.wants_values || before <= self.unwanted.get(stream).copied().unwrap_or_default(),
        };
        if !is_next {
            self.fail(format!("{range:?} of {stream:?} is a repeat, or skips messages"));
        }
    }
}

fn keep_newer(values: &mut BTreeMap<Bytes, ValueStamp>, logged: &LoggedBatch, sequence: Sequence) {
    let Some(key) = logged.batch.key(sequence) else { return };
    let stamp = ValueStamp::new(&logged.stream, &logged.batch, sequence);
    if values.get(key).is_none_or(|known| stamp.supersedes(known)) {
        values.insert(key.clone(), stamp);
    }
}
