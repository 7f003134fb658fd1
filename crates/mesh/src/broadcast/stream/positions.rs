//! Queries for this node's positions in its own and other publishers' streams, and a cached fingerprint of
//! all positions.

use std::time::Duration;

use peerchannel_wire::{ChannelName, Epoch, Features, Fingerprint, NodeId, Sequence, StreamId};

use super::dormant::{Cause, Dormant};
use super::expiry::has_ended;
use super::table::StreamTable;
use crate::broadcast::env::Env;
use crate::config::LEGACY_CHANNELS_MAX;
use crate::context::Context;
use crate::links::Link;
use crate::time::Time;

/// Time for which digests still list a stream after it has ended. After that, digests omit the stream, since
/// nodes expire it at different times and would disagree. `repair::catch_up` sends the omitted streams to a
/// returning neighbor.
pub(crate) const COMPARED_AFTER_END: Duration = Duration::from_secs(60);

/// Maximum time for which this node caches the fingerprint of all its stream positions. A change of any
/// position invalidates the cache sooner.
///
/// Digests are sent and received about once per second, so most of them can use the cached value. The
/// drawback is that an ended stream may be removed from the fingerprint up to this much later.
const FINGERPRINT_LIFETIME: Duration = Duration::from_secs(2);

pub(crate) type Positions = Vec<(StreamId, Sequence)>;

/// The fingerprint of all positions, and when it was computed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CachedFingerprint {
    at: Time,
    /// The fingerprint of all stream positions, or `None` if no stream has a position.
    fingerprint: Option<Fingerprint>,
}

impl StreamTable {
    /// Records the last message that was sent in a local stream.
    pub(crate) fn record_sent(&mut self, channel: &ChannelName, last: Sequence) {
        self.local.set_sent(channel, last);
    }

    /// Includes a local stream's messages up to `through` in digests.
    pub(crate) fn advertise(&mut self, channel: &ChannelName, through: Sequence) {
        self.local.advertise(channel, through);
        self.fingerprint = None;
    }

    /// Resets this node's own streams for a new epoch. The stream of each listed channel continues after the
    /// given sequence.
    ///
    /// The streams of the current epoch become dormant if neighbors may advertise them. This node would otherwise take
    /// them for unknown ones, and pull them all.
    pub(crate) fn restart_local(&mut self, env: &Env<'_>, positions: Vec<(ChannelName, Sequence)>) {
        for (channel, position, timeline) in self.local.restart(positions) {
            if position > Sequence::ZERO && !env.store.is_isolated() {
                let dormant = Dormant { position, unfetched: Sequence::ZERO, timeline, cause: Cause::Ended };
                self.insert_dormant(&env.cx.own_stream(&channel), dormant);
            }
        }
        self.previous_epoch = Some(env.cx.me.epoch);
        self.fingerprint = None;
    }

    /// Returns whether a stream is of this node's previous epoch, which may have had too many to keep them dormant.
    pub(crate) fn is_forgotten_own(&self, cx: &Context, stream: &StreamId) -> bool {
        stream.origin == cx.me.node
            && self.previous_epoch == Some(stream.epoch)
            && self.dormant.is_half_full()
    }

    /// Returns two sequence numbers for a stream. The first is this node's position. The second marks the
    /// last hole: every message after it, up to the position, has arrived.
    pub(crate) fn position_and_gap(&self, cx: &Context, stream: &StreamId) -> (Sequence, Sequence) {
        if stream.origin == cx.me.node && stream.epoch == cx.me.epoch {
            return (self.local.sent(&stream.channel), Sequence::ZERO);
        }
        let inbound = self.get(stream);
        inbound.map_or_else(Default::default, |inbound| (inbound.contiguous, inbound.gapless_after))
    }

