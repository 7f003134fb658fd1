//! Member digests, by which two nodes compare their member tables. A digest has a fingerprint for each of
//! several ranges of node ids.
//!
//! If the two nodes' fingerprints of a range are equal, the range is skipped. Otherwise it is split, or its
//! members are listed. [Stream digests](crate::DigestRange) work the same way. In a member digest, however,
//! the fingerprint is a *sum* of one hash per member. When one member changes, a node can therefore update
//! the fingerprint without rehashing thousands of others.

use bytes::Bytes;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::{Epoch, MeshId, NodeId, array};
use crate::limits::POSITIONS_MAX;
use crate::member::{Member, MemberStatus, status_from_proto, status_to_proto};

/// A member's version and status, without its record. Member digests compare these *marks*.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberMark {
    /// The node.
    pub node: NodeId,
    /// The node's epoch.
    pub epoch: Epoch,
    /// The incarnation of the node's latest record.
    pub incarnation: u32,
    /// The node's status according to the sender.
    pub status: MemberStatus,
}

impl MemberMark {
    /// Returns the version and status of `member`.
    #[must_use]
    pub fn of(member: &Member) -> Self {
        let facts = member.record.facts();
        Self { node: facts.node, epoch: facts.epoch, incarnation: facts.incarnation, status: member.status }
    }

    /// Returns the hash that decides whether member tables track `node` in a large mesh, where they hold only
    /// a sample of the members. All members compute the same hash, and so choose the same sample. The hash is
    /// uniform over node ids and differs between meshes.
    #[must_use]
    pub fn place(mesh: &MeshId, node: &NodeId) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"peerchannel/1 sample");
        hasher.update(mesh.as_bytes());
        hasher.update(node.as_bytes());
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        u64::from_be_bytes(bytes)
    }

    pub(crate) fn to_proto(self) -> proto::MemberMark {
        proto::MemberMark {
            node: Bytes::copy_from_slice(self.node.as_bytes()),
            epoch: self.epoch.get(),
            incarnation: self.incarnation,
            status: status_to_proto(self.status).into(),
        }
    }

    pub(crate) fn from_proto(message: &proto::MemberMark) -> Result<Self, DecodeError> {
        Ok(Self {
            node: NodeId::decode("node", &message.node)?,
            epoch: Epoch::decode(message.epoch)?,
            incarnation: message.incarnation,
            status: status_from_proto(message.status)?,
        })
    }
}

/// An order-independent fingerprint of a set of marks (member versions and statuses). It is the sum of the
/// marks' hashes, so adding or removing a mark takes one addition or subtraction.
///
/// 128 bits suffice to distinguish the member tables of honest nodes. A malicious member could search for
/// node ids whose hashes cancel out, and so hide a difference between two tables. The next liveness probe of
/// an affected member would reveal that difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberSum {
    // One number as high and low halves. Tables hold a sum per member, and a `u128` would add padding for its
    // 16-byte alignment.
    halves: [u64; 2],
    count: u32,
}

impl MemberSum {
    /// Returns the sum of a single mark.
    #[must_use]
    pub fn of(mark: &MemberMark) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(mark.node.as_bytes());
        hasher.update(&mark.epoch.get().to_be_bytes());
        hasher.update(&mark.incarnation.to_be_bytes());
        hasher.update(&[match mark.status {
            MemberStatus::Alive => 0,
            MemberStatus::Left => 1,
            MemberStatus::Failed => 2,
        }]);
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Self::from_number(u128::from_be_bytes(bytes), 1)
    }

    const fn from_number(number: u128, count: u32) -> Self {
        Self { halves: [(number >> 64) as u64, number as u64], count }
    }

    const fn number(self) -> u128 {
        (self.halves[0] as u128) << 64 | self.halves[1] as u128
    }

    /// Adds the marks of `other`.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self::from_number(self.number().wrapping_add(other.number()), self.count.wrapping_add(other.count))
    }

    /// Subtracts the marks of `other`.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self::from_number(self.number().wrapping_sub(other.number()), self.count.wrapping_sub(other.count))
    }

    /// Returns the number of marks in the sum.
    #[must_use]
    pub const fn count(self) -> u32 {
        self.count
    }
}

/// The sender's marks (member versions and statuses) in one range of node ids, either summarized or listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberContent {
    /// The sum of the sender's marks.
    Sum(MemberSum),
    /// The sender's marks; at most 256.
    Marks {
        /// The marks.
        marks: Vec<MemberMark>,
        /// Whether the sender requests the receiver's marks for this range.
        reply: bool,
    },
}

