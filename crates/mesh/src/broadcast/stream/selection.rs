//! The channels whose streams this node follows, and the time from which it needs each of them.
//!
//! A full member follows every channel from its join on. A selective member adds and removes channels, and each
//! addition is like a join for that channel: nothing of it is delivered until a neighbor has sent the timelines of
//! its streams, which show what was published before (docs/protocol.md section 4.19).

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::{ChannelName, Channels, NodeId, Position, Sequence, StreamId};

use super::inbound::Inbound;
use super::table::StreamTable;
use crate::context::{ChannelMap, Context, Moment, Timer};
use crate::input::LinkId;
use crate::time::Time;

/// Time after the first complete answer to a selection in which the timelines of other neighbors can still show that messages
/// precede it (a guess). Timelines are not signed, so they must not skip messages at any later time.
const LATE_ANSWERS_FOR: Duration = Duration::from_secs(10);

/// The channels that this node follows.
#[derive(Debug)]
pub(crate) struct OwnSelection {
    me: NodeId,
    channels: ChannelMap<Start>,
    /// Counts the changes of what neighbors are told.
    serial: u64,
    // Invariant: both are at most `serial`.
    answered: u64,
    completed: u64,
    /// When an added channel last got a complete answer.
    completed_at: Option<Time>,
    is_needed: bool,
}

/// When an entry was added to the selection.
#[derive(Debug, Clone, Copy)]
struct Start {
    since: Moment,
    /// The first selection that included the entry's channels.
    serial: u64,
}

impl OwnSelection {
    pub(super) fn new(me: NodeId) -> Self {
        let mut channels = ChannelMap::default();
        channels.entries.insert(Channels::All, Start { since: Moment::EARLIEST, serial: 0 });
        Self { me, channels, serial: 0, answered: 0, completed: 0, completed_at: None, is_needed: false }
    }

    /// Replaces the entries. This node needs all of them from `since` on, or from earlier if it did already.
    fn replace(&mut self, channels: &BTreeSet<Channels>, since: Moment) {
        let before = self.announced();
        let fresh = Start { since, serial: self.serial + 1 };
        let start_of = |key| {
            self.channels.covering(key).fold(fresh, |start, old| Start {
                since: start.since.min(old.since),
                serial: start.serial.min(old.serial),
            })
        };
        self.channels.entries = channels.iter().map(|key| (key.clone(), start_of(key))).collect();
        if self.announced() != before {
            self.serial += 1;
        }
    }

    /// Records that no further timelines are awaited for the selection `serial`.
    pub(crate) fn note_answered(&mut self, serial: u64) {
        self.answered = serial.clamp(self.answered, self.serial);
    }

    /// Records that a neighbor that knows every stream has sent the timelines for the selection `serial`.
    pub(crate) fn note_completed(&mut self, now: Time, serial: u64) {
        let completed = serial.clamp(self.completed, self.serial);
        if self.starts().any(|start| self.completed < start.serial && start.serial <= completed) {
            self.completed_at = Some(now);
        }
        self.completed = completed;
    }

    /// Sets whether this node stands in or is about to, so that its neighbors may have no other source.
    pub(crate) const fn set_needed(&mut self, is_needed: bool) {
        self.is_needed = is_needed;
    }

    pub(super) fn age_by(&mut self, lasted: Duration) {
        for start in self.channels.entries.values_mut() {
            start.since = start.since.minus(lasted);
        }
    }

    pub(crate) const fn serial(&self) -> u64 {
        self.serial
    }

    pub(crate) const fn answered(&self) -> u64 {
        self.answered
    }

    /// Returns the selection as neighbors are told it.
    pub(crate) fn announced(&self) -> BTreeSet<Channels> {
        if self.has_all() { [Channels::All].into() } else { self.channels.entries.keys().cloned().collect() }
    }

    /// Returns whether this node follows and forwards every channel.
    pub(crate) fn has_all(&self) -> bool {
        self.channels.has_all()
    }

    /// Returns whether this node follows a stream. It follows those of its earlier runs in any channel.
    pub(crate) fn includes(&self, stream: &StreamId) -> bool {
        self.has_all() || stream.origin == self.me || self.channels.includes(&stream.channel)
    }

    /// Returns whether every selected channel has its timelines.
    pub(crate) fn is_settled(&self) -> bool {
        self.answered == self.serial || self.starts().all(|start| start.serial <= self.answered)
    }

    /// Returns whether a channel is selected, and its messages must wait for its timelines.
    pub(crate) fn is_pending(&self, channel: &ChannelName) -> bool {
        if self.answered == self.serial {
            return false;
        }
        self.channels
            .matching(channel)
            .map(|start| start.serial)
            .min()
            .is_some_and(|first| first > self.answered)
    }

    /// Like [`is_pending`](Self::is_pending), for the channels of a subscription.
    pub(crate) fn is_pending_in(&self, channels: &Channels) -> bool {
        self.channels
            .covering(channels)
            .map(|start| start.serial)
            .min()
            .is_some_and(|first| first > self.answered)
    }

