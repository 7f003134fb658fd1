//! Broadcast trees, along which messages are pushed so that each member receives them once.
//!
//! These types belong to [`Features::TREES`](crate::Features::TREES). The mesh crate builds and repairs the
//! trees (docs/protocol.md section 4.4).

use bytes::Bytes;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::NodeId;
use crate::limits::{POSITIONS_MAX, SHARED_TREES};

/// One tree of a mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tree {
    /// A tree shared by origins that publish rarely, numbered 0 to 7.
    Shared(u8),
    /// The tree of one origin, rooted at that origin.
    Own(NodeId),
}

impl Tree {
    fn to_proto(self) -> proto::Tree {
        match self {
            Self::Shared(number) => proto::Tree { origin: Bytes::new(), number: number.into() },
            Self::Own(origin) => proto::Tree { origin: Bytes::copy_from_slice(origin.as_bytes()), number: 0 },
        }
    }

    fn from_proto(message: &proto::Tree) -> Result<Self, DecodeError> {
        if !message.origin.is_empty() {
            return Ok(Self::Own(NodeId::decode("tree", &message.origin)?));
        }
        let number = u8::try_from(message.number).ok().filter(|number| *number < SHARED_TREES);
        number.map(Self::Shared).ok_or(DecodeError::Invalid { field: "tree", why: "above 7" })
    }
}

pub(crate) fn trees_to_proto(trees: &[Tree]) -> Vec<proto::Tree> {
    trees.iter().map(|tree| tree.to_proto()).collect()
}

pub(crate) fn trees_from_proto(messages: &[proto::Tree]) -> Result<Vec<Tree>, DecodeError> {
    limit("trees", messages.len(), POSITIONS_MAX)?;
    messages.iter().map(Tree::from_proto).collect()
}

/// The links over which a batch is forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Route {
    /// Over every link, as in the base protocol.
    #[default]
    AllLinks,
    /// Along the origin's own tree.
    OwnTree,
    /// Along the shared tree with this number: 0 to 7.
    SharedTree(u8),
    /// Not forwarded, because the receiver pulled the batch as history. Requires
    /// [`Features::HISTORY`](crate::Features::HISTORY).
    History,
}

/// The wire value of [`Route::History`].
const HISTORY: u32 = 10;

impl Route {
    /// Returns the tree that this route denotes for messages from `origin`, if any.
    #[must_use]
    pub const fn tree(self, origin: NodeId) -> Option<Tree> {
        match self {
            Self::AllLinks | Self::History => None,
            Self::OwnTree => Some(Tree::Own(origin)),
            Self::SharedTree(number) => Some(Tree::Shared(number)),
        }
    }

    pub(crate) fn to_proto(self) -> u32 {
        match self {
            Self::AllLinks => 0,
            Self::OwnTree => 1,
            Self::SharedTree(number) => 2 + u32::from(number),
            Self::History => HISTORY,
        }
    }

    /// Decodes a route. An unknown one from a later release becomes `AllLinks`, which reaches every member.
    pub(crate) fn from_proto(route: u32) -> Self {
        match route {
            1 => Self::OwnTree,
            HISTORY => Self::History,
            shared => shared
                .checked_sub(2)
                .and_then(|number| u8::try_from(number).ok())
                .filter(|number| *number < SHARED_TREES)
                .map_or(Self::AllLinks, Self::SharedTree),
        }
    }
}

/// A frame that builds a broadcast tree. The tree's root sends the probe, and nodes forward it over every
/// link without delay. The neighbor from which a node first receives the probe is therefore on that node's
/// shortest path to the root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TreeProbe {
    /// The tree.
    pub tree: Tree,
    /// The root of the tree. For an origin's own tree, this is the origin.
    pub root: NodeId,
    /// Increases with each probe that the root sends.
    pub round: u64,
    /// The latency from the tree's root to the sender of this probe, in microseconds.
    pub distance_us: u32,
    /// Identifies the branch of the tree that contains the sender. A branch is the subtree under one child of
    /// the root, so branches share no nodes. The value consists of the first bytes of that child's node id.
    /// It is 0 if the sender is the root.
    pub limb: u32,
}

impl TreeProbe {
    pub(crate) fn to_proto(self) -> proto::TreeProbe {
        let root = match self.tree {
            Tree::Shared(_) => Bytes::copy_from_slice(self.root.as_bytes()),
            Tree::Own(_) => Bytes::new(),
        };
        let (round, distance_us) = (self.round, self.distance_us);
        proto::TreeProbe { tree: Some(self.tree.to_proto()), root, round, distance_us, limb: self.limb }
    }

    pub(crate) fn from_proto(message: &proto::TreeProbe) -> Result<Self, DecodeError> {
        let tree = Tree::from_proto(message.tree.as_ref().ok_or(DecodeError::Missing("tree"))?)?;
        let root = match tree {
            Tree::Shared(_) => NodeId::decode("root", &message.root)?,
            Tree::Own(origin) => origin,
        };
        let (round, distance_us, limb) = (message.round, message.distance_us, message.limb);
        Ok(Self { tree, root, round, distance_us, limb })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_route_is_decoded_as_a_flood_over_all_links() {
        for route in
            [Route::AllLinks, Route::OwnTree, Route::SharedTree(0), Route::SharedTree(7), Route::History]
        {
            assert_eq!(Route::from_proto(route.to_proto()), route);
        }
        for later in [11, 300, u32::MAX] {
            assert_eq!(Route::from_proto(later), Route::AllLinks);
        }
    }

    #[test]
    fn shared_tree_number_above_seven_is_rejected() {
        let tree = |number| proto::Tree { origin: Bytes::new(), number };
        assert_eq!(Tree::from_proto(&tree(7)), Ok(Tree::Shared(7)));
        assert!(Tree::from_proto(&tree(8)).is_err());
    }
}
