//! The set of changes that a store commit writes, and the result that the commit returns.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{
    ArchiveScope, Attributes, ChannelName, DamagedBatch, DamagedValue, Epoch, Listed, LoggedBatch, NodeId,
    Position, PublisherRecord, Revocation, Sequence, StreamId,
};

use crate::holds::Holds;
use crate::seal::SealRow;

/// Bytes charged for an outbox entry in addition to its key and payload.
const ENTRY_OVERHEAD: u64 = 256;

/// Ranks records that have different rights. A run publishes with the rights of its first record, because a change of
/// rights starts a new epoch, and the record with the new rights precedes that by a moment.
pub(crate) fn fit(publisher: &PublisherRecord, stream: &StreamId) -> impl Ord + use<> {
    let facts = publisher.record.facts();
    let in_run = (facts.epoch == stream.epoch).then_some(Reverse(facts.incarnation));
    (in_run, publisher.record.rights().may_publish(&stream.channel))
}

/// A set of changes that is written atomically.
#[derive(Debug, Default)]
pub struct Changes {
    /// Batches to append. The flag is set if the batch was just published, and clear if it is a copy of
    /// history.
    pub(crate) batches: Vec<(LoggedBatch, bool)>,
    pub(crate) damaged: Vec<DamagedBatch>,
    pub(crate) values: Vec<LoggedBatch>,
    pub(crate) damaged_values: Vec<DamagedValue>,
    /// A publisher has one record for each of the rights that it has had.
    pub(crate) publishers: HashMap<NodeId, Vec<PublisherRecord>>,
    pub(crate) revocations: Vec<Revocation>,
    /// Outbox messages by id. `None` removes the entry.
    pub(crate) outbox: BTreeMap<u64, Option<OutboxMessage>>,
    /// The highest epoch among the signed batches recorded with `seal_outbox`.
    pub(crate) sealed_epoch: u64,
    pub(crate) tails: HashMap<ChannelName, Position>,
    pub(crate) archives: Option<Vec<ArchiveScope>>,
    /// New `sent_as` values by outbox entry id. A commit applies them after the changes in `outbox`.
    pub(crate) marks: BTreeMap<u64, Option<(NodeId, Epoch, Sequence)>>,
    /// Seals (the header and signature of a sent batch), keyed by the batch's lowest outbox entry id. Applied
    /// after `outbox`. `None` removes the seal.
    pub(crate) seals: BTreeMap<u64, Option<SealRow>>,
    pub(crate) inherits_loss: bool,
    pub(crate) acknowledges_loss: bool,
    pub(crate) holds: Option<(Arc<dyn Holds>, u64)>,
}

impl Changes {
    /// Adds a verified batch and the values in it. The batch is skipped if it is already stored or has
    /// expired, or if no rule covers its channel.
    pub fn append(&mut self, batch: LoggedBatch) {
        self.batches.push((batch, false));
    }

    /// Like [`append`](Self::append), but for a batch that was just published. Readers treat the batch as
    /// new, regardless of its timestamps.
    ///
    /// The caller may set the batch's `stored_ms` to the time at which the batch arrived. That time may be up
    /// to a minute before the commit.
    pub fn append_live(&mut self, batch: LoggedBatch) {
        self.batches.push((batch, true));
    }

    /// Records that another archive has lost a batch to damage. This store then reports the batch as damaged
    /// too, until it gets an intact copy. Does nothing if this store has any of the batch's messages.
    pub fn append_damaged(&mut self, damaged: DamagedBatch) {
        self.damaged.push(damaged);
    }

    /// Records that another archive has lost a latest value. The lost value still supersedes any older value
    /// of that key in this store.
    pub fn append_damaged_value(&mut self, damaged: DamagedValue) {
        self.damaged_values.push(damaged);
    }

    /// Records that this store has copied data from a store with an [unidentified
    /// loss](crate::Health::has_unidentified_loss). The copied data may be incomplete, so this store then
    /// reports such a loss too.
    pub const fn inherit_loss(&mut self) {
        self.inherits_loss = true;
    }

    /// Adds the keyed values of a verified batch, but not the batch itself. A value is stored only if it
    /// supersedes the current one.
    pub fn append_values(&mut self, batch: LoggedBatch) {
        self.values.push(batch);
    }

    /// Supplies a publisher's record, to be stored with that publisher's batches in this commit.
    pub fn describe(&mut self, publisher: PublisherRecord) {
        let records = self.publishers.entry(publisher.record.facts().node).or_default();
        records.retain(|known| known.record.rights() != publisher.record.rights());
        records.push(publisher);
    }

