//! The custody protocol, by which a node announces its role, asks for a custodian to take over messages, and
//! answers such requests from other nodes.

use peerchannel_wire::limits::{EXTENSION_STREAMS_MAX, POSITIONS_MAX};
use peerchannel_wire::{
    ChannelName, ControlFrame, CustodyRequest, Extension, Features, HistoryPull, Position, Sequence,
    StreamId, StreamRange,
};

use super::backfill::{BACKFILL_NONCE, Backfills};
use super::role::Role;
use super::search::{Requester, Retry};
use super::unsynced::Unsynced;
use crate::broadcast::{COMPARED_AFTER_END, broadcast_env};
use crate::context::{Context, Leaving, Moment, Paced, Timer};
use crate::input::LinkId;
use crate::links::{Link, SEPARATIONS_KEPT};
use crate::output::Event;
use crate::publish::{Env, PublishEvent, Publisher};
use crate::store::Store;
use crate::time::Time;

/// Maximum number of hops for which non-custodian nodes forward a custody request. The value exceeds the
/// diameter of a mesh of 10,000 nodes.
const HOPS_MAX: u32 = 8;

impl Publisher {
    /// Implements `Node::set_role`.
    pub(crate) fn set_role(&mut self, env: &mut Env<'_>, now: Time, role: Role) {
        if env.cx.leaving == Leaving::No {
            let role = if env.cx.config.intermittent { Role::Transient } else { role };
            self.custody.role.set(role);
            env.broadcast.set_may_keep(env.cx, now, role != Role::Transient);
            self.update_custody(env, now);
        }
    }

    /// Implements `Node::add_custody_channel`.
    pub(crate) fn add_custody_channel(&mut self, cx: &Context, channel: ChannelName) {
        if cx.leaving == Leaving::No && !cx.config.intermittent {
            self.custody.role.add_channel(channel);
        }
    }

    /// Stops taking custody, and starts handing off the messages in custody before the node leaves.
    pub(crate) fn begin_handoff(&mut self, env: &mut Env<'_>, now: Time) {
        self.custody.role.resign();
        self.custody.retry = None;
        if !self.custody.is_custodian() {
            self.announce_status(env, now);
        }
        // Seeds are offered to all at once, and no swarmed batch waits for further messages.
        env.broadcast.check_swarm(&mut broadcast_env!(env), now);
        self.sign_all(env, now);
        self.update_custody(env, now);
    }

    /// Re-evaluates the role, and asks for a custodian if one is needed and an attempt is due.
    pub(in crate::publish) fn update_custody(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.is_closing() {
            return;
        }
        let selection = env.broadcast.streams().selection();
        self.custody.role.set_has_all(selection.has_all() && selection.is_settled());
        let was_custodian = self.custody.is_custodian();
        let (linked, committed) = (env.links.has_neighbors(), self.publishing.all_committed());
        if let Some(at) = self.custody.role.update(now, env.cx.started, linked, committed) {
            env.cx.timers.set_by(Timer::Custody, at);
        }
        if self.custody.is_custodian() != was_custodian {
            self.announce_status(env, now);
        }
        let commits = |link: &Link| link.status.is_custodian() && !self.peers.of(link).has_refused;
        let stranded = !committed && linked && !env.links.flooding().any(commits);
        if stranded || self.pending_handoff(env.cx, env.store).next().is_some() {
            self.search_custodian(env, now);
        } else {
            self.custody.retry = None;
        }
    }

    fn announce_status(&mut self, env: &mut Env<'_>, now: Time) {
        let custodian = self.custody.is_custodian();
        env.broadcast.set_custodian(now, custodian);
        for id in env.links.flooding_ids() {
            self.send_status(env, now, id);
            if custodian {
                // Earlier acknowledgements committed nothing.
                self.send_acks(env, id);
            }
        }
    }

