//! Merges live delivery and catch-up into one ordered sequence per stream. No I/O.
//!
//! ```text
//!  unknown ── a first item that may be a repeat, or follow unread messages ──┐
//!     ▼                                                                      ▼
//!  flowing ── a gap that an archive may fill ──────────────────────► parked: live items are held
//!     ▲                                                                      │
//!     └──── catch-up has found the position, and supplied or reported the hole
//! ```
//!
//! Live items arrive in order, and catch-up resumes from a position taken from the gate. The first copy of a
//! message passes, whichever path delivers it, and the second is dropped.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use peerchannel_catchup::{Cut, Standing};
use peerchannel_mesh::GapReason;
use peerchannel_wire::{Position, Sequence, StreamId};

use super::queue::Queued as _;
use crate::platform::WallClock;
use crate::types::Incoming;

/// Maximum number of tracked streams, which then take about 10 MiB. Above it, the gate evicts the less
/// recently active half.
const STREAMS_MAX: usize = 1 << 16;

/// The number of streams, and their part of all tracked ones as a divisor, that must advance before catch-up shrinks the
/// cursor. A round of catch-up visits every stream.
const CHANGED_MIN: usize = 512;
const CHANGED_SHARE: usize = 8;

/// Number of runs, each one epoch of one publisher, whose streams survive an eviction (a guess). The gate evicts the others
/// whenever the number of streams has doubled, so that the calls of a script do not fill it.
const RUNS_KEPT: usize = 6144;

/// Maximum number of streams that can be parked (paused until a hole is filled). It equals the core's default
/// stream limit. At the limit, the gate reports further gaps immediately.
const PARKED_MAX: usize = 1 << 14;

/// Size at which the gate removes obsolete entries from its `deferred` map. It is larger than the number of
/// streams that a backlog can hold.
const DEFERRED_MAX: usize = 1 << 19;

/// Tracks one subscription's position in each stream, to drop duplicates and to hold back messages after a
/// hole.
#[derive(Debug)]
pub(super) struct Gate {
    streams: HashMap<StreamId, Track>,
    /// The number of streams, apart from parked ones, above which idle ones are evicted.
    evict_above: usize,
    parked: BTreeMap<StreamId, Parked>,
    /// The last sequence of each stream that was put in the subscription's backlog. Items in the backlog
    /// reach the gate later.
    deferred: HashMap<StreamId, Sequence>,
    /// Remaining capacity for buffering the live items of parked streams, in bytes.
    room: usize,
    /// Whether the gate holds a stream back at a gap instead of reporting the gap. Set if an archive may have
    /// the missing messages.
    parks: bool,
    /// The streams of the subscription's history, or `None` for a subscription without history.
    ///
    /// Each value is the sequence at which that stream's history ends. A value of `None` means that the
    /// history continues up to the stream's first live item.
    replayed: Option<HashMap<StreamId, Option<Sequence>>>,
    /// The cursor's horizon: the time of the newest stream whose position the cursor has dropped, in ms since
    /// 1970. A stream that is no newer than this may have been read, even if the gate has no position for it.
    horizon_ms: u64,
    /// The streams whose position has changed since catch-up last collected the positions.
    changed: HashSet<StreamId>,
    forgotten_ms: u64,
    clock: WallClock,
}

#[derive(Debug, Default)]
struct Track {
    /// The last sequence that the gate has let through, as a message or as part of a gap.
    passed: Sequence,
    /// The last message that the gate has let through. It is tracked apart from `passed`, so that a message
    /// is still delivered after it was reported lost.
    delivered: Sequence,
    /// Whether live delivery has supplied any item of this stream.
    ///
    /// Before the first such item, the core may skip messages that it considers history. After it, every
    /// message up to the core's position has been either delivered or filtered out.
    is_live: bool,
    /// When the stream was last active, in ms since 1970.
    active_ms: u64,
}

#[derive(Debug, Default)]
struct Parked {
    /// The last sequence of the hole.
    through: Sequence,
    held: Vec<Incoming>,
    /// The sequence just before the stream's first live item. Set only while the gate does not know how far
    /// the subscription has read the stream.
    unplaced: Option<Sequence>,
}

impl Gate {
    /// Creates a gate that buffers at most `room` bytes for parked streams.
    pub(super) fn new(room: usize, clock: WallClock) -> Self {
        let (streams, parked, deferred, changed) = Default::default();
        Self {
            streams,
            evict_above: 2 * RUNS_KEPT,
            parked,
            deferred,
            room,
            parks: false,
            replayed: None,
            horizon_ms: 0,
            changed,
            forgotten_ms: 0,
            clock,
        }
    }

