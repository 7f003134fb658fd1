//! The public methods for publishing, receipts and custody.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{ChannelName, LoggedBatch, Position, Sequence, StreamId};

use crate::node::Node;
use crate::publish::{Priority, Role, TooManyCounts, Unsent, publish_env};
use crate::publish_error::{PublishError, Published};
use crate::time::Time;

impl Node {
    /// Sends more of what was published in a burst. Call it when all orders are carried out and
    /// the core knows of the queues that became high by that; without, it takes 10 ms. Tells whether
    /// there are new orders.
    pub fn send_waiting(&mut self, now: Time) -> bool {
        let before = self.cx.outputs.len();
        self.publish.send_waiting(&mut publish_env!(self), now);
        self.dispatch(now);
        self.cx.outputs.len() > before || self.publish.has_signed()
    }

    /// From now on, an own batch waits after it is signed, until [`send_signed`](Self::send_signed).
    pub fn hold_signed(&mut self) {
        self.publish.hold_signed();
    }

    /// The batches that began to [wait](Self::hold_signed) since the last call. Take them with the outputs.
    pub fn take_signed(&mut self) -> Vec<LoggedBatch> {
        self.publish.take_signed()
    }

    /// Sends the waiting batch that begins at `first`, as soon as the earlier ones of its stream are sent.
    /// Has no effect after a [`rejoin`](Self::rejoin), which signs its messages again.
    pub fn send_signed(&mut self, now: Time, stream: &StreamId, first: Sequence) {
        self.publish.send_signed(&mut publish_env!(self), now, stream, first);
        self.dispatch(now);
    }

    /// Sets whether other members may rely on this node to keep their messages. The default is
    /// [`Role::Custodian`]. Has no effect once the node is leaving.
    pub fn set_role(&mut self, now: Time, role: Role) {
        self.publish.set_role(&mut publish_env!(self), now, role);
        self.dispatch(now);
    }

    /// Makes this node a custodian of one channel, whatever its role.
    pub fn add_custody_channel(&mut self, channel: ChannelName) {
        self.publish.add_custody_channel(&self.cx, channel);
    }

    /// Counts the members that have a reliable message of this node.
    /// [`Event::Reached`](crate::Event::Reached) with the returned token tells when all of them do, or
    /// what is known after `within`.
    ///
    /// Each call costs every member some 90 bytes, and more if some lack the message; calls for
    /// several messages at a time are one.
    ///
    /// # Errors
    /// [`TooManyCounts`] if 4096 wait already.
    pub fn count_members_with(
        &mut self,
        now: Time,
        channel: &ChannelName,
        sequence: Sequence,
        within: Duration,
    ) -> Result<u64, TooManyCounts> {
        let result = self.publish.count_members_with(&mut publish_env!(self), now, channel, sequence, within);
        self.dispatch(now);
        self.check_invariants();
        result
    }

    /// Accepts a reliable message: it is numbered, kept, and sent as soon as its batch is
    /// signed. [`Event::Committed`](crate::Event::Committed) tells when a custodian has it.
    ///
    /// Without a neighbor the message is held for the first one.
    ///
    /// # Errors
    /// [`PublishError`]; nothing was changed then.
    pub fn publish(
        &mut self,
        now: Time,
        channel: &ChannelName,
        payload: Bytes,
    ) -> Result<Published, PublishError> {
        let published = self.publish.publish(&mut publish_env!(self), now, channel, payload);
        self.dispatch(now);
        published
    }

    /// Accepts a reliable message that is the value of a key from now on: members retain the last
    /// one of each, for those who come later and ask for [`History::Latest`](crate::History::Latest).
    /// An empty payload deletes it; an empty key is none.
    ///
    /// # Errors
    /// [`PublishError`]; nothing was changed then.
    pub fn publish_keyed(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> Result<Published, PublishError> {
        let published = self.publish.publish_keyed(&mut publish_env!(self), now, channel, key, payload);
        self.dispatch(now);
        published
    }

    /// Like [`publish_keyed`](Self::publish_keyed), but leaves the batch open until the next call of
    /// [`send_waiting`](Self::send_waiting). A burst then shares one signature from its first message on.
    ///
    /// # Errors
    /// [`PublishError`]; nothing was changed then.
    pub fn enqueue(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> Result<Published, PublishError> {
        self.enqueue_stamped(now, channel, key, payload, None)
    }

    /// Like [`enqueue`](Self::enqueue), for a value that got its [stamp](Self::value_stamp) earlier.
    /// The stamp is raised to that of this node's previous value of the key. A message without a key ignores it.
    ///
    /// # Errors
    /// [`PublishError`]; nothing was changed then.
    pub fn enqueue_stamped(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
        stamp_ms: Option<u64>,
    ) -> Result<Published, PublishError> {
        let published =
            self.publish.enqueue(&mut publish_env!(self), now, channel, Unsent { key, payload, stamp_ms });
        self.dispatch(now);
        published
    }

    /// Has this node's stream in a channel [follow](peerchannel_wire::Batch::follows) a message of an earlier run.
    /// Call it right after the stream's first message was [enqueued](Self::enqueue).
    pub fn follow(&mut self, predecessor: Position) {
        self.publish.follow(predecessor);
    }

    /// The publish time of a value written now, in ms since 1970: this node's wall clock, or later if that is
    /// needed to supersede the value of the key that it knows.
    #[must_use]
    pub fn value_stamp(&self, now: Time, channel: &ChannelName, key: &[u8]) -> u64 {
        self.store.value_stamp(&self.cx.own_stream(channel), key, self.cx.wall_ms(now))
    }

    /// Sends a message to the nodes at most `hops` links away; 0 reaches only this node.
    ///
    /// It is delivered at most once and takes no number of the reliable sequence.
    ///
    /// # Errors
    /// [`PublishError`]; nothing was changed then.
    pub fn publish_local(
        &mut self,
        now: Time,
        channel: &ChannelName,
        payload: Bytes,
        hops: u32,
    ) -> Result<Published, PublishError> {
        let published = self.publish.publish_local(&mut publish_env!(self), now, channel, payload, hops);
        self.dispatch(now);
        published
    }

    /// Sends a message in datagrams: best effort, forwarded only while it is younger than
    /// `lifetime`; of one non-empty key only the latest is delivered.
    ///
    /// # Errors
    /// [`PublishError`]; nothing was changed then.
    pub fn publish_volatile(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
        lifetime: Duration,
    ) -> Result<Published, PublishError> {
        let published =
            self.publish.publish_volatile(&mut publish_env!(self), now, channel, key, payload, lifetime);
        self.dispatch(now);
        published
    }

    /// Sets how the messages of one of this node's channels stand to those of its others, from the
    /// next one on. If this join has used all the channels that it may, nothing happens to a new one: it
    /// could not publish there anyway.
    pub fn set_priority(&mut self, channel: &ChannelName, priority: Priority) {
        self.publish.set_priority(&self.cx, channel, priority);
    }

    /// How the messages of a channel stand to those of this node's other channels.
    pub fn priority(&self, channel: &ChannelName) -> Priority {
        self.publish.priority(channel)
    }
}
