//! State transitions of a closing link, from the first Disconnect or Refuse until the link is removed.

use std::time::Duration;

use peerchannel_wire::{DisconnectReason, Epoch, LinkPurpose, NodeId};

use super::Links;
use super::link::LinkState;
use crate::context::{Context, Timer};
use crate::input::{DialId, LinkId, LinkLoss};
use crate::output::NeighborLoss;
use crate::time::Time;

/// Maximum time to keep receiving messages after a Disconnect.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for sending a link's last frame (Disconnect or Refuse).
pub(crate) const FINISH_TIMEOUT: Duration = DRAIN_TIMEOUT.saturating_mul(2);

/// The final state of a link that has closed.
pub(crate) struct Closed {
    pub(crate) peer: NodeId,
    pub(crate) epoch: Option<Epoch>,
    pub(crate) loss: NeighborLoss,
    /// Whether the application still saw the peer as a neighbor when the link closed.
    pub(crate) was_present: bool,
    /// Whether the link was carrying broadcasts and broke without a Disconnect.
    pub(crate) broke: bool,
    pub(crate) was_client: bool,
    /// Whether this node disconnected from a neighbor that never acknowledged the Disconnect.
    pub(crate) unacknowledged: bool,
    /// The dial that opened the link. It is set only if the peer never answered this node's Connect frame.
    pub(crate) unanswered: Option<DialId>,
}

impl Links {
    /// Sets the reason that `Event::NeighborDown` will report for this link, unless one is already set.
    pub(crate) fn note_loss(&mut self, id: LinkId, loss: NeighborLoss) {
        if let Some(link) = self.get_mut(id) {
            link.verdict.get_or_insert(loss);
        }
    }

    /// Moves a link to `Finishing`, before this node sends its last frame. Returns whether the application
    /// counted the peer as a neighbor until now, or `None` if the link is unknown or already finishing.
    pub(crate) fn finish(&mut self, cx: &mut Context, now: Time, id: LinkId) -> Option<bool> {
        let link = self.get_mut(id).filter(|link| link.state != LinkState::Finishing)?;
        let was_present = link.is_present();
        link.state = LinkState::Finishing;
        cx.timers.cancel_link(id);
        cx.timers.set(Timer::Link(id), now + FINISH_TIMEOUT);
        Some(was_present)
    }

    /// Starts draining a link after the peer's Disconnect. Returns whether messages may still arrive on its
    /// data lanes.
    pub(crate) fn begin_draining(
        &mut self,
        cx: &mut Context,
        now: Time,
        id: LinkId,
        reason: DisconnectReason,
    ) -> bool {
        let Some(link) = self.get_mut(id) else { return false };
        let pending = link.carries_floods() && link.lanes_finished < 2;
        link.state = LinkState::Draining(reason);
        link.verdict = Some(NeighborLoss::Disconnected(reason));
        cx.timers.cancel_link(id);
        if pending {
            cx.timers.set(Timer::Link(id), now + DRAIN_TIMEOUT);
        }
        pending
    }

    /// Records that the peer finished a data lane. Returns whether the link has now drained.
    pub(crate) fn note_lane_finished(&mut self, id: LinkId) -> bool {
        let Some(link) = self.get_mut(id) else { return false };
        link.lanes_finished = link.lanes_finished.saturating_add(1);
        link.lanes_finished >= 2 && matches!(link.state, LinkState::Draining(_))
    }

    /// Marks a link as closed and returns its final state. The link stays in the link table until
    /// [`discard`](Self::discard).
    ///
    /// Returns `None` if the link is unknown. Also returns `None` if the link was closed in favor of a second
    /// link to the same peer, and that second link is not up yet.
    pub(crate) fn close(
        &mut self,
        cx: &mut Context,
        now: Time,
        id: LinkId,
        loss: NeighborLoss,
    ) -> Option<Closed> {
        let waits = self.awaits_replacement(now, id);
        let link = self.get_mut(id)?;
        if waits {
            let deadline = *link.replace_by.get_or_insert(now + cx.config.connect_timeout);
            cx.timers.set(Timer::Link(id), deadline);
            return None;
        }
        let timed_out = loss == NeighborLoss::Lost(LinkLoss::TimedOut);
        let loss = link.verdict.get_or_insert(loss).clone();
        let dropped = link.purpose == LinkPurpose::Neighbor && matches!(loss, NeighborLoss::Dropped(_));
        let closed = Closed {
            peer: link.peer,
            epoch: link.epoch,
            was_present: link.is_present(),
            broke: link.carries_floods() && matches!(loss, NeighborLoss::Lost(_)),
            was_client: link.is_client,
            unacknowledged: dropped && timed_out,
            unanswered: link
                .dial
                .filter(|_| matches!(link.state, LinkState::Awaiting | LinkState::Connecting)),
            loss,
        };
        link.state = LinkState::Finishing;
        Some(closed)
    }

    pub(crate) fn discard(&mut self, cx: &mut Context, id: LinkId) {
        self.remove(id);
        cx.timers.cancel_link(id);
    }

    /// Returns the link to `peer` that was closed as a duplicate and can now be removed. Returns `None` while
    /// the link that replaces it is still in its handshake.
    pub(crate) fn replaced_link(&self, peer: NodeId) -> Option<LinkId> {
        let of_peer = || self.iter().filter(|link| link.peer == peer);
        if of_peer().any(|link| link.counts() && !link.is_up()) {
            return None;
        }
        of_peer().find(|link| link.replace_by.is_some()).map(|link| link.id)
    }

    /// Returns whether the peer closed link `id` in favor of a second link that is still in its handshake.
    /// The Welcome frame of the second link may still be in flight, so the peer remains a neighbor meanwhile.
    /// The deadline keeps a peer from remaining a neighbor by starting one handshake after another.
    fn awaits_replacement(&self, now: Time, id: LinkId) -> bool {
        let Some(link) = self.get(id) else { return false };
        link.state == LinkState::Draining(DisconnectReason::DuplicateNeighbor)
            && link.replace_by.is_none_or(|deadline| now < deadline)
            && self.iter().any(|other| other.peer == link.peer && other.counts() && !other.is_up())
    }
}
