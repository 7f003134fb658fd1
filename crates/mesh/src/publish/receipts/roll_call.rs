//! The roll call protocol, by which a publisher learns the progress of all members from aggregated
//! acknowledgements.
//!
//! A call follows the same route as the publisher's messages. A node may receive the same call from several
//! neighbors. To the first of them, it reports for itself and its subtree. To the others, it sends an empty
//! answer. So no member is counted twice, in any topology.
//!
//! If a member is too slow, the neighbor that sent it the call stops waiting for it: see `stragglers` and `lag`
//! (docs/protocol.md section 4.6).

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::{
    ControlFrame, Extension, Features, Receipt, RollCall, Sequence, StreamId, StreamRange,
};

use super::aggregation::{Call, Downstream};
use super::lag::CHECK_EVERY;
use crate::broadcast::Inbound;
use crate::context::{Paced, Timer};
use crate::input::LinkId;
use crate::links::Links;
use crate::publish::{Env, Publisher};
use crate::time::Time;

/// Interval at which this node reports the progress of its open roll calls upstream, and checks the receive
/// rates of the neighbors that it is waiting for.
const TICK: Duration = Duration::from_millis(250);

/// Time for which a delivery query's roll call also waits for neighbors marked as slow. Such neighbors may
/// have caught up in the meantime.
const GRACE: Duration = Duration::from_secs(1);

/// Maximum lifetime of a roll call, except at a node that is still receiving its messages. It must cover the mesh-wide
/// window: 16 MiB of swarmed messages at half of 64 KiB/s take 512 s.
const LIFETIME: Duration = Duration::from_secs(600);

/// Maximum number of roll calls that one neighbor may send per [`RATE_WINDOW`]. Publishers make 16 calls per
/// 8 MiB, so the limit allows a total of 500 MB/s through that neighbor.
const CALLS_PER_LINK_MAX: usize = 1024;

/// The period over which [`CALLS_PER_LINK_MAX`] applies.
const RATE_WINDOW: Duration = Duration::from_secs(1);

impl Publisher {
    // ---- receiving calls ---------------------------------------------------

    pub(crate) fn on_also_called(
        &mut self,
        links: &Links,
        from: LinkId,
        nonce: u64,
        ranges: Vec<StreamRange>,
    ) {
        if let Some(link) = links.get(from) {
            self.peers.of_mut(link).also_called = Some((nonce, ranges));
        }
    }

    pub(crate) fn on_roll_call(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, call: RollCall) {
        let Some(link) = env.links.get(from) else { return };
        if !link.features.contains(Features::RECEIPTS) {
            return env.cx.report_violation(from, "a roll call on a link without the feature");
        }
        let also_called = self.peers.of_mut(link).also_called.take_if(|(nonce, _)| *nonce == call.nonce);
        let mut others = also_called.map_or_default(|(_, ranges)| ranges);
        others.retain(|range| !call.count && range.stream().origin == call.messages.stream().origin);
        let allowed = self.peers.of_mut(link).calls.take(now, CALLS_PER_LINK_MAX, RATE_WINDOW);
        if !allowed {
            env.cx.overloaded("roll calls of a neighbor");
        }
        let stream = call.messages.stream();
        if !allowed || stream.origin == env.cx.me.node || self.roll_calls.knows(call.nonce) {
            // This node is counted only by the first neighbor that asked.
            let (position, nonce) = (received_position(env, Some(from), &call.messages), call.nonce);
            let receipt = Receipt { nonce, position, members: 0, complete: true };
            return env.cx.send_control(from, ControlFrame::Receipt(receipt));
        }
        self.begin_call(env, now, Some(from), call, others);
    }

