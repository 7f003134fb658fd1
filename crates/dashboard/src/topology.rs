//! The members and links of a mesh at one moment. Serialized, these types are the JSON of
//! `peerchannel topology` (docs/operate/dashboard.md).

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;

use peerchannel::security::Rights;
use peerchannel::{MemberName, MeshName, NodeId, PathKind};
use serde::{Serialize, Serializer};

use crate::archive::Archive;

/// The members and links of a mesh, as one member has collected them.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Topology {
    /// The name of the mesh.
    #[serde(serialize_with = "text")]
    pub mesh: MeshName,
    /// The member that collected this snapshot.
    #[serde(serialize_with = "text")]
    pub observer: NodeId,
    /// Number of members in the mesh; an estimate for a very large mesh.
    pub size: usize,
    /// Whether `members` lists every member of the mesh. The list holds at most 512 members.
    pub complete: bool,
    /// Number of connected components among the members that report their links; normally 1.
    pub partitions: usize,
    /// The members, sorted by node id.
    pub members: Vec<Member>,
    /// The links, sorted by the node ids of their ends. If both ends have sent a report, a link is included
    /// only if both reports list it.
    pub links: Vec<Link>,
    /// The mesh's archives. The list includes archives that are no longer running, if the member that
    /// collected the snapshot knows of them.
    pub archives: Vec<Archive>,
}

/// One member of a topology.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Member {
    /// The member's node id.
    #[serde(serialize_with = "text")]
    pub node: NodeId,
    /// The member's name, which may be empty and need not be unique.
    #[serde(serialize_with = "text")]
    pub name: MemberName,
    /// The member's state, as seen by the member that collected the topology.
    pub status: MemberState,
    /// Whether the member stores messages on disk.
    pub archive: bool,
    /// What the member may do.
    #[serde(serialize_with = "text")]
    pub rights: Rights,
    /// The addresses that the member advertises.
    pub addresses: Vec<SocketAddr>,
    /// The index of the network partition that the member is in, or `None` if the member has no diagnostics
    /// report. The member that collected the topology is in partition 0.
    pub partition: Option<usize>,
    /// The state of the member's diagnostics report: current, pending, or the reason why there is none.
    pub data: ReportState,
    /// Why the member is slow, if it has been slow within the last 5 s.
    pub slow: Option<&'static str>,
    /// The member's latest report, if `data` is [`ReportState::Ok`].
    pub diagnostics: Option<Counters>,
}

/// A member's state, as seen by the member that collected the topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MemberState {
    /// The member is active.
    Alive,
    /// The member has deliberately closed its links for a while.
    Suspended,
    /// The member crashed or is partitioned away.
    Failed,
    /// The member left the mesh.
    Left,
}

/// The state of a member's diagnostics report: current, pending, or the reason why there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ReportState {
    /// The member has a current report.
    Ok,
    /// The first request has not been answered yet, or the member is busy with too many other diagnostics
    /// clients.
    Pending,
    /// The member runs a release without diagnostics.
    Unsupported,
    /// The member has disabled diagnostics.
    Disabled,
    /// The member has not answered for several seconds.
    Unreachable,
}

/// The counters that a member reports, as defined by [`peerchannel::Diagnostics`].
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Counters {
    /// The member's software version.
    pub version: String,
    /// Number of messages published.
    pub published: u64,
    /// Number of messages delivered.
    pub delivered: u64,
    /// Number of messages reported as lost.
    pub gaps: u64,
    /// Number of messages dropped because the application read too slowly.
    pub dropped: u64,
    /// Bytes waiting to be read by the application.
    pub backlog_bytes: u64,
    /// Bytes in the send queues of all links.
    pub queue_bytes: u64,
    /// Bytes of messages retained for other members.
    pub retained_bytes: u64,
    /// The member's traffic rates, computed from its last two diagnostics reports.
    pub rates: Option<Rates>,
}

/// A member's traffic.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Rates {
    /// Messages published per second.
    pub published: f64,
    /// Messages delivered per second.
    pub delivered: f64,
    /// Bytes received per second.
    pub bytes_in: f64,
    /// Bytes sent per second.
    pub bytes_out: f64,
}

/// A link between two members.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Link {
    /// The end of the link that has the lower node id.
    #[serde(serialize_with = "text")]
    pub a: NodeId,
    /// The end of the link that has the higher node id.
    #[serde(serialize_with = "text")]
    pub b: NodeId,
    /// The round-trip time in ms: the lower of the two ends' measurements.
    pub rtt_ms: f64,
    /// Whether the link is direct, hole-punched or relayed.
    #[serde(serialize_with = "path_name")]
    pub path: PathKind,
    /// Bytes per second from `a` to `b`. The rate is computed from two reports, so it is `None` until one of
    /// the link's ends has reported the link twice.
    pub a_to_b: Option<f64>,
    /// Bytes per second from `b` to `a`.
    pub b_to_a: Option<f64>,
    /// Bytes in the send queues of both ends.
    pub queue_bytes: u64,
    /// Whether a send queue at either end is above its high-water mark.
    pub congested: bool,
}

