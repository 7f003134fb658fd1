//! Scenarios: runs and their targets, stored as TOML files.
//!
//! A file describes the nodes, the network and the faults, which become a [`Plan`], and the values to reach
//! ([`Target`]). This module owns the format. Every key is validated before anything runs, and an unknown or
//! out-of-range one is rejected with its line, its name and the expected value. `report::METRICS` defines the
//! metrics, and the world executes the plan.
//!
//! A variant states only its differences: `extends = "crash-30"` inherits from that scenario in the same
//! folder, and the file's own keys override it, table by table. Lists (events, targets) are replaced as a
//! whole. `judge = false` shows the targets' rows without checking their bounds.

mod event;
mod file;
mod shelf;
mod target;
mod values;

use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::plan::{Plan, PlanError};

pub use self::shelf::{Shelf, find};
pub use self::target::{Bound, Over, Target};

/// A named plan with its targets.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Scenario {
    /// The file's name without `.toml`.
    pub name: String,
    /// The command-line argument that selects the scenario: its name in the scenario folder, or a path.
    pub place: String,
    /// A one-line title.
    pub title: String,
    /// A description of what the scenario demonstrates, and the rationale for its targets.
    pub shows: String,
    /// Number of seeds needed to evaluate the scenario. Default 10.
    pub seeds: usize,
    /// The plan to run, with seed 1.
    pub plan: Plan,
    /// The targets to meet.
    pub targets: Vec<Target>,
}

/// Command-line overrides for a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Overrides {
    /// Nodes at the start.
    pub nodes: Option<usize>,
    /// Virtual time of the run.
    pub duration: Option<Duration>,
}

/// An error from loading a scenario. The message names the file, the location and the remedy.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ScenarioError {
    /// No scenario of this name, and no file.
    #[error("no scenario `{name}` and no such file: `cargo xtask sim --list` names them{}", did_you_mean(.near))]
    Unknown {
        /// The requested name.
        name: String,
        /// The most similar known name.
        near: Option<String>,
    },
    /// The file cannot be read.
    #[error("{}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The text is not a scenario.
    #[error("scenario {name}: {why}")]
    Invalid {
        /// The scenario's name.
        name: String,
        /// The location and cause, possibly with the offending lines.
        why: String,
    },
    /// The scenario's values are valid individually, but not in combination.
    #[error("scenario {name}: {source}")]
    Plan {
        /// The scenario's name.
        name: String,
        /// The validation error.
        source: PlanError,
    },
}

fn did_you_mean(near: &Option<String>) -> String {
    near.as_ref().map_or_default(|name| format!("; did you mean `{name}`?"))
}

impl Scenario {
    /// Parses a scenario. `base` returns the text of a scenario that this one extends.
    ///
    /// # Errors
    /// [`ScenarioError::Invalid`], [`ScenarioError::Plan`], or an error from `base`.
    pub fn parse(
        name: &str,
        text: &str,
        base: impl Fn(&str) -> Result<String, ScenarioError>,
    ) -> Result<Self, ScenarioError> {
        let invalid = |why: String| ScenarioError::Invalid { name: name.to_owned(), why };
        let file = file::read(name, text, &base)?;
        let scenario = file.scenario(name).map_err(invalid)?;
        scenario.plan.validate().map_err(|source| ScenarioError::Plan { name: name.to_owned(), source })?;
        Ok(scenario)
    }

    /// Returns the plan for `seed`, including the command that reproduces it.
    ///
    /// # Errors
    /// [`ScenarioError::Plan`] if the overrides do not fit the scenario.
    pub fn plan(&self, seed: u64, overrides: Overrides) -> Result<Plan, ScenarioError> {
        let mut plan = self.plan.clone();
        plan.seed = seed;
        plan.nodes = overrides.nodes.unwrap_or(plan.nodes);
        plan.duration = overrides.duration.unwrap_or(plan.duration);
        plan.replay = self.command(overrides, &format!("--seed {seed}"));
        plan.validate().map_err(|source| ScenarioError::Plan { name: self.name.clone(), source })?;
        Ok(plan)
    }

    /// Returns the command that runs this scenario with the given overrides and extra options.
    #[must_use]
    pub fn command(&self, overrides: Overrides, options: &str) -> String {
        let mut command = format!("cargo xtask sim {}", self.place);
        if let Some(nodes) = overrides.nodes.filter(|nodes| *nodes != self.plan.nodes) {
            command += &format!(" --nodes {nodes}");
        }
        if let Some(duration) = overrides.duration.filter(|duration| *duration != self.plan.duration) {
            command += &format!(" --minutes {}", duration.as_secs_f64() / 60.0);
        }
        if !options.is_empty() {
            command += &format!(" {options}");
        }
        command
    }
}

#[cfg(test)]
mod tests;
