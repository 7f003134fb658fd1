//! The output of `cargo tree` as a set of lines.

use std::collections::BTreeSet;
use std::process::Command;

use crate::process::{self, cargo};

/// Returns a `cargo tree` that prints one line in `format` for each package.
pub(crate) fn command(format: &str) -> Command {
    // With CARGO_TERM_COLOR=always, cargo would write escape codes even into a pipe.
    cargo(&["tree", "--locked", "--color", "never", "--prefix", "none", "--format", format])
}

/// Runs a [`command`], and returns each distinct line once.
pub(crate) fn lines(command: &mut Command) -> Result<BTreeSet<String>, String> {
    let output = process::output(command)?;
    let lines = output.lines().filter(|line| !line.is_empty());
    Ok(lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forced_color_adds_no_escape_codes_and_no_duplicates() {
        let mut tree = command("{p}: {l}");
        let lines = lines(tree.args(["--package", "xtask"]).env("CARGO_TERM_COLOR", "always")).unwrap();
        assert!(!lines.iter().any(|line| line.contains('\x1b')), "{lines:?}");
        assert_eq!(lines.iter().filter(|line| line.starts_with("prost v")).count(), 1, "{lines:?}");
    }
}
