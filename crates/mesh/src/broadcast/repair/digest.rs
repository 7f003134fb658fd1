//! Anti-entropy for messages: neighbors compare their stream positions.
//!
//! A digest is a fingerprint of the sorted positions. Equal fingerprints end the comparison. Different ones
//! are split into subranges, down to the positions themselves (range-based set reconciliation). Reliable
//! delivery depends on this exchange, not on the flood.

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

/// Pause between two digests of a node while messages flow: one goes to each neighbor in turn
/// (docs/protocol.md section 4). What a link lost is compared at once when the next is up, so
/// the turn only finds what nobody noticed.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);

/// Longest pause, in a quiet mesh.
const DIGEST_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// A mesh is active for this long after its last change.
const ACTIVE: Duration = Duration::from_secs(3);

/// Up to this many positions are listed at once; more are split into parts.
const LISTED: usize = 64;

/// Into how many parts a range is split.
const PARTS: usize = 16;

/// Above this many streams, digests on a link keep a pause of [`PAUSE_PER_STREAM`] for each stream.
const MANY_STREAMS: usize = 256;

/// See [`MANY_STREAMS`]. It keeps the share of time that comparisons take about constant.
const PAUSE_PER_STREAM: Duration = Duration::from_micros(500);

/// The longest such pause. It is below the time for which a repair waits for a comparison.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Streams that one neighbor can have compared within [`COMPARED_WINDOW`]: eight times the whole table of a
/// busy mesh, which takes a processor some 50 ms. A comparison looks at all four times at most.
const COMPARED_MAX: usize = 1 << 17;

/// Above 8192 streams, the limit grows by this many for each further one: five passes in each
/// [`PAUSE_MAX`], and a reserve.
const COMPARED_PER_STREAM: usize = 32;

/// See [`COMPARED_MAX`].
const COMPARED_WINDOW: Duration = Duration::from_secs(10);

/// Streams of each join that a neighbor of an earlier release is told of. One with a raised limit takes the
/// surplus, and is then told of all.
const LEGACY_LISTED: usize = LEGACY_CHANNELS_MAX + LISTED;

/// Least time between two counts of the streams that such a neighbor has shown. Each is a pass over all.
const RECOUNT_PAUSE: Duration = Duration::from_secs(1);

impl LossRecovery {
    /// A position changed: compare soon and often.
    pub(crate) fn note_activity(&mut self, env: &mut Env<'_>, now: Time) {
        let was_quiet = now.since(self.active) > ACTIVE;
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

    /// Compares with every neighbor now: something is missing that those asked do not have.
    pub(crate) fn send_digests(&mut self, env: &mut Env<'_>, parts: &mut RecoveryParts<'_>, now: Time) {
        for id in env.links.flooding_ids() {
            self.send_digest(env, parts, now, id);
        }
    }

    /// Asks every neighbor how far it is in a stream that is about to get a gap. With many streams, either
    /// end may put off or skip a comparison of all, so the question names this one.
    pub(super) fn compare_before_gap(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        stream: &StreamId,
    ) {
        if parts.streams.len() + parts.streams.local().len() <= MANY_STREAMS {
            return self.send_digests(env, parts, now);
        }
        let next = parts.streams.between(Some(stream), None).nth(1).map(|(next, _)| next);
        for id in env.links.flooding_ids() {
            env.cx
                .send_control(id, ControlFrame::Digest(list_positions(Vec::new(), Some(stream), next, true)));
        }
    }

    /// Sends grafts, each followed by a digest that finds the messages missed while no parent pushed.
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
        let streams = parts.streams.len() + parts.streams.local().len();
        let counted = if streams > MANY_STREAMS { u32::try_from(streams).unwrap_or(u32::MAX) } else { 0 };
        let least_pause = (PAUSE_PER_STREAM * counted).min(PAUSE_MAX);
        let round = digest_round(env.links).max(least_pause * 2);
        let active = now.since(self.active) <= ACTIVE;
        let Some(link) = env.links.get(id).filter(|l| l.carries_floods()) else { return };
        let neighbor = self.peers.of_mut(link);
        if let Some(due) = neighbor.digest_sent.map(|sent| sent + least_pause).filter(|due| now < *due) {
            return env.cx.timers.set(Timer::Digest(id), due);
        }
        let interval = if active {
            round
        } else {
            (neighbor.digest_interval.max(DIGEST_INTERVAL) * 2).min(DIGEST_INTERVAL_MAX)
        };
        neighbor.digest_interval = interval;
        let since = link.since;
        let pause = env.cx.rng.jitter(interval);
        env.cx.timers.set(Timer::Digest(id), now + pause);
        parts.events.push_back(BroadcastEvent::DigestSent(id));
        if !parts.baseline.is_known() {
            if parts.baseline.has_timed_out(now, since) {
                parts.events.push_back(BroadcastEvent::BaselineComplete { from: None });
            }
            return;
        }
        if self.is_catching_up_from(now, id) {
            return;
        }
        if let Some(fingerprint) = parts.streams.fingerprint_all(env, now) {
            let content = DigestContent::Fingerprint(fingerprint);
            let range = DigestRange { from: None, until: None, content };
            self.peers.of_mut(link).digest_sent = Some(now);
            env.cx.send_control(id, ControlFrame::Digest(vec![range]));
        }
    }

