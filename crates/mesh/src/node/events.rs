//! Routing of each component's events to the components that react to them.

use std::time::Duration;

use peerchannel_wire::{DisconnectReason, NodeId};

use super::Node;
use crate::best_effort::BestEffortEvent;
use crate::broadcast::{BroadcastEvent, broadcast_env};
use crate::context::Timer;
use crate::context::Violation;
use crate::direct::direct_env;
use crate::epochs::{EpochsEvent, epochs_env};
use crate::history::{HistoryEvent, history_env};
use crate::membership::{MembershipEvent, membership_env};
use crate::overlay::{OverlayEvent, overlay_env};
use crate::publish::{PublishEvent, publish_env};
use crate::time::Time;

/// Interval between two bursts of control frames, when many are waiting to be sent. The pause gives the
/// driver time to report that the control lane is congested.
const PACING_INTERVAL: Duration = Duration::from_millis(1);

impl Node {
    /// Routes all pending events, including any that are emitted during routing. Events of lower-layer
    /// components go first.
    ///
    /// This method runs only when no call into a component is in progress, so no component is re-entered.
    pub(super) fn dispatch(&mut self, now: Time) {
        loop {
            if let Some(Violation { link, what }) = self.cx.poll_violation() {
                self.violation(now, link, what);
            } else if let Some(publisher) = self.store.take_offender() {
                self.on_bad_signature(publisher);
            } else if let Some(event) = self.membership.poll_event() {
                self.on_membership_event(now, event);
            } else if let Some(event) = self.overlay.poll_event() {
                self.on_overlay_event(now, event);
            } else if let Some(event) = self.broadcast.poll_event() {
                self.on_broadcast_event(now, event);
            } else if let Some(event) = self.epochs.poll_event() {
                self.on_epochs_event(now, event);
            } else if let Some(event) = self.best_effort.poll_event() {
                self.on_best_effort_event(now, event);
            } else if let Some(event) = self.publish.poll_event() {
                self.on_publish_event(now, event);
            } else if let Some(event) = self.history.poll_event() {
                self.on_history_event(now, event);
            } else {
                break;
            }
        }
        if self.cx.pacing.is_ready() {
            self.cx.timers.set_by(Timer::Pacing, now + PACING_INTERVAL);
        }
    }

    /// Handles a failed deferred verification. The batch came from its publisher, which is therefore at fault.
    fn on_bad_signature(&mut self, publisher: NodeId) {
        self.cx.stats.bad_signatures += 1;
        if let Some(link) = self.links.up_to(publisher) {
            self.cx.report_violation(link.id, "a batch with a bad signature");
        }
    }

    fn on_membership_event(&mut self, now: Time, event: MembershipEvent) {
        match event {
            MembershipEvent::Changed(member) => {
                self.note_client_changed(now, &member);
                self.overlay.on_member_changed(&mut overlay_env!(self), now, &member);
                self.direct.fail_directs_to_absent(&mut direct_env!(self), member.record.facts().node);
            }
            MembershipEvent::Failed { node, alive } => {
                self.broadcast.note_publisher_failed(now, node);
                self.overlay.note_member_failed(&mut overlay_env!(self), now, alive);
            }
            MembershipEvent::Synced => {
                self.membership.offer_table(&mut membership_env!(self), now);
                self.overlay.defer_dials_to_peers(&mut overlay_env!(self), now);
            }
            MembershipEvent::SuspectVouched => self.overlay.maintain_soon(&mut self.cx, now),
            MembershipEvent::RecordForgotten(node) => self.broadcast.note_unverifiable(node),
            MembershipEvent::Certified(node) => {
                self.broadcast.release_uncertified(&mut broadcast_env!(self), now, node);
            }
            MembershipEvent::EpochSeen { link, node, epoch, joined } => {
                self.broadcast.readmit(node, epoch);
                if joined {
                    self.epochs.report_remembered_epoch(&mut epochs_env!(self), now, link, node, epoch);
                }
            }
            MembershipEvent::InstanceConflict { link, known } => {
                self.epochs.on_instance_conflict(&mut epochs_env!(self), now, link, &known);
            }
            MembershipEvent::OwnRecordSeen { link, member } => {
                self.epochs.on_own_statement(&mut epochs_env!(self), now, link, &member);
            }
        }
    }

