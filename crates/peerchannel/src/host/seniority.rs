//! The ranking of members by the time of their join, which decides who keeps the oldest messages. No I/O.

use peerchannel_mesh::Node;
use peerchannel_wire::{ChannelPattern, Epoch, MemberRecord, MemberStatus, NodeId, Right, Tier};

/// Number of members that hold everything that the mesh retains. Two survive any single failure.
const KEEPERS: usize = 2;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Seniority {
    /// This node is one of the [`KEEPERS`] oldest members that may copy every channel.
    Keeper {
        /// The oldest members that receive every channel and joined before this node.
        elders: Vec<NodeId>,
    },
    #[default]
    Junior,
}

impl Seniority {
    pub(super) fn of(core: &Node) -> Self {
        let Some(own) = core.own_record().filter(|own| can_keep(own)) else { return Self::Junior };
        let mut keepers = 0;
        let mut elders = Vec::new();
        for record in older_than(core, own) {
            keepers += usize::from(can_keep(record));
            if keepers == KEEPERS {
                return Self::Junior;
            }
            elders.push(age_rank(record));
        }
        elders.sort_unstable();
        Self::Keeper { elders: elders.into_iter().take(KEEPERS).map(|(_, node)| node).collect() }
    }
}

/// Returns the oldest neighbor that can take over this node's retention, unless it or an older member has all of it.
pub(super) fn heir(core: &Node) -> Option<NodeId> {
    let own = core.own_record().filter(|own| is_full(own))?;
    if older_than(core, own).next().is_some() {
        return None;
    }
    let heirs = custodian_neighbors(core).filter(|record| can_keep(record));
    let (_, heir) = heirs.map(age_rank).min()?;
    core.retains_history_of(heir).then_some(heir)
}

/// Returns the custodian neighbors that this node trusts with an answer from `tier`, oldest first.
pub(super) fn gateways(core: &Node, tier: Tier) -> Vec<NodeId> {
    let is_trusted = |record: &&MemberRecord| tier == Tier::Memory || record.rights().holds(&Right::Archive);
    let mut ranks: Vec<_> = custodian_neighbors(core).filter(is_trusted).map(age_rank).collect();
    ranks.sort_unstable();
    ranks.into_iter().map(|(_, node)| node).collect()
}

fn custodian_neighbors(core: &Node) -> impl Iterator<Item = &MemberRecord> {
    let custodians = core.neighbors().filter(|neighbor| core.is_custodian_neighbor(neighbor.node));
    custodians.filter_map(|neighbor| core.record_of(neighbor.node))
}

/// Iterates over the running members that receive every channel, and joined before `own`.
fn older_than<'a>(core: &'a Node, own: &MemberRecord) -> impl Iterator<Item = &'a MemberRecord> {
    let rank = age_rank(own);
    let is_running = |record: &&MemberRecord| {
        core.member(record.facts().node).is_some_and(|it| it.status == MemberStatus::Alive && !it.suspended)
    };
    core.records().filter(move |record| age_rank(record) < rank && is_full(record)).filter(is_running)
}

fn age_rank(record: &MemberRecord) -> (Epoch, NodeId) {
    (record.facts().epoch, record.facts().node)
}

fn is_full(record: &MemberRecord) -> bool {
    !record.is_selective() && !record.is_intermittent() && record.client().is_none()
}

/// Returns whether a member receives every channel, and may also read it from another member.
fn can_keep(record: &MemberRecord) -> bool {
    let rights = record.rights();
    let reads_all = || "#".parse::<ChannelPattern>().is_ok_and(|all| rights.holds(&Right::Read(all)));
    is_full(record) && (rights.holds(&Right::Archive) || reads_all())
}
