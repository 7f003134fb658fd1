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

/// Bytes that a store may hold beyond its rules, by default. It equals the limit of the retained messages.
pub(crate) const HELD_BYTES_MAX: u64 = 256 << 20;

/// Age of a hold from which it no longer makes the listener refuse messages. It allows for a reboot or an upgrade.
const PATIENCE_MS: u64 = 3_600_000;

/// Interval between updates. It grows by a second for every [`HOLDS_PER_SECOND`] holds.
const INTERVAL: Duration = Duration::from_secs(1);
const HOLDS_PER_SECOND: usize = 10_000;

/// The least and the most time for which the newest messages are kept, until it is known whether a session lags.
const UNKNOWN_MIN_MS: u64 = 2000;
const UNKNOWN_MAX_MS: u64 = 60_000;

pub(super) async fn run(shared: Arc<Shared>, bytes_max: u64) {
    let mesh = shared.mesh();
    let mut budget = Budget { bytes_max, index: Arc::default(), abandoned: BTreeSet::new() };
    while let Some(store) = mesh.store_status() {
        if let Some(Needs { holds, floor_ms }) = shared.with(|engine| engine.needs()) {
            let now_ms = unix_ms(mesh.wall_time());
            let is_full = budget.update(holds, store.health.held, now_ms);
            let known_until_ms = floor_ms.min(now_ms).saturating_sub(UNKNOWN_MIN_MS);
            mesh.hold(budget.index.clone(), known_until_ms.max(now_ms.saturating_sub(UNKNOWN_MAX_MS)));
            shared.with(|engine| {
                engine.gauges().held_bytes = store.health.held.bytes;
                engine.uplink().refuse_held(is_full.then(|| budget.index.clone()));
            });
        }
        sleep(INTERVAL * (1 + budget.index.holds().len() / HOLDS_PER_SECOND) as u32).await;
    }
}

struct Budget {
    bytes_max: u64,
    index: Arc<HoldIndex>,
    /// The holds that sessions still want, but that were given up.
    abandoned: BTreeSet<Hold>,
}

impl Budget {
    /// Updates the index, and returns whether its topics must refuse messages.
    fn update(&mut self, mut holds: BTreeSet<Hold>, held: HeldUsage, now_ms: u64) -> bool {
        self.abandoned.retain(|hold| holds.remove(hold));
        let mut is_full = false;
        if held.bytes >= self.bytes_max
            && let Some(largest) = holds.iter().find(|hold| Some(hold.id()) == held.largest).cloned()
        {
            // Other members are not refused, so their messages can exceed the limit.
            if now_ms > largest.since_ms.saturating_add(PATIENCE_MS) || held.bytes >= 2 * self.bytes_max {
                tracing::warn!(
                    filter = ?largest.filter,
                    "MQTT messages that wait for an absent client are evicted, because they exceed the store's limit \
                     by {} MiB: raise --keep, or end the client's session by connecting with its id and a clean start",
                    held.bytes >> 20,
                );
                holds.remove(&largest);
                self.abandoned.insert(largest);
            } else {
                is_full = true;
            }
        }
        if !holds.iter().eq(self.index.holds()) {
            self.index = Arc::new(HoldIndex::new(holds));
        }
        is_full
    }
}
