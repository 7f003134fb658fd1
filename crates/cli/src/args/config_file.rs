//! The choice of the configuration file: one that the user names, the default one, or none.

use std::fmt;
use std::path::{Path, PathBuf};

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

/// Returns the folder of the default file.
pub(crate) fn config_folder() -> Option<PathBuf> {
    CONFIG.folder(ROAMING)
}

/// Returns the path of a default member file.
pub(super) fn member_path(name: &str) -> Option<PathBuf> {
    CONFIG.local_path(&Path::new("members").join(name))
}

/// Returns the path of a file or folder in which commands remember facts between their runs.
pub(crate) fn state_path(kind: &str, name: impl AsRef<Path>) -> Option<PathBuf> {
    STATE.local_path(&Path::new(kind).join(name))
}

/// A directory of the XDG Base Directory Specification.
struct BaseDirectory {
    variable: &'static str,
    /// The default, relative to the home folder.
    default: &'static str,
}

const CONFIG: BaseDirectory = BaseDirectory { variable: "XDG_CONFIG_HOME", default: ".config" };
const STATE: BaseDirectory = BaseDirectory { variable: "XDG_STATE_HOME", default: ".local/state" };

/// The variables with which Windows names the two parts of a user's profile.
const ROAMING: &str = "APPDATA";
const LOCAL: &str = "LOCALAPPDATA";

impl BaseDirectory {
    /// Returns the path of something that must stay on this machine, such as an identity. Windows copies the roaming
    /// profile to other machines, so that is used only for what is already there.
    fn local_path(&self, relative: &Path) -> Option<PathBuf> {
        let roaming = self.folder(ROAMING).map(|folder| folder.join(relative));
        let existing = roaming.filter(|path| path.symlink_metadata().is_ok());
        existing.or_else(|| Some(self.folder(LOCAL)?.join(relative)))
    }

    fn folder(&self, on_windows: &str) -> Option<PathBuf> {
        // The specification requires that a relative path be ignored.
        let folder = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let in_home =
            |path| std::env::home_dir().filter(|home| home.is_absolute()).map(|home| home.join(path));
        let base = folder(self.variable).or_else(|| {
            if cfg!(windows) {
                folder(on_windows)
            } else if cfg!(target_os = "macos") {
                in_home("Library/Application Support")
            } else {
                in_home(self.default)
            }
        });
        Some(base?.join("peerchannel"))
    }
}
