//! Merging of options from three sources. The command line overrides `PEERCHANNEL_*` variables, which
//! override the configuration file.
//!
//! The mesh options are declared once, for clap. Variables and file entries are converted to arguments for
//! the same parser, so all three sources have the same syntax and error messages. Errors are prefixed with
//! the source.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::Path;

use clap::{Arg, ArgAction, CommandFactory as _, Parser};
use peerchannel::Text;
use peerchannel::options::{parse_duration, parse_size};
use serde::Serialize;
use toml::{Table, Value};

use super::config_file::{ConfigFile, default_path};
use super::duration::parse_bool;
use super::general::General;
use super::mesh::MeshOptions;
use super::paths::resolve_beside_config;
use super::tuning::suggestions;
use super::unknown_key::unknown_key;
use super::{Cli, default_file};
use crate::args::tuning::{KEYS, Tuned};
use crate::failure::Failure;

/// Maximum size of a configuration file, in bytes: a thousand times what the options need.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The prefix of all environment variables that set options.
const PREFIX: &str = "PEERCHANNEL_";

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

/// The configuration from all sources, except for the subcommand's own options.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    /// The effective global options.
    pub(crate) general: General,
    /// The global options given on the command line.
    pub(crate) flags: General,
    /// The file that was read.
    pub(crate) config_file: ConfigFile,
    /// The mesh of the default file, if the command names another.
    other_mesh: Option<String>,
    /// Whether the file has `open = true` for the command's mesh, even if that is overridden.
    is_open_in_file: bool,
    variables: Layer,
    file: Layer,
}

impl Settings {
    /// Fills a command's unset options from the environment variables and the configuration file.
    pub(crate) fn complete(&self, options: MeshOptions) -> MeshOptions {
        options.over(self.variables.mesh.clone().over(self.file.mesh.clone()))
    }

    /// Like [`complete`](Self::complete), for a short-lived command. A configured WebSocket listener belongs to
    /// a member that stays, which may hold its port.
    pub(crate) fn complete_transient(&self, options: MeshOptions) -> MeshOptions {
        MeshOptions { listener: options.listener.clone(), ..self.complete(options) }
    }

