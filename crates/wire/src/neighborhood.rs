//! Wire types that nodes use to choose their neighbors. They describe how many links a node can spare, random
//! samples of nodes (shuffles), and network coordinates that predict round-trip times.
//!
//! They belong to [`Features::NEIGHBORHOOD`](crate::Features::NEIGHBORHOOD) (docs/protocol.md section 3).

use std::time::Duration;

use crate::address::NodeAddress;
use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::limits::{COORDINATE_MAX_US, SHUFFLE_HOPS_MAX, SHUFFLED_NODES_MAX};

/// A network coordinate, which predicts round-trip times to nodes that were never dialed.
///
/// A coordinate is a point in a two-dimensional plane, plus a *height* that models the latency of the node's
/// access link. The round-trip time between two nodes is estimated as the distance between their points plus
/// both heights (Vivaldi, SIGCOMM 2004).
///
/// Invariant: no component exceeds 10 s, and the estimated error is at most 1000 per mille.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Coordinate {
    x: i32,
    y: i32,
    height: u32,
    error: u32,
}

/// Maximum estimated error of a network coordinate, per mille. It denotes a completely unknown coordinate.
const ERROR_MAX: u32 = 1000;

impl Coordinate {
    /// Creates a coordinate from components in microseconds and an error in per mille. Values are clamped to
    /// their range.
    #[must_use]
    pub fn new(x: i32, y: i32, height: u32, error: u32) -> Self {
        let most = COORDINATE_MAX_US.cast_signed();
        Self {
            x: x.clamp(-most, most),
            y: y.clamp(-most, most),
            height: height.min(COORDINATE_MAX_US),
            error: error.min(ERROR_MAX),
        }
    }

    /// Returns the x component of this network coordinate, in microseconds of round-trip time.
    #[must_use]
    pub const fn x(&self) -> i32 {
        self.x
    }

    /// Returns the y component of this network coordinate, in microseconds of round-trip time.
    #[must_use]
    pub const fn y(&self) -> i32 {
        self.y
    }

    /// Returns the height of this network coordinate, in microseconds. The height is the round-trip time that
    /// the node's access link adds to every path.
    #[must_use]
    pub const fn height(&self) -> u32 {
        self.height
    }

    /// Returns the estimated error per mille: 0 is exact, and 1000 is unusable.
    #[must_use]
    pub const fn error(&self) -> u32 {
        self.error
    }

    /// Returns the estimated round-trip time between two coordinates.
    #[must_use]
    pub fn distance(&self, other: &Self) -> Duration {
        let square = |a: i32, b: i32| {
            let difference = u64::from(a.abs_diff(b));
            difference * difference
        };
        let plane = (square(self.x, other.x) + square(self.y, other.y)).isqrt();
        Duration::from_micros(plane + u64::from(self.height) + u64::from(other.height))
    }

    pub(crate) fn to_proto(self) -> proto::Coordinate {
        proto::Coordinate { x: self.x, y: self.y, height: self.height, error: self.error }
    }

    pub(crate) fn from_proto(message: proto::Coordinate) -> Result<Self, DecodeError> {
        let valid = Self::new(message.x, message.y, message.height, message.error);
        if valid.to_proto() == message {
            Ok(valid)
        } else {
            Err(DecodeError::Invalid { field: "coordinate", why: "out of range" })
        }
    }

    pub(crate) fn from_field(message: Option<proto::Coordinate>) -> Result<Option<Self>, DecodeError> {
        message.map(Self::from_proto).transpose()
    }
}

/// The number of links that a node could give up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Balance {
    /// Number of neighbors that the node has above its low limit, `neighbors_low`.
    pub spare: u32,
    /// Number of neighbors that the node has above its target count.
    pub surplus: u32,
}

/// Answers a ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pong {
    /// The nonce of the ping.
    pub nonce: u64,
    /// The sender's network coordinate, if it reports one.
    pub coordinate: Option<Coordinate>,
    /// How many links the sender could give up.
    pub balance: Option<Balance>,
}

