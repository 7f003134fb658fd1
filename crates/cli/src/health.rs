//! Liveness and readiness of this process, for `/livez`, `/readyz` and systemd.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel::store::StoreStatus;
use tokio::time::timeout;

pub(crate) const LIVENESS_PATH: &str = "/livez";
pub(crate) const READINESS_PATH: &str = "/readyz";

/// The variable in which systemd names its socket for notifications.
pub(crate) const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// How long the node may take to answer. It is half of the time limit of the HTTP request.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Serving,
    Stopping,
}

#[derive(Clone)]
struct State {
    phase: Phase,
    mesh: Option<Mesh>,
    needs_store: bool,
}

/// A process has one state, as it has one metrics recorder.
fn state() -> MutexGuard<'static, State> {
    static STATE: Mutex<State> = Mutex::new(State { phase: Phase::Starting, mesh: None, needs_store: false });
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes liveness depend on this node.
pub(crate) fn observe(mesh: &Mesh) {
    state().mesh = Some(mesh.clone());
}

/// Makes readiness depend on the node's store, if it has one. Without it, a broker acknowledges nothing.
pub(crate) fn require_store() {
    state().needs_store = true;
}

/// Declares that the command has started everything that it serves.
pub(crate) fn set_ready() {
    let mut state = state();
    if state.phase == Phase::Starting {
        state.phase = Phase::Serving;
        #[cfg(unix)]
        notify_systemd();
    }
}

/// Declares that the command takes no new work. It may still finish what it has.
pub(crate) fn set_stopping() {
    state().phase = Phase::Stopping;
}

/// Fails with the reason if only a restart can help.
pub(crate) async fn liveness() -> Result<(), &'static str> {
    let State { phase: Phase::Serving, mesh: Some(mesh), .. } = state().clone() else { return Ok(()) };
    liveness_of(&mesh).await
}

async fn liveness_of(mesh: &Mesh) -> Result<(), &'static str> {
    match timeout(NODE_TIMEOUT, mesh.stats()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err("the node has left the mesh"),
        Err(_) => Err("the node does not respond"),
    }
}

/// Fails with the reason if clients should go elsewhere.
pub(crate) async fn readiness() -> Result<(), String> {
    let State { phase, mesh, needs_store } = state().clone();
    match (phase, mesh.and_then(|mesh| mesh.store_status())) {
        (Phase::Starting, _) => Err("starting".to_owned()),
        (Phase::Stopping, _) => Err("stopping".to_owned()),
        (_, Some(store)) if needs_store && store.failure.is_some() => {
            Err("the store cannot be written".to_owned())
        }
        (_, Some(store)) if !store.is_caught_up => Err(copy_progress(&store)),
        _ => liveness().await.map_err(str::to_owned),
    }
}

/// Describes how far an archive is with its first copy of the others.
pub(crate) fn copy_progress(store: &StoreStatus) -> String {
    format!(
        "catching up with the other archives: {} messages copied, {} known to be missing",
        store.copied_messages, store.missing_messages
    )
}

/// Does nothing unless systemd has started the process with `Type=notify`.
#[cfg(unix)]
fn notify_systemd() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
    if let Some(limit) = sd_notify::watchdog_enabled() {
        // Ends with the process.
        tokio::spawn(feed_watchdog(limit));
    }
}

/// Tells systemd that the process is alive, several times within `WatchdogSec`, for as long as it is.
#[cfg(unix)]
async fn feed_watchdog(limit: Duration) {
    loop {
        if liveness().await.is_ok() {
            // If this fails, systemd restarts the process and logs why.
            let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
        }
        tokio::time::sleep(limit / 4).await;
    }
}

/// Returns whether systemd expects signs of life.
pub(crate) fn has_watchdog() -> bool {
    #[cfg(unix)]
    return sd_notify::watchdog_enabled().is_some();
    #[cfg(not(unix))]
    return false;
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use super::*;

    #[test]
    fn node_is_not_live_while_it_is_stuck_or_after_it_has_left() {
        let runtime = || -> Runtime { Builder::new_current_thread().enable_all().build().unwrap() };
        let of_node = runtime();
        let join = Mesh::join("health").open().listen("127.0.0.1:0".parse().unwrap()).resolver("none");
        let mesh = of_node.block_on(join.into_future()).unwrap();

        // Nothing drives the node's runtime during this call.
        assert_eq!(runtime().block_on(liveness_of(&mesh)), Err("the node does not respond"));
        assert_eq!(of_node.block_on(liveness_of(&mesh)), Ok(()));
        of_node.block_on(mesh.leave());
        assert_eq!(of_node.block_on(liveness_of(&mesh)), Err("the node has left the mesh"));
    }
}
