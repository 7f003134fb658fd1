//! The `compat` command, which checks that the working tree is compatible with each pinned release.
//!
//! The `api` check compares the published libraries, the C library, and the Python, npm and NuGet packages. The
//! `mesh` check runs old and new binaries together.

mod api;
mod c;
mod dotnet;
mod release;

use std::env;
use std::path::{self, Path};

use self::release::{PINS, Pin, Release};
use crate::process::{self, at};
use crate::{js, python, test};

/// Environment variable that sets the cache directory for release builds. The default is `target/compat`.
const CACHE: &str = "PEERCHANNEL_COMPAT_CACHE";

/// Filters for the tests that run an old binary.
const MESH_TESTS: [&str; 2] = ["compat::mixed::", "upgrade::"];

/// The languages whose API is checked, as `--language` names them.
const LANGUAGES: &[&str] = &["rust", "python", "js", "c", "dotnet"];

#[derive(Debug, PartialEq, Eq)]
struct Options<'a> {
    /// Empty if only meshes are checked.
    languages: &'static [&'static str],
    mesh: bool,
    pins: &'static [Pin],
    old_binary: Option<&'a str>,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a str]) -> Result<Self, String> {
        let (mut api, mut mesh, mut version, mut old_binary) = (false, false, None, None);
        let mut languages = LANGUAGES;
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            match arg {
                "api" => api = true,
                "mesh" => mesh = true,
                "--language" => {
                    let name = args.next().unwrap_or_default();
                    languages = languages_named(name)?;
                    api = true;
                }
                "--release" => version = Some(args.next().ok_or("compat: --release needs a version")?),
                "--old-binary" => old_binary = Some(args.next().ok_or("compat: --old-binary needs a file")?),
                _ => {
                    return Err(format!(
                        "compat: unknown argument {arg}: use api, mesh, --language NAME, --release VERSION or \
                         --old-binary FILE"
                    ));
                }
            }
        }
        // Releases 0.2.0 and 0.4.0 print the version before theirs, so a binary cannot be asked for its version.
        let pins = match version.or(old_binary.map(|_| PINS[0].version)) {
            None => PINS,
            Some("latest") => &PINS[PINS.len() - 1..],
            Some(version) => PINS.chunks(1).find(|pin| pin[0].version == version).ok_or_else(|| {
                format!("compat: no release {version}: the pinned ones are {}", versions(PINS))
            })?,
        };
        if mesh && !api {
            languages = &[];
        }
        Ok(Self { languages, mesh: mesh || !api, pins, old_binary })
    }
}

/// Returns the language `name`, or for `bindings` all except Rust.
fn languages_named(name: &str) -> Result<&'static [&'static str], String> {
    if name == "bindings" {
        return Ok(&LANGUAGES[1..]);
    }
    let found = LANGUAGES.chunks(1).find(|language| language[0] == name);
    found.ok_or_else(|| format!("compat: --language needs `bindings` or one of {}", LANGUAGES.join(", ")))
}

pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    let options = Options::parse(args)?;
    // Tests run in their package's directory, so they need an absolute path.
    let old_binary =
        options.old_binary.map(Path::new).map(|path| path.canonicalize().map_err(at(path))).transpose()?;
    let scratch = process::target_dir()?.join("compat");
    let cache = match env::var_os(CACHE).filter(|folder| !folder.is_empty()) {
        Some(folder) => path::absolute(&folder).map_err(at(Path::new(&folder)))?,
        None => scratch.clone(),
    };
    let releases: Vec<Release> = options.pins.iter().map(|pin| Release::new(pin, &cache)).collect();
    let mut failures = Vec::new();
    let mut skips = Vec::new();
    if options.languages.contains(&"rust") {
        failures.extend(api::check(&releases, &scratch.join("rustdoc")).err());
    }
    for release in &releases {
        let mut note = |result: Result<(), String>| {
            failures.extend(result.err().map(|error| format!("{}: {error}", release.version())));
        };
        for language in options.languages.iter().filter(|language| **language != "rust") {
            match check_binding(language, release) {
                Ok(Outcome::Passed) => {}
                Ok(Outcome::Skipped(reason)) => {
                    skips.push(format!("{language} of {}: {reason}", release.version()));
                }
                Err(error) => note(Err(error)),
            }
        }
        if options.mesh {
            let binary = old_binary.clone().map_or_else(|| release.binary(&scratch.join("build")), Ok);
            note(binary.and_then(|binary| check_mesh(release, &binary)));
        }
    }
    for skip in &skips {
        println!("compat: SKIPPED {skip}");
    }
    if !failures.is_empty() {
        return Err(format!("compat: {}", failures.join("\n  ")));
    }
    let exception = if skips.is_empty() { "" } else { ", except for what was skipped" };
    println!("compat: passed against {}{exception}", versions(options.pins));
    Ok(())
}

