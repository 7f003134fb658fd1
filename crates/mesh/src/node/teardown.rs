//! Teardown of a link after a graceful disconnect, a drain, a protocol violation or a lost connection. Every
//! component is notified, in a fixed order.

use peerchannel_wire::{Disconnect, DisconnectReason, Epoch, LinkPurpose, NodeId, Refuse, RefuseReason};

use super::Node;
use crate::broadcast::broadcast_env;
use crate::context::{Leaving, Timer};
use crate::direct::direct_env;
use crate::history::history_env;
use crate::input::{LinkId, LinkLoss};
use crate::links::{FINISH_TIMEOUT, Link, LinkState};
use crate::membership::membership_env;
use crate::output::{CloseCause, Event, Farewell, NeighborLoss, Output};
use crate::overlay::overlay_env;
use crate::publish::publish_env;
use crate::time::Time;

impl Node {
    pub(super) fn refuse(&mut self, now: Time, id: LinkId, reason: RefuseReason) {
        let referrals = self.overlay.referrals(&mut overlay_env!(self), now, id);
        self.farewell(now, id, Farewell::Refuse(Refuse { reason, referrals }));
    }

    /// Gracefully disconnects an established link.
    pub(super) fn drop_link(&mut self, now: Time, id: LinkId, reason: DisconnectReason) {
        let Some(&Link { peer, .. }) = self.links.get(id) else { return };
        self.links.note_loss(id, NeighborLoss::Dropped(reason));
        if reason != DisconnectReason::DuplicateNeighbor {
            self.overlay.keep_as_candidate(&mut overlay_env!(self), now, id);
            // No backoff when suspending, so that a resume can redial the neighbors immediately.
            if !self.cx.is_suspended() {
                self.overlay.pause_after(&overlay_env!(self), now, peer, reason);
            }
        }
        let referrals = self.overlay.referrals(&mut overlay_env!(self), now, id);
        self.farewell(now, id, Farewell::Disconnect(Disconnect { reason, referrals }));
    }

    /// Closes every link to a node, whatever state the link is in. If `epoch` is set, only that node's links
    /// in the given epoch are closed.
    pub(super) fn end_links(
        &mut self,
        now: Time,
        node: NodeId,
        epoch: Option<Epoch>,
        reason: DisconnectReason,
    ) {
        let links: Vec<(LinkId, bool)> = self
            .links
            .iter()
            .filter(|link| link.peer == node && (epoch.is_none() || link.epoch == epoch))
            .map(|link| (link.id, link.is_up()))
            .collect();
        for (id, up) in links {
            if up {
                self.drop_link(now, id, reason);
            } else {
                self.cx.push_output(Output::Close { link: id, cause: CloseCause::Unwanted });
                self.on_link_closed(now, id, NeighborLoss::Dropped(reason));
            }
        }
    }

    fn farewell(&mut self, now: Time, id: LinkId, farewell: Farewell) {
        let Some(was_present) = self.links.finish(&mut self.cx, now, id) else {
            return self.direct.override_farewell(&mut self.cx, id, farewell);
        };
        self.direct.finish_link(&mut self.cx, id, farewell);
        self.membership.on_link_ending(&mut membership_env!(self), now, id);
        if was_present {
            self.after_link_down(now, id);
        }
    }

    /// Closes a link whose peer broke the protocol.
    pub(super) fn violation(&mut self, now: Time, id: LinkId, what: &'static str) {
        self.cx.stats.violations += 1;
        let Some(link) = self.links.get(id) else { return };
        let (node, up) = (link.peer, link.is_up());
        tracing::debug!(target: "peerchannel_mesh::disconnect", event = "violation", node = %node.short(), what, "a neighbor broke the protocol");
        self.cx.emit(Event::Misbehaved { node, what });
        if up {
            self.drop_link(now, id, DisconnectReason::ProtocolViolation);
        } else {
            self.cx.push_output(Output::Close { link: id, cause: CloseCause::Violation });
            let loss = NeighborLoss::Dropped(DisconnectReason::ProtocolViolation);
            self.on_link_closed(now, id, loss);
        }
        if self.links.has_neighbors() {
            self.policy.back_off(now, node);
            self.overlay.forget_candidate(node);
        }
    }

    /// Disconnects a neighbor that does not know the mesh's new password, and marks it as suspected.
    pub(super) fn on_password_outdated(&mut self, now: Time, node: NodeId) {
        self.end_links(now, node, None, DisconnectReason::OldPassword);
        // The node stops being a member once no peer has a link to it.
        self.membership.suspect(&mut membership_env!(self), now, node);
    }

    pub(super) fn on_disconnect(&mut self, now: Time, id: LinkId, disconnect: &Disconnect) {
        self.overlay.learn_referrals(&mut overlay_env!(self), now, &disconnect.referrals);
        let Some(&Link { peer, .. }) = self.links.get(id) else { return };
        let pending = self.links.begin_draining(&mut self.cx, now, id, disconnect.reason);
        if matches!(disconnect.reason, DisconnectReason::LeavingMesh | DisconnectReason::Suspended) {
            self.overlay.forget_candidate(peer);
        } else {
            self.overlay.keep_as_candidate(&mut overlay_env!(self), now, id);
        }
        self.overlay.pause_after(&overlay_env!(self), now, peer, disconnect.reason);
        self.broadcast.on_neighbor_down(&mut broadcast_env!(self), now, id);
        self.best_effort.on_neighbor_down(&mut self.cx, &self.links, id);
        self.publish.remove_link_from_calls(&mut publish_env!(self), now, id);
        self.broadcast.cancel_uploads(&mut broadcast_env!(self), now, id);
        self.publish.sign_if_alone(&mut publish_env!(self), now);
        self.direct.on_disconnect(&mut direct_env!(self), now, id, disconnect.reason);
        self.membership.on_link_ending(&mut membership_env!(self), now, id);
        if !pending {
            self.end_draining(now, id);
        }
    }

