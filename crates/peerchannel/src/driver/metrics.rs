//! Export of a node's statistics to the recorder that the application installed for the `metrics` crate.
//!
//! One table defines all metrics; docs/reference/metrics/node.md lists them. They have the labels `mesh` and `node`,
//! which distinguish several meshes in a process, and several nodes of one mesh. Without a recorder, nothing
//! is stored.

use std::time::{Duration, UNIX_EPOCH};

use metrics::{Counter, Gauge, Unit};
use peerchannel_runtime::time::Instant;

use crate::host::MeshInfo;
use crate::types::{MeshStats, log_target};

/// Maximum age of the metric values in the recorder: a third of Prometheus's default scrape interval.
const INTERVAL: Duration = Duration::from_secs(5);

/// The definition of a metric: its name, its description and the source of its value.
struct Metric {
    name: &'static str,
    kind: Kind,
    unit: Unit,
    about: &'static str,
    read: Source,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A value that only increases while the mesh is joined.
    Counter,
    /// A current value. After the mesh is left it is 0, or NaN if the metric is optional.
    Gauge,
}

type Read = fn(&MeshStats) -> u64;
type ReadOptional = fn(&MeshStats) -> Option<u64>;

#[derive(Clone, Copy)]
enum Source {
    Always(Read),
    /// A gauge that may have no value. It is registered only once it has one, because a zero would look like
    /// a full disk or an expired certificate.
    Optional(ReadOptional),
}

const fn total(name: &'static str, read: Read, about: &'static str) -> Metric {
    Metric { name, kind: Kind::Counter, unit: Unit::Count, about, read: Source::Always(read) }
}

const fn bytes_total(name: &'static str, read: Read, about: &'static str) -> Metric {
    Metric { name, kind: Kind::Counter, unit: Unit::Bytes, about, read: Source::Always(read) }
}

const fn gauge(name: &'static str, read: Read, about: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, unit: Unit::Count, about, read: Source::Always(read) }
}

const fn bytes_gauge(name: &'static str, read: Read, about: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, unit: Unit::Bytes, about, read: Source::Always(read) }
}

const fn optional_counter(name: &'static str, unit: Unit, read: ReadOptional, about: &'static str) -> Metric {
    Metric { name, kind: Kind::Counter, unit, about, read: Source::Optional(read) }
}

const fn optional_gauge(name: &'static str, unit: Unit, read: ReadOptional, about: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, unit, about, read: Source::Optional(read) }
}

