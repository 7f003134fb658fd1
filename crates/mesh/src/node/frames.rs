//! Routing of each received frame to the component that handles it.

use peerchannel_wire::{
    ControlFrame, DataFrame, Disconnect, DisconnectReason, Extension, Features, LinkPurpose, RefuseReason,
    Route,
};

use super::Node;
use crate::best_effort::best_effort_env;
use crate::broadcast::broadcast_env;
use crate::direct::direct_env;
use crate::history::history_env;
use crate::input::{Lane, LinkId};
use crate::links::{Level, Link, LinkState};
use crate::membership::membership_env;
use crate::output::GapReason;
use crate::overlay::overlay_env;
use crate::publish::{BACKFILL_NONCE, publish_env};
use crate::time::Time;

impl Node {
    pub(super) fn on_control(&mut self, now: Time, id: LinkId, frame: ControlFrame) {
        self.links.note_heard(now, id);
        let Some(link) = self.links.get(id) else { return };
        match (&link.state, frame) {
            (LinkState::Finishing, frame) => {
                self.direct.on_finishing_link(&mut direct_env!(self), now, id, frame);
            }
            (LinkState::Awaiting, ControlFrame::Connect(connect)) if !link.opened_by_us() => {
                self.on_connect(now, id, connect);
            }
            (LinkState::Connecting, ControlFrame::Welcome(welcome)) => self.on_welcome(now, id, welcome),
            (LinkState::Connecting, ControlFrame::Refuse(refuse)) => self.on_refuse(now, id, &refuse),
            (LinkState::Connecting, ControlFrame::Direct { nonce: Extension::NONCE, payload }) => {
                self.on_extension(now, id, payload);
            }
            (LinkState::Up, frame) => self.on_up_frame(now, id, frame),
            // The peer has already disconnected, so its remaining requests are ignored.
            (LinkState::Draining(_), _) => {}
            _ => self.violation(now, id, "a control frame that this state does not allow"),
        }
    }

