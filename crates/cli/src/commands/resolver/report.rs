//! The directory's metrics. One table defines them for both `--report` output and the `--metrics` endpoint.

use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use peerchannel_resolver_service::{Metrics, Server};
use serde_json::{Map, Value};

/// Interval between updates of the Prometheus metrics.
const INTERVAL: Duration = Duration::from_secs(1);

struct Number {
    /// The metric's name in `--report` output.
    name: &'static str,
    /// The Prometheus name. Counters end in `_total`.
    metric: &'static str,
    about: &'static str,
    read: fn(&Metrics) -> u64,
}

const fn number(
    name: &'static str,
    metric: &'static str,
    read: fn(&Metrics) -> u64,
    about: &'static str,
) -> Number {
    Number { name, metric, about, read }
}

/// All directory metrics. Never reuse a name with a different meaning: users' dashboards depend on the names.
#[rustfmt::skip] // A table.
const NUMBERS: &[Number] = &[
    number("clients", "peerchannel_directory_clients", |m| m.clients, "Connected clients"),
    number("registrations", "peerchannel_directory_registrations", |m| m.registrations, "Current registrations"),
    number("meshes", "peerchannel_directory_meshes", |m| m.meshes, "Meshes with at least one registration"),
    number("connections", "peerchannel_directory_connections_total", |m| m.connections, "Connections served"),
    number("connections_refused", "peerchannel_directory_connections_refused_total", |m| m.connections_refused, "Connections refused by the total or per-client limit"),
    number("registers", "peerchannel_directory_registers_total", |m| m.registers, "Register requests"),
    number("refreshes", "peerchannel_directory_refreshes_total", |m| m.refreshes, "Refresh requests"),
    number("updates", "peerchannel_directory_updates_total", |m| m.updates, "Update requests"),
    number("unregisters", "peerchannel_directory_unregisters_total", |m| m.unregisters, "Unregister requests"),
    number("resolves", "peerchannel_directory_resolves_total", |m| m.resolves, "Resolve requests"),
    number("settings", "peerchannel_directory_settings_total", |m| m.settings, "Settings requests"),
    number("quota_refusals", "peerchannel_directory_quota_refusals_total", |m| m.quota_refusals, "Requests refused by a quota, or because the mesh is not served"),
    number("throttled", "peerchannel_directory_throttled_total", |m| m.throttled, "Requests refused by the rate limit"),
    number("violations", "peerchannel_directory_violations_total", |m| m.violations, "Clients disconnected for a protocol violation"),
    number("expired", "peerchannel_directory_expired_total", |m| m.expired, "Registrations that expired"),
    number("commits", "peerchannel_directory_commits_total", |m| m.commits, "Store commits"),
    number("commits_failed", "peerchannel_directory_commits_failed_total", |m| m.commits_failed, "Failed store commits"),
    number("changes_committed", "peerchannel_directory_changes_committed_total", |m| m.changes_committed, "Changes stored"),
    number("relay_clients", "peerchannel_relay_clients", |m| m.relay.clients, "Current relay sessions"),
    number("relay_clients_refused", "peerchannel_relay_clients_refused_total", |m| m.relay.clients_refused, "Relay sessions refused: too many, or for a mesh that is not served"),
    number("relay_offers", "peerchannel_relay_offers_total", |m| m.relay.offers, "Hole punching offers and answers forwarded"),
    number("relay_packets", "peerchannel_relay_packets_total", |m| m.relay.packets, "Datagrams relayed"),
    number("relay_bytes", "peerchannel_relay_bytes_total", |m| m.relay.bytes, "Bytes relayed"),
    number("relay_dropped", "peerchannel_relay_dropped_total", |m| m.relay.dropped, "Frames dropped: the receiver was slow or gone, or the sender made too many offers"),
    number("relay_throttled", "peerchannel_relay_throttled_total", |m| m.relay.throttled, "Times that a client was paused for exceeding its byte rate"),
    number("websockets_forwarded", "peerchannel_directory_websockets_forwarded_total", |m| m.websockets.forwarded, "WebSockets whose client address came from a trusted proxy"),
    number("websockets_forwarded_ignored", "peerchannel_directory_websockets_forwarded_ignored_total", |m| m.websockets.forwarded_ignored, "WebSockets whose X-Forwarded-For header was invalid or not from a trusted proxy"),
];

/// Formats the metrics as one line. The text form omits zero values.
pub(super) fn reported(metrics: &Metrics, as_json: bool) -> String {
    if as_json {
        let numbers = NUMBERS.iter().map(|number| (number.name.to_owned(), (number.read)(metrics).into()));
        let event = ("event".to_owned(), Value::from("metrics"));
        return Value::Object(std::iter::once(event).chain(numbers).collect::<Map<_, _>>()).to_string();
    }
    let some = NUMBERS.iter().filter(|number| (number.read)(metrics) > 0);
    let shown: Vec<String> =
        some.map(|number| format!("{} {}", number.name.replace('_', " "), (number.read)(metrics))).collect();
    if shown.is_empty() { "no activity yet".to_owned() } else { shown.join(", ") }
}

/// Periodically copies the server's metrics to the process's recorder. Never returns.
pub(super) async fn record(server: &Server) {
    for number in NUMBERS {
        if number.metric.ends_with("_total") {
            describe_counter!(number.metric, number.about);
        } else {
            describe_gauge!(number.metric, number.about);
        }
    }
    let mut ticks = tokio::time::interval(INTERVAL);
    loop {
        ticks.tick().await;
        let metrics = server.metrics();
        for number in NUMBERS {
            let value = (number.read)(&metrics);
            if number.metric.ends_with("_total") {
                counter!(number.metric).absolute(value);
            } else {
                #[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
                gauge!(number.metric).set(value as f64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_report_omits_zero_metrics() {
        let mut metrics = Metrics::default();
        assert_eq!(reported(&metrics, false), "no activity yet");
        (metrics.registrations, metrics.commits_failed) = (2, 1);
        assert_eq!(reported(&metrics, false), "registrations 2, commits failed 1");
        assert!(reported(&metrics, true).contains("\"resolves\":0"));
    }

    #[test]
    fn reference_page_is_current() {
        let mut page =
            String::from("# Metrics of a directory\n\n<!-- Generated by `cargo xtask book --update`. -->\n");
        page += "\n| Metric | Kind | Meaning |\n|---|---|---|\n";
        for number in NUMBERS {
            let kind = if number.metric.ends_with("_total") { "counter" } else { "gauge" };
            page += &format!("| `{}` | {kind} | {} |\n", number.metric, number.about);
        }
        expect_test::expect_file!["../../../../../docs/reference/metrics/directory.md"].assert_eq(&page);
    }
}
