//! Resolution of a member's name to its node id.

use std::time::Duration;

use peerchannel::{MemberInfo, MemberStatus, Mesh, NodeId};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use tokio::time::timeout;

use crate::arguments::Seconds;
use crate::failure::Failure;

/// How long a call without a timeout waits for a name to appear (a guess). It lets a node that has just
/// joined receive the member list, and still reports a misspelled name.
const NAME_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of node ids that the error for an ambiguous name lists.
const LISTED_MAX: usize = 8;

/// A `Member`, a node id, or a member's name.
pub(crate) enum Recipient {
    Node(NodeId),
    Name(String),
}

impl Recipient {
    /// Returns the node id. Waits as [`find`] does if the recipient is a name.
    pub(crate) async fn resolve(&self, mesh: &Mesh, limit: Option<Seconds>) -> Result<NodeId, Failure> {
        match self {
            Self::Node(node) => Ok(*node),
            Self::Name(_) => Ok(find(mesh, self, limit).await?.node),
        }
    }

    fn matches(&self, member: &MemberInfo) -> bool {
        match self {
            Self::Node(node) => member.node == *node,
            Self::Name(name) => member.name.matches(name) || member.node.short() == *name,
        }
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

/// Returns the only other live member that matches `wanted`. Waits for it up to `limit`, or [`NAME_WAIT`]
/// if there is no limit. Cancel safe.
pub(crate) async fn find(
    mesh: &Mesh,
    wanted: &Recipient,
    limit: Option<Seconds>,
) -> Result<MemberInfo, Failure> {
    let limit = limit.map_or(NAME_WAIT, |limit| limit.0);
    let appeared = async {
        let mut events = mesh.events();
        while matching(mesh.wait_members().await?, wanted).is_empty() {
            events.next().await.ok_or(Failure::Left)?;
        }
        Ok::<_, Failure>(())
    };
    timeout(limit, appeared).await.unwrap_or(Ok(()))?;

    let found = matching(mesh.members().await?, wanted);
    let message = match (<[_; 1]>::try_from(found), wanted) {
        (Ok([member]), _) => return Ok(member),
        (Err(_), Recipient::Node(node)) => format!("no other member has the node id {node}"),
        (Err(none), Recipient::Name(name)) if none.is_empty() => format!(
            "{name:?} is not a node id, and no other member with that name was found within {} s",
            limit.as_secs_f64()
        ),
        (Err(several), Recipient::Name(name)) => {
            let ids: Vec<_> = several.iter().take(LISTED_MAX).map(|member| member.node.to_string()).collect();
            format!(
                "{} members are called {name:?}: use a node id, such as {}",
                several.len(),
                ids.join(" or ")
            )
        }
    };
    Err(Failure::new("MemberError", message))
}

fn matching(mut members: Vec<MemberInfo>, wanted: &Recipient) -> Vec<MemberInfo> {
    members.retain(|member| !member.own && member.status == MemberStatus::Alive && wanted.matches(member));
    members
}
