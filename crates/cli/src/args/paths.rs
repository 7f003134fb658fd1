//! Paths that no shell has expanded: in a configuration file, in a variable, or after `=`.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Parses a path, with the home folder for a leading `~`.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(expand_home)
}

/// A path that exists as it is written is left alone.
pub(super) fn expand_home(path: PathBuf) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) if !path.exists() => home.join(rest),
        _ => path,
    }
}

/// Takes a relative path to be beside the configuration file if it exists only there.
pub(super) fn look_beside(config: &Path, path: &mut PathBuf) {
    let beside = config.with_file_name(&path);
    if !path.exists() && beside.exists() {
        *path = beside;
    }
}
