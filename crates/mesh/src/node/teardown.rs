//! Routes the end of a link (farewell, drain, violation or loss) to every component, in a fixed order.

use peerchannel_wire::{Disconnect, DisconnectReason, Epoch, LinkPurpose, NodeId, Refuse, RefuseReason};

use super::Node;
use crate::context::Leaving;
use crate::input::{LinkId, LinkLoss};
use crate::links::{Link, LinkState};
use crate::output::{CloseCause, Event, Farewell, NeighborLoss, Output};
use crate::time::Time;

impl Node {
    pub(crate) fn refuse(&mut self, now: Time, id: LinkId, reason: RefuseReason) {
        let referrals = self.referrals(now, id);
        self.farewell(now, id, Farewell::Refuse(Refuse { reason, referrals }));
    }

    /// Ends a link that is up, in good order.
    pub(crate) fn drop_link(&mut self, now: Time, id: LinkId, reason: DisconnectReason) {
        let Some(&Link { peer, .. }) = self.links.get(id) else { return };
        self.note_loss(id, NeighborLoss::Dropped(reason));
        if reason != DisconnectReason::DuplicateNeighbor {
            self.keep_as_candidate(now, id);
            // Who takes a break comes back to its neighbors at once.
            if !self.is_suspended_inner() {
                self.pause_after(now, peer, reason);
            }
        }
        let referrals = self.referrals(now, id);
        self.farewell(now, id, Farewell::Disconnect(Disconnect { reason, referrals }));
    }

    /// Ends every link with a node, whatever its state; `epoch` limits it to links of one join.
    pub(crate) fn end_links(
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
                self.order(Output::Close { link: id, cause: CloseCause::Unwanted });
                self.on_link_closed(now, id, NeighborLoss::Dropped(reason));
            }
        }
    }

    fn farewell(&mut self, now: Time, id: LinkId, farewell: Farewell) {
        if self.finish_link(now, id, farewell) {
            self.after_link_down(now, id);
        }
    }

    /// Closes a link whose peer broke the protocol.
    pub(crate) fn violation(&mut self, now: Time, id: LinkId, what: &'static str) {
        self.stats.violations += 1;
        let Some(link) = self.links.get(id) else { return };
        let (node, up) = (link.peer, link.is_up());
        tracing::debug!(event = "violation", node = %node.short(), what, "a neighbor broke the protocol");
        self.tell(Event::Misbehaved { node, what });
        if up {
            self.drop_link(now, id, DisconnectReason::ProtocolViolation);
        } else {
            self.order(Output::Close { link: id, cause: CloseCause::Violation });
            let loss = NeighborLoss::Dropped(DisconnectReason::ProtocolViolation);
            self.on_link_closed(now, id, loss);
        }
        if self.links.has_neighbors() {
            self.back_off(now, node);
            self.forget_candidate(node);
        }
    }

    /// A neighbor does not have the mesh's new password.
    pub(crate) fn on_password_outdated(&mut self, now: Time, node: NodeId) {
        self.end_links(now, node, None, DisconnectReason::OldPassword);
        // Once nobody has a link to it any more, it is no member.
        self.suspect(now, node);
    }

    pub(crate) fn on_disconnect(&mut self, now: Time, id: LinkId, disconnect: &Disconnect) {
        self.learn_referrals(now, &disconnect.referrals);
        let Some(&Link { peer, .. }) = self.links.get(id) else { return };
        let pending = self.begin_draining(now, id, disconnect.reason);
        if matches!(disconnect.reason, DisconnectReason::LeavingMesh | DisconnectReason::Suspended) {
            self.forget_candidate(peer);
        } else {
            self.keep_as_candidate(now, id);
        }
        self.pause_after(now, peer, disconnect.reason);
        self.lose_edges(now, id);
        self.lose_calls(now, id);
        self.forget_dues(now, id);
        if !pending {
            self.end_draining(now, id);
        }
    }

    pub(crate) fn on_lane_finished(&mut self, now: Time, id: LinkId) {
        if self.note_lane_finished(id) {
            self.end_draining(now, id);
        }
    }

    pub(crate) fn end_draining(&mut self, now: Time, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        let loss = link.verdict.clone().unwrap_or(NeighborLoss::Lost(LinkLoss::ClosedLocally));
        self.order(Output::Close { link: id, cause: CloseCause::Done });
        self.on_link_closed(now, id, loss);
    }

    pub(crate) fn on_link_deadline(&mut self, now: Time, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        match &link.state {
            LinkState::Up if link.purpose == LinkPurpose::Direct => {
                self.drop_link(now, id, DisconnectReason::Idle);
            }
            LinkState::Up => {}
            LinkState::Draining(_) => self.end_draining(now, id),
            LinkState::Testing { old, connect } => {
                let (old, connect) = (*old, connect.clone());
                self.older_is_silent(now, id, old, &connect);
            }
            LinkState::Awaiting | LinkState::Connecting | LinkState::Finishing => {
                self.order(Output::Close { link: id, cause: CloseCause::TooLate });
                self.on_link_closed(now, id, NeighborLoss::Lost(LinkLoss::TimedOut));
            }
        }
    }

    pub(crate) fn on_link_closed(&mut self, now: Time, id: LinkId, loss: NeighborLoss) {
        let Some(closed) = self.close_link(now, id, loss) else { return };
        if closed.was_present {
            if matches!(closed.loss, NeighborLoss::Lost(_)) {
                self.keep_as_candidate(now, id);
            }
            self.after_link_down(now, id);
        }
        self.dial_came_to_nothing(now, closed.unanswered, Some(id));
        self.history_without(now, id);
        self.discard_link(id);
        self.drop_policy_link(id);
        self.drop_broadcast_link(id);
        self.drop_epochs_link(id);
        self.drop_publish_link(id);
        self.fail_sent_directs(id);
        self.on_member_unlinked(now, id, &closed);
        self.note_closed(now, id, &closed);
        if closed.loss == NeighborLoss::Disconnected(DisconnectReason::LeavingMesh)
            && let Some(epoch) = closed.epoch
            && self.on_member_left(now, closed.peer, epoch)
        {
            self.forget_past(closed.peer);
        }
        self.sweep_replaced(now, closed.peer);
        self.go_on_break(now);
        if self.leaving == Leaving::Closing && self.links.is_empty() {
            self.left();
        }
    }

    /// Ends duplicates whose replacement is up, or will never be.
    pub(crate) fn sweep_replaced(&mut self, now: Time, peer: NodeId) {
        if let Some(id) = self.replaced_link(peer) {
            self.on_link_closed(now, id, NeighborLoss::Disconnected(DisconnectReason::DuplicateNeighbor));
        }
    }

    /// Tells what the loss of a neighbor changes; the link itself may live on for its farewell.
    pub(crate) fn after_link_down(&mut self, now: Time, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        let peer = link.peer;
        let loss = link.verdict.clone().unwrap_or(NeighborLoss::Lost(LinkLoss::ClosedLocally));
        if !self.links.has_neighbor(peer) {
            self.tell(Event::NeighborDown { node: peer, loss });
        }
        if !self.links.has_neighbors() && self.leaving == Leaving::No {
            self.tell(Event::Offline);
            self.note_offline(now);
            self.lift_backoffs(now);
            self.on_isolated(now);
        }
        self.lose_edges(now, id);
        self.lose_calls(now, id);
        self.lose_chunks(now, id);
        self.recompute_confirmed();
        self.custodians_changed(now);
        self.maintain_soon(now);
    }
}