    /// Records which streams the subscription's history includes. Each stream's history extends up to its
    /// first live item. `horizon_ms` is the time of the newest stream whose position the cursor has dropped.
    pub(super) fn follow_history(&mut self, replayed: BTreeSet<StreamId>, horizon_ms: u64) {
        self.replayed = Some(replayed.into_iter().map(|stream| (stream, None)).collect());
        self.horizon_ms = horizon_ms;
    }

    /// Sets the position at which the history ends in each stream.
    ///
    /// If there is a hole between that position and the stream's first live item, the gate parks the stream.
    /// Such a hole can occur because the core may skip messages from before this node joined.
    pub(super) fn end_history_at(&mut self, cut: &Cut) {
        for (stream, end) in self.replayed.iter_mut().flatten() {
            *end = cut.get(stream).copied();
        }
    }

    /// Stores the stream positions that the cursor is about to drop. The gate needs them to keep detecting
    /// duplicates in those streams.
    pub(super) fn take_over(&mut self, positions: Vec<(StreamId, Sequence)>, horizon_ms: u64) {
        self.horizon_ms = horizon_ms;
        for (stream, position) in positions {
            self.place(&stream, position);
        }
    }

    pub(super) const fn set_parks(&mut self, parks: bool) {
        self.parks = parks;
    }

    pub(super) const fn parks(&self) -> bool {
        self.parks
    }

    /// Processes an item from live delivery, and returns the part of it to deliver now. Returns `None` if the
    /// item is a duplicate, or if its stream is waiting for catch-up.
    pub(super) fn admit(&mut self, item: Incoming) -> Option<Incoming> {
        let Some((stream, first, last)) = item.span() else { return Some(item) };
        let published_ms = if let Incoming::Message(message) = &item { message.published_ms() } else { 0 };
        if self.needs_position(&stream, first, published_ms) {
            let before = first.previous();
            self.parked
                .insert(stream.clone(), Parked { through: before, held: Vec::new(), unplaced: Some(before) });
        } else if let Some(passed) = self.skips_from(&stream, first) {
            self.park(&stream, passed, first.previous());
        }
        let is_recoverable = self.is_recoverable(&item);
        if let Some(parked) = self.parked.get_mut(&stream) {
            if item.size() <= self.room && !is_recoverable {
                self.room -= item.size();
                parked.held.push(item);
            } else {
                // Drop the held items: catch-up fetches them again.
                self.room += parked.held.drain(..).map(|item| item.size()).sum::<usize>();
                parked.through = parked.through.max(last);
            }
            return None;
        }
        if self.parks && is_recoverable && self.parked.len() < PARKED_MAX {
            let passed = self.track(&stream).passed.max(first.previous());
            self.park(&stream, passed, last);
            return None;
        }
        self.track(&stream).is_live = true;
        self.pass(item)
    }

    /// Admits consecutive live messages in one step. Returns `false` if they must be admitted one by one.
    pub(super) fn admit_run(&mut self, stream: &StreamId, first: Sequence, last: Sequence) -> bool {
        if self.parked.contains_key(stream)
            || self.needs_position(stream, first, 0)
            || self.skips_from(stream, first).is_some()
        {
            return false;
        }
        let track = self.track(stream);
        track.is_live = true;
        let is_new = first > track.delivered;
        if is_new {
            track.passed = last;
            track.delivered = last;
        }
        is_new
    }

    /// Advances a stream's position past `item`, and returns the part of the item that is not a duplicate.
    pub(super) fn pass(&mut self, mut item: Incoming) -> Option<Incoming> {
        let Some((stream, first, last)) = item.span() else { return Some(item) };
        let track = self.track(&stream);
        match &mut item {
            Incoming::Gap(gap) if last > track.passed => gap.first = first.max(track.passed.next()),
            Incoming::Message(_) if last > track.delivered => track.delivered = last,
            _ => return None,
        }
        track.passed = last;
        Some(item)
    }

    /// Records that a live item went into the backlog.
    pub(super) fn defer(&mut self, item: &Incoming) {
        let Some((stream, first, last)) = item.span() else { return };
        if self.deferred.len() > DEFERRED_MAX {
            self.deferred
                .retain(|stream, last| self.streams.get(stream).is_some_and(|track| track.passed < *last));
        }
        // A stream whose position is unknown is parked when the item leaves the backlog.
        if !self.streams.contains_key(&stream)
            && !self.needs_position(&stream, first, 0)
            && !self.is_unplaced(&stream)
        {
            self.track(&stream).passed = first.previous();
        }
        self.deferred.insert(stream, last);
    }

