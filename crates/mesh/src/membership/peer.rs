//! What the membership component keeps per neighbor, apart from its gossip queue.

use peerchannel_wire::NodeId;

use super::{Env, Membership};
use crate::context::TokenBucket;
use crate::input::LinkId;
use crate::links::{Closed, Links};
use crate::time::Time;

/// The state of the table comparison with one neighbor, and its rate limits.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// When tables are to be compared next.
    pub(super) compare_at: Time,
    /// The last comparison found no difference.
    pub(super) agreed: bool,
    /// The last one found one: tables are compared soon again, however quiet the link is.
    pub(super) differs: bool,
    /// The neighbor was told so once.
    pub(super) agreement_told: bool,
    /// The level of the sample that the neighbor keeps, and whether it is well filled, as it says.
    pub(super) claims: Option<(u32, bool)>,
    /// The neighbor was joining when the link came up: it knew as little as any newcomer.
    pub(super) newcomer: bool,
    /// Its last digest said that it still waits for a complete table.
    pub(super) has_partial_table: bool,
    /// It sent this node's baseline, so it is closer to the established members than this node is.
    pub(super) sent_baseline: bool,
    /// Limits its reports that members are gone.
    pub(super) ends: TokenBucket,
    /// Limits its doubts about members.
    pub(super) questioned: TokenBucket,
    /// Limits its probes of suspects.
    pub(super) asks: TokenBucket,
}

impl Peer {
    /// Records whether the neighbor's table is partial. Returns whether it has just become complete.
    pub(super) const fn note_table(&mut self, is_partial: bool) -> bool {
        let completed = std::mem::replace(&mut self.has_partial_table, is_partial) && !is_partial;
        self.newcomer &= !completed;
        completed
    }

    /// Whether the neighbor's table is complete.
    pub(super) const fn is_established(&self) -> bool {
        !self.newcomer && !self.has_partial_table
    }

    /// Whether the neighbor's table is complete, or will be before this node's.
    pub(super) const fn is_upstream(&self) -> bool {
        !self.newcomer || self.sent_baseline
    }
}

impl Membership {
    /// Whether the last comparison with this neighbor found a difference.
    pub(crate) fn differs_from(&self, id: LinkId) -> bool {
        self.peers.by_id(id).differs
    }

    /// Records whether the peer was joining when the link came up.
    pub(crate) fn note_newcomer(&mut self, links: &Links, id: LinkId, joining: bool) {
        if let Some(link) = links.get(id) {
            self.peers.of_mut(link).newcomer = joining;
        }
    }

    /// A link to a member is up: it is alive, whatever was suspected.
    pub(crate) fn on_member_linked(&mut self, env: &mut Env<'_>, node: NodeId) {
        self.clear_suspicion(env, node);
        self.members.set_linked(node, true);
        self.answer_questions(env, node);
    }

    /// A link closed. If it broke, its peer becomes a suspect.
    pub(crate) fn on_member_unlinked(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, closed: &Closed) {
        self.peers.remove(id);
        self.gossip.remove(id);
        if self.snapshot.as_mut().is_some_and(|snapshot| snapshot.on_link_closed(id)) {
            self.request_table_again(env, now);
        }
        let suspected = closed.broke && self.suspect(env, now, closed.peer);
        if !suspected && env.links.up_to(closed.peer).is_none() {
            self.members.set_linked(closed.peer, false);
        }
    }
}
