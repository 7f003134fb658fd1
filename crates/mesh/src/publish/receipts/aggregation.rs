//! The state of open roll calls (requests for aggregated acknowledgements): the queried neighbors, their
//! answers, and their receive rates.
//!
//! This file only holds state. `roll_call` decides what is sent (docs/protocol.md section 4.6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_wire::{NodeId, Sequence, StreamId, StreamRange};

use crate::input::LinkId;
use crate::time::Time;

/// Maximum number of open roll calls, and of remembered ended ones.
///
/// When too many calls are open, this node finds the neighbor with the most open calls. It then ends that
/// neighbor's oldest call with a partial result.
pub(in crate::publish) const CALLS_MAX: usize = 1024;

/// A downstream neighbor that a roll call was sent to.
#[derive(Debug)]
pub(crate) struct Downstream {
    pub(in crate::publish) link: LinkId,
    /// The neighbor's own position in the roll call's stream, or `None` until the neighbor has reported one.
    position: Option<Sequence>,
    /// Number of members in the neighbor's subtree that have the messages, according to the neighbor. The
    /// count includes the neighbor itself.
    members: u32,
    /// Whether the neighbor has sent its final answer to the roll call, or its link was lost.
    complete: bool,
    /// The member that the neighbor says it waits for.
    pub(super) awaited: Option<NodeId>,
    /// The start of the current measurement of the neighbor's receive rate. `from` is the neighbor's stream
    /// position at the start.
    since: Time,
    from: Option<Sequence>,
    /// When the neighbor first reported its stream position (`from`) in the current measurement of its
    /// receive rate.
    heard: Time,
    /// The stream position at which the neighbor counts as caught up. It is this node's own position at the
    /// start of the rate measurement.
    goal: Sequence,
    /// The bytes that the neighbor says it has taken during the measurement, in all channels of the origin.
    taken: u64,
}

/// The result of measuring a neighbor's progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pace {
    /// The neighbor has caught up with this node, or still has time to do so.
    Fine,
    /// The neighbor did not catch up within the measurement period. Holds the neighbor's stream positions at
    /// the start and end of the period.
    Behind(Sequence, Sequence),
}

impl Downstream {
    pub(in crate::publish) fn new(link: LinkId, now: Time, goal: Sequence) -> Self {
        Self {
            link,
            position: None,
            members: 0,
            complete: false,
            awaited: None,
            since: now,
            from: None,
            heard: now,
            goal,
            taken: 0,
        }
    }

    /// Returns the neighbor's last reported position.
    pub(in crate::publish) fn position(&self) -> Sequence {
        self.position.unwrap_or_default()
    }

    /// Checks whether the neighbor has caught up with the stream position that this node had when the current
    /// rate measurement began. `span` is the time that the neighbor is allowed for that.
    ///
    /// If the neighbor has caught up, starts a new measurement. The neighbor must then reach `here`, this
    /// node's current position.
    pub(super) fn pace(&mut self, now: Time, span: Duration, here: Sequence) -> Pace {
        if self.complete || self.position.unwrap_or_default() >= self.goal {
            self.restart(now, here);
        } else if now.since(self.since) >= span {
            return Pace::Behind(self.from.unwrap_or_default(), self.position.unwrap_or_default());
        }
        Pace::Fine
    }

    /// Returns the neighbor's first and latest reported stream positions in the current rate measurement.
    /// Returns `None` if the neighbor has caught up, or if less than `span` has passed since its first
    /// report.
    pub(super) fn progress_over(&self, now: Time, span: Duration) -> Option<(Sequence, Sequence)> {
        let measured = !self.complete && self.position() < self.goal && now.since(self.heard) >= span;
        self.from.filter(|_| measured).map(|from| (from, self.position()))
    }

    /// Starts a new measurement of the neighbor's receive rate. To count as caught up, the neighbor must
    /// reach `here`, this node's current stream position.
    pub(in crate::publish) fn restart(&mut self, now: Time, here: Sequence) {
        (self.since, self.from, self.heard, self.goal) = (now, self.position, now, here);
        self.taken = 0;
    }

    pub(super) const fn taken(&self) -> u64 {
        self.taken
    }

    fn note_position(&mut self, position: Sequence, now: Time) {
        self.position = self.position.max(Some(position));
        if self.from.is_none() {
            (self.from, self.heard) = (Some(position), now);
        }
    }
}

