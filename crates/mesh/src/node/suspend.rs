//! Suspending: a break from the mesh without leaving it.
//!
//! ```text
//!            suspend()            signed, spread
//!   Active ────────────> Pausing ────────────────> Suspended
//!     ^                     │ resume()                 │ resume(), leave()
//!     └─────────────────────┴──────────────────────────┘
//! ```
//! A suspended node keeps its epoch, its streams and what it retains. Others keep it in their
//! tables as suspended: it does not count as failed, nobody dials or audits it. It dials
//! nobody, asks no resolver and sends nothing.

use std::time::Duration;

use peerchannel_wire::{
    ControlFrame, DisconnectReason, Features, Member, MemberStatus, NodeId, RefuseReason,
};

use super::Node;
use super::leave::Leaving;
use crate::input::LinkId;
use crate::links::{Link, LinkState};
use crate::membership::Members;
use crate::output::{CloseCause, DirectError, NeighborLoss, Output};
use crate::time::Time;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspension {
    Active,
    /// The record that says so is being signed, or nobody is there yet to hear it.
    Pausing,
    Suspended,
}

/// A member on a break is not dialed before this, by a node that has nobody else to tell it of its return.
pub(crate) const PAUSE_OF_BREAK: Duration = Duration::from_secs(20);

/// Whether a member takes a break, as far as is known.
pub(crate) fn takes_break(members: &Members, node: NodeId) -> bool {
    let member = members.get(node).filter(|member| member.status == MemberStatus::Alive);
    member.is_some_and(|member| member.record.facts().suspended)
}

impl Node {
    /// Takes a break: tells the others so, says goodbye to every neighbor, and stops looking
    /// for new ones until [`resume`](Self::resume). What is published meanwhile is held as it
    /// is without neighbors. Without effect while leaving or suspended.
    pub fn suspend(&mut self, now: Time) {
        if self.leaving == Leaving::No && self.suspension == Suspension::Active {
            self.suspension = Suspension::Pausing;
            self.fail_directs_unsent(DirectError::Suspended);
            self.change_own_record(now, Duration::ZERO);
        }
    }

    /// Ends a break: looks for neighbors again. What was published meanwhile is recovered as
    /// far as others still retain it, and the rest is reported as gaps. Without effect if the
    /// node is not suspended.
    pub fn resume(&mut self, now: Time) {
        if self.suspension == Suspension::Active {
            return;
        }
        self.suspension = Suspension::Active;
        self.change_own_record(now, Duration::ZERO);
        if !self.is_closing() {
            self.stats.resumes += 1;
            self.candidates.hurry(now);
            self.start_maintaining(now);
            self.start_healing(now);
        }
    }

    /// Whether the node takes a break.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.suspension != Suspension::Active
    }

    /// The record that says so is signed and owed to the neighbors: goodbye.
    pub(crate) fn go_on_break(&mut self, now: Time) {
        let Some(record) = self.record.clone().filter(|record| record.facts().suspended) else { return };
        if self.suspension != Suspension::Pausing || self.is_half_back() {
            return;
        }
        let own = Member { status: MemberStatus::Alive, record };
        // From here on it asks nobody, though its last links end below.
        self.suspension = Suspension::Suspended;
        let links: Vec<(LinkId, bool, bool, Features)> = self
            .links
            .iter()
            .map(|link| (link.id, link.state == LinkState::Up, link.opened_by_us(), link.features))
            .collect();
        for (id, up, ours, features) in links {
            if up {
                // A link that came up since it was signed is not owed it, and others would wait
                // behind what else they are owed.
                self.control(id, ControlFrame::Members(vec![own.clone()]));
                self.settle(id, self.me.node);
                self.pay(now, id);
                let reason = if features.contains(Features::MEMBERSHIP) {
                    DisconnectReason::Suspended
                } else {
                    DisconnectReason::NotUsefulNeighbor
                };
                self.drop_link(now, id, reason);
            } else if ours {
                // Only who was asked may refuse.
                self.order(Output::Close { link: id, cause: CloseCause::Unwanted });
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
