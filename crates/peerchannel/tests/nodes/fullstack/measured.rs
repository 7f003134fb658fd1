//! The metrics by which the full-stack test compares real nodes with the simulator.

/// The metrics of one run. Each field name ends in its unit.
#[derive(Debug, Clone, Default)]
pub(crate) struct Measured {
    /// Time from the first node's start until every node has a neighbor.
    pub(crate) all_online_s: f64,
    /// Median time from a node's start to its first neighbor.
    pub(crate) joining_p50_s: f64,
    /// Mean number of neighbors once the topology is stable.
    pub(crate) degree: f64,
    /// Median latency from publication to delivery.
    pub(crate) latency_p50_ms: f64,
    pub(crate) latency_p99_ms: f64,
    /// Median latency from publication to a message's last delivery.
    pub(crate) last_p50_ms: f64,
    /// Copies received per delivered message.
    pub(crate) copies: f64,
    /// Bytes sent per second and node while nothing is published.
    pub(crate) idle_bytes_s: f64,
    /// Bytes sent per second, node and neighbor while nothing is published.
    pub(crate) idle_bytes_s_link: f64,
    /// Mean time from a crash until a neighbor detects it. These times cluster at both ends of their
    /// range, between which a median would jump.
    pub(crate) neighbor_notice_mean_s: f64,
    pub(crate) neighbor_notice_max_s: f64,
    /// Time from a crash until the last member reports the failure, as the maximum over all crashes.
    pub(crate) last_notice_s: f64,
}

/// One named metric.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) value: f64,
    /// Whether the simulator's result must match the full stack's for this metric. Other metrics vary too
    /// much between runs.
    pub(crate) must_agree: bool,
}

impl Measured {
    /// Returns the mean of each metric.
    pub(crate) fn mean(all: &[Self]) -> Self {
        let of = |number: fn(&Self) -> f64| mean(all.iter().map(number));
        Self {
            all_online_s: of(|m| m.all_online_s),
            joining_p50_s: of(|m| m.joining_p50_s),
            degree: of(|m| m.degree),
            latency_p50_ms: of(|m| m.latency_p50_ms),
            latency_p99_ms: of(|m| m.latency_p99_ms),
            last_p50_ms: of(|m| m.last_p50_ms),
            copies: of(|m| m.copies),
            idle_bytes_s: of(|m| m.idle_bytes_s),
            idle_bytes_s_link: of(|m| m.idle_bytes_s_link),
            neighbor_notice_mean_s: of(|m| m.neighbor_notice_mean_s),
            neighbor_notice_max_s: of(|m| m.neighbor_notice_max_s),
            last_notice_s: of(|m| m.last_notice_s),
        }
    }

    /// Returns every metric with its name.
    pub(crate) fn rows(&self) -> [Row; 12] {
        let informational = |name, value| Row { name, value, must_agree: false };
        let required = |name, value| Row { name, value, must_agree: true };
        [
            required("all online, s", self.all_online_s),
            informational("joining p50, s", self.joining_p50_s),
            required("degree", self.degree),
            required("latency p50, ms", self.latency_p50_ms),
            required("latency p99, ms", self.latency_p99_ms),
            informational("last arrival p50, ms", self.last_p50_ms),
            required("copies per delivery", self.copies),
            required("idle, B/s per node", self.idle_bytes_s),
            required("idle, B/s per link end", self.idle_bytes_s_link),
            required("crash seen by a neighbor mean, s", self.neighbor_notice_mean_s),
            required("crash seen by a neighbor max, s", self.neighbor_notice_max_s),
            required("crash seen by the last member, s", self.last_notice_s),
        ]
    }
}

/// Returns the quantile `share` (0 to 1) of the values, or 0 if there are none.
pub(crate) fn percentile(values: impl IntoIterator<Item = f64>, share: f64) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let index = (values.len().saturating_sub(1) as f64 * share).round() as usize;
    values.get(index).copied().unwrap_or(0.0)
}

pub(crate) fn mean(values: impl IntoIterator<Item = f64>) -> f64 {
    let (mut sum, mut count) = (0.0, 0.0);
    for value in values {
        (sum, count) = (sum + value, count + 1.0);
    }
    if count > 0.0 { sum / count } else { 0.0 }
}
