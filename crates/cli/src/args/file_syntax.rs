//! Reading of the configuration file, whose keys are converted to arguments for the command line's parser.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, CommandFactory as _};
use peerchannel::Text;
use toml::{Table, Value};

use super::layer::{Layer, flag, is_switch, option_of, parse};
use super::paths::resolve_beside_config;
use super::tuning::{Tuned, keys, suggestions};
use super::unknown_key::unknown_key;
use super::{default_file, service};
use crate::failure::Failure;

/// Maximum size of a configuration file, in bytes: a thousand times what the options need.
const FILE_BYTES_MAX: usize = 1 << 20;

const PASSWORD_IN_FILE: &str = "password: this file cannot hold the password: save it in a file that only you can \
                                read, and name that with password-file = \"FILE\"";

/// The options of a configuration file.
#[derive(Debug, Default)]
pub(super) struct FileOptions {
    /// Those outside the table `service`.
    pub(super) shared: Layer,
    pub(super) service: Layer,
}

impl FileOptions {
    fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        self.shared.mesh.paths_mut().chain(self.service.mesh.paths_mut())
    }
}

pub(super) fn from_default_file(path: &Path) -> Result<FileOptions, Failure> {
    let fault = |why: String| file_failure(path, &format!("{why} (--no-config skips this file)"));
    let file = open(path).map_err(fault)?;
    #[cfg(unix)]
    default_file::check_owner(&file).map_err(fault)?;
    let mut options = read(&file).map_err(fault)?;
    default_file::warn_if_exposed(path, &file, &options.shared.mesh);
    // The file applies in every working directory, so its paths must not depend on that.
    for named in options.paths_mut() {
        *named = path.with_file_name(&named);
    }
    Ok(options)
}

pub(super) fn from_named_file(path: &Path) -> Result<FileOptions, Failure> {
    let mut options = open(path).and_then(|file| read(&file)).map_err(|why| file_failure(path, &why))?;
    for named in options.paths_mut() {
        resolve_beside_config(path, named);
    }
    Ok(options)
}

fn file_failure(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("config file {}: {why}", path.display()))
}

fn open(path: &Path) -> Result<File, String> {
    File::open(path).map_err(|error| format!("cannot read it: {error}"))
}

fn read(file: &File) -> Result<FileOptions, String> {
    parse_file(read_text(file)?.as_str())
}

fn read_text(file: &File) -> Result<Text, String> {
    Text::read(file, FILE_BYTES_MAX).map_err(|error| format!("cannot read it: {error}"))
}

/// Returns the text of a configuration file.
pub(crate) fn text_of_file(path: &Path) -> Result<String, Failure> {
    let text = open(path).and_then(|file| read_text(&file)).map_err(|why| file_failure(path, &why))?;
    Ok(text.as_str().to_owned())
}

/// Returns why a text is not a valid configuration file.
pub(crate) fn check_file(text: &str) -> Result<(), String> {
    parse_file(text).map(drop)
}

fn parse_file(text: &str) -> Result<FileOptions, String> {
    let mut table: Table = text.parse().map_err(|error| syntax_error(text, &error))?;
    let service = match table.remove(service::TABLE) {
        Some(Value::Table(table)) => {
            parse_service(&table).map_err(|why| format!("table [service]: {why}"))?
        }
        Some(_) => {
            return Err("service must be a table; for a directory, write resolver = \"service:...\"".into());
        }
        None => Layer::default(),
    };
    Ok(FileOptions { shared: parse_table(&table)?, service })
}

fn parse_service(table: &Table) -> Result<Layer, String> {
    let mut others = parse_table(table)?;
    let service = service::take_exclusive(&mut others);
    if others != Layer::default() {
        return Err(format!("it takes only {}: move the other keys above it", service::KEYS));
    }
    Ok(service)
}

fn parse_table(table: &Table) -> Result<Layer, String> {
    let command = Layer::command();
    let mut all = Vec::new();
    for (key, value) in table {
        if key == "password" {
            return Err(PASSWORD_IN_FILE.to_owned());
        }
        let known = |argument: &&Arg| argument.get_long() == Some(&key.replace('_', "-"));
        let argument = command.get_arguments().find(known).ok_or_else(|| unknown_in_file(key))?;
        let option = argument.get_long().unwrap_or_default();
        let typed = match (argument.get_action(), value) {
            (_, Value::Boolean(set)) if is_switch(argument) => flag(argument, option, *set),
            _ if is_switch(argument) => return Err(format!("{key} must be true or false")),
            (ArgAction::Append, Value::Array(items)) => items
                .iter()
                .map(|item| Ok(option_of(option, &scalar(key, item)?)))
                .collect::<Result<_, String>>()?,
            (ArgAction::Append, Value::Table(items)) if option == "tuning" => items
                .iter()
                .map(|(name, value)| Ok(option_of(option, OsStr::new(&number(name, value)?))))
                .collect::<Result<_, String>>()
                .map_err(|why| format!("table [tuning]: {why}"))?,
            (_, value) => vec![option_of(option, &scalar(key, value)?)],
        };
        parse(&typed).map_err(|why| format!("{key}: {why}"))?;
        all.extend(typed);
    }
    parse(&all)
}