    /// Returns the time from which this node needs a channel, if a timeline may still skip what precedes that.
    fn needed_since(&self, now: Time, channel: &ChannelName) -> Option<Moment> {
        let is_recent = self.completed_at.is_some_and(|at| now.since(at) < LATE_ANSWERS_FOR);
        if !is_recent && self.channels.matching(channel).any(|start| start.serial <= self.completed) {
            return None;
        }
        self.channels.matching(channel).map(|start| start.since).min()
    }

    fn starts(&self) -> impl Iterator<Item = &Start> {
        self.channels.entries.values()
    }
}

impl StreamTable {
    pub(crate) const fn selection(&self) -> &OwnSelection {
        &self.selection
    }

    pub(crate) const fn selection_mut(&mut self) -> &mut OwnSelection {
        &mut self.selection
    }

    /// Changes the channels that this node follows. It needs the added ones from `since` on.
    ///
    /// The streams of removed channels stay at their positions. Neighbors can still pull their messages, and none is
    /// delivered again if the channel returns.
    pub(crate) fn select(&mut self, cx: &mut Context, channels: &BTreeSet<Channels>, since: Moment) {
        let shrinks = self.selection.channels.entries.keys().any(|key| !channels.contains(key));
        let serial = self.selection.serial;
        self.selection.replace(channels, since);
        if self.selection.serial != serial {
            self.fingerprint = None;
        }
        if !shrinks || self.selection.has_all() {
            return;
        }
        self.skipped = true;
        for (stream, inbound) in self.table.iter_mut() {
            if !self.selection.includes(stream) {
                self.held_bytes -= inbound.freeze();
                cx.timers.cancel(&Timer::Repair(stream.clone()));
            }
        }
    }

    /// Returns the skipped messages of a stream that this node fetches if a neighbor asks for them, exclusive at the
    /// start. Live delivery waits for such a fetch, so a selecting node makes none unless the mesh needs it.
    pub(crate) fn fetchable(&self, stream: &StreamId) -> Option<(Sequence, Sequence)> {
        let fetches = self.selection.has_all() || self.selection.is_needed;
        if fetches { self.get(stream)?.skipped() } else { None }
    }

    /// Returns the time before which a timeline may skip a stream's messages. Once one has been delivered for the
    /// selection, none may be skipped, because the subscriber would see a hole without a gap.
    pub(crate) fn skippable_before(&self, now: Time, stream: &StreamId) -> Option<Moment> {
        let since = self.selection.needed_since(now, &stream.channel)?;
        let has_delivered = |inbound: &Inbound| {
            inbound.gapless_after < inbound.contiguous && Moment::at(inbound.progress) >= since
        };
        if self.get(stream).is_some_and(has_delivered) { None } else { Some(since) }
    }

    /// Skips a stream's messages up to `through`, because they precede the selection of their channel. Unlike
    /// history, they are fetched if a neighbor asks for them. `position` is that of the neighbor `from`.
    pub(crate) fn skip_unselected(
        &mut self,
        now: Time,
        from: LinkId,
        position: &Position,
        through: Sequence,
    ) {
        let Some(inbound) = self.table.get_mut(&position.stream) else { return };
        inbound.progress = now;
        inbound.repair = None;
        inbound.sources.note(from, position.contiguous);
        self.held_bytes -= inbound.skip_unwanted(through);
        self.fingerprint = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ChannelName {
        ChannelName::new(text).unwrap()
    }

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn replace(selection: &mut OwnSelection, seconds: u64, entries: &[&str]) {
        let entry = |text: &&str| if *text == "*" { Channels::All } else { Channels::One(name(text)) };
        selection.replace(&entries.iter().map(entry).collect(), Moment::at(at(seconds)));
    }

    #[test]
    fn added_channel_waits_for_the_answer_to_a_selection_that_includes_it() {
        let mut selection = OwnSelection::new(NodeId::from_bytes([0; 32]));
        replace(&mut selection, 1, &["a"]);
        replace(&mut selection, 2, &["a", "b"]);
        assert!(!selection.is_pending(&name("a")), "it has been followed since the join");
        selection.note_answered(1);
        assert!(selection.is_pending(&name("b")) && !selection.is_settled());
        selection.note_answered(u64::MAX);
        assert!(selection.is_settled());
        replace(&mut selection, 4, &["b", "c"]);
        assert!(selection.is_pending(&name("c")), "an answer cannot cover later selections");
    }

    #[test]
    fn standing_in_neither_delays_nor_moves_the_start_of_a_subscribed_channel() {
        let mut selection = OwnSelection::new(NodeId::from_bytes([0; 32]));
        replace(&mut selection, 0, &[]);
        replace(&mut selection, 1, &["a"]);
        selection.note_answered(2);
        replace(&mut selection, 5, &["*", "a"]);
        assert!(!selection.is_pending(&name("a")) && selection.is_pending(&name("b")));
        let since = |channel| selection.needed_since(at(5), &name(channel));
        assert_eq!([since("a"), since("b")], [1, 5].map(|seconds| Some(Moment::at(at(seconds)))));
        selection.note_answered(3);
        assert!(selection.needed_since(at(60), &name("b")).is_some(), "no answer was complete");
        selection.note_completed(at(60), 3);
        assert_eq!(selection.needed_since(at(70), &name("b")), None);
    }
}
