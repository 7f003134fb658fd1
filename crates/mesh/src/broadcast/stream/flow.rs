//! Estimation of which missing messages of a stream are still in flight to this node. This node avoids
//! pulling such messages, because it would then receive them twice (docs/protocol.md section 4.5).

use std::time::Duration;

use peerchannel_wire::limits::{BATCH_BYTES_MAX, SEQUENCE_MAX};
use peerchannel_wire::{Batch, Sequence};

use super::live::{LiveFeed, live_wait};
use crate::input::LinkId;
use crate::time::Time;

/// Size threshold in bytes for deciding whether to pull the newest missing messages of an active stream.
///
/// If their estimated total size exceeds the threshold, this node assumes that they are still in flight, and
/// waits for them. Otherwise it pulls them at once: duplicates of that size cost little, and waiting would
/// delay infrequent messages.
const QUEUED_MIN: u64 = 16 << 10;

/// Count threshold for deciding whether to pull the newest missing messages of a stream. If at least this
/// number of messages is missing, this node may assume that they are still in flight, and wait for them.
///
/// If fewer are missing, this node pulls them at once, because the last packets of a burst may have been
/// lost. QUIC is slow to detect such a loss, and the publisher may be waiting for this node's acknowledgement
/// (measured: `cargo xtask bench flood-64k`).
const QUEUED_MESSAGES: u64 = 3;

/// Time after which an advertised message is no longer assumed to be in flight, even if earlier ones keep
/// arriving.
const OVERDUE: Duration = Duration::from_secs(2);

/// The arrival pattern of one stream's messages.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    /// When the last new message arrived.
    last_arrival: Time,
    /// Average bytes of payload and attributes per message in the last batch, if any has arrived.
    message_bytes: Option<u64>,
    /// The latest range of consecutive messages that this node's tree parent only announced, instead of
    /// pushing them.
    announced: Option<(Sequence, Sequence)>,
    /// Whether the missing messages have been found to wait in the parent's queue.
    is_queued: bool,
    /// The parent that has sent nothing of this stream since its messages were first pulled elsewhere, and that time.
    bypassed: Option<(LinkId, Time)>,
    /// The message that this node is waiting to receive, and when the wait began. At the start of a wait,
    /// this node chooses the newest message that it knows to exist.
    awaited: Option<(Sequence, Time)>,
    /// The last message that may be in a swarmed batch. It is the greatest sequence while the newest batch is swarmed.
    swarmed: Sequence,
    /// The last message of the newest batch or swarmed manifest that has arrived.
    newest: Sequence,
    /// The last message of the newest batch that has arrived completely.
    newest_whole: Sequence,
    /// The highest sequence number that has arrived in this stream. Once the stream has used the bulk lane,
    /// messages on other lanes no longer update this field, because they can overtake those on the bulk lane.
    arrived_through: Sequence,
    has_bulk: bool,
    /// The deadlines, while the newest batch is of a live feed.
    live: Option<Box<LiveFeed>>,
}

impl Flow {
    /// Records that a batch with new messages arrived.
    pub(crate) fn note_new_messages(&mut self, now: Time, batch: &Batch) {
        self.last_arrival = now;
        self.message_bytes = Some((batch.content_bytes() / batch.count().max(1)) as u64);
    }

    /// Records that an authentic batch has arrived, even if this node has to drop it for lack of memory.
    /// `position` is the stream's.
    pub(crate) fn note_arrived(&mut self, now: Time, batch: &Batch, position: Sequence) {
        if batch.last() > self.newest_whole {
            self.newest_whole = batch.last();
            match live_wait(batch) {
                Some(wait) => {
                    let live = self.live.get_or_insert_default();
                    live.set_wait(wait);
                    if batch.first() > position.next() {
                        live.note_early(now, batch.first());
                    }
                }
                None => self.live = None,
            }
        }
        let is_bulk = batch.is_bulk();
        self.has_bulk |= is_bulk;
        // Small messages overtake those on the bulk lane.
        if is_bulk || !self.has_bulk {
            self.arrived_through = self.arrived_through.max(batch.last());
        }
        if batch.is_swarmed() {
            self.note_swarmed(batch.last());
        } else if batch.last() > self.newest {
            self.newest = batch.last();
            self.swarmed = self.swarmed.min(batch.first().previous());
        }
    }

