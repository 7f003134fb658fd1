//! Interest-based suppression of streams that neither this node nor its subtree subscribes to.
//!
//! Only a leaf that is not a neighbor of the publisher opts out of a stream. So inner nodes, subscribers and
//! the publisher's neighbors all have the messages, and every node that opts out has a neighbor that has
//! them. History, repair and receipts depend on this (docs/protocol.md section 4.12).
//!
//! ```text
//!            8 unsubscribed batches                  Wanted, by: a subscription, a child,
//!  gets all ───────────────────► Unwanted: positions ──────────────────────────────► gets all
//!                                                    a link to the publisher, a Pull
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{
    ChannelName, ChannelPattern, ControlFrame, Features, HistoryPart, Position, Route, Sequence, StreamId,
    StreamRange, Tree,
};

use crate::broadcast::stream::inbound::Inbound;
use crate::broadcast::{Broadcast, BroadcastEvent, Env};
use crate::context::Timer;
use crate::input::LinkId;
use crate::store::Store;
use crate::time::Time;

/// Batches in a row for which there was no use, until the stream is done without (a guess: what
/// it costs to say so is saved by the next two).
const UNSUBSCRIBED_MAX: u8 = 8;

/// Neighbors that do without a stream are told this often how far it is (a guess).
pub(in crate::broadcast) const POSITIONS_EVERY: Duration = Duration::from_secs(1);

/// Most streams a neighbor may do without. Of others it is sent everything.
const UNWANTED_MAX: usize = 1024;

/// The channels whose messages the application takes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Interest {
    /// All of them.
    #[default]
    Everything,
    /// These.
    Only(BTreeSet<ChannelName>),
}

impl Interest {
    /// Whether it takes those of this channel.
    #[must_use]
    pub fn includes(&self, channel: &ChannelName) -> bool {
        match self {
            Self::Everything => true,
            Self::Only(channels) => channels.contains(channel),
        }
    }
}

/// The suppression state of one stream: what this node skips, or has skipped.
#[derive(Debug, Default)]
pub(crate) struct Suppression {
    /// Neighbors that were told so, and tell positions only.
    by: Vec<LinkId>,
    /// Messages after the first of these and up to the second may never have come here.
    skipped: (Sequence, Sequence),
    /// Up to here the application is done with the stream: what comes of it comes for others.
    done: Sequence,
}

impl Inbound {
    /// Whether neighbors keep its messages to themselves.
    pub(crate) fn is_spared(&self) -> bool {
        self.suppression.as_ref().is_some_and(|suppression| !suppression.by.is_empty())
    }

    /// Whether there was no use for it for so long that it is done without.
    pub(in crate::broadcast) const fn is_unsubscribed(&self) -> bool {
        self.unsubscribed == UNSUBSCRIBED_MAX
    }

    /// Nothing after this one was passed over.
    pub(in crate::broadcast) fn forget_passed_over(&mut self, position: Sequence) {
        if let Some(suppression) = &mut self.suppression {
            suppression.done = suppression.done.min(position);
            let (after, through) = suppression.skipped;
            suppression.skipped = (after.min(position), through.min(position));
        }
    }

    /// Up to where the application is done with it.
    pub(crate) fn stood(&self) -> Sequence {
        self.suppression.as_ref().map_or(self.contiguous, |suppression| suppression.done.max(self.contiguous))
    }

    /// Whether a message may be missing because it was not wanted.
    pub(crate) fn was_spared(&self, sequence: Sequence) -> bool {
        let skipped = self.suppression.as_ref().map(|suppression| suppression.skipped);
        skipped.is_some_and(|(after, through)| after < sequence && sequence <= through)
    }

    /// Moves on past messages that nobody here wants. Returns the hold-back bytes it freed.
    fn pass_over(&mut self, through: Sequence) -> usize {
        if through <= self.contiguous {
            return 0;
        }
        let skipped = &mut self.suppression.get_or_insert_default().skipped;
        if skipped.0 == skipped.1 {
            skipped.0 = self.contiguous;
        }
        skipped.1 = through;
        self.skip_to(through)
    }

    /// Goes back, to get messages that somebody else wants.
    fn go_back_to(&mut self, position: Sequence) {
        let suppression = self.suppression.get_or_insert_default();
        suppression.done = suppression.done.max(self.contiguous);
        suppression.skipped.1 = position.max(suppression.skipped.0);
        self.contiguous = position;
        self.whole_after = self.whole_after.min(position);
    }

    pub(in crate::broadcast) fn forget_sparing_link(&mut self, link: LinkId) {
        if let Some(suppression) = &mut self.suppression {
            suppression.by.retain(|by| *by != link);
        }
    }
}