impl Pong {
    /// Creates a pong that carries only the nonce.
    #[must_use]
    pub const fn plain(nonce: u64) -> Self {
        Self { nonce, coordinate: None, balance: None }
    }

    pub(crate) fn to_proto(self) -> proto::Pong {
        let balance = |b: Balance| proto::Balance { spare: b.spare, surplus: b.surplus };
        proto::Pong {
            nonce: self.nonce,
            coordinate: self.coordinate.map(Coordinate::to_proto),
            balance: self.balance.map(balance),
        }
    }

    pub(crate) fn from_proto(message: proto::Pong) -> Result<Self, DecodeError> {
        let balance = |b: proto::Balance| Balance { spare: b.spare, surplus: b.surplus };
        Ok(Self {
            nonce: message.nonce,
            coordinate: Coordinate::from_field(message.coordinate)?,
            balance: message.balance.map(balance),
        })
    }
}

/// The opener's reason for requesting a neighbor link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum LinkKind {
    /// The opener needs more neighbors, and prefers those with a low RTT.
    #[default]
    Near,
    /// The opener picked the peer uniformly from all known members. Such links keep the mesh connected.
    Far,
    /// The opener has enough neighbors, and is looking for one with a lower RTT than its slowest.
    Trial,
}

impl LinkKind {
    pub(crate) const fn to_proto(self) -> proto::LinkKind {
        match self {
            Self::Near => proto::LinkKind::Near,
            Self::Far => proto::LinkKind::Far,
            Self::Trial => proto::LinkKind::Trial,
        }
    }

    /// Decodes the kind, treating unknown values from later releases as `Near`.
    pub(crate) fn from_proto(kind: i32) -> Self {
        match proto::LinkKind::try_from(kind) {
            Ok(proto::LinkKind::Far) => Self::Far,
            Ok(proto::LinkKind::Trial) => Self::Trial,
            Ok(proto::LinkKind::Near) | Err(_) => Self::Near,
        }
    }
}

/// A node that is advertised in a shuffle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShuffledNode {
    /// The node's id, with addresses at which it was dialed or that it advertises.
    pub address: NodeAddress,
    /// The node's network coordinate, if the sender knows it.
    pub coordinate: Option<Coordinate>,
    /// Seconds since the node was last known to be alive.
    pub age_s: u32,
}

/// A frame that advertises a random sample of nodes as candidates to dial. It is forwarded along a random
/// walk through the mesh.
///
/// Invariant: at most 8 hops, at most 16 nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shuffle {
    hops_left: u32,
    nodes: Vec<ShuffledNode>,
}

impl Shuffle {
    /// Creates a shuffle that may traverse `hops_left` further links (at most 8). Nodes beyond the 16th are
    /// dropped.
    #[must_use]
    pub fn new(hops_left: u32, mut nodes: Vec<ShuffledNode>) -> Self {
        nodes.truncate(SHUFFLED_NODES_MAX);
        Self { hops_left: hops_left.min(SHUFFLE_HOPS_MAX), nodes }
    }

    /// Returns the number of further links that the shuffle may traverse.
    #[must_use]
    pub const fn hops_left(&self) -> u32 {
        self.hops_left
    }

    /// Returns the advertised nodes.
    #[must_use]
    pub fn nodes(&self) -> &[ShuffledNode] {
        &self.nodes
    }

    /// Returns a copy of this shuffle with one hop fewer, for forwarding to a neighbor. Returns `None` if no
    /// hops are left.
    #[must_use]
    pub fn further(&self) -> Option<Self> {
        let hops_left = self.hops_left.checked_sub(1)?;
        Some(Self { hops_left, nodes: self.nodes.clone() })
    }

