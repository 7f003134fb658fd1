//! The wait for the archive that holds a group's jobs and progress.

use std::time::Duration;

use peerchannel::Mesh;
use peerchannel::channel::Channels;
use tokio::time::timeout;

use super::GroupError;

/// How long an archive may take to appear after the first member list has arrived (a guess).
const APPEAR_TIMEOUT: Duration = Duration::from_secs(3);

/// Implements [`Group::check_archive`](super::Group::check_archive).
pub(super) async fn check(mesh: &Mesh, channels: &Channels) -> Result<(), GroupError> {
    if !mesh.has_archive_for(channels) && !mesh.is_standalone() {
        mesh.wait_members().await.map_err(|_| GroupError::Left)?;
    }
    timeout(APPEAR_TIMEOUT, appeared(mesh, channels)).await.unwrap_or(Err(GroupError::NoArchive))
}

/// Waits for an archive without a limit, and warns if it is late. Cancel safe.
pub(super) async fn wait(mesh: &Mesh, channels: &Channels) -> Result<(), GroupError> {
    match check(mesh, channels).await {
        Err(GroupError::NoArchive) => {
            tracing::warn!("a consumer group runs no job until an archive of its channels is running");
            appeared(mesh, channels).await
        }
        result => result,
    }
}

async fn appeared(mesh: &Mesh, channels: &Channels) -> Result<(), GroupError> {
    let mut events = mesh.events();
    while !mesh.has_archive_for(channels) {
        events.next().await.ok_or(GroupError::Left)?;
    }
    Ok(())
}
