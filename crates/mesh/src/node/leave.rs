//! The procedure for leaving a mesh gracefully. The node waits for pending messages to be committed, sends
//! each neighbor a disconnect with referrals to other peers, and closes the links.

use std::time::Duration;

use peerchannel_wire::{DisconnectReason, LinkPurpose};

use super::Node;
use crate::broadcast::broadcast_env;
use crate::context::{Handoff, Leaving, Timer, Timers};
use crate::input::LinkId;
use crate::links::{Link, LinkState};
use crate::output::{CloseCause, DirectError, Event, NeighborLoss, Output};
use crate::publish::publish_env;
use crate::time::Time;

impl Node {
    /// Leaves the mesh gracefully.
    ///
    /// Before disconnecting, the node waits up to `leave_timeout` for a custodian to take over two kinds of
    /// messages: its own, and those of other publishers that are in its custody. If no known member is
    /// staying in the mesh, it waits only for its own messages.
    ///
    /// [`Event::Left`] follows within twice `leave_timeout`. Any messages that no custodian took are reported
    /// first, by [`Event::Uncommitted`] and [`Event::HandoffFailed`].
    pub fn leave(&mut self, now: Time) {
        self.begin_leaving(now, self.cx.config.leave_timeout, Handoff::WhileOthersStay);
    }

    /// Like [`leave`](Self::leave), but keeps looking for a custodian for up to `timeout`.
    pub fn leave_within(&mut self, now: Time, timeout: Duration) {
        self.begin_leaving(now, timeout, Handoff::UntilTimeout);
    }

    fn begin_leaving(&mut self, now: Time, timeout: Duration, handoff: Handoff) {
        if self.cx.leaving != Leaving::No {
            return;
        }
        self.cx.leaving = Leaving::Committing(handoff);
        self.direct.fail_all_directs(&mut self.cx, DirectError::Leaving);
        if self.cx.is_suspended() {
            self.resume(now);
            // The leave must be announced. Without a neighbor, wait for the first link.
            self.leave_needs_link = self.links.flooding().next().is_none();
        }
        if self.is_ready_to_disconnect() {
            self.disconnect_all(now);
        } else {
            self.cx.timers.set(Timer::Leave, now + timeout);
            self.publish.begin_handoff(&mut publish_env!(self), now);
            self.disconnect_if_ready(now);
        }
        self.dispatch(now);
        self.check_invariants();
    }

    /// Returns whether a leaving node may disconnect. Its reliable messages must be committed or handed off,
    /// and its best-effort messages sent. It must also not be waiting for a link on which to announce the
    /// leave.
    fn is_ready_to_disconnect(&self) -> bool {
        self.publish.all_committed()
            && !self.publish.awaits_tail(&self.links)
            && !self.publish.awaits_second_copy(&self.cx, &self.links, &self.broadcast)
            && !self.cx.jobs.is_signing_aside()
            && !self.leave_needs_link
            && !self.awaits_handoff()
    }

    fn awaits_handoff(&self) -> bool {
        let leavers = self.links.flooding().filter(|link| link.status.is_leaving()).count();
        let others_stay = self.membership.members().alive().max(self.links.flooding().count()) > leavers;
        let patient = self.cx.leaving == Leaving::Committing(Handoff::UntilTimeout);
        (others_stay || patient) && self.publish.pending_handoff(&self.cx, &self.store).next().is_some()
    }

    /// Disconnects a leaving node once nothing is pending.
    pub(super) fn disconnect_if_ready(&mut self, now: Time) {
        if matches!(self.cx.leaving, Leaving::Committing(_)) && self.is_ready_to_disconnect() {
            self.disconnect_all(now);
        }
    }

    /// Continues a leave that began while the node was suspended. Called once the node has a neighbor to
    /// announce the leave to.
    pub(super) fn continue_leave_on_link_up(&mut self, now: Time) {
        if std::mem::take(&mut self.leave_needs_link) {
            self.disconnect_if_ready(now);
        }
    }

    fn disconnect_all(&mut self, now: Time) {
        self.broadcast.flush_reminders(&mut broadcast_env!(self));
        self.cx.leaving = Leaving::Closing;
        self.publish.report_failed_handoff(&mut publish_env!(self));
        self.cx.timers.set(Timer::Leave, now + self.cx.config.leave_timeout);
        // A peer that was sent Connect may already have accepted, and would consider this node failed. Keep
        // that link, and answer its Welcome with Disconnect.
        let is_asked =
            |link: &&Link| link.state == LinkState::Connecting && link.purpose == LinkPurpose::Neighbor;
        let links: Vec<(LinkId, bool, bool)> = self
            .links
            .iter()
            .filter(|link| !is_asked(link))
            .map(|link| (link.id, link.state == LinkState::Up, link.opened_by_us()))
            .collect();
        for (id, up, ours) in links {
            if up {
                self.drop_link(now, id, DisconnectReason::LeavingMesh);
            } else if ours {
                // Only the responder may send Refuse.
                self.cx.push_output(Output::Close { link: id, cause: CloseCause::Unwanted });
                self.on_link_closed(now, id, NeighborLoss::Dropped(DisconnectReason::LeavingMesh));
            } else {
                self.refuse(now, id, peerchannel_wire::RefuseReason::LeavingMesh);
            }
        }
        if self.links.is_empty() {
            self.left();
        }
    }

    pub(super) fn on_leave_deadline(&mut self, now: Time) {
        match self.cx.leaving {
            Leaving::Committing(_) => self.disconnect_all(now),
            Leaving::Closing => {
                let links: Vec<LinkId> = self.links.iter().map(|link| link.id).collect();
                for link in links {
                    self.cx.push_output(Output::Close { link, cause: CloseCause::Done });
                }
                self.left();
            }
            Leaving::No | Leaving::Done => {}
        }
    }

    pub(super) fn left(&mut self) {
        if std::mem::replace(&mut self.cx.leaving, Leaving::Done) == Leaving::Done {
            return;
        }
        self.cx.timers = Timers::default();
        self.cx.emit(Event::Left);
    }
}
