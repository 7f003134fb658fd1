//! Public methods of `Node` for publishing, receipts and custody.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{ChannelName, Features, LoggedBatch, Position, Predecessor, Sequence, StreamId};

use crate::config::FEW_STREAMS_MAX;
use crate::node::Node;
use crate::publish::{Priority, Role, TooManyCounts, Unsent, publish_env};
use crate::publish_error::{PublishError, Published};
use crate::time::Time;

impl Node {
    /// Sends more of this node's published messages, if a burst has left some of them queued. Returns whether
    /// the call produced new outputs.
    ///
    /// Call this method after executing all outputs and reporting to the node which send queues they filled.
    /// If the driver does not call it, the node resumes sending by itself after 10 ms.
    pub fn send_waiting(&mut self, now: Time) -> bool {
        let before = self.cx.outputs.len();
        self.publish.send_waiting(&mut publish_env!(self), now);
        self.dispatch(now);
        self.cx.outputs.len() > before || self.publish.has_signed()
    }

    /// Returns the number of channels that this node can use in one epoch without exceeding its own limit, or the
    /// default limit of a neighbor that runs an earlier release.
    #[must_use]
    pub fn channels_max(&self) -> usize {
        let own = self.cx.config.channels_per_join();
        if self.do_neighbors_offer(Features::MANY_STREAMS) {
            return own;
        }
        own.min(FEW_STREAMS_MAX / 2)
    }

    /// Makes this node hold each of its own batches after signing it, instead of sending it at once. From now
    /// on, a signed batch is sent only when [`send_signed`](Self::send_signed) releases it.
    pub fn hold_signed(&mut self) {
        self.publish.hold_signed();
    }

    /// Returns the batches that were [held](Self::hold_signed) since the last call. Call it whenever outputs
    /// are polled.
    pub fn take_signed(&mut self) -> Vec<LoggedBatch> {
        self.publish.take_signed()
    }

