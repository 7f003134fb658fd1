//! The directory benchmark's metrics and targets, and their output as a table and as the JSON that
//! `cargo xtask bench` records.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::{Value, json};

/// A measured quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    ResolvesPerSecond,
    ResolveCpuUs,
    ClientCpuUs,
    ResolveP50Ms,
    ResolveP99Ms,
    RegistrationsPerSecond,
    MemoryMb,
    StartSeconds,
}

/// The results of one run.
pub(crate) type Figures = BTreeMap<Metric, f64>;

#[derive(Debug, Clone, Copy)]
enum Target {
    AtLeast(f64),
    AtMost(f64),
}

impl Metric {
    const ALL: [Self; 8] = [
        Self::ResolvesPerSecond,
        Self::ResolveCpuUs,
        Self::ClientCpuUs,
        Self::ResolveP50Ms,
        Self::ResolveP99Ms,
        Self::RegistrationsPerSecond,
        Self::MemoryMb,
        Self::StartSeconds,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::ResolvesPerSecond => "resolves_per_second",
            Self::ResolveCpuUs => "resolve_cpu_us",
            Self::ClientCpuUs => "client_cpu_us",
            Self::ResolveP50Ms => "resolve_p50_ms",
            Self::ResolveP99Ms => "resolve_p99_ms",
            Self::RegistrationsPerSecond => "registrations_per_second",
            Self::MemoryMb => "memory_mb",
            Self::StartSeconds => "start_s",
        }
    }

    const fn title(self) -> &'static str {
        match self {
            Self::ResolvesPerSecond => "resolves/s",
            Self::ResolveCpuUs => "CPU us of the directory per resolve",
            Self::ClientCpuUs => "CPU us of the client per resolve",
            Self::ResolveP50Ms => "resolve p50 at half of that load, ms",
            Self::ResolveP99Ms => "resolve p99 at half of that load, ms",
            Self::RegistrationsPerSecond => "durable registrations/s",
            Self::MemoryMb => "memory at most, MB",
            Self::StartSeconds => "serves after its start, s",
        }
    }

    const fn wanted(self) -> Option<Target> {
        match self {
            Self::ResolvesPerSecond => Some(Target::AtLeast(20_000.0)),
            Self::ResolveP99Ms => Some(Target::AtMost(5.0)),
            Self::RegistrationsPerSecond => Some(Target::AtLeast(5_000.0)),
            Self::MemoryMb => Some(Target::AtMost(1_000.0)),
            Self::ResolveCpuUs | Self::ClientCpuUs | Self::ResolveP50Ms | Self::StartSeconds => None,
        }
    }
}

impl Target {
    fn holds(self, value: f64) -> bool {
        match self {
            Self::AtLeast(least) => value >= least,
            Self::AtMost(most) => value <= most,
        }
    }

    fn text(self) -> String {
        match self {
            Self::AtLeast(least) => format!(">= {}", shown(least)),
            Self::AtMost(most) => format!("<= {}", shown(most)),
        }
    }
}

/// The results of all runs.
pub(crate) struct Report {
    title: String,
    runs: Vec<Figures>,
}

impl Report {
    pub(crate) fn new(registrations: usize, meshes: usize) -> Self {
        let title = format!(
            "A directory of {registrations} registrations in {meshes} meshes, its clients on the same \
             machine; store: a file, synced to the disk (fdatasync) before a registration is acknowledged"
        );
        Self { title, runs: Vec::new() }
    }

    pub(crate) fn add(&mut self, figures: Figures) {
        self.runs.push(figures);
    }

    /// Returns the median over all runs (the lower one for an even count).
    fn median(&self, metric: Metric) -> Option<f64> {
        let mut values: Vec<f64> = self.runs.iter().filter_map(|run| run.get(&metric).copied()).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len().saturating_sub(1) / 2).copied()
    }

    fn medians(&self) -> impl Iterator<Item = (Metric, f64)> {
        Metric::ALL.into_iter().filter_map(|metric| Some((metric, self.median(metric)?)))
    }

    pub(crate) fn meets_targets(&self) -> bool {
        self.medians().all(|(metric, median)| metric.wanted().is_none_or(|wanted| wanted.holds(median)))
    }

    pub(crate) fn table(&self) -> String {
        let mut text = format!("{}; median of {}\n", self.title, self.runs.len());
        for (metric, median) in self.medians() {
            let wanted = metric.wanted();
            let mark = if wanted.is_some_and(|wanted| !wanted.holds(median)) { "!" } else { " " };
            let wanted = wanted.map_or(String::new(), |wanted| format!("  wanted {}", wanted.text()));
            let line = format!("  {:<38}{:>10}{mark}{wanted}", metric.title(), shown(median));
            let _ = writeln!(text, "{}", line.trim_end());
        }
        text
    }

    /// Returns the report in the JSON format of `benches/rivals`, from which `cargo xtask bench --record`
    /// builds its tables.
    pub(crate) fn json(&self) -> Value {
        let medians = self.medians().map(|(metric, median)| {
            json!({
                "metric": metric.name(),
                "title": metric.title(),
                "median": median,
                "shown": shown(median),
                "met": metric.wanted().map(|wanted| wanted.holds(median)),
                "target": metric.wanted().map(Target::text),
            })
        });
        let runs = self.runs.iter().map(|run| {
            let figures: BTreeMap<&str, f64> =
                run.iter().map(|(metric, value)| (metric.name(), *value)).collect();
            json!({ "figures": figures })
        });
        let ours = json!({
            "system": "ours",
            "medians": medians.collect::<Vec<_>>(),
            "runs": runs.collect::<Vec<_>>(),
        });
        json!({ "rows": [{ "row": "resolver", "title": self.title, "systems": [ours] }] })
    }
}

/// Formats a number for display.
fn shown(value: f64) -> String {
    match value {
        v if v >= 9_995.0 => format!("{:.1} k", v / 1e3),
        v if v >= 99.95 || v.fract() == 0.0 => format!("{v:.0}"),
        v if v >= 9.995 => format!("{v:.1}"),
        v => format!("{v:.2}"),
    }
}