impl Member {
    /// Returns the member's name, or its short node id if it has no name. The name is chosen by the member
    /// and is untrusted.
    #[must_use]
    pub fn label(&self) -> String {
        label(&self.name, self.node)
    }
}

pub(crate) fn label(name: &MemberName, node: NodeId) -> String {
    if name.as_str().is_empty() { node.short() } else { name.as_str().to_owned() }
}

impl Topology {
    /// Assigns each member the index of its network partition. `links` has every link that any member
    /// reports.
    ///
    /// Some members send no reports, so the links between them are unknown. This function assumes that those
    /// members are all connected to each other. A partition is thus shown only when it is certain.
    pub(crate) fn find_partitions(&mut self, links: impl IntoIterator<Item = (NodeId, NodeId)>) {
        let reports = |member: &Member| member.data == ReportState::Ok && member.status == MemberState::Alive;
        // `None` stands for all members that do not report.
        let mut adjacent: BTreeMap<Option<NodeId>, Vec<Option<NodeId>>> = self
            .members
            .iter()
            .filter(|member| reports(member))
            .map(|member| (Some(member.node), Vec::new()))
            .collect();
        let vertex = |node| Some(node).filter(|node| adjacent.contains_key(&Some(*node)));
        let edges: Vec<_> = links.into_iter().map(|(a, b)| (vertex(a), vertex(b))).collect();
        let starts: Vec<_> =
            vertex(self.observer).into_iter().chain(adjacent.keys().flatten().copied()).collect();
        for (a, b) in edges {
            adjacent.entry(a).or_default().push(b);
            adjacent.entry(b).or_default().push(a);
        }

        let (mut partition_of, mut count) = (BTreeMap::new(), 0);
        for start in starts {
            let is_new = !partition_of.contains_key(&Some(start));
            let mut unvisited = vec![Some(start)];
            while let Some(vertex) = unvisited.pop() {
                if let Some(neighbors) = adjacent.remove(&vertex) {
                    partition_of.insert(vertex, count);
                    unvisited.extend(neighbors);
                }
            }
            count += usize::from(is_new);
        }
        self.partitions = count.max(1);
        for member in &mut self.members {
            member.partition = partition_of.get(&Some(member.node)).copied();
        }
    }
}

pub(crate) fn text<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

fn path_name<S: Serializer>(path: &PathKind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(path.name())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    /// Builds a topology of members 0 to `count - 1`. Member 0 is the observer, and those in `silent` do not
    /// report.
    pub(crate) fn topology(count: u8, silent: &[u8], links: &[(u8, u8)]) -> Topology {
        let member = |number| Member {
            node: node(number),
            name: MemberName::new(&format!("n{number}")).unwrap(),
            status: MemberState::Alive,
            archive: false,
            rights: Rights::ALL,
            addresses: Vec::new(),
            partition: None,
            data: if silent.contains(&number) { ReportState::Unsupported } else { ReportState::Ok },
            slow: None,
            diagnostics: None,
        };
        let link = |&(a, b): &(u8, u8)| Link {
            a: node(a),
            b: node(b),
            rtt_ms: 1.5,
            path: PathKind::Direct,
            a_to_b: None,
            b_to_a: None,
            queue_bytes: 0,
            congested: false,
        };
        let mut topology = Topology {
            mesh: MeshName::new("m").unwrap(),
            observer: node(0),
            size: count.into(),
            complete: true,
            partitions: 0,
            members: (0..count).map(member).collect(),
            links: links.iter().map(link).collect(),
            archives: Vec::new(),
        };
        topology.find_partitions(links.iter().map(|&(a, b)| (node(a), node(b))));
        topology
    }

    fn partitions(topology: &Topology) -> (usize, Vec<Option<usize>>) {
        (topology.partitions, topology.members.iter().map(|member| member.partition).collect())
    }

    #[test]
    fn each_disconnected_group_of_members_is_counted_as_a_partition() {
        assert_eq!(partitions(&topology(3, &[], &[(0, 2), (1, 2)])), (1, vec![Some(0); 3]));
        let split = topology(5, &[], &[(0, 3), (1, 2)]);
        assert_eq!(partitions(&split), (3, [0, 1, 1, 0, 2].map(Some).to_vec()));
    }

    #[test]
    fn two_groups_are_assumed_connected_if_both_have_links_to_non_reporting_members() {
        let bridged = topology(4, &[1, 2], &[(0, 1), (2, 3)]);
        assert_eq!(partitions(&bridged), (1, vec![Some(0), None, None, Some(0)]));
        assert_eq!(topology(3, &[1], &[(0, 1)]).partitions, 2);

        let mut sampled = topology(2, &[], &[]);
        sampled.find_partitions([(node(0), node(8)), (node(1), node(9))]);
        assert_eq!(sampled.partitions, 1);
    }
}
