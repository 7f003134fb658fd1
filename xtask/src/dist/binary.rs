//! Compiles the `peerchannel` command or the C library for another target.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::plan::Profile;
use crate::process::{self, at, cargo};
use crate::{bindings, notices, root};

pub(super) const WINDOWS: &str = "x86_64-pc-windows-gnu";

/// The file with the licenses of what a binary contains.
pub(crate) const NOTICES: &str = "THIRD-PARTY.txt";

/// The oldest version of glibc that the C library runs with, which is also that of the wheels.
const GLIBC: &str = "2.17";

#[derive(Clone, Copy)]
pub(super) enum Product {
    Command,
    Library,
}

/// A compiled command or library, with its notices beside it.
pub(super) struct Binary {
    folder: PathBuf,
    name: &'static str,
}

impl Binary {
    pub(super) fn build(
        product: Product,
        target: &str,
        profile: Profile,
        target_dir: &Path,
    ) -> Result<Self, String> {
        let is_musl = target.contains("musl");
        let is_linux = target.contains("linux");
        let mut command = if is_linux { Command::new("cargo-zigbuild") } else { cargo(&[]) };
        command.current_dir(root()).args(["rustc", "--locked", "--profile", profile.name(), "--target"]);
        command.arg(if is_linux && !is_musl { format!("{target}.{GLIBC}") } else { target.to_owned() });
        let name = match product {
            Product::Command => {
                command.args(["--package", "peerchannel-cli", "--bin", "peerchannel"]);
                if target == WINDOWS { "peerchannel.exe" } else { "peerchannel" }
            }
            Product::Library => {
                command.args(["--package", "peerchannel-c", "--lib", "--crate-type", "cdylib"]);
                bindings::library_names(target)[0]
            }
        };
        command.arg("--message-format=json-render-diagnostics");
        if provide_std(&mut command, target)? == Std::FromSource {
            if is_musl {
                // The startup objects of the C library come from Zig.
                command.args(["--", "-Clink-self-contained=no"]);
            } else if target == WINDOWS {
                command.args(["--", "-L"]).arg(windows_startup_objects(target_dir)?);
            }
        }
        if is_linux && matches!(product, Product::Library) {
            // Zig would strip all symbols, which profilers and the suppressions for valgrind need.
            command.args(["--", "-Cstrip=none"]);
        }
        eprintln!("$ {}", process::shown(&command));
        let messages = process::output(&mut command)?;

        let folder = target_dir.join(target).join(profile.folder());
        let mut text = notices::of_artifacts(name, target, &messages)?;
        if is_musl {
            text += "\n==== musl ====\n\nThe C library is musl: Copyright Rich Felker, et al., under the MIT license.\n";
        }
        let file = folder.join(NOTICES);
        fs::write(&file, text).map_err(at(&file))?;
        Ok(Self { folder, name })
    }

    pub(super) fn program(&self) -> PathBuf {
        self.folder.join(self.name)
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Creates the archive of a library in `folder`.
    pub(super) fn archive_library(&self, target: &str, folder: &Path) -> Result<PathBuf, String> {
        let files: Vec<_> =
            bindings::library_names(target).iter().map(|name| self.folder.join(name)).collect();
        bindings::archive(target, &files, Some(&self.folder.join(NOTICES)), folder)
    }

    /// Creates the folder `into` with the program and its licenses.
    pub(super) fn stage(&self, into: &Path) -> Result<(), String> {
        fs::create_dir(into).map_err(at(into))?;
        for (folder, name) in [
            (&self.folder, self.name),
            (&self.folder, NOTICES),
            (&root(), "LICENSE-APACHE"),
            (&root(), "LICENSE-MIT"),
        ] {
            let file = folder.join(name);
            fs::copy(&file, into.join(name)).map_err(at(&file))?;
        }
        Ok(())
    }
}

/// Where a target's standard library comes from.
#[derive(PartialEq, Eq)]
pub(super) enum Std {
    Installed,
    FromSource,
}

/// Makes `build` compile the standard library if the toolchain has only its source. That is unstable, and serves
/// toolchains to which rustup cannot add a target.
pub(super) fn provide_std(build: &mut Command, target: &str) -> Result<Std, String> {
    if rustlib()?.join(target).join("lib").is_dir() {
        return Ok(Std::Installed);
    }
    if !rustlib()?.join("src/rust/library").is_dir() {
        return Err(format!("dist: this toolchain lacks {target}: run `rustup target add {target}`"));
    }
    build.env("RUSTC_BOOTSTRAP", "1").arg("-Zbuild-std=std,panic_unwind");
    Ok(Std::FromSource)
}

/// Compiles the two objects that `-Zbuild-std` omits for MinGW, and returns their folder.
fn windows_startup_objects(target_dir: &Path) -> Result<PathBuf, String> {
    let folder = target_dir.join(WINDOWS).join("startup");
    fs::create_dir_all(&folder).map_err(at(&folder))?;
    for name in ["rsbegin", "rsend"] {
        let mut rustc = Command::new("rustc");
        rustc.env("RUSTC_BOOTSTRAP", "1").args(["--target", WINDOWS, "--emit=obj", "-o"]);
        rustc.arg(folder.join(format!("{name}.o")));
        process::run(rustc.arg(rustlib()?.join(format!("src/rust/library/rtstartup/{name}.rs"))))?;
    }
    Ok(folder)
}

fn rustlib() -> Result<PathBuf, String> {
    let sysroot = process::output(Command::new("rustc").args(["--print", "sysroot"]))?;
    Ok(Path::new(sysroot.trim()).join("lib/rustlib"))
}