    pub(super) fn on_lane_finished(&mut self, now: Time, id: LinkId) {
        if self.links.note_lane_finished(id) {
            self.end_draining(now, id);
        }
    }

    fn end_draining(&mut self, now: Time, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        let loss = link.verdict.clone().unwrap_or(NeighborLoss::Lost(LinkLoss::ClosedLocally));
        self.cx.push_output(Output::Close { link: id, cause: CloseCause::Done });
        self.on_link_closed(now, id, loss);
    }

    pub(super) fn on_link_deadline(&mut self, now: Time, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        match &link.state {
            LinkState::Up if link.purpose == LinkPurpose::Direct => {
                self.drop_link(now, id, DisconnectReason::Idle);
            }
            LinkState::Up => {}
            LinkState::Draining(_) => self.end_draining(now, id),
            LinkState::Testing { old, connect } => {
                let (old, connect) = (*old, connect.clone());
                self.on_duplicate_test_timeout(now, id, old, &connect);
            }
            LinkState::Finishing if self.direct.end_delay(&mut self.cx, id) => {
                self.cx.timers.set(Timer::Link(id), now + FINISH_TIMEOUT);
            }
            LinkState::Awaiting | LinkState::Connecting | LinkState::Finishing => {
                self.cx.push_output(Output::Close { link: id, cause: CloseCause::TooLate });
                self.on_link_closed(now, id, NeighborLoss::Lost(LinkLoss::TimedOut));
            }
        }
    }

    pub(super) fn on_link_closed(&mut self, now: Time, id: LinkId, loss: NeighborLoss) {
        let Some(closed) = self.links.close(&mut self.cx, now, id, loss) else { return };
        if closed.was_present {
            if matches!(closed.loss, NeighborLoss::Lost(_)) {
                self.overlay.keep_as_candidate(&mut overlay_env!(self), now, id);
            }
            if closed.loss != NeighborLoss::Disconnected(DisconnectReason::LeavingMesh)
                && let Some(link) = self.links.get(id)
            {
                self.publish.note_broken_link(now, link);
            }
            self.after_link_down(now, id);
        }
        self.overlay.abort_swap_or_rotation(&mut self.cx, now, closed.unanswered, Some(id));
        self.history.forget_link(&mut history_env!(self), now, id);
        self.links.discard(&mut self.cx, id);
        self.cx.pacing.forget_link(id);
        self.policy.forget_link(id);
        self.broadcast.remove_link(id);
        self.epochs.forget_link(id);
        self.publish.forget_link(id);
        self.membership.on_member_unlinked(&mut membership_env!(self), now, id, &closed);
        self.overlay.note_closed(&mut overlay_env!(self), now, id, &closed);
        if closed.loss == NeighborLoss::Disconnected(DisconnectReason::LeavingMesh)
            && let Some(epoch) = closed.epoch
            && self.membership.on_member_left(&mut membership_env!(self), now, closed.peer, epoch)
        {
            self.overlay.remove_from_reservoir(closed.peer);
        }
        self.direct.forget_link(&mut direct_env!(self), now, id);
        self.sweep_replaced(now, closed.peer);
        self.finish_suspending(now);
        if self.cx.leaving == Leaving::Closing && self.links.is_empty() {
            self.left();
        }
    }

    /// Closes an old link to `peer` that a newer link was opened to replace. The old link is closed only once
    /// the newer link has come up or has failed.
    pub(super) fn sweep_replaced(&mut self, now: Time, peer: NodeId) {
        if let Some(id) = self.links.replaced_link(peer) {
            self.on_link_closed(now, id, NeighborLoss::Disconnected(DisconnectReason::DuplicateNeighbor));
        }
    }

    /// Notifies the application and the components of a lost neighbor. The link may stay open until its
    /// Disconnect is sent.
    fn after_link_down(&mut self, now: Time, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        let peer = link.peer;
        let loss = link.verdict.clone().unwrap_or(NeighborLoss::Lost(LinkLoss::ClosedLocally));
        let is_orderly = matches!(
            loss,
            NeighborLoss::Disconnected(_) | NeighborLoss::Dropped(DisconnectReason::DuplicateNeighbor)
        );
        if !is_orderly {
            self.broadcast.note_link_failed(now);
        }
        if !self.links.has_neighbor(peer) {
            self.cx.emit(Event::NeighborDown { node: peer, loss });
        }
        if !self.links.has_neighbors() && self.cx.leaving == Leaving::No {
            self.cx.emit(Event::Offline);
            self.broadcast.note_offline(now);
            self.policy.lift_backoffs(now);
            self.overlay.on_isolated(&mut self.cx, now);
            self.become_member(now);
        }
        self.cx.pacing.forget_link(id);
        self.broadcast.on_neighbor_down(&mut broadcast_env!(self), now, id);
        self.best_effort.on_neighbor_down(&mut self.cx, &self.links, id);
        self.publish.remove_link_from_calls(&mut publish_env!(self), now, id);
        self.broadcast.reassign_chunks(&mut broadcast_env!(self), now, id);
        self.publish.recompute_confirmed(&mut publish_env!(self));
        self.publish.custodians_changed(&mut self.cx, now);
        self.publish.sign_if_alone(&mut publish_env!(self), now);
        self.overlay.maintain_soon(&mut self.cx, now);
    }
}
