//! The pinned releases, and a cache of their sources and binaries.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::process::{self, at, cargo_here};
use crate::root;

/// The released commits that the working tree must stay compatible with, oldest first.
pub(super) const PINS: &[Pin] = &[
    Pin {
        version: "0.1.0",
        commit: "586ad7057ced2f1c4bef4d53fb3de68ea329d078",
        tests_not_applicable: &["::since_0_2::", "::since_0_3::", "::since_0_4::"],
    },
    Pin {
        version: "0.2.0",
        commit: "d8cb6d52f72be113bb91fc8ff5a949a319fc4151",
        tests_not_applicable: &["::before_0_2::", "::since_0_3::", "::since_0_4::"],
    },
    Pin {
        version: "0.3.0",
        commit: "6794f943ce044642ffa883ea34943b7436aed61c",
        tests_not_applicable: &["::before_0_2::", "::before_0_3::", "::since_0_4::"],
    },
    Pin {
        version: "0.4.0",
        commit: "3e20a5a437a80dc9c6548f1629286039559a8333",
        tests_not_applicable: &["::before_0_2::", "::before_0_3::"],
    },
];

/// The packages whose optimization is turned off when an old release is built for the compatibility tests.
/// The releases optimize these packages even in debug builds, to speed up simulations. The compatibility
/// tests do not need that speed.
const UNOPTIMIZED: [&str; 8] = [
    "peerchannel-mesh",
    "peerchannel-transport",
    "peerchannel-wire",
    "quinn",
    "quinn-proto",
    "redb",
    "rustls",
    "tokio",
];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pin {
    pub(super) version: &'static str,
    commit: &'static str,
    /// The modules of the mixed-version tests that do not apply to this release.
    tests_not_applicable: &'static [&'static str],
}

/// The cached files of one release. Each entry is renamed into place once it is complete, so an interrupted
/// run cannot leave a partial one.
pub(super) struct Release {
    pin: &'static Pin,
    cache: PathBuf,
}

impl Release {
    pub(super) fn new(pin: &'static Pin, cache: &Path) -> Self {
        Self { pin, cache: cache.join(pin.commit) }
    }

    pub(super) const fn version(&self) -> &'static str {
        self.pin.version
    }

    pub(super) const fn tests_not_applicable(&self) -> &'static [&'static str] {
        self.pin.tests_not_applicable
    }

    /// Returns the path of the cache entry `name`. If the entry is missing, calls `fill` with an empty folder
    /// in which to create it.
    pub(super) fn cached(
        &self,
        name: &str,
        fill: impl FnOnce(&Path) -> Result<(), String>,
    ) -> Result<PathBuf, String> {
        let entry = self.cache.join(name);
        if !entry.exists() {
            fs::create_dir_all(&self.cache).map_err(at(&self.cache))?;
            let partial = tempfile::tempdir_in(&self.cache).map_err(at(&self.cache))?;
            fill(partial.path())?;
            // Another run may have created the entry meanwhile.
            if let Err(error) = fs::rename(&partial, &entry)
                && !entry.exists()
            {
                return Err(at(&entry)(error));
            }
        }
        Ok(entry)
    }

    /// Returns the source tree, extracted from git.
    pub(super) fn source(&self) -> Result<PathBuf, String> {
        self.cached("source", |folder| {
            let archive = folder.join("source.tar");
            let mut git = Command::new("git");
            git.current_dir(root()).args(["archive", "--output"]).arg(&archive).arg(self.pin.commit);
            process::run(&mut git)
                .map_err(|error| format!("{error}; in a shallow clone, run `git fetch --unshallow`"))?;
            process::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(folder))?;
            fs::remove_file(&archive).map_err(at(&archive))
        })
    }

    /// Returns the `peerchannel` binary. The releases share compiled dependencies in `target_dir`.
    pub(super) fn binary(&self, target_dir: &Path) -> Result<PathBuf, String> {
        let name = format!("peerchannel{}", env::consts::EXE_SUFFIX);
        let folder = self.cached("bin", |folder| {
            let source = self.source()?;
            clean_members(&source, target_dir)?;
            let mut build = cargo_here(&["build", "--locked", "--bin", "peerchannel", "--target-dir"]);
            build.arg(target_dir).arg("--config=profile.dev.debug=false");
            build.args(UNOPTIMIZED.map(|name| format!("--config=profile.dev.package.{name}.opt-level=0")));
            process::run(build.current_dir(source).env("CARGO_INCREMENTAL", "0"))?;
            let built = target_dir.join("debug").join(&name);
            fs::copy(&built, folder.join(&name)).map(drop).map_err(at(&built))
        })?;
        Ok(folder.join(name))
    }
}

/// Removes a workspace's own crates from a target directory that several releases share. Cargo identifies
/// such crates only by version and relative path, so it would otherwise reuse another release's build.
pub(super) fn clean_members(workspace: &Path, target_dir: &Path) -> Result<(), String> {
    let mut clean = cargo_here(&["clean", "--quiet", "--locked", "--workspace", "--target-dir"]);
    process::run(clean.arg(target_dir).current_dir(workspace))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_skips_exactly_the_modules_that_name_other_releases() {
        let mut modules = Vec::new();
        for entry in fs::read_dir(root().join("crates/cli/tests/compat/mixed")).unwrap() {
            modules.push(entry.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned());
        }
        let minor = |number: &str| number.parse::<u32>().unwrap();
        for pin in PINS {
            let own = minor(pin.version.split('.').nth(1).unwrap());
            for module in &modules {
                let applies = match module.split_once("_0_") {
                    Some(("since", first)) => own >= minor(first),
                    Some(("before", first)) => own < minor(first),
                    _ => true,
                };
                let is_skipped = pin.tests_not_applicable.contains(&format!("::{module}::").as_str());
                assert_eq!(is_skipped, !applies, "{module} with {}", pin.version);
            }
        }
    }

    #[test]
    fn cache_entry_is_reused_only_if_it_was_written_completely() {
        let cache = tempfile::tempdir().unwrap();
        let release = Release::new(&PINS[0], cache.path());
        let write = |folder: &Path| fs::write(folder.join("file"), "").map_err(at(folder));
        assert!(release.cached("entry", |folder| write(folder).and(Err("interrupted".into()))).is_err());
        assert!(release.cached("entry", write).unwrap().join("file").exists());
        assert!(release.cached("entry", |_| Err("filled again".into())).is_ok());
    }
}
