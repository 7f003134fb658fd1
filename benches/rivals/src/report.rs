//! The results of all runs: medians, ratios against the targets, the table and the JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::figures::{Metric, median, shown};
use crate::rows::ROWS;
use crate::spawn::Outcome;
use crate::systems::System;
use crate::target::{Bound, Reference, Target};

const METRIC_WIDTH: usize = 28;
const WIDTH: usize = 11;

/// The results of all benchmark runs, by workload (as an index into [`ROWS`]) and system.
#[derive(Debug, Default)]
pub(crate) struct Report {
    runs: BTreeMap<(usize, System), Vec<Outcome>>,
}

/// A median compared with its target.
#[derive(Debug, Clone, Copy)]
struct Verdict {
    ratio: f64,
    bound: Bound,
}

impl Report {
    pub(crate) fn add(&mut self, row: usize, system: System, outcome: Outcome) {
        self.runs.entry((row, system)).or_default().push(outcome);
    }

    pub(crate) fn table(&self) -> String {
        let systems: BTreeSet<System> = self.runs.keys().map(|(_, system)| *system).collect();
        let mut text = format!("{:<METRIC_WIDTH$}", "");
        for system in &systems {
            let _ = write!(text, "{:>WIDTH$}", system.name());
        }
        text += "  ratio (target) of ours; of unsigned\n";
        for row in self.rows() {
            let runs = self.of_row(row).map(|(_, runs)| runs.len()).max().unwrap_or(0);
            let _ = writeln!(text, "\n{}: {}; median of {runs}", ROWS[row].name, ROWS[row].title());
            for metric in self.metrics(row) {
                let mut line = format!("  {:<width$}", metric.title(), width = METRIC_WIDTH - 2);
                for system in &systems {
                    let value = self.median(row, *system, metric).map_or("-".to_owned(), shown);
                    let missed = self.verdicts(row, *system, metric).any(|verdict| !verdict.holds());
                    let _ =
                        write!(line, "{value:>width$}{}", if missed { "!" } else { " " }, width = WIDTH - 1);
                }
                let verdicts = systems.iter().flat_map(|system| self.verdicts(row, *system, metric));
                line += &format!("  {}", verdicts.map(Verdict::text).collect::<Vec<_>>().join("; "));
                let _ = writeln!(text, "{}", line.trim_end());
            }
            for (system, runs) in self.of_row(row) {
                let failures: Vec<&str> = runs.iter().filter_map(Outcome::failure).collect();
                if let Some(why) = failures.first() {
                    let (name, failed, all) = (system.name(), failures.len(), runs.len());
                    let _ = writeln!(text, "  {name}: {failed} of {all} runs failed: {why}");
                }
            }
        }
        text
    }

    /// Returns the medians, the verdicts and every run as JSON.
    pub(crate) fn json(&self) -> Value {
        let rows = self.rows().into_iter().map(|row| {
            let systems = self.of_row(row).map(|(system, runs)| {
                let medians = self.metrics(row).into_iter().filter_map(|metric| {
                    let median = self.median(row, system, metric)?;
                    let verdicts = || self.verdicts(row, system, metric);
                    Some(json!({
                        "metric": metric,
                        "title": metric.title(),
                        "median": median,
                        "shown": shown(median),
                        "met": verdicts().map(Verdict::holds).reduce(|all, holds| all && holds),
                        "target": verdicts().map(Verdict::text).reduce(|all, text| format!("{all}, {text}")),
                    }))
                });
                json!({ "system": system.name(), "medians": medians.collect::<Vec<_>>(), "runs": runs })
            });
            json!({ "row": ROWS[row].name, "title": ROWS[row].title(), "systems": systems.collect::<Vec<_>>() })
        });
        json!({ "rows": rows.collect::<Vec<_>>() })
    }

    /// Describes each run of this library that failed or broke a guarantee. A median could hide such runs.
    pub(crate) fn faults(&self) -> Vec<String> {
        let ours = self.runs.iter().filter(|((_, system), _)| system.is_ours());
        let faults = ours.flat_map(|((row, system), runs)| {
            runs.iter().filter_map(|run| {
                let why = match run {
                    Outcome::Failed(why) => why.clone(),
                    Outcome::Figures(figures) => {
                        let (metric, value) =
                            figures.iter().find(|(metric, value)| metric.is_fault(**value))?;
                        format!("{} is {value}", metric.title())
                    }
                };
                Some(format!("{}, {}: {why}", ROWS[*row].name, system.name()))
            })
        });
        faults.collect()
    }