/// The result of a check that found no break.
enum Outcome {
    Passed,
    /// This machine cannot run the check, for the given reason.
    Skipped(String),
}

/// Checks the API of a language other than Rust. It passes if the release lacks that language.
fn check_binding(language: &str, release: &Release) -> Result<Outcome, String> {
    match language {
        "python" => python::check_api(&release.source()?).map(|()| Outcome::Passed),
        "js" => js::check_api(&release.source()?).map(|()| Outcome::Passed),
        "c" => c::check(release),
        "dotnet" => dotnet::check(release),
        _ => Err(format!("no check for {language}")),
    }
}

fn versions(pins: &[Pin]) -> String {
    pins.iter().map(|pin| pin.version).collect::<Vec<_>>().join(", ")
}

fn check_mesh(release: &Release, old_binary: &Path) -> Result<(), String> {
    for filter in MESH_TESTS {
        test::require_match("processes", filter)?;
    }
    // `--workspace` selects the same features as `cargo xtask test`, so its build is reused.
    let mut command = process::cargo(&["test", "--workspace", "--locked", "--no-fail-fast"]);
    command.args(["--test", "processes"]);
    // Without `--nocapture`, a skipped test would look like one that passed.
    command.args(["--", "--include-ignored", "--nocapture"]).args(MESH_TESTS);
    command.args(release.tests_not_applicable().iter().flat_map(|module| ["--skip", module]));
    command.env("RUST_TEST_THREADS", test::threads().to_string());
    process::run(command.env("PEERCHANNEL_OLDER", old_binary))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_and_mesh_checks_cover_all_releases_by_default() {
        let options = |languages, mesh, pins, old_binary| Ok(Options { languages, mesh, pins, old_binary });
        assert_eq!(Options::parse(&[]), options(LANGUAGES, true, PINS, None));
        assert_eq!(
            Options::parse(&["api", "--release", "0.2.0"]),
            options(LANGUAGES, false, &PINS[1..2], None)
        );
        assert_eq!(Options::parse(&["--release", "latest"]).unwrap().pins.first(), PINS.last());
        let first = options(&[], true, &PINS[..1], Some("api"));
        assert_eq!(Options::parse(&["--old-binary", "api", "mesh"]), first);
    }

    #[test]
    fn language_selects_one_api_check() {
        let options = Options::parse(&["--language", "c"]).unwrap();
        assert_eq!(options.languages, ["c"]);
        assert!(!options.mesh);
        let bindings = Options::parse(&["--language", "bindings"]).unwrap().languages;
        assert_eq!([&["rust"], bindings].concat(), LANGUAGES);
    }

    #[test]
    fn bad_arguments_are_rejected() {
        assert!(Options::parse(&["semver"]).unwrap_err().contains("semver"));
        assert!(Options::parse(&["--language", "go"]).unwrap_err().contains("c, dotnet"));
        assert!(Options::parse(&["--old-binary"]).unwrap_err().contains("needs a file"));
        assert!(Options::parse(&["--release", "0.1"]).unwrap_err().contains("0.1.0, 0.2.0, 0.3.0, 0.4.0"));
    }
}