    /// Returns the supplied record that fits a stream best.
    pub(crate) fn publisher_of(&self, stream: &StreamId) -> Option<&PublisherRecord> {
        self.publishers.get(&stream.origin)?.iter().max_by_key(|publisher| fit(publisher, stream))
    }

    /// Adds a ticket revocation, which is retained until the ticket expires.
    pub fn revoke(&mut self, revocation: Revocation) {
        self.revocations.push(revocation);
    }

    /// Sets or renews the store's holds. Batches that were stored from `known_until_ms` on are not evicted either,
    /// because later holds may include them.
    #[doc(hidden)]
    pub fn hold(&mut self, holds: Arc<dyn Holds>, known_until_ms: u64) {
        self.holds = Some((holds, known_until_ms));
    }

    /// Adds or replaces an outbox entry. Entries are read in the order of their ids.
    pub fn put_outbox(&mut self, id: u64, entry: OutboxEntry) {
        self.put_outbox_stamped(id, entry, None);
    }

    /// Like [`put_outbox`](Self::put_outbox), with the publish time of a value in ms since 1970.
    pub fn put_outbox_stamped(&mut self, id: u64, entry: OutboxEntry, stamp_ms: Option<u64>) {
        self.put_outbox_message(id, OutboxMessage::new(entry, Attributes::NONE, stamp_ms));
    }

    /// Like [`put_outbox_stamped`](Self::put_outbox_stamped), with the message's id and headers.
    pub fn put_outbox_message(&mut self, id: u64, message: OutboxMessage) {
        self.outbox.insert(id, Some(message));
    }

    /// Records `tail` as the last message that left the outbox in its channel. The store remembers one such
    /// message per channel, for up to 65,536 channels.
    pub fn set_outbox_tail(&mut self, tail: Position) {
        self.tails.insert(tail.stream.channel.clone(), tail);
    }

    /// Replaces the stored list of archives that the outbox's publisher has seen in the mesh.
    pub fn set_seen_archives(&mut self, archives: Vec<ArchiveScope>) {
        self.archives = Some(archives);
    }

    /// Replaces the [`sent_as`](OutboxEntry::sent_as) of an outbox entry, if there is one.
    pub fn mark_outbox(&mut self, id: u64, sent_as: Option<(NodeId, Epoch, Sequence)>) {
        self.marks.insert(id, sent_as);
    }

    /// Records that outbox entries were signed together as `batch`. `ids` holds the outbox id of each of its
    /// messages. See [`Store::outbox_batch`](crate::Store::outbox_batch).
    pub fn seal_outbox(&mut self, ids: Vec<u64>, batch: &LoggedBatch, publisher: Option<&PublisherRecord>) {
        if let Some(lowest) = ids.iter().copied().min() {
            self.sealed_epoch = self.sealed_epoch.max(batch.stream.epoch.get());
            self.seals.insert(lowest, Some(SealRow::new(ids, batch, publisher)));
        }
    }

    /// Marks an outbox entry as unsent: clears its `sent_as`, and removes the batch signature stored under
    /// its id.
    pub fn unseal_outbox(&mut self, id: u64) {
        self.marks.insert(id, None);
        self.seals.insert(id, None);
    }

    /// Removes an outbox entry.
    pub fn remove_outbox(&mut self, id: u64) {
        self.outbox.insert(id, None);
        self.marks.remove(&id);
        self.seals.remove(&id);
    }

    /// Acknowledges an [unidentified loss](crate::Health::has_unidentified_loss), so that it is no longer
    /// reported.
    pub const fn acknowledge_loss(&mut self) {
        self.acknowledges_loss = true;
    }

