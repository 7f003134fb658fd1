//! The metrics, their units and their formatting.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A measured quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    /// Deliveries per second, summed over all nodes.
    DeliveriesPerSecond,
    /// CPU seconds per million deliveries.
    CpuPerMillion,
    /// Messages that share one signature, on average.
    MessagesPerBatch,
    /// Bytes on the wire for each byte of payload that was delivered.
    WirePerPayload,
    /// Bytes on the wire for each delivery.
    WirePerDelivery,
    /// Bytes that one node receives for each message, with IP headers.
    BytesIn,
    /// Bytes that one node sends for each message that it receives, with IP headers.
    BytesOut,
    /// Bytes that the publisher sends for each byte of payload.
    UploadedCopies,
    /// The fraction of the expected deliveries (published messages times listeners) that occurred.
    DeliveredShare,
    /// 1 if a message still reaches all nodes after the `Blast` workload has overloaded the system, and
    /// otherwise 0.
    WorksAfterwards,
    /// Median publish-to-delivery latency over all deliveries, in ms.
    DelayP50Ms,
    /// 99th percentile of the publish-to-delivery latency, in ms.
    DelayP99Ms,
    /// Median latency from publishing until the last member has the message, in ms.
    LastP50Ms,
    /// 99th percentile of the latency until the last member has the message, in ms.
    LastP99Ms,
    /// Time from starting the nodes until a message has reached all of them, in ms.
    JoinMs,
    /// Resident memory of a node, in KiB.
    MemoryKib,
    /// Wire bytes per node and second in an idle mesh.
    IdleBytesPerSecond,
    /// Number of missing deliveries.
    Lost,
    /// The slowest delivery, in ms.
    SlowestMs,
    /// The slowdown that one slow reader causes for the other members. It is their p99 latency with the slow
    /// reader, divided by their p99 latency without one.
    BesideSlow,
    /// Number of messages that a slow member missed without getting a loss report.
    LostSilently,
    /// Payload queued for a slow member's application, in KiB.
    WaitedKib,
    /// Memory per neighbor in an idle mesh, in KiB: the resident memory of all nodes, divided by the sum of
    /// their neighbor counts.
    NeighborKib,
}

impl Metric {
    /// Returns the metric's label in the table.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::DeliveriesPerSecond => "deliveries/s",
            Self::CpuPerMillion => "CPU s per 10^6 deliveries",
            Self::MessagesPerBatch => "messages per batch",
            Self::WirePerPayload => "wire bytes per payload byte",
            Self::WirePerDelivery => "wire bytes per delivery",
            Self::BytesIn => "bytes in per message",
            Self::BytesOut => "bytes out per message",
            Self::UploadedCopies => "copies uploaded",
            Self::DeliveredShare => "delivered share",
            Self::WorksAfterwards => "works afterwards",
            Self::DelayP50Ms => "delay p50, ms",
            Self::DelayP99Ms => "delay p99, ms",
            Self::LastP50Ms => "last member p50, ms",
            Self::LastP99Ms => "last member p99, ms",
            Self::JoinMs => "joined after, ms",
            Self::MemoryKib => "memory per node, KiB",
            Self::IdleBytesPerSecond => "idle bytes/s per node",
            Self::Lost => "deliveries lost",
            Self::SlowestMs => "slowest delivery, ms",
            Self::BesideSlow => "delay p99, times that without a slow member",
            Self::LostSilently => "lost and not reported",
            Self::WaitedKib => "waited for it at most, KiB",
            Self::NeighborKib => "memory per neighbor, KiB",
        }
    }

    /// Returns whether `value` shows that a guarantee was broken, regardless of the machine's speed.
    pub(crate) fn is_fault(self, value: f64) -> bool {
        match self {
            Self::DeliveredShare | Self::WorksAfterwards => value < 1.0,
            Self::Lost | Self::LostSilently => value > 0.0,
            // The default of `Config::subscription_bytes`.
            Self::WaitedKib => value > 16_384.0,
            _ => false,
        }
    }
}

/// The value of each metric from one run of one workload.
pub(crate) type Figures = BTreeMap<Metric, f64>;

/// Formats a number for display, in at most six characters.
pub(crate) fn shown(value: f64) -> String {
    match value {
        v if v >= 999_500.0 => format!("{:.2} M", v / 1e6),
        v if v >= 9_995.0 => format!("{:.1} k", v / 1e3),
        v if v >= 99.95 => format!("{v:.0}"),
        v if v >= 9.995 => format!("{v:.1}"),
        v if v.fract() == 0.0 => format!("{v:.0}"),
        v => format!("{v:.2}"),
    }
}

/// Returns the median (the lower one for an even count), or `None` if `values` is empty.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) / 2).copied()
}

/// Returns the delay at quantile `share` in ms, or `None` if `delays` is empty.
pub(crate) fn quantile_ms(mut delays: Vec<Duration>, share: f64) -> Option<f64> {
    delays.sort_unstable();
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
    let at = (delays.len() as f64 * share) as usize;
    delays.get(at.min(delays.len().saturating_sub(1))).map(|delay| delay.as_secs_f64() * 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_with_three_significant_digits() {
        let cases = [
            (3_400_000.0, "3.40 M"),
            (11_900.0, "11.9 k"),
            (862.0, "862"),
            (12.34, "12.3"),
            (0.0, "0"),
            (1.04, "1.04"),
        ];
        for (value, text) in cases {
            assert_eq!(shown(value), text);
        }
    }

    #[test]
    fn median_and_quantile_pick_the_expected_value() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(Vec::new()), None);
        let delays: Vec<Duration> = (1..=100).rev().map(Duration::from_millis).collect();
        assert_eq!(quantile_ms(delays.clone(), 0.5), Some(51.0));
        assert_eq!(quantile_ms(delays, 0.99), Some(100.0));
    }
}
