//! Checks the working tree against the pinned release.
//!
//! The `api` check compares the published libraries. The `mesh` check runs old and new binaries
//! together. Everything built from the release is cached in `target/compat/COMMIT`.

mod api;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::process::{self, at, cargo_here};
use crate::root;

/// The released commit that the working tree must stay compatible with.
const RELEASE: &str = "586ad7057ced2f1c4bef4d53fb3de68ea329d078";

#[derive(Debug, PartialEq, Eq)]
struct Options<'a> {
    api: bool,
    mesh: bool,
    old_binary: Option<&'a str>,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a str]) -> Result<Self, String> {
        let (mut api, mut mesh, mut old_binary) = (false, false, None);
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            match arg {
                "api" => api = true,
                "mesh" => mesh = true,
                "--old-binary" => old_binary = Some(args.next().ok_or("compat: --old-binary needs a file")?),
                _ => {
                    return Err(format!(
                        "compat: unknown argument {arg}: use api, mesh or --old-binary FILE"
                    ));
                }
            }
        }
        Ok(Self { api: api || !mesh, mesh: mesh || !api, old_binary })
    }
}

pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    let options = Options::parse(args)?;
    // Tests run in their package's directory, so they need an absolute path.
    let old_binary =
        options.old_binary.map(Path::new).map(|path| path.canonicalize().map_err(at(path))).transpose()?;
    let cache = process::target_dir()?.join("compat");
    let release = Release { cache: cache.join(RELEASE) };
    let mut failures = Vec::new();
    if options.api {
        failures.extend(api::check(&release, &cache).err());
    }
    if options.mesh {
        let binary = old_binary.map_or_else(|| release.binary(), Ok);
        failures.extend(binary.and_then(|binary| check_mesh(&binary)).err());
    }
    if !failures.is_empty() {
        return Err(format!("compat: {}", failures.join("\n  ")));
    }
    println!("compat: passed against {RELEASE:.7}");
    Ok(())
}

fn check_mesh(old_binary: &Path) -> Result<(), String> {
    // `--workspace` selects the same features as `cargo xtask test`, so its build is reused.
    let mut command = process::cargo(&["test", "--workspace", "--locked", "--no-fail-fast"]);
    command.args(["--test", "processes"]);
    // Without `--nocapture`, a skipped test would look like one that passed.
    command.args(["--", "--include-ignored", "--nocapture", "compat::", "upgrade::"]);
    process::run(command.env("PEERCHANNEL_OLDER", old_binary))
}

/// The cached files of [`RELEASE`]. Each entry is renamed into place once it is complete, so an
/// interrupted run cannot leave a partial one.
struct Release {
    cache: PathBuf,
}

impl Release {
    /// Returns the source tree, extracting it from git on first use.
    fn source(&self) -> Result<PathBuf, String> {
        let source = self.cache.join("source");
        if source.exists() {
            return Ok(source);
        }
        let (partial, archive) = (source.with_extension("partial"), source.with_extension("tar"));
        fs::create_dir_all(&partial).map_err(at(&partial))?;
        let mut git = Command::new("git");
        git.current_dir(root()).args(["archive", "--output"]).arg(&archive).arg(RELEASE);
        process::run(&mut git)
            .map_err(|error| format!("{error}; in a shallow clone, run `git fetch --unshallow`"))?;
        process::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(&partial))?;
        fs::remove_file(&archive).map_err(at(&archive))?;
        fs::rename(&partial, &source).map_err(at(&source))?;
        Ok(source)
    }

    /// Returns the `peerchannel` binary, building it on first use.
    fn binary(&self) -> Result<PathBuf, String> {
        let name = format!("peerchannel{}", env::consts::EXE_SUFFIX);
        let binary = self.cache.join(&name);
        if binary.exists() {
            return Ok(binary);
        }
        let build = self.cache.join("build");
        let mut command = cargo_here(&["build", "--locked", "--bin", "peerchannel", "--target-dir"]);
        process::run(command.arg(&build).current_dir(self.source()?).env("CARGO_INCREMENTAL", "0"))?;
        let built = build.join("debug").join(name);
        fs::rename(&built, &binary).map_err(at(&built))?;
        fs::remove_dir_all(&build).map_err(at(&build))?;
        Ok(binary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_checks_run_unless_one_is_named() {
        let options = |api, mesh, old_binary| Ok(Options { api, mesh, old_binary });
        assert_eq!(Options::parse(&[]), options(true, true, None));
        assert_eq!(Options::parse(&["api"]), options(true, false, None));
        assert_eq!(Options::parse(&["--old-binary", "api", "mesh"]), options(false, true, Some("api")));
    }

    #[test]
    fn bad_arguments_are_rejected() {
        assert!(Options::parse(&["semver"]).unwrap_err().contains("semver"));
        assert!(Options::parse(&["--old-binary"]).unwrap_err().contains("needs a file"));
    }
}