    /// Records that an authentic swarmed batch or manifest has arrived, which ends with the message `last`.
    pub(crate) fn note_swarmed(&mut self, last: Sequence) {
        self.is_queued = false;
        if last > self.newest {
            self.newest = last;
            self.swarmed = Sequence::new(SEQUENCE_MAX).unwrap_or_default();
        } else {
            self.swarmed = self.swarmed.max(last);
        }
    }

    /// Returns the message of a live feed before which nothing is awaited any more, if a deadline has just passed.
    pub(crate) fn take_live_deadline(&mut self, now: Time) -> Option<Sequence> {
        self.live.as_mut()?.take_due(now)
    }

    /// Returns how long a missing message may delay later ones, if the stream is a live feed.
    pub(crate) fn live_wait(&self) -> Option<Duration> {
        self.live.as_ref().map(|live| live.wait())
    }

    /// Returns whether a message later than `missing` has already arrived. The tree parent pushes messages in
    /// order, so `missing` then cannot still be waiting in the parent's send queue.
    pub(crate) fn is_hole(&self, missing: Sequence) -> bool {
        missing < self.arrived_through && !self.is_swarmed(missing)
    }

    /// Returns whether a message may be in a swarmed batch. Such batches bypass the tree, and arrive out of order.
    pub(crate) fn is_swarmed(&self, sequence: Sequence) -> bool {
        sequence <= self.swarmed
    }

    /// Records a range that the parent announced instead of pushing. Returns the first newly announced
    /// message, or `None` if the range adds nothing.
    pub(crate) fn on_parent_ihave(&mut self, first: Sequence, last: Sequence) -> Option<Sequence> {
        self.is_queued = true;
        let before = self.announced.filter(|before| before.0 <= first && first <= before.1.next());
        let news = self.announced.is_none_or(|before| last > before.1);
        let from = before.map_or(first, |before| before.1.next());
        if news {
            // An earlier, non-adjacent range becomes a hole as soon as the next message arrives.
            self.announced = Some((before.map_or(first, |before| before.0), last));
        }
        news.then_some(from)
    }

    /// Records that this node starts to wait for the messages after its position `contiguous`, up to and
    /// including `through`. Has no effect if this node is still waiting for an earlier message.
    pub(crate) fn wait(&mut self, now: Time, contiguous: Sequence, through: Sequence) {
        // Stop waiting for a message that no neighbor advertises any more.
        if self.awaited.is_none_or(|(last, _)| last <= contiguous || last > through) {
            self.awaited = (through > contiguous).then_some((through, now));
        }
    }

    /// Stops waiting for the stream's messages. Called when none is missing any more.
    pub(crate) fn end_wait(&mut self) {
        self.awaited = None;
        self.announced = None;
        self.is_queued = false;
    }

    /// Discards the estimate of which messages are in flight. Called when this node replaces its tree parent,
    /// since the estimate describes the old parent.
    pub(crate) fn reset(&mut self) {
        self.last_arrival = Time::ZERO;
        self.announced = None;
        self.is_queued = false;
    }

    /// Returns since when this node has known of the message `sequence`, if it has been waiting for it.
    pub(crate) fn awaited_since(&self, sequence: Sequence) -> Option<Time> {
        self.awaited.filter(|(through, _)| sequence <= *through).map(|(_, since)| since)
    }

    /// Returns whether so many messages are `missing` that they are more likely to be in a queue than to be lost.
    pub(crate) fn suggests_queue(missing: &[(Sequence, Sequence)]) -> bool {
        missing.iter().map(|(first, last)| last.get() - first.get() + 1).sum::<u64>() >= QUEUED_MESSAGES
    }