    /// Opens a roll call and sends it to the downstream neighbors.
    pub(super) fn begin_call(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        upstream: Option<LinkId>,
        call: RollCall,
        others: Vec<StreamRange>,
    ) {
        if let Some(call_to_evict) = self.roll_calls.call_to_evict() {
            env.cx.overloaded("roll calls");
            self.end_call(env, now, call_to_evict);
        }
        let to = env.broadcast.roll_call_peers(
            env.cx,
            env.links,
            now,
            upstream,
            call.messages.stream().origin,
            call.route,
        );
        // In a shared call, the first tick sets the position that the neighbors must reach.
        let here =
            if others.is_empty() { received_position(env, upstream, &call.messages) } else { Sequence::ZERO };
        let mut asked = Vec::new();
        for link in to {
            if forward(env, link, &call, &others) {
                asked.push(Downstream::new(link, now, here));
            }
        }
        let RollCall { nonce, messages, count, .. } = call;
        let (had, reported) =
            (env.broadcast.streams().position_and_gap(env.cx, messages.stream()).0, (Sequence::ZERO, 0));
        let kept = env.store.kept();
        if upstream.is_some() {
            self.intake.watch(messages.stream().origin);
        }
        self.roll_calls.begin(Call {
            nonce,
            upstream,
            messages,
            others,
            others_done: 0,
            had,
            count,
            since: now,
            asked,
            kept,
            reported,
            awaited: None,
        });
        if !count {
            env.cx.timers.set_by(Timer::Lag, now + CHECK_EVERY);
        }
        env.cx.timers.set_by(Timer::RollCalls, now + TICK);
        self.end_if_done(env, now, nonce);
    }

    // ---- answering ---------------------------------------------------------

    /// Handles an advance of this node's position in a stream, by ending any roll calls about the stream that
    /// are now complete.
    pub(crate) fn answer_calls(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        if self.roll_calls.is_empty() {
            return;
        }
        let about = self.roll_calls.iter().filter(|call| call.next_range().stream() == stream);
        let nonces: Vec<u64> = about.map(|call| call.nonce).collect();
        for nonce in nonces {
            self.end_if_done(env, now, nonce);
        }
    }

    pub(crate) fn on_receipt(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, receipt: Receipt) {
        let Receipt { nonce, position, members, complete } = receipt;
        if !env.links.supports(from, Features::RECEIPTS) {
            return env.cx.report_violation(from, "a receipt on a link without the feature");
        }
        if let Some(link) = env.links.get(from) {
            self.note_lag(env, now, link, &receipt);
        }
        let Some((since, last)) = self.roll_calls.note(from, nonce, position, (members, complete), now)
        else {
            return;
        };
        if position >= last
            && now.since(since) < env.cx.config.slow_after
            && let Some(link) = env.links.get(from)
        {
            self.peers.of_mut(link).keeps_up = true;
        }
        self.end_if_done(env, now, nonce);
    }

    pub(super) fn end_calls_if_done(&mut self, env: &mut Env<'_>, now: Time) {
        let nonces: Vec<u64> = self.roll_calls.iter().map(|call| call.nonce).collect();
        for nonce in nonces {
            self.end_if_done(env, now, nonce);
        }
    }

    /// Ends a roll call if this node and all members downstream of it have the call's last message. Slow
    /// members are ignored.
    fn end_if_done(&mut self, env: &mut Env<'_>, now: Time, nonce: u64) {
        let Some(call) = self.roll_calls.get_mut(nonce) else { return };
        while call.others.get(call.others_done).is_some_and(|range| is_done_with(env, call, range)) {
            call.others_done += 1;
        }
        let Some(call) = self.roll_calls.get(nonce) else { return };
        let patient = call.count && now.since(call.since) < GRACE;
        let waits = |id| patient || self.waits_for(env, id, call);
        let range = call.next_range();
        let here = if patient {
            position_in(env, call, range) >= range.last()
        } else {
            is_done_with(env, call, range)
        };
        if here && !call.pending_links().any(waits) || has_expired(env, now, call) {
            self.end_call(env, now, nonce);
        }
    }

    /// Returns whether a call stays open until a neighbor has answered it.
    pub(super) fn waits_for(&self, env: &Env<'_>, id: LinkId, call: &Call) -> bool {
        env.links.get(id).is_some_and(|link| self.peers.of(link).keeps_up)
            && !self.may_excuse(env, id, call)
            && !may_never_answer(env, id, call)
    }

