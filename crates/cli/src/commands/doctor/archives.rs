//! The `doctor` check that asks the mesh's archives whether they can write their stores.

use std::time::Duration;

use peerchannel::store::ArchiveFailure;
use peerchannel::{MemberStatus, Mesh, NodeId};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Finding;

/// Returns a finding for each archive that is failing. One that gives no diagnostics to this member has none.
pub(super) async fn examine(mesh: &Mesh, time_limit: Duration) -> Vec<(&'static str, Finding)> {
    if !mesh.is_online() {
        return Vec::new();
    }
    let Ok(Ok(members)) = timeout(time_limit, mesh.wait_members()).await else { return Vec::new() };
    let archives = members.iter().filter(|it| it.archive && !it.own && it.status == MemberStatus::Alive);
    let checks: JoinSet<_> =
        archives.map(|archive| timeout(time_limit, check(mesh.clone(), archive.node))).collect();
    checks.join_all().await.into_iter().flatten().flatten().map(|finding| ("archive", finding)).collect()
}

async fn check(mesh: Mesh, archive: NodeId) -> Option<Finding> {
    let report = mesh.inspect(archive).report().await.ok()?;
    let problem = match report.archive?.failure? {
        ArchiveFailure::Full => "its disk is full: free some space, or lower its --keep limits",
        ArchiveFailure::Corrupt => "its store is damaged: see its log",
        _ => "it cannot write its store: see its log",
    };
    Some(Finding::Fail(format!("{} stores no messages, because {problem}", archive.short())))
}