/// One entry of a member table's digest: a range of node ids, and the sender's view of the members in that
/// range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRange {
    /// First node id of the range, inclusive. `None`: no lower bound.
    pub from: Option<NodeId>,
    /// End of the range, exclusive. `None`: no upper bound.
    pub until: Option<NodeId>,
    /// The sender's marks in the range, or their sum.
    pub content: MemberContent,
}

/// A summary of the sender's member table, or of a part of it. The receiver compares the summary with its own
/// table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberDigest {
    /// The sender's sampling level. The sender tracks only the members whose hash is in the lowest
    /// (7/8)^level of the hash space. At level 0, it tracks all members.
    pub level: u32,
    /// Number of members in the sender's member table, including the sender. It is 0 until the sender has
    /// received its first complete member table.
    pub members: u32,
    /// The ranges, at most 256.
    pub ranges: Vec<MemberRange>,
}

impl MemberDigest {
    pub(crate) fn to_proto(&self) -> proto::MemberDigest {
        proto::MemberDigest {
            level: self.level,
            members: self.members,
            ranges: self.ranges.iter().map(MemberRange::to_proto).collect(),
        }
    }

    pub(crate) fn from_proto(message: &proto::MemberDigest) -> Result<Self, DecodeError> {
        limit("member digest", message.ranges.len(), POSITIONS_MAX)?;
        let ranges: Result<Vec<_>, _> = message.ranges.iter().map(MemberRange::from_proto).collect();
        Ok(Self { level: message.level, members: message.members, ranges: ranges? })
    }
}

impl MemberRange {
    fn to_proto(&self) -> proto::MemberRange {
        let (sum, count, marks, reply) = match &self.content {
            MemberContent::Sum(sum) => {
                (Bytes::copy_from_slice(&sum.number().to_be_bytes()), sum.count, Vec::new(), false)
            }
            MemberContent::Marks { marks, reply } => (Bytes::new(), 0, marks_to_proto(marks), *reply),
        };
        let id =
            |node: Option<NodeId>| node.map_or_else(Bytes::new, |n| Bytes::copy_from_slice(n.as_bytes()));
        proto::MemberRange { from: id(self.from), until: id(self.until), sum, count, marks, reply }
    }

    fn from_proto(message: &proto::MemberRange) -> Result<Self, DecodeError> {
        let id = |bytes: &Bytes| (!bytes.is_empty()).then(|| NodeId::decode("node", bytes)).transpose();
        let (from, until) = (id(&message.from)?, id(&message.until)?);
        if let (Some(from), Some(until)) = (from, until)
            && from >= until
        {
            return Err(DecodeError::Invalid { field: "member range", why: "empty" });
        }
        let content = if message.sum.is_empty() {
            MemberContent::Marks { marks: marks_from_proto(&message.marks)?, reply: message.reply }
        } else {
            let sum = u128::from_be_bytes(array("sum", &message.sum)?);
            MemberContent::Sum(MemberSum::from_number(sum, message.count))
        };
        Ok(Self { from, until, content })
    }
}

pub(crate) fn marks_to_proto(marks: &[MemberMark]) -> Vec<proto::MemberMark> {
    marks.iter().map(|mark| mark.to_proto()).collect()
}

pub(crate) fn marks_from_proto(marks: &[proto::MemberMark]) -> Result<Vec<MemberMark>, DecodeError> {
    limit("marks", marks.len(), POSITIONS_MAX)?;
    marks.iter().map(MemberMark::from_proto).collect()
}

pub(crate) fn nodes_from_proto(nodes: &[Bytes]) -> Result<Vec<NodeId>, DecodeError> {
    limit("nodes", nodes.len(), POSITIONS_MAX)?;
    nodes.iter().map(|node| NodeId::decode("node", node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_sum_changes_when_a_member_is_added_removed_or_updated() {
        let mark = |n: u8, incarnation, status| MemberMark {
            node: NodeId::from_bytes([n; 32]),
            epoch: Epoch::new(7).unwrap(),
            incarnation,
            status,
        };
        let of = |n, i, s| MemberSum::of(&mark(n, i, s));
        let (a, b) = (of(1, 0, MemberStatus::Alive), of(2, 5, MemberStatus::Failed));
        assert_eq!(a.plus(b), b.plus(a));
        assert_eq!(a.plus(b).minus(a), b);
        assert_eq!(a.minus(a), MemberSum::default());
        assert_eq!(a.plus(b).count(), 2);
        for other in
            [of(3, 0, MemberStatus::Alive), of(1, 1, MemberStatus::Alive), of(1, 0, MemberStatus::Left)]
        {
            assert_ne!(a, other);
        }
    }
}
