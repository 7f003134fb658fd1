//! Anti-entropy for messages, in which neighbors compare their stream positions.
//!
//! A digest is a fingerprint of the sorted positions. If two fingerprints are equal, the comparison ends.
//! Otherwise the range of streams is split into subranges, which are compared in turn until they are small
//! enough to list (range-based set reconciliation). Reliable delivery depends on this exchange, not on the
//! flood.

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{
    ControlFrame, DigestContent, DigestRange, Features, Fingerprint, Position, Sequence, StreamId,
};

use super::detect::Advertised;
use super::{LossRecovery, RecoveryParts};
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::stream::{JoinRanks, Positions, StreamTable};
use crate::broadcast::tree::{Grafts, send_graft};
use crate::config::LEGACY_CHANNELS_MAX;
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::time::Time;

/// Interval between the periodic digests that this node sends while the mesh carries messages. Each digest
/// goes to the next neighbor in round-robin order (docs/protocol.md section 4).
///
/// The interval can be long, because periodic digests are only needed for losses that nothing else reveals.
/// Messages lost on a failed link are found sooner, as soon as the next link is up.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum interval between two digests on a link, reached in an idle mesh.
pub(super) const DIGEST_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Maximum interval between two digests on a low-power link. The first digests after a message still follow
/// within seconds, so a lost message is found as soon as on other links.
const LOW_POWER_DIGEST_INTERVAL_MAX: Duration = Duration::from_mins(30);

/// Time for which the mesh counts as active after any stream's position has changed. Digests are sent more
/// often in an active mesh.
const ACTIVE_WINDOW: Duration = Duration::from_secs(3);

/// Maximum number of stream positions that a digest lists for one range of streams. A larger range is split
/// into subranges.
pub(super) const LISTED_MAX: usize = 64;

/// Number of subranges into which a range of streams is split when two neighbors' fingerprints of that range
/// differ.
const PARTS: usize = 16;

/// Number of streams above which a comparison of all of them is too slow to wait for.
const MANY_STREAMS: usize = 256;

/// Time that each stream adds to the pause between digests. This keeps the share of time spent on comparisons about
/// constant.
const PAUSE_PER_STREAM: Duration = Duration::from_micros(500);

/// Upper bound on the pause that this node enforces between two digests on a link. The pause grows with the
/// number of streams until it reaches this bound.
///
/// The grace period before a gap is reported is longer than this bound, so that digests can be exchanged once
/// more before the report.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Rate limit on the work that one neighbor's digests can cause: the maximum number of streams that this node
/// compares for that neighbor per [`COMPARED_WINDOW`].
///
/// The value is eight times the number of streams in a busy mesh. Comparing that many streams takes about 50
/// ms of CPU time. One digest exchange compares each stream at most four times.
const COMPARED_MAX: usize = 1 << 17;

/// Number of extra stream comparisons that one neighbor's digests may cause for each stream that this node
/// has beyond the first 8192. They are added to the rate limit `COMPARED_MAX`.
///
/// With many streams, the raised limit lets a neighbor have all streams compared five times in each
/// [`PAUSE_MAX`], and leaves a reserve.
const COMPARED_PER_STREAM: usize = 32;

/// Number of a neighbor's patterns that take as long to match against a stream as it takes to compare it (a guess).
const PATTERNS_PER_COMPARISON: usize = 4;

/// The window of the rate limit [`COMPARED_MAX`].
const COMPARED_WINDOW: Duration = Duration::from_secs(10);

/// Maximum number of streams per origin and epoch that this node lists in digests to a neighbor that runs
/// release 0.1.0.
///
/// By default, that release follows a limited number of streams per origin. This value is deliberately higher
/// than that limit. If the neighbor follows the additional streams, it must be configured with a higher
/// limit, and this node then lists all streams to it.
const LEGACY_LISTED: usize = LEGACY_CHANNELS_MAX + LISTED_MAX;

/// Minimum interval at which this node recounts the streams that a neighbor of release 0.1.0 follows. Each
/// count scans the stream table.
const RECOUNT_PAUSE: Duration = Duration::from_secs(1);

impl LossRecovery {
    /// Records that a stream's position has changed. If the mesh was idle until now, reschedules each
    /// neighbor's next digest for an earlier, random time.
    pub(crate) fn note_activity(&mut self, env: &mut Env<'_>, now: Time) {
        let was_quiet = now.since(self.active) > ACTIVE_WINDOW;
        self.active = now;
        env.policy.note_traffic(now);

        if was_quiet {
            let turns = digest_round(env.links);
            for id in env.links.flooding_ids() {
                let at = now + turns * u32::try_from(env.cx.rng.below(1000)).unwrap_or(0) / 1000;
                env.cx.timers.set_by(Timer::Digest(id), at);
            }
        }
    }

