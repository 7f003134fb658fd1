//! The baseline of a joining node: messages published before it are history, never a gap.

use std::time::Duration;

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{Batch, ChannelName, ControlFrame, Features, Position, Sequence, StreamId};

use super::expiry::ENDED_STREAM_LIFETIME_CROWDED;
use super::inbound::Repair;
use super::table::{Evidence, JoinRanks, Unfollowed};
use crate::broadcast::local::LocalStream;
use crate::broadcast::{Broadcast, BroadcastEvent, Env};
use crate::config::LEGACY_CHANNELS_MAX;
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::time::Time;

/// What this node knows of the time before it joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Baseline {
    /// No neighbor has told it where the streams stand: nothing is delivered yet.
    Unknown,
    /// Everything above the positions told is for this node.
    Known,
}

/// How often nodes that join together look whether they still have to wait for one that knows
/// where the streams stand. Nothing is lost by it, only delivered that much later.
const BASELINE_POLL: Duration = Duration::from_millis(20);

/// How long at most while the resolvers are being asked (a guess).
const BASELINE_GRACE_RESOLVING: Duration = Duration::from_millis(250);

/// How long at most while links are being made: some round trips, and well below the time a
/// leaving neighbor waits for its messages to be acknowledged.
const BASELINE_GRACE_DIALING: Duration = Duration::from_millis(500);

/// How long at most where nodes answer resolvers each for itself: those that join hear of each other
/// first, and would take what the mesh said before for new. Others are heard of a good second later, and
/// then there is a link to be made.
const BASELINE_GRACE_IN_PARTS: Duration = Duration::from_secs(2);

/// What was published this long before a node joined is history even if its baseline did not
/// say so. A guess: longer than a message is under way, and wall clocks rarely differ by more.
const HISTORY_AFTER_MS: u64 = 60_000;

/// The state of the resolvers, which may still name a node that knows the baseline.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Discovery {
    /// An answer is outstanding.
    pub(crate) asking: bool,
    /// The first answer may lack nodes that the second one names.
    pub(crate) in_parts: bool,
}

impl Broadcast {
    /// A joining neighbor is told where the streams stand, at once or when this node knows.
    ///
    /// Two nodes that join together must not tell each other that there is no history.
    pub(crate) fn tell_or_owe_baseline(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let own = self.own_positions(env.cx);
        if self.baseline == Baseline::Known {
            return self.send_baseline(env, now, id, own);
        }
        if let Some(link) = env.links.get(id) {
            self.peers.of_mut(link).owed_baseline = Some(own);
        }
        self.await_baseline(env.cx, now);
    }

    /// Whether all neighbors so far join themselves.
    pub(crate) fn looks_for_baseline(&self) -> bool {
        self.baseline == Baseline::Unknown && self.baseline_wanted.is_some()
    }

    /// A neighbor has sent all of its baseline. A transient neighbor dates messages late, so a
    /// custodian waits briefly for a better one.
    pub(super) fn on_baseline_end(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(link) = env.links.get(id).filter(|_| self.baseline == Baseline::Unknown) else {
            return;
        };
        if link.status.is_custodian() || !self.custodian {
            return self.events.push_back(BroadcastEvent::BaselineComplete { from: Some(id) });
        }
        self.peers.of_mut(link).provisional_baseline = true;
        self.await_baseline(env.cx, now);
    }

