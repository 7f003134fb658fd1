//! The task that tells the listener's store which messages to hold, and limits their size.
//!
//! At the limit, messages that would be held too are refused. A client that never returns would thus stop its
//! publishers for good, so a hold that is old by then is given up instead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::store::HeldUsage;
use tokio::time::sleep;

use super::shared::Shared;
use crate::engine::{Hold, HoldIndex, Needs};
use crate::message::unix_ms;

/// Age of a held message from which it no longer makes the listener refuse messages. It allows for a reboot or an upgrade.
const PATIENCE_MS: u64 = 3_600_000;

/// Interval between updates. It grows by a second for every [`HOLDS_PER_SECOND`] holds.
const INTERVAL: Duration = Duration::from_secs(1);
const HOLDS_PER_SECOND: usize = 10_000;

/// The least and the most time for which the newest messages are kept, until it is known whether a session lags.
const UNKNOWN_MIN_MS: u64 = 2000;
const UNKNOWN_MAX_MS: u64 = 60_000;

/// Applies the store's usage as it was saved, and returns the task that keeps it current.
pub(super) fn start(shared: Arc<Shared>, bytes_max: u64) -> impl Future<Output = ()> {
    let mut budget = Budget { bytes_max, index: Arc::default(), abandoned: BTreeSet::new(), full: None };
    let mut has_store = update(&shared, &mut budget);
    async move {
        while has_store {
            sleep(INTERVAL * (1 + budget.index.holds().len() / HOLDS_PER_SECOND) as u32).await;
            has_store = update(&shared, &mut budget);
        }
    }
}

/// Returns `false` if the node has no store.
fn update(shared: &Shared, budget: &mut Budget) -> bool {
    let mesh = shared.mesh();
    let Some(store) = mesh.store_status() else { return false };
    if let Some(Needs { holds, floor_ms }) = shared.with(|engine| engine.needs()) {
        let now_ms = unix_ms(mesh.wall_time());
        budget.update(holds, store.health.held, now_ms);
        let known_until_ms = floor_ms.min(now_ms).saturating_sub(UNKNOWN_MIN_MS);
        mesh.hold(budget.index.clone(), known_until_ms.max(now_ms.saturating_sub(UNKNOWN_MAX_MS)));
        shared.with(|engine| {
            engine.gauges().held_bytes = store.health.held.bytes;
            engine.uplink().refuse_held(budget.full.map(|_| budget.index.clone()));
        });
    }
    true
}

struct Budget {
    bytes_max: u64,
    index: Arc<HoldIndex>,
    /// The holds that sessions still want, but that were given up.
    abandoned: BTreeSet<Hold>,
    /// While messages are refused: since when, and the bytes of those that were accepted before.
    full: Option<(u64, u64)>,
}

impl Budget {
    fn update(&mut self, mut holds: BTreeSet<Hold>, held: HeldUsage, now_ms: u64) {
        self.abandoned.retain(|hold| holds.remove(hold));
        let largest = held.largest.filter(|_| held.bytes >= self.bytes_max).and_then(|(id, oldest_ms)| {
            Some((holds.iter().find(|hold| hold.id() == id)?.clone(), oldest_ms))
        });
        let full = self.full.take();
        if let Some((largest, oldest_ms)) = largest {
            let (since_ms, mut accepted) = full.unwrap_or((now_ms, held.bytes));
            // The store counts a message only some time after it has arrived.
            if now_ms <= since_ms + UNKNOWN_MAX_MS {
                accepted = held.bytes;
            }
            // Other members are not refused, so their messages can go on arriving.
            if now_ms > oldest_ms.saturating_add(PATIENCE_MS) || held.bytes > accepted + self.bytes_max {
                tracing::warn!(
                    filter = ?largest.filter,
                    "MQTT messages that wait for an absent client are evicted, because they exceed the store's limit \
                     by {} MiB: raise --keep, or end the client's session by connecting with its id and a clean start",
                    held.bytes >> 20,
                );
                holds.remove(&largest);
                self.abandoned.insert(largest);
            } else {
                self.full = Some((since_ms, accepted));
            }
        }
        if !holds.iter().eq(self.index.holds()) {
            self.index = Arc::new(HoldIndex::new(holds));
        }
    }
}