    pub(super) fn has_position(&self, stream: &StreamId) -> bool {
        self.streams.contains_key(stream)
    }

    /// Returns whether a message has gone into the backlog, and later items cannot overtake it. They can if its
    /// stream is parked.
    pub(super) fn is_deferred(&self, position: &Position) -> bool {
        self.deferred.get(&position.stream) >= Some(&position.contiguous)
            && !self.parked.contains_key(&position.stream)
    }

    /// Clears the deferred positions once the backlog is empty.
    pub(super) fn clear_deferred(&mut self) {
        self.deferred = HashMap::new();
    }

    /// Holds back a new stream from an outbox until catch-up has delivered `predecessor`, the last message of
    /// that outbox's previous run. Does nothing if that message was already delivered.
    pub(super) fn order_after(&mut self, stream: &StreamId, predecessor: &Position) {
        let is_next =
            self.streams.get(&predecessor.stream).is_some_and(|track| track.passed >= predecessor.contiguous);
        if is_next || self.parked.len() >= PARKED_MAX {
            return;
        }
        let first = Sequence::ZERO.next();
        if self.needs_position(stream, first, 0) {
            self.parked.insert(
                stream.clone(),
                Parked { through: first, held: Vec::new(), unplaced: Some(Sequence::ZERO) },
            );
        } else if !self.is_unplaced(stream) {
            self.park(stream, Sequence::ZERO, first);
        }
    }

    /// Parks a stream at position `read` until catch-up has filled the hole up to `through`. Returns `false`
    /// if an item after `read` was already delivered.
    pub(super) fn park(&mut self, stream: &StreamId, read: Sequence, through: Sequence) -> bool {
        let track = self.track(stream);
        if track.passed > read {
            return false;
        }
        track.passed = read;
        if through > read {
            let parked = self.parked.entry(stream.clone()).or_default();
            parked.through = parked.through.max(through);
        }
        true
    }

    /// Resumes each parked stream whose hole has been filled, and returns the items that were buffered for
    /// it. `read` returns how far catch-up has read a stream.
    pub(super) fn release(&mut self, read: impl Fn(&StreamId) -> Option<Sequence>) -> Vec<Incoming> {
        let filled = self.parked.extract_if(.., |stream, parked| read(stream) >= Some(parked.through));
        let mut held = Vec::new();
        for (stream, parked) in filled.collect::<Vec<_>>() {
            if let Some(position) = parked.unplaced.and(read(&stream)) {
                self.place(&stream, position);
            }
            held.extend(parked.held);
        }
        self.room += held.iter().map(Incoming::size).sum::<usize>();
        held.into_iter().filter_map(|item| self.pass(item)).collect()
    }

    /// Returns a snapshot of the read positions and holes, for catch-up.
    ///
    /// `delivered` holds the core's recent stream positions. The core may be ahead of the gate in a stream
    /// that is not parked and has no backlog. The messages in between were then filtered out, so the snapshot
    /// counts them as read.
    pub(super) fn standing(&mut self, delivered: &Cut) -> Standing {
        let changed = std::mem::take(&mut self.changed);
        let read = |stream: &StreamId| {
            let track = self.streams.get(stream)?;
            let is_flowing = track.is_live
                && self.deferred.get(stream) <= Some(&track.passed)
                && !self.parked.contains_key(stream);
            let filtered =
                delivered.get(stream).copied().filter(|position| is_flowing && *position > track.passed);
            let is_news = filtered.is_some() || changed.contains(stream) || self.parked.contains_key(stream);
            is_news.then(|| (stream.clone(), filtered.unwrap_or(track.passed)))
        };
        let unplaced = |(stream, parked): (&StreamId, &Parked)| Some((stream.clone(), parked.unplaced?));
        let is_undelivered = |stream: &&StreamId| {
            self.streams.get(stream).is_some_and(|track| track.delivered == Sequence::ZERO)
        };
        let mut standing = Standing::default();
        standing.undelivered = self.parked.keys().filter(is_undelivered).cloned().collect();
        standing.read =
            changed.iter().chain(delivered.keys()).chain(self.parked.keys()).filter_map(read).collect();
        standing.holes =
            self.parked.iter().map(|(stream, parked)| (stream.clone(), parked.through)).collect();
        standing.unplaced = self.parked.iter().filter_map(unplaced).collect();
        standing.forgotten_ms = self.forgotten_ms;
        standing
    }

