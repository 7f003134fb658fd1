//! Evaluation of runs: metrics over seeds, verdicts, tables, plots and comparisons.
//!
//! A [`Report`] covers the runs of one scenario with several seeds. It has a row per target, summarized over
//! the seeds and checked against its bound. It can be printed ([`Report::to_text`]), saved as versioned JSON
//! ([`Report::to_json`]) and compared with another ([`Comparison`]).
//!
//! A report passes if no seed violated an invariant and every target is met. A target that a run did not
//! measure counts as missed.

mod compare;
mod metrics;
mod picture;
mod summary;
mod table;
mod text;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::outcome::Outcome;
use crate::scenario::{Bound, Over, Overrides, Scenario, Target};

pub use self::compare::{Change, Compared, Comparison};
pub use self::metrics::{METRICS, Metric, Part, USUAL, Unit};
pub use self::picture::picture;
pub use self::summary::{Better, Summary, nearest_rank};
pub use self::table::{Side, Table};

/// Version of the report's JSON format. Incremented when a field is removed or changes its meaning, but not
/// when one is added.
pub const REPORT_VERSION: u32 = 1;

/// The runs of one scenario.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The version of the report's JSON format: see [`REPORT_VERSION`].
    pub version: u32,
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's title.
    pub title: String,
    /// The command that produces this report.
    pub command: String,
    /// The code fingerprint: a hash of the sources that determine a run, and the build profile.
    pub code: String,
    /// Nodes at the start.
    pub nodes: usize,
    /// Virtual time of each run, in seconds.
    pub duration_s: f64,
    /// A row per target, in the scenario's order.
    pub rows: Vec<Row>,
    /// A run per seed, in the order of the seeds.
    pub runs: Vec<Run>,
    /// The lower and upper bounds on a node's neighbor count, which are drawn in the plot of a run.
    pub neighbors: (usize, usize),
}

/// The results for one of a scenario's targets, over all seeds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Row {
    /// The row's description.
    pub what: String,
    /// The metric's name.
    pub metric: String,
    /// The direction in which the metric improves.
    pub better: Better,
    /// The target's bound, or `None` for a row that is only displayed.
    pub bound: Option<Bound>,
    /// Which statistic over the seeds (such as worst or mean) must meet the bound.
    pub over: Over,
    /// The metric's value in each run, in the order of the runs. `None` if the run did not measure it.
    pub values: Vec<Option<f64>>,
    /// Statistics over the seeds that measured the metric; `None` if none did.
    pub summary: Option<Summary>,
    /// Whether the target is met.
    pub verdict: Verdict,
}

/// The run of one seed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Run {
    /// The seed.
    pub seed: u64,
    /// The command that reproduces the run.
    pub replay: String,
    /// Whether every invariant held and every target was met by this seed alone.
    pub passed: bool,
    /// The run's results.
    pub outcome: Outcome,
}

/// Whether a row meets its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The target is reached.
    Met,
    /// The target is not reached, or a seed did not measure it.
    Missed,
    /// The row is informational and has no bound.
    Shown,
}

/// An error from reading or writing a report's JSON.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReportError {
    /// Not JSON, or not a report.
    #[error("not a report: {0}")]
    Unreadable(#[from] serde_json::Error),
    /// The report has a different format version.
    #[error("the report has layout {found}, this program reads {REPORT_VERSION}: make it again with --json")]
    Version {
        /// The version in the file.
        found: u64,
    },
}

impl Report {
    /// Evaluates the runs of a scenario against its targets.
    #[must_use]
    pub fn new(scenario: &Scenario, overrides: Overrides, code: &str, mut outcomes: Vec<Outcome>) -> Self {
        outcomes.sort_by_key(|outcome| outcome.seed);
        let rows: Vec<Row> = targets(scenario).iter().map(|target| Row::new(target, &outcomes)).collect();
        let runs = outcomes.into_iter().enumerate().map(|(index, outcome)| Run {
            seed: outcome.seed,
            replay: outcome.replay.clone(),
            passed: outcome.violations_total == 0 && rows.iter().all(|row| row.is_met_by(index)),
            outcome,
        });
        let runs: Vec<Run> = runs.collect();
        let config = &scenario.plan.config;
        Self {
            version: REPORT_VERSION,
            scenario: scenario.name.clone(),
            title: scenario.title.clone(),
            command: scenario.command(overrides, &seeds_option(&runs)),
            code: code.to_owned(),
            nodes: overrides.nodes.unwrap_or(scenario.plan.nodes),
            duration_s: overrides.duration.unwrap_or(scenario.plan.duration).as_secs_f64(),
            rows,
            runs,
            neighbors: (config.neighbors_low, config.neighbors_high),
        }
    }

