//! The `stats` event of `node --json`, which reports the node's statistics.

use std::time::{Duration, UNIX_EPOCH};

use peerchannel::MeshStats;
use peerchannel::diagnostics::SealingStats;
use peerchannel::store::StoreStats;
use serde::Serialize;

use super::{Line, Reference};

/// The fields of a `stats` event.
#[derive(Debug, Serialize)]
pub(crate) struct StatsLine {
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    pub(crate) reference: Option<Reference>,
    neighbors: u64,
    members: u64,
    published: u64,
    delivered: u64,
    duplicates: u64,
    forwarded: u64,
    bytes_in: u64,
    bytes_out: u64,
    payload_bytes_in: u64,
    repairs: u64,
    recovered: u64,
    deduplicated: u64,
    served: u64,
    retained_bytes: u64,
    held_back_bytes: u64,
    queue_bytes: u64,
    gaps: u64,
    streams: u64,
    bad_signatures: u64,
    violations: u64,
    overloads: u64,
    queue_full: u64,
    datagrams_dropped: u64,
    low_power_links: u64,
    selecting: u64,
    stand_ins: u64,
    websockets: u64,
    filter_panics: u64,
    admissions_refused: u64,
    forbidden: u64,
    expulsions: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_expiry_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    roster_members: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    roster_expiring: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    roster_expired: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    roster_rights_changes: Option<u64>,
    #[serde(flatten)]
    store: Option<StoreFields>,
    #[serde(flatten)]
    sealing: Option<SealingFields>,
}

/// The fields that only a member of a mesh with sealed channels has.
#[derive(Debug, Serialize)]
struct SealingFields {
    sealed: u64,
    undecryptable: u64,
    key_requests: u64,
    keyring_bytes: u64,
    keys_evicted: u64,
}

/// The fields that only a node with a store has.
#[derive(Debug, Serialize)]
struct StoreFields {
    store_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    store_archived_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    store_limit_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    store_free_bytes: Option<u64>,
    store_failing: bool,
    store_failures: u64,
    store_damage_count: u64,
    store_damaged_messages: u64,
    store_damaged_values: u64,
    store_unidentified_loss: bool,
    store_syncs: u64,
    store_sync_us: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    store_lag_ms: Option<u64>,
    outbox_messages: u64,
    outbox_bytes: u64,
    outbox_limit_bytes: u64,
}

impl Line {
    /// Builds the reply to `stats`.
    pub(crate) fn stats(reference: Option<Reference>, stats: &MeshStats) -> Self {
        let mesh = stats.mesh;
        Self::Stats(Box::new(StatsLine {
            reference,
            neighbors: mesh.neighbors,
            members: mesh.members,
            published: mesh.published,
            delivered: mesh.delivered,
            duplicates: mesh.duplicates,
            forwarded: mesh.forwarded,
            bytes_in: stats.bytes_in,
            bytes_out: stats.bytes_out,
            payload_bytes_in: mesh.payload_bytes_in,
            repairs: mesh.repairs,
            recovered: stats.recovered,
            deduplicated: stats.deduplicated,
            served: mesh.served,
            retained_bytes: mesh.retained_bytes,
            held_back_bytes: mesh.held_back_bytes,
            queue_bytes: stats.queue_bytes,
            gaps: mesh.gaps,
            streams: mesh.streams,
            bad_signatures: mesh.bad_signatures,
            violations: mesh.violations,
            overloads: mesh.overloads,
            queue_full: mesh.queue_full,
            datagrams_dropped: stats.datagrams_dropped,
            low_power_links: stats.low_power_links,
            selecting: mesh.selecting,
            stand_ins: mesh.stand_ins,
            websockets: stats.websockets,
            filter_panics: stats.filter_panics,
            admissions_refused: stats.admissions_refused,
            forbidden: mesh.forbidden + stats.forbidden,
            expulsions: stats.expulsions,
            roster_members: stats.roster.map(|roster| roster.active),
            roster_expiring: stats.roster.map(|roster| roster.expiring),
            roster_expired: stats.roster.map(|roster| roster.expired),
            roster_rights_changes: stats.roster.map(|roster| roster.rights_changes),
            certificate_expiry_ms: stats
                .certificate_expiry
                .and_then(|expiry| expiry.duration_since(UNIX_EPOCH).ok())
                .map(millis),
            store: stats.store.as_ref().map(StoreFields::new),
            sealing: stats.sealing.map(SealingFields::new),
        }))
    }
}

impl SealingFields {
    const fn new(stats: SealingStats) -> Self {
        let SealingStats { sealed, undecryptable, key_requests, keyring_bytes, keys_evicted, .. } = stats;
        Self { sealed, undecryptable, key_requests, keyring_bytes, keys_evicted }
    }
}

impl StoreFields {
    fn new(store: &StoreStats) -> Self {
        Self {
            store_bytes: store.disk_bytes,
            store_archived_bytes: store.archived_bytes,
            store_limit_bytes: store.archived_bytes_max,
            store_free_bytes: store.free_bytes,
            store_failing: store.is_failing,
            store_failures: store.failures,
            store_damage_count: store.damage_count,
            store_damaged_messages: store.damaged_messages,
            store_damaged_values: store.damaged_values,
            store_unidentified_loss: store.has_unidentified_loss,
            store_syncs: store.syncs,
            store_sync_us: u64::try_from(store.sync_time.as_micros()).unwrap_or(u64::MAX),
            store_lag_ms: store.lag.map(millis),
            outbox_messages: store.outbox_messages,
            outbox_bytes: store.outbox_bytes,
            outbox_limit_bytes: store.outbox_bytes_max,
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