    fn end_call(&mut self, env: &mut Env<'_>, now: Time, nonce: u64) {
        let Some(call) = self.roll_calls.end(nonce) else { return };
        self.note_excused(env, &call);
        match call.upstream {
            Some(upstream) => {
                let (position, members) = self.count(env, &call);
                let receipt = Receipt { nonce, position, members, complete: true };
                env.cx.send_control(upstream, ControlFrame::Receipt(receipt));
            }
            None => self.on_local_call_ended(env, now, &call),
        }
    }

    /// Returns this node's answer to a roll call: its stream position, and how many members in its subtree
    /// have the messages. The count includes this node unless it is the publisher.
    fn count(&self, env: &Env<'_>, call: &Call) -> (Sequence, u32) {
        let (stream, last) = (call.messages.stream(), call.messages.last());
        let position = call.gate(position_in(env, call, &call.messages));
        let whole_after = env.broadcast.streams().position_and_gap(env.cx, stream).1;
        let here = last <= position;
        let whole = whole_after < call.messages.first() || has_declined(env, &call.messages);
        // Neighbors that opted out of the stream count only once this node has the messages for them.
        let waits = |id| !here && env.broadcast.is_unwanted_by(env.links, id, stream);
        let has_all = here && whole && call.upstream.is_some() && !env.cx.is_unlisted();
        (position, call.downstream_members(|link| !waits(link)).saturating_add(u32::from(has_all)))
    }

    // ---- timers ------------------------------------------------------------

    /// Runs the periodic work of all open roll calls and delivery queries.
    pub(crate) fn poll_roll_calls(&mut self, env: &mut Env<'_>, now: Time) {
        self.detect_slow_neighbors(env, now);
        self.end_calls_if_done(env, now);
        self.report_progress(env);
        self.report_intake(env);
        if let Some(mut awaited) = self.roll_calls.poll_awaited(now, TICK) {
            self.add_lacking(env, &mut awaited);
            env.store.set_awaited(awaited);
        }
        self.report_awaited(env, now);
        self.poll_queries(env, now);
        // Starts the calls that a limit has deferred.
        self.call_if_blocked(env, now);
        if !self.roll_calls.is_empty() {
            env.cx.timers.set_by(Timer::RollCalls, now + TICK);
        }
    }

    /// Sends an interim answer upstream for each open roll call that has progressed. If only this node's
    /// stream position has changed, one answer is sent for all calls about that stream.
    fn report_progress(&mut self, env: &mut Env<'_>) {
        let mut calls = std::mem::take(&mut self.roll_calls);
        let mut said: BTreeSet<(LinkId, StreamId)> = BTreeSet::new();
        for call in calls.iter_mut() {
            let Some(upstream) = call.upstream else { continue };
            let (position, members) = self.count(env, call);
            let first = call.is_shared() || said.insert((upstream, call.messages.stream().clone()));
            if members > call.reported.1 || (first && position > call.reported.0) {
                call.reported = (position, members);
                let receipt = Receipt { nonce: call.nonce, position, members, complete: false };
                env.cx.send_control(upstream, ControlFrame::Receipt(receipt));
            }
        }
        self.roll_calls = calls;
    }

    /// Removes a lost link from all open roll calls.
    pub(crate) fn remove_link_from_calls(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        for nonce in self.roll_calls.lose(id) {
            self.roll_calls.end(nonce);
        }
        self.end_calls_if_done(env, now);
    }
}

/// Sends a roll call to a neighbor, unless it is about no channel that the neighbor follows. Returns whether it was sent.
fn forward(env: &mut Env<'_>, link: LinkId, call: &RollCall, others: &[StreamRange]) -> bool {
    let ranges: Vec<StreamRange> =
        others.iter().filter(|range| env.links.follows(link, range.stream())).cloned().collect();
    if ranges.is_empty() && !call.count && !env.links.follows(link, call.messages.stream()) {
        return false;
    }
    let mut paced = None;
    if !ranges.is_empty() {
        env.links.send_extension(env.cx, link, &Extension::AlsoCalled { nonce: call.nonce, ranges });
        // The call must not overtake that list, which is paced.
        paced = Some(Paced::Essential(Paced::bytes([call.messages.stream()])));
    }
    env.cx.send_paced(link, ControlFrame::RollCall(call.clone()), paced);
    true
}

