//! The core of one mesh, shared by its driver and the handles that publish.
//!
//! A publish that need not wait is a call of the core, not a question to the driver: the handle
//! takes the lock the driver takes for each input, and leaves the orders that follow to the
//! driver. A message then costs no task switch, and what is published while the driver is busy
//! travels together.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use peerchannel_mesh::{Input, Node, Priority, PublishError as Rejection, Published, Time};
use peerchannel_store::OutboxEntry;
use peerchannel_wire::{
    ChannelName, Epoch, LoggedBatch, MemberCertificate, MemberName, NodeId, PublisherRecord, Sequence,
    StreamId,
};
use tokio::sync::{Notify, watch};

use super::command::{Accepted, Commitment};
use super::durable::Outbox;
use super::offers::Offers;
use crate::platform::Clock;

/// The core, and what a publisher needs beside it.
pub(super) struct SharedCore {
    state: Mutex<State>,
    clock: Clock,
    // A handle published: the driver has orders to carry out.
    published: Notify,
}

struct State {
    core: Node,
    // Of the latest input: time never goes back for the core, whoever calls it.
    now: Time,
    // One per channel published in, which the core limits.
    channels: BTreeMap<ChannelName, OwnChannel>,
    // Told of each message under the core's lock, so that it sees them in order.
    outbox: Option<Arc<Outbox>>,
    offers: Offers,
}

struct OwnChannel {
    commitment: watch::Sender<Commitment>,
    /// Messages committed in earlier epochs.
    offset: u64,
}

impl SharedCore {
    pub(super) fn new(mut core: Node, clock: Clock, outbox: Option<Arc<Outbox>>) -> Self {
        if outbox.is_some() {
            core.hold_signed();
        }
        let state =
            State { core, now: clock.now(), channels: BTreeMap::new(), outbox, offers: Offers::default() };
        Self { state: Mutex::new(state), clock, published: Notify::new() }
    }

    pub(super) const fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Reads the clock: what the driver does from here on has that date.
    pub(super) fn wake(&self) -> Time {
        self.lock_now().now
    }

    /// A call of the core, dated.
    pub(super) fn with<T>(&self, call: impl FnOnce(&mut Node, Time) -> T) -> T {
        let state = &mut *self.lock();
        call(&mut state.core, state.now)
    }

    /// Gives the core an input, has the outbox seal what is signed, and lets `take` collect the orders.
    pub(super) fn handle(&self, input: Option<Input>, take: impl FnOnce(&mut Node, Time)) {
        let state = &mut *self.lock();
        if let Some(input) = input {
            state.core.handle(state.now, input);
        }
        state.seal_signed();
        take(&mut state.core, state.now);
    }

    /// The name a node shows, if it is known.
    pub(super) fn name_of(&self, node: NodeId) -> Option<MemberName> {
        self.with(|core, _| core.name_of(node).cloned())
    }

    /// Whether what is published in a channel waits for all else.
    pub(super) fn is_background(&self, channel: &ChannelName) -> bool {
        self.with(|core, _| core.priority(channel)) == Priority::Background
    }

    /// Whether every member becomes known here, rather than a sample of them.
    pub(super) fn members_complete(&self) -> bool {
        self.with(|core, _| core.members_complete())
    }