    /// Returns whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
            && self.damaged.is_empty()
            && self.damaged_values.is_empty()
            && !self.inherits_loss
            && self.values.is_empty()
            && self.revocations.is_empty()
            && self.outbox.is_empty()
            && self.marks.is_empty()
            && self.seals.is_empty()
            && self.tails.is_empty()
            && self.archives.is_none()
            && !self.acknowledges_loss
    }

    /// Copies the bookkeeping changes from `failed`, a set of changes whose commit failed, into this set.
    /// Callers do not resubmit bookkeeping changes, so they would otherwise be lost.
    ///
    /// The copied changes are revocations, seen archives, each channel's last sent message, `sent_as`
    /// updates, batch signatures and outbox removals.
    pub fn carry_over(&mut self, failed: &Self) {
        self.archives = self.archives.take().or_else(|| failed.archives.clone());
        self.tails = failed.tails.clone().into_iter().chain(self.tails.drain()).collect();
        self.sealed_epoch = self.sealed_epoch.max(failed.sealed_epoch);
        self.revocations.extend(&failed.revocations);
        failed.marks.iter().for_each(|(id, mark)| _ = self.marks.entry(*id).or_insert(*mark));
        for (id, seal) in &failed.seals {
            self.seals.entry(*id).or_insert_with(|| seal.clone());
        }
        self.outbox
            .extend(failed.outbox.iter().filter(|(_, entry)| entry.is_none()).map(|(id, _)| (*id, None)));
    }

    pub(crate) fn adds_messages(&self) -> bool {
        self.outbox.values().any(Option::is_some)
            || !self.batches.is_empty()
            || !self.damaged.is_empty()
            || !self.damaged_values.is_empty()
            || !self.values.is_empty()
    }

    /// Returns the epochs in which the outbox messages of this commit were sent.
    pub(crate) fn outbox_epochs(&self) -> impl Iterator<Item = u64> {
        let entries = self.outbox.values().flatten().map(|message| &message.entry.sent_as);
        let sent = entries.chain(self.marks.values()).flatten().map(|(_, epoch, _)| epoch);
        sent.chain(self.tails.values().map(|tail| &tail.stream.epoch))
            .map(|epoch| epoch.get())
            .chain([self.sealed_epoch])
    }

    /// Returns whether the commit only drains the outbox: it signs or removes outbox entries, and adds no
    /// message.
    pub(crate) fn only_drains_outbox(&self) -> bool {
        !self.adds_messages() && (!self.outbox.is_empty() || !self.seals.is_empty())
    }
}

/// The time of a commit, read from both the wall clock and a monotonic clock. The store compares the two
/// clocks to detect a step (a sudden adjustment) of the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    pub(crate) wall_ms: u64,
    pub(crate) monotonic_ms: Option<u64>,
}

impl ClockReading {
    /// Creates a reading from the wall clock in ms since 1970, and a monotonic clock in ms whose origin is
    /// fixed while the store is open.
    #[must_use]
    pub const fn new(wall_ms: u64, monotonic_ms: u64) -> Self {
        Self { wall_ms, monotonic_ms: Some(monotonic_ms) }
    }

    /// Creates a reading from the wall clock alone, in ms since 1970. Without a monotonic clock, the store
    /// cannot detect a sudden adjustment of the wall clock. Such an adjustment therefore changes the age of
    /// stored messages.
    #[must_use]
    pub const fn trusted(wall_ms: u64) -> Self {
        Self { wall_ms, monotonic_ms: None }
    }
}

/// A message that its publisher persists until the mesh has taken custody of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxEntry {
    /// The channel in which the message is published.
    pub channel: ChannelName,
    /// The message's key, or empty if the message has none.
    pub key: Bytes,
    /// The message's payload.
    pub payload: Bytes,
    /// The node id, epoch and sequence number with which the message may already have been sent.
    pub sent_as: Option<(NodeId, Epoch, Sequence)>,
}

impl OutboxEntry {
    /// Returns the number of bytes charged for this entry in [`Usage`](crate::Usage).
    #[must_use]
    pub const fn cost(&self) -> u64 {
        (self.key.len() + self.payload.len()) as u64 + ENTRY_OVERHEAD
    }
}

/// An [`OutboxEntry`] with everything else that the outbox stores about its message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutboxMessage {
    /// The channel, the key and the payload.
    pub entry: OutboxEntry,
    /// The message's id and headers.
    pub attributes: Attributes,
    /// The publish time of a keyed value, in ms since 1970.
    pub stamp_ms: Option<u64>,
}

impl OutboxMessage {
    /// Creates a message from its parts.
    #[must_use]
    pub const fn new(entry: OutboxEntry, attributes: Attributes, stamp_ms: Option<u64>) -> Self {
        Self { entry, attributes, stamp_ms }
    }

    /// Returns the number of bytes charged for this message in [`Usage`](crate::Usage).
    #[must_use]
    pub fn cost(&self) -> u64 {
        self.entry.cost() + self.attributes.size() as u64
    }
}

/// The result of a commit.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Committed {
    /// The current state of each stream that the commit changed.
    pub streams: Vec<Listed>,
    /// The time at which another commit is needed to enforce the retention limits, in ms since 1970.
    pub expiry_ms: Option<u64>,
    /// Whether the commit wrote and synced anything.
    pub is_synced: bool,
    /// Whether a retention limit is still exceeded after the commit. If so, the caller should commit again
    /// immediately.
    pub has_more_to_evict: bool,
    /// Whether the disk was full earlier, and still has so little space that the next commit may fail.
    pub is_nearly_full: bool,
}
