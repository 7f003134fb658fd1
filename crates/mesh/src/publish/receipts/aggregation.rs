//! The state of open roll calls: which neighbors were asked, their answers, and their pace.
//!
//! This file only keeps state. `roll_call` decides what is sent (docs/protocol.md section 4.6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_wire::{Sequence, StreamId, StreamRange};

use crate::input::LinkId;
use crate::time::Time;

/// Most calls that are open at a node, and as many that ended are remembered. When there are
/// more, the neighbor with the most is answered its oldest as it stands.
pub(in crate::publish) const CALLS_MAX: usize = 1024;

/// A neighbor that was asked.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(in crate::publish) link: LinkId,
    /// How far it is itself; none before it said so.
    position: Option<Sequence>,
    /// How many have the messages, as far as it knows: itself and those behind it.
    members: u32,
    /// Nothing more comes of it.
    complete: bool,
    /// Since when its pace is measured, and where it was then.
    since: Time,
    from: Option<Sequence>,
    /// When it was first heard to be there.
    heard: Time,
    /// What this node had then: all that the neighbor could have taken.
    goal: Sequence,
}

/// What the pace of a neighbor comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pace {
    /// It has what there was, or has had little time.
    Fine,
    /// For a while it did not have what there was; it took the messages after the first of
    /// these, up to the second.
    Behind(Sequence, Sequence),
}

impl Asked {
    pub(in crate::publish) fn new(link: LinkId, now: Time, goal: Sequence) -> Self {
        Self { link, position: None, members: 0, complete: false, since: now, from: None, heard: now, goal }
    }

    /// How far it is itself, as it said last.
    pub(in crate::publish) fn position(&self) -> Sequence {
        self.position.unwrap_or_default()
    }

    /// Measures its pace, over spans of this length.
    pub(super) fn pace(&mut self, now: Time, span: Duration, here: Sequence) -> Pace {
        if self.complete || self.position.unwrap_or_default() >= self.goal {
            self.restart(now, here);
        } else if now.since(self.since) >= span {
            return Pace::Behind(self.from.unwrap_or_default(), self.position.unwrap_or_default());
        }
        Pace::Fine
    }

    /// What it took since it first said where it is, if that is so long ago and it lacks some of what
    /// there was.
    pub(super) fn taken_in(&self, now: Time, span: Duration) -> Option<(Sequence, Sequence)> {
        let measured = !self.complete && self.position() < self.goal && now.since(self.heard) >= span;
        self.from.filter(|_| measured).map(|from| (from, self.position()))
    }

    /// Begins to measure anew.
    pub(in crate::publish) fn restart(&mut self, now: Time, here: Sequence) {
        (self.since, self.from, self.heard, self.goal) = (now, self.position, now, here);
    }

    fn note_position(&mut self, position: Sequence, now: Time) {
        self.position = self.position.max(Some(position));
        if self.from.is_none() {
            (self.from, self.heard) = (Some(position), now);
        }
    }
}

/// One call that this node has not answered for good.
#[derive(Debug)]
pub(crate) struct Call {
    pub(in crate::publish) nonce: u64,
    /// Who asked; none: this node itself, which is the origin.
    pub(super) asker: Option<LinkId>,
    pub(in crate::publish) messages: StreamRange,
    /// What this node had of the stream then.
    pub(super) had: Sequence,
    /// The origin wants to know how many have the messages.
    pub(in crate::publish) count: bool,
    pub(in crate::publish) since: Time,
    pub(super) asked: Vec<Asked>,
    /// Of an own call: how much of the stream it is about, in bytes from its beginning.
    pub(in crate::publish) bytes: u64,
    /// The store's total of bytes ever kept, when the call began.
    pub(super) kept: u64,
    /// What the asker was told last.
    pub(super) told: (Sequence, u32),
}

impl Call {
    /// How many behind these neighbors have the messages.
    pub(super) fn behind(&self, counts: impl Fn(LinkId) -> bool) -> u32 {
        let asked = self.asked.iter().filter(|asked| counts(asked.link));
        asked.fold(0, |sum, asked| sum.saturating_add(asked.members))
    }

    /// Neighbors that have more to say.
    pub(super) fn owing(&self) -> impl Iterator<Item = LinkId> {
        self.asked.iter().filter(|asked| !asked.complete).map(|asked| asked.link)
    }
}

/// A call that ended here.
#[derive(Debug, Clone)]
struct Ended {
    nonce: u64,
    since: Time,
    last: Sequence,
    stream: StreamId,
    had: Sequence,
}

