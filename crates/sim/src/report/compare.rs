//! Comparison of two simulation reports: what changed, by how much, and whether the change is significant.
//!
//! Runs of different code are independent samples even with equal seeds, because one early difference changes
//! everything after it. The comparison therefore uses Welch's test. The difference of the means is
//! significant only if it exceeds twice its standard error. If either report has only one seed, there is no
//! verdict.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::{Better, Metric, Report, Row, Side, Summary, Table, Unit};

/// A row-by-row comparison of an earlier report with a later one.
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    /// The rows common to both reports, in the later report's order.
    pub rows: Vec<Compared>,
    /// Human-readable warnings about differences that limit comparability.
    pub cautions: Vec<String>,
}

/// One row compared between two reports.
#[derive(Debug, Clone, PartialEq)]
pub struct Compared {
    /// The row's description.
    pub what: String,
    before: Row,
    after: Row,
    /// Relative change of the mean; `None` if either mean is missing or the earlier one is 0.
    pub relative: Option<f64>,
    /// The verdict on the change.
    pub change: Change,
}

/// The verdict on a difference between two reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// A significant improvement.
    Better,
    /// A significant regression.
    Worse,
    /// No significant difference.
    Same,
    /// No verdict, because a report has only one seed or did not measure the metric.
    Unknown,
}

impl Change {
    /// Returns a short label.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::Better => "better",
            Self::Worse => "WORSE",
            Self::Same => "same",
            Self::Unknown => "too few seeds",
        }
    }

    fn between(before: &Summary, after: &Summary, better: Better) -> Self {
        let difference = after.mean - before.mean;
        if difference == 0.0 {
            return Self::Same;
        }
        if before.seeds < 2 || after.seeds < 2 {
            return Self::Unknown;
        }
        let error = |side: &Summary| side.deviation.powi(2) / side.seeds as f64;
        if difference.abs() <= 2.0 * (error(before) + error(after)).sqrt() {
            return Self::Same;
        }
        if (difference < 0.0) == (better == Better::Less) { Self::Better } else { Self::Worse }
    }
}

impl Comparison {
    /// Compares an earlier report with a later one.
    #[must_use]
    pub fn of(before: &Report, after: &Report) -> Self {
        let compared = |after: &Row| {
            let same = |row: &&Row| row.metric == after.metric && row.what == after.what;
            let before = before.rows.iter().find(same)?;
            let (relative, change) = match (&before.summary, &after.summary) {
                (Some(old), Some(new)) => {
                    let relative = (old.mean != 0.0).then(|| (new.mean - old.mean) / old.mean.abs());
                    // A change in the number of seeds without a value outweighs the mean of the others.
                    let change = match after.unmeasured().cmp(&before.unmeasured()) {
                        Ordering::Greater => Change::Worse,
                        Ordering::Less => Change::Better,
                        Ordering::Equal => Change::between(old, new, after.better),
                    };
                    (relative, change)
                }
                _ => (None, Change::Unknown),
            };
            let (before, after) = (before.clone(), after.clone());
            Some(Compared { what: after.what.clone(), before, after, relative, change })
        };
        let rows = after.rows.iter().filter_map(compared).collect();
        let mut cautions = Vec::new();
        let mut differs = |what: &str, old: String, new: String| {
            if old != new {
                cautions.push(format!("{what} differs: {old} before, {new} now"));
            }
        };
        differs("the scenario", before.scenario.clone(), after.scenario.clone());
        differs("the number of nodes", before.nodes.to_string(), after.nodes.to_string());
        differs("the virtual time", format!("{} s", before.duration_s), format!("{} s", after.duration_s));
        differs("the number of seeds", before.runs.len().to_string(), after.runs.len().to_string());
        Self { rows, cautions }
    }

    /// Returns whether a row regressed significantly, or a previously met target is now missed.
    #[must_use]
    pub fn is_worse(&self) -> bool {
        use super::Verdict::{Met, Missed};
        self.rows.iter().any(|row| {
            row.change == Change::Worse || (row.before.verdict == Met && row.after.verdict == Missed)
        })
    }

    /// Formats the comparison as a text table.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut table = Table::new([
            ("what", Side::Left),
            ("before", Side::Right),
            ("now", Side::Right),
            ("change", Side::Right),
            ("", Side::Left),
            ("verdict", Side::Left),
        ]);
        for Compared { what, before, after, relative, change } in &self.rows {
            let unit = Metric::named(&after.metric).map_or(Unit::Plain, |metric| metric.unit);
            let mean = |row: &Row| row.summary.map_or("-".to_owned(), |summary| unit.show(summary.mean));
            let verdict = match (before.verdict.word(), after.verdict.word()) {
                (old, new) if old == new => new.to_owned(),
                (old, new) => format!("{old} -> {new}"),
            };
            table.push([
                what.clone(),
                mean(before),
                mean(after),
                relative.map_or("-".to_owned(), |share| format!("{:+.1} %", share * 100.0)),
                change.words().to_owned(),
                verdict,
            ]);
        }
        let mut text = table.to_text();
        for caution in &self.cautions {
            text += &format!("caution: {caution}\n");
        }
        text
    }
}