    /// A neighbor's comparison agreed: in a quiet mesh it serves this end as well, so that the
    /// two of a link take turns by chance.
    fn postpone_digest(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let quiet = now.since(self.active) > ACTIVE;
        // Not where tables of members differ: those are compared soon again.
        let settled = |link: &&Link| {
            let slow =
                self.peers.of(link).digest_interval == DIGEST_INTERVAL_MAX && link.round_trips.is_full();
            slow && !env.membership.differs_from(link.id)
        };
        if quiet && env.links.get(id).filter(settled).is_some() {
            let pause = env.cx.rng.jitter(DIGEST_INTERVAL_MAX);
            env.cx.timers.set(Timer::Digest(id), now + pause);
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
        if !ascend(&ranges) {
            return env.cx.report_violation(link, "a digest of ranges that overlap");
        }
        if !parts.baseline.is_known() {
            return;
        }
        // A transient node dates messages when it knows that a custodian is there to receive them.
        // With many streams a comparison takes many frames, and the first one will do.
        let begins =
            parts.streams.len() <= MANY_STREAMS || ranges.first().is_some_and(|range| range.from.is_none());
        if !parts.streams.is_custodian()
            && begins
            && env.links.get(link).is_some_and(|link| link.status.is_custodian())
        {
            parts.streams.checkpoint_all(now);
        }
        let mut answer = Vec::new();
        for range in ranges {
            match range.content {
                DigestContent::Fingerprint(theirs) => {
                    let (from, until) = (range.from.as_ref(), range.until.as_ref());
                    if self.is_catching_up_from(now, link)
                        || !self.may_compare(env, parts.streams, now, link, from, until)
                    {
                        break;
                    }
                    if from.is_none()
                        && until.is_none()
                        && parts.streams.fingerprint_all(env, now) == Some(theirs)
                    {
                        self.postpone_digest(env, now, link);
                        self.test_neighbor(env, parts, now, link);
                        continue;
                    }
                    let own = parts.streams.local().sent_between(env.cx, from, until).collect();
                    if Fingerprint::of(parts.streams.positions(env, now, &own, from, until)) != theirs {
                        let mine = collect_positions(parts.streams.positions(env, now, &own, from, until));
                        answer.extend(refine(mine, from, until));
                    }
                }
                DigestContent::Positions { positions, reply } => {
                    self.apply_positions(env, parts, now, link, &positions);
                    let (from, until) = (range.from.as_ref(), range.until.as_ref());
                    if reply && self.may_compare(env, parts.streams, now, link, from, until) {
                        let own = parts.streams.local().sent_between(env.cx, from, until).collect();
                        let mut mine =
                            collect_positions(parts.streams.positions(env, now, &own, from, until));
                        if self.may_follow_few(env, parts.streams, now, link) {
                            omit_refused(env.cx, parts.streams, &mut mine, &positions);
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

    /// Whether a neighbor is of an earlier release, and has not shown more streams of a join than that
    /// follows by default.
    fn may_follow_few(&mut self, env: &Env<'_>, streams: &StreamTable, now: Time, id: LinkId) -> bool {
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

    /// Whether a neighbor has not had too much compared of late.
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
        let count = (1 + own + others).min(most);
        let Some(link) = env.links.get(id) else { return false };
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
        // A neighbor's position in our own streams acknowledges them.
        let own = positions.iter().filter(|position| env.cx.is_own(&position.stream)).cloned().collect();
        parts.events.push_back(BroadcastEvent::Acknowledged { link: from, positions: own });
        for position in positions {
            if position.contiguous > Sequence::ZERO
                && !parts.streams.may_be_forgotten(env.cx, env.membership, &position.stream)
            {
                self.send_test_pull(env, parts, now, from, &position.stream, position.contiguous);
                let advertised = Advertised::complete(Sequence::ZERO.next(), position.contiguous);
                self.note_source(env, parts, now, from, &position.stream, advertised);
            }
        }
    }
}

/// How long it takes until every neighbor had its turn.
fn digest_round(links: &Links) -> Duration {
    DIGEST_INTERVAL * u32::try_from(links.flooding().count()).unwrap_or(1).max(1)
}

/// Keeps what a neighbor of an earlier release can follow: the streams that it listed, and the first of
/// each join. It would be told of all others again in every comparison.
fn omit_refused(cx: &Context, streams: &StreamTable, mine: &mut Positions, theirs: &[Position]) {
    let own_limit = streams.local().channels().nth(LEGACY_LISTED);
    let list_positions: BTreeSet<&StreamId> = theirs.iter().map(|position| &position.stream).collect();
    mine.retain(|(id, _)| {
        let is_first = if cx.is_own(id) {
            own_limit.is_none_or(|limit| id.channel < *limit)
        } else {
            streams.rank(id) < LEGACY_LISTED
        };
        is_first || list_positions.contains(id)
    });
}

/// Asks a neighbor to list all of its positions.
pub(crate) fn request_positions(cx: &mut Context, id: LinkId) {
    cx.send_control(id, ControlFrame::Digest(list_positions(Vec::new(), None, None, true)));
}

/// Whether each range begins where the one before it ends, or later.
fn ascend(ranges: &[DigestRange]) -> bool {
    let follows = |pair: &[DigestRange]| pair[0].until.is_some() && pair[0].until <= pair[1].from;
    ranges.windows(2).all(follows)
}

fn collect_positions<'a>(positions: impl Iterator<Item = (&'a StreamId, Sequence)>) -> Positions {
    positions.map(|(id, at)| (id.clone(), at)).collect()
}

fn fingerprint(positions: &Positions) -> DigestContent {
    DigestContent::Fingerprint(Fingerprint::of(positions.iter().map(|(id, at)| (id, *at))))
}

/// What to say of a range whose fingerprints differ.
fn refine(mine: Positions, from: Option<&StreamId>, until: Option<&StreamId>) -> Vec<DigestRange> {
    if mine.len() <= LISTED {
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
    let parts = mine.len().div_ceil(LISTED).max(1);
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

/// Cuts a range into parts of about equal size that cover it without a hole.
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

/// Frames of at most 256 positions each, so that every frame keeps its limit.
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
    fn parts_cover_the_range_without_a_hole() {
        for count in [0, 1, 15, 16, 17, 500] {
            let parts = split(positions(count), PARTS, None, None);
            assert_eq!(parts.iter().map(|(p, _, _)| p.len() as u64).sum::<u64>(), count);
            assert_eq!((&parts[0].1, &parts[parts.len() - 1].2), (&None, &None));
            assert!(parts.windows(2).all(|pair| pair[0].2 == pair[1].1 && pair[0].2.is_some()));
            assert!(parts.len() <= PARTS);
        }
    }

    #[test]
    fn frames_keep_their_limit() {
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