/// An open roll call: this node has not sent its final answer yet.
#[derive(Debug)]
pub(crate) struct Call {
    pub(in crate::publish) nonce: u64,
    /// The link on which this node received the roll call, or `None` if this node started the call.
    pub(super) upstream: Option<LinkId>,
    pub(in crate::publish) messages: StreamRange,
    /// The messages of the origin's other channels that a *shared* call covers.
    pub(super) others: Vec<StreamRange>,
    /// The number of `others`, from the first, that this node itself is done with.
    pub(super) others_done: usize,
    /// This node's position in the stream when the call began.
    pub(super) had: Sequence,
    /// Whether the origin wants the number of members that have the messages.
    pub(in crate::publish) count: bool,
    pub(in crate::publish) since: Time,
    pub(super) asked: Vec<Downstream>,
    /// The total number of bytes that this node had ever added to its retention when the roll call began. The
    /// difference between two calls shows how much data a neighbor missed between them.
    pub(super) kept: u64,
    /// The position and member count last reported upstream.
    pub(super) reported: (Sequence, u32),
    /// The awaited member last reported upstream.
    pub(super) awaited: Option<NodeId>,
}

impl Call {
    pub(super) fn is_shared(&self) -> bool {
        !self.others.is_empty()
    }

    pub(super) fn origin(&self) -> NodeId {
        self.messages.stream().origin
    }

    /// Iterates over all messages that the call covers.
    pub(super) fn ranges(&self) -> impl Iterator<Item = &StreamRange> {
        self.others.iter().chain([&self.messages])
    }

    /// Returns the messages that this node checks next: the first of `others` that it is not done with, or `messages`.
    pub(super) fn next_range(&self) -> &StreamRange {
        self.others.get(self.others_done).unwrap_or(&self.messages)
    }

    /// Returns what a position in the call's stream counts as in this call.
    ///
    /// In a shared call it also stands for the other channels, so it is zero until this node is done with those.
    pub(super) fn gate(&self, position: Sequence) -> Sequence {
        if self.others_done < self.others.len() {
            Sequence::ZERO
        } else if self.is_shared() {
            position.min(self.messages.last())
        } else {
            position
        }
    }

    /// Returns the number of downstream members that have the call's messages. Only the subtrees of links for
    /// which `counts` returns `true` are included.
    pub(super) fn downstream_members(&self, counts: impl Fn(LinkId) -> bool) -> u32 {
        let asked = self.asked.iter().filter(|asked| counts(asked.link));
        asked.fold(0, |sum, asked| sum.saturating_add(asked.members))
    }

    /// Returns the neighbors that have not sent their final answer to this roll call yet.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Downstream> {
        self.asked.iter().filter(|asked| !asked.complete)
    }

    pub(super) fn pending_links(&self) -> impl Iterator<Item = LinkId> {
        self.pending().map(|asked| asked.link)
    }
}

/// A roll call that has ended at this node.
#[derive(Debug, Clone)]
struct Ended {
    nonce: u64,
    since: Time,
    last: Sequence,
    stream: StreamId,
    had: Sequence,
    /// The neighbors without whose answer it ended.
    unanswered: Vec<LinkId>,
}

/// A summary of the older roll calls about one stream.
///
/// `had` is this node's highest stream position at the start of any of the calls. `asked` holds the neighbors
/// to which this node sent the calls.
#[derive(Debug, Default)]
pub(crate) struct EarlierCalls {
    pub(super) had: Sequence,
    pub(super) asked: BTreeSet<LinkId>,
}

/// The aggregation state of all roll calls that this node knows of.
#[derive(Debug, Default)]
pub(crate) struct AckAggregation {
    // Both lists are oldest first, and hold at most `CALLS_MAX` calls each.
    open: Vec<Call>,
    ended: VecDeque<Ended>,
    next_awaited_poll: Time,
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

    pub(super) fn get_mut(&mut self, nonce: u64) -> Option<&mut Call> {
        self.open.iter_mut().find(|call| call.nonce == nonce)
    }

    /// Returns whether a call is open or recently ended.
    pub(super) fn knows(&self, nonce: u64) -> bool {
        self.get(nonce).is_some() || self.ended.iter().any(|ended| ended.nonce == nonce)
    }

    /// Returns the stream of a call that has recently ended.
    pub(super) fn stream_of_ended(&self, nonce: u64) -> Option<&StreamId> {
        self.ended.iter().rev().find(|ended| ended.nonce == nonce).map(|ended| &ended.stream)
    }

    pub(super) fn begin(&mut self, call: Call) {
        self.open.push(call);
    }