    /// Without anyone who knows, there is nothing to know.
    pub(crate) fn on_baseline_deadline(&mut self, env: &mut Env<'_>, now: Time, discovery: Discovery) {
        let Some(since) = self.baseline_wanted else { return };
        if self.baseline == Baseline::Known {
            return;
        }
        // A neighbor that does not join itself tells first of all.
        if env.links.flooding().any(|link| {
            self.peers.of(link).owed_baseline.is_none() && !self.peers.of(link).provisional_baseline
        }) {
            return env.cx.timers.set(Timer::Baseline, now + BASELINE_POLL);
        }
        let waited = now.since(since);
        let dialing = !env.cx.dials.is_empty() || env.links.iter().any(|l| l.counts() && !l.is_up());
        let (for_answers, for_links) = if discovery.in_parts {
            (BASELINE_GRACE_IN_PARTS, BASELINE_GRACE_IN_PARTS)
        } else {
            (BASELINE_GRACE_RESOLVING, BASELINE_GRACE_DIALING)
        };
        if (discovery.asking && waited < for_answers) || (dialing && waited < for_links) {
            return env.cx.timers.set(Timer::Baseline, now + BASELINE_POLL);
        }
        let from =
            env.links.flooding().find(|link| self.peers.of(link).provisional_baseline).map(|link| link.id);
        self.events.push_back(BroadcastEvent::BaselineComplete { from });
    }

    /// Own messages that nobody has yet are not history to anyone.
    fn own_positions(&self, cx: &Context) -> Vec<Position> {
        let position = |(channel, local): (&ChannelName, &LocalStream)| Position {
            stream: cx.own_stream(channel),
            contiguous: local.committed,
        };
        self.local.iter().map(position).collect()
    }

    fn send_baseline(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, own: Vec<Position>) {
        if env.links.supports(id, Features::CUSTODY) {
            return self.send_dated_baseline(env, now, id);
        }
        // Of those that ended before that nobody tells who joined since.
        let old = |at: Time| now.since(at) >= ENDED_STREAM_LIFETIME_CROWDED;
        let others = self
            .streams
            .iter()
            .filter(|(_, inbound)| !inbound.over || !old(inbound.progress))
            .map(|(stream, inbound)| Position { stream: stream.clone(), contiguous: inbound.stood() });
        // The neighbor waits only 5 s for its baseline, so what it follows by default comes first.
        let mut ranks = JoinRanks::default();
        let (mut positions, further): (Vec<Position>, Vec<Position>) = own
            .into_iter()
            .chain(others)
            .filter(|position| position.contiguous > Sequence::ZERO)
            .partition(|position| ranks.next(&position.stream) < LEGACY_CHANNELS_MAX);
        positions.extend(further);
        let mut chunks = positions.chunks(POSITIONS_MAX).peekable();
        if chunks.peek().is_none() {
            return env.cx.send_control(id, ControlFrame::Baseline { positions: Vec::new(), last: true });
        }
        let mut frames = Vec::new();
        while let Some(chunk) = chunks.next() {
            frames.push(ControlFrame::Baseline { positions: chunk.to_vec(), last: chunks.peek().is_none() });
        }
        for frame in frames {
            env.cx.send_control(id, frame);
        }
    }

    pub(crate) fn on_baseline(
        &mut self,
        cx: &mut Context,
        now: Time,
        id: LinkId,
        positions: &[Position],
        last: bool,
    ) {
        // Every neighbor of a joining node tells; the first to finish decides.
        if self.baseline == Baseline::Known {
            return;
        }
        for position in positions {
            if position.stream.origin == cx.me.node && position.stream.epoch == cx.me.epoch {
                continue;
            }
            match self.streams.follow(&position.stream, position.contiguous, Evidence::Said, now) {
                Ok(inbound) => {
                    let dropped = inbound.skip_to(position.contiguous);
                    inbound.progress = now;
                    self.fingerprint = None;
                    inbound.sources.note(id, position.contiguous);
                    // An undated baseline counts as history for the nodes that join along with this one.
                    inbound.timeline.record(
                        self.absence.joined().minus(Duration::from_millis(HISTORY_AFTER_MS)),
                        position.contiguous,
                    );
                    self.streams.held_bytes -= dropped;
                }
                Err(Unfollowed::Full) => cx.overloaded("streams"),
                Err(Unfollowed::Stale) => {}
            }
        }
        if last {
            self.events.push_back(BroadcastEvent::BaselineComplete { from: Some(id) });
        }
    }

