//! The `tidy` rule that `cargo peerchannel` and the Python test wheel reuse the dependencies compiled for the
//! tests.
//!
//! Cargo recompiles a crate, and everything that depends on it, for each distinct set of features. Both
//! builds must therefore enable the same features as the workspace's tests.

use std::collections::BTreeSet;

use super::{Finding, Source};
use crate::process::{cargo, output};

const ALIASES: &str = ".cargo/config.toml";
const PYTHON: &str = "crates/python/Cargo.toml";

/// Prefix of the `cargo tree` line for the Python package, which is exempt from the comparison of features.
/// Only the wheel's build compiles that package with the wheel's features.
const WHEEL_ONLY: &str = "peerchannel-python ";

pub(super) fn check(files: &[Source]) -> Result<Vec<Finding>, String> {
    let aliases = files.iter().find(|file| file.name == ALIASES).map_or("", |file| &file.text);
    let features =
        alias_features(aliases).ok_or(format!("{ALIASES}: no alias `peerchannel` with features"))?;
    let tests = tree(&["--workspace", "--edges=normal,build,dev"])?;
    let command = tree(&["--package=peerchannel-cli", "--edges=normal,build", "--features", features])?;
    let wheel = tree(&["--package=peerchannel-python", "--edges=normal,build", "--features=dev"])?;
    Ok([(ALIASES, command), (PYTHON, wheel)]
        .iter()
        .flat_map(|(file, it)| compare(file, it, &tests))
        .collect())
}

fn alias_features(aliases: &str) -> Option<&str> {
    let alias = aliases.lines().find(|line| line.starts_with("peerchannel ="))?;
    alias.split_whitespace().skip_while(|word| *word != "--features").nth(1)
}

/// Returns a line `name version|features` for each feature set with which a package is compiled.
fn tree(selection: &[&str]) -> Result<String, String> {
    // Without a target, cargo merges a package's builds for procedural macros and for the program.
    let mut command =
        cargo(&["tree", "--locked", "--target=host-tuple", "--prefix=none", "--format={p}|{f}"]);
    Ok(output(command.args(selection))?.replace(" (*)", ""))
}

fn compare(file: &str, build: &str, tests: &str) -> Vec<Finding> {
    let (build, tests): (BTreeSet<&str>, BTreeSet<&str>) = (build.lines().collect(), tests.lines().collect());
    let unshared = build.difference(&tests).filter(|line| !line.starts_with(WHEEL_ONLY));
    unshared
        .filter_map(|line| {
            let (package, features) = line.split_once('|')?;
            let wanted: Vec<&str> =
                tests.iter().filter_map(|line| line.strip_prefix(package)?.strip_prefix('|')).collect();
            let wanted = wanted.join("] or [");
            let advice = format!("{package} has [{features}] here and [{wanted}] in tests: enable the same");
            Some(Finding { file: file.to_owned(), line: 0, rule: "shared dependencies", advice })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packages_with_differing_features_are_reported() {
        let findings = compare("f", "a v1|x\nb v1|x\n", "a v1|x\na v1|y\nb v1|x,y\nc v1|\n");
        let advice: Vec<_> = findings.iter().map(|finding| finding.advice.as_str()).collect();
        assert_eq!(advice, ["b v1 has [x] here and [x,y] in tests: enable the same"]);
    }

    #[test]
    fn features_are_parsed_from_the_cargo_alias() {
        assert_eq!(alias_features("peerchannel = \"run --features a/b,c --\"\n"), Some("a/b,c"));
        assert_eq!(alias_features("xtask = \"run --features a --\"\n"), None);
    }
}
