//! The stream table, which holds the state of other publishers' streams.
//!
//! Neighbors could announce any number of streams, so the table is bounded. Streams that were only announced
//! are evicted in favor of those with verified messages (docs/protocol.md section 7).
//!
//! An origin that has reached `channels_per_origin_max` may start another stream only if one of its streams
//! is idle. The idle stream then stops counting against `channels_per_origin_max`. It stays in the table,
//! because digests, baselines and acknowledgements need its position. It therefore still counts against
//! `streams_max`, and against the origin's share of `streams_max`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use peerchannel_wire::{ChannelName, Epoch, NodeId, Sequence, StreamId};

use super::dormant::{Cause, Dormant, DormantStreams};
use super::floor::Floors;
use super::inbound::Inbound;
use super::local::LocalStreams;
use super::positions::CachedFingerprint;
use super::reports::RecentReports;
use super::selection::OwnSelection;
use crate::config::{Config, ended_runs_max};
use crate::context::{Depth, Moment, StreamList, TokenBucket, check_bound};
use crate::input::LinkId;
use crate::links::Links;
use crate::time::Time;

/// Number of streams that each search for an idle stream may examine before its rate limit applies (a guess).
/// This node runs such a search when an origin at its channel limit starts another stream.
const EXAMINED_MIN: usize = 16;

/// Maximum number of times per second that this node scans all streams of one origin for an idle stream (a
/// guess).
///
/// This node searches for an idle stream whenever an origin at its channel limit starts another stream. The
/// rate limit bounds the work that an origin can cause by starting streams that are then refused.
const PASSES_PER_SECOND: usize = 4;

/// The evidence that a stream exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// A neighbor has advertised the stream.
    Advertised,
    /// A message of the stream has arrived. If the stream table is full, such a stream may evict one that was
    /// only advertised.
    Received,
}

/// The reason why a stream cannot be followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FollowError {
    /// The stream belongs to an old epoch of its publisher whose streams this node has already expired, or to
    /// an even earlier epoch.
    Stale,
    /// A limit on the number of streams is reached.
    Full,
    /// This node has not selected the stream's channel.
    Unselected,
}

/// The positions of all local and remote streams, and the messages that are held back.
#[derive(Debug)]
pub(crate) struct StreamTable {
    /// The streams of other publishers.
    pub(super) table: StreamList<Inbound>,
    pub(super) local: LocalStreams,
    pub(super) selection: OwnSelection,
    /// The cached fingerprint. Invariant: `None` whenever a position has changed since it was computed.
    pub(super) fingerprint: Option<CachedFingerprint>,
    /// Whether this node is a custodian. The `publish` component sets this flag.
    pub(super) custodian: bool,
    /// Whether this node has skipped a message of any stream because it had opted out of that stream.
    pub(super) skipped: bool,
    pub(super) reports: RecentReports,
    /// For each origin, the *retired* epochs: those whose streams this node has expired and no longer
    /// accepts.
    floors: Floors,
    pub(super) dormant: DormantStreams,
    /// This node's epoch before its last rejoin.
    pub(super) previous_epoch: Option<Epoch>,
    /// The time of the newest message of any stream that was evicted from `dormant`.
    pub(super) evicted: Option<Moment>,
    /// The time of the newest message that this node can no longer offer to a returning neighbor.
    pub(super) forgotten: Option<Moment>,
    /// For each origin, the highest epoch of a silent stream that was evicted from `dormant`. Further messages of
    /// that epoch could be duplicates, so this node refuses them and reports a possible loss.
    evicted_epochs: BTreeMap<NodeId, Epoch>,
    /// The state for origins that have reached their channel limit, `per_origin_max`, keyed by origin and
    /// epoch. Each entry lists the channels that count against the limit.
    ///
    /// When such an origin starts another stream, this node searches the list for an idle channel to replace.
    /// The entry's token bucket limits the rate of those searches.
    counted: BTreeMap<(NodeId, Epoch), (VecDeque<ChannelName>, TokenBucket)>,
    /// A cached range of indices in `table` that contains no evictable stream. A stream cannot be evicted
    /// once one of its messages has been verified.
    ///
    /// Without this cache, a full table would be searched again for every refused message. The range is
    /// cleared when the table changes.
    all_proven: Range<usize>,
    /// Bytes in all hold-back buffers.
    pub(super) held_bytes: usize,
    /// Whether this node has ever refused a message for its size.
    pub(super) has_refused: bool,
    streams_max: usize,
    per_origin_max: usize,
    /// Maximum number of streams per origin and epoch, including idle streams. The lower limit
    /// `per_origin_max` can be exceeded by idle streams, but this one cannot.
    per_join_max: usize,
}

