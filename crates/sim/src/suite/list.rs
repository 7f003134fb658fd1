//! The list of the suite's scenarios, which is read from `suite.toml` beside the `scenarios` folder.

use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use thiserror::Error;

/// The scenarios that the suite runs, in the order in which the results page lists them.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Suite {
    /// Introductory text for the results page.
    #[serde(default)]
    pub words: String,
    /// The scenarios, in page order.
    #[serde(rename = "entry")]
    pub entries: Vec<Entry>,
}

/// One scenario of the suite.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The scenario's name.
    pub scenario: String,
    /// Initial number of nodes; default: the scenario's own. One scenario may have several rows of different
    /// sizes.
    pub nodes: Option<usize>,
    /// Number of seeds; default: the scenario's own. With zero, the suite skips the scenario and the page
    /// shows only its note. It can still be run by name.
    pub seeds: Option<usize>,
    /// Whether the page includes a plot of the scenario.
    #[serde(default)]
    pub picture: bool,
    /// A note on the results, for example to explain a missed target.
    #[serde(default)]
    pub note: String,
}

/// An error from loading the suite file.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SuiteError {
    /// The file cannot be read.
    #[error("{}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not a valid suite definition.
    #[error("suite.toml: {0}")]
    Invalid(#[from] toml::de::Error),
}

impl Suite {
    /// Parses the text of a suite file.
    ///
    /// # Errors
    /// [`SuiteError::Invalid`], which includes the offending line.
    pub fn parse(text: &str) -> Result<Self, SuiteError> {
        Ok(toml::from_str(text)?)
    }

    /// Loads the suite that ships with the simulator.
    ///
    /// # Errors
    /// [`SuiteError`].
    pub fn own() -> Result<Self, SuiteError> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("suite.toml");
        match fs::read_to_string(&path) {
            Ok(text) => Self::parse(&text),
            Err(source) => Err(SuiteError::Unreadable { path, source }),
        }
    }

    /// Retains only the named scenarios, in the suite's order.
    ///
    /// # Errors
    /// A message with the first name that is not in the suite.
    pub fn only(mut self, names: &[String]) -> Result<Self, String> {
        if let Some(unknown) =
            names.iter().find(|name| self.entries.iter().all(|entry| entry.scenario != **name))
        {
            let known: Vec<&str> = self.entries.iter().map(|entry| entry.scenario.as_str()).collect();
            return Err(format!("the suite has no row `{unknown}`; it has {}", known.join(", ")));
        }
        self.entries.retain(|entry| names.contains(&entry.scenario));
        Ok(self)
    }
}
