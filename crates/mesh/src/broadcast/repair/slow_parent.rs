//! Handling of a congested parent in a broadcast tree. Such a parent pushes slowly, and announces some
//! messages instead of pushing them.
//!
//! The bottleneck is either the parent or this node's downlink. Pulling from other neighbors would fill a
//! slow downlink with duplicates. Waiting for a slow parent would delay the whole subtree. So the node pulls
//! from the parent, and occasionally pulls one message from another neighbor. If that neighbor is much
//! faster, it becomes the parent (docs/protocol.md section 4.5).

use std::time::Duration;

use peerchannel_wire::{ControlFrame, Flood, Sequence, StreamId, StreamRange};

use super::RecoveryParts;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{PULL_TIMEOUT_MIN, StreamTable};
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::time::Time;

/// Handles an announcement from a congested parent by pulling the announced messages at once. The parent
/// sends them after the messages that it has already queued.
pub(super) fn on_parent_ihave(
    cx: &mut Context,
    parts: &mut RecoveryParts<'_>,
    now: Time,
    from: LinkId,
    range: &StreamRange,
) {
    let stream = range.stream();
    if parts.tree.parent_of(parts.streams, stream) != Some(from) {
        return;
    }
    let Some(inbound) = parts.streams.get_mut(stream) else { return };
    let Some(first) = inbound.flow_mut().on_parent_ihave(now, range.first(), range.last()) else { return };
    let is_hole = inbound.first_gap_end().is_some_and(|end| end < range.last());
    let contiguous = inbound.contiguous();
    let Some(repair) = inbound.repair_mut() else { return };
    // Messages up to here were already pulled, from this neighbor or another.
    let asked_to = repair.asked().map_or(Sequence::ZERO, |_| repair.asked_to());
    let first = first.max(contiguous.max(asked_to).next());
    let Some(news) = StreamRange::new(stream.clone(), first, range.last()) else { return };
    // Repeated announcements must not postpone the timeout of the repair.
    if repair.asked() == Some(from) {
        repair.extend_pull(range.last());
    } else if repair.asked().is_none() && !is_hole {
        repair.record_advertised_pull(now, from, range.last());
        cx.timers.set(Timer::Repair(stream.clone()), now + PULL_TIMEOUT_MIN);
    }
    cx.send_control(from, ControlFrame::Pull(vec![news]));
}

/// Starts a speed test (a *trial*) if one is due. This node pulls one message from another neighbor, to
/// compare that neighbor's speed with the congested parent's.
pub(super) fn start_trial(env: &mut Env<'_>, parts: &mut RecoveryParts<'_>, now: Time, stream: &StreamId) {
    let parent = parts.tree.parent_of(parts.streams, stream);
    let Some(inbound) = parts.streams.get_mut(stream) else { return };
    let missing = inbound.contiguous().next();
    if inbound.flow().is_swarmed(missing) {
        // Swarmed batches do not come from the parent, so its pace is irrelevant.
        inbound.flow_mut().clear_backlog();
    }
    let Some(backlog) = inbound.flow_mut().backlog_mut() else { return };
    if !backlog.is_due(now) {
        return;
    }
    let tried = backlog.trial_link();
    // A neighbor with an outstanding pull would replace that pull by this one.
    let asked = inbound.repair().and_then(|repair| repair.asked());

    let is_other = |id| ![parent, asked, tried].contains(&Some(id));
    let others = inbound.sources().iter().filter(|(id, has)| is_other(*id) && *has >= missing);
    let others = others.filter_map(|(id, _)| env.links.get(id));
    let able =
        others.filter(|link| link.carries_floods() && env.policy.scores().of(link).unanswered.is_none());
    // Rotate through the candidates.
    let next = able.map(|link| link.id).min_by_key(|id| (tried > Some(*id), *id));
    let (Some(next), Some(request)) = (next, StreamRange::new(stream.clone(), missing, missing)) else {
        return;
    };
    if let Some(backlog) = inbound.flow_mut().backlog_mut() {
        backlog.begin_trial(now, next);
    }
    env.cx.send_control(next, ControlFrame::Pull(vec![request]));
}

/// Updates the speed comparison between a congested parent and the neighbor that is being tested, when a
/// batch arrives. Makes that neighbor the parent if it was much faster.
pub(crate) fn compare_with_parent(
    env: &mut Env<'_>,
    parts: &mut RecoveryParts<'_>,
    now: Time,
    from: LinkId,
    flood: &Flood,
) {
    let (stream, bytes) = (&flood.stream, flood.batch.encoded().len());
    let parent = parts.tree.parent_of(parts.streams, stream);
    let rtt = env.links.get(from).map_or(Duration::ZERO, |link| link.rtt);
    let Some(inbound) = parts.streams.get_mut(stream) else { return };
    let is_news = !inbound.has_all(flood.batch.first(), flood.batch.last());
    let Some(backlog) = inbound.flow_mut().backlog_mut() else { return };
    if parent == Some(from) {
        if is_news {
            backlog.note_pushed(now, bytes);
        }
        return;
    }
    let Some(asked_at) = backlog.end_trial(from) else { return };
    if backlog.is_outperformed(now, bytes, now.since(asked_at).saturating_sub(rtt)) {
        replace_parent(env, parts, now, from, stream, flood.batch.last());
    }
}

/// Handles a neighbor's refusal of a pull, if that pull was a speed test. A speed test checks whether the
/// neighbor `from` is faster than this node's congested tree parent. Returns `false` if the pull was no such
/// test.
///
/// If the parent has stalled, this node also pulls all missing messages from `from`. The answer shows which
/// of them are no longer available.
pub(super) fn on_trial_refused(
    cx: &mut Context,
    streams: &mut StreamTable,
    now: Time,
    from: LinkId,
    stream: &StreamId,
) -> bool {
    let Some(inbound) = streams.get_mut(stream) else { return false };
    let Some(backlog) = inbound.flow_mut().backlog_mut() else { return false };
    if backlog.end_trial(from).is_none() {
        return false;
    }
    if backlog.is_stalled() {
        inbound.flow_mut().clear_backlog();
        pull_all_after(cx, streams, now, from, stream, Sequence::ZERO);
    }
    true
}

/// Pulls all missing messages after `after` from a neighbor.
fn pull_all_after(
    cx: &mut Context,
    streams: &mut StreamTable,
    now: Time,
    from: LinkId,
    stream: &StreamId,
    after: Sequence,
) {
    let Some(inbound) = streams.get_mut(stream) else { return };
    let through = inbound.known_through();
    if let Some(repair) = inbound.repair_mut() {
        repair.record_advertised_pull(now, from, through);
    }
    let range =
        |(first, last): (Sequence, Sequence)| StreamRange::new(stream.clone(), first.max(after.next()), last);
    let missing: Vec<StreamRange> = inbound.missing(through).into_iter().filter_map(range).collect();
    if !missing.is_empty() {
        cx.send_control(from, ControlFrame::Pull(missing));
    }
}

/// Makes the neighbor `by` this node's parent in a stream's broadcast tree. Pulls all missing messages that
/// follow the sequence `after` from the new parent.
fn replace_parent(
    env: &mut Env<'_>,
    parts: &mut RecoveryParts<'_>,
    now: Time,
    by: LinkId,
    stream: &StreamId,
    after: Sequence,
) {
    let Some(inbound) = parts.streams.get_mut(stream) else { return };
    inbound.flow_mut().reset();
    let route = inbound.route();
    pull_all_after(env.cx, parts.streams, now, by, stream, after);
    parts.tree.switch_parent(env, now, by, stream.origin, route);
}
