//! The counters of one worker, for the application and for its metrics recorder.

use metrics::{Counter, Gauge};

use super::Settings;
use super::frames::Outcome;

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
pub(super) type Metric = (&'static str, &'static str);

pub(super) const WORKER_METRICS: [Metric; 6] = [
    ("peerchannel_jobs_acknowledged_total", "Jobs that this worker acknowledged"),
    ("peerchannel_jobs_failed_total", "Attempts that failed on this worker"),
    ("peerchannel_jobs_dead_letters_total", "Dead letters that this worker published"),
    ("peerchannel_jobs_lost_total", "Messages that this worker found missing"),
    ("peerchannel_jobs_running", "Jobs that this worker holds"),
    ("peerchannel_jobs_unsaved", "Results of this worker that are not stored yet"),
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

fn add(total: &mut u64, counter: &Counter, count: u64) {
    *total = total.saturating_add(count);
    counter.increment(count);
}
