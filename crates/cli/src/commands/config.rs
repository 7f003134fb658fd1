//! `config`: prints a documented template or the effective configuration.
//!
//! Both are derived from the parser's own definitions: the options of [`Layer`] with their help, and the
//! tuning parameters in [`keys`].

use clap::{Arg, ArgAction, CommandFactory as _};
use peerchannel::Config;
use toml::{Table, Value};

use crate::LOG_DEFAULT;
use crate::args::tuning::{keys, value_text};
use crate::args::{ConfigCommand, Layer, MeshOptions, Settings, admits, is_switch, service};
use crate::failure::Failure;
use crate::output::say;
use crate::session;

/// Maximum width of a comment line in the template.
const WIDTH: usize = 100;

const HEAD: &str = "\
# Configuration for `peerchannel`. Save it as the default file, which `peerchannel config show`
# names, or use it with --config FILE or PEERCHANNEL_CONFIG=FILE.
# Each commented-out key shows its default, or a placeholder in capitals.
# Options override variables (PEERCHANNEL_NAME for name), which override this file.
# `peerchannel config show` prints the effective configuration and the source of each value.
# Write service.store, service.keep, service.identity and service.listen to reserve those keys
# for `archive` and `mqtt`.
";

/// Runs a `config` subcommand.
pub(super) fn run(command: ConfigCommand, settings: &Settings) -> Result<(), Failure> {
    match command {
        ConfigCommand::Default => say(default_text()?.trim_end()),
        ConfigCommand::Show { options } => say(shown(*options, settings)?.trim_end()),
    }
}

/// Returns a configuration file with every key documented and commented out.
fn default_text() -> Result<String, Failure> {
    let config = Config::default();
    let defaults = table(&with_defaults(Layer::default(), &config))?;
    let command = Layer::command();
    let arguments = || command.get_arguments().filter(|argument| !argument.is_hide_set());
    let mut headings = Vec::new();
    for heading in arguments().filter_map(Arg::get_help_heading) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    let mut text = HEAD.to_owned();
    for heading in headings {
        text += &format!("\n\n### {heading}\n");
        for argument in arguments().filter(|argument| argument.get_help_heading() == Some(heading)) {
            let key = argument.get_long().unwrap_or_default();
            if key == "tuning" {
                continue; // Printed as a table at the end.
            }
            let help = argument.get_help().map_or_default(ToString::to_string);
            let value = defaults.get(key).cloned().unwrap_or_else(|| sample(argument));
            text += &format!("\n{}#{key} = {value}\n", comment(&help.replace(" (repeatable)", "")));
        }
    }
    text += "\n\n### Advanced parameters. Defaults adjust to fit the values that are set.\n\n[tuning]\n";
    for key in keys() {
        let about = comment(&format!("{}. Must be {}.", key.about(), key.range()));
        text += &format!("\n{about}#{} = {}\n", key.name(), value_text(key, &config));
    }
    Ok(text)
}

/// Returns a placeholder value for an option without a default.
fn sample(argument: &Arg) -> Value {
    let name = argument.get_value_names().and_then(|names| names.first());
    let name = Value::String(name.map_or_default(ToString::to_string));
    match argument.get_action() {
        _ if is_switch(argument) => Value::Boolean(false),
        ArgAction::Append => Value::Array(vec![name]),
        _ => name,
    }
}

fn comment(text: &str) -> String {
    let mut lines = vec!["#".to_owned()];
    for word in text.split_whitespace() {
        if let Some(line) = lines.last_mut().filter(|line| line.len() + word.len() < WIDTH) {
            *line += &format!(" {word}");
        } else {
            lines.push(format!("# {word}"));
        }
    }
    lines.join("\n") + "\n"
}

/// Returns the effective configuration, with the source of each value.
fn shown(options: MeshOptions, settings: &Settings) -> Result<String, Failure> {
    let sources = settings.sources(options.clone());
    let mut tables = Vec::new();
    for (source, layer) in &sources {
        tables.push((*source, table(layer)?));
    }
    let complete = settings.complete(options);
    let config = session::checked_config(&complete)?;
    let counts = Layer { general: settings.general.clone(), mesh: complete };
    let mut text = format!("# configuration file: {}\n", settings.config_file);
    for (key, value) in table(&with_defaults(counts, &config))? {
        let source = tables.iter().find(|(_, table)| table.get(&key) == Some(&value));
        text += &line(&key, &value.to_string(), source.map_or("default", |(source, _)| *source));
    }
    for (key, value) in table(&settings.service)? {
        text += &line(&format!("{}.{key}", service::TABLE), &value.to_string(), "file");
    }
    text += "\n[tuning]\n";
    for key in keys() {
        let value = key.value(&config);
        let sets = |layer: &Layer| layer.mesh.tuning.iter().any(|tuned| tuned.0.name() == key.name());
        let source = match sources.iter().find(|(_, layer)| sets(layer)) {
            Some((source, _)) => *source,
            None if value == key.value(&Config::default()) => "default",
            None => "derived from other values",
        };
        text += &line(key.name(), &value_text(key, &config), source);
    }
    Ok(text)
}

fn line(key: &str, value: &str, source: &str) -> String {
    format!("{:<40} # {source}\n", format!("{key} = {value}"))
}

fn with_defaults(layer: Layer, config: &Config) -> Layer {
    let Layer { mut general, mesh } = layer;
    general.log.get_or_insert_with(|| LOG_DEFAULT.to_owned());
    Layer { general, mesh: mesh.with_defaults(config) }
}

/// Converts the options that a layer sets to a TOML table.
fn table(layer: &Layer) -> Result<Table, Failure> {
    let mut layer = layer.clone();
    for text in layer.mesh.resolver.iter_mut().chain(&mut layer.mesh.mesh_name) {
        // This output gets pasted into bug reports.
        if admits(text) {
            "ticket:(redacted)".clone_into(text);
        }
    }
    layer.to_table()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_page_is_current() {
        let text = default_text().unwrap();
        let mut page = String::from("# Settings\n\n<!-- Generated by `cargo xtask book --update`. -->\n\n");
        page += "`peerchannel config default` prints this file, which has every key.\n";
        page += "[Configuration](configuration.md) says where to save it.\n";
        let mut sections = text.split("\n### ");
        page += &format!("\n```toml\n{}\n```\n", sections.next().unwrap().trim());
        for section in sections {
            let (heading, keys) = section.split_once('\n').unwrap();
            let heading = heading.split(['(', '.']).next().unwrap().trim();
            page += &format!("\n## {heading}\n\n```toml\n{}\n```\n", keys.trim());
        }
        expect_test::expect_file!["../../../../docs/reference/settings.md"].assert_eq(&page);
    }
}