    pub(super) fn parked(&self) -> usize {
        self.parked.len()
    }

    /// Returns whether so many streams have advanced since the last [`standing`](Self::standing) that catch-up should
    /// shrink the cursor.
    pub(super) fn has_many_changes(&self) -> bool {
        self.changed.len() >= CHANGED_MIN.max(self.streams.len() / CHANGED_SHARE)
    }

    /// Returns whether a stream must wait until catch-up has found out how far the subscription has read it.
    ///
    /// It must wait if its first live item may be a duplicate, or if unread messages may precede that item.
    fn needs_position(&self, stream: &StreamId, first: Sequence, published_ms: u64) -> bool {
        if self.streams.contains_key(stream)
            || self.parked.contains_key(stream)
            || self.parked.len() >= PARKED_MAX
        {
            return false;
        }
        if let Some(end) = self.replayed.as_ref().and_then(|replayed| replayed.get(stream)) {
            return self.parks && end.is_some_and(|end| first > end.next());
        }
        let may_repeat = self.horizon_ms > 0 && stream.epoch.get().max(published_ms) <= self.horizon_ms;
        may_repeat || (self.parks && self.replayed.is_some() && first.get() > 1)
    }

    /// Checks whether there is a hole between a stream's position and `first`, its first live item. Returns
    /// the position if the stream must be parked because of that hole.
    fn skips_from(&self, stream: &StreamId, first: Sequence) -> Option<Sequence> {
        let track = self.streams.get(stream).filter(|track| !track.is_live && first > track.passed.next())?;
        (self.parks && !self.parked.contains_key(stream) && self.parked.len() < PARKED_MAX)
            .then_some(track.passed)
    }

    /// Returns whether an item is a gap that an archive may fill, and that the subscription would rather wait for.
    const fn is_recoverable(&self, item: &Incoming) -> bool {
        let Incoming::Gap(gap) = item else { return false };
        let wants_recent = gap.skipped && self.replayed.is_none();
        matches!(gap.reason, GapReason::Gone | GapReason::TimedOut) && !wants_recent
    }

    fn is_unplaced(&self, stream: &StreamId) -> bool {
        self.parked.get(stream).is_some_and(|parked| parked.unplaced.is_some())
    }

    /// Sets a stream's read position as determined by catch-up.
    fn place(&mut self, stream: &StreamId, position: Sequence) {
        let was_changed = self.changed.contains(stream);
        let track = self.track(stream);
        track.passed = track.passed.max(position);
        track.delivered = track.delivered.max(position);
        if !was_changed || track.passed == position {
            self.changed.remove(stream);
        }
    }

    fn track(&mut self, stream: &StreamId) -> &mut Track {
        if self.streams.len() > self.evict_above + self.parked.len() {
            self.evict_idle(stream);
        }
        if !self.changed.contains(stream) {
            self.changed.insert(stream.clone());
        }
        let track = self.streams.entry(stream.clone()).or_default();
        track.active_ms = self.clock.now_ms();
        track
    }

    fn evict_idle(&mut self, active: &StreamId) {
        let mut runs = HashMap::new();
        for (stream, track) in &self.streams {
            let active_ms = runs.entry((stream.origin, stream.epoch)).or_default();
            *active_ms = track.active_ms.max(*active_ms);
        }
        let idle_run_ms = newest_beyond(runs.values().copied().collect(), RUNS_KEPT);
        let mut idle_stream_ms = None;
        if self.streams.len() > STREAMS_MAX + self.parked.len() {
            let times = self.streams.values().map(|track| track.active_ms).collect();
            idle_stream_ms = newest_beyond(times, STREAMS_MAX / 2);
        }
        let is_idle = |stream: &StreamId, track: &mut Track| {
            // Catch-up is about to collect a position that has changed, unless there is no archive.
            let is_uncollected = self.parks && self.changed.contains(stream);
            let is_old_run = runs.get(&(stream.origin, stream.epoch)).copied() <= idle_run_ms;
            let is_old = (is_old_run && !is_uncollected) || Some(track.active_ms) <= idle_stream_ms;
            is_old && stream != active && !self.parked.contains_key(stream)
        };
        let evicted: Vec<_> = self.streams.extract_if(is_idle).collect();
        for (stream, track) in evicted {
            if self.changed.remove(&stream) {
                self.forgotten_ms = self.forgotten_ms.max(track.active_ms);
            }
        }
        self.evict_above = (2 * self.streams.len()).clamp(2 * RUNS_KEPT, STREAMS_MAX);
    }
}