    /// Releases the held batch of `stream` whose first sequence number is `first`. The batch is sent as soon
    /// as all earlier batches of the stream have been sent.
    ///
    /// A [`rejoin`](Self::rejoin) signs the held messages again as new batches. This method has no effect on
    /// a batch from before the rejoin.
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
        self.broadcast.pin_channel(&mut self.cx, &channel);
        self.publish.add_custody_channel(&self.cx, channel);
    }

    /// Starts counting the members that have received one of this node's reliable messages, and returns a
    /// token. [`Event::Reached`](crate::Event::Reached) with that token is emitted once all members have the
    /// message. If that takes longer than `within`, the event reports the count so far.
    ///
    /// Each call costs every member about 90 bytes of traffic, and more if some members lack the message.
    /// Concurrent calls for several messages are coalesced.
    ///
    /// # Errors
    /// Returns [`TooManyCounts`] if 4096 counts are already pending.
    pub fn count_members_with(
        &mut self,
        now: Time,
        channel: &ChannelName,
        sequence: Sequence,
        within: Duration,
    ) -> Result<u64, TooManyCounts> {
        self.become_listed(now);
        let result = self.publish.count_members_with(&mut publish_env!(self), now, channel, sequence, within);
        self.dispatch(now);
        self.check_invariants();
        result
    }

    /// Accepts a reliable message, which is numbered, retained, and sent as soon as its batch is signed.
    /// [`Event::Committed`](crate::Event::Committed) reports when a custodian has it.
    ///
    /// Without a neighbor, the message is held until one connects.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the message is rejected. No state changes.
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

    /// Accepts a reliable message as the new value of a key. Members retain the latest value of each key for
    /// later [`History::Latest`](crate::History::Latest) requests. An empty payload deletes the key. An empty
    /// key publishes an ordinary message.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the message is rejected. No state changes.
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

    /// Accepts a message as [`publish_keyed`](Self::publish_keyed) does, but keeps the message's batch open
    /// until the next call of [`send_waiting`](Self::send_waiting). Messages enqueued in the meantime are
    /// added to that batch. A whole burst of messages, including its first, can therefore share one
    /// signature.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the message is rejected. No state changes.
    pub fn enqueue(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> Result<Published, PublishError> {
        self.enqueue_stamped(now, channel, key, payload, None)
    }

    /// Accepts a keyed value as [`enqueue`](Self::enqueue) does, but with a timestamp that the caller
    /// obtained earlier from [`value_stamp`](Self::value_stamp).
    ///
    /// If this node's previous value of the key has a later timestamp than `stamp_ms`, the later timestamp is
    /// used. For a message without a key, `stamp_ms` is ignored.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the message is rejected. No state changes.
    pub fn enqueue_stamped(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
        stamp_ms: Option<u64>,
    ) -> Result<Published, PublishError> {
        self.enqueue_message(now, channel, Unsent { stamp_ms, ..Unsent::new(key, payload) })
    }

    /// Accepts a message as [`enqueue_stamped`](Self::enqueue_stamped) does, including its id and headers.
    /// A driver receives those with [`take_attributed`](Self::take_attributed).
    ///
    /// # Errors
    /// Returns [`PublishError`] if the message is rejected. No state changes.
    pub fn enqueue_message(
        &mut self,
        now: Time,
        channel: &ChannelName,
        message: Unsent,
    ) -> Result<Published, PublishError> {
        self.note_publishing(now, message.payload.len());
        let published = self.publish.enqueue(&mut publish_env!(self), now, channel, message);
        self.dispatch(now);
        published
    }

    /// Declares that this node's stream in a channel [follows](peerchannel_wire::Batch::follows)
    /// `predecessor`, a message from an earlier run of the program. Call this method right after
    /// [enqueuing](Self::enqueue) the stream's first message.
    pub fn follow(&mut self, predecessor: Position) {
        self.set_predecessor(Predecessor::new(predecessor));
    }

    /// Like [`follow`](Self::follow), and also states whether an archive may have the message.
    pub fn set_predecessor(&mut self, predecessor: Predecessor) {
        self.publish.follow(predecessor);
    }

    /// Returns the timestamp for a value of `key` that is written now, in ms since 1970. This is normally the
    /// wall clock time. It is later if that is needed to supersede the key's latest known value.
    #[must_use]
    pub fn value_stamp(&self, now: Time, channel: &ChannelName, key: &[u8]) -> u64 {
        self.store.value_stamp(&self.cx.own_stream(channel), key, self.cx.wall_ms(now))
    }

    /// Sends a message to the nodes at most `hops` links away. With 0, it reaches only this node.
    ///
    /// The message is delivered at most once and does not consume a reliable sequence number. A neighbor whose send queue
    /// is full does not get it, so check [`poll_local_capacity`](Self::poll_local_capacity) first.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the message is rejected. No state changes.
    pub fn publish_local(
        &mut self,
        now: Time,
        channel: &ChannelName,
        payload: Bytes,
        hops: u32,
    ) -> Result<Published, PublishError> {
        self.become_member(now);
        let published = self.publish.publish_local(&mut publish_env!(self), now, channel, payload, hops);
        self.dispatch(now);
        published
    }

    /// Returns whether a hop-limited message in `channel` fits into the send queues of the neighbors that keep up. If
    /// not, [`Event::PublishReady`](crate::Event::PublishReady) follows.
    pub fn poll_local_capacity(&mut self, now: Time, channel: &ChannelName) -> bool {
        self.publish.poll_local_capacity(&mut publish_env!(self), now, channel)
    }

    /// Sends a best-effort message in datagrams. It is forwarded only while it is younger than `lifetime`.
    /// For a non-empty key, only the latest value is delivered.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the message is rejected. No state changes.
    pub fn publish_volatile(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
        lifetime: Duration,
    ) -> Result<Published, PublishError> {
        self.become_member(now);
        let published =
            self.publish.publish_volatile(&mut publish_env!(self), now, channel, key, payload, lifetime);
        self.dispatch(now);
        published
    }

    /// Delivers the reliable messages that this node publishes from now on, as [`Config::echo`](crate::Config::echo)
    /// does. Unlike that setting, it does not affect history.
    pub const fn enable_echo(&mut self) {
        self.publish.enable_echo();
    }

    /// Returns whether this node delivers its own reliable messages.
    #[must_use]
    pub fn has_echo(&self) -> bool {
        self.cx.config.echo || self.publish.has_echo()
    }

    /// Sets a channel's priority relative to this node's other channels. The priority applies from the
    /// channel's next message on.
    ///
    /// A node may use only a limited number of channels per join. Once that limit is reached, publishing in a
    /// new channel fails, and this method has no effect on a new channel either.
    pub fn set_priority(&mut self, channel: &ChannelName, priority: Priority) {
        self.publish.set_priority(&self.cx, channel, priority);
    }

    /// Makes a channel a live feed from its next batch on, or an ordinary channel again with `None`.
    ///
    /// Readers do not slow a live feed down. A member skips the messages that would delay later ones by more than about
    /// `delay`, including earlier ordinary ones, and reports a gap. The limit on channels applies as for [`set_priority`](Self::set_priority).
    pub fn set_max_delay(&mut self, channel: &ChannelName, delay: Option<Duration>) {
        self.publish.set_max_delay(&self.cx, channel, delay);
    }

    /// Returns a channel's priority relative to this node's other channels.
    pub fn priority(&self, channel: &ChannelName) -> Priority {
        self.publish.priority(channel)
    }

    /// Returns whether a channel has so little in flight that a message of `size` bytes may overtake the blocked
    /// messages of other channels. Such messages cannot delay [`Event::PublishReady`](crate::Event::PublishReady) forever.
    #[must_use]
    pub fn is_quiet(&self, channel: &ChannelName, size: usize) -> bool {
        self.publish.is_quiet(&self.cx, channel, size)
    }

    /// Requests an extra [`Event::PublishReady`](crate::Event::PublishReady) for when the channel's messages, if any,
    /// have left the publish window. A blocked message may then be [quiet](Self::is_quiet), even though other channels
    /// keep the window full for minutes.
    pub fn notify_when_drained(&mut self, channel: &ChannelName) {
        self.publish.notify_when_drained(channel);
    }
}
