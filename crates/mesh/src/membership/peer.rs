//! The membership state that this node holds for each neighbor, except for the gossip queue.

use std::time::Duration;

use peerchannel_wire::NodeId;

use super::{Env, Membership};
use crate::context::TokenBucket;
use crate::input::LinkId;
use crate::links::{Closed, Links};
use crate::time::Time;

/// Delay before this node probes a former neighbor that did not acknowledge a Disconnect. With the 2 s for
/// which the transport waits, it exceeds the longest pause that must not be taken for a crash (6 s).
const UNACKNOWLEDGED_DELAY: Duration = Duration::from_secs(5);

/// The state of the member table comparison with one neighbor, and the rate limits on that neighbor.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// Time of the next table comparison.
    pub(super) compare_at: Time,
    /// Whether the last comparison of member tables with this neighbor found no difference.
    pub(super) agreed: bool,
    /// Whether the last comparison of member tables with this neighbor found a difference. If so, the
    /// comparison is repeated soon, even on an idle link.
    pub(super) differs: bool,
    /// Whether the neighbor was notified that the tables agree.
    pub(super) agreement_sent: bool,
    /// The sampling level that the neighbor advertises, and whether its member table is at least a quarter
    /// full (relative to `members_max`).
    pub(super) claims: Option<(u32, bool)>,
    /// Whether the neighbor was still joining when the link came up.
    pub(super) newcomer: bool,
    /// Whether the neighbor's last digest showed that it still waits for a complete table.
    pub(super) has_partial_table: bool,
    /// Whether this node received its baseline (the stream positions at its join) from this neighbor.
    ///
    /// If so, the neighbor is closer to the established members than this node is. This node can then expect
    /// a complete member table from the neighbor, even if the neighbor is itself still joining.
    pub(super) sent_baseline: bool,
    /// Rate limit on the neighbor's reports of departed members.
    pub(super) ends: TokenBucket,
    /// The time until which the neighbor's records count as part of a comparison of member tables.
    pub(super) exchanges_until: Time,
    /// Rate limit on the neighbor's doubts, which ask members to prove that they are alive.
    pub(super) doubt_limit: TokenBucket,
    /// Rate limit on the neighbor's probes, which ask whether any node has a link to a member that may have
    /// failed.
    pub(super) asks: TokenBucket,
}

impl Peer {
    /// Records whether the neighbor's member table is still incomplete. Returns whether that table has just
    /// become complete.
    pub(super) const fn note_table(&mut self, is_partial: bool) -> bool {
        let completed = std::mem::replace(&mut self.has_partial_table, is_partial) && !is_partial;
        self.newcomer &= !completed;
        completed
    }

    /// Returns whether the neighbor's member table is complete.
    pub(super) const fn is_established(&self) -> bool {
        !self.newcomer && !self.has_partial_table
    }

    /// Returns whether this node can expect a complete member table from the neighbor, now or later.
    pub(super) const fn is_upstream(&self) -> bool {
        !self.newcomer || self.sent_baseline
    }
}

impl Membership {
    /// Returns whether the last comparison of member tables with the neighbor on link `id` found a
    /// difference.
    pub(crate) fn differs_from(&self, id: LinkId) -> bool {
        self.peers.by_id(id).differs
    }

    /// Records whether the peer was joining when the link came up.
    pub(crate) fn note_newcomer(&mut self, links: &Links, id: LinkId, joining: bool) {
        if let Some(link) = links.get(id) {
            self.peers.of_mut(link).newcomer = joining;
        }
    }

    /// Handles a new link to a member, which clears any suspicion of it.
    pub(crate) fn on_member_linked(&mut self, env: &mut Env<'_>, node: NodeId) {
        self.clear_suspicion(env, node);
        self.members.set_linked(node, true);
        self.answer_pending_probes(env, node);
    }

    /// Requests the first member table on another link, if it was requested on link `id`. That link accepts
    /// no more frames, but may take a second to close.
    pub(crate) fn on_link_ending(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if self.snapshot.as_mut().is_some_and(|snapshot| snapshot.on_link_closed(id)) {
            self.request_table_again(env, now);
        }
    }

    /// Handles a closed link. If the link broke or its graceful close timed out, its peer is suspected of
    /// having failed.
    pub(crate) fn on_member_unlinked(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, closed: &Closed) {
        self.peers.remove(id);
        self.gossip.remove(id);
        self.on_link_ending(env, now, id);
        if closed.broke && closed.was_client && self.members.is_unlisted(closed.peer) {
            // No other member knows it. If it is still running, it returns as an ordinary member.
            if let Some(epoch) = closed.epoch {
                self.on_member_left(env, now, closed.peer, epoch);
            }
        } else if closed.broke {
            self.suspect(env, now, closed.peer);
        } else if closed.unacknowledged {
            self.suspect_unless_answered(env, now, closed.peer, UNACKNOWLEDGED_DELAY);
        }
        if self.suspects.is_unsuspected(closed.peer) && env.links.up_to(closed.peer).is_none() {
            self.members.set_linked(closed.peer, false);
        }
    }
}