/// All metrics. A name is never reused with another meaning, because dashboards depend on it.
#[rustfmt::skip] // A table.
const METRICS: &[Metric] = &[
    gauge("peerchannel_neighbors", |s| s.mesh.neighbors, "Current neighbors; 0 means offline"),
    gauge("peerchannel_low_power_links", |s| s.low_power_links, "Current links with the low-power keep-alive interval"),
    gauge("peerchannel_websockets", |s| s.websockets, "Current sockets of this node's WebSocket listener"),
    gauge("peerchannel_members", |s| s.mesh.members, "Active members, including this node"),
    total("peerchannel_messages_published_total", |s| s.mesh.published, "Messages published by this node"),
    total("peerchannel_batches_sent_total", |s| s.mesh.batches_sent, "Batches of reliable messages sent by this node"),
    total("peerchannel_batches_striped_total", |s| s.mesh.batches_striped, "Batches sent to one neighbor, from which the others pull them"),
    total("peerchannel_messages_delivered_total", |s| s.mesh.delivered, "Messages from other members delivered to the application"),
    total("peerchannel_messages_missing_total", |s| s.mesh.gaps, "Messages that live repair gave up on: gaps, unless an archive has them"),
    total("peerchannel_messages_duplicate_total", |s| s.mesh.duplicates, "Duplicate messages received"),
    total("peerchannel_messages_forwarded_total", |s| s.mesh.forwarded, "Messages forwarded, counted per link"),
    gauge("peerchannel_selecting", |s| s.mesh.selecting, "1 while this node receives only the channels that it subscribes to"),
    total("peerchannel_stand_ins_total", |s| s.mesh.stand_ins, "Times that this selective node began to stand in as a full member"),
    total("peerchannel_messages_spared_total", |s| s.mesh.spared, "Messages not sent to uninterested neighbors, counted per link"),
    total("peerchannel_messages_repaired_total", |s| s.mesh.repairs, "Messages recovered by repair"),
    total("peerchannel_messages_served_total", |s| s.mesh.served, "Messages sent in answer to repair requests"),
    bytes_total("peerchannel_received_bytes_total", |s| s.bytes_in, "Bytes received on links, without QUIC overhead"),
    bytes_total("peerchannel_sent_bytes_total", |s| s.bytes_out, "Bytes sent on links, without QUIC overhead"),
    bytes_total("peerchannel_received_payload_bytes_total", |s| s.mesh.payload_bytes_in, "Payload bytes received, without duplicates"),
    bytes_gauge("peerchannel_queued_bytes", |s| s.queue_bytes, "Bytes in send queues"),
    bytes_gauge("peerchannel_retained_bytes", |s| s.mesh.retained_bytes, "Bytes in retention; at most retention_bytes"),
    bytes_gauge("peerchannel_held_back_bytes", |s| s.mesh.held_back_bytes, "Bytes of out-of-order messages; at most hold_back_bytes"),
    total("peerchannel_messages_recovered_total", |s| s.recovered, "Messages that running subscriptions got by catching up"),
    total("peerchannel_messages_deduplicated_total", |s| s.deduplicated, "Messages that subscriptions skipped as copies of earlier ones"),
    gauge("peerchannel_streams", |s| s.mesh.streams, "Streams tracked; at most streams_max"),
    total("peerchannel_overloads_total", |s| s.mesh.overloads, "Items dropped at a limit"),
    total("peerchannel_queue_full_total", |s| s.mesh.queue_full, "Frames refused by a full queue"),
    total("peerchannel_left_behind_total", |s| s.mesh.left_behind, "Times a slow neighbor was excluded from flow control"),
    total("peerchannel_datagrams_dropped_total", |s| s.datagrams_dropped, "Volatile messages dropped before sending"),
    total("peerchannel_requests_refused_total", |s| s.requests_refused, "Incoming requests refused as too many"),
    total("peerchannel_requests_declined_total", |s| s.requests_declined, "Incoming requests declined because the application was busy"),
    total("peerchannel_request_failovers_total", |s| s.request_failovers, "Own requests that lost their worker and may run twice"),
    total("peerchannel_filter_panics_total", |s| s.filter_panics, "Propagation filter panics"),
    total("peerchannel_bad_signatures_total", |s| s.mesh.bad_signatures, "Batches or messages with a bad signature"),
    total("peerchannel_forbidden_total", |s| s.mesh.forbidden, "Batches or messages dropped because their publisher lacks the right"),
    total("peerchannel_streams_forbidden_total", |s| s.forbidden, "Incoming streams, requests and direct messages refused for lack of a right"),
    total("peerchannel_expulsions_total", |s| s.expulsions, "Expulsions that this node knows"),
    total("peerchannel_violations_total", |s| s.mesh.violations, "Protocol violations; each closed its link"),
    total("peerchannel_direct_ignored_total", |s| s.mesh.direct_ignored, "Neighbor frames ignored on direct links"),
    total("peerchannel_links_made_total", |s| s.mesh.links_made, "Outgoing links established"),
    total("peerchannel_links_pruned_total", |s| s.mesh.pruned, "Surplus links closed"),
    total("peerchannel_links_evicted_total", |s| s.mesh.evicted_for_urgent, "Links closed to make room for an isolated node"),
    total("peerchannel_links_unhelpful_total", |s| s.mesh.unhelpful_dropped, "Links closed because the neighbor withheld messages"),
    total("peerchannel_links_unconfirmed_total", |s| s.mesh.links_unconfirmed, "Links closed for not answering after a pause"),
    total("peerchannel_links_swapped_total", |s| s.mesh.swaps, "Near neighbors replaced by nearer ones"),
    total("peerchannel_links_swap_failed_total", |s| s.mesh.swaps_failed, "Failed attempts to find a nearer neighbor"),
    total("peerchannel_links_rotated_total", |s| s.mesh.rotations, "Far neighbors rotated"),
    total("peerchannel_refused_full_total", |s| s.mesh.refused_full, "Neighbors refused at the neighbor limit"),
    total("peerchannel_refused_quota_total", |s| s.mesh.refused_by_quota, "Neighbors refused to keep room for far links"),
    total("peerchannel_refused_trials_total", |s| s.mesh.refused_trials, "Neighbors refused that were only probing for a nearer link"),
    total("peerchannel_isolated_dials_total", |s| s.mesh.isolated_retries, "Dials while this node was isolated"),
    total("peerchannel_tree_rounds_total", |s| s.mesh.tree_rounds, "Probes sent as the root of a tree"),
    total("peerchannel_tree_grafts_total", |s| s.mesh.grafts, "Parent changes in broadcast trees"),
    total("peerchannel_tree_cuts_total", |s| s.mesh.cuts, "Links cut from a tree for delivering duplicates"),
    total("peerchannel_roll_calls_total", |s| s.mesh.roll_calls, "Delivery progress queries sent to all members"),
    total("peerchannel_shuffles_sent_total", |s| s.mesh.shuffles_sent, "Passive view shuffles started"),
    total("peerchannel_shuffles_received_total", |s| s.mesh.shuffles_received, "Passive view shuffles received"),
    total("peerchannel_members_failed_total", |s| s.mesh.members_failed, "Members this node reported as failed"),
    total("peerchannel_members_doubted_total", |s| s.mesh.members_doubted, "Members probed after a neighbor reported them failed"),
    total("peerchannel_members_merged_total", |s| s.mesh.members_merged, "Member table comparisons that found a difference"),
    total("peerchannel_suspects_vouched_total", |s| s.mesh.suspects_vouched, "Suspected members that another member vouched for"),
    total("peerchannel_suspects_refuted_total", |s| s.mesh.suspects_refuted, "Suspected members that refuted the suspicion"),
    total("peerchannel_refutations_total", |s| s.mesh.refutations, "Reports of its own failure that this node refuted"),
    total("peerchannel_audits_total", |s| s.mesh.audits, "Liveness checks of members that are not neighbors"),
    total("peerchannel_audits_failed_total", |s| s.mesh.audits_failed, "Liveness checks that got no answer"),
    total("peerchannel_splits_suspected_total", |s| s.mesh.splits_suspected, "Suspected network partitions"),
    total("peerchannel_past_members_dialed_total", |s| s.mesh.reservoir_probes, "Former members dialed to heal a partition"),
    total("peerchannel_past_members_merged_total", |s| s.mesh.reservoir_merges, "Former members that became neighbors"),
    total("peerchannel_health_raised_total", |s| s.mesh.health_raised, "Times this node was late and extended its failure timeouts"),
    total("peerchannel_resumes_total", |s| s.mesh.resumes, "Resumptions after a process pause or a suspend"),
    total("peerchannel_admissions_refused_total", |s| s.admissions_refused, "Incoming admissions refused, such as for a wrong password or certificate"),
    optional_gauge("peerchannel_store_bytes", Unit::Bytes, |s| Some(s.store?.disk_bytes), "Size of the store's files"),
    optional_gauge("peerchannel_store_archived_bytes", Unit::Bytes, |s| s.store?.archived_bytes, "Bytes that count against the archive's limits"),
    optional_gauge("peerchannel_store_limit_bytes", Unit::Bytes, |s| s.store?.archived_bytes_max, "Sum of the archive's limits"),
    optional_gauge("peerchannel_store_free_bytes", Unit::Bytes, |s| s.store?.free_bytes, "Free space on the store's file system"),
    optional_gauge("peerchannel_store_failing", Unit::Count, |s| Some(s.store?.is_failing.into()), "1 while the store cannot be written"),
    optional_counter("peerchannel_store_failures_total", Unit::Count, |s| Some(s.store?.failures), "Times that writes or maintenance began to fail"),
    optional_counter("peerchannel_store_damage_total", Unit::Count, |s| Some(s.store?.damage_count), "Findings of damage since the store was created"),
    optional_gauge("peerchannel_store_damaged_messages", Unit::Count, |s| Some(s.store?.damaged_messages), "Messages lost to damage and still missing"),
    optional_gauge("peerchannel_store_damaged_values", Unit::Count, |s| Some(s.store?.damaged_values), "Latest values lost to damage and still missing"),
    optional_gauge("peerchannel_store_unidentified_loss", Unit::Count, |s| Some(s.store?.has_unidentified_loss.into()), "1 while a loss of unidentified records is not acknowledged"),
    optional_counter("peerchannel_store_syncs_total", Unit::Count, |s| Some(s.store?.syncs), "Commits written and synced"),
    optional_counter("peerchannel_store_sync_microseconds_total", Unit::Microseconds, |s| s.store?.sync_time.as_micros().try_into().ok(), "Time spent writing and syncing commits"),
    optional_gauge("peerchannel_store_lag_seconds", Unit::Seconds, |s| Some(s.store?.lag?.as_secs()), "How long the archive has been catching up with other archives"),
    optional_gauge("peerchannel_outbox_messages", Unit::Count, |s| Some(s.store?.outbox_messages), "Messages in the outbox"),
    optional_gauge("peerchannel_outbox_bytes", Unit::Bytes, |s| Some(s.store?.outbox_bytes), "Bytes that count against the outbox's limit"),
    optional_gauge("peerchannel_outbox_limit_bytes", Unit::Bytes, |s| Some(s.store?.outbox_bytes_max), "The outbox's limit"),
    optional_gauge("peerchannel_certificate_expiry_timestamp_seconds", Unit::Seconds, |s| Some(s.certificate_expiry?.duration_since(UNIX_EPOCH).ok()?.as_secs()), "Unix time at which this node's certificate expires"),
    optional_gauge("peerchannel_roster_members", Unit::Count, |s| Some(s.roster?.active), "Enrolled members that may connect"),
    optional_gauge("peerchannel_roster_expiring", Unit::Count, |s| Some(s.roster?.expiring), "Enrolled members whose certificate expires soon"),
    optional_gauge("peerchannel_roster_expired", Unit::Count, |s| Some(s.roster?.expired), "Enrolled members whose certificate has expired"),
    optional_gauge("peerchannel_roster_rights_changes", Unit::Count, |s| Some(s.roster?.rights_changes), "Certificates that a change of rights has replaced"),
    optional_counter("peerchannel_sealed_total", Unit::Count, |s| Some(s.sealing?.sealed), "Messages that this node encrypted"),
    optional_counter("peerchannel_undecryptable_total", Unit::Count, |s| Some(s.sealing?.undecryptable), "Sealed messages that subscriptions skipped as invalid or without a key"),
    optional_counter("peerchannel_key_requests_total", Unit::Count, |s| Some(s.sealing?.key_requests), "Requests to other members for the key of a message"),
    optional_gauge("peerchannel_keyring_bytes", Unit::Bytes, |s| Some(s.sealing?.keyring_bytes), "Size of the keyring"),
    optional_counter("peerchannel_keys_evicted_total", Unit::Count, |s| Some(s.sealing?.keys_evicted), "Entries evicted from a full keyring"),
];

