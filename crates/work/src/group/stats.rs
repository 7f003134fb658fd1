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

/// Updates a [`ConsumerStats`] and the corresponding metrics (docs/operate/observability.md).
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
        let counter = |name: &'static str, about: &'static str| {
            metrics::describe_counter!(name, about);
            metrics::counter!(name, &labels)
        };
        let gauge = |name: &'static str, about: &'static str| {
            metrics::describe_gauge!(name, about);
            metrics::gauge!(name, &labels)
        };
        Self {
            stats: ConsumerStats::default(),
            acknowledged: counter(
                "peerchannel_jobs_acknowledged_total",
                "Jobs that this worker acknowledged",
            ),
            failed: counter("peerchannel_jobs_failed_total", "Attempts that failed on this worker"),
            dead_letters: counter(
                "peerchannel_jobs_dead_letters_total",
                "Dead letters that this worker published",
            ),
            lost: counter("peerchannel_jobs_lost_total", "Messages that this worker found missing"),
            running: gauge("peerchannel_jobs_running", "Jobs that this worker holds"),
            unsaved: gauge("peerchannel_jobs_unsaved", "Results of this worker that are not stored yet"),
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
    let gauge = |name: &'static str, about: &'static str, value: fn(&GroupStatus) -> u64| {
        metrics::describe_gauge!(name, about);
        metrics::gauge!(name, &labels).set(status.map_or(0, value) as f64);
    };
    let counter = |name: &'static str, about: &'static str, value: fn(&GroupStatus) -> u64| {
        metrics::describe_counter!(name, about);
        metrics::counter!(name, &labels).absolute(status.map_or(0, value));
    };
    gauge("peerchannel_group_backlog", "Unfinished jobs", |it| it.backlog.messages);
    gauge("peerchannel_group_backlog_exact", "0 if the backlog is a lower bound", |it| {
        it.backlog.is_exact.into()
    });
    gauge("peerchannel_group_scheduled", "Jobs that are not due yet", |it| it.backlog.scheduled);
    gauge("peerchannel_group_oldest_age_seconds", "Age of the oldest due job", |it| {
        it.backlog.oldest_age.as_secs()
    });
    gauge("peerchannel_group_workers", "Running workers", |it| it.workers.len() as u64);
    gauge("peerchannel_group_paused", "1 if the group is paused", |it| it.is_paused.into());
    gauge("peerchannel_group_dead_letters", "Dead letters that were not retried or dropped", |it| {
        it.dead_letters
    });
    counter("peerchannel_group_acknowledged_total", "Jobs that the group acknowledged", |it| it.acknowledged);
    counter("peerchannel_group_retries_total", "Attempts after a job's first", |it| it.retries);
    counter("peerchannel_group_lost_total", "Jobs that expired or were purged", |it| it.lost);
}

fn add(total: &mut u64, counter: &Counter, count: u64) {
    *total = total.saturating_add(count);
    counter.increment(count);
}
