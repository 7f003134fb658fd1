//! Resolution of a member's name to its node id.

use peerchannel::error::FindMemberError;
use peerchannel::{MemberInfo, Mesh, NodeId};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::arguments::Seconds;
use crate::failure::Failure;

/// A `Member`, a node id, or a member's name.
pub(crate) enum Recipient {
    Node(NodeId),
    Name(String),
}

impl Recipient {
    /// Returns the node id. Waits as [`find`](Self::find) does if the recipient is a name.
    pub(crate) async fn resolve(&self, mesh: &Mesh, limit: Option<Seconds>) -> Result<NodeId, Failure> {
        match self {
            Self::Node(node) => Ok(*node),
            Self::Name(_) => Ok(self.find(mesh, limit).await?.node),
        }
    }

    /// Waits for the member up to `limit`, or the library's default. Cancel safe.
    pub(crate) async fn find(&self, mesh: &Mesh, limit: Option<Seconds>) -> Result<MemberInfo, Failure> {
        let mut lookup = match self {
            Self::Node(node) => mesh.find_member(node.to_string()),
            Self::Name(name) => mesh.find_member(name),
        };
        if let Some(Seconds(limit)) = limit {
            lookup = lookup.within(limit);
        }
        lookup.await.map_err(|error| match error {
            FindMemberError::Left(_) => Failure::Left,
            error => Failure::coded("MemberError", error.code(), error),
        })
    }
}

impl FromPyObject<'_, '_> for Recipient {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let text: String = object.getattr_opt("node_id")?.unwrap_or_else(|| object.to_owned()).extract()?;
        if text.is_empty() {
            return Err(PyValueError::new_err("an empty string is not a node id or a member's name"));
        }
        Ok(text.parse().map_or(Self::Name(text), Self::Node))
    }
}