    /// Returns the number of missed targets.
    pub(crate) fn missed(&self) -> usize {
        let verdicts = self.runs.keys().flat_map(|&(row, system)| {
            ROWS[row].targets.iter().filter_map(move |target| self.verdict(row, system, target))
        });
        verdicts.filter(|verdict| !verdict.holds()).count()
    }

    fn median(&self, row: usize, system: System, metric: Metric) -> Option<f64> {
        let runs = self.runs.get(&(row, system))?;
        median(runs.iter().filter_map(|run| run.figures()?.get(&metric).copied()).collect())
    }

    fn verdicts(&self, row: usize, system: System, metric: Metric) -> impl Iterator<Item = Verdict> {
        let targets = ROWS[row].targets.iter().filter(move |target| target.metric == metric);
        targets.filter_map(move |target| self.verdict(row, system, target))
    }

    /// Compares a median with a target. Returns `None` if the target does not apply to `system`, or its
    /// reference was not measured.
    fn verdict(&self, row: usize, system: System, target: &Target) -> Option<Verdict> {
        let (metric, bound) = (target.metric, target.bound_for(system)?);
        let reference = match bound.reference() {
            Reference::System(other) => self.median(row, other, metric)?,
            Reference::Row(name) => {
                self.median(ROWS.iter().position(|row| row.name == name)?, system, metric)?
            }
            Reference::One => 1.0,
        };
        Some(Verdict { ratio: self.median(row, system, metric)? / reference, bound })
    }

    fn rows(&self) -> BTreeSet<usize> {
        self.runs.keys().map(|(row, _)| *row).collect()
    }

    fn of_row(&self, row: usize) -> impl Iterator<Item = (System, &Vec<Outcome>)> {
        self.runs.iter().filter(move |((at, _), _)| *at == row).map(|((_, system), runs)| (*system, runs))
    }

    fn metrics(&self, row: usize) -> BTreeSet<Metric> {
        let figures = self.of_row(row).flat_map(|(_, runs)| runs).filter_map(Outcome::figures);
        figures.flat_map(|figures| figures.keys().copied()).collect()
    }
}

impl Verdict {
    fn holds(self) -> bool {
        self.bound.holds(self.ratio)
    }

    fn text(self) -> String {
        format!("{:.2} ({})", self.ratio, self.bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::Figures;

    fn add(report: &mut Report, row: &str, system: System, metric: Metric, values: &[f64]) {
        let row = ROWS.iter().position(|known| known.name == row).unwrap();
        for value in values {
            report.add(row, system, Outcome::Figures(Figures::from([(metric, *value)])));
        }
    }

    #[test]
    fn report_checks_each_target_against_medians_from_the_same_run() {
        let (mut report, rate) = (Report::default(), Metric::DeliveriesPerSecond);
        add(&mut report, "flood-64k-10", System::Raw, rate, &[10.0, 30.0, 20.0]);
        add(&mut report, "flood-64k-10", System::Zenoh, rate, &[8.0]);
        add(&mut report, "flood-64k-10", System::Ours, rate, &[10.0]);
        add(&mut report, "flood-64k-10", System::Unsigned, rate, &[12.0]);
        add(&mut report, "blast-64k-10", System::Ours, rate, &[5.0]);
        let table = report.table();
        assert!(table.contains("1.25 (>= 1 x zenoh); 0.60 (>= 0.75 x raw)"), "{table}");
        assert!(table.contains("0.50 (>= 0.9 x flood-64k-10)"), "{table}");
        assert_eq!(report.missed(), 2);
        assert_eq!(report.json()["rows"][0]["systems"][1]["medians"][0]["met"], true);
    }

    #[test]
    fn metric_with_two_targets_must_meet_both() {
        let mut report = Report::default();
        for (system, delay) in [(System::Raw, 1.0), (System::Zenoh, 4.0), (System::Ours, 4.0)] {
            add(&mut report, "lone-50", system, Metric::DelayP50Ms, &[delay]);
        }
        let ours = &report.json()["rows"][0]["systems"][1]["medians"][0];
        assert_eq!(ours["target"], "1.00 (<= 1.25 x zenoh), 4.00 (<= 3 x raw)");
        assert_eq!((ours["met"].as_bool(), report.missed()), (Some(false), 1));
    }

    #[test]
    fn report_lists_a_single_lossy_run_as_a_fault() {
        let mut report = Report::default();
        add(&mut report, "blast-10", System::Iroh, Metric::DeliveredShare, &[0.5]);
        add(&mut report, "blast-10", System::Ours, Metric::DeliveredShare, &[1.0, 0.99, 1.0]);
        assert_eq!(report.faults(), ["blast-10, ours: delivered share is 0.99"]);
    }
}
