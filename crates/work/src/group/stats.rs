//! The counters of one worker and of a whole group, for the application and for its metrics recorder.

use metrics::{Counter, Gauge};
use peerchannel::Mesh;

use super::frames::Outcome;
use super::{GroupStatus, Settings};

/// The state of one worker in a consumer group. Its counters start at zero when it joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ConsumerStats {
    /// Jobs that this worker has acknowledged.
    pub acknowledged: u64,
    /// Attempts that failed on this worker.
    pub failed: u64,
    /// Dead letters that this worker published as the group's dispatcher.
    pub dead_letters: u64,
    /// Messages that this worker found missing as the group's dispatcher.
    pub lost: u64,
    /// Jobs that this worker holds now.
    pub running: usize,
    /// Results of this worker that no stored checkpoint includes yet.
    pub unsaved: usize,
}

/// The name and the description of a metric. The names of counters end in `_total`.
type Metric = (&'static str, &'static str);

type Read = fn(&GroupStatus) -> u64;

const WORKER_METRICS: [Metric; 6] = [
    ("peerchannel_jobs_acknowledged_total", "Jobs that this worker acknowledged"),
    ("peerchannel_jobs_failed_total", "Attempts that failed on this worker"),
    ("peerchannel_jobs_dead_letters_total", "Dead letters that this worker published"),
    ("peerchannel_jobs_lost_total", "Messages that this worker found missing"),
    ("peerchannel_jobs_running", "Jobs that this worker holds"),
    ("peerchannel_jobs_unsaved", "Results of this worker that are not stored yet"),
];

#[rustfmt::skip] // A table.
const GROUP_METRICS: [(Metric, Read); 10] = [
    (("peerchannel_group_backlog", "Unfinished jobs, up to the limit of the count"), |it| it.backlog.messages),
    (("peerchannel_group_backlog_exact", "0 if that limit was reached, or an archive did not answer"), |it| it.backlog.is_exact.into()),
    (("peerchannel_group_scheduled", "Jobs in the backlog that are not due yet"), |it| it.backlog.scheduled),
    (("peerchannel_group_oldest_age_seconds", "Time since the oldest due job was published or became due"), |it| it.backlog.oldest_age.as_secs()),
    (("peerchannel_group_workers", "Running workers"), |it| it.workers.len() as u64),
    (("peerchannel_group_paused", "1 if the group is paused"), |it| it.is_paused.into()),
    (("peerchannel_group_dead_letters", "Dead letters that were not retried or dropped"), |it| it.dead_letters),
    (("peerchannel_group_acknowledged_total", "Jobs that the group acknowledged"), |it| it.acknowledged),
    (("peerchannel_group_retries_total", "Attempts after a job's first"), |it| it.retries),
    (("peerchannel_group_lost_total", "Jobs that expired or were purged"), |it| it.lost),
];

/// Updates a [`ConsumerStats`] and the corresponding metrics.
#[derive(Debug)]
pub(super) struct Recorder {
    stats: ConsumerStats,
    acknowledged: Counter,
    failed: Counter,
    dead_letters: Counter,
    lost: Counter,
    running: Gauge,
    unsaved: Gauge,
}

impl Recorder {
    pub(super) fn new(Settings { mesh, names, .. }: &Settings) -> Self {
        let labels = [
            ("mesh", mesh.mesh_name().to_string()),
            ("node", mesh.node_id().short()),
            ("group", names.group().to_owned()),
            ("channel", names.selection().to_owned()),
        ];
        let counter = |(name, about): Metric| {
            metrics::describe_counter!(name, about);
            metrics::counter!(name, &labels)
        };
        let gauge = |(name, about): Metric| {
            metrics::describe_gauge!(name, about);
            metrics::gauge!(name, &labels)
        };
        let [acknowledged, failed, dead_letters, lost, running, unsaved] = WORKER_METRICS;
        Self {
            stats: ConsumerStats::default(),
            acknowledged: counter(acknowledged),
            failed: counter(failed),
            dead_letters: counter(dead_letters),
            lost: counter(lost),
            running: gauge(running),
            unsaved: gauge(unsaved),
        }
    }

    pub(super) const fn stats(&self) -> ConsumerStats {
        self.stats
    }

    pub(super) fn count_result(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Acknowledged => add(&mut self.stats.acknowledged, &self.acknowledged, 1),
            Outcome::Failed => add(&mut self.stats.failed, &self.failed, 1),
            Outcome::Running | Outcome::Released => {}
        }
    }

    pub(super) fn count_dead_letter(&mut self) {
        add(&mut self.stats.dead_letters, &self.dead_letters, 1);
    }

    pub(super) fn count_lost(&mut self, messages: u64) {
        add(&mut self.stats.lost, &self.lost, messages);
    }

    pub(super) fn set_load(&mut self, running: usize, unsaved: usize) {
        (self.stats.running, self.stats.unsaved) = (running, unsaved);
        self.running.set(u32::try_from(running).unwrap_or(u32::MAX));
        self.unsaved.set(u32::try_from(unsaved).unwrap_or(u32::MAX));
    }
}

/// Updates the metrics of a whole group. Without a status, the group was deleted.
#[expect(clippy::cast_precision_loss, reason = "gauges are floats, and these counts are far below 2^52")]
pub(super) fn record_group(mesh: &Mesh, group: &str, channel: &str, status: Option<&GroupStatus>) {
    let labels = [
        ("mesh", mesh.mesh_name().to_string()),
        ("group", group.to_owned()),
        ("channel", channel.to_owned()),
    ];
    for ((name, about), read) in GROUP_METRICS {
        let value = status.map_or(0, read);
        if name.ends_with("_total") {
            metrics::describe_counter!(name, about);
            metrics::counter!(name, &labels).absolute(value);
        } else {
            metrics::describe_gauge!(name, about);
            metrics::gauge!(name, &labels).set(value as f64);
        }
    }
}

fn add(total: &mut u64, counter: &Counter, count: u64) {
    *total = total.saturating_add(count);
    counter.increment(count);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_page_is_current() {
        let mut page = String::from(
            "# Metrics of consumer groups\n\n<!-- Generated by `cargo xtask book --update`. -->\n",
        );
        let of_groups = GROUP_METRICS.map(|(metric, _)| metric);
        for (heading, metrics) in [("A worker", &WORKER_METRICS[..]), ("A whole group", &of_groups)] {
            page += &format!("\n## {heading}\n\n| Metric | Kind | Meaning |\n|---|---|---|\n");
            for (name, about) in metrics {
                let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
                page += &format!("| `{name}` | {kind} | {about} |\n");
            }
        }
        expect_test::expect_file!["../../../../docs/reference/metrics/groups.md"].assert_eq(&page);
    }
}
