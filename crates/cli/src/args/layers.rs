//! Merging of options from three sources. The command line overrides `PEERCHANNEL_*` variables, which
//! override the configuration file.
//!
//! The mesh options are declared once, for clap. Variables and file entries are converted to arguments for
//! the same parser, so all three sources have the same syntax and error messages. Errors are prefixed with
//! the source.

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;

use clap::{ArgAction, CommandFactory as _};
use peerchannel::MeshName;
use peerchannel::options::{parse_duration, parse_size};

use super::config_file::{ConfigFile, default_path};
use super::duration::parse_bool;
use super::file_syntax::{self, FileOptions};
use super::general::General;
use super::layer::{Layer, flag, is_switch, option_of, parse};
use super::mesh::MeshOptions;
use super::service::{self, Claim};
use super::{Cli, Command, default_file};
use crate::failure::Failure;
use crate::output::tell;

/// The prefix of all environment variables that set options.
const PREFIX: &str = "PEERCHANNEL_";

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
    /// The file's options that belong to this machine's service, unless this command is that service.
    pub(crate) service: Layer,
}

impl Settings {
    /// Returns the address at which this machine's service serves its metrics.
    pub(crate) fn service_metrics(&self) -> Option<SocketAddr> {
        let given = self.flags.metrics.or(self.variables.general.metrics);
        given.or(self.service.general.metrics).or(self.file.general.metrics)
    }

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

    /// Returns the mesh that the file names, by name or ticket.
    pub(crate) fn mesh_of_file(&self) -> Option<MeshName> {
        default_file::mesh_of_file(&self.file.mesh)
    }

    /// Returns the address of this machine's service, if it is a member of the command's mesh.
    pub(crate) fn service_address(&self) -> Option<SocketAddr> {
        if self.other_mesh.is_some() {
            return None;
        }
        service::local_address(self.service.mesh.listen?)
    }

    /// Returns the settings for a temporary mesh: those that describe the machine, and the directories.
    pub(crate) fn without_mesh(&self) -> Self {
        let reduce = |layer: &Layer| {
            let mut mesh = default_file::of_machine(layer.mesh.clone());
            mesh.resolver.clone_from(&layer.mesh.resolver);
            mesh.resolver.retain(|uri| uri.starts_with("service:"));
            Layer { general: layer.general.clone(), mesh }
        };
        Self {
            variables: reduce(&self.variables),
            file: reduce(&self.file),
            service: Layer::default(),
            ..self.clone()
        }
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
    let uses_default_file = mesh.is_some() || matches!(cli.command, Command::Probe(_));
    let config_file = match ConfigFile::choose(&cli.global, default_path().filter(|_| uses_default_file))? {
        ConfigFile::Named(path) if matches!(cli.command, Command::Init(_)) && !path.exists() => {
            ConfigFile::Missing(path)
        }
        config_file => config_file,
    };
    let FileOptions { shared: mut file, mut service } = match &config_file {
        ConfigFile::Named(path) => file_syntax::from_named_file(path)?,
        ConfigFile::Default(path) => file_syntax::from_default_file(path)?,
        ConfigFile::Missing(_) | ConfigFile::None => FileOptions::default(),
    };
    let is_open = file.mesh.open;
    let other_mesh = match (&config_file, mesh) {
        (ConfigFile::Default(_), Some((operand, options))) => {
            default_file::restrict(&mut file.mesh, operand, options, &variables.mesh)
        }
        _ => None,
    };
    if other_mesh.is_some() {
        service = Layer::default();
    }
    if let Some((_, options)) = mesh {
        let given = options.clone().over(variables.mesh.clone());
        share(cli.command.claim(&given.clone().over(file.mesh.clone())), &given, &mut file, &mut service);
    }
    let is_open_in_file = is_open && other_mesh.is_none();
    let flags = cli.global.general.clone();
    let general = flags.clone().over(variables.general.clone()).over(file.general.clone());
    Ok(Settings { general, flags, config_file, other_mesh, is_open_in_file, variables, file, service })
}

/// Moves options between `file`, which the command uses, and `service`. `given` override the file.
fn share(claim: Claim, given: &MeshOptions, file: &mut Layer, service: &mut Layer) {
    match claim {
        Claim::Service => {
            *file = std::mem::take(service).over(std::mem::take(file));
            return;
        }
        Claim::Always => return,
        Claim::Never => {}
        Claim::Briefly | Claim::IfFree => {
            let Some(key) = service::key_in_use(&file.mesh, given) else { return };
            if claim == Claim::IfFree {
                tell(&format!(
                    "note: another process has the `{key}` of the configuration file, so this command joins beside \
                     it, without the file's store, identity and port"
                ));
            }
        }
    }
    *service = std::mem::take(service).over(service::take_exclusive(file));
}

fn from_variables(variable: impl Fn(&str) -> Option<OsString>) -> Result<Layer, Failure> {
    let mut all = Vec::new();
    for argument in Layer::command().get_arguments() {
        // The variable PEERCHANNEL_PASSWORD is a credential, not an option.
        let Some(option) = argument.get_long().filter(|option| *option != "password") else { continue };
        let name = variable_name(option);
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

/// Returns the environment variable of an option.
pub(super) fn variable_name(option: &str) -> String {
    // PEERCHANNEL_STORE is the database of `resolver serve`.
    let word = if option == "store" { "message-store" } else { option };
    format!("{PREFIX}{}", word.to_uppercase().replace('-', "_"))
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
}
