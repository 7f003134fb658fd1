//! The public `Node` methods for drivers that store messages on disk, or that fetch past messages from other
//! members.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{
    ArchiveScope, Batch, Body, ChannelName, Channels, LoggedBatch, Member, MemberRecord, MemberStatus,
    NodeId, Position, Route, Sequence, StreamId,
};

use crate::broadcast::{is_sent_in_chunks, is_verifiable};
use crate::context::Moment;
use crate::node::Node;
use crate::policy::{FilterView, Origination, Verdict};
use crate::publish::{Unacknowledged, publish_env};
use crate::store::{End, Retained, Retention, VerifyFn};
use crate::time::Time;

impl Node {
    /// Announces this node as an archive, and starts to collect batches for
    /// [`take_retained`](Self::take_retained). Call it right after [`new`](Self::new).
    pub fn set_archive(&mut self, now: Time) {
        self.set_archive_with(now, None);
    }

    /// Announces this node as an archive, as [`set_archive`](Self::set_archive) does. Also advertises
    /// `scope`, which describes the messages that the archive stores.
    pub fn set_archive_with(&mut self, now: Time, scope: Option<ArchiveScope>) {
        if self.cx.config.selective {
            Arc::make_mut(&mut self.cx.config).selective = false;
        }
        self.store.start_journal();
        self.membership.set_archive(&mut self.cx, now, scope);
        self.dispatch(now);
    }

    /// Adds a batch that the driver fetched from another member to this node's retention, so that later
    /// readers can get it from this node. The caller must already have verified the batch and applied the
    /// filters to it.
    pub fn retain(&mut self, logged: &LoggedBatch) {
        self.store.keep(&logged.stream, replayed(logged));
        let followed = |stream: &StreamId| self.broadcast.streams().follows(&self.cx, stream);
        if !followed(&logged.stream) {
            self.store.note_ended(&logged.stream, End::Copied(logged.batch.published_ms()), followed);
        }
    }

    /// Like [`retain`](Self::retain), for a batch from before this node's join. This node then also offers it to a
    /// neighbor that returns from an absence, together with the verified record of its `publisher`.
    pub fn restore(&mut self, now: Time, logged: &LoggedBatch, publisher: Option<&MemberRecord>) {
        self.retain(logged);
        let published = self.cx.moment_of(now, logged.batch.published_ms());
        self.broadcast.note_restored(&logged.stream, logged.batch.last(), published);
        if is_verifiable(&self.cx, &self.membership, &logged.stream) {
            return;
        }
        if let Some(record) = publisher {
            // Unlike a report that it has left, this one cannot override a publisher that is still running.
            self.membership.keep_former(Member { status: MemberStatus::Failed, record: record.clone() });
        } else {
            self.broadcast.note_unverifiable(logged.stream.origin);
        }
    }

    /// Returns the last message of a stream that live delivery will not bring, because it precedes this node's join.
    /// Returns `None` if this node does not follow the stream.
    #[must_use]
    pub fn history_end(&self, stream: &StreamId) -> Option<Sequence> {
        let follows = self.broadcast.streams().follows(&self.cx, stream);
        follows.then(|| self.last_before_join(stream))
    }

    /// Returns whether this node may retain messages or values from before the join of a neighbor.
    #[must_use]
    pub fn retains_history_of(&self, neighbor: NodeId) -> bool {
        let joined = self.links.up_to(neighbor).and_then(|link| link.status.keeps_messages_since());
        let Some(joined) = joined else { return false };
        let streams = self.broadcast.streams();
        let may_be_older = |stream: &StreamId| match streams.timeline_of(&self.cx, stream) {
            Some((_, timeline)) if streams.follows(&self.cx, stream) => {
                timeline.before(joined) > Sequence::ZERO
            }
            _ => !self.cx.is_own(stream),
        };
        self.retention().all_streams().any(may_be_older)
    }

    /// Retains only the keyed values of a replayed batch, as the latest values of their keys. To retain the
    /// whole batch, use [`retain`](Self::retain).
    pub fn retain_values(&mut self, logged: &LoggedBatch) {
        self.store.keep_values(&logged.stream, &replayed(logged));
        if self.cx.config.standalone {
            self.store.release_values(self.cx.me.wall_ms);
        }
    }

    /// Records the publish time of a verified keyed value, without retaining the value itself. Any value that
    /// this node later publishes for the key gets a later timestamp, and so supersedes it.
    ///
    /// Use this method for values that this node must not retain, such as those of a banned member.
    /// `published_ms` is in ms since 1970.
    pub fn note_value_date(&mut self, channel: &ChannelName, key: &[u8], published_ms: u64) {
        self.store.note_value_publish_time(channel, key, published_ms);
    }