/// Returns the newest of `times` that is not among the `kept` newest.
fn newest_beyond(mut times: Vec<u64>, kept: usize) -> Option<u64> {
    let index = times.len().checked_sub(kept + 1)?;
    Some(*times.select_nth_unstable(index).1)
}

#[cfg(test)]
mod tests {
    use peerchannel_mesh::{Delivery, DeliveryLane};
    use peerchannel_wire::{ChannelName, Epoch, MemberName, NodeId};

    use super::*;
    use crate::types::{Gap, Message};

    fn seq(number: u64) -> Sequence {
        Sequence::new(number).unwrap()
    }

    fn stream(epoch: u64) -> StreamId {
        let channel = ChannelName::new("c").unwrap();
        StreamId { origin: NodeId::from_bytes([1; 32]), epoch: Epoch::new(epoch).unwrap(), channel }
    }

    fn message(number: u64) -> Incoming {
        let (key, payload) = Default::default();
        let (stream, sequence, lane) = (stream(1), seq(number), DeliveryLane::Reliable);
        let delivery =
            Delivery { stream, sequence, lane, hops: 1, published_ms: 0, key, payload, own: false };
        Incoming::Message(Message::new(delivery, peerchannel_wire::Attributes::NONE, MemberName::default()))
    }

    fn gap(first: u64, last: u64) -> Incoming {
        Incoming::Gap(Gap::new(stream(1), MemberName::default(), seq(first), seq(last), GapReason::Gone))
    }

    /// Returns a gate with a buffer for two messages, and one stream parked because messages 2 and 3 are
    /// missing.
    fn parked() -> Gate {
        let mut gate = Gate::new(
            2 * message(1).size(),
            WallClock::custom(|| std::time::UNIX_EPOCH + std::time::Duration::from_millis(7)),
        );
        gate.set_parks(true);
        assert_eq!([message(1), gap(2, 3)].map(|item| gate.admit(item)), [Some(message(1)), None]);
        gate
    }

    #[test]
    fn buffered_messages_are_delivered_once_when_hole_is_filled() {
        let mut gate = parked();
        assert_eq!([4, 5].map(|number| gate.admit(message(number))), [None, None]);
        assert_eq!(gate.release(|_| Some(seq(2))), []);
        assert!((2..=4).all(|number| gate.pass(message(number)).is_some()));
        assert_eq!(gate.release(|_| Some(seq(4))), [message(5)]);
        assert!(!gate.admit_run(&stream(1), seq(5), seq(6)) && gate.admit_run(&stream(1), seq(6), seq(7)));
    }

    #[test]
    fn gate_treats_messages_dropped_from_its_full_buffer_as_missing() {
        let mut gate = parked();
        assert!((4..=7).all(|number| gate.admit(message(number)).is_none()));
        let standing = gate.standing(&[(stream(1), seq(7))].into());
        assert_eq!((standing.read[&stream(1)], standing.holes[&stream(1)]), (seq(1), seq(6)));
        assert_eq!(gate.release(|_| Some(seq(6))), [message(7)]);
    }

    #[test]
    fn only_a_subscription_with_history_waits_for_what_a_live_feed_has_skipped() {
        let Incoming::Gap(gap) = gap(1, 3) else { unreachable!() };
        let skipped = Incoming::Gap(Gap { skipped: true, ..gap });
        for has_history in [false, true] {
            let mut gate = Gate::new(usize::MAX, WallClock::default());
            gate.set_parks(true);
            if has_history {
                gate.follow_history(BTreeSet::new(), 0);
            }
            assert_eq!(gate.admit(skipped.clone()).is_none(), has_history);
        }
    }

    #[test]
    fn backlog_does_not_order_a_later_run_behind_a_parked_stream() {
        let mut gate = parked();
        gate.defer(&message(4));
        let last = Position { stream: stream(1), contiguous: seq(4) };
        assert!(!gate.is_deferred(&last));
        gate.release(|_| Some(seq(3)));
        assert!(gate.is_deferred(&last));
    }

    #[test]
    fn message_is_delivered_even_after_it_was_reported_as_lost() {
        let mut gate =
            Gate::new(0, WallClock::custom(|| std::time::UNIX_EPOCH + std::time::Duration::from_millis(7)));
        let passed = [message(1), gap(1, 9), gap(2, 9), message(2)].map(|item| gate.admit(item));
        assert_eq!(passed, [Some(message(1)), Some(gap(2, 9)), None, Some(message(2))]);
    }

