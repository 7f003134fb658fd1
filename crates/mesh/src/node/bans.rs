//! Handling of bans and expulsions. This module notifies every component that holds state for the banned or
//! expelled node.

use std::time::Duration;

use peerchannel_wire::{DisconnectReason, Epoch, NodeId};

use super::Node;
use crate::membership::membership_env;
use crate::overlay::overlay_env;
use crate::policy::BanError;
use crate::time::Time;

impl Node {
    /// Bans a node for a duration, replacing any earlier ban. Its links close immediately.
    ///
    /// # Errors
    /// Returns [`BanError`] if the ban is rejected. No state changes.
    pub fn ban(&mut self, now: Time, node: NodeId, lasts: Duration) -> Result<(), BanError> {
        // Add the ban first, so that the later steps do not select the node as a candidate.
        self.policy.add_ban(&mut self.cx, node, now + lasts)?;
        self.end_links(now, node, None, DisconnectReason::Banned);
        self.overlay.forget_candidate(node);
        self.direct.fail_waiting_directs(&mut self.cx, node);
        self.overlay.maintain_if_below_target(&mut overlay_env!(self), now);
        self.dispatch(now);
        Ok(())
    }

    /// Lifts a ban. Returns whether the node was banned.
    pub fn unban(&mut self, now: Time, node: NodeId) -> bool {
        let was = self.policy.remove_ban(&mut self.cx, node);
        if was {
            self.restore_candidate(now, node);
        }
        was
    }

    pub(super) fn end_bans(&mut self, now: Time) {
        for node in self.policy.bans().expired(now) {
            self.policy.remove_ban(&mut self.cx, node);
            self.restore_candidate(now, node);
        }
    }

    /// Makes an unbanned node a dial candidate again, at the address in its record.
    fn restore_candidate(&mut self, now: Time, node: NodeId) {
        let address = self.membership.members().get(node).and_then(|member| member.record.address());
        if let Some(address) = address {
            self.overlay.add_member_candidate(&mut overlay_env!(self), now, &address);
        }
        self.overlay.maintain_if_below_target(&mut overlay_env!(self), now);
    }

    /// Closes the links and removes the state of a node whose certificate is no longer accepted. If `epoch`
    /// is set, only that node's links in the given epoch are closed.
    pub(super) fn expel(&mut self, now: Time, node: NodeId, epoch: Option<Epoch>) {
        self.broadcast.discard_uncertified(node);
        self.end_links(now, node, epoch, DisconnectReason::Expelled);
        self.membership.expel(&mut membership_env!(self), now, node);
        self.overlay.forget_candidate(node);
        self.overlay.remove_from_reservoir(node);
        self.direct.fail_waiting_directs(&mut self.cx, node);
        self.overlay.maintain_if_below_target(&mut overlay_env!(self), now);
    }
}