impl StreamTable {
    pub(crate) fn new(config: &Config, me: NodeId) -> Self {
        let runs_max = ended_runs_max(config.retention_bytes).min(config.streams_max);
        Self {
            table: StreamList::default(),
            local: LocalStreams::default(),
            selection: OwnSelection::new(me),
            fingerprint: None,
            custodian: true,
            skipped: false,
            reports: RecentReports::default(),
            floors: Floors::new(runs_max),
            dormant: DormantStreams::new(config.streams_max, config.past_streams_max(), runs_max),
            previous_epoch: None,
            evicted: None,
            forgotten: None,
            evicted_epochs: BTreeMap::new(),
            held_bytes: 0,
            has_refused: false,
            counted: BTreeMap::new(),
            all_proven: 0..0,
            streams_max: config.streams_max,
            per_origin_max: config.active_channels(),
            per_join_max: config.channels_per_join(),
        }
    }

    pub(crate) fn get(&self, id: &StreamId) -> Option<&Inbound> {
        self.table.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: &StreamId) -> Option<&mut Inbound> {
        self.table.get_mut(id)
    }

    pub(crate) const fn local(&self) -> &LocalStreams {
        &self.local
    }

    pub(crate) const fn local_mut(&mut self) -> &mut LocalStreams {
        &mut self.local
    }