    /// Repeats the status to new neighbors. The first may have left out a publisher that was expected to return.
    pub(crate) fn repeat_status(&mut self, env: &mut Env<'_>, now: Time) {
        if !env.membership.certificates().has_expelled_any() {
            return;
        }
        let new = env.links.flooding().filter(|link| now.since(link.since) < SEPARATIONS_KEPT);
        for id in new.map(|link| link.id).collect::<Vec<_>>() {
            self.send_status(env, now, id);
        }
    }

    pub(crate) fn send_status(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(link) = env.links.get(id) else { return };
        let own = env.broadcast.streams().newest_forgotten(env.cx, env.membership, now, link);
        // A member that stands in has not seen the streams that its other neighbors have expired.
        let stands_in = env.cx.config.selective && env.broadcast.streams().selection().has_all();
        let others =
            env.links.flooding().filter(|other| other.id != id).filter_map(|other| other.status.forgotten());
        let baseline = env.broadcast.baseline();
        let forgotten =
            if stands_in { others.max() } else { baseline.forgotten_before_join(env.links, link) };
        let mut status = env.broadcast.absence().status(now, own.max(forgotten));
        status.missed_age = link.status.claimed().map(|since| Moment::at(now).since(since));
        status.answered_age = baseline.answered_since(link).map(|since| Moment::at(now).since(since));
        status.custodian = self.custody.is_custodian();
        status.message_max =
            env.broadcast.streams().has_refused().then_some(env.cx.config.hold_back_bytes as u64);
        status.leaving = env.cx.leaving != Leaving::No;
        env.links.send_extension(env.cx, id, &Extension::Status(status));
    }

    /// Schedules a custody update after a neighbor connected, disconnected or changed its role.
    pub(crate) fn custodians_changed(&mut self, cx: &mut Context, now: Time) {
        if let Some(retry) = &mut self.custody.retry {
            retry.retry_soon(now);
        }
        if !cx.is_closing() {
            cx.timers.set_by(Timer::Custody, now);
        }
    }

    /// Builds an acknowledgement to send to a publisher. If the acknowledgement commits the messages, this
    /// node also takes custody of them.
    pub(in crate::publish) fn acknowledge(
        &mut self,
        env: &Env<'_>,
        to: LinkId,
        mut positions: Vec<Position>,
    ) -> ControlFrame {
        for position in &mut positions {
            position.contiguous = self.confirmable(env, to, &position.stream, position.contiguous);
        }
        // A publisher without `Features::CUSTODY` treats every acknowledgement as a commit.
        if self.custody.is_custodian() || !env.links.supports(to, Features::CUSTODY) {
            positions.iter().for_each(|position| self.custody.take(position));
        }
        ControlFrame::Ack(positions)
    }

    /// Returns how many of a stream's messages up to `through` this node may confirm to the neighbor `to`. An archive
    /// confirms what it has only in memory if another neighbor has been a custodian since it was published.
    fn confirmable(&mut self, env: &Env<'_>, to: LinkId, stream: &StreamId, through: Sequence) -> Sequence {
        let unsynced = &mut self.custody.unsynced;
        if !unsynced.is_archived(stream) {
            return through;
        }
        let others = env.links.flooding().filter(|link| link.id != to && link.peer != stream.origin);
        let joined = others.filter_map(|link| link.status.keeps_messages_since()).min();
        let last_skipped = joined.map(|joined| env.broadcast.streams().last_before(stream, joined));
        if last_skipped == Some(Sequence::ZERO) {
            return through;
        }
        let synced = unsynced.position(stream).into_iter().chain(env.store.journal_position(stream)).min();
        let lacks_copy = |synced: &Sequence| *synced < last_skipped.map_or(through, |last| last.min(through));
        let Some(synced) = synced.filter(lacks_copy) else { return through };
        unsynced.note_awaited();
        synced
    }

    /// Implements `Node::note_synced`.
    pub(crate) fn on_synced(&mut self, env: &mut Env<'_>, unsynced: impl Fn(&StreamId) -> Option<Sequence>) {
        let advanced = self.custody.unsynced.update(unsynced);
        self.ack_withheld(env, &advanced);
    }