/// What is known of a stream from calls of a while ago.
#[derive(Debug, Default)]
pub(crate) struct Before {
    pub(super) had: Sequence,
    pub(super) asked: BTreeSet<LinkId>,
}

/// The aggregation state of all roll calls that this node knows of.
#[derive(Debug, Default)]
pub(crate) struct AckAggregation {
    // The oldest first; at most `CALLS_MAX`, and so the ended ones.
    open: Vec<Call>,
    ended: VecDeque<Ended>,
}

impl AckAggregation {
    pub(in crate::publish) fn len(&self) -> usize {
        self.open.len()
    }

    pub(in crate::publish) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(in crate::publish) fn iter(&self) -> impl Iterator<Item = &Call> {
        self.open.iter()
    }

    pub(in crate::publish) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Call> {
        self.open.iter_mut()
    }

    pub(in crate::publish) fn get(&self, nonce: u64) -> Option<&Call> {
        self.open.iter().find(|call| call.nonce == nonce)
    }

    /// Whether the node was asked before.
    pub(super) fn knows(&self, nonce: u64) -> bool {
        self.get(nonce).is_some() || self.ended.iter().any(|ended| ended.nonce == nonce)
    }

    pub(super) fn begin(&mut self, call: Call) {
        self.open.push(call);
    }

    /// Takes out a call that is answered for good.
    pub(super) fn end(&mut self, nonce: u64) -> Option<Call> {
        let index = self.open.iter().position(|call| call.nonce == nonce)?;
        let call = self.open.remove(index);
        if self.ended.len() == CALLS_MAX {
            self.ended.pop_front();
        }
        let (stream, last) = (call.messages.stream().clone(), call.messages.last());
        self.ended.push_back(Ended { nonce, since: call.since, last, stream, had: call.had });
        Some(call)
    }

    /// What this node had of each stream that it was asked about at least so long ago, and whom it has
    /// been asking about it since then.
    pub(super) fn before(&self, now: Time, age: Duration) -> BTreeMap<StreamId, Before> {
        let old = |since: Time| now.since(since) >= age;
        let mut before: BTreeMap<StreamId, Before> = BTreeMap::new();
        for ended in self.ended.iter().filter(|ended| old(ended.since)) {
            let stream = before.entry(ended.stream.clone()).or_default();
            stream.had = stream.had.max(ended.had);
        }
        for call in self.open.iter().filter(|call| old(call.since)) {
            let stream = before.entry(call.messages.stream().clone()).or_default();
            stream.had = stream.had.max(call.had);
            stream.asked.extend(call.asked.iter().map(|asked| asked.link));
        }
        before
    }

    /// The call that has to end before another begins.
    pub(super) fn crowding(&self) -> Option<u64> {
        if self.open.len() < CALLS_MAX {
            return None;
        }
        let count = |asker| self.open.iter().filter(|call| call.asker == asker).count();
        let askers: BTreeSet<_> = self.open.iter().map(|call| call.asker).collect();
        let most = askers.into_iter().max_by_key(|asker| count(*asker))?;
        self.open.iter().find(|call| call.asker == most).map(|call| call.nonce)
    }

    /// A neighbor answers. Tells since when the call is, and up to which message it asks.
    pub(in crate::publish) fn note(
        &mut self,
        from: LinkId,
        nonce: u64,
        position: Sequence,
        (members, complete): (u32, bool),
        now: Time,
    ) -> Option<(Time, Sequence)> {
        let Some(call) = self.open.iter_mut().find(|call| call.nonce == nonce) else {
            let ended = self.ended.iter().rev().find(|ended| ended.nonce == nonce)?;
            return Some((ended.since, ended.last));
        };
        let asked = call.asked.iter_mut().find(|asked| asked.link == from && !asked.complete)?;
        asked.members = asked.members.max(members);
        asked.complete = complete;
        let (since, stream, last) = (call.since, call.messages.stream().clone(), call.messages.last());
        self.note_position(from, &stream, position, now);
        Some((since, last))
    }

    /// Where a neighbor is it says once, however many calls ask.
    fn note_position(&mut self, from: LinkId, stream: &StreamId, position: Sequence, now: Time) {
        for call in self.open.iter_mut().filter(|call| call.messages.stream() == stream) {
            for asked in call.asked.iter_mut().filter(|asked| asked.link == from) {
                asked.note_position(position, now);
            }
        }
    }

