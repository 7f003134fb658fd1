//! Estimates which messages of a stream are still in flight, since pulling those would duplicate them
//! (docs/protocol.md section 4.5).

use std::time::Duration;

use peerchannel_wire::{Batch, Sequence};

use super::backlog::{Backlog, TRIAL_DELAY};
use crate::time::Time;

/// More missing bytes than this at the end of a stream that flows are taken for a queue on its way here.
/// Fewer are asked for at once: copies of them cost little, and where messages are rare none is to wait.
const QUEUED_MIN: u64 = 16 << 10;

/// ... if they are so many messages. Of a burst it is the last that QUIC takes longest to miss, and on it
/// the publisher may be waiting (measured: `cargo xtask bench flood-64k`).
const QUEUED_MESSAGES: u64 = 3;

/// What is known of for so long and did not come is in no queue, whatever comes before it.
const OVERDUE: Duration = Duration::from_secs(2);

/// How the messages of a stream come.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    /// When a new one last did.
    came: Time,
    /// Bytes of each message in the batch that last came.
    message_bytes: u64,
    /// The last messages in a row of which the parent told instead of pushing them.
    unsent: Option<(Sequence, Sequence)>,
    /// What the parent makes of them.
    backlog: Option<Box<Backlog>>,
    /// The last message known of when the wait for it began, and when that was.
    awaited: Option<(Sequence, Time)>,
    /// The last message that its publisher has striped.
    striped: Sequence,
    /// The last message that arrived and cannot have overtaken another.
    passed: Sequence,
    has_bulk: bool,
}

impl Flow {
    /// New messages came.
    pub(crate) fn note(&mut self, now: Time, batch: &Batch) {
        self.came = now;
        self.message_bytes = (batch.payload_bytes() / batch.count().max(1)) as u64;
    }

    /// Notes a striped batch, and returns the end of the previous one. `None` unless it follows that one.
    pub(crate) fn note_striped(&mut self, first: Sequence, last: Sequence) -> Option<Sequence> {
        (first > self.striped).then(|| std::mem::replace(&mut self.striped, last))
    }

    /// A batch arrived, whether or not there is room for it.
    pub(crate) fn note_arrived(&mut self, last: Sequence, is_bulk: bool) {
        self.has_bulk |= is_bulk;
        // Small messages overtake those on the bulk lane.
        if is_bulk || !self.has_bulk {
            self.passed = self.passed.max(last);
        }
    }

    /// Whether a missing message is not queued at the parent, because a later one has arrived.
    pub(crate) fn is_hole(&self, missing: Sequence) -> bool {
        missing < self.passed && !self.is_striped(missing)
    }

    /// Whether a message may come through a forwarder, and so out of order.
    pub(crate) fn is_striped(&self, sequence: Sequence) -> bool {
        sequence <= self.striped
    }

    /// The parent tells of these instead of pushing them. Gives the first of those that are news.
    pub(crate) fn note_unsent(&mut self, now: Time, first: Sequence, last: Sequence) -> Option<Sequence> {
        self.backlog.get_or_insert_with(|| Box::new(Backlog::new(now, now + TRIAL_DELAY)));
        let before = self.unsent.filter(|before| before.0 <= first && first <= before.1.next());
        let news = self.unsent.is_none_or(|before| last > before.1);
        let from = before.map_or(first, |before| before.1.next());
        if news {
            // Earlier ones apart from these are a hole as soon as the next one comes.
            self.unsent = Some((before.map_or(first, |before| before.0), last));
        }
        news.then_some(from)
    }

    /// Everything up to `contiguous` is here, and there is more, up to `through`.
    pub(crate) fn wait(&mut self, now: Time, contiguous: Sequence, through: Sequence) {
        // What nobody claims to have any more is not awaited.
        if self.awaited.is_none_or(|(last, _)| last <= contiguous || last > through) {
            self.awaited = (through > contiguous).then_some((through, now));
        }
    }

    /// Nothing is missing.
    pub(crate) fn rest(&mut self) {
        (self.awaited, self.unsent, self.backlog) = (None, None, None);
    }

    /// Nothing more is on its way.
    pub(crate) fn stop(&mut self) {
        (self.came, self.unsent, self.backlog) = (Time::ZERO, None, None);
    }

    /// How long the next batch may take, while the parent works slowly through a long queue.
    pub(crate) fn batch_time(&self, now: Time, most: Duration) -> Option<Duration> {
        self.backlog.as_ref().and_then(|backlog| backlog.batch_time(now, most))
    }

    /// When to look after it: at a time, or when another neighbor than the parent is to be tried.
    pub(crate) fn next_poll(&self, time: Time) -> Time {
        self.backlog.as_ref().map_or(time, |backlog| backlog.try_at().min(time))
    }

    /// Nothing comes. Says whether that is the first sign of a long queue, and not of a loss.
    pub(crate) fn expect_backlog(&mut self, now: Time, missing: &[(Sequence, Sequence)]) -> bool {
        let count = missing.iter().map(|(first, last)| last.get() - first.get() + 1).sum::<u64>();
        let new = self.backlog.is_none() && count >= QUEUED_MESSAGES;
        let since = self.awaited.filter(|_| new).map(|(_, since)| since);
        if let Some(since) = since {
            self.backlog = Some(Box::new(Backlog::new(since, now)));
        }
        since.is_some()
    }

    /// When the next message is to be asked for at the latest, though others come before it.
    /// `health`: how much longer everything takes on this machine.
    pub(crate) fn due(&self, health: u32) -> Option<Time> {
        self.awaited.map(|(_, since)| since + OVERDUE * health)
    }

    /// Since when more is awaited and nothing new came. Copies do not count: anybody can send those.
    pub(crate) fn stalled_since(&self) -> Time {
        self.awaited.map_or(self.came, |(_, since)| since.max(self.came))
    }

    /// Until when more is on its way if nothing comes before that. `late`: how late messages are here.
    pub(crate) fn until(&self, late: Duration, health: u32) -> Time {
        let until = self.came + late;
        self.due(health).map_or(until, |due| due.min(until))
    }

    /// Takes out of what is missing up to `through` what is probably in a queue on its way here. `slowly`:
    /// that there is one is known.
    pub(crate) fn exclude_in_flight(
        &self,
        missing: &mut Vec<(Sequence, Sequence)>,
        through: Sequence,
        slow_batch_time: bool,
    ) {
        let is_queue = |(first, last): &mut (Sequence, Sequence)| {
            let messages = last.get() - first.get() + 1;
            let bytes = messages.saturating_mul(self.message_bytes);
            *last == through && (slow_batch_time || messages >= QUEUED_MESSAGES && bytes > QUEUED_MIN)
        };
        let Some((first, last)) = missing.pop_if(is_queue) else { return };
        // What the parent had pushed before may still be in its queue.
        let unsent = self.unsent.map(|unsent| (unsent.0.max(first), unsent.1.min(last)));
        missing.extend(unsent.filter(|unsent| unsent.0 <= unsent.1));
    }

    pub(crate) const fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    pub(crate) fn backlog_mut(&mut self) -> Option<&mut Backlog> {
        self.backlog.as_deref_mut()
    }

    pub(crate) fn clear_backlog(&mut self) {
        self.backlog = None;
    }
}