    /// Sends a digest to every neighbor now.
    pub(crate) fn send_digests(&mut self, env: &mut Env<'_>, parts: &mut RecoveryParts<'_>, now: Time) {
        for id in env.links.flooding_ids() {
            self.send_digest(env, parts, now, id);
        }
    }

    /// Asks every neighbor for its position in a stream, before this node reports a gap in that stream.
    ///
    /// The request names the stream explicitly. A digest of all streams would not be enough, because either
    /// side may delay or skip that comparison when there are many streams.
    pub(super) fn compare_before_gap(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        stream: &StreamId,
    ) {
        if parts.streams.len() + parts.streams.local().len() <= LISTED_MAX {
            return self.send_digests(env, parts, now);
        }
        let next = parts.streams.between(Some(stream), None).nth(1).map(|(next, _)| next);
        for id in env.links.flooding_ids() {
            env.cx
                .send_control(id, ControlFrame::Digest(list_positions(Vec::new(), Some(stream), next, true)));
        }
    }

    /// Sends grafts, which ask neighbors to become this node's tree parents. A digest follows each graft, to
    /// find the messages that this node missed while it had no parent.
    pub(crate) fn send_grafts(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        grafts: Grafts,
    ) {
        for (link, trees) in grafts {
            send_graft(env.cx, link, &trees);
            self.send_digest(env, parts, now, link);
        }
    }

    pub(crate) fn send_digest(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        id: LinkId,
    ) {
        let least_pause = least_pause(parts.streams.len() + parts.streams.local().len());
        let round = digest_round(env.links).max(least_pause * 2);
        let active = now.since(self.active) <= ACTIVE_WINDOW;
        let Some(link) = env.links.get(id).filter(|l| l.carries_floods()) else { return };
        let neighbor = self.peers.of_mut(link);
        if let Some(due) = neighbor.digest_sent.map(|sent| sent + least_pause).filter(|due| now < *due) {
            return env.cx.timers.set(Timer::Digest(id), due);
        }
        let interval = if active {
            round
        } else {
            let factor = if link.low_power { 4 } else { 2 };
            (neighbor.digest_interval.max(DIGEST_INTERVAL) * factor).min(digest_interval_max(link))
        };
        neighbor.digest_interval = interval;
        let since = link.since;
        let pause = env.cx.rng.jitter(interval);
        // In an active mesh, waiting for a tick would delay the repair of a lost last message.
        let due = if active { now + pause } else { env.cx.ticks.after(now, pause) };
        env.cx.timers.set(Timer::Digest(id), due);
        parts.events.push_back(BroadcastEvent::DigestSent(id));
        if !parts.baseline.is_known() {
            if parts.baseline.has_timed_out(now, since) {
                parts.events.push_back(BroadcastEvent::BaselineComplete { from: None });
            }
            return;
        }
        if self.is_catching_up_from(now, id) || !self.own_comparisons.admit(env, parts, now) {
            return;
        }
        if let Some(fingerprint) = parts.streams.fingerprint_all(env, now, link) {
            let content = DigestContent::Fingerprint(fingerprint);
            let range = DigestRange { from: None, until: None, content };
            self.peers.of_mut(link).digest_sent = Some(now);
            env.cx.send_control(id, ControlFrame::Digest(vec![range]));
        }
    }

    /// Postpones this node's next digest to a neighbor, after a digest from that neighbor matched this node's
    /// positions. Applies only in an idle mesh, where one comparison is enough for both nodes. The delay is
    /// random, so either node may send the next digest.
    fn postpone_digest(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let quiet = now.since(self.active) > ACTIVE_WINDOW;
        // Do not postpone if the member tables differ, since those are compared again soon.
        let settled = |link: &&Link| {
            let is_measured = link.low_power || link.round_trips.is_full();
            let slow = self.peers.of(link).digest_interval == digest_interval_max(link) && is_measured;
            slow && !env.membership.differs_from(link.id)
        };
        if quiet && let Some(link) = env.links.get(id).filter(settled) {
            let pause = env.cx.rng.jitter(digest_interval_max(link));
            env.cx.timers.set(Timer::Digest(id), env.cx.ticks.after(now, pause));
        }
    }