    /// Acknowledges the messages that wait for the disk again, because a neighbor may have become a custodian.
    pub(crate) fn ack_unsynced(&mut self, env: &mut Env<'_>) {
        let streams: Vec<_> = self.custody.unsynced.streams().cloned().collect();
        self.ack_withheld(env, &streams);
    }

    fn ack_withheld(&mut self, env: &mut Env<'_>, streams: &[StreamId]) {
        for link in env.links.flooding() {
            let is_of_link =
                |stream: &&StreamId| link.peer == stream.origin && link.epoch == Some(stream.epoch);
            let mut positions = Vec::new();
            for stream in streams.iter().filter(is_of_link) {
                let contiguous = env.broadcast.streams().position_of(env.cx, stream);
                if self.custody.held.get(stream).is_none_or(|acked| *acked < contiguous) {
                    positions.push(Position { stream: stream.clone(), contiguous });
                }
            }
            for chunk in positions.chunks(POSITIONS_MAX) {
                let frame = self.acknowledge(env, link.id, chunk.to_vec());
                env.cx.send_control(link.id, frame);
            }
        }
    }

    pub(crate) const fn unsynced_mut(&mut self) -> &mut Unsynced {
        &mut self.custody.unsynced
    }

    /// Returns the retained messages that this leaving node must still hand off to another custodian.
    pub(crate) fn pending_handoff(&self, cx: &Context, store: &Store) -> impl Iterator<Item = StreamRange> {
        let held = self.custody.held.iter().take_while(|_| cx.leaving != Leaving::No);
        held.filter_map(|(stream, last)| {
            let first = store.next_after(stream, Sequence::ZERO)?;
            StreamRange::new(stream.clone(), first, *last)
        })
    }

    fn search_custodian(&mut self, env: &mut Env<'_>, now: Time) {
        let rtt = env.links.flooding().map(|link| link.rtt).min().unwrap_or_default();
        let mut retry = self.custody.retry.take().unwrap_or_else(|| Retry::new(now));
        if retry.is_attempt_due(now) {
            retry.attempt(
                now,
                rtt,
                self.uncommitted(env.cx).chain(self.pending_handoff(env.cx, env.store)).collect(),
            );
            if retry.discover(now) {
                self.events.push_back(PublishEvent::CustodianWanted);
            }
        }
        let ranges = retry.next_page(now);
        env.cx.timers.set_by(Timer::Custody, retry.due());
        // Messages are copied only if the first attempt found no custodian that has them.
        let transfer = env.cx.leaving != Leaving::No && retry.is_repeated();
        self.custody.retry = Some(retry);
        for ranges in ranges.chunks(EXTENSION_STREAMS_MAX) {
            let nonce = env.cx.rng.number();
            self.custody.routes.insert(nonce, Requester::Local);
            let request = CustodyRequest { nonce, ranges: ranges.to_vec(), hops_left: HOPS_MAX, transfer };
            for position in self.ask_neighbors(env, now, request, None) {
                self.custody.release(&position);
            }
        }
    }

    /// Sends a custody request to all neighbors other than `except`.
    ///
    /// A neighbor without `Features::CUSTODY` does not understand the request, so this node asks for its
    /// stream positions instead. The reply is used in the next attempt to find a custodian.
    ///
    /// Returns the end position of each requested range that such a neighbor is already known to have.
    fn ask_neighbors(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        request: CustodyRequest,
        except: Option<LinkId>,
    ) -> Vec<Position> {
        let is_legacy = |link: &&Link| !link.features.contains(Features::CUSTODY);
        let placed = |range: &&StreamRange| {
            env.links.flooding().filter(is_legacy).any(|link| self.legacy_neighbor_has(env, now, link, range))
        };
        let end = |range: &StreamRange| Position { stream: range.stream().clone(), contiguous: range.last() };
        let placed: Vec<Position> = request.ranges.iter().filter(placed).map(end).collect();
        let probe = placed.len() < request.ranges.len();
        let follows = |link: &&Link| request.ranges.iter().any(|range| link.follows(range.stream()));
        let asked: Vec<LinkId> = env.links.flooding().filter(follows).map(|link| link.id).collect();
        let frame = Extension::CustodyRequest(request);
        for id in asked.into_iter().filter(|id| Some(*id) != except) {
            if env.links.supports(id, Features::CUSTODY) {
                env.links.send_extension(env.cx, id, &frame);
            } else if probe && env.links.get(id).is_some_and(|link| self.peers.of_mut(link).admit_probe(now))
            {
                env.broadcast.request_positions(env.cx, id);
            }
        }
        placed
    }

