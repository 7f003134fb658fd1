//! Routes each received frame to the component that owns it.

use peerchannel_wire::{
    ControlFrame, DataFrame, Disconnect, DisconnectReason, Extension, Features, LinkPurpose, RefuseReason,
    Route,
};

use super::Node;
use crate::input::{Lane, LinkId};
use crate::links::{Level, Link, LinkState};
use crate::output::GapReason;
use crate::publish::BACKFILL_NONCE;
use crate::time::Time;

impl Node {
    pub(crate) fn on_control(&mut self, now: Time, id: LinkId, frame: ControlFrame) {
        self.note_heard(now, id);
        let Some(link) = self.links.get(id) else { return };
        match (&link.state, frame) {
            (LinkState::Finishing, _) => {}
            (LinkState::Awaiting, ControlFrame::Connect(connect)) if !link.opened_by_us() => {
                self.on_connect(now, id, connect);
            }
            (LinkState::Connecting, ControlFrame::Welcome(welcome)) => self.on_welcome(now, id, welcome),
            (LinkState::Connecting, ControlFrame::Refuse(refuse)) => self.on_refuse(now, id, &refuse),
            (LinkState::Connecting, ControlFrame::Direct { nonce: Extension::NONCE, payload }) => {
                self.on_extension(now, id, payload);
            }
            (LinkState::Up, frame) => self.on_up_frame(now, id, frame),
            // The peer said goodbye already: what it still asks for is void.
            (LinkState::Draining(_), _) => {}
            _ => self.violation(now, id, "a control frame that this state does not allow"),
        }
    }