    pub(crate) fn on_digest(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        link: LinkId,
        ranges: Vec<DigestRange>,
    ) {
        if !are_ascending(&ranges) {
            return env.cx.report_violation(link, "a digest of ranges that overlap");
        }
        if !parts.baseline.is_known() {
            return;
        }
        let Some(peer) = env.links.get(link) else { return };
        // A non-custodian records timeline checkpoints once it knows that a custodian can receive the
        // messages. With many streams a comparison takes many frames, and only the first one counts.
        let begins =
            parts.streams.len() <= MANY_STREAMS || ranges.first().is_some_and(|range| range.from.is_none());
        if !parts.streams.is_custodian() && begins && peer.status.is_custodian() {
            parts.streams.checkpoint_all(now);
        }
        let mut answer = Vec::new();
        for range in ranges {
            match range.content {
                DigestContent::Fingerprint(theirs) => {
                    let (from, until) = (range.from.as_ref(), range.until.as_ref());
                    let is_whole = from.is_none() && until.is_none();
                    if self.is_catching_up_from(now, link)
                        || (is_whole && !self.answered_comparisons.admit(env, parts, now))
                        || !self.may_compare(env, parts.streams, now, link, from, until)
                    {
                        break;
                    }
                    if is_whole && parts.streams.fingerprint_all(env, now, peer) == Some(theirs) {
                        self.postpone_digest(env, now, link);
                        self.test_neighbor(env, parts, now, link);
                        continue;
                    }
                    let own = parts.streams.local().advertised_between(env.cx, from, until).collect();
                    if Fingerprint::of(parts.streams.positions(env, now, peer, &own, (from, until))) != theirs
                    {
                        let mine =
                            collect_positions(parts.streams.positions(env, now, peer, &own, (from, until)));
                        answer.extend(refine(mine, from, until));
                    }
                }
                DigestContent::Positions { positions, reply } => {
                    self.apply_positions(env, parts, now, link, &positions);
                    let (from, until) = (range.from.as_ref(), range.until.as_ref());
                    if reply && self.may_compare(env, parts.streams, now, link, from, until) {
                        let own = parts.streams.local().advertised_between(env.cx, from, until).collect();
                        let mut mine =
                            collect_positions(parts.streams.positions(env, now, peer, &own, (from, until)));
                        if self.has_legacy_limit(env, parts.streams, now, link) {
                            omit_beyond_legacy_limit(env.cx, parts.streams, &mut mine, &positions);
                        }
                        answer.extend(list_positions(mine, from, until, false));
                    }
                }
            }
        }
        for chunk in pack_frames(answer) {
            env.cx.send_control(link, ControlFrame::Digest(chunk));
        }
    }

    /// Returns whether a neighbor runs release 0.1.0 and appears to use its default limit on streams per
    /// origin. This is assumed until the neighbor advertises more streams than that limit allows.
    fn has_legacy_limit(&mut self, env: &Env<'_>, streams: &StreamTable, now: Time, id: LinkId) -> bool {
        let Some(link) = env.links.get(id).filter(|link| !link.features.contains(Features::CUSTODY)) else {
            return false;
        };
        let neighbor = self.peers.of_mut(link);
        if !neighbor.follows_many && neighbor.recounts.take(now, 1, RECOUNT_PAUSE) {
            let mut ranks = JoinRanks::default();
            let many = streams
                .iter()
                .filter(|(_, inbound)| inbound.sources().has(id, Sequence::ZERO.next()))
                .any(|(stream, _)| ranks.next(stream) >= LEGACY_CHANNELS_MAX)
                || streams.local().acked_channels(id).count() > LEGACY_CHANNELS_MAX;
            self.peers.of_mut(link).follows_many = many;
        }
        !self.peers.of(link).follows_many
    }

    /// Returns whether this node may compare the streams in `from..until` in answer to a neighbor's digest.
    /// Such comparisons are rate limited per neighbor. If the result is `true`, the streams are counted
    /// against that limit.
    fn may_compare(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        id: LinkId,
        from: Option<&StreamId>,
        until: Option<&StreamId>,
    ) -> bool {
        let others = streams.between(from, until).len();
        let is_whole = from.is_none() && until.is_none();
        let own =
            if is_whole { streams.local().len() } else { streams.local().count_between(env.cx, from, until) };
        let most = ((streams.len() + streams.local().len()) * COMPARED_PER_STREAM)
            .saturating_sub(COMPARED_MAX)
            .max(COMPARED_MAX);
        let Some(link) = env.links.get(id) else { return false };
        let wildcards = link.selection.as_ref().map_or(0, |selection| selection.wildcards().count());
        let count = ((1 + own + others) * (1 + wildcards / PATTERNS_PER_COMPARISON)).min(most);
        let may = self.peers.of_mut(link).compared.take_several(now, count, most, COMPARED_WINDOW);
        if !may {
            env.cx.overloaded("comparisons of a neighbor");
        }
        may
    }