    /// Removes an open call and records it as ended.
    pub(super) fn end(&mut self, nonce: u64) -> Option<Call> {
        let index = self.open.iter().position(|call| call.nonce == nonce)?;
        let call = self.open.remove(index);
        if self.ended.len() == CALLS_MAX {
            self.ended.pop_front();
        }
        let (stream, last) = (call.messages.stream().clone(), call.messages.last());
        let unanswered = call.pending_links().collect();
        self.ended.push_back(Ended { nonce, since: call.since, last, stream, had: call.had, unanswered });
        Some(call)
    }

    /// Summarizes, per stream, the roll calls that began at least `age` ago. Of an ended call, a
    /// summary lists only the neighbors that had not answered it.
    pub(super) fn before(&self, now: Time, age: Duration) -> BTreeMap<StreamId, EarlierCalls> {
        let old = |since: Time| now.since(since) >= age;
        let mut before: BTreeMap<StreamId, EarlierCalls> = BTreeMap::new();
        for ended in self.ended.iter().filter(|ended| old(ended.since)) {
            let stream = before.entry(ended.stream.clone()).or_default();
            stream.had = stream.had.max(ended.had);
            stream.asked.extend(&ended.unanswered);
        }
        for call in self.open.iter().filter(|call| old(call.since)) {
            let stream = before.entry(call.messages.stream().clone()).or_default();
            stream.had = stream.had.max(call.had);
            stream.asked.extend(call.asked.iter().map(|asked| asked.link));
        }
        before
    }

    /// Returns the call to evict if the table is full.
    pub(super) fn call_to_evict(&self) -> Option<u64> {
        if self.open.len() < CALLS_MAX {
            return None;
        }
        let count = |upstream| self.open.iter().filter(|call| call.upstream == upstream).count();
        let upstreams: BTreeSet<_> = self.open.iter().map(|call| call.upstream).collect();
        let most = upstreams.into_iter().max_by_key(|upstream| count(*upstream))?;
        self.open.iter().find(|call| call.upstream == most).map(|call| call.nonce)
    }

