//! Suspend and resume: closing all links without leaving the mesh.
//!
//! ```text
//!            suspend()            signed, spread
//!   Active ────────────> Pausing ────────────────> Suspended
//!     ^                     │ resume()                 │ resume(), leave()
//!     └─────────────────────┴──────────────────────────┘
//! ```
//! A suspended node keeps its epoch, streams and retained messages. Other members list it as suspended, not
//! failed, and neither dial nor probe it. It does not dial, query resolvers or send anything.

use std::time::Duration;

use peerchannel_wire::{DisconnectReason, Features, NodeId, RefuseReason};

use super::Node;
use crate::context::{Leaving, Suspension};
use crate::input::LinkId;
use crate::links::{Link, LinkState};
use crate::membership::membership_env;
use crate::output::{CloseCause, DirectError, NeighborLoss, Output};
use crate::time::Time;

impl Node {
    /// Takes a break: tells the others so, says goodbye to every neighbor, and stops looking
    /// for new ones until [`resume`](Self::resume). What is published meanwhile is held as it
    /// is without neighbors. Without effect while leaving or suspended.
    pub fn suspend(&mut self, now: Time) {
        if self.cx.leaving == Leaving::No && self.cx.suspension == Suspension::Active {
            self.cx.suspension = Suspension::Pausing;
            self.direct.fail_directs_unsent(&mut self.cx, DirectError::Suspended);
            self.membership.change_own_record(&mut self.cx, now, Duration::ZERO);
        }
    }

    /// Ends a break: looks for neighbors again. What was published meanwhile is recovered as
    /// far as others still retain it, and the rest is reported as gaps. Without effect if the
    /// node is not suspended.
    pub fn resume(&mut self, now: Time) {
        if self.cx.suspension == Suspension::Active {
            return;
        }
        self.cx.suspension = Suspension::Active;
        self.membership.change_own_record(&mut self.cx, now, Duration::ZERO);
        if !self.cx.is_closing() {
            self.cx.stats.resumes += 1;
            self.overlay.shorten_backoff(now);
            self.overlay.start_maintaining(&mut self.cx, now);
            self.overlay.start_healing(&mut self.cx, now);
        }
    }

    /// The record that says so is signed and owed to the neighbors: goodbye.
    pub(super) fn finish_suspending(&mut self, now: Time) {
        let signed = self.membership.record().is_some_and(|record| record.facts().suspended);
        if !signed || self.cx.suspension != Suspension::Pausing || self.is_half_back() {
            return;
        }
        // From here on it asks nobody, though its last links end below.
        self.cx.suspension = Suspension::Suspended;
        let links: Vec<(LinkId, bool, bool, Features)> = self
            .links
            .iter()
            .map(|link| (link.id, link.state == LinkState::Up, link.opened_by_us(), link.features))
            .collect();
        for (id, up, ours, features) in links {
            if up {
                // A link that came up since it was signed is not owed it, and others would wait
                // behind what else they are owed.
                self.membership.flush_own_record(&mut membership_env!(self), now, id);
                let reason = if features.contains(Features::MEMBERSHIP) {
                    DisconnectReason::Suspended
                } else {
                    DisconnectReason::NotUsefulNeighbor
                };
                self.drop_link(now, id, reason);
            } else if ours {
                // Only who was asked may refuse.
                self.cx.push_output(Output::Close { link: id, cause: CloseCause::Unwanted });
                self.on_link_closed(now, id, NeighborLoss::Dropped(DisconnectReason::Suspended));
            } else {
                self.refuse(now, id, RefuseReason::NodeBusy);
            }
        }
    }
    /// Whether all that know that this node had resumed were just asked for a link: they hear on
    /// it that it takes a break again, or the link comes to nothing.
    fn is_half_back(&self) -> bool {
        let asked = |link: &Link| link.counts() && link.state == LinkState::Connecting;
        let asks = |peer: NodeId| self.links.iter().any(|link| link.peer == peer && asked(link));
        self.links.iter().any(asked) && self.links.flooding().all(|link| asks(link.peer))
    }
}