    fn apply_positions(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        from: LinkId,
        positions: &[Position],
    ) {
        // A neighbor's position in a local stream is an acknowledgement.
        let own = positions.iter().filter(|position| env.cx.is_own(&position.stream)).cloned().collect();
        parts.events.push_back(BroadcastEvent::Acknowledged { link: from, positions: own });
        for position in positions {
            if position.contiguous == Sequence::ZERO {
                continue;
            }
            if parts.streams.may_be_forgotten(env.cx, env.membership, &position.stream) {
                parts.streams.request_age(env, from, &position.stream);
            } else {
                self.send_test_pull(env, parts, now, from, &position.stream, position.contiguous);
                let advertised = Advertised::complete(Sequence::ZERO.next(), position.contiguous);
                self.note_source(env, parts, now, from, &position.stream, advertised);
            }
        }
    }
}

/// Returns the minimum interval between two digests on a link.
///
/// The repair of each stream may ask for one. With many streams, their lists would fill a slow line and starve the
/// messages, which have a lower priority.
fn least_pause(streams: usize) -> Duration {
    if streams <= LISTED_MAX {
        return Duration::ZERO;
    }
    (PAUSE_PER_STREAM * u32::try_from(streams).unwrap_or(u32::MAX)).clamp(DIGEST_INTERVAL, PAUSE_MAX)
}

const fn digest_interval_max(link: &Link) -> Duration {
    if link.low_power { LOW_POWER_DIGEST_INTERVAL_MAX } else { DIGEST_INTERVAL_MAX }
}

/// Returns the time that this node takes to send one digest to each of its neighbors in turn.
fn digest_round(links: &Links) -> Duration {
    DIGEST_INTERVAL * u32::try_from(links.flooding().count()).unwrap_or(1).max(1)
}

/// Removes from this node's positions (`mine`) the streams that a neighbor of release 0.1.0 cannot follow
/// because of its stream limit. Otherwise every digest exchange would list those streams again.
///
/// The first streams of each origin and epoch stay in `mine`, and so do the streams that the neighbor listed
/// in `theirs`.
fn omit_beyond_legacy_limit(cx: &Context, streams: &StreamTable, mine: &mut Positions, theirs: &[Position]) {
    let own_limit = streams.local().channels().nth(LEGACY_LISTED);
    let listed: BTreeSet<&StreamId> = theirs.iter().map(|position| &position.stream).collect();
    mine.retain(|(id, _)| {
        let is_first = if cx.is_own(id) {
            own_limit.is_none_or(|limit| id.channel < *limit)
        } else {
            streams.rank(id) < LEGACY_LISTED
        };
        is_first || listed.contains(id)
    });
}

/// Asks a neighbor to list all of its positions.
pub(crate) fn request_positions(cx: &mut Context, id: LinkId) {
    cx.send_control(id, ControlFrame::Digest(list_positions(Vec::new(), None, None, true)));
}

/// Returns whether the ranges are ascending and do not overlap.
fn are_ascending(ranges: &[DigestRange]) -> bool {
    let follows = |pair: &[DigestRange]| pair[0].until.is_some() && pair[0].until <= pair[1].from;
    ranges.windows(2).all(follows)
}

fn collect_positions<'a>(positions: impl Iterator<Item = (&'a StreamId, Sequence)>) -> Positions {
    positions.map(|(id, at)| (id.clone(), at)).collect()
}

fn fingerprint(positions: &Positions) -> DigestContent {
    DigestContent::Fingerprint(Fingerprint::of(positions.iter().map(|(id, at)| (id, *at))))
}

/// Returns the answer for a digest range whose fingerprint differs from this node's. For a small range, the
/// answer lists this node's positions. For a larger one, it holds the fingerprints of subranges.
fn refine(mine: Positions, from: Option<&StreamId>, until: Option<&StreamId>) -> Vec<DigestRange> {
    if mine.len() <= LISTED_MAX {
        return list_positions(mine, from, until, true);
    }
    split(mine, PARTS, from, until)
        .into_iter()
        .map(|(part, from, until)| DigestRange { from, until, content: fingerprint(&part) })
        .collect()
}