    fn on_up_frame(&mut self, now: Time, id: LinkId, frame: ControlFrame) {
        if self.links.get(id).is_some_and(|link| link.purpose == LinkPurpose::Direct) && !is_direct(&frame) {
            return self.on_neighbor_frame_on_direct_link(now, id, frame);
        }
        match frame {
            ControlFrame::Disconnect(disconnect) => self.on_disconnect(now, id, &disconnect),
            ControlFrame::Ping(nonce) => {
                let balance = self.overlay.balance(&overlay_env!(self), id);
                self.links.on_ping(&mut self.cx, now, id, nonce, balance);
            }
            ControlFrame::Pong(pong) => {
                if self.links.on_measured(&mut self.cx, now, id, &pong) {
                    self.overlay.prune_answered(&mut overlay_env!(self), now, id);
                }
                if self.links.note_pong(now, id, pong.nonce) {
                    self.on_duplicate_test_passed(now, id);
                }
            }
            ControlFrame::Probe { node, nonce, spread } => {
                self.membership.on_probe(&mut membership_env!(self), now, id, node, nonce, spread);
            }
            ControlFrame::ProbeResult { nonce, answers } => {
                self.membership.on_probe_result(&mut membership_env!(self), now, nonce, answers);
            }
            ControlFrame::Baseline { positions, last } => {
                self.broadcast.on_baseline(&mut self.cx, now, id, &positions, last);
            }
            ControlFrame::Digest(ranges) => {
                self.broadcast.on_digest(&mut broadcast_env!(self), now, id, ranges);
            }
            ControlFrame::Announce(ranges) => {
                self.broadcast.on_ihave(&mut broadcast_env!(self), now, id, &ranges);
            }
            ControlFrame::Pull(ranges) => self.broadcast.on_pull(&mut broadcast_env!(self), now, id, ranges),
            ControlFrame::Gone(ranges) => {
                self.broadcast.on_refused_range(&mut broadcast_env!(self), now, id, &ranges, GapReason::Gone);
            }
            ControlFrame::NotFromMe(ranges) => {
                self.broadcast.on_refused_range(
                    &mut broadcast_env!(self),
                    now,
                    id,
                    &ranges,
                    GapReason::Filtered,
                );
            }
            ControlFrame::Ack(positions) => self.publish.on_ack(&mut publish_env!(self), now, id, &positions),
            ControlFrame::Congestion { congested } => {
                self.broadcast.on_congestion(&mut broadcast_env!(self), now, id, congested);
            }
            ControlFrame::TreeProbes(probes) => {
                self.broadcast.on_tree_probes(&mut broadcast_env!(self), now, id, probes);
            }
            ControlFrame::Graft(trees) => self.broadcast.on_graft(&mut broadcast_env!(self), now, id, &trees),
            ControlFrame::Cut(trees) => self.broadcast.on_prune(&mut broadcast_env!(self), now, id, &trees),
            ControlFrame::HistoryAsk(ask) => {
                self.history.on_history_ask(&mut history_env!(self), now, id, &ask);
            }
            ControlFrame::HistoryList(list) => {
                self.history.on_history_list(&mut history_env!(self), now, id, &list);
            }
            ControlFrame::HistoryPull(pull) => {
                self.history.on_history_pull(&mut history_env!(self), now, id, &pull);
            }
            ControlFrame::HistoryAnswer(answer) if answer.nonce == BACKFILL_NONCE => {
                self.publish.on_backfill_answer(&mut publish_env!(self), id, &answer.later);
            }
            ControlFrame::HistoryAnswer(answer) => {
                self.history.on_history_answer(&mut history_env!(self), now, id, &answer);
            }
            ControlFrame::RollCall(call) => self.publish.on_roll_call(&mut publish_env!(self), now, id, call),
            ControlFrame::Receipt(receipt) => {
                self.publish.on_receipt(&mut publish_env!(self), now, id, receipt);
            }
            ControlFrame::ChunkPull(pull) => {
                self.broadcast.on_chunk_pull(&mut broadcast_env!(self), now, id, pull);
            }
            ControlFrame::ChunksLater(later) => {
                self.broadcast.on_chunks_later(&mut broadcast_env!(self), now, id, later);
            }
            ControlFrame::Unwanted(streams) => {
                self.broadcast.on_unwanted(&mut broadcast_env!(self), id, streams);
            }
            ControlFrame::Wanted(streams) => {
                self.broadcast.on_wanted(&mut broadcast_env!(self), id, &streams);
            }
            ControlFrame::Revocations(revocations) => {
                self.policy.on_revocations(&mut self.cx, &self.links, now, id, &revocations);
            }
            ControlFrame::Introduce(question) => {
                self.direct.on_introduce(&mut direct_env!(self), now, id, question);
            }
            ControlFrame::Introduced(answer) => {
                self.direct.on_introduced(&mut direct_env!(self), now, id, answer);
            }
            ControlFrame::Members(members) => {
                self.membership.on_members(&mut membership_env!(self), now, id, members);
            }
            ControlFrame::MemberDigest(digest) => {
                self.membership.on_member_digest(&mut membership_env!(self), now, id, digest);
            }
            ControlFrame::MemberPull(nodes) => {
                self.membership.on_member_pull(&mut membership_env!(self), now, id, nodes);
            }
            ControlFrame::MemberDoubt(marks) => {
                self.membership.on_member_doubt(&mut membership_env!(self), now, id, marks);
            }
            ControlFrame::Direct { nonce: Extension::NONCE, payload } => self.on_extension(now, id, payload),
            ControlFrame::Direct { nonce, payload } => {
                self.direct.on_direct(&mut direct_env!(self), now, id, nonce, payload);
            }
            ControlFrame::DirectAck { nonce } => {
                self.direct.on_direct_ack(&mut direct_env!(self), now, id, nonce);
            }
            ControlFrame::Shuffle(shuffle) => {
                self.overlay.on_shuffle(&mut overlay_env!(self), now, id, &shuffle);
            }
            // The initiator left the mesh while our Welcome was in flight.
            ControlFrame::Refuse(refuse)
                if refuse.reason == RefuseReason::LeavingMesh && !self.opened(id) =>
            {
                let reason = DisconnectReason::LeavingMesh;
                self.on_disconnect(now, id, &Disconnect { reason, referrals: refuse.referrals });
            }
            ControlFrame::Connect(_) | ControlFrame::Welcome(_) | ControlFrame::Refuse(_) => {
                self.violation(now, id, "a handshake frame on a link that is up");
            }
        }
    }

    fn opened(&self, id: LinkId) -> bool {
        self.links.get(id).is_some_and(Link::opened_by_us)
    }

    /// Handles a frame that is meant for neighbor links but arrived on a direct link.
    ///
    /// Older releases do this in one case. They forward a membership report to the member that it concerns
    /// over any available link, even a direct one. They never send broadcast messages on a direct link.
    fn on_neighbor_frame_on_direct_link(&mut self, now: Time, id: LinkId, frame: ControlFrame) {
        match frame {
            ControlFrame::Members(mut members) => {
                members.retain(|member| member.record.facts().node == self.cx.me.node);
                self.cx.stats.direct_ignored += u64::from(members.is_empty());
                self.membership.on_members(&mut membership_env!(self), now, id, members);
            }
            ControlFrame::Probe { .. }
            | ControlFrame::ProbeResult { .. }
            | ControlFrame::Congestion { .. }
            | ControlFrame::MemberDigest(_)
            | ControlFrame::MemberPull(_)
            | ControlFrame::MemberDoubt(_)
            | ControlFrame::Introduce(_)
            | ControlFrame::Introduced(_)
            | ControlFrame::Shuffle(_) => self.cx.stats.direct_ignored += 1,
            _ => self.violation(now, id, "a frame of neighbors on a link for direct messages"),
        }
    }