    fn on_overlay_event(&mut self, now: Time, event: OverlayEvent) {
        match event {
            OverlayEvent::Disconnect(link) => self.drop_link(now, link, DisconnectReason::NotUsefulNeighbor),
            OverlayEvent::Unreachable(node) => {
                self.membership.probe_member(&mut membership_env!(self), now, node);
            }
        }
    }

    fn on_broadcast_event(&mut self, now: Time, event: BroadcastEvent) {
        match event {
            BroadcastEvent::Advanced(stream) => {
                self.publish.on_advanced(&mut publish_env!(self), now, &stream);
            }
            BroadcastEvent::PositionMoved(stream) => {
                self.publish.answer_calls(&mut publish_env!(self), now, &stream);
            }
            BroadcastEvent::Acknowledged { link, positions } => {
                self.publish.on_ack(&mut publish_env!(self), now, link, &positions);
            }
            BroadcastEvent::Seeded(channel) => self.publish.on_seeded(&mut publish_env!(self), now, &channel),
            BroadcastEvent::DigestSent(link) => self.links.measure(&mut self.cx, now, link),
            BroadcastEvent::BaselineWanted => {
                self.overlay.set_awaits_baseline(self.broadcast.awaits_baseline());
            }
            BroadcastEvent::BaselineComplete { from } => {
                if self.broadcast.fix_baseline(&mut self.cx) {
                    self.overlay.set_awaits_baseline(false);
                    // History requests record their start positions before anything is delivered.
                    self.history.begin_histories(&mut history_env!(self), now);
                    self.broadcast.release_held(&mut broadcast_env!(self), now);
                    self.publish.ack_baseline(&mut publish_env!(self), now);
                    self.membership.on_baseline_known(&mut membership_env!(self), now, from);
                    self.complete_answers(now);
                }
            }
            BroadcastEvent::ForwardingChanged => {
                self.publish.on_forwarding_changed(&mut publish_env!(self), now);
            }
            BroadcastEvent::SelectionAnswered => {
                if self.broadcast.knows_baseline() {
                    self.history.begin_histories(&mut history_env!(self), now);
                    self.broadcast.release_held(&mut broadcast_env!(self), now);
                }
                self.publish.on_selection_answered(&mut publish_env!(self), now);
            }
            BroadcastEvent::NeighborSelected { link, widens } => {
                if widens {
                    self.publish.on_neighbor_widened(&mut publish_env!(self), now, link);
                }
                self.publish.on_neighbor_selected(&mut publish_env!(self));
            }
            BroadcastEvent::StaleStream { link, stream } => self.epochs.report_remembered_epoch(
                &mut epochs_env!(self),
                now,
                link,
                stream.origin,
                stream.epoch,
            ),
            BroadcastEvent::UnknownPublisher { link, origin } => {
                self.membership.request_record(&mut membership_env!(self), now, link, origin);
            }
            BroadcastEvent::Unresponsive { link, peer } => {
                self.drop_link(now, link, DisconnectReason::NotUsefulNeighbor);
                self.overlay.forget_candidate(peer);
            }
            BroadcastEvent::HistoryChunk(stream) => self.history.on_history_chunk(now, &stream),
            BroadcastEvent::HistoryBatch { link, flood } => {
                self.history.on_history_flood(&mut history_env!(self), now, link, flood);
            }
        }
    }

    fn on_epochs_event(&mut self, now: Time, event: EpochsEvent) {
        match event {
            EpochsEvent::Overtaking => self.on_rejoin_deadline(now),
            // The other process learns of this one when the next handshake is refused.
            EpochsEvent::Displaced => self.reopen_links(now),
            EpochsEvent::StillDisplaced => {
                for link in self.links.flooding_ids() {
                    self.drop_link(now, link, DisconnectReason::DuplicateNeighbor);
                }
            }
        }
    }

    fn on_best_effort_event(&mut self, now: Time, event: BestEffortEvent) {
        match event {
            BestEffortEvent::UnknownPublisher { link, origin } => {
                self.membership.request_record(&mut membership_env!(self), now, link, origin);
            }
        }
    }

    fn on_publish_event(&mut self, now: Time, event: PublishEvent) {
        match event {
            PublishEvent::CustodianWanted => self.overlay.discover_custodians(&mut overlay_env!(self), now),
            PublishEvent::HandoffProgress => self.disconnect_if_ready(now),
        }
    }

    fn on_history_event(&mut self, now: Time, event: HistoryEvent) {
        match event {
            HistoryEvent::Retained(stream) => self.publish.on_backfilled(&self.store, now, &stream),
        }
    }
}
