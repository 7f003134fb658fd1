//! The `tidy` rule that `cargo demo`, `cargo test`, `cargo peerchannel` and the Python test wheel share compiled
//! dependencies with the tests of the whole workspace.
//!
//! Cargo recompiles a crate, and everything that depends on it, for each distinct set of features. These
//! builds must therefore enable the same features as the workspace's tests.

use std::collections::BTreeSet;

use super::{Finding, Source};
use crate::default_members::DefaultMembers;
use crate::process::{cargo, output};

const ALIASES: &str = ".cargo/config.toml";
const PYTHON: &str = "crates/python/Cargo.toml";
const QUICKSTART: &str = "crates/quickstart/Cargo.toml";

const PROGRAM: &str = "--edges=normal,build";
const TESTS: &str = "--edges=normal,build,dev";

/// The packages that only the wheel's build compiles with the wheel's features.
const WHEEL_ONLY: &[&str] = &["peerchannel-python"];

/// The packages that the demo compiles with fewer features than the tests. Their other features would add
/// crates to its build, or little else depends on them.
const DEMO_ONLY: &[&str] = &[
    "aead",
    "base64",
    "chacha20poly1305",
    "crossbeam-epoch",
    "der",
    "hyper",
    "hyper-util",
    "ipnet",
    "peerchannel",
    "peerchannel-nat",
    "peerchannel-resolver",
    "peerchannel-security",
    "pkcs8",
    "poly1305",
    "spki",
];

pub(super) fn check(files: &[Source], defaults: &DefaultMembers) -> Result<Vec<Finding>, String> {
    let aliases = files.iter().find(|file| file.name == ALIASES).map_or("", |file| &file.text);
    let features =
        alias_features(aliases).ok_or(format!("{ALIASES}: no alias `peerchannel` with features"))?;
    let others = defaults.select_others();
    let others: Vec<&str> = others.iter().map(String::as_str).chain([TESTS]).collect();
    let builds: [(&str, &[&str], &[&str]); 5] = [
        (QUICKSTART, &["--package=quickstart", PROGRAM], DEMO_ONLY),
        (QUICKSTART, &[TESTS], &[]),
        (QUICKSTART, &others, &[]),
        (ALIASES, &["--package=peerchannel-cli", PROGRAM, "--features", features], &[]),
        (PYTHON, &["--package=peerchannel-python", PROGRAM, "--features=dev"], WHEEL_ONLY),
    ];
    let tests = tree(&["--workspace", TESTS])?;
    let mut findings = Vec::new();
    for (file, selection, exempt) in builds {
        findings.extend(compare(file, &tree(selection)?, &tests, exempt));
    }
    Ok(findings)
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
    Ok(output(command.arg("--color=never").args(selection))?.replace(" (*)", ""))
}

fn compare(file: &str, build: &str, tests: &str, exempt: &[&str]) -> Vec<Finding> {
    let (build, tests): (BTreeSet<&str>, BTreeSet<&str>) = (build.lines().collect(), tests.lines().collect());
    let unshared =
        build.difference(&tests).filter(|line| !exempt.contains(&line.split(' ').next().unwrap_or_default()));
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
        let findings = compare("f", "a v1|x\nb v1|x\nc v1|x\n", "a v1|x\na v1|y\nb v1|x,y\nc v1|\n", &["c"]);
        let advice: Vec<_> = findings.iter().map(|finding| finding.advice.as_str()).collect();
        assert_eq!(advice, ["b v1 has [x] here and [x,y] in tests: enable the same"]);
    }

    #[test]
    fn features_are_parsed_from_the_cargo_alias() {
        assert_eq!(alias_features("peerchannel = \"run --features a/b,c --\"\n"), Some("a/b,c"));
        assert_eq!(alias_features("xtask = \"run --features a --\"\n"), None);
    }
}