    /// Whether no seed broke an invariant and every target is met.
    #[must_use]
    pub fn passes(&self) -> bool {
        !self.runs.is_empty()
            && self.violations() == 0
            && self.rows.iter().all(|row| row.verdict != Verdict::Missed)
    }

    /// Returns the number of invariant violations over all seeds.
    #[must_use]
    pub fn violations(&self) -> u64 {
        self.runs.iter().map(|run| run.outcome.violations_total).sum()
    }

    /// Returns the run to plot: the first that failed, or else the first.
    #[must_use]
    pub fn most_telling(&self) -> Option<&Run> {
        self.runs.iter().find(|run| !run.passed).or(self.runs.first())
    }

    /// Serializes the report as JSON.
    ///
    /// # Errors
    /// None in practice: every value of a report can be written as JSON.
    pub fn to_json(&self) -> Result<String, ReportError> {
        Ok(serde_json::to_string(self)? + "\n")
    }

    /// Reads what [`Report::to_json`] wrote.
    ///
    /// # Errors
    /// [`ReportError`].
    pub fn from_json(text: &str) -> Result<Self, ReportError> {
        #[derive(Deserialize)]
        struct Version {
            version: u64,
        }
        let Version { version } = serde_json::from_str(text)?;
        if version != u64::from(REPORT_VERSION) {
            return Err(ReportError::Version { found: version });
        }
        Ok(serde_json::from_str(text)?)
    }
}

/// Returns the options that select these runs' seeds: `--seed 3` for one, `--seeds 10` for the first ten.
fn seeds_option(runs: &[Run]) -> String {
    match runs {
        [only] => format!("--seed {}", only.seed),
        [first, ..] if first.seed != 1 => format!("--seed {} --seeds {}", first.seed, runs.len()),
        _ => format!("--seeds {}", runs.len()),
    }
}

/// Returns a scenario's targets, or the default metrics if it has none.
fn targets(scenario: &Scenario) -> Vec<Target> {
    if !scenario.targets.is_empty() {
        return scenario.targets.clone();
    }
    let usual = |name: &&str| {
        Metric::named(name).map(|metric| Target {
            what: metric.about().to_owned(),
            metric,
            part: Part::default(),
            bound: None,
            over: Over::default(),
        })
    };
    USUAL.iter().filter_map(usual).collect()
}

impl Row {
    fn new(target: &Target, outcomes: &[Outcome]) -> Self {
        let values: Vec<Option<f64>> =
            outcomes.iter().map(|outcome| target.metric.of(outcome, &target.part)).collect();
        let measured: Vec<f64> = values.iter().copied().flatten().collect();
        let summary = Summary::of(&measured, target.metric.better);
        let verdict = match (target.bound, &summary) {
            (None, _) => Verdict::Shown,
            (Some(bound), Some(summary))
                if measured.len() == values.len() && bound.holds(target.over.of(summary)) =>
            {
                Verdict::Met
            }
            (Some(_), _) => Verdict::Missed,
        };
        Self {
            what: target.what.clone(),
            metric: target.metric.name.to_owned(),
            better: target.metric.better,
            bound: target.bound,
            over: target.over,
            values,
            summary,
            verdict,
        }
    }

    /// Returns whether the run with index `run` meets this row's bound. Always returns `true` for a bound on
    /// the mean, because such a bound does not apply to a single run.
    fn is_met_by(&self, run: usize) -> bool {
        match (self.bound, self.over) {
            (None, _) | (Some(_), Over::Mean) => true,
            (Some(bound), _) => self.values[run].is_some_and(|value| bound.holds(value)),
        }
    }

    /// Returns the number of runs without a value.
    fn unmeasured(&self) -> usize {
        self.values.iter().filter(|value| value.is_none()).count()
    }

    fn unit(&self) -> Unit {
        Metric::named(&self.metric).map_or(Unit::Plain, |metric| metric.unit)
    }
}

#[cfg(test)]
mod tests;