    /// Returns whether any live member runs release 0.1.0. Such a member does not serve replays of past
    /// messages.
    #[must_use]
    pub fn has_legacy_member(&self) -> bool {
        let is_legacy =
            |member: &Member| member.status == MemberStatus::Alive && member.record.instance().is_none();
        self.has_legacy_neighbor() || self.membership.members().iter().any(is_legacy)
    }

    /// Returns the verified batches that entered retention since the last call. An archive must call this
    /// whenever it polls outputs.
    pub fn take_retained(&mut self) -> Vec<LoggedBatch> {
        let retained = self.store.take_journal();
        for logged in &retained {
            self.publish.unsynced_mut().add(&logged.stream, logged.batch.first());
        }
        retained
    }

    /// Makes this archive confirm a message in `channels` only once it is on disk, while no other neighbor is a
    /// custodian. The driver must then call [`note_synced`](Self::note_synced) after each sync.
    ///
    /// Old messages of these channels leave retention once they are on disk. So do all but the most recent messages and
    /// values, if this node is [standalone](crate::Config::standalone) and has had no neighbor for an hour.
    pub fn confirm_when_synced(&mut self, channels: Vec<Channels>) {
        self.store.set_archived(channels.clone());
        self.publish.unsynced_mut().set_channels(channels);
    }

    /// Records that all batches from [`take_retained`](Self::take_retained) are on disk, except in the streams for which
    /// `unsynced` returns a position. That is the message before the first one that is not.
    pub fn note_synced(&mut self, now: Time, unsynced: impl Fn(&StreamId) -> Option<Sequence>) {
        self.note_synced_or_deferred(now, unsynced, &[]);
    }

    /// Like [`note_synced`](Self::note_synced), for a driver that lets this node confirm some messages before their sync.
    /// The messages after the positions in `deferred` stay in retention, whatever `unsynced` returns.
    pub fn note_synced_or_deferred(
        &mut self,
        now: Time,
        unsynced: impl Fn(&StreamId) -> Option<Sequence>,
        deferred: &[(StreamId, Sequence)],
    ) {
        self.publish.on_synced(&mut publish_env!(self), unsynced);
        let deferred = deferred.iter().map(|(stream, position)| (stream, *position));
        self.store.note_synced(self.publish.unsynced_mut().positions().chain(deferred));
        if self.cx.config.standalone {
            self.store.release_values(self.cx.wall_ms(now));
            self.store.release_batches(|stream| self.broadcast.streams().needed_from(&self.cx, stream));
        }
        self.dispatch(now);
    }

    /// Returns whether a neighbor has begun to wait for a sync since the last call.
    pub fn take_sync_request(&mut self) -> bool {
        self.publish.unsynced_mut().take_awaited()
    }

    /// Returns whether a resolver query, a dial or a handshake is under way.
    #[must_use]
    pub fn is_searching(&self) -> bool {
        self.overlay.awaits_resolvers()
            || !self.cx.dials.is_empty()
            || self.links.iter().any(|link| link.counts() && !link.is_up())
    }

    /// Lets this node deliver a batch that arrives directly from its publisher without an
    /// [`Output::Verify`](crate::Output::Verify). The node calls `verify` if it later has to pass that batch on.
    ///
    /// A driver may enable this only if it authenticates the peer of every link by the key that is its node id,
    /// and protects the integrity of the link's frames.
    pub fn defer_verification(&mut self, verify: VerifyFn) {
        self.store.defer_verification(self.cx.me.mesh, verify);
    }