impl Broadcast {
    /// Implements `Node::set_interest_matching`.
    pub(crate) fn set_interest(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        interest: Interest,
        patterns: Vec<ChannelPattern>,
    ) {
        (self.interest, self.patterns) = (interest, patterns);
        let wants = |stream: &StreamId, _: &Inbound| self.is_of_interest(&stream.channel);
        let wanted = self.done_without(wants);
        self.want_again(env, now, &wanted);
    }

    // ---- doing without -----------------------------------------------------

    /// Streams that count as unsubscribed, and for which this is true.
    fn done_without(&self, of: impl Fn(&StreamId, &Inbound) -> bool) -> Vec<StreamId> {
        let unsubscribed = self.streams.iter().filter(|(_, inbound)| inbound.unsubscribed > 0);
        unsubscribed
            .filter(|(stream, inbound)| of(stream, inbound))
            .map(|(stream, _)| stream.clone())
            .collect()
    }

    /// A message of an unsubscribed stream came: what is missing before it is not missed.
    pub(in crate::broadcast) fn skip_unsubscribed(&mut self, stream: &StreamId, first: Sequence) {
        if let Some(inbound) = self.streams.get_mut(stream).filter(|inbound| inbound.is_unsubscribed()) {
            self.skipped |= first.previous() > inbound.contiguous;
            self.streams.held_bytes -= inbound.pass_over(first.previous());
        }
    }

    /// New messages of a stream came from these neighbors. `waits`: some other waits for them here.
    pub(in crate::broadcast) fn judge_use(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        stream: &StreamId,
        sources: &[LinkId],
        waits: bool,
    ) {
        let Some(unsubscribed) = self.streams.get(stream).map(|inbound| inbound.unsubscribed) else { return };
        // The origin counts on all its neighbors to have what it published.
        let linked = || env.links.flooding().any(|link| link.peer == stream.origin);
        if waits || self.is_of_interest(&stream.channel) || linked() {
            if unsubscribed > 0 {
                self.want_again(env, now, std::slice::from_ref(stream));
            }
            return;
        }
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        inbound.unsubscribed = (unsubscribed + 1).min(UNSUBSCRIBED_MAX);
        if inbound.unsubscribed < UNSUBSCRIBED_MAX {
            return;
        }
        let by = &mut inbound.suppression.get_or_insert_default().by;
        let mut told = Vec::new();
        for link in sources.iter().filter_map(|id| env.links.get(*id)) {
            if link.features.contains(Features::INTEREST) && !by.contains(&link.id) {
                by.push(link.id);
                told.push(link.id);
            }
        }
        for link in told {
            env.cx.send_control(link, ControlFrame::Unwanted(vec![stream.clone()]));
        }
    }

    /// A neighbor that keeps a stream's messages says how far it is.
    pub(crate) fn is_spared_by(&self, stream: &StreamId, link: LinkId) -> bool {
        let suppression = self.streams.get(stream).and_then(|inbound| inbound.suppression.as_ref());
        suppression.is_some_and(|suppression| suppression.by.contains(&link))
    }

    /// Moves on to where such a neighbor is.
    pub(in crate::broadcast) fn pass_over(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        stream: &StreamId,
        through: Sequence,
    ) {
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        inbound.sources.note(from, through);
        if through <= inbound.contiguous {
            return;
        }
        let dropped = inbound.pass_over(through);
        (inbound.progress, inbound.heard) = (now, now);
        inbound.checkpoint(now);
        let route = inbound.route;
        self.streams.held_bytes -= dropped;
        self.fingerprint = None;
        self.skipped = true;
        // New neighbors are told of trees that are in use.
        let branch = route.tree(stream.origin).and_then(|tree| self.trees.get_mut(&tree));
        let parent = branch.and_then(|branch| {
            branch.used = now;
            branch.parent
        });
        if route == Route::OwnTree && parent.is_some_and(|parent| parent != from) {
            self.leave_former_parent(env, now, from, stream);
        }
        self.events.push_back(BroadcastEvent::PositionMoved(stream.clone()));
    }

    /// One that sent everything would have been cut from the tree at the first copy.
    fn leave_former_parent(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, stream: &StreamId) {
        if let Some(inbound) = self.streams.get_mut(stream) {
            inbound.forget_sparing_link(from);
        }
        env.cx.send_control(from, ControlFrame::Wanted(vec![stream.clone()]));
        self.cut_after_copy(env, now, from, stream.origin, Route::OwnTree);
    }

    // ---- wanting again -----------------------------------------------------