    /// Publishes for a handle, which must not be kept waiting by the driver.
    pub(super) fn publish_now(
        &self,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> Result<Accepted, Rejection> {
        let bytes = payload.len();
        let accepted = self.lock_now().publish(channel, key, payload)?;
        self.published.notify_one();
        tell_published(&accepted, bytes);
        Ok(accepted)
    }

    /// Publishes at the driver's time. Its orders are the caller's to carry out.
    pub(super) fn publish(
        &self,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> Result<Accepted, Rejection> {
        let bytes = payload.len();
        let accepted = self.lock().publish(channel, key, payload)?;
        tell_published(&accepted, bytes);
        Ok(accepted)
    }

    /// See [`Node::value_stamp`].
    pub(super) fn value_stamp(&self, channel: &ChannelName, key: &[u8]) -> u64 {
        let state = self.lock_now();
        state.core.value_stamp(state.now, channel, key)
    }

    /// Publishes an entry of the outbox.
    pub(super) fn publish_entry(
        &self,
        id: u64,
        entry: &OutboxEntry,
        stamp_ms: Option<u64>,
    ) -> Result<(), Rejection> {
        let mut state = self.lock_now();
        let accepted = state.accept(&entry.channel, entry.key.clone(), entry.payload.clone(), stamp_ms)?;
        state.outbox.as_ref().inspect(|outbox| outbox.note_accepted(id, entry, &accepted));
        drop(state);
        self.published.notify_one();
        tell_published(&accepted, entry.payload.len());
        Ok(())
    }

    /// See [`Node::send_signed`].
    pub(super) fn send_signed(&self, stream: &StreamId, first: Sequence) {
        let state = &mut *self.lock_now();
        state.core.send_signed(state.now, stream, first);
        self.published.notify_one();
    }

    /// Retains a batch from the outbox, so that archives can fetch it with the record of its publisher.
    pub(super) fn offer(&self, logged: &LoggedBatch, publisher: Option<PublisherRecord>) {
        let state = &mut *self.lock();
        state.core.retain(logged);
        state.offers.add(logged);
        let origin = logged.stream.origin;
        // This node's present record also covers its earlier epochs.
        if state.core.own_record().is_none_or(|own| own.facts().node != origin) {
            state.offers.set_record(origin, publisher);
        }
    }

    /// A call with the core and what is [offered](Self::offer).
    pub(super) fn with_offers<T>(&self, call: impl FnOnce(&Node, &mut Offers) -> T) -> T {
        let state = &mut *self.lock();
        call(&state.core, &mut state.offers)
    }

    /// The stream and number under which an own message travels now: a rejoin renumbers uncommitted ones.
    pub(super) fn locate(&self, published: &Published, position: Sequence) -> Published {
        let epoch = self.with(|core, _| core.epoch());
        if epoch == published.stream.epoch {
            return published.clone();
        }
        match self.sequence_at(&published.stream.channel, position) {
            Sequence::ZERO => published.clone(),
            sequence => Published { stream: StreamId { epoch, ..published.stream.clone() }, sequence },
        }
    }

    /// Messages of a channel up to this one are committed.
    pub(super) fn committed(&self, channel: &ChannelName, through: Sequence) {
        let state = self.lock();
        let own = state.channels.get(channel).map(|own| (own.commitment.clone(), own.position(through)));
        if let Some((outbox, (_, through))) = state.outbox.as_ref().zip(own.as_ref()) {
            outbox.note_committed(channel, *through);
        }
        drop(state);
        // Not under the lock: whoever is woken may publish at once.
        if let Some((commitment, through)) = own {
            commitment.send_replace(Commitment { through });
        }
    }

    /// Continues in a higher epoch, in which the core renumbers uncommitted messages.
    pub(super) fn rejoin(&self, epoch: Epoch, certificate: Option<Arc<MemberCertificate>>) -> bool {
        let state = &mut *self.lock();
        let rejoined = state.core.rejoin(state.now, epoch, certificate);
        if rejoined {
            for own in state.channels.values_mut() {
                own.offset = own.commitment.borrow().through.get();
            }
            state.outbox.as_ref().inspect(|outbox| outbox.note_rejoined());
        }
        rejoined
    }

    /// The sequence of a position in the current epoch; zero if it belongs to an earlier one.
    pub(super) fn sequence_at(&self, channel: &ChannelName, position: Sequence) -> Sequence {
        let offset = self.lock().channels.get(channel).map_or(0, |own| own.offset);
        Sequence::new(position.get().saturating_sub(offset)).unwrap_or_default()
    }

    /// Waits until a handle has published. Cancel safe.
    pub(super) async fn published(&self) {
        self.published.notified().await;
    }

    fn lock_now(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.now = state.now.max(self.clock.now());
        state
    }

    /// The core's own invariants hold again with its next input, should a filter have panicked.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Not under the lock: a log may take its time.
fn tell_published(accepted: &Accepted, bytes: usize) {
    let Published { stream, sequence } = &accepted.published;
    let (channel, sequence) = (stream.channel.as_str(), sequence.get());
    tracing::trace!(event = "message_published", channel, sequence, bytes, "published");
}

impl State {
    fn seal_signed(&mut self) {
        let Some(outbox) = &self.outbox else { return };
        // Sending a batch can have the next one signed.
        while let Some(signed) = Some(self.core.take_signed()).filter(|signed| !signed.is_empty()) {
            for logged in signed {
                let first = logged.batch.first();
                let position =
                    self.channels.get(&logged.stream.channel).map_or(first, |own| own.position(first));
                if outbox.seal(&self.core, &logged, position) {
                    self.core.send_signed(self.now, &logged.stream, first);
                }
            }
        }
    }

    fn publish(&mut self, channel: &ChannelName, key: Bytes, payload: Bytes) -> Result<Accepted, Rejection> {
        let Some(outbox) = self.outbox.clone() else { return self.accept(channel, key, payload, None) };
        let stamp_ms = (!key.is_empty()).then(|| self.core.value_stamp(self.now, channel, &key));
        let accepted = self.accept(channel, key.clone(), payload.clone(), stamp_ms)?;
        Ok(Accepted { synced: outbox.stage(&accepted, key, payload, stamp_ms), ..accepted })
    }

    fn accept(
        &mut self,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
        stamp_ms: Option<u64>,
    ) -> Result<Accepted, Rejection> {
        let published = self.core.enqueue_stamped(self.now, channel, key, payload, stamp_ms)?;
        if published.sequence.get() == 1
            && let Some(tail) = self.outbox.as_ref().and_then(|outbox| outbox.lineage().take_tail(channel))
        {
            self.core.follow(tail);
        }
        let own = match self.channels.get(channel) {
            Some(own) => own,
            None => {
                let commitment = watch::Sender::new(Commitment { through: Sequence::ZERO });
                self.channels.entry(channel.clone()).or_insert(OwnChannel { commitment, offset: 0 })
            }
        };
        Ok(Accepted {
            position: own.position(published.sequence),
            commitment: Some(own.commitment.subscribe()),
            ..Accepted::untracked(published)
        })
    }
}

impl OwnChannel {
    /// A message's number over all epochs.
    fn position(&self, sequence: Sequence) -> Sequence {
        if sequence == Sequence::ZERO { sequence } else { sequence.plus(self.offset) }
    }
}
