//! The error of looking up a member by name.

use std::time::Duration;

use peerchannel_wire::NodeId;
use thiserror::Error;

use super::error::Left;

/// Maximum number of node ids that the error for an ambiguous name prints.
const LISTED_MAX: usize = 8;

/// The reason why [`Mesh::find_member`](crate::Mesh::find_member) has no result.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FindMemberError {
    /// No other live member had this name or id in time.
    #[error("{} was found within {} s", missing(name), within.as_secs_f64())]
    #[non_exhaustive]
    Unknown {
        /// The name or id.
        name: String,
        /// The timeout.
        within: Duration,
    },
    /// Several members have this name.
    #[error("{} members are called {name:?}: use a node id, such as {}", nodes.len(), listed(nodes))]
    #[non_exhaustive]
    Ambiguous {
        /// The name.
        name: String,
        /// All members that have it.
        nodes: Vec<NodeId>,
    },
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

impl FindMemberError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Unknown { .. } => "unknown_member",
            Self::Ambiguous { .. } => "ambiguous_name",
            Self::Left(_) => "left",
        }
    }
}

fn missing(name: &str) -> String {
    match name.parse::<NodeId>() {
        Ok(node) => format!("no other member with the node id {node}"),
        Err(_) => format!("{name:?} is not a node id, and no other member with that name"),
    }
}

fn listed(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().take(LISTED_MAX).map(NodeId::to_string).collect();
    ids.join(" or ")
}