    /// Returns the name and options of each configuration source (command line, environment and file),
    /// highest precedence first.
    pub(crate) fn sources(&self, options: MeshOptions) -> [(&'static str, Layer); 3] {
        [
            ("command line", Layer { general: self.flags.clone(), mesh: options }),
            ("variable", self.variables.clone()),
            ("file", self.file.clone()),
        ]
    }

    /// Returns the sentence to append to an error about a missing credential, or an empty string.
    pub(crate) fn credential_note(&self) -> String {
        self.other_mesh.as_ref().map_or_else(String::new, |mesh| {
            format!("\n  {} is for the mesh {mesh:?}, so its credential does not apply", self.config_file)
        })
    }

    /// Returns the variable that makes a child process choose the same file, unless it does so by default.
    ///
    /// The child reads no file if it would compete with this process for an identity, a folder or a port. Nor
    /// does it if it would obey an `open = true` that this process overrides with a credential.
    pub(crate) fn file_for_child(&self, options: &MeshOptions) -> Option<(&'static str, OsString)> {
        let file = &self.file.mesh;
        let is_exclusive =
            file.identity.is_some() || file.has_store() || file.listen.is_some_and(|at| at.port() != 0);
        let is_shared = !is_exclusive && (!self.is_open_in_file || self.complete(options.clone()).open);
        match &self.config_file {
            ConfigFile::Named(path) if is_shared => {
                let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                Some(("PEERCHANNEL_CONFIG", path.into()))
            }
            ConfigFile::Default(_) if is_shared => None,
            _ => Some(("PEERCHANNEL_NO_CONFIG", "1".into())),
        }
    }

    #[cfg(test)]
    pub(super) fn with_mesh(mesh: Option<&str>) -> Self {
        let mut settings = Self::default();
        settings.file.mesh.mesh_name = mesh.map(str::to_owned);
        settings
    }
}

/// Loads the settings from the `PEERCHANNEL_*` environment variables and the configuration file.
pub(crate) fn load(cli: &Cli) -> Result<Settings, Failure> {
    let variables = from_variables(|name| std::env::var_os(name))?;
    // A command that joins no mesh must work whatever the default file holds.
    let mesh = cli.command.mesh();
    let config_file = ConfigFile::choose(&cli.global, mesh.and(default_path()))?;
    let mut file = match &config_file {
        ConfigFile::Named(path) => from_named_file(path)?,
        ConfigFile::Default(path) => from_default_file(path)?,
        ConfigFile::Missing(_) | ConfigFile::None => Layer::default(),
    };
    let is_open = file.mesh.open;
    let other_mesh = match (&config_file, mesh) {
        (ConfigFile::Default(_), Some((operand, options))) => {
            default_file::restrict(&mut file.mesh, operand, options, &variables.mesh)
        }
        _ => None,
    };
    let is_open_in_file = is_open && other_mesh.is_none();
    let flags = cli.global.general.clone();
    let general = flags.clone().over(variables.general.clone()).over(file.general.clone());
    Ok(Settings { general, flags, config_file, other_mesh, is_open_in_file, variables, file })
}

/// Returns the error message for an unknown key of the file, which may be an option's or one of `[tuning]`.
fn unknown_in_file(key: &str) -> String {
    let options = Layer::command();
    let options = options.get_arguments().filter(|argument| !argument.is_hide_set());
    let names = options.filter_map(|argument| argument.get_long()).map(|name| (name, name.to_owned()));
    unknown_key(key, names.chain(suggestions()))
}

fn from_variables(variable: impl Fn(&str) -> Option<OsString>) -> Result<Layer, Failure> {
    let mut all = Vec::new();
    for argument in Layer::command().get_arguments() {
        // The variable PEERCHANNEL_PASSWORD is a credential, not an option.
        let Some(option) = argument.get_long().filter(|option| *option != "password") else { continue };
        // PEERCHANNEL_STORE is the database of `resolver serve`.
        let word = if option == "store" { "message-store" } else { option };
        let name = format!("{PREFIX}{}", word.to_uppercase().replace('-', "_"));
        let Some(value) = variable(&name).filter(|value| !value.is_empty()) else { continue };
        let typed = match argument.get_action() {
            _ if is_switch(argument) => flag(
                argument,
                option,
                value.to_str().and_then(parse_bool).ok_or_else(|| {
                    Failure::usage(format!("{name}={}: use 1 or 0, true or false", value.display()))
                })?,
            ),
            // Lists are separated by white space: commas are part of a resolver.
            ArgAction::Append => {
                let text = value.to_string_lossy().into_owned();
                items(&text).iter().map(|item| option_of(option, OsStr::new(item))).collect()
            }
            _ => vec![option_of(option, &value)],
        };
        parse(&typed).map_err(|why| Failure::usage(format!("variable {name}: {why}")))?;
        all.extend(typed);
    }
    parse(&all).map_err(|why| Failure::usage(format!("variables {PREFIX}*: {why}")))
}

/// Splits a list at white space, except inside a duration or size such as `age=2 weeks`.
fn items(text: &str) -> Vec<String> {
    let mut items: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let continues = |item: &str| {
            let (_, start) = item.rsplit_once('=')?;
            let value = format!("{start} {}", word.split(',').next().filter(|end| !end.is_empty())?);
            Some(parse_duration(&value).is_ok() || parse_size(&value).is_ok())
        };
        match items.last_mut() {
            Some(item) if continues(item) == Some(true) => *item = format!("{item} {word}"),
            _ => items.push(word.to_owned()),
        }
    }
    items
}

fn from_default_file(path: &Path) -> Result<Layer, Failure> {
    let fault = |why: String| file_failure(path, &format!("{why} (--no-config skips this file)"));
    let file = open(path).map_err(fault)?;
    #[cfg(unix)]
    default_file::check_owner(&file).map_err(fault)?;
    let mut layer = read(&file).map_err(fault)?;
    default_file::warn_if_exposed(path, &file, &layer.mesh);
    // The file applies in every working directory, so its paths must not depend on that.
    for named in layer.mesh.paths_mut() {
        *named = path.with_file_name(&named);
    }
    Ok(layer)
}

fn from_named_file(path: &Path) -> Result<Layer, Failure> {
    let mut layer = open(path).and_then(|file| read(&file)).map_err(|why| file_failure(path, &why))?;
    for named in layer.mesh.paths_mut() {
        resolve_beside_config(path, named);
    }
    Ok(layer)
}

fn file_failure(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("config file {}: {why}", path.display()))
}

fn open(path: &Path) -> Result<File, String> {
    File::open(path).map_err(|error| format!("cannot read it: {error}"))
}

fn read(file: &File) -> Result<Layer, String> {
    let text = Text::read(file, FILE_BYTES_MAX).map_err(|error| format!("cannot read it: {error}"))?;
    parse_file(text.as_str())
}

