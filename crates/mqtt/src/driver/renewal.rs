//! The task that renews the node's epoch, to free the channels that this listener has published in.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::channels::own_max;
use super::commit;
use super::shared::Shared;

/// Interval at which the node's limit is read. It changes when a member of an earlier release comes or goes.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Time without a message after which a channel counts as unused.
const UNUSED_AFTER: Duration = Duration::from_hours(1);

/// Minimum interval between renewals in a mesh. Other members track two epochs' worth of streams, and forget those of
/// an ended epoch after 2 minutes.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(150);

/// The longest wait for the confirmation of earlier messages, and then for the new epoch.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(shared: Arc<Shared>) {
    let mut sweep_at = Instant::now() + UNUSED_AFTER;
    let mut earliest = Instant::now();
    loop {
        sleep(REVIEW_INTERVAL).await;
        let now = Instant::now();
        let is_sweep_due = now >= sweep_at;
        if is_sweep_due {
            sweep_at = now + UNUSED_AFTER;
        }
        let own_max = own_max(shared.mesh());
        let is_due = shared.with(|engine| {
            let targets = engine.uplink().targets();
            targets.review(own_max) || (is_sweep_due && targets.sweep())
        });
        if is_due && (now >= earliest || !shared.mesh().is_online()) {
            renew(&shared).await;
            earliest = Instant::now() + RENEWAL_INTERVAL;
            sweep_at = Instant::now() + UNUSED_AFTER;
        }
    }
}

/// Pauses publishing meanwhile, because the mesh would give a message in flight another position than sessions know.
async fn renew(shared: &Shared) {
    shared.with(|engine| engine.uplink().targets().pause());
    let _ = timeout(RENEWAL_TIMEOUT, commit::flush(shared)).await;
    let renewed = timeout(RENEWAL_TIMEOUT, shared.mesh().renew_epoch()).await;
    shared.with(|engine| {
        engine.uplink().targets().resume();
        if let Ok(Ok(epoch)) = renewed {
            tracing::info!("the MQTT listener has rejoined the mesh, to publish in new channels");
            engine.uplink().targets().clear();
            engine.status().set_epoch(epoch.get());
            engine.announce();
        }
    });
}
