//! The choice between a mesh name as it was written and its [normalized](crate::MeshName::normalized) form.
//!
//! Release 0.1.0 derives the mesh id from the name as written, so the two forms name different meshes.
//! Signatures cover the mesh id, so no node can bridge those meshes. A node therefore keeps the written name
//! if it finds evidence of a mesh that uses it (docs/protocol.md section 2.10).

use std::time::Duration;

use peerchannel_mesh::Role;
use peerchannel_resolver::ResolverUri;
use peerchannel_runtime::time::timeout;
use peerchannel_security::{AdmissionRule, mesh_id};
use peerchannel_store::StoreError;
use peerchannel_wire::MeshId;
use tokio::sync::watch;

use super::mesh::Mesh;
use crate::credentials::CertificateSource;
use crate::driver::{self, CheckedChoice, Plan};
use crate::net::LocalNode;
use crate::platform::blocking;
use crate::types::{JoinError, StoreOptions};

/// Timeout for looking for members that use the mesh name as written. It allows for three queries of the LAN
/// resolver, or for a DNS answer and a dial (a guess).
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// Timeout for looking for members that use the mesh name as written, if the DHT is among the resolvers. A
/// DHT lookup alone may take 10 s.
const DHT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(14);

/// Decides whether to join under the mesh name as written or under its normalized form, and stores that name
/// in `plan`. Returns at once if the two forms are equal or a ticket names the mesh.
pub(super) async fn choose(node: &LocalNode, plan: &mut Plan) -> Result<(), JoinError> {
    if let Some(of_ticket) = plan.resolvers.iter().find_map(CheckedChoice::mesh_name) {
        plan.mesh = of_ticket.clone();
        return Ok(());
    }
    if let Some(CertificateSource::Member(member)) = &plan.certificate {
        plan.mesh = member.credential().mesh().clone();
        return Ok(());
    }
    let written = plan.mesh.clone();
    let normalized = plan.mesh.normalized();
    if normalized == written {
        return Ok(());
    }
    let kind = plan.credential_kind();
    let is_in_use = !node.anchors(mesh_id(&written, kind)).await.is_empty()
        || has_member(node, lookup_of(plan)).await?
        || is_of_other_mesh(plan.store.clone(), mesh_id(&normalized, kind)).await;
    if is_in_use {
        tracing::warn!(
            "the mesh name {written:?} is in use as written; its members do not meet those of {normalized:?}"
        );
    } else {
        tracing::warn!(
            "joining {normalized:?}, the normalized form of {written:?}: write that to join at once, or set \
             literal-name if nodes of release 0.1.0 use the name as written"
        );
        plan.mesh = normalized;
    }
    Ok(())
}

fn lookup_of(plan: &Plan) -> Plan {
    Plan {
        mesh: plan.mesh.clone(),
        name: plan.name.clone(),
        password: plan.password.clone(),
        weak_password: plan.weak_password,
        certificate: plan.certificate.clone(),
        checks_own_rights: true,
        keyring: Vec::new(),
        rule: None,
        resolvers: plan.resolvers.clone(),
        filter: None,
        config: plan.config.clone(),
        role: Role::Transient,
        store: None,
        // Accept no links, so that two concurrent lookups do not mistake each other for members.
        dials_only: true,
        has_secret_name: false,
        private: false,
    }
}

/// Dials the nodes that the resolvers return, and returns whether one of them proves the mesh's credential.
///
/// This node opens no link to the member that it finds. With a link, this node would acknowledge messages
/// that no subscriber reads.
async fn has_member(node: &LocalNode, mut lookup: Plan) -> Result<bool, JoinError> {
    if lookup.resolvers.iter().all(|choice| matches!(choice, CheckedChoice::Uri(ResolverUri::None))) {
        return Ok(false);
    }
    let limit = if lookup.resolvers.iter().any(CheckedChoice::is_public) {
        DHT_LOOKUP_TIMEOUT
    } else {
        LOOKUP_TIMEOUT
    };
    let (found, mut is_found) = watch::channel(());
    lookup.rule = Some(AdmissionRule::new(move |_| {
        found.send_replace(());
        false
    }));
    let mesh = Mesh::new(driver::start(node.clone(), lookup).await?);
    let has_member = matches!(timeout(limit, is_found.changed()).await, Ok(Ok(())));
    mesh.leave().await;
    Ok(has_member)
}

async fn is_of_other_mesh(store: Option<StoreOptions>, mesh: MeshId) -> bool {
    let Some(store) = store else { return false };
    matches!(blocking(move || store.open(mesh).map(drop)).await, Ok(Err(StoreError::OtherMesh { .. })))
}