pub(super) fn list_positions(
    mine: Positions,
    from: Option<&StreamId>,
    until: Option<&StreamId>,
    reply: bool,
) -> Vec<DigestRange> {
    let parts = mine.len().div_ceil(LISTED_MAX).max(1);
    split(mine, parts, from, until)
        .into_iter()
        .map(|(part, from, until)| DigestRange {
            from,
            until,
            content: DigestContent::Positions {
                positions: part
                    .into_iter()
                    .map(|(stream, contiguous)| Position { stream, contiguous })
                    .collect(),
                reply,
            },
        })
        .collect()
}

type Part = (Positions, Option<StreamId>, Option<StreamId>);

/// Splits the stream positions of a digest range into contiguous subranges of about equal size.
fn split(mine: Positions, parts: usize, from: Option<&StreamId>, until: Option<&StreamId>) -> Vec<Part> {
    let size = mine.len().div_ceil(parts).max(1);
    let mut chunks: Vec<Positions> = Vec::new();
    for position in mine {
        match chunks.last_mut() {
            Some(chunk) if chunk.len() < size => chunk.push(position),
            _ => chunks.push(vec![position]),
        }
    }
    if chunks.is_empty() {
        chunks.push(Vec::new());
    }
    let starts: Vec<StreamId> =
        chunks.iter().skip(1).filter_map(|c| c.first().map(|(id, _)| id.clone())).collect();
    let last = chunks.len() - 1;
    chunks
        .into_iter()
        .enumerate()
        .map(|(index, chunk)| {
            let from = if index == 0 { from.cloned() } else { starts.get(index - 1).cloned() };
            let until = if index == last { until.cloned() } else { starts.get(index).cloned() };
            (chunk, from, until)
        })
        .collect()
}

/// Packs ranges into frames of at most 256 positions, so that no frame exceeds the size limit.
pub(super) fn pack_frames(ranges: Vec<DigestRange>) -> Vec<Vec<DigestRange>> {
    let mut frames: Vec<Vec<DigestRange>> = Vec::new();
    let mut weight = POSITIONS_MAX;
    for range in ranges {
        let own = match &range.content {
            DigestContent::Fingerprint(_) => 4,
            DigestContent::Positions { positions, .. } => positions.len() + 4,
        };
        if weight + own > POSITIONS_MAX {
            frames.push(Vec::new());
            weight = 0;
        }
        weight += own;
        if let Some(frame) = frames.last_mut() {
            frame.push(range);
        }
    }
    frames
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch, NodeId};

    use super::*;

    fn positions(count: u64) -> Positions {
        let channel = ChannelName::new("c").unwrap();
        let mut list: Positions = (0..count)
            .map(|n| {
                let mut id = [0; 32];
                id[..8].copy_from_slice(&n.to_be_bytes());
                let origin = NodeId::from_bytes(id);
                (
                    StreamId { origin, epoch: Epoch::new(1).unwrap(), channel: channel.clone() },
                    Sequence::new(n + 1).unwrap(),
                )
            })
            .collect();
        list.sort();
        list
    }

    #[test]
    fn splitting_a_digest_range_yields_subranges_that_cover_all_of_it() {
        for count in [0, 1, 15, 16, 17, 500] {
            let parts = split(positions(count), PARTS, None, None);
            assert_eq!(parts.iter().map(|(p, _, _)| p.len() as u64).sum::<u64>(), count);
            assert_eq!((&parts[0].1, &parts[parts.len() - 1].2), (&None, &None));
            assert!(parts.windows(2).all(|pair| pair[0].2 == pair[1].1 && pair[0].2.is_some()));
            assert!(parts.len() <= PARTS);
        }
    }

    #[test]
    fn digest_frames_stay_within_the_size_limit() {
        let frames = pack_frames(list_positions(positions(1000), None, None, true));
        for frame in &frames {
            let sum: usize = frame
                .iter()
                .map(|r| match &r.content {
                    DigestContent::Positions { positions, .. } => positions.len(),
                    DigestContent::Fingerprint(_) => 0,
                })
                .sum();
            assert!(sum <= POSITIONS_MAX);
            assert!(
                ControlFrame::Digest(frame.clone()).encode().len()
                    < peerchannel_wire::limits::CONTROL_FRAME_MAX
            );
        }
        assert!(frames.len() > 3);
    }
}