    /// Returns the time at which this node stops waiting for a missing message and pulls it, even if earlier
    /// messages keep arriving. `health` is the local health factor, which scales timeouts.
    pub(crate) fn due(&self, health: u32) -> Option<Time> {
        self.awaited.map(|(_, since)| since + OVERDUE * health)
    }

    /// Returns the time since which this node has waited without receiving a new message. Duplicates do not
    /// count, since any peer can send those.
    pub(crate) fn stalled_since(&self) -> Time {
        self.awaited.map_or(self.last_arrival, |(_, since)| since.max(self.last_arrival))
    }

    /// Returns the time until which this node assumes that more messages of the stream are in flight. The
    /// time is normally the arrival of the last new message plus `late`, the expected delay of a message.
    pub(crate) fn in_flight_until(&self, late: Duration, health: u32) -> Time {
        let until = self.last_arrival + late;
        self.due(health).map_or(until, |due| due.min(until))
    }

    /// Removes from the ranges in `missing` the newest messages of the stream, if they are probably still in
    /// flight. `through` is the last message that is known to exist. `is_congested` is set if this node's
    /// tree parent is known to have a backlog.
    pub(crate) fn exclude_in_flight(
        &self,
        missing: &mut Vec<(Sequence, Sequence)>,
        through: Sequence,
        is_congested: bool,
    ) {
        let is_queue = |(first, last): &mut (Sequence, Sequence)| {
            let messages = last.get() - first.get() + 1;
            let bytes = messages.saturating_mul(self.message_bytes.unwrap_or(0));
            *last == through && (is_congested || messages >= QUEUED_MESSAGES && bytes > QUEUED_MIN)
        };
        let Some((first, last)) = missing.pop_if(is_queue) else { return };
        // Announced messages are still pulled. Only those that the parent pushed may be in its queue.
        let announced = self.announced.map(|announced| (announced.0.max(first), announced.1.min(last)));
        missing.extend(announced.filter(|announced| announced.0 <= announced.1));
    }

    /// Returns whether the messages `first..=last` probably exceed one full batch. Until a batch has arrived, any two may.
    pub(crate) fn is_long(&self, first: Sequence, last: Sequence) -> bool {
        let message_bytes = self.message_bytes.unwrap_or(u64::MAX);
        (last.get() - first.get()).saturating_mul(message_bytes) > BATCH_BYTES_MAX as u64
    }

    /// Records a pull of messages that `parent` was to push. Returns since when it has sent nothing despite such pulls.
    pub(crate) fn note_bypassed(&mut self, now: Time, parent: LinkId) -> Time {
        self.bypassed.take_if(|(link, _)| *link != parent);
        self.bypassed.get_or_insert((parent, now)).1
    }

    /// Records that a neighbor has sent a batch, even a duplicate.
    pub(super) fn note_copy(&mut self, from: LinkId) {
        self.bypassed.take_if(|(link, _)| *link == from);
    }

    pub(crate) const fn last_arrival(&self) -> Time {
        self.last_arrival
    }

    pub(crate) const fn is_queued(&self) -> bool {
        self.is_queued
    }

    pub(crate) const fn mark_queued(&mut self) {
        self.is_queued = true;
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{Attributes, UnsignedBatch};

    use super::*;

    #[test]
    fn headers_count_toward_the_size_of_messages_in_flight() {
        let is_pulled = |attributes: Attributes| {
            let (first, last) = (Sequence::ZERO.next(), Sequence::new(9).unwrap());
            let batch = UnsignedBatch::new(first, 0, vec!["x".into()]).unwrap();
            let (mut flow, mut missing) = (Flow::default(), vec![(first.next(), last)]);
            flow.note_new_messages(Time::ZERO, &batch.with_attributes(&[attributes]).sign(None));
            flow.exclude_in_flight(&mut missing, last, false);
            !missing.is_empty()
        };
        let mut large = Attributes::NONE;
        large.headers.append("n", "v".repeat(4000)).unwrap();
        assert!(is_pulled(Attributes::NONE));
        assert!(!is_pulled(large));
    }
}