fn parse_file(text: &str) -> Result<Layer, String> {
    let table: Table = text.parse().map_err(|error| syntax_error(text, &error))?;
    let command = Layer::command();
    let mut all = Vec::new();
    for (key, value) in &table {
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
    if !KEYS.iter().any(|key| key.name == name.replace('-', "_")) {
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

/// Returns whether an option is a boolean switch.
pub(crate) fn is_switch(argument: &Arg) -> bool {
    let names = argument.get_value_names().unwrap_or_default();
    matches!(argument.get_action(), ArgAction::SetTrue) || names.iter().any(|name| name == "BOOL")
}

fn flag(argument: &Arg, option: &str, set: bool) -> Vec<OsString> {
    match argument.get_action() {
        // Only credentials use `SetTrue`, and setting one to false selects nothing.
        ArgAction::SetTrue if !set => Vec::new(),
        ArgAction::SetTrue => vec![format!("--{option}").into()],
        _ => vec![option_of(option, OsStr::new(if set { "true" } else { "false" }))],
    }
}

fn option_of(option: &str, value: &OsStr) -> OsString {
    let mut typed = OsString::from(format!("--{option}="));
    typed.push(value);
    typed
}

/// Parses command-line arguments into a `Layer` of options. On failure, returns the first line of clap's
/// error message, without its prefix.
fn parse(typed: &[OsString]) -> Result<Layer, String> {
    Layer::try_parse_from(typed).map_err(|error| {
        let text = error.to_string();
        let first = text.lines().next().unwrap_or_default();
        first.strip_prefix("error: ").unwrap_or(first).to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(set: &[(&str, &str)]) -> Result<Layer, Failure> {
        from_variables(|name| set.iter().find(|(n, _)| *n == name).map(|(_, value)| value.into()))
    }

    #[test]
    fn store_env_var_does_not_configure_the_message_store() {
        let store = |name| variables(&[(name, "postgres://db/directory")]).unwrap().mesh.store;
        assert!(store("PEERCHANNEL_STORE").is_none() && store("PEERCHANNEL_MESSAGE_STORE").is_some());
    }

    #[test]
    fn environment_variables_parse_like_command_line_options() {
        let layer = variables(&[
            ("PEERCHANNEL_NAME", "ann"),
            ("PEERCHANNEL_OPEN", "1"),
            ("PEERCHANNEL_ECHO", "off"),
            ("PEERCHANNEL_RESOLVER", "lan static:h:1,i:2"),
            ("PEERCHANNEL_LOG", "debug"),
        ]);
        let layer = layer.unwrap();
        assert_eq!(layer.mesh.name.as_deref(), Some("ann"));
        assert!(layer.mesh.open && layer.mesh.echo == Some(false));
        assert_eq!(layer.mesh.resolver, ["lan", "static:h:1,i:2"]);
        assert_eq!(layer.general.log.as_deref(), Some("debug"));
    }

    #[test]
    fn list_in_a_variable_is_not_split_inside_a_duration_or_size() {
        let list = items("a,age=2 weeks,bytes=1.5 GB days b,age=1h 30m c,age=60 orders");
        assert_eq!(list, ["a,age=2 weeks,bytes=1.5 GB", "days", "b,age=1h 30m", "c,age=60", "orders"]);
    }

    #[test]
    fn invalid_variable_error_shows_name_and_value() {
        let text = variables(&[("PEERCHANNEL_LISTEN", "port 7")]).unwrap_err().to_string();
        assert!(text.contains("PEERCHANNEL_LISTEN") && text.contains("port 7"), "{text}");
        let text = variables(&[("PEERCHANNEL_ECHO", "maybe")]).unwrap_err().to_string();
        assert!(text.contains("PEERCHANNEL_ECHO=maybe"), "{text}");
    }

    #[test]
    fn config_file_sets_options_and_tuning() {
        let text = "name = \"ann\"\nresolver = [\"lan\"]\nmin_neighbors = 2\necho = true\n\
                    [tuning]\nmax_message = 1000\n";
        let layer = parse_file(text).unwrap();
        assert_eq!(layer.mesh.name.as_deref(), Some("ann"));
        assert_eq!((layer.mesh.min_neighbors, layer.mesh.echo), (Some(2), Some(true)));
        assert_eq!(layer.mesh.tuning, ["max_message=1000".parse().unwrap()]);
    }

    #[test]
    fn config_file_error_names_the_key_and_suggests_a_fix() {
        for (text, part) in [
            ("nmae = \"x\"", "unknown key \"nmae\": did you mean name?"),
            ("passwordfile = \"x\"", "did you mean password-file?"),
            ("password = \"x\"", "passwords are not accepted"),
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