    pub(crate) fn to_proto(&self) -> proto::Shuffle {
        let node = |node: &ShuffledNode| proto::ShuffledNode {
            node: Some(node.address.to_proto()),
            coordinate: node.coordinate.map(Coordinate::to_proto),
            age_s: node.age_s,
        };
        proto::Shuffle { hops_left: self.hops_left, nodes: self.nodes.iter().map(node).collect() }
    }

    pub(crate) fn from_proto(message: &proto::Shuffle) -> Result<Self, DecodeError> {
        limit("shuffled nodes", message.nodes.len(), SHUFFLED_NODES_MAX)?;
        if message.hops_left > SHUFFLE_HOPS_MAX {
            return Err(DecodeError::Invalid { field: "hops left", why: "more than 8" });
        }
        let node = |node: &proto::ShuffledNode| {
            let address = node.node.as_ref().ok_or(DecodeError::Missing("shuffled node"))?;
            Ok(ShuffledNode {
                address: NodeAddress::from_proto(address)?,
                coordinate: Coordinate::from_field(node.coordinate)?,
                age_s: node.age_s,
            })
        };
        let nodes: Result<Vec<_>, DecodeError> = message.nodes.iter().map(node).collect();
        Ok(Self { hops_left: message.hops_left, nodes: nodes? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_between_coordinates_is_their_planar_distance_plus_both_heights() {
        let a = Coordinate::new(0, 3_000, 500, 100);
        let b = Coordinate::new(4_000, 0, 250, 100);
        assert_eq!(a.distance(&b), Duration::from_micros(5_750));
        assert_eq!(b.distance(&a), a.distance(&b));
        let far = |sign: i32| Coordinate::new(i32::MAX * sign, i32::MAX * sign, u32::MAX, u32::MAX);
        assert!(far(1).distance(&far(-1)) < Duration::from_secs(50), "bounded");
    }

    #[test]
    fn a_coordinate_out_of_range_is_refused() {
        let check = |message: proto::Coordinate| {
            assert!(Coordinate::from_proto(message).is_err(), "{message:?}");
        };
        let fine = proto::Coordinate { x: -10_000_000, y: 10_000_000, height: 10_000_000, error: 1000 };
        assert!(Coordinate::from_proto(fine).is_ok());
        check(proto::Coordinate { x: 10_000_001, ..fine });
        check(proto::Coordinate { y: i32::MIN, ..fine });
        check(proto::Coordinate { height: u32::MAX, ..fine });
        check(proto::Coordinate { error: 1001, ..fine });
    }

    #[test]
    fn shuffle_over_node_or_hop_limit_is_rejected() {
        let address = NodeAddress::new(crate::NodeId::from_bytes([1; 32]), ["192.0.2.1:1".parse().unwrap()]);
        let node = ShuffledNode { address: address.unwrap(), coordinate: None, age_s: 0 };
        let shuffle = Shuffle::new(99, vec![node; 99]);
        let message = shuffle.to_proto();
        assert_eq!((message.hops_left, message.nodes.len()), (SHUFFLE_HOPS_MAX, SHUFFLED_NODES_MAX));
        assert_eq!(Shuffle::from_proto(&message), Ok(shuffle));
        let mut long = message.clone();
        long.nodes.push(message.nodes[0].clone());
        assert!(Shuffle::from_proto(&long).is_err());
        assert!(Shuffle::from_proto(&proto::Shuffle { hops_left: 9, ..message }).is_err());
    }

    #[test]
    fn shuffle_stops_when_hops_run_out() {
        let mut shuffle = Some(Shuffle::new(2, vec![]));
        let mut hops = 0;
        while let Some(next) = shuffle {
            hops += 1;
            shuffle = next.further();
        }
        assert_eq!(hops, 3, "sent once, passed on twice");
    }

    #[test]
    fn unknown_link_kind_decodes_as_near() {
        for kind in [LinkKind::Near, LinkKind::Far, LinkKind::Trial] {
            assert_eq!(LinkKind::from_proto(kind.to_proto().into()), kind);
        }
        assert_eq!(LinkKind::from_proto(77), LinkKind::Near);
    }
}