    fn on_up_frame(&mut self, now: Time, id: LinkId, frame: ControlFrame) {
        if self.links.get(id).is_some_and(|link| link.purpose == LinkPurpose::Direct) && !is_direct(&frame) {
            return self.on_frame_of_neighbors(now, id, frame);
        }
        match frame {
            ControlFrame::Disconnect(disconnect) => self.on_disconnect(now, id, &disconnect),
            ControlFrame::Ping(nonce) => self.on_ping(now, id, nonce, self.balance()),
            ControlFrame::Pong(pong) => {
                if self.on_measured(now, id, &pong) {
                    self.prune_answered(now, id);
                }
                if self.note_pong(now, id, pong.nonce) {
                    self.older_answers(now, id);
                }
            }
            ControlFrame::Probe { node, nonce, spread } => self.on_probe(now, id, node, nonce, spread),
            ControlFrame::ProbeResult { nonce, answers } => self.on_probe_result(now, nonce, answers),
            ControlFrame::Baseline { positions, last } => self.on_baseline(now, id, &positions, last),
            ControlFrame::Digest(ranges) => self.on_digest(now, id, ranges),
            ControlFrame::Announce(ranges) => self.on_announce(now, id, &ranges),
            ControlFrame::Pull(ranges) => self.on_pull(now, id, ranges),
            ControlFrame::Gone(ranges) => self.on_refused_range(now, id, &ranges, GapReason::Gone),
            ControlFrame::NotFromMe(ranges) => {
                self.on_refused_range(now, id, &ranges, GapReason::Filtered);
            }
            ControlFrame::Ack(positions) => self.on_ack(now, id, &positions),
            ControlFrame::Congestion { congested } => self.on_congestion(now, id, congested),
            ControlFrame::TreeProbes(probes) => self.on_tree_probes(now, id, probes),
            ControlFrame::Graft(trees) => self.on_graft(now, id, &trees),
            ControlFrame::Cut(trees) => self.on_cut(now, id, &trees),
            ControlFrame::HistoryAsk(ask) => self.on_history_ask(now, id, &ask),
            ControlFrame::HistoryList(list) => self.on_history_list(now, id, &list),
            ControlFrame::HistoryPull(pull) => self.on_history_pull(now, id, &pull),
            ControlFrame::HistoryAnswer(answer) if answer.nonce == BACKFILL_NONCE => {
                self.on_backfill_answer(id, &answer.later);
            }
            ControlFrame::HistoryAnswer(answer) => self.on_history_answer(now, id, &answer),
            ControlFrame::RollCall(call) => self.on_roll_call(now, id, call),
            ControlFrame::Receipt(receipt) => self.on_receipt(now, id, receipt),
            ControlFrame::ChunkPull(pull) => self.on_chunk_pull(now, id, pull),
            ControlFrame::ChunksLater(later) => self.on_chunks_later(now, id, later),
            ControlFrame::Unwanted(streams) => self.on_unwanted(id, streams),
            ControlFrame::Wanted(streams) => self.on_wanted(id, &streams),
            ControlFrame::Revocations(revocations) => self.on_revocations(now, id, &revocations),
            ControlFrame::Introduce(question) => self.on_introduce(now, id, question),
            ControlFrame::Introduced(answer) => self.on_introduced(now, id, answer),
            ControlFrame::Members(members) => self.on_members(now, id, members),
            ControlFrame::MemberDigest(digest) => self.on_member_digest(now, id, digest),
            ControlFrame::MemberPull(nodes) => self.on_member_pull(now, id, nodes),
            ControlFrame::MemberDoubt(marks) => self.on_member_doubt(now, id, marks),
            ControlFrame::Direct { nonce: Extension::NONCE, payload } => self.on_extension(now, id, payload),
            ControlFrame::Direct { nonce, payload } => self.on_direct(now, id, nonce, payload),
            ControlFrame::DirectAck { nonce } => self.on_direct_ack(id, nonce),
            ControlFrame::Shuffle(shuffle) => self.on_shuffle(now, id, &shuffle),
            // Its opener left the mesh while our Welcome was on the way.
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

    /// A frame that a link for direct messages does not carry. Earlier releases pass a report on
    /// to the member it is about by whatever link they have; messages they never send there.
    pub(crate) fn on_frame_of_neighbors(&mut self, now: Time, id: LinkId, frame: ControlFrame) {
        match frame {
            ControlFrame::Members(mut members) => {
                members.retain(|member| member.record.facts().node == self.me.node);
                self.stats.direct_ignored += u64::from(members.is_empty());
                self.on_members(now, id, members);
            }
            ControlFrame::Probe { .. }
            | ControlFrame::ProbeResult { .. }
            | ControlFrame::Congestion { .. }
            | ControlFrame::MemberDigest(_)
            | ControlFrame::MemberPull(_)
            | ControlFrame::MemberDoubt(_)
            | ControlFrame::Introduce(_)
            | ControlFrame::Introduced(_)
            | ControlFrame::Shuffle(_) => self.stats.direct_ignored += 1,
            _ => self.violation(now, id, "a frame of neighbors on a link for direct messages"),
        }
    }

    pub(crate) fn on_data(&mut self, now: Time, id: LinkId, frame: DataFrame) {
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
        match frame {
            DataFrame::Flood(flood) if flood.route == Route::History => self.on_history_flood(now, id, flood),
            DataFrame::Flood(flood) => self.on_flood(now, id, flood),
            DataFrame::Local(local) => self.on_local(id, local),
            DataFrame::Volatile(volatile) => self.on_volatile(id, volatile),
            DataFrame::Large(_) if !link.features.contains(Features::LARGE_MESSAGES) => {
                self.violation(now, id, "a large message on a link without the feature");
            }
            DataFrame::Large(large) if large.route == Route::History => {
                let awaited = self.awaits_history(id, &(large.stream.clone(), large.manifest.sequence()));
                self.on_large_history(now, id, large, awaited);
            }
            DataFrame::Large(large) => self.on_large(now, id, large),
            DataFrame::Chunk(chunk) => self.on_chunk(now, id, chunk),
        }
    }

    pub(crate) fn on_queue(&mut self, now: Time, id: LinkId, lane: Lane, level: Level) {
        if level == Level::Full {
            self.stats.queue_full += 1;
        }
        match lane {
            // A lost control frame would leave the two ends in different states.
            Lane::Control if level == Level::Full => {
                self.drop_link(now, id, DisconnectReason::NodeTooSlow);
            }
            Lane::Control => self.on_control_level(now, id, level),
            Lane::Data if self.set_data_level(now, id, level) => self.on_drained(now, id, lane),
            Lane::Bulk if self.set_bulk_level(id, level) => self.on_drained(now, id, lane),
            Lane::Data | Lane::Bulk => {}
        }
    }

    /// A lane takes messages again.
    fn on_drained(&mut self, now: Time, id: LinkId, lane: Lane) {
        self.send_announce(id);
        self.serve(now, id);
        if lane == Lane::Bulk {
            self.serve_chunks(now, id);
        }
        // What a full queue refused was never announced.
        self.send_digest(now, id);
        self.send_waiting_inner(now);
        self.tell_ready();
    }
}

/// Whether a link for direct messages carries it (docs/protocol.md section 3.1). Frames of the
/// handshake are judged by the state of the link.
pub(crate) const fn is_direct(frame: &ControlFrame) -> bool {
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