    /// Records a neighbor's answer to the roll call `nonce`. Returns when that call began and the last
    /// sequence number that it asks about, or `None` if the call or the answer is not expected.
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
            let (since, stream, last) = (ended.since, ended.stream.clone(), ended.last);
            // A neighbor reports its progress under its oldest call, which may have ended here without it.
            self.note_position(from, &stream, position, now);
            return Some((since, last));
        };
        let asked = call.asked.iter_mut().find(|asked| asked.link == from && !asked.complete)?;
        asked.members = asked.members.max(members);
        asked.complete = complete;
        asked.note_position(position, now);
        let (since, stream, last) = (call.since, call.messages.stream().clone(), call.messages.last());
        self.note_position(from, &stream, position, now);
        Some((since, last))
    }

    /// Updates a neighbor's position in all open roll calls about a stream. The neighbor reports its position
    /// once per stream, except in shared calls, where it also stands for the other channels.
    fn note_position(&mut self, from: LinkId, stream: &StreamId, position: Sequence, now: Time) {
        for call in self.open.iter_mut().filter(|call| call.messages.stream() == stream && !call.is_shared())
        {
            for asked in call.asked.iter_mut().filter(|asked| asked.link == from) {
                asked.note_position(position, now);
            }
        }
    }

    /// Credits a neighbor with `bytes`, in all open roll calls of the origin of the call `nonce`.
    pub(super) fn note_progress(&mut self, from: LinkId, nonce: u64, bytes: u64) {
        // The neighbor reports under its oldest call, which may have ended here without it.
        let ended = || self.ended.iter().rev().find(|ended| ended.nonce == nonce);
        let origin = self.get(nonce).map(Call::origin).or_else(|| ended().map(|ended| ended.stream.origin));
        for call in self.open.iter_mut().filter(|call| Some(call.origin()) == origin) {
            for asked in call.asked.iter_mut().filter(|asked| asked.link == from) {
                asked.taken = asked.taken.saturating_add(bytes);
            }
        }
    }

    /// Returns the first message of each stream that a flow control call has covered for at least `interval`. While calls
    /// are open, it does so only once per `interval`.
    pub(super) fn poll_awaited(
        &mut self,
        now: Time,
        interval: Duration,
    ) -> Option<BTreeMap<StreamId, Sequence>> {
        if now < self.next_awaited_poll && !self.open.is_empty() {
            return None;
        }
        self.next_awaited_poll = now + interval;
        let mut awaited = BTreeMap::new();
        let old = self.open.iter().filter(|call| !call.count && now.since(call.since) >= interval);
        for range in old.flat_map(Call::ranges) {
            if !awaited.contains_key(range.stream()) {
                awaited.insert(range.stream().clone(), range.first());
            }
        }
        Some(awaited)
    }

    /// Stops waiting for roll call answers from a neighbor whose link was lost. Returns the nonces of the
    /// roll calls that the neighbor had sent to this node, which no longer need an answer.
    pub(super) fn lose(&mut self, link: LinkId) -> Vec<u64> {
        for asked in self.open.iter_mut().flat_map(|call| &mut call.asked) {
            // Keep the link's count: those members do not answer through any other node.
            asked.complete |= asked.link == link;
        }
        self.open.iter().filter(|call| call.upstream == Some(link)).map(|call| call.nonce).collect()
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

    fn call(nonce: u64, upstream: u64, asked: &[u64]) -> Call {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
        Call {
            nonce,
            upstream: Some(LinkId(upstream)),
            awaited: None,
            messages: StreamRange::new(stream, seq(1), seq(10)).unwrap(),
            had: seq(10),
            count: true,
            since: at(0),
            asked: asked.iter().map(|link| Downstream::new(LinkId(*link), at(0), seq(10))).collect(),
            others: Vec::new(),
            others_done: 0,
            kept: 0,
            reported: (Sequence::ZERO, 0),
        }
    }

    #[test]
    fn losing_a_link_freezes_the_member_count_that_it_reported() {
        let mut calls = AckAggregation::default();
        calls.begin(call(7, 1, &[2, 3]));
        assert_eq!(calls.note(LinkId(2), 7, seq(10), (5, false), at(1)), Some((at(0), seq(10))));
        assert_eq!(calls.note(LinkId(9), 7, seq(10), (5, true), at(1)), None, "it was not asked");
        assert_eq!(calls.lose(LinkId(2)), []);
        calls.note(LinkId(2), 7, seq(10), (6, true), at(1));
        let open = calls.get(7).unwrap();
        assert_eq!(
            (open.downstream_members(|_| true), open.pending_links().collect::<Vec<_>>()),
            (5, vec![LinkId(3)])
        );
        assert_eq!(calls.lose(LinkId(1)), [7]);
        calls.end(7);
        assert!(calls.knows(7) && calls.is_empty(), "it is not answered twice");
    }

    #[test]
    fn progress_that_is_reported_under_an_ended_call_counts_in_the_open_ones() {
        let mut calls = AckAggregation::default();
        calls.begin(call(7, 1, &[2]));
        calls.end(7);
        calls.begin(call(8, 1, &[2]));
        calls.note(LinkId(2), 7, seq(4), (0, false), at(1));
        assert_eq!(calls.get(8).unwrap().asked[0].position(), seq(4));
    }

    #[test]
    fn neighbor_without_whose_answer_a_call_ended_counts_as_asked() {
        let mut calls = AckAggregation::default();
        calls.begin(call(7, 1, &[2]));
        let stream = calls.end(7).unwrap().messages.stream().clone();
        assert!(calls.before(at(10), Duration::from_secs(10))[&stream].asked.contains(&LinkId(2)));
    }

    #[test]
    fn oldest_roll_call_of_the_busiest_neighbor_is_evicted_when_the_table_is_full() {
        let mut calls = AckAggregation::default();
        calls.begin(call(0, 1, &[]));
        for nonce in 1..CALLS_MAX as u64 {
            assert_eq!(calls.call_to_evict(), None);
            calls.begin(call(nonce, 2, &[]));
        }
        assert_eq!(calls.call_to_evict(), Some(1));
        for nonce in 0..CALLS_MAX as u64 {
            calls.end(nonce);
        }
        calls.begin(call(5000, 1, &[]));
        calls.end(5000);
        assert!(calls.knows(5000) && calls.knows(1) && !calls.knows(0), "as many are remembered");
    }

    #[test]
    fn progress_of_a_neighbor_is_measured_from_its_earliest_position_report() {
        let span = Duration::from_secs(2);
        let mut asked = Downstream::new(LinkId(1), at(0), seq(10));
        assert_eq!(asked.progress_over(at(5), span), None, "it has not said where it is");
        asked.note_position(seq(4), at(5));
        assert_eq!(asked.progress_over(at(6), span), None);
        asked.note_position(seq(7), at(6));
        assert_eq!(asked.progress_over(at(7), span), Some((seq(4), seq(7))));
    }

    #[test]
    fn neighbor_is_behind_if_it_does_not_catch_up_in_time() {
        let span = Duration::from_secs(10);
        let mut asked = Downstream::new(LinkId(1), at(0), seq(10));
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