    /// A link is gone: nothing more comes by it. Gives the calls that came by it, which nobody
    /// wants to be answered.
    pub(super) fn lose(&mut self, link: LinkId) -> Vec<u64> {
        for asked in self.open.iter_mut().flat_map(|call| &mut call.asked) {
            // What it counted stays: those members answer nobody else.
            asked.complete |= asked.link == link;
        }
        self.open.iter().filter(|call| call.asker == Some(link)).map(|call| call.nonce).collect()
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch, NodeId};

    use super::*;

    fn seq(n: u64) -> Sequence {
        Sequence::new(n).unwrap()
    }

    fn at(secs: u64) -> Time {
        Time::ZERO + Duration::from_secs(secs)
    }

    fn call(nonce: u64, asker: u64, asked: &[u64]) -> Call {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
        Call {
            nonce,
            asker: Some(LinkId(asker)),
            messages: StreamRange::new(stream, seq(1), seq(10)).unwrap(),
            had: seq(10),
            count: true,
            since: at(0),
            asked: asked.iter().map(|link| Asked::new(LinkId(*link), at(0), seq(10))).collect(),
            bytes: 0,
            kept: 0,
            told: (Sequence::ZERO, 0),
        }
    }

    #[test]
    fn members_behind_a_lost_link_stay_counted_and_are_waited_for_no_more() {
        let mut calls = AckAggregation::default();
        calls.begin(call(7, 1, &[2, 3]));
        assert_eq!(calls.note(LinkId(2), 7, seq(10), (5, false), at(1)), Some((at(0), seq(10))));
        assert_eq!(calls.note(LinkId(9), 7, seq(10), (5, true), at(1)), None, "it was not asked");
        assert_eq!(calls.lose(LinkId(2)), []);
        calls.note(LinkId(2), 7, seq(10), (6, true), at(1));
        let open = calls.get(7).unwrap();
        assert_eq!((open.behind(|_| true), open.owing().collect::<Vec<_>>()), (5, vec![LinkId(3)]));
        assert_eq!(calls.lose(LinkId(1)), [7]);
        calls.end(7);
        assert!(calls.knows(7) && calls.is_empty(), "it is not answered twice");
    }

    #[test]
    fn who_asks_the_most_makes_room() {
        let mut calls = AckAggregation::default();
        calls.begin(call(0, 1, &[]));
        for nonce in 1..CALLS_MAX as u64 {
            assert_eq!(calls.crowding(), None);
            calls.begin(call(nonce, 2, &[]));
        }
        assert_eq!(calls.crowding(), Some(1));
        for nonce in 0..CALLS_MAX as u64 {
            calls.end(nonce);
        }
        calls.begin(call(5000, 1, &[]));
        calls.end(5000);
        assert!(calls.knows(5000) && calls.knows(1) && !calls.knows(0), "as many are remembered");
    }

    #[test]
    fn what_was_taken_counts_from_the_first_word() {
        let span = Duration::from_secs(2);
        let mut asked = Asked::new(LinkId(1), at(0), seq(10));
        assert_eq!(asked.taken_in(at(5), span), None, "it has not said where it is");
        asked.note_position(seq(4), at(5));
        assert_eq!(asked.taken_in(at(6), span), None);
        asked.note_position(seq(7), at(6));
        assert_eq!(asked.taken_in(at(7), span), Some((seq(4), seq(7))));
    }

    #[test]
    fn the_pace_is_what_was_taken_of_what_was_there() {
        let span = Duration::from_secs(10);
        let mut asked = Asked::new(LinkId(1), at(0), seq(10));
        assert_eq!(asked.pace(at(9), span, seq(20)), Pace::Fine);
        assert_eq!(asked.pace(at(10), span, seq(20)), Pace::Behind(seq(0), seq(0)), "it says nothing");
        asked.note_position(seq(4), at(9));
        asked.note_position(seq(9), at(9));
        assert_eq!(asked.pace(at(10), span, seq(20)), Pace::Behind(seq(4), seq(9)));
        asked.note_position(seq(10), at(9));
        assert_eq!(asked.pace(at(11), span, seq(20)), Pace::Fine, "it has what there was");
        assert_eq!(asked.pace(at(20), span, seq(30)), Pace::Fine, "and has time for the rest");
        assert_eq!(asked.pace(at(21), span, seq(30)), Pace::Behind(seq(10), seq(10)));
    }
}
