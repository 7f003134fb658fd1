//! Routes the events of each component to the components that react to them.

use peerchannel_wire::DisconnectReason;

use super::Node;
use crate::best_effort::BestEffortEvent;
use crate::broadcast::BroadcastEvent;
use crate::context::Violation;
use crate::epochs::EpochsEvent;
use crate::history::HistoryEvent;
use crate::membership::MembershipEvent;
use crate::overlay::OverlayEvent;
use crate::publish::PublishEvent;
use crate::time::Time;

impl Node {
    /// Routes all pending events, including those that routing causes. Lower components go first.
    ///
    /// It runs after each input, timer and API call and never inside one, so no component is re-entered.
    pub(crate) fn dispatch(&mut self, now: Time) {
        loop {
            if let Some(Violation { link, what }) = self.poll_violation() {
                self.violation(now, link, what);
            } else if let Some(event) = self.membership_events.pop_front() {
                self.on_membership_event(now, event);
            } else if let Some(event) = self.overlay_events.pop_front() {
                self.on_overlay_event(now, event);
            } else if let Some(event) = self.broadcast_events.pop_front() {
                self.on_broadcast_event(now, event);
            } else if let Some(event) = self.epochs_events.pop_front() {
                self.on_epochs_event(now, event);
            } else if let Some(event) = self.best_effort_events.pop_front() {
                self.on_best_effort_event(now, event);
            } else if let Some(event) = self.publish_events.pop_front() {
                self.on_publish_event(now, event);
            } else if let Some(event) = self.history_events.pop_front() {
                self.on_history_event(now, event);
            } else {
                return;
            }
        }
    }

    fn on_membership_event(&mut self, now: Time, event: MembershipEvent) {
        match event {
            MembershipEvent::Changed(member) => {
                self.on_member_changed(now, &member);
                self.fail_directs_to_absent(member.record.facts().node);
            }
            MembershipEvent::Failed { node, alive } => {
                self.note_publisher_failed(now, node);
                self.note_member_failed(now, alive);
            }
            MembershipEvent::Synced => self.leave_half_the_dials(now),
            MembershipEvent::SuspectVouched => self.maintain_soon(now),
            MembershipEvent::Certified(node) => self.release_uncertified(now, node),
            MembershipEvent::EpochSeen { link, node, epoch, joined } => {
                self.readmit(node, epoch);
                if joined {
                    self.report_remembered_epoch(now, link, node, epoch);
                }
            }
            MembershipEvent::InstanceConflict { link, known } => self.on_instance_conflict(now, link, &known),
            MembershipEvent::OwnRecordSeen { link, member } => self.on_own_statement(now, link, &member),
        }
    }

    fn on_overlay_event(&mut self, now: Time, event: OverlayEvent) {
        match event {
            OverlayEvent::Disconnect(link) => self.drop_link(now, link, DisconnectReason::NotUsefulNeighbor),
            OverlayEvent::Unreachable(node) => self.check_on(now, node),
        }
    }

    fn on_broadcast_event(&mut self, now: Time, event: BroadcastEvent) {
        match event {
            BroadcastEvent::Advanced(stream) => self.on_advanced(now, &stream),
            BroadcastEvent::PositionMoved(stream) => self.answer_calls(now, &stream),
            BroadcastEvent::Acknowledged { link, positions } => self.on_ack(now, link, &positions),
            BroadcastEvent::DigestSent(link) => self.measure(now, link),
            BroadcastEvent::BaselineWanted => self.set_awaits_baseline(self.looks_for_baseline()),
            BroadcastEvent::BaselineComplete => {
                if self.fix_baseline() {
                    self.set_awaits_baseline(false);
                    // Histories take their cut before anything is delivered.
                    self.begin_histories(now);
                    self.release_held(now);
                }
            }
            BroadcastEvent::StaleStream { link, stream } => {
                self.report_remembered_epoch(now, link, stream.origin, stream.epoch)
            }
            BroadcastEvent::UnknownPublisher { link, origin } => self.request_record(now, link, origin),
            BroadcastEvent::Unresponsive { link, peer } => {
                self.drop_link(now, link, DisconnectReason::NotUsefulNeighbor);
                self.forget_candidate(peer);
            }
            BroadcastEvent::HistoryChunk(stream) => self.history_comes(now, &stream),
            BroadcastEvent::HistoryBatch { link, flood } => self.on_history_flood(now, link, flood),
        }
    }

    fn on_epochs_event(&mut self, now: Time, event: EpochsEvent) {
        match event {
            EpochsEvent::Overtaking => self.on_rejoin_deadline(now),
            // The refusal of the next handshake is what tells the other process about this one.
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
            BestEffortEvent::UnknownPublisher { link, origin } => self.request_record(now, link, origin),
        }
    }

    fn on_publish_event(&mut self, now: Time, event: PublishEvent) {
        match event {
            PublishEvent::CustodianWanted => self.discover_custodians(now),
            PublishEvent::HandoffProgress => self.goodbye_when_all_said(now),
        }
    }

    fn on_history_event(&mut self, now: Time, event: HistoryEvent) {
        match event {
            HistoryEvent::Retained(stream) => self.on_backfilled(now, &stream),
        }
    }
}