    /// Returns the bytes in all hold-back buffers.
    pub(crate) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns the number of remote streams.
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&StreamId, &Inbound)> {
        self.table.iter()
    }

    /// Iterates over the remote streams in `from..until`. See [`StreamList::between`].
    pub(crate) fn between(
        &self,
        from: Option<&StreamId>,
        until: Option<&StreamId>,
    ) -> impl ExactSizeIterator<Item = (&StreamId, &Inbound)> {
        self.table.between(from, until)
    }

    pub(crate) fn of_origin(&self, origin: NodeId) -> impl Iterator<Item = (&StreamId, &Inbound)> {
        self.table.of_origin(origin)
    }

    /// Returns the number of followed streams of an origin in one epoch.
    pub(crate) fn count(&self, origin: NodeId, epoch: Epoch) -> usize {
        self.table.places_of(origin, epoch).len()
    }

    /// Returns the number of streams with the same origin and epoch that sort before this one.
    pub(crate) fn rank(&self, id: &StreamId) -> usize {
        self.table.place(id).unwrap_or_else(|place| place) - self.table.places_of(id.origin, id.epoch).start
    }

    /// Returns the positions of a channel's streams, except those that were only advertised.
    pub(crate) fn positions_in(
        &self,
        channel: &ChannelName,
    ) -> impl Iterator<Item = ((NodeId, Epoch), Sequence)> {
        self.known_positions()
            .filter(|(id, _)| id.channel == *channel)
            .map(|(id, at)| ((id.origin, id.epoch), at))
    }

    /// Returns the positions of all remote streams, except those that were only advertised.
    pub(crate) fn known_positions(&self) -> impl Iterator<Item = (&StreamId, Sequence)> {
        let followed =
            self.table.iter().filter(|(_, inbound)| inbound.proven || inbound.contiguous > Sequence::ZERO);
        let followed = followed.map(|(id, inbound)| (id, inbound.processed()));
        followed.chain(self.dormant.silent().map(|(id, dormant)| (id, dormant.position)))
    }

    /// Drops the state of a closed link from every stream.
    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.local.remove_link(id);
        for (_, inbound) in self.table.iter_mut() {
            inbound.remove_link(id);
        }
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(crate) fn check(&self, config: &Config, links: &Links, depth: Depth) {
        check_bound("bytes held back", self.held_bytes, config.hold_back_bytes + config.max_message);
        check_bound("streams", self.len(), config.streams_max);
        if depth != Depth::Full {
            return;
        }
        self.local.check(links);
        let held: usize = self.table.iter().map(|(_, inbound)| inbound.held_bytes()).sum();
        debug_assert!(held == self.held_bytes, "{held} bytes are held back, not {}", self.held_bytes);
        self.floors.check();
        self.dormant.check();
        debug_assert!(self.evicted_epochs.len() <= self.streams_max, "{} crowded", self.evicted_epochs.len());
    }

    /// Returns the state of a stream, after adding the stream to the table if it is unknown. A new stream
    /// starts after the sequence `baseline`.
    pub(crate) fn follow(
        &mut self,
        id: &StreamId,
        baseline: Sequence,
        evidence: Evidence,
        now: Time,
    ) -> Result<&mut Inbound, FollowError> {
        if !self.selection.includes(id) {
            return Err(FollowError::Unselected);
        }
        let place = match self.table.place(id) {
            Ok(place) => place,
            Err(_) => {
                self.reserve_slot(id, evidence, now)?;
                let mut inbound = Inbound::new(baseline, now);
                if let Some(dormant) = self.dormant.remove(id).filter(|it| it.cause != Cause::Restored) {
                    inbound.skip_to(dormant.position);
                    inbound.seen = dormant.position;
                    inbound.unfetched = dormant.unfetched;
                    inbound.timeline = dormant.timeline;
                }
                self.all_proven = 0..0;
                self.table.insert(id.clone(), inbound)
            }
        };
        Ok(self.table.at_mut(place))
    }

    /// Checks that a new stream is allowed, and evicts another one for it if necessary.
    fn reserve_slot(&mut self, id: &StreamId, evidence: Evidence, now: Time) -> Result<(), FollowError> {
        // A neighbor may have the end of a dormant stream, whose position rules out duplicates.
        let resumes = evidence == Evidence::Advertised && self.is_dormant_through(id, Sequence::ZERO);
        if !resumes && self.is_retired(id.origin, id.epoch) {
            return Err(FollowError::Stale);
        }
        if self.evicted_epochs.get(&id.origin).is_some_and(|last| id.epoch <= *last) {
            return Err(FollowError::Full);
        }
        if (self.per_origin_max..self.per_join_max).contains(&self.count(id.origin, id.epoch)) {
            self.release_idle(id, evidence, now)?;
        }
        let siblings = self.table.places_of(id.origin, id.epoch);
        let candidates = if siblings.len() >= self.per_join_max {
            siblings
        } else if self.table.len() >= self.streams_max {
            0..self.table.len()
        } else {
            return Ok(());
        };
        if evidence == Evidence::Advertised || candidates == self.all_proven {
            return Err(FollowError::Full);
        }
        let unproven = self.table.at(candidates.clone()).find(|(_, inbound)| !inbound.proven);
        let Some(evicted) = unproven.map(|(id, _)| id.clone()) else {
            self.all_proven = candidates;
            return Err(FollowError::Full);
        };
        if let Some(inbound) = self.table.remove(&evicted) {
            self.note_removed(&evicted, &inbound);
        }
        Ok(())
    }

    /// Makes a new stream fit within the channel limit of its origin, which has reached that limit. To do so,
    /// stops counting one of the origin's idle streams against the limit.
    ///
    /// If the origin has no idle stream, a stream that neighbors only advertised may be evicted instead. That
    /// happens only if a message of the new stream has arrived.
    fn release_idle(&mut self, id: &StreamId, evidence: Evidence, now: Time) -> Result<(), FollowError> {
        let (counted, budget) = self.counted.entry((id.origin, id.epoch)).or_insert_with(|| {
            let siblings = self.table.at(self.table.places_of(id.origin, id.epoch));
            let channels = siblings.take(self.per_origin_max).map(|(other, _)| other.channel.clone());
            (channels.collect(), TokenBucket::default())
        });
        let sibling = |channel: &ChannelName| StreamId { channel: channel.clone(), ..*id };
        let rate = PASSES_PER_SECOND * self.per_origin_max;
        let (mut examined, mut idle, mut unproven) = (0, None, None);
        while idle.is_none()
            && let Some(channel) = counted.get(examined)
            && (examined < EXAMINED_MIN || budget.take(now, rate, Duration::from_secs(1)))
        {
            match self.table.get(&sibling(channel)).filter(|inbound| !inbound.is_idle()) {
                None => idle = Some(examined),
                Some(inbound) if !inbound.proven => unproven = unproven.or(Some(examined)),
                Some(_) => {}
            }
            examined += 1;
        }
        let Some(index) = idle.or(unproven.filter(|_| evidence == Evidence::Received)) else {
            counted.rotate_left(examined);
            return Err(FollowError::Full);
        };
        counted.rotate_left(index);
        let replaced = counted.pop_front();
        counted.push_back(id.channel.clone());
        if let Some(evicted) =
            replaced.filter(|_| idle.is_none()).and_then(|name| self.table.remove(&sibling(&name)))
        {
            self.held_bytes -= evicted.held_bytes();
            self.all_proven = 0..0;
        }
        Ok(())
    }

    fn note_removed(&mut self, id: &StreamId, inbound: &Inbound) {
        self.all_proven = 0..0;
        self.held_bytes -= inbound.held_bytes();
        if self.count(id.origin, id.epoch) < self.per_origin_max {
            self.counted.remove(&(id.origin, id.epoch));
        }
    }

    /// Keeps only the position of a stream that was taken out of the table, from which it resumes if more messages arrive.
    ///
    /// If its publisher has ended its epoch, this node follows no new stream of the same origin in the same or an earlier
    /// epoch from then on.
    pub(super) fn make_dormant(&mut self, id: &StreamId, inbound: Inbound, cause: Cause) {
        self.note_removed(id, &inbound);
        if cause == Cause::Ended {
            self.floors.retire(id.origin, id.epoch);
        }
        let position = inbound.processed();
        if position == Sequence::ZERO {
            return; // the stream was only advertised
        }
        let mut timeline = inbound.timeline;
        timeline.record(Moment::at(inbound.progress), position);
        self.insert_dormant(id, Dormant { position, unfetched: inbound.unfetched, timeline, cause });
    }

    pub(super) fn insert_dormant(&mut self, id: &StreamId, dormant: Dormant) {
        self.dormant.insert(id, dormant);
        while let Some((oldest, evicted)) = self.dormant.evict() {
            self.evicted = self.evicted.max(Some(evicted.newest()));
            self.forgotten = self.forgotten.max(self.evicted);
            if evicted.cause == Cause::Silent {
                _ = raise_epoch(&mut self.evicted_epochs, &oldest, self.streams_max);
            }
        }
    }

    /// Returns whether this node has followed a dormant stream to a position of at least `through`.
    pub(crate) fn is_dormant_through(&self, id: &StreamId, through: Sequence) -> bool {
        self.dormant.get(id).is_some_and(|it| it.cause != Cause::Restored && it.position >= through)
    }

    /// Allows new streams of an origin's `epoch`, even if this node has already expired the streams of a
    /// later epoch. Called when the origin is known to have joined in `epoch`. See [`Floors::exempt`].
    pub(crate) fn readmit(&mut self, origin: NodeId, epoch: Epoch) {
        self.floors.exempt(origin, epoch);
    }

    /// Returns whether this node rejects new streams of an origin's `epoch`, because it has already expired
    /// streams of that epoch or a later one.
    pub(crate) fn is_retired(&self, origin: NodeId, epoch: Epoch) -> bool {
        self.floors.bars(origin, epoch)
    }

    /// Returns the highest epoch of an origin among all streams that this node follows or has followed. The
    /// callback `counts` filters the streams that it still follows: it gets the time at which a stream last
    /// advanced, and returns whether to include the stream.
    pub(crate) fn highest_epoch(&self, origin: NodeId, counts: impl Fn(Time) -> bool) -> Option<Epoch> {
        let followed =
            self.table.of_origin(origin).filter(|(_, inbound)| inbound.proven && counts(inbound.progress));
        let dormant = self.dormant.of_origin(origin).map(|(id, _)| id);
        let streams = followed.map(|(id, _)| id).chain(dormant).map(|id| id.epoch).max();
        streams.max(self.floors.highest(origin)).max(self.evicted_epochs.get(&origin).copied())
    }

    /// Returns whether this node may have expired an unknown stream earlier and then forgotten that it did.
    /// This node records the epochs of expired streams per origin in `floors`, but evicts entries when that
    /// map is full.
    pub(super) fn is_below_lost_floor(&self, id: &StreamId) -> bool {
        self.floors.may_have_barred(id.epoch)
            && self.table.get(id).is_none()
            && !self.is_dormant_through(id, Sequence::ZERO)
    }
}