    #[test]
    fn gate_buffers_possible_duplicates_until_the_read_position_is_known() {
        let mut gate = Gate::new(usize::MAX, WallClock::default());
        gate.take_over(Vec::new(), 1);
        assert_eq!([1, 2, 3].map(|number| gate.admit(message(number))), [None, None, None]);
        assert!(gate.admit_run(&stream(2), seq(1), seq(1)), "a later stream is new");
        assert_eq!(gate.release(|_| None), []);
        assert_eq!(gate.release(|_| Some(seq(2))), [message(3)]);
    }

    #[test]
    fn gate_waits_for_catch_up_if_an_unknown_stream_arrives_without_its_beginning() {
        let mut gate = Gate::new(usize::MAX, WallClock::default());
        gate.set_parks(true);
        gate.follow_history([stream(2)].into(), 0);
        assert!(gate.admit(message(5)).is_none() && gate.admit_run(&stream(2), seq(5), seq(5)));
        assert_eq!(gate.standing(&Cut::new()).unplaced, [(stream(1), seq(4))].into());
        assert_eq!([3, 4].map(|read| gate.release(|_| Some(seq(read)))), [vec![], vec![message(5)]]);
    }

    #[test]
    fn gate_detects_messages_missing_between_history_and_live_delivery() {
        let mut gate = Gate::new(usize::MAX, WallClock::default());
        gate.set_parks(true);
        gate.follow_history([stream(1), stream(2)].into(), 0);
        gate.end_history_at(&[(stream(1), seq(1)), (stream(2), seq(4))].into());
        assert!(gate.admit(message(5)).is_none() && gate.admit_run(&stream(2), seq(5), seq(5)));
        assert_eq!(gate.standing(&Cut::new()).holes, [(stream(1), seq(4))].into());
    }

    #[test]
    fn backlogged_messages_do_not_count_as_read() {
        let mut gate = Gate::new(usize::MAX, WallClock::default());
        gate.take_over(Vec::new(), 1);
        (1..=3).for_each(|number| gate.defer(&message(number)));
        assert_eq!((gate.admit(message(1)), gate.release(|_| Some(seq(0)))), (None, vec![message(1)]));
        assert_eq!(gate.admit(message(2)), Some(message(2)));
        assert_eq!(gate.standing(&[(stream(1), seq(3))].into()).read, [(stream(1), seq(2))].into());
    }

    #[test]
    fn gate_detects_a_hole_if_a_live_message_skips_past_the_replayed_position() {
        let mut gate = Gate::new(usize::MAX, WallClock::default());
        gate.set_parks(true);
        gate.take_over(vec![(stream(1), seq(5))], 0);
        assert_eq!(gate.standing(&[(stream(1), seq(10))].into()).read, Cut::new());
        assert_eq!(gate.admit(message(11)), None);
        assert_eq!(gate.standing(&Cut::new()).holes, [(stream(1), seq(10))].into());
    }

    #[test]
    fn gate_evicts_the_oldest_runs_but_not_the_many_channels_of_one() {
        let ticks = std::sync::atomic::AtomicU64::new(0);
        let tick = move || ticks.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let clock =
            WallClock::custom(move || std::time::UNIX_EPOCH + std::time::Duration::from_millis(tick()));
        let mut gate = Gate::new(0, clock);
        let topic =
            |number: u64| StreamId { channel: ChannelName::new(&number.to_string()).unwrap(), ..stream(1) };
        for number in 0..40_000 {
            assert!(gate.admit_run(&stream(number + 2), seq(1), seq(1)));
            assert!(gate.admit_run(&topic(number % 15_000), seq(number + 1), seq(number + 1)));
        }
        assert!((0..15_000).all(|number| gate.has_position(&topic(number))));
        assert!(gate.has_position(&stream(40_001)) && !gate.has_position(&stream(2)));
    }

    #[test]
    fn parked_stream_keeps_its_position_when_others_are_evicted() {
        let mut gate = parked();
        (2..STREAMS_MAX as u64 + 10)
            .for_each(|epoch| assert!(gate.admit_run(&stream(epoch), seq(1), seq(1))));
        let standing = gate.standing(&Cut::new());
        assert!(standing.read.len() < STREAMS_MAX && standing.read.contains_key(&stream(1)));
        assert_eq!(standing.forgotten_ms, 7);
    }
}