    /// Returns this node's position in a local or remote stream.
    pub(crate) fn position_of(&self, cx: &Context, stream: &StreamId) -> Sequence {
        if stream.origin == cx.me.node && stream.epoch == cx.me.epoch {
            return self.local.sent(&stream.channel);
        }
        self.get(stream).map_or(Sequence::ZERO, |inbound| inbound.contiguous)
    }

    /// Returns whether this node follows a stream, so that more of its messages may arrive.
    pub(crate) fn follows(&self, cx: &Context, stream: &StreamId) -> bool {
        let own = stream.origin == cx.me.node && stream.epoch == cx.me.epoch;
        own || (self.get(stream).is_some() && self.selection.includes(stream))
    }

    /// Returns whether a neighbor may be ignoring some streams of `origin` in `epoch`. That is the case if
    /// the neighbor runs release 0.1.0, and the origin has more streams than that release follows by default.
    pub(crate) fn exceeds_legacy_limit(
        &self,
        cx: &Context,
        link: &Link,
        origin: NodeId,
        epoch: Epoch,
    ) -> bool {
        let is_own = (origin, epoch) == (cx.me.node, cx.me.epoch);
        let count = || if is_own { self.local.len() } else { self.count(origin, epoch) };
        !link.features.contains(Features::CUSTODY) && count() > LEGACY_CHANNELS_MAX
    }

    /// Returns whether a message may be in a swarmed batch, whose arrival reveals nothing about the state of the tree.
    pub(crate) fn is_swarmed(&self, stream: &StreamId, sequence: Sequence) -> bool {
        self.get(stream).is_some_and(|inbound| inbound.flow.is_swarmed(sequence))
    }

    /// Returns the fingerprint of all positions that this node compares with a neighbor, or `None` if there are none.
    pub(crate) fn fingerprint_all(&mut self, env: &Env<'_>, now: Time, link: &Link) -> Option<Fingerprint> {
        if link.has_all_channels()
            && let Some(summed) =
                self.fingerprint.filter(|summed| now.since(summed.at) < FINGERPRINT_LIFETIME)
        {
            return summed.fingerprint;
        }
        let own = self.local.advertised_between(env.cx, None, None).collect();
        let mut positions = self.positions(env, now, link, &own, (None, None)).peekable();
        let fingerprint = positions.peek().is_some().then(|| Fingerprint::of(positions));
        if link.has_all_channels() {
            self.fingerprint = Some(CachedFingerprint { at: now, fingerprint });
        }
        fingerprint
    }

    /// Returns this node's positions in the streams with ids in `from..until` that both ends of `link` follow, in
    /// stream order. The caller passes the positions of this node's own streams in `own`.
    pub(crate) fn positions<'a>(
        &'a self,
        env: &Env<'_>,
        now: Time,
        link: &Link,
        own: &'a Positions,
        (from, until): (Option<&'a StreamId>, Option<&'a StreamId>),
    ) -> impl Iterator<Item = (&'a StreamId, Sequence)> {
        let inside =
            move |id: &StreamId| from.is_none_or(|from| from <= id) && until.is_none_or(|until| id < until);
        let mut others = self
            .table
            .between(from, until)
            .filter(move |(id, _)| link.follows(id) && self.selection.includes(id))
            .filter(move |(id, inbound)| {
                // Omit ended streams, unless a message of them arrived here recently.
                let fresh = inbound.proven && now.since(inbound.progress) < COMPARED_AFTER_END;
                fresh || !(inbound.over || has_ended(env.cx, env.membership, id))
            })
            .map(|(id, inbound)| (id, inbound.contiguous))
            .peekable();
        let mut own = own.iter().filter(move |(id, _)| link.follows(id)).map(|(id, at)| (id, *at)).peekable();
        let merged = std::iter::from_fn(move || match (own.peek(), others.peek()) {
            (Some(mine), Some(theirs)) if mine > theirs => others.next(),
            (Some(_), _) => own.next(),
            (None, _) => others.next(),
        });
        merged.filter(move |(id, at)| *at > Sequence::ZERO && inside(id))
    }
}