/// Returns the TOML parser's message, with a hint for common mistakes that it does not explain.
fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or(text);
    let line = text.lines().nth(before.matches('\n').count()).unwrap_or_default();
    if line.contains(['\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{201e}']) {
        format!("{error}replace the typographic quotes with straight ones")
    } else if line.contains('\u{a0}') {
        format!("{error}replace the no-break spaces in this line with ordinary ones")
    } else if line.contains('\\') {
        format!("{error}write a Windows path in single quotes, as in 'C:\\Users\\ann'")
    } else if line.trim_start().starts_with("[service]")
        && text.lines().any(|line| line.starts_with("service."))
    {
        format!(
            "{error}the file already has lines that begin with `service.`: write the new keys that way too, above any table"
        )
    } else {
        error.to_string()
    }
}

/// Validates an entry of the `[tuning]` table and converts it to `KEY=VALUE`.
fn number(name: &str, value: &Value) -> Result<String, String> {
    let value = match value {
        Value::Boolean(on) => on.to_string(),
        Value::Float(seconds) => seconds.to_string(),
        value => scalar(name, value)?.to_string_lossy().into_owned(),
    };
    if !keys().any(|key| key.name() == name.replace('-', "_")) {
        return Err(unknown_in_file(name));
    }
    let typed = format!("{name}={value}");
    typed.parse::<Tuned>().map(|_| typed)
}

/// Converts a TOML string or integer to argument text.
fn scalar(key: &str, value: &Value) -> Result<OsString, String> {
    match value {
        Value::String(text) => Ok(text.into()),
        Value::Integer(number) => Ok(number.to_string().into()),
        _ => Err(format!("{key} must be a string or an integer, found {}", value.type_str())),
    }
}

/// Returns the error message for an unknown key of the file, which may be an option's or one of `[tuning]`.
fn unknown_in_file(key: &str) -> String {
    let options = Layer::command();
    let options = options.get_arguments().filter(|argument| !argument.is_hide_set());
    let names = options.filter_map(|argument| argument.get_long()).map(|name| (name, name.to_owned()));
    unknown_key(key, names.chain(suggestions()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_file_sets_options_and_tuning() {
        let text = "name = \"ann\"\nresolver = [\"lan\"]\nmin_neighbors = 2\necho = true\n\
                    [tuning]\nmax_message = 1000\n";
        let layer = parse_file(text).unwrap().shared;
        assert_eq!(layer.mesh.name.as_deref(), Some("ann"));
        assert_eq!((layer.mesh.min_neighbors, layer.mesh.echo), (Some(2), Some(true)));
        assert_eq!(layer.mesh.tuning, ["max_message=1000".parse().unwrap()]);
    }

    #[test]
    fn config_file_error_names_the_key_and_suggests_a_fix() {
        for (text, part) in [
            ("nmae = \"x\"", "unknown key \"nmae\": did you mean name?"),
            ("passwordfile = \"x\"", "did you mean password-file?"),
            ("password = \"x\"", "name that with password-file"),
            ("[service]\nlisten = \":1\"\nname = \"x\"", "move the other keys above it"),
            ("service.stor = \"x\"", "table [service]: unknown key \"stor\": did you mean store?"),
            ("resolvers = [\"lan\"]", "did you mean resolver?"),
            ("max_message = 1", "did you mean max_message in the table [tuning]?"),
            ("[tunning]", "did you mean tuning?"),
            (
                "[tuning]\nmax_mesage = 1",
                "table [tuning]: unknown key \"max_mesage\": did you mean max_message",
            ),
            ("[tuning]\nslow_after = \"soon\"", "slow_after is \"soon\": expected a time"),
            ("[tuning]\ntrees = 7", "expected true or false"),
            ("listen = \"x\"", "listen: invalid value 'x'"),
            ("echo = 1", "echo must be true or false"),
            ("name = 1.5", "name must be a string or an integer, found float"),
            ("name = ", "line 1"),
            ("name =\u{a0}'ann'", "no-break spaces"),
            ("name = \u{201c}ann\u{201d}", "typographic quotes"),
            ("identity = \"C:\\Users\"", "single quotes"),
            ("open = true\nask_password = true", "cannot be used with"),
        ] {
            let error = parse_file(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
