//! Read-only views of a node: counters, members and neighbors.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::{Epoch, Features, LinkKind, MemberName, MemberRecord, MemberStatus, NodeId, StreamId};

use super::Node;
use crate::context::Leaving;
use crate::membership::MemberView;
use crate::stats::Stats;

/// A neighbor as the application sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeighborView {
    /// The neighbor's node id.
    pub node: NodeId,
    /// The neighbor's socket address.
    pub address: SocketAddr,
    /// The round-trip time: the minimum of recent pings, or the connection's estimate until a ping is
    /// answered.
    pub rtt: Duration,
    /// Whether this node dialed the neighbor, rather than accepting the link.
    pub opened_by_us: bool,
    /// Whether the link to this neighbor is a far link. A far link goes to a peer that the dialing node
    /// picked uniformly at random from all nodes that it knows. A link dialed to a past member in order to
    /// heal a partition is a far link too.
    pub far: bool,
    /// The optional protocol features that both this node and the neighbor support. The base protocol of the
    /// first release is implied.
    pub features: Features,
    /// Number of messages first received from this neighbor.
    pub useful: u64,
    /// Number of duplicate messages received from this neighbor.
    pub duplicates: u64,
}

impl Node {
    /// Returns a snapshot of the node's counters and table sizes.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats {
            neighbors: self.links.flooding().count() as u64,
            members: self.membership.members().alive() as u64 + 1,
            selecting: u64::from(!self.broadcast.streams().selection().has_all()),
            retained_bytes: self.store.bytes() as u64,
            held_back_bytes: self.broadcast.streams().held_bytes() as u64,
            streams: (self.broadcast.streams().len() + self.publish.channel_count()) as u64,
            ..self.cx.stats
        }
    }

    /// Returns this node, followed by the known live members and the members that recently left or failed. If
    /// the mesh has more than `members_max` members, the result is a uniform sample of them: see
    /// [`members_complete`](Self::members_complete).
    pub fn members(&self) -> impl Iterator<Item = MemberView> {
        let me = MemberView {
            node: self.cx.me.node,
            name: self.cx.me.name.clone(),
            status: if self.cx.leaving == Leaving::No { MemberStatus::Alive } else { MemberStatus::Left },
            suspended: self.cx.is_suspended(),
            epoch: self.cx.me.epoch,
            addresses: self.cx.me.addresses.clone(),
            metadata: self.membership.metadata().clone(),
        };
        std::iter::once(me).chain(self.membership.members().current().map(MemberView::of))
    }

    /// Returns a member other than this node, if it is known.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<MemberView> {
        self.membership.members().get(node).map(MemberView::of)
    }

    /// Returns whether [`members`](Self::members) lists every member rather than a sample.
    #[must_use]
    pub fn members_complete(&self) -> bool {
        self.membership.members().is_complete()
    }

    /// Returns the current neighbors.
    pub fn neighbors(&self) -> impl Iterator<Item = NeighborView> {
        self.links.flooding().map(|link| NeighborView {
            node: link.peer,
            address: link.address,
            rtt: link.rtt,
            opened_by_us: link.opened_by_us(),
            far: link.kind == LinkKind::Far,
            features: link.features,
            useful: self.policy.scores().of(link).useful,
            duplicates: self.policy.scores().of(link).duplicates,
        })
    }

    /// Returns the slow member that this node's blocked publishes wait for, if any.
    ///
    /// Members report it without proof. One of release 0.4.0 or earlier is also named for the members behind it.
    #[must_use]
    pub const fn awaited_member(&self) -> Option<NodeId> {
        self.publish.awaited_member()
    }

    /// Returns whether the newest batch of another member's stream is of a [live feed](Self::set_max_delay).
    #[must_use]
    pub fn is_live_feed(&self, stream: &StreamId) -> bool {
        self.broadcast.streams().get(stream).is_some_and(|inbound| inbound.flow().live_wait().is_some())
    }

    /// Returns a member's display name, if the member is known.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<&MemberName> {
        if node == self.cx.me.node {
            return Some(&self.cx.me.name);
        }
        self.membership.members().get(node).map(|member| &member.record.facts().name)
    }

    /// Returns the records of all other members, so that the caller can verify them again.
    ///
    /// Members that have left or failed are included, for two reasons. First, their messages may still
    /// arrive. Second, a neighbor could falsely report that it has left.
    pub fn records(&self) -> impl Iterator<Item = &MemberRecord> {
        self.membership.members().iter().map(|member| &member.record)
    }

    /// Returns the record of another member, even one that has left or failed.
    #[must_use]
    pub fn record_of(&self, node: NodeId) -> Option<&MemberRecord> {
        self.membership.members().get(node).map(|member| &member.record)
    }

    /// Returns the epoch of this node's current join.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.cx.me.epoch
    }

    /// Returns this node's record, once it is signed.
    #[must_use]
    pub const fn own_record(&self) -> Option<&MemberRecord> {
        self.membership.record()
    }

    /// Returns the other members that advertise themselves as archives, with their status.
    pub fn archives(&self) -> impl Iterator<Item = (NodeId, MemberStatus)> {
        let archives = self.membership.members().current().filter(|member| member.record.is_archive());
        archives.map(|member| (member.record.facts().node, member.status))
    }

    /// Returns whether this node has opened a link to a node, and awaits its Welcome. The link may be up there.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_welcome(&self, node: NodeId) -> bool {
        self.links.awaits_welcome(node)
    }

    /// Returns whether a node is listed as alive or has an established link to this node.
    #[must_use]
    pub fn is_there(&self, node: NodeId) -> bool {
        self.membership.members().is_alive(node) || self.links.up_to(node).is_some()
    }
}
