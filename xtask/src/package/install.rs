//! A check that installs the `peerchannel` command outside the checkout, as users do, and runs its demo.
//!
//! The command is installed twice: from the output of `cargo package`, and with `cargo install --git`. Both
//! are debug builds in one target folder, so they share the compiled dependencies.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::process::{self, at, cargo_here};
use crate::root;

const CLI: &str = "peerchannel-cli";

/// A package that `cargo package` wrote.
pub(super) struct Packed<'a> {
    pub(super) name: &'a str,
    pub(super) version: &'a str,
}

impl Packed<'_> {
    fn folder(&self) -> String {
        format!("{}-{}", self.name, self.version)
    }
}

pub(super) fn check(packages: &[Packed<'_>], target_dir: &Path) -> Result<(), String> {
    // Packed files have a fixed modification time. Under a reused path, cargo would miss changes.
    let scratch = tempfile::tempdir().map_err(|e| format!("cannot create a temporary folder: {e}"))?;
    let scratch = scratch.path();

    let mut install = cargo_here(&["install", "--path"]);
    install.arg(unpack(packages, target_dir, scratch)?);
    install_and_run_demo(install, &scratch.join("from-package"), target_dir)?;

    let url = commit_working_tree(&scratch.join("repository"))?;
    // Cargo treats its git checkouts as immutable, and would reuse the crates of an earlier run.
    let mut clean = cargo_here(&["clean", "--locked", "--target-dir"]);
    clean.arg(target_dir).args(packages.iter().flat_map(|package| ["--package", package.name]));
    process::run(clean.current_dir(root()))?;
    install_and_run_demo(
        cargo_here(&["install", "--git", &url, CLI]),
        &scratch.join("from-git"),
        target_dir,
    )?;

    println!("package: the demo passed, installed from the packages and from git");
    Ok(())
}

fn install_and_run_demo(mut install: Command, prefix: &Path, target_dir: &Path) -> Result<(), String> {
    fs::create_dir(prefix).map_err(at(prefix))?;
    install.args(["--debug", "--locked", "--root"]).arg(prefix).arg("--target-dir").arg(target_dir);
    process::run(install.current_dir(prefix).env("CARGO_INCREMENTAL", "0"))?;
    let program = prefix.join("bin").join(format!("peerchannel{}", env::consts::EXE_SUFFIX));
    process::run(Command::new(program).arg("demo").current_dir(prefix))
}

/// Unpacks the packages side by side and returns the folder of the CLI crate.
fn unpack(packages: &[Packed<'_>], target_dir: &Path, into: &Path) -> Result<PathBuf, String> {
    for package in packages {
        let archive = target_dir.join("package").join(format!("{}.crate", package.folder()));
        process::run(Command::new("tar").arg("-xzf").arg(archive).current_dir(into))?;
    }
    let cli = packages.iter().find(|package| package.name == CLI).ok_or(format!("{CLI} is not packed"))?;
    let cli = into.join(cli.folder());
    let read = |path: &Path| fs::read_to_string(path).map_err(at(path));
    let path = cli.join("Cargo.toml");
    let manifest = read(&path)?
        + &patches(packages, &read(&cli.join("Cargo.lock"))?)
        + &dev_profile(&read(&root().join("Cargo.toml"))?);
    fs::write(&path, manifest).map_err(at(&path))?;
    // Records the patches in the lock file and keeps all other versions.
    process::run(cargo_here(&["update", "--workspace"]).current_dir(&cli))?;
    Ok(cli)
}

/// Returns a `[patch]` table for the CLI crate. The table makes cargo take the other workspace crates from
/// their unpacked packages instead of the registry.
fn patches(packages: &[Packed<'_>], lock: &str) -> String {
    let mut table = String::from("\n[patch.crates-io]\n");
    for package in packages {
        if package.name != CLI && lock.contains(&format!("name = \"{}\"", package.name)) {
            table += &format!("{} = {{ path = \"../{}\" }}\n", package.name, package.folder());
        }
    }
    table
}

/// Returns the `profile.dev` tables of the workspace's manifest, which `cargo package` omits.
///
/// With these tables, installing the CLI from its package uses the same profile as installing it from git, so
/// the two builds share their output. The tables also optimize the cryptography crates, without which the
/// CLI's demo would be slow.
fn dev_profile(manifest: &str) -> String {
    let mut tables = String::new();
    let mut inside = false;
    for line in manifest.lines() {
        if line.starts_with('[') {
            inside = line.starts_with("[profile.dev");
        }
        if inside {
            tables.extend([line, "\n"]);
        }
    }
    tables
}

/// Commits the working tree to a new repository, and returns that repository's URL. Installing from it checks
/// uncommitted changes too.
fn commit_working_tree(repository: &Path) -> Result<String, String> {
    process::run(process::git(&["init", "--quiet", "--bare"]).arg(repository))?;
    let identity = ["-c", "user.name=xtask", "-c", "user.email=xtask@localhost"];
    let commit = ["commit", "--quiet", "--no-verify", "--no-gpg-sign", "--message", "Working tree"];
    for args in [&["add", "--all"][..], &commit] {
        let mut git = process::git(&identity);
        git.arg("--git-dir").arg(repository).args(["--work-tree", "."]).args(args);
        process::run(git.current_dir(root()))?;
    }
    let path = repository.to_string_lossy().replace('\\', "/");
    Ok(format!("file:///{}", path.trim_start_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_crates_that_the_cli_depends_on_are_patched() {
        let packages = [CLI, "a", "a-b"].map(|name| Packed { name, version: "0.1.0" });
        let lock = "name = \"peerchannel-cli\"\nname = \"a-b\"\n";
        assert_eq!(patches(&packages, lock), "\n[patch.crates-io]\na-b = { path = \"../a-b-0.1.0\" }\n");
    }

    #[test]
    fn only_the_dev_profile_is_copied_from_the_manifest() {
        let manifest = "[profile.dev]\na = 1\n[profile.release]\nb = 2\n[profile.dev.package.c]\nd = 3";
        assert_eq!(dev_profile(manifest), "[profile.dev]\na = 1\n[profile.dev.package.c]\nd = 3\n");
    }
}
