//! The folder of a release, and the recipe for each of its files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::binary::{self, Binary, Product, WINDOWS};
use super::plan::{Architecture, Artifact, Profile};
use crate::process::{self, at, cargo};
use crate::{bindings, package, root, tree};

const CHECKSUMS: &str = "SHA256SUMS";

pub(super) struct Release {
    version: &'static str,
    profile: Profile,
    target_dir: PathBuf,
    folder: PathBuf,
}

impl Release {
    pub(super) fn new(profile: Profile) -> Result<Self, String> {
        let version = env!("CARGO_PKG_VERSION");
        let target_dir = process::target_dir()?;
        let suffix = if profile == Profile::Debug { "-debug" } else { "" };
        let folder = target_dir.join(format!("artifacts/{version}{suffix}"));
        fs::create_dir_all(&folder).map_err(at(&folder))?;
        Ok(Self { version, profile, target_dir, folder })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Builds an artifact, and returns its files.
    pub(super) fn build(
        &self,
        artifact: Artifact,
        architectures: &[Architecture],
    ) -> Result<Vec<PathBuf>, String> {
        let each = architectures.iter();
        match artifact {
            Artifact::Linux => each.map(|architecture| self.archive(architecture.musl_target)).collect(),
            Artifact::Deb => each.map(|architecture| self.deb(*architecture)).collect(),
            Artifact::Image => each.map(|architecture| self.image(*architecture)).collect(),
            Artifact::Windows => Ok(vec![self.archive(WINDOWS)?]),
            Artifact::Macos => each
                .map(|architecture| {
                    let target = format!("{}-apple-darwin", architecture.name);
                    self.library(&target)?;
                    self.archive(&target)
                })
                .collect(),
            Artifact::Wheels => each.map(|architecture| self.wheel(*architecture)).collect(),
            Artifact::Sdist => Ok(vec![self.sdist()?]),
            Artifact::Npm => Ok(vec![self.npm()?]),
            Artifact::C => self.libraries(architectures),
            Artifact::Nuget => {
                self.libraries(architectures)?;
                Ok(vec![bindings::pack_nuget(&self.folder)?])
            }
            Artifact::Crates => self.crates(),
        }
    }

    /// Writes the list of dependencies, and the checksums of all files in the folder.
    pub(super) fn write_lists(&self) -> Result<(), String> {
        let list = self.folder.join("DEPENDENCIES.txt");
        fs::write(&list, dependencies()?).map_err(at(&list))?;

        let mut names = BTreeSet::new();
        for entry in fs::read_dir(&self.folder).map_err(at(&self.folder))? {
            names.insert(entry.map_err(at(&self.folder))?.file_name());
        }
        names.retain(|name| name != CHECKSUMS);
        let sums = process::output(
            Command::new("shasum").args(["-a", "256"]).args(names).current_dir(&self.folder),
        )?;
        let file = self.folder.join(CHECKSUMS);
        fs::write(&file, sums).map_err(at(&file))
    }

    /// Builds the command for this machine, and returns its path.
    pub(super) fn runnable(&self) -> Result<PathBuf, String> {
        Ok(self.binary(Architecture::host()?.musl_target)?.program())
    }

    fn binary(&self, target: &str) -> Result<Binary, String> {
        Binary::build(Product::Command, target, self.profile, &self.target_dir)
    }

    fn libraries(&self, architectures: &[Architecture]) -> Result<Vec<PathBuf>, String> {
        let mut targets: Vec<_> = architectures.iter().map(|architecture| architecture.gnu_target).collect();
        if architectures.iter().any(|architecture| Artifact::Windows.supports(*architecture)) {
            targets.push(WINDOWS);
        }
        targets.into_iter().map(|target| self.library(target)).collect()
    }

    fn library(&self, target: &str) -> Result<PathBuf, String> {
        Binary::build(Product::Library, target, self.profile, &self.target_dir)?
            .archive_library(target, &self.folder)
    }

    fn archive(&self, target: &str) -> Result<PathBuf, String> {
        let name = format!("peerchannel-{}-{target}", self.version);
        let scratch = self.scratch()?;
        self.binary(target)?.stage(&scratch.path().join(&name))?;
        let (file, mut pack) = if target == WINDOWS {
            (format!("{name}.zip"), command("zip", &["--quiet", "--recurse-paths"]))
        } else {
            (format!("{name}.tar.gz"), tar())
        };
        process::run(pack.arg(&file).arg(&name).current_dir(scratch.path()))?;
        self.adopt(&scratch.path().join(file))
    }

    /// The package's contents are listed in `crates/cli/Cargo.toml`.
    fn deb(&self, architecture: Architecture) -> Result<PathBuf, String> {
        let binary = self.binary(architecture.musl_target)?;
        write_manual(&self.runnable()?, &binary.folder().join("manual"))?;

        let file = self.folder.join(format!("peerchannel_{}-1_{}.deb", self.version, architecture.debian));
        let mut deb = cargo(&["deb", "--package", "peerchannel-cli", "--locked", "--no-build", "--no-strip"]);
        deb.arg("--compress-system");
        deb.args(["--target", architecture.musl_target, "--profile", self.profile.name()]);
        if self.profile == Profile::Debug {
            deb.args(["--fast", "--compress-type", "gzip"]);
        }
        process::run(deb.arg("--output").arg(&file))?;
        Ok(file)
    }

    fn image(&self, architecture: Architecture) -> Result<PathBuf, String> {
        let scratch = self.scratch()?;
        let context = scratch.path().join("context");
        self.binary(architecture.musl_target)?.stage(&context)?;
        // An image without a shell can get a folder only by copying one.
        for folder in ["empty", "skeleton/tmp"] {
            fs::create_dir_all(context.join(folder)).map_err(at(&context))?;
        }

        let buildah = |args: &[&str]| {
            let mut buildah = command("buildah", &["--storage-driver", "vfs", "--root"]);
            buildah.arg(scratch.path().join("storage")).args(args);
            buildah
        };
        let tag = format!("peerchannel:{}", self.version);
        // The OCI format has no health check.
        let mut build = buildah(&["build", "--quiet", "--format", "docker", "--isolation", "chroot"]);
        build.args(["--platform", architecture.image_platform, "--tag", &tag, "--file"]);
        process::run(build.arg(root().join("crates/cli/packaging/Containerfile")).arg(&context))?;

        let file = format!("peerchannel-{}-image-{}.tar", self.version, architecture.name);
        let mut push = buildah(&["push", "--quiet", &tag, &format!("docker-archive:{file}:{tag}")]);
        process::run(push.current_dir(scratch.path()))?;
        self.adopt(&scratch.path().join(file))
    }

    fn wheel(&self, architecture: Architecture) -> Result<PathBuf, String> {
        let target = architecture.gnu_target;
        let mut maturin = command("maturin", &["build", "--zig", "--compatibility", "manylinux2014"]);
        maturin.args(["--target", target, "--profile", self.profile.name()]);
        binary::provide_std(&mut maturin, target)?;
        self.adopt_output(maturin.current_dir(root().join("crates/python")).arg("--out"))
    }

    fn sdist(&self) -> Result<PathBuf, String> {
        self.adopt_output(command("maturin", &["sdist", "--out"]).current_dir(root().join("crates/python")))
    }

    fn npm(&self) -> Result<PathBuf, String> {
        // npm would prefer what `js build` has left there to the committed build.
        remove_folder(&root().join("crates/js/dist"))?;
        self.adopt_output(
            command("npm", &["pack", "--silent", "./crates/js", "--pack-destination"]).current_dir(root()),
        )
    }

    fn crates(&self) -> Result<Vec<PathBuf>, String> {
        package::run(&[])?;
        let metadata = process::metadata()?;
        let packages = metadata["packages"].as_array().ok_or("no packages in the metadata")?;
        let names = packages.iter().filter(|p| package::is_published(p)).filter_map(|p| p["name"].as_str());
        names
            .map(|name| self.adopt(&self.target_dir.join(format!("package/{name}-{}.crate", self.version))))
            .collect()
    }

    /// Runs a command whose next argument is the folder for its one file, and adds that file to the release.
    fn adopt_output(&self, command: &mut Command) -> Result<PathBuf, String> {
        let scratch = self.scratch()?;
        process::run(command.arg(scratch.path()))?;
        let entry = fs::read_dir(scratch.path()).map_err(at(scratch.path()))?.next();
        let entry = entry.ok_or_else(|| format!("`{}` wrote no file", process::shown(command)))?;
        self.adopt(&entry.map_err(at(scratch.path()))?.path())
    }

    /// Copies a file into the release, and returns its path there.
    fn adopt(&self, file: &Path) -> Result<PathBuf, String> {
        let adopted = self.folder.join(file.file_name().unwrap_or_default());
        fs::copy(file, &adopted).map_err(at(file))?;
        Ok(adopted)
    }

    fn scratch(&self) -> Result<TempDir, String> {
        tempfile::tempdir_in(&self.target_dir).map_err(at(&self.target_dir))
    }
}

/// Writes the man pages and the completions of `program` into `folder`.
fn write_manual(program: &Path, folder: &Path) -> Result<(), String> {
    remove_folder(folder)?;
    process::run(Command::new(program).args(["man", "--dir"]).arg(folder))?;
    process::run(command("gzip", &["--best", "--no-name", "--recursive"]).arg(folder))?;
    for shell in ["bash", "zsh", "fish"] {
        let file = folder.join(shell);
        let script = process::output(Command::new(program).args(["completions", shell]))?;
        fs::write(&file, script).map_err(at(&file))?;
    }
    Ok(())
}

/// Lists the crates that the command, the libraries and the packages link on any platform, with their licenses.
fn dependencies() -> Result<String, String> {
    let mut tree = tree::command("{p}: {l}");
    tree.args(["--target", "all", "--edges", "normal,no-proc-macro"]);
    for package in ["peerchannel-cli", "peerchannel-python", "peerchannel-js", "peerchannel-c"] {
        tree.args(["--package", package]);
    }
    let foreign = tree::lines(&mut tree)?.into_iter().filter(|line| !line.starts_with("peerchannel"));
    Ok(foreign.map(|line| line + "\n").collect())
}

fn remove_folder(folder: &Path) -> Result<(), String> {
    if folder.exists() { fs::remove_dir_all(folder).map_err(at(folder)) } else { Ok(()) }
}

/// Returns a command whose next argument is an archive to create, in which every file belongs to root.
pub(crate) fn tar() -> Command {
    let mut tar = if cfg!(target_os = "macos") {
        command("tar", &["--uid", "0", "--gid", "0", "--no-mac-metadata"])
    } else {
        command("tar", &["--owner=0", "--group=0"])
    };
    tar.arg("-czf");
    tar
}

fn command(program: &str, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args);
    command
}