    /// Whether a batch is from before this node joined, though no baseline told of it. What
    /// comes before it is history then as well, and will not be missed.
    ///
    /// Where tables of members are samples, a neighbor that knows that an origin is gone forgets
    /// its streams long before others stop comparing them.
    pub(in crate::broadcast) fn take_as_history(
        &mut self,
        env: &Env<'_>,
        stream: &StreamId,
        batch: &Batch,
        sources: &[LinkId],
    ) -> bool {
        // Wall clocks decide only where no timeline can.
        let old = batch.published_ms().saturating_add(HISTORY_AFTER_MS) < env.cx.me.wall_ms
            && sources
                .iter()
                .filter_map(|id| env.links.get(*id))
                .any(|link| !link.features.contains(Features::CUSTODY));
        // Of an earlier join of a member that is there again: whoever passes it on now says it anew.
        let is_over = env
            .membership
            .members()
            .get(stream.origin)
            .is_some_and(|member| member.record.facts().epoch > stream.epoch);
        if !old || (env.membership.members().is_alive(stream.origin) && !is_over) {
            return false;
        }
        let Some(inbound) = self.streams.get_mut(stream) else { return false };
        // What nobody had told of, or comes by itself, is news, whatever the clocks say.
        let pulled = |repair: &Repair| sources.iter().any(|link| repair.has_asked(*link));
        let begun = inbound.contiguous > Sequence::ZERO || inbound.repair.as_deref().is_some_and(pulled);
        if is_over {
            // But a stream that this node follows goes on, whatever the clocks say.
            inbound.is_past |= !inbound.proven;
            if !inbound.is_past {
                return false;
            }
        } else if batch.last() > inbound.hearsay || !begun || (inbound.proven && !inbound.is_past) {
            // The last: some of it was news already, so the rest is missed.
            return false;
        }
        inbound.is_past = true;
        let dropped = inbound.skip_to(batch.first().previous());
        self.streams.held_bytes -= dropped;
        true
    }

    /// The same of a stream of which nothing at all can be had any more: its origin joined
    /// before this node and takes no part, as far as is known.
    pub(in crate::broadcast) fn is_forgotten_history(&self, env: &Env<'_>, stream: &StreamId) -> bool {
        !env.membership.members().is_complete()
            && stream.epoch <= env.cx.me.epoch
            && !env.membership.members().is_alive(stream.origin)
            && self.streams.get(stream).is_some_and(|inbound| {
                !inbound.is_dated() && !inbound.proven && inbound.hearsay > Sequence::ZERO
            })
    }

    fn await_baseline(&mut self, cx: &mut Context, now: Time) {
        self.baseline_wanted.get_or_insert(now);
        cx.timers.set_by(Timer::Baseline, now + BASELINE_POLL);
        self.events.push_back(BroadcastEvent::BaselineWanted);
    }

    pub(crate) fn knows_baseline(&self) -> bool {
        self.baseline == Baseline::Known
    }

    /// Fixes the baseline where the streams stand now. Returns `false` if it was fixed before.
    pub(crate) fn fix_baseline(&mut self, cx: &mut Context) -> bool {
        cx.timers.cancel(&Timer::Baseline);
        std::mem::replace(&mut self.baseline, Baseline::Known) == Baseline::Unknown
    }

    /// Delivers what arrived before the baseline was fixed, and begins to compare positions.
    pub(crate) fn release_held(&mut self, env: &mut Env<'_>, now: Time) {
        // Before anything is delivered: what came since they are neighbors is not history.
        for id in env.links.flooding_ids() {
            if let Some(own) = env.links.get(id).and_then(|link| self.peers.of_mut(link).owed_baseline.take())
            {
                self.send_baseline(env, now, id, own);
            }
        }
        let streams: Vec<_> = self.streams.iter().map(|(stream, _)| stream.clone()).collect();
        for stream in streams {
            self.advance(env, now, &stream);
        }
        for link in env.links.flooding_ids() {
            self.send_digest(env, now, link);
        }
    }
}
