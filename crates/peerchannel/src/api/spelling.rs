//! Chooses between a mesh name as it was written and its [normalized](crate::MeshName::normalized) form.
//!
//! Release 0.1.0 derives the mesh id from the name as written. Signatures cover that id, so no node can link
//! the two meshes. A node whose name is not normalized therefore first looks for members under the written
//! name, and joins them if there are any (docs/protocol.md section 2.10).

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::Role;
use peerchannel_wire::MemberStatus;
use tokio::time::{sleep, timeout};

use super::mesh::Mesh;
use crate::driver::{self, CheckedChoice, Plan};
use crate::net::LocalNode;
use crate::types::JoinError;

/// The metadata of a node that only looks, so that two of them do not take each other for the mesh.
const LOOKING: Bytes = Bytes::from_static(b"$peerchannel/name-lookup");

/// How long to look: three queries of the LAN resolver, or a DNS answer and a dial (a guess).
const LOOKUP: Duration = Duration::from_secs(4);

/// The same with the DHT, whose lookup may take 10 s.
const DHT_LOOKUP: Duration = Duration::from_secs(14);

const POLL: Duration = Duration::from_millis(100);

/// Sets the name under which to carry out a plan. Takes no time if it is normalized or a ticket names it.
pub(super) async fn choose(node: &LocalNode, plan: &mut Plan) -> Result<(), JoinError> {
    let (written, normalized) = (plan.mesh.clone(), plan.mesh.normalized());
    if let Some(of_ticket) = plan.resolvers.iter().find_map(CheckedChoice::mesh_name) {
        plan.mesh = of_ticket.clone();
        return Ok(());
    }
    if normalized == written {
        return Ok(());
    }
    let lookup = Plan {
        mesh: written.clone(),
        name: plan.name.clone(),
        password: plan.password.clone(),
        weak_password: plan.weak_password,
        certificate: plan.certificate.clone(),
        rule: plan.rule.clone(),
        resolvers: plan.resolvers.clone(),
        filter: None,
        config: plan.config.clone(),
        role: Role::Transient,
        store: None,
        metadata: LOOKING,
        private: false,
    };
    let mesh = Mesh::new(driver::start(node.clone(), lookup).await?);
    let limit = if plan.resolvers.iter().any(CheckedChoice::is_public) { DHT_LOOKUP } else { LOOKUP };
    let is_in_use = timeout(limit, has_member(&mesh)).await.unwrap_or(false);
    mesh.leave().await;
    if is_in_use {
        tracing::warn!(
            "joining members that use the mesh name {written:?} as written; they do not meet those that use {normalized:?}"
        );
        return Ok(());
    }
    tracing::warn!(
        "joining {normalized:?}, the normalized form of {written:?}: write that to join at once, or set literal-name \
         if nodes of release 0.1.0 use the name as written"
    );
    plan.mesh = normalized;
    Ok(())
}

/// Waits for a member that does not only look.
async fn has_member(mesh: &Mesh) -> bool {
    while let Ok(members) = mesh.members().await {
        if members.iter().any(|member| member.status == MemberStatus::Alive && member.metadata != LOOKING) {
            return true;
        }
        sleep(POLL).await;
    }
    false
}
