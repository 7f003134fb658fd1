//! Tells where an option was set, if an error names its flag and the user has not typed it.

use super::Cli;
use super::layers::{Settings, variable_name};

/// The options that come from a variable or the configuration file, each with a description of its source.
#[derive(Debug, Default)]
pub(crate) struct Origins(Vec<(String, String)>);

impl Origins {
    pub(crate) fn new(cli: &Cli, settings: &Settings) -> Self {
        let Some((_, options)) = cli.command.mesh() else { return Self::default() };
        let [typed, variables, file] =
            settings.sources(options.clone()).map(|(_, layer)| layer.to_table().unwrap_or_default());
        let mut origins = Vec::new();
        for key in variables.keys().filter(|key| !typed.contains_key(*key)) {
            origins.push((key.clone(), format!("the variable {}", variable_name(key))));
        }
        for key in file.keys().filter(|key| !typed.contains_key(*key) && !variables.contains_key(*key)) {
            origins.push((key.clone(), format!("the configuration file {}", settings.config_file)));
        }
        Self(origins)
    }

    /// Returns a line for each of the options that an error is about.
    pub(crate) fn notes(&self, error: &str) -> Vec<String> {
        let is_subject = |key: &str| {
            let rest = error.strip_prefix("--").and_then(|text| text.strip_prefix(key));
            rest.is_some_and(|rest| rest.starts_with([' ', ':'])) || error.contains(&format!("(--{key})"))
        };
        let named = self.0.iter().filter(|(key, _)| is_subject(key));
        let mut notes: Vec<_> =
            named.map(|(key, source)| format!("note: --{key} comes from {source}")).collect();
        if !notes.is_empty() && error.contains("in use") {
            notes.push(
                "note: only one `archive` or `mqtt` can run with it; other commands connect to that service if the \
                 file has service.store, service.identity and service.listen"
                    .to_owned(),
            );
        }
        notes
    }
}