/// Returns whether a call need not wait for this node itself to get some of its messages.
pub(super) fn is_done_with(env: &Env<'_>, call: &Call, messages: &StreamRange) -> bool {
    // These nodes pass on the backpressure of the members behind them, but apply none themselves.
    let is_bystander = !call.count && !env.broadcast.is_subscribed(&messages.stream().channel);
    let is_exempt = (env.cx.config.intermittent || is_bystander) && call.upstream.is_some();
    is_exempt || position_in(env, call, messages) >= messages.last()
}

/// Returns this node's position in one of a call's streams. For a flow control call, the position includes only
/// messages that the application has consumed.
fn position_in(env: &Env<'_>, call: &Call, messages: &StreamRange) -> Sequence {
    let position = received_position(env, call.upstream, messages);
    match env.broadcast.streams().get(messages.stream()).and_then(Inbound::consumed) {
        Some(consumed) if !call.count => consumed.min(position),
        _ => position,
    }
}

/// Returns the position up to which this node reports a stream as received.
///
/// If this node has asked the neighbor that sent the call not to push the stream, it reports the call's
/// messages as received. That neighbor counts this node only once the neighbor has those messages itself.
pub(super) fn received_position(env: &Env<'_>, upstream: Option<LinkId>, messages: &StreamRange) -> Sequence {
    let position = env.broadcast.streams().position_and_gap(env.cx, messages.stream()).0;
    let (streams, stream) = (env.broadcast.streams(), messages.stream());
    let kept = upstream.is_some_and(|upstream| {
        streams.is_suppressed_by(stream, upstream) || !streams.selection().includes(stream)
    });
    if kept { position.max(messages.last()) } else { position }
}

/// Returns whether a call has reached its [`LIFETIME`].
///
/// A lagging node may be a whole retention behind. If it answered before it has the messages, the publisher would
/// evict them.
fn has_expired(env: &Env<'_>, now: Time, call: &Call) -> bool {
    if now.since(call.since) < LIFETIME {
        return false;
    }
    let messages = call.next_range();
    let inbound = env.broadcast.streams().get(messages.stream());
    !inbound.is_some_and(|inbound| {
        inbound.contiguous() < messages.last() && now.since(inbound.progress()) < LIFETIME
    })
}

/// Returns whether this node lacks messages only because it did not want them.
fn has_declined(env: &Env<'_>, messages: &StreamRange) -> bool {
    let streams = env.broadcast.streams();
    let stream = messages.stream();
    let precede_selection = |inbound: &Inbound| {
        let last_hole = streams.position_and_gap(env.cx, stream).1;
        env.cx.config.selective && inbound.was_skipped(messages.first()) && inbound.was_skipped(last_hole)
    };
    !streams.selection().includes(stream)
        || streams.get(stream).is_some_and(|inbound| inbound.is_suppressed() || precede_selection(inbound))
}

/// Returns whether a neighbor of release 0.1.0 may be ignoring a roll call's stream. This is assumed if the
/// publisher exceeds that release's stream limit, and the neighbor has acknowledged nothing in the stream.
fn may_never_answer(env: &Env<'_>, id: LinkId, call: &Call) -> bool {
    let stream = call.messages.stream();
    env.links.get(id).is_some_and(|link| {
        env.broadcast.streams().exceeds_legacy_limit(env.cx, link, stream.origin, stream.epoch)
    }) && call.asked.iter().all(|asked| asked.link != id || asked.position() == Sequence::ZERO)
        && !(env.cx.is_own(stream) && env.broadcast.acked_by(id, &stream.channel) > Sequence::ZERO)
}
