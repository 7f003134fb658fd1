//! Read-only views of a node: counters, members and neighbors.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::{Epoch, Features, LinkKind, MemberName, MemberRecord, MemberStatus, NodeId};

use super::Node;
use crate::context::Leaving;
use crate::membership::MemberView;
use crate::stats::Stats;

/// A neighbor as the application sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeighborView {
    /// The node.
    pub node: NodeId,
    /// Its remote address.
    pub address: SocketAddr,
    /// The round-trip time: the least of the recent pings, or the connection's until one was
    /// answered.
    pub rtt: Duration,
    /// Whether this node dialed it.
    pub opened_by_us: bool,
    /// Whether the link is far: the node that dialed it drew it uniformly from all it heard of,
    /// or of the past, to mend a split.
    pub far: bool,
    /// What both ends understand beyond the first release of the protocol.
    pub features: Features,
    /// First copies of messages that came from it.
    pub useful: u64,
    /// Further copies that came from it.
    pub duplicates: u64,
}

impl Node {
    /// Counters and sizes.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats {
            neighbors: self.links.flooding().count() as u64,
            members: self.membership.members().alive() as u64 + 1,
            retained_bytes: self.store.bytes() as u64,
            held_back_bytes: self.broadcast.streams().held_bytes() as u64,
            streams: (self.broadcast.streams().len() + self.publish.channel_count()) as u64,
            ..self.cx.stats
        }
    }

    /// The members known to take part and those that recently left or failed; this node first.
    /// Above `members_max` a uniform sample of them: see [`members_complete`](Self::members_complete).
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
        std::iter::once(me).chain(self.membership.members().iter().map(MemberView::of))
    }

    /// One member other than this node, if it is known.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<MemberView> {
        self.membership.members().get(node).map(MemberView::of)
    }

    /// Whether [`members`](Self::members) tells of every member, rather than of a sample.
    #[must_use]
    pub fn members_complete(&self) -> bool {
        self.membership.members().is_complete()
    }

    /// The present neighbors.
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

    /// The name a member shows, if it is known.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<&MemberName> {
        if node == self.cx.me.node {
            return Some(&self.cx.me.name);
        }
        self.membership.members().get(node).map(|member| &member.record.facts().name)
    }

    /// The records of other members, for those who judge them again. Also of those that are said to
    /// be gone: messages of them may still come, and a neighbor could say it of itself.
    pub fn records(&self) -> impl Iterator<Item = &MemberRecord> {
        self.membership.members().iter().map(|member| &member.record)
    }

    /// The record of one other member, gone or not.
    #[must_use]
    pub fn record_of(&self, node: NodeId) -> Option<&MemberRecord> {
        self.membership.members().get(node).map(|member| &member.record)
    }

    /// This node's present join.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.cx.me.epoch
    }

    /// This node's own record, once it is signed.
    #[must_use]
    pub const fn own_record(&self) -> Option<&MemberRecord> {
        self.membership.record()
    }

    /// The other members that say they are archives, with their status.
    pub fn archives(&self) -> impl Iterator<Item = (NodeId, MemberStatus)> {
        let archives = self.membership.members().iter().filter(|member| member.record.is_archive());
        archives.map(|member| (member.record.facts().node, member.status))
    }

    /// Whether a node takes part, or has a link whatever is said of it.
    #[must_use]
    pub fn is_there(&self, node: NodeId) -> bool {
        self.membership.members().is_alive(node) || self.links.up_to(node).is_some()
    }
}