enum Handle {
    Counter(Counter),
    Gauge(Gauge),
}

type Labels = [(&'static str, String); 2];

impl Metric {
    fn register(&self, labels: &Labels) -> Handle {
        let Self { name, unit, about, .. } = *self;
        match self.kind {
            Kind::Counter => {
                metrics::describe_counter!(name, unit, about);
                Handle::Counter(metrics::counter!(target: log_target::METRICS, name, labels))
            }
            Kind::Gauge => {
                metrics::describe_gauge!(name, unit, about);
                Handle::Gauge(metrics::gauge!(target: log_target::METRICS, name, labels))
            }
        }
    }

    fn value(&self, stats: &MeshStats) -> Option<u64> {
        match self.read {
            Source::Always(read) => Some(read(stats)),
            Source::Optional(read) => read(stats),
        }
    }

    const fn is_optional(&self) -> bool {
        matches!(self.read, Source::Optional(_))
    }
}

/// The metrics of one mesh, as registered with the recorder.
pub(crate) struct Recording {
    labels: Labels,
    // Each metric with its last recorded value. Counters are incremented by the difference, because the
    // statistics restart at zero on a new join and a counter must not decrease.
    handles: Vec<(&'static Metric, Option<Handle>, u64)>,
    // When to record next. Set by the first activity after a recording.
    due: Option<Instant>,
}

impl Recording {
    /// Registers the metrics with the installed recorder.
    pub(crate) fn new(info: &MeshInfo) -> Self {
        let labels = [("mesh", info.mesh_name().to_string()), ("node", info.node().short())];
        let handle =
            |metric: &'static Metric| (metric, (!metric.is_optional()).then(|| metric.register(&labels)), 0);
        Self { handles: METRICS.iter().map(handle).collect(), labels, due: None }
    }

    /// Returns when to record the metrics next. Returns `None` if the mesh is idle and this node has no
    /// store.
    pub(crate) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether it is time to record the metrics. If no recording is scheduled, schedules one.
    ///
    /// A recording that is due before `next_wake` is made now, so that it needs no wakeup of its own.
    pub(crate) fn is_due(&mut self, next_wake: Instant) -> bool {
        let now = Instant::now();
        let due = *self.due.get_or_insert(now + INTERVAL);
        let is_due = due <= now || due < next_wake;
        if is_due {
            self.due = None;
        }
        is_due
    }

    /// Records the current values.
    pub(crate) fn record(&mut self, stats: &MeshStats) {
        if stats.store.is_some() {
            // A store changes without waking the driver.
            self.due = Some(Instant::now() + INTERVAL);
        }
        for (metric, handle, previous) in &mut self.handles {
            let Some(value) = metric.value(stats) else { continue };
            match handle.get_or_insert_with(|| metric.register(&self.labels)) {
                Handle::Counter(counter) => counter.increment(value.saturating_sub(*previous)),
                Handle::Gauge(gauge) => gauge.set(as_float(value)),
            }
            *previous = value;
        }
    }

    /// Records the final values, and resets the gauges.
    pub(crate) fn end(&mut self, stats: &MeshStats) {
        self.record(stats);
        for (metric, handle, _) in &self.handles {
            if let Some(Handle::Gauge(gauge)) = handle {
                gauge.set(if metric.is_optional() { f64::NAN } else { 0.0 });
            }
        }
    }
}

/// Converts a gauge value. Exact up to 2^53, which no count of neighbors or of bytes in memory reaches.
#[allow(clippy::cast_precision_loss)]
const fn as_float(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Every counter of `MeshStats` is exported, and no two metrics share a name.
    #[test]
    fn every_statistic_has_a_unique_metric() {
        let names: BTreeSet<_> = METRICS.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), METRICS.len());
        let fields = format!("{:?}", MeshStats::default()).matches(": 0").count();
        let exported = METRICS.iter().filter_map(|metric| metric.value(&MeshStats::default())).count();
        assert_eq!(exported, fields, "a number of MeshStats is missing in METRICS");
        let of_store = format!("{:?}", crate::types::StoreStats::default()).matches(": ").count();
        let of_sealing = format!("{:?}", crate::types::SealingStats::default()).matches(": ").count();
        let of_roster = format!("{:?}", crate::types::RosterStats::default()).matches(": ").count();
        let of_certificate = 1;
        assert_eq!(METRICS.len(), fields + of_store + of_sealing + of_roster + of_certificate);
        for metric in METRICS {
            let name = metric.name;
            assert_eq!(name.ends_with("_total"), metric.kind == Kind::Counter, "{name}");
            assert_eq!(name.contains("_bytes"), metric.unit == Unit::Bytes, "{name}");
        }
    }

    /// Returns the heading of the nodes that export a metric.
    fn exporters(metric: &Metric) -> &'static str {
        let topic = metric.name.split('_').nth(1).unwrap();
        match (metric.read, topic) {
            (Source::Always(_), _) => "Every node",
            (_, "store" | "outbox" | "certificate") => "With a store, an outbox or a certificate",
            (_, "roster") => "With a member file",
            _ => "With sealed channels",
        }
    }

    #[test]
    fn reference_page_is_current() {
        let mut page =
            String::from("# Metrics of a node\n\n<!-- Generated by `cargo xtask book --update`. -->\n");
        for section in METRICS.chunk_by(|a, b| exporters(a) == exporters(b)) {
            page +=
                &format!("\n## {}\n\n| Metric | Kind | Meaning |\n|---|---|---|\n", exporters(&section[0]));
            for metric in section {
                let kind = if metric.kind == Kind::Counter { "counter" } else { "gauge" };
                page += &format!("| `{}` | {kind} | {} |\n", metric.name, metric.about);
            }
        }
        expect_test::expect_file!["../../../../docs/reference/metrics/node.md"].assert_eq(&page);
    }
}
