//! The choice of the configuration file: one that the user names, the default one, or none.

use std::fmt;
use std::path::PathBuf;

use super::duration::parse_bool;
use super::general::Global;
use super::paths::expand_home;
use crate::failure::Failure;
use crate::printable::printable;

/// The configuration file of this run. `Display` describes it for `config show`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum ConfigFile {
    /// The file that `--config` or `PEERCHANNEL_CONFIG` names.
    Named(PathBuf),
    /// The default file, which exists.
    Default(PathBuf),
    /// No file, because the default one does not exist.
    Missing(PathBuf),
    /// No file, because it is turned off or the user has no home folder.
    #[default]
    None,
}

impl ConfigFile {
    /// Chooses the file from the options and the variables, in that order. `default` is the path of the
    /// default file, if the command reads one.
    pub(super) fn choose(global: &Global, default: Option<PathBuf>) -> Result<Self, Failure> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let inherited =
            if global.no_config { None } else { variable("PEERCHANNEL_CONFIG").map(PathBuf::from) };
        if let Some(path) = global.config.clone().or(inherited) {
            return Ok(Self::Named(expand_home(path)));
        }
        let is_off = match variable("PEERCHANNEL_NO_CONFIG") {
            Some(value) => value.to_str().and_then(parse_bool).ok_or_else(|| {
                Failure::usage(format!(
                    "PEERCHANNEL_NO_CONFIG={}: use 1 or 0, true or false",
                    value.display()
                ))
            })?,
            None => false,
        };
        if is_off || global.no_config {
            return Ok(Self::None);
        }
        Ok(match default {
            Some(path) if path.symlink_metadata().is_ok() => Self::Default(path),
            // This includes a home folder that cannot be searched, as under `sudo -u`.
            Some(path) => Self::Missing(path),
            None => Self::None,
        })
    }
}

impl fmt::Display for ConfigFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(path) | Self::Default(path) => f.write_str(&printable(&path.to_string_lossy())),
            Self::Missing(path) => write!(f, "none; {} does not exist", printable(&path.to_string_lossy())),
            Self::None => f.write_str("none"),
        }
    }
}

/// Returns the path of the default file, or `None` if the user has no home folder.
pub(crate) fn default_path() -> Option<PathBuf> {
    Some(config_folder()?.join("config.toml"))
}

/// Returns the folder of the default file and the default member files.
pub(crate) fn config_folder() -> Option<PathBuf> {
    user_folder("XDG_CONFIG_HOME", ".config")
}

/// Returns the folder in which commands remember facts between their runs.
pub(crate) fn state_folder() -> Option<PathBuf> {
    user_folder("XDG_STATE_HOME", ".local/state")
}

fn user_folder(variable: &str, default: &str) -> Option<PathBuf> {
    // The XDG Base Directory Specification requires that a relative path be ignored.
    let folder = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let in_home = |path| std::env::home_dir().filter(|home| home.is_absolute()).map(|home| home.join(path));
    let base = folder(variable).or_else(|| {
        if cfg!(windows) {
            folder("APPDATA")
        } else if cfg!(target_os = "macos") {
            in_home("Library/Application Support")
        } else {
            in_home(default)
        }
    });
    Some(base?.join("peerchannel"))
}