    pub(super) fn on_data(&mut self, now: Time, id: LinkId, frame: DataFrame) {
        let Some(link) = self.links.get(id) else { return };
        match link.state {
            LinkState::Up | LinkState::Draining(_) => {}
            LinkState::Finishing => return,
            LinkState::Awaiting | LinkState::Connecting | LinkState::Testing { .. } => {
                return self.violation(now, id, "a message before the link was up");
            }
        }
        if link.purpose != LinkPurpose::Neighbor {
            return self.violation(now, id, "a flood on a link for direct messages");
        }
        match &frame {
            DataFrame::Flood(flood) => {
                self.publish.note_arrival(flood.stream.origin, flood.batch.encoded().len());
            }
            DataFrame::Chunk(chunk) => self.publish.note_arrival(chunk.stream.origin, chunk.data.len()),
            DataFrame::Local(_) | DataFrame::Volatile(_) | DataFrame::Large(_) => {}
        }
        match frame {
            DataFrame::Flood(flood) if flood.route == Route::History => {
                self.history.on_history_flood(&mut history_env!(self), now, id, flood);
            }
            DataFrame::Flood(flood) => self.broadcast.on_flood(&mut broadcast_env!(self), now, id, flood),
            DataFrame::Local(local) => self.best_effort.on_local(&mut best_effort_env!(self), id, local),
            DataFrame::Volatile(volatile) => {
                self.best_effort.on_volatile(&mut best_effort_env!(self), now, id, volatile);
            }
            DataFrame::Large(_) if !link.features.contains(Features::LARGE_MESSAGES) => {
                self.violation(now, id, "a large message on a link without the feature");
            }
            DataFrame::Large(large) if large.route == Route::History => {
                let awaited = self.history.awaits_history(
                    &self.publish,
                    id,
                    &(large.stream.clone(), large.manifest.sequence()),
                );
                self.broadcast.on_large_history(&mut broadcast_env!(self), now, id, large, awaited);
            }
            DataFrame::Large(large) => self.broadcast.on_large(&mut broadcast_env!(self), now, id, large),
            DataFrame::Chunk(chunk) => self.broadcast.on_chunk(&mut broadcast_env!(self), now, id, chunk),
        }
    }

    pub(super) fn on_queue(&mut self, now: Time, id: LinkId, lane: Lane, level: Level) {
        if level == Level::Full {
            self.cx.stats.queue_full += 1;
        }
        match lane {
            // A lost control frame would leave the two ends in different states.
            Lane::Control if level == Level::Full => {
                self.drop_link(now, id, DisconnectReason::NodeTooSlow);
            }
            Lane::Control => {
                self.cx.pacing.set_congested(id, level != Level::Low && self.links.get(id).is_some());
                self.broadcast.on_control_level(&mut broadcast_env!(self), now, id, level);
            }
            Lane::Data if self.links.set_data_level(&mut self.cx, now, id, level) => {
                self.on_drained(now, id, lane);
            }
            Lane::Bulk if self.links.set_bulk_level(now, id, level) => self.on_drained(now, id, lane),
            Lane::Data | Lane::Bulk => {}
        }
    }

    /// Resumes sending after a lane's queue has drained.
    fn on_drained(&mut self, now: Time, id: LinkId, lane: Lane) {
        self.broadcast.flush_ihave(&mut broadcast_env!(self), id);
        self.broadcast.serve(&mut broadcast_env!(self), now, id);
        if lane == Lane::Bulk {
            self.broadcast.serve_chunks(&mut broadcast_env!(self), now, id);
        }
        // Messages that a full queue rejected were never announced.
        self.broadcast.send_digest(&mut broadcast_env!(self), now, id);
        self.publish.send_waiting(&mut publish_env!(self), now);
        self.publish.notify_if_ready(&mut publish_env!(self));
    }
}

/// Returns whether a frame is allowed on a direct link (docs/protocol.md section 3.1). Handshake frames are
/// checked against the link state instead.
const fn is_direct(frame: &ControlFrame) -> bool {
    matches!(
        frame,
        ControlFrame::Direct { .. }
            | ControlFrame::DirectAck { .. }
            | ControlFrame::Disconnect(_)
            | ControlFrame::Ping(_)
            | ControlFrame::Pong(_)
            | ControlFrame::Connect(_)
            | ControlFrame::Welcome(_)
            | ControlFrame::Refuse(_)
    )
}