/// A counter that gives each stream its index, starting from zero, among the streams of the same origin and
/// epoch. The caller must pass the streams in sorted order.
#[derive(Debug, Default)]
pub(crate) struct JoinRanks {
    join: Option<(NodeId, Epoch)>,
    rank: usize,
}

impl JoinRanks {
    pub(crate) fn next(&mut self, id: &StreamId) -> usize {
        let join = Some((id.origin, id.epoch));
        self.rank = if std::mem::replace(&mut self.join, join) == join { self.rank + 1 } else { 0 };
        self.rank
    }
}

/// Records a stream's epoch in `last`, a map from each origin to its highest epoch. If the map then has more
/// than `max` entries, evicts the entry with the lowest epoch and returns that epoch.
fn raise_epoch(last: &mut BTreeMap<NodeId, Epoch>, id: &StreamId, max: usize) -> Option<Epoch> {
    let epoch = last.entry(id.origin).or_insert(id.epoch);
    *epoch = (*epoch).max(id.epoch);
    // The lowest epoch is the oldest join, which is least likely to appear again.
    if last.len() <= max {
        return None;
    }
    let oldest = last.iter().min_by_key(|(_, epoch)| **epoch).map(|(node, _)| *node)?;
    last.remove(&oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn streams(streams_max: usize, channels_per_origin_max: usize) -> StreamTable {
        let config = Config { streams_max, channels_per_origin_max, ..Config::default() };
        StreamTable::new(&config, NodeId::from_bytes([0; 32]))
    }

    fn seq(n: u64) -> Sequence {
        Sequence::new(n).unwrap()
    }

    #[test]
    fn dormant_stream_resumes_from_its_stored_position() {
        let id = |origin| StreamId {
            origin: NodeId::from_bytes([origin; 32]),
            epoch: Epoch::new(1).unwrap(),
            channel: ChannelName::new("c").unwrap(),
        };
        let mut streams = streams(2, 2);
        let follow = |streams: &mut StreamTable, id| {
            let inbound = streams.follow(&id, Sequence::ZERO, Evidence::Received, Time::ZERO)?;
            inbound.proven = true;
            Ok(inbound.contiguous.get())
        };
        for origin in 1..=3 {
            assert_eq!(follow(&mut streams, id(origin)), Ok(0));
            streams.get_mut(&id(origin)).unwrap().skip_to(seq(7));
            let inbound = streams.table.remove(&id(origin)).unwrap();
            streams.make_dormant(&id(origin), inbound, Cause::Silent);
        }
        assert!(streams.is_dormant_through(&id(2), seq(7)) && !streams.is_dormant_through(&id(2), seq(8)));
        assert_eq!(follow(&mut streams, id(2)), Ok(7));
        assert_eq!(follow(&mut streams, id(1)), Err(FollowError::Full), "there was room for two");
    }

    #[test]
    fn idle_streams_do_not_count_against_an_origins_channel_limit() {
        let id = |number: usize| StreamId {
            origin: NodeId::from_bytes([1; 32]),
            epoch: Epoch::new(1).unwrap(),
            channel: ChannelName::new(&number.to_string()).unwrap(),
        };
        let mut streams = streams(16, 2);
        let follow = |streams: &mut StreamTable, number| {
            let inbound = streams.follow(&id(number), Sequence::ZERO, Evidence::Received, Time::ZERO);
            inbound.map(|inbound| inbound.proven = true).is_ok()
        };
        assert!(follow(&mut streams, 0));
        for number in 1..8 {
            assert!(follow(&mut streams, number) && !follow(&mut streams, number + 1));
            streams.get_mut(&id(number)).unwrap().skip_to(seq(7));
        }
        assert!(!follow(&mut streams, 8));
        assert_eq!(streams.get(&id(1)).unwrap().contiguous, seq(7));
    }

    #[test]
    fn stream_table_rejects_streams_of_a_retired_or_older_epoch() {
        let id = |epoch, channel: &str| StreamId {
            origin: NodeId::from_bytes([1; 32]),
            epoch: Epoch::new(epoch).unwrap(),
            channel: ChannelName::new(channel).unwrap(),
        };
        let mut streams = streams(100, 2);
        for channel in ["a", "b"] {
            streams.follow(&id(5, channel), Sequence::ZERO, Evidence::Received, Time::ZERO).unwrap().proven =
                true;
        }
        let follow = |streams: &mut StreamTable, id| {
            streams.follow(&id, Sequence::ZERO, Evidence::Received, Time::ZERO).map(|_| ())
        };
        assert_eq!(follow(&mut streams, id(5, "c")), Err(FollowError::Full));
        let inbound = streams.table.remove(&id(5, "a")).unwrap();
        streams.make_dormant(&id(5, "a"), inbound, Cause::Ended);
        assert_eq!(follow(&mut streams, id(5, "a")), Err(FollowError::Stale));
        assert_eq!(follow(&mut streams, id(4, "z")), Err(FollowError::Stale));
        assert_eq!(follow(&mut streams, id(6, "a")), Ok(()));
    }

    #[test]
    fn full_table_evicts_an_advertised_stream_for_one_whose_message_has_arrived() {
        let id = |channel: &str| StreamId {
            origin: NodeId::from_bytes([1; 32]),
            epoch: Epoch::new(1).unwrap(),
            channel: ChannelName::new(channel).unwrap(),
        };
        let mut streams = streams(100, 2);
        let mut follow =
            |id: &StreamId, evidence| streams.follow(id, Sequence::ZERO, evidence, Time::ZERO).is_ok();
        assert!(follow(&id("lie"), Evidence::Advertised) && follow(&id("another"), Evidence::Advertised));
        assert!(!follow(&id("more"), Evidence::Advertised));
        assert!(follow(&id("real"), Evidence::Received));
        assert_eq!(streams.len(), 2);
    }

    #[test]
    fn new_stream_takes_the_slot_of_an_idle_stream_even_if_many_others_are_busy() {
        let id = |number: usize| StreamId {
            origin: NodeId::from_bytes([1; 32]),
            epoch: Epoch::new(1).unwrap(),
            channel: ChannelName::new(&format!("{number:03}")).unwrap(),
        };
        let mut streams = streams(1000, 100);
        for number in 0..200 {
            let position = seq(u64::from(number >= 40));
            assert!(
                streams.follow(&id(number), position, Evidence::Advertised, Time::ZERO).is_ok(),
                "{number}"
            );
        }
    }
}
