//! Expansion of paths that the shell leaves unexpanded: those in a configuration file, in an environment
//! variable, or in `--option=PATH`.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Returns a path parser that expands a leading `~` to the home folder.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(expand_home)
}

/// Expands a leading `~` to the home folder, unless the path exists as written.
pub(super) fn expand_home(path: PathBuf) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) if !path.exists() => home.join(rest),
        _ => path,
    }
}

/// Makes `path` relative to the folder of the configuration file `config`, if `path` exists in that folder
/// but not in the working directory.
pub(super) fn resolve_beside_config(config: &Path, path: &mut PathBuf) {
    let beside = config.with_file_name(&path);
    if !path.exists() && beside.exists() {
        *path = beside;
    }
}
