//! [`FindMember`], the lookup of a member by what a person calls it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use peerchannel_runtime::time::timeout;
use peerchannel_wire::{MemberStatus, NodeId};

use super::mesh::Mesh;
use crate::types::{FindMemberError, Left, MemberInfo};

/// It lets a node that has just joined receive the member list, and still reports a misspelled name soon (a guess).
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

impl Mesh {
    /// Finds the other live member that has a name, a node id or a [short id](NodeId::short). Await the result,
    /// which waits up to 5 s for such a member to appear.
    ///
    /// A [suspended](Self::suspend) member is found only if no active one matches. A mesh of more than `members_max`
    /// members is searched only in its sample.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let member = ann.find_member("bob").await?;
    /// assert_eq!(member.node, bob.node_id());
    /// # Ok(()) }
    /// ```
    pub fn find_member(&self, name: impl Into<String>) -> FindMember {
        FindMember { mesh: self.clone(), name: name.into(), within: DEFAULT_TIMEOUT, skips_suspended: false }
    }
}

/// A lookup that runs when it is awaited. Created by [`Mesh::find_member`]. Cancel safe.
///
/// # Errors
/// [`FindMemberError`].
#[derive(Debug, Clone)]
#[must_use = "the lookup runs when it is awaited"]
pub struct FindMember {
    mesh: Mesh,
    name: String,
    within: Duration,
    skips_suspended: bool,
}

impl FindMember {
    /// Sets how long to wait for the member to appear. Default: 5 s.
    pub const fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }

    /// Waits for a suspended member to resume, since it cannot take a request until then. Default: it is found.
    pub const fn skip_suspended(mut self) -> Self {
        self.skips_suspended = true;
        self
    }

    async fn find(self) -> Result<MemberInfo, FindMemberError> {
        let found = match timeout(self.within, self.appeared()).await {
            Ok(found) => found?,
            Err(_) => self.select(self.mesh.members().await?),
        };
        let Self { name, within, .. } = self;
        match <[MemberInfo; 1]>::try_from(found) {
            Ok([member]) => Ok(member),
            Err(none) if none.is_empty() => Err(FindMemberError::Unknown { name, within }),
            Err(several) => {
                let nodes = several.iter().map(|member| member.node).collect();
                Err(FindMemberError::Ambiguous { name, nodes })
            }
        }
    }

    async fn appeared(&self) -> Result<Vec<MemberInfo>, Left> {
        let mut changes = self.mesh.driver().host().watches().members();
        loop {
            // Only the complete list shows whether the name is ambiguous.
            let found = self.select(self.mesh.wait_members().await?);
            if !found.is_empty() {
                return Ok(found);
            }
            changes.changed().await.map_err(|_| Left)?;
        }
    }

    fn select(&self, mut members: Vec<MemberInfo>) -> Vec<MemberInfo> {
        let node = self.name.parse::<NodeId>();
        let is_named = |member: &MemberInfo| match node {
            Ok(node) => member.node == node,
            Err(_) => member.name.matches(&self.name) || member.node.short() == self.name,
        };
        members.retain(|member| !member.own && member.status == MemberStatus::Alive && is_named(member));
        if self.skips_suspended || members.iter().any(|member| !member.suspended) {
            members.retain(|member| !member.suspended);
        }
        members
    }
}

impl IntoFuture for FindMember {
    type Output = Result<MemberInfo, FindMemberError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.find())
    }
}