    /// There is a use for these streams: neighbors send their messages again, and what is due is
    /// pulled.
    fn want_again(&mut self, env: &mut Env<'_>, now: Time, streams: &[StreamId]) {
        let mut told: BTreeMap<LinkId, Vec<StreamId>> = BTreeMap::new();
        for stream in streams {
            let Some(inbound) = self.streams.get_mut(stream) else { continue };
            inbound.unsubscribed = 0;
            for link in inbound.suppression.as_mut().map(|s| std::mem::take(&mut s.by)).unwrap_or_default() {
                told.entry(link).or_default().push(stream.clone());
            }
        }
        for (link, streams) in told {
            for chunk in streams.chunks(POSITIONS_MAX) {
                env.cx.send_control(link, ControlFrame::Wanted(chunk.to_vec()));
            }
        }
        for stream in streams {
            self.look_for_missing(env, now, stream);
        }
    }

    /// A neighbor takes these trees from here.
    pub(super) fn want_trees(&mut self, env: &mut Env<'_>, now: Time, trees: &[Tree]) {
        let along = |stream: &StreamId, inbound: &Inbound| {
            inbound.route.tree(stream.origin).is_some_and(|tree| trees.contains(&tree))
        };
        self.want_again(env, now, &self.done_without(along));
    }

    /// A new neighbor counts on this node for its own messages; an older one for all.
    pub(crate) fn want_for_neighbor(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(peer) = env.links.get(id).map(|link| link.peer) else { return };
        let all = !env.links.supports(id, Features::TREES);
        self.want_again(env, now, &self.done_without(|stream, _| all || stream.origin == peer));
    }

    /// A neighbor asks for a message that was kept from here: it is fetched, and all after it.
    pub(crate) fn fetch_for_another(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        stream: &StreamId,
        first: Sequence,
    ) {
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        inbound.go_back_to(first.previous());
        self.fingerprint = None;
        self.want_again(env, now, std::slice::from_ref(stream));
        env.cx.timers.set_by(Timer::Repair(stream.clone()), now);
    }

    // ---- neighbors that do without -----------------------------------------

    pub(crate) fn on_unwanted(&mut self, env: &mut Env<'_>, from: LinkId, streams: Vec<StreamId>) {
        if !env.links.supports(from, Features::INTEREST) {
            return env.cx.report_violation(from, "an unwanted stream on a link without the feature");
        }
        let Some(link) = env.links.get(from) else { return };
        self.peers.of_mut(link).unwanted.extend(streams);
        let excess = self.peers.of(link).unwanted.len().saturating_sub(UNWANTED_MAX);
        for _ in 0..excess {
            self.peers.of_mut(link).unwanted.pop_last();
        }
        if excess > 0 {
            env.cx.overloaded("streams a neighbor does without");
        }
    }

    pub(crate) fn on_wanted(&mut self, env: &mut Env<'_>, from: LinkId, streams: &[StreamId]) {
        if !env.links.supports(from, Features::INTEREST) {
            return env.cx.report_violation(from, "a wanted stream on a link without the feature");
        }
        if let Some(link) = env.links.get(from) {
            for stream in streams {
                self.peers.of_mut(link).unwanted.remove(stream);
            }
        }
        // What was kept from it since it was last told is due now.
        self.send_announce(env, from);
    }

    pub(in crate::broadcast) fn forget_unwanted(&mut self) {
        for neighbor in self.peers.values_mut() {
            neighbor.unwanted.retain(|stream| self.streams.get(stream).is_some());
        }
    }

    // ---- history -----------------------------------------------------------

    /// What this node retains of a channel, without what is surely not the newest of its stream.
    pub(crate) fn retained_history(
        &self,
        store: &Store,
        channel: &ChannelName,
        part: HistoryPart,
    ) -> (Vec<StreamRange>, Vec<Position>) {
        let (mut ranges, ends) = store.history(channel, part);
        if matches!(part, HistoryPart::Last(_)) {
            let later = |range: &StreamRange| {
                let inbound = self.streams.get(range.stream());
                inbound.is_some_and(|i| i.contiguous > range.last() && i.was_spared(range.last().next()))
            };
            ranges.retain(|range| !later(range));
        }
        (ranges, ends)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seq(n: u64) -> Sequence {
        Sequence::new(n).unwrap()
    }

    #[test]
    fn what_was_passed_over_can_come_again_and_is_delivered_to_nobody() {
        let mut inbound = Inbound::new(seq(10), Time::ZERO);
        inbound.pass_over(seq(20));
        inbound.pass_over(seq(15));
        let spared = |inbound: &Inbound| (1..=30).filter(|n| inbound.was_spared(seq(*n))).count();
        assert_eq!((inbound.contiguous, spared(&inbound)), (seq(20), 10));
        inbound.go_back_to(seq(12));
        assert_eq!((inbound.contiguous, inbound.stood(), spared(&inbound)), (seq(12), seq(20), 2));
        assert!(!inbound.has(seq(13)) && inbound.has(seq(12)));
        inbound.pass_over(seq(40));
        assert_eq!((inbound.stood(), spared(&inbound)), (seq(40), 20));
    }
}
