//! The `stats` event.

use peerchannel::MeshStats;
use serde::Serialize;
use serde_json::Value;

use super::Line;

/// The fields of `stats`.
#[derive(Debug, Serialize)]
pub(crate) struct StatsLine {
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    pub(crate) reference: Option<Value>,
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
    filter_panics: u64,
}

impl Line {
    /// The answer to `stats`.
    pub(crate) fn stats(reference: Option<Value>, stats: &MeshStats) -> Self {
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
            filter_panics: stats.filter_panics,
        }))
    }
}