    /// Returns a view of the messages retained in memory.
    #[must_use]
    pub const fn retention(&self) -> Retention<'_> {
        Retention::new(&self.store)
    }

    /// Returns whether this node has received its baseline: the position of each stream at the time when this
    /// node joined. No message is delivered before the baseline is known.
    #[must_use]
    pub fn knows_baseline(&self) -> bool {
        self.broadcast.knows_baseline()
    }

    /// Returns whether this node is [selective](crate::Config::selective), has added `channels`, and has yet to learn
    /// the positions of their streams.
    #[must_use]
    pub fn awaits_positions(&self, channels: &Channels) -> bool {
        self.broadcast.streams().selection().is_pending_in(channels)
    }

    /// Returns this node's current position in each known stream of `channels`. Messages after those
    /// positions have not been delivered yet.
    pub fn positions(&self, channels: &Channels) -> impl Iterator<Item = Position> {
        let own = self.publish.accepted().map(|(channel, at)| (self.cx.own_stream(channel), at));
        let others = self.broadcast.streams().known_positions().map(|(stream, at)| (stream.clone(), at));
        own.chain(others)
            .filter(|(stream, _)| channels.contains(&stream.channel))
            .map(|(stream, contiguous)| Position { stream, contiguous })
    }

    /// Returns the sequence of the last message of a stream that is known to have been published before this
    /// node joined. The result does not depend on wall clocks.
    #[must_use]
    pub fn last_before_join(&self, stream: &StreamId) -> Sequence {
        self.broadcast.published_before(stream, None)
    }

    /// Returns the sequence of the last message of a stream that is known to be older than `age`. The result
    /// does not depend on wall clocks.
    #[must_use]
    pub fn last_older_than(&self, now: Time, stream: &StreamId, age: Duration) -> Sequence {
        self.broadcast.published_before(stream, Some(Moment::at(now).minus(age)))
    }

    /// Returns whether a node is a neighbor and a custodian, which retains messages for other members.
    #[must_use]
    pub fn is_custodian_neighbor(&self, node: NodeId) -> bool {
        self.links.flooding().any(|link| link.peer == node && link.status.is_custodian())
    }

    /// Returns whether this node has neighbors, and each has stated that it refuses a payload of `size` bytes.
    #[must_use]
    pub fn is_refused_by_all(&self, size: usize) -> bool {
        let mut neighbors = self.links.flooding().peekable();
        is_sent_in_chunks(size)
            && neighbors.peek().is_some()
            && neighbors.all(|link| link.status.refuses(size))
    }

    /// Returns whether any neighbor runs release 0.1.0. Such a neighbor does not serve replays of past
    /// messages.
    #[must_use]
    pub fn has_legacy_neighbor(&self) -> bool {
        !self.do_neighbors_offer(peerchannel_wire::Features::CUSTODY)
    }

    /// Returns whether the link to every neighbor has `features`.
    #[must_use]
    pub fn do_neighbors_offer(&self, features: peerchannel_wire::Features) -> bool {
        self.links.flooding().all(|link| link.features.contains(features))
    }

    /// Returns whether a filter or a ban applies to a stream.
    #[must_use]
    pub fn is_filtered(&self, stream: &StreamId) -> bool {
        !self.policy.passes_all(stream)
    }

    /// Returns the sequence of this node's last accepted message in a channel, in the current epoch.
    #[must_use]
    pub fn last_accepted(&self, channel: &ChannelName) -> Sequence {
        self.publish.last_accepted(channel)
    }

    /// Returns the messages that this node has sent and no neighbor has acknowledged, if it is
    /// [standalone](crate::Config::standalone). Those of a channel that has been idle for a minute are forgotten.
    /// [`leave`](Self::leave) treats those that are still awaited like uncommitted ones.
    #[must_use]
    pub fn unacknowledged(&self, now: Time) -> Vec<Unacknowledged> {
        self.publish.unacknowledged(&self.links, now).collect()
    }

    /// Requests delivery of the messages published in `channels` since `since_ms`, even in streams that this
    /// node only discovers later. `since_ms` is in ms since 1970.
    pub fn want_since(&mut self, now: Time, channels: Channels, since_ms: u64) {
        self.broadcast.want_since(channels, self.cx.moment_of(now, since_ms));
    }

    /// Returns whether this node has removed a member because it no longer accepts its certificate.
    #[must_use]
    pub fn has_expelled(&self, node: NodeId) -> bool {
        self.membership.certificates().has_expelled(node)
    }

    /// Applies propagation filters and bans to a replayed batch, and returns one verdict per message. Returns
    /// `None` if no filter or ban applies to the stream.
    pub fn judge_replayed(&mut self, stream: &StreamId, batch: &Batch) -> Option<Vec<Verdict>> {
        if self.has_expelled(stream.origin) {
            return Some(vec![Verdict::None; batch.count()]);
        }
        self.judge_stored(stream, batch)
    }

    /// Like [`judge_replayed`](Self::judge_replayed), for a batch that the caller knows to predate any expulsion of
    /// its publisher.
    pub fn judge_stored(&mut self, stream: &StreamId, batch: &Batch) -> Option<Vec<Verdict>> {
        if self.policy.passes_all(stream) {
            return None;
        }
        let (channel, origin) = (&stream.channel, stream.origin);
        let own = origin == self.cx.me.node;
        let origination = if own { Origination::Local } else { Origination::Remote };
        let judge = |(sequence, body): (Sequence, &Body)| {
            let Body::Payload(payload) = body else { return Verdict::LocalAndRemote };
            let key = &batch.key(sequence).cloned().unwrap_or_default();
            self.policy.judge(&FilterView {
                channel,
                origin,
                key,
                payload,
                hops: u32::from(!own),
                origination,
            })
        };
        Some(batch.messages().map(judge).collect())
    }
}

fn replayed(logged: &LoggedBatch) -> Retained {
    Retained { batch: logged.batch.clone(), hops: 1, route: Route::AllLinks }
}
