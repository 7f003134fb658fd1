//! Queries of the core's member table. After the node has left, the table appears empty.

use std::sync::Weak;

use peerchannel_mesh::{MemberView, Node, Time};
use peerchannel_wire::{ChannelName, MemberName, MemberRecord, MemberStatus, NodeId, PublisherRecord, Tier};

use super::archives::{self, Archives};
use super::seniority::{self, Seniority};
use super::shared::SharedCore;
use crate::platform::wall_ms;

/// Maximum number of older members that a node with few neighbors asks too. One of them may be asleep.
const OLDER_MEMBERS_MAX: usize = 2;

/// Maximum number of selective members that are asked because they are older than all full ones (a guess). Each
/// retains only its own channels.
const OLDER_SELECTIVE_MAX: usize = 8;

/// A read-only view of the members of a mesh.
pub(crate) struct Members<'a>(&'a Weak<SharedCore>);

impl<'a> Members<'a> {
    pub(super) const fn new(core: &'a Weak<SharedCore>) -> Self {
        Self(core)
    }

    pub(crate) fn archives(&self) -> Archives {
        self.read(|core, _| Archives::of(core))
    }

    pub(crate) fn neighbors(&self) -> Vec<NodeId> {
        self.read(|core, _| core.neighbors().map(|neighbor| neighbor.node).collect())
    }

    /// Returns the results of `select` for the records of the live members.
    pub(crate) fn select_alive<T>(&self, select: impl FnMut(&MemberRecord) -> Option<T>) -> Vec<T> {
        self.read(|core, _| {
            core.records().filter(|record| is_alive(core, record.facts().node)).filter_map(select).collect()
        })
    }

    /// Returns the oldest live members, if they joined before this node and all its neighbors. A member retains
    /// nothing from before its join, and a new node's only neighbor may have just restarted.
    pub(crate) fn older_than_neighbors(&self) -> Vec<NodeId> {
        let neighbors = self.neighbors();
        let mut older = self.older_than(&neighbors);
        older.truncate(OLDER_MEMBERS_MAX);
        let mut selective = self.older_than_full_members();
        selective.retain(|node| !neighbors.contains(node) && !older.contains(node));
        older.extend(selective.into_iter().take(OLDER_SELECTIVE_MAX));
        older
    }

    /// Returns the awake selective members that joined before this node and all awake full members, oldest first.
    fn older_than_full_members(&self) -> Vec<NodeId> {
        self.read(|core, _| {
            let is_older = |member: &MemberView| may_answer(member) && member.epoch < core.epoch();
            let mut members: Vec<_> = core.members().filter(is_older).collect();
            members.sort_unstable_by_key(|member| (member.epoch, member.node));
            members
                .into_iter()
                .map(|member| member.node)
                .take_while(|node| is_selective(core, *node))
                .collect()
        })
    }

    /// Returns the awake members that joined before this node and all of `others`, oldest first. Returns none if
    /// no member of `others` is known.
    ///
    /// The age of a selective member does not show what it retains, so full members are compared first.
    pub(crate) fn older_than(&self, others: &[NodeId]) -> Vec<NodeId> {
        self.read(|core, _| {
            let is_full = |node| !is_selective(core, node);
            let mut members: Vec<_> = core.members().collect();
            if !members.iter().any(|member| others.contains(&member.node)) {
                return Vec::new();
            }
            let me = members.first().map(|member| member.node);
            members.sort_unstable_by_key(|member| (member.epoch, member.node));
            let is_compared = |node| Some(node) == me || others.contains(&node);
            let older_among = |counts: &dyn Fn(NodeId) -> bool| -> Vec<NodeId> {
                let counted = || members.iter().filter(|member| counts(member.node));
                let earliest = counted().find(|member| is_compared(member.node)).map(|member| member.epoch);
                let older =
                    counted().take_while(|member| earliest.is_none_or(|earliest| member.epoch < earliest));
                older.filter(|member| may_answer(member)).map(|member| member.node).collect()
            };
            let full = older_among(&is_full);
            if full.is_empty() { older_among(&|_| true) } else { full }
        })
    }