    /// Returns whether a neighbor without `Features::CUSTODY` is known to have all messages in `range`. The
    /// evidence comes from the neighbor's acknowledgements, announcements and digests.
    fn legacy_neighbor_has(&self, env: &Env<'_>, now: Time, link: &Link, range: &StreamRange) -> bool {
        if env.cx.is_own(range.stream()) {
            return env.broadcast.acked_by(link.id, &range.stream().channel) >= range.last();
        }
        // An ended stream drops out of the digests. If the link was up for the whole time that the stream
        // was still listed, both ends have compared their positions.
        let streams = env.broadcast.streams();
        let Some(inbound) = streams.get(range.stream()) else {
            let newest =
                streams.timeline_of(env.cx, range.stream()).and_then(|(_, timeline)| timeline.newest());
            return newest >= Some(Moment::at(link.since));
        };
        let compared =
            link.since <= inbound.progress() && now.since(inbound.progress()) >= COMPARED_AFTER_END;
        compared || inbound.sources().has(link.id, range.last())
    }

    pub(crate) fn on_custody_request(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        request: CustodyRequest,
    ) {
        if !env.links.get(from).is_some_and(|link| self.peers.of_mut(link).admit_request(now)) {
            return env.cx.overloaded("custody requests of a neighbor");
        }
        let nonce = request.nonce;
        let mut positions = Vec::new();
        for range in &request.ranges {
            if self.custody.role.keeps(&range.stream().channel) {
                let through = if request.transfer {
                    self.take_over(env, now, from, range)
                } else {
                    self.received(env, range)
                };
                let through = self.confirmable(env, from, range.stream(), through);
                positions.extend(
                    (through >= range.first())
                        .then(|| Position { stream: range.stream().clone(), contiguous: through }),
                );
            }
        }
        positions.iter().for_each(|position| self.custody.take(position));
        let forwards = !self.custody.is_custodian() && request.hops_left > 0;
        if forwards && self.custody.routes.insert(nonce, Requester::Neighbor(from)) {
            let CustodyRequest { mut ranges, hops_left, .. } = request;
            ranges.retain(|range| !self.custody.role.keeps(&range.stream().channel));
            let onward =
                CustodyRequest { nonce, ranges, hops_left: hops_left.min(HOPS_MAX) - 1, transfer: false };
            if !onward.ranges.is_empty() {
                positions.extend(self.ask_neighbors(env, now, onward, Some(from)));
            }
        }
        if !positions.is_empty() {
            env.links.send_extension(env.cx, from, &Extension::CustodyReply { nonce, positions });
        }
    }

    /// Returns the last sequence number up to which this node has received `range` without a hole.
    fn received(&self, env: &Env<'_>, range: &StreamRange) -> Sequence {
        let streams = env.broadcast.streams();
        let retained = || self.custody.backfills.through(range, env.store);
        // A node may have copied the messages of a stream that ended before its join.
        if env.broadcast.knows_baseline() && !streams.follows(env.cx, range.stream()) {
            return range.last().min(retained());
        }
        let (position, whole_after) = streams.position_and_gap(env.cx, range.stream());
        // Skipped messages count only if they were backfilled into retention.
        let fetched = if whole_after < range.first() { whole_after } else { retained() };
        range.last().min(if fetched >= whole_after { position } else { fetched })
    }

