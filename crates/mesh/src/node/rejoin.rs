//! Routes a move to a higher epoch through links, publishing and membership.

use std::sync::Arc;

use peerchannel_wire::{DisconnectReason, Epoch, MemberCertificate, NodeId};

use super::Node;
use crate::links::LinkState;
use crate::time::Time;

impl Node {
    /// Continues in a higher epoch, in answer to [`Event::EpochStale`]. A mesh with certificates
    /// needs one that is delegated for this epoch. Carry out all earlier outputs first.
    ///
    /// Links are reopened. Uncommitted messages move to the new epoch and are numbered from 1: the
    /// sequences of a channel go down by that of its last [`Event::Committed`].
    ///
    /// Returns `false`, and changes nothing, if the epoch is not higher or the node has left.
    pub fn rejoin(&mut self, now: Time, epoch: Epoch, certificate: Option<Arc<MemberCertificate>>) -> bool {
        if epoch <= self.me.epoch || self.is_closing() {
            return false;
        }
        self.hold_for_epoch();
        self.reopen_links(now);
        self.renumber(now);
        self.me.epoch = epoch;
        self.restart_record(now, certificate);
        self.release_messages(now);
        self.dispatch(now);
        self.check_invariants();
        true
    }

    pub(crate) fn on_rejoin_deadline(&mut self, now: Time) {
        if !self.drain_epoch(now, self.has_uncommitted_sent()) {
            self.release_messages(now);
        }
    }

    fn release_messages(&mut self, now: Time) {
        self.end_rejoin();
        self.sign_all(now);
    }

    /// Ends all links, and makes their peers eligible for the next dials.
    pub(crate) fn reopen_links(&mut self, now: Time) {
        for id in self.links.flooding_ids() {
            self.keep_as_candidate(now, id);
        }
        let open = self
            .links
            .iter()
            .filter(|link| !matches!(link.state, LinkState::Finishing | LinkState::Draining(_)));
        let mut peers: Vec<NodeId> = open.map(|link| link.peer).collect();
        peers.sort_unstable();
        peers.dedup();
        for peer in peers {
            self.end_links(now, peer, None, DisconnectReason::DuplicateNeighbor);
        }
        self.redial_reachable(now);
    }
}