    /// Returns the age by which every known archive of a channel has evicted a message, if they all have a limit.
    pub(crate) fn age_limit(&self, channel: &ChannelName) -> Option<std::time::Duration> {
        self.read(|core, _| archives::age_limit(core, channel))
    }

    pub(crate) fn seniority(&self) -> Seniority {
        self.read(|core, _| Seniority::of(core))
    }

    /// Returns the oldest neighbor that can take over this node's retention, unless it or an older member has all of it.
    pub(crate) fn heir(&self) -> Option<NodeId> {
        self.read(|core, _| seniority::heir(core))
    }

    /// Returns the neighbors through which this node may read `tier` of a member that it cannot reach.
    pub(crate) fn gateways_to(&self, member: NodeId, tier: Tier) -> Vec<NodeId> {
        if self.neighbors().contains(&member) {
            return Vec::new();
        }
        self.read(|core, _| seniority::gateways(core, tier))
    }

    pub(crate) fn name_of(&self, node: NodeId) -> Option<MemberName> {
        self.read(|core, _| core.name_of(node).cloned())
    }

    /// Returns the current record of a member or of this node.
    pub(crate) fn record_of(&self, node: NodeId) -> Option<PublisherRecord> {
        self.read(|core, _| record_of(core, node))
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.read(|core, _| is_alive(core, node))
    }

    pub(crate) fn is_selective(&self, node: NodeId) -> bool {
        self.read(|core, _| is_selective(core, node))
    }

    pub(crate) fn awaits_welcome(&self, node: NodeId) -> bool {
        self.read(|core, _| core.awaits_welcome(node))
    }

    pub(crate) fn is_custodian_neighbor(&self, node: NodeId) -> bool {
        self.read(|core, _| core.is_custodian_neighbor(node))
    }

    /// Returns whether the core knows no reason against a request to the member.
    pub(crate) fn may_reach(&self, member: NodeId) -> bool {
        self.read(|core, now| {
            !core.is_suspended()
                && core.bans(now).all(|(banned, _)| banned != member)
                && core.member(member).is_none_or(|known| may_answer(&known))
        })
    }

    /// Returns whether a neighbor runs release 0.1.0, which serves no replay sessions.
    pub(crate) fn has_legacy_neighbor(&self) -> bool {
        self.read(|core, _| core.has_legacy_neighbor())
    }

    pub(crate) fn do_neighbors_offer(&self, features: peerchannel_wire::Features) -> bool {
        self.read(|core, _| core.do_neighbors_offer(features))
    }

    /// Returns whether this node tracks all members, rather than a sample.
    pub(crate) fn are_complete(&self) -> bool {
        self.read(|core, _| core.members_complete())
    }

    /// Returns whether the caller is a filter that could deadlock if it took the core's lock.
    pub(crate) fn is_reentered(&self) -> bool {
        self.0.upgrade().is_some_and(|core| !core.admit_caller())
    }

    /// See [`Node::channels_max`].
    pub(crate) fn channels_max(&self) -> usize {
        self.read(|core, _| core.channels_max())
    }

    /// Returns whether this node has removed a member because of its certificate.
    pub(crate) fn has_expelled(&self, node: NodeId) -> bool {
        self.read(|core, _| core.has_expelled(node))
    }

    fn read<T: Default>(&self, read: impl FnOnce(&Node, Time) -> T) -> T {
        self.0.upgrade().map_or_default(|core| core.with(|core, now| read(core, now)))
    }
}

/// Returns the current record of a member or of this node.
pub(crate) fn record_of(core: &Node, node: NodeId) -> Option<PublisherRecord> {
    let own = || core.own_record().filter(|record| record.facts().node == node);
    let record = core.record_of(node).or_else(own)?.clone();
    Some(PublisherRecord { record, seen_ms: wall_ms() })
}

fn is_alive(core: &Node, node: NodeId) -> bool {
    core.member(node).is_some_and(|member| member.status == MemberStatus::Alive)
}

fn is_selective(core: &Node, node: NodeId) -> bool {
    record_of(core, node).is_some_and(|known| known.record.is_selective())
}

/// Returns whether a member is neither asleep nor known to be gone.
fn may_answer(member: &MemberView) -> bool {
    member.status == MemberStatus::Alive && !member.suspended
}
