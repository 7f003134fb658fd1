//! The options from one source, and the conversion of a variable or a file's key to arguments for their parser.

use std::ffi::{OsStr, OsString};

use clap::{Arg, ArgAction, Parser};
use serde::Serialize;

use super::general::General;
use super::mesh::MeshOptions;
use crate::failure::Failure;

/// The options from one source: the command line, the environment or the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Parser, Serialize)]
#[command(no_binary_name = true, disable_help_flag = true)]
pub(crate) struct Layer {
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) general: General,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) mesh: MeshOptions,
}

impl Layer {
    /// Fills the unset options from the lower-precedence layer `lower`.
    pub(crate) fn over(self, lower: Self) -> Self {
        Self { general: self.general.over(lower.general), mesh: self.mesh.over(lower.mesh) }
    }

    /// Returns the options that are set, as the keys and values of a configuration file.
    pub(crate) fn to_table(&self) -> Result<toml::Table, Failure> {
        let mut table = toml::Table::try_from(self)
            .map_err(|error| Failure::usage(format!("cannot serialize the configuration: {error}")))?;
        table.retain(|key, value| match value {
            // These credential flags are mutually exclusive, so omit the unset ones.
            toml::Value::Boolean(set) => *set || !matches!(key, "open" | "ask-password"),
            toml::Value::Array(items) => !items.is_empty(),
            _ => true,
        });
        Ok(table)
    }
}

/// Returns whether an option is a boolean switch.
pub(crate) fn is_switch(argument: &Arg) -> bool {
    let names = argument.get_value_names().unwrap_or_default();
    matches!(argument.get_action(), ArgAction::SetTrue) || names.iter().any(|name| name == "BOOL")
}

pub(super) fn flag(argument: &Arg, option: &str, set: bool) -> Vec<OsString> {
    match argument.get_action() {
        // Only credentials use `SetTrue`, and setting one to false selects nothing.
        ArgAction::SetTrue if !set => Vec::new(),
        ArgAction::SetTrue => vec![format!("--{option}").into()],
        _ => vec![option_of(option, OsStr::new(if set { "true" } else { "false" }))],
    }
}

pub(super) fn option_of(option: &str, value: &OsStr) -> OsString {
    let mut typed = OsString::from(format!("--{option}="));
    typed.push(value);
    typed
}

/// Parses command-line arguments into a `Layer` of options. On failure, returns the first line of clap's
/// error message, without its prefix.
pub(super) fn parse(typed: &[OsString]) -> Result<Layer, String> {
    Layer::try_parse_from(typed).map_err(|error| {
        let text = error.to_string();
        let first = text.lines().next().unwrap_or_default();
        first.strip_prefix("error: ").unwrap_or(first).to_owned()
    })
}
