//! The task that reads a gate's files again when they change.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::gate::Setting;
use super::shared::Shared;
use crate::auth::PolicyId;

/// Interval at which the files are checked. One is read once it is the same in two checks, so not while it is written.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Reads the files again whenever they have changed.
pub(super) async fn run(shared: Arc<Shared>, policy: PolicyId) {
    // For each setting, the files as they were last read, and at the last check.
    let mut known = shared.gate(policy).first_stamps().clone().map(|stamps| (stamps.clone(), stamps));
    while shared.gate(policy).has_files() {
        sleep(CHECK_INTERVAL).await;
        let shared = shared.clone();
        let check = move || {
            let gate = shared.gate(policy);
            for (setting, (read, seen)) in Setting::ALL.into_iter().zip(&mut known) {
                let stamps = setting.stamps(&gate.policy().files);
                if std::mem::replace(seen, stamps.clone()) == stamps
                    && std::mem::replace(read, stamps.clone()) != stamps
                {
                    match gate.read(setting) {
                        Ok(()) => tracing::info!(files = ?setting.paths(&gate.policy().files), "reloaded"),
                        Err(error) => tracing::warn!("{error}; the previous contents still apply"),
                    }
                    shared.with(|engine| gate.apply(engine));
                }
            }
            known
        };
        let Ok(checked) = spawn_blocking(check).await else { return };
        known = checked;
    }
}