    /// Pulls the messages in `range` from a leaving neighbor, so that this node can take custody of them.
    /// Messages from before this node's join are pulled too. Returns the last sequence number up to which
    /// this node already has every message of the range.
    fn take_over(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, range: &StreamRange) -> Sequence {
        let (stream, received) = (range.stream(), self.received(env, range));
        if received == range.last()
            || !env.broadcast.knows_baseline()
            || env.broadcast.streams().may_be_forgotten(env.cx, env.membership, stream)
        {
            return received;
        }
        env.broadcast.on_range_held(&mut broadcast_env!(env), now, from, range);
        let skipped = StreamRange::new(
            stream.clone(),
            range.first(),
            env.broadcast.streams().position_and_gap(env.cx, stream).1.min(range.last()),
        );
        let pull = skipped.and_then(|skipped| self.custody.backfills.want(now, from, &skipped, received));
        self.pull_backfill(env, from, Vec::from_iter(pull));
        received
    }

    pub(crate) fn on_backfill_answer(&mut self, env: &mut Env<'_>, from: LinkId, later: &[StreamRange]) {
        let rest =
            later.iter().filter(|rest| self.custody.backfills.continues(from, rest)).cloned().collect();
        self.pull_backfill(env, from, rest);
    }

    fn pull_backfill(&mut self, env: &mut Env<'_>, from: LinkId, ranges: Vec<StreamRange>) {
        if !ranges.is_empty() && env.links.supports(from, Features::HISTORY) {
            let paced = Paced::Repeatable(Paced::bytes(ranges.iter().map(StreamRange::stream)));
            let pull = HistoryPull { nonce: BACKFILL_NONCE, ranges };
            env.cx.send_paced(from, ControlFrame::HistoryPull(pull), Some(paced));
        }
    }

    pub(crate) fn on_custody_reply(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        nonce: u64,
        positions: Vec<Position>,
    ) {
        match self.custody.routes.route(nonce) {
            Some(Requester::Local) => {
                let mut progress = false;
                for position in &positions {
                    progress |= env.cx.leaving != Leaving::No && self.custody.release(position);
                    progress |= env.cx.is_own(&position.stream)
                        && self.commit(env, now, &position.stream.channel, position.contiguous);
                }
                if progress && let Some(retry) = &mut self.custody.retry {
                    retry.progress(now);
                }
                self.after_acknowledgement(env, now);
            }
            Some(Requester::Neighbor(id)) if env.links.get(id).is_some_and(Link::is_up) => {
                env.links.send_extension(env.cx, id, &Extension::CustodyReply { nonce, positions });
            }
            _ => {}
        }
    }

    /// Drops custody of the streams that this node no longer tracks.
    pub(crate) fn forget_custody(&mut self, env: &Env<'_>, now: Time) {
        let followed = |stream: &StreamId| {
            stream.origin == env.cx.me.node || env.broadcast.streams().is_recent(env.cx, now, stream)
        };
        self.custody.retain(followed, env.store);
    }

    /// Records the progress of fetching a stream's skipped messages from a leaving custodian. Called after
    /// fetched messages have entered retention.
    pub(crate) fn on_backfilled(&mut self, store: &Store, now: Time, stream: &StreamId) {
        self.custody.backfills.advance(now, stream, store);
    }

    pub(crate) const fn backfills(&self) -> &Backfills {
        &self.custody.backfills
    }

    /// Emits events for the messages that this leaving node could not hand off to a custodian. The handoff
    /// counts as failed as soon as the node disconnects, even if its links take longer to close.
    pub(crate) fn report_failed_handoff(&mut self, env: &mut Env<'_>) {
        let events: Vec<Event> = self
            .left_behind(env.links)
            .chain(self.pending_handoff(env.cx, env.store).map(Event::HandoffFailed))
            .collect();
        for event in events {
            env.cx.emit(event);
        }
    }
}
