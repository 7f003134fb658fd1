//! The `cross` command. From any host, it lints the workspace and its tests for Windows and macOS, and the npm
//! package's module for wasm32.
//!
//! Clippy links nothing, so it needs only each target's standard library. Build scripts still run, and some
//! compile C. They get this program as their compiler and archiver ([`stand_in`]), so their C code is not
//! checked. Nothing is run for the other platforms.

use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::{env, fs, iter};

use crate::process::{self, at};
use crate::root;

pub(crate) const SYSTEMS: [&str; 2] = ["x86_64-pc-windows-msvc", "aarch64-apple-darwin"];
pub(crate) const WASM: &str = "wasm32-unknown-unknown";
const TARGETS: [&str; 3] = [SYSTEMS[0], SYSTEMS[1], WASM];

/// The parts of the library that an application can omit (docs/reference/single-crates.md).
const OPTIONAL_PARTS: [&str; 3] = ["network-events", "store", "websocket"];

/// Environment variable with the directory of a toolchain to use instead of the active one.
const TOOLCHAIN: &str = "PEERCHANNEL_CROSS_TOOLCHAIN";

/// Environment variable that is set when build scripts run this program in place of a C tool.
pub(crate) const STAND_IN: &str = "PEERCHANNEL_CROSS_STAND_IN";

pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    let target_dir = match args {
        [] => process::target_dir()?,
        ["--target-dir", dir] => path::absolute(dir).map_err(at(Path::new(dir)))?,
        _ => return Err(format!("cross: unknown arguments {args:?}: the only option is --target-dir DIR")),
    };
    Toolchain::from_env()?.require(&TARGETS)?;
    lint_systems(&target_dir)?;
    lint_wasm(&target_dir)
}

/// Returns the reason why this machine cannot compile for `targets`, if any.
pub(crate) fn missing(targets: &[&'static str]) -> Result<Option<String>, String> {
    let missing = Toolchain::from_env()?.missing_targets(targets)?;
    Ok((!missing.is_empty()).then(|| advice(&missing)))
}

/// Lints the workspace for Windows and macOS, and the library without its optional parts.
pub(crate) fn lint_systems(target_dir: &Path) -> Result<(), String> {
    let toolchain = Toolchain::from_env()?;
    let mut clippy = toolchain.cargo("clippy")?;
    clippy.args(["--workspace", "--all-targets", "--locked", "--keep-going", "--target-dir"]).arg(target_dir);
    // One run for all targets builds the macros and build scripts once.
    clippy.args(SYSTEMS.iter().flat_map(|target| ["--target", target]));
    skip_c_code(&mut clippy, &SYSTEMS.map(|target| format!("_{target}")))?;
    process::run(clippy.args(["--", "--deny", "warnings"]))?;

    let mut minimal = toolchain.cargo("clippy")?;
    minimal
        .args(["--locked", "--package", "peerchannel", "--target", SYSTEMS[1], "--target-dir"])
        .arg(target_dir);
    // With `--target`, the flags do not apply to macros and build scripts, so these are reused.
    minimal
        .env("RUSTFLAGS", OPTIONAL_PARTS.map(|part| format!("--cfg=peerchannel_omit=\"{part}\"")).join(" "));
    skip_c_code(&mut minimal, &SYSTEMS.map(|target| format!("_{target}")))?;
    process::run(minimal.args(["--", "--deny", "warnings"]))
}

/// Lints the npm package's module, which is empty on other targets.
pub(crate) fn lint_wasm(target_dir: &Path) -> Result<(), String> {
    let mut wasm = Toolchain::from_env()?.cargo("clippy")?;
    wasm.args(["--locked", "--package", "peerchannel-js", "--target", WASM, "--target-dir"]).arg(target_dir);
    skip_c_code(&mut wasm, &[format!("_{WASM}")])?;
    process::run(wasm.args(["--", "--deny", "warnings"]))
}

/// Makes the build scripts of `command` run this program instead of the C compiler and archiver.
///
/// It does so by setting the tools' environment variables, once for each name suffix in `suffixes`. A suffix
/// restricts a variable to one compilation target. An empty suffix applies to all targets.
pub(crate) fn skip_c_code(command: &mut Command, suffixes: &[impl AsRef<str>]) -> Result<(), String> {
    let this = env::current_exe().map_err(|e| format!("cannot find this program: {e}"))?;
    for suffix in suffixes {
        for tool in ["CC", "CC_MASM_ASM", "AR"] {
            command.env(format!("{tool}{}", suffix.as_ref()), &this);
        }
    }
    command.env(STAND_IN, "1");
    Ok(())
}

/// Acts as a C compiler, assembler or archiver that does no work.
///
/// For MSVC the `cc` crate copies the library named by `-out:`, so that file must exist.
pub(crate) fn stand_in(args: &[&str]) -> Result<(), String> {
    match args.iter().find_map(|arg| arg.strip_prefix("-out:")) {
        Some(library) => fs::write(library, "!<arch>\n").map_err(at(Path::new(library))),
        None => Ok(()),
    }
}

fn advice(missing: &[&str]) -> String {
    let packages: Vec<String> = TARGETS.iter().map(|target| format!("rust-std-{target}")).collect();
    format!(
        "no standard library for {}. Run\n  rustup target add {}\nor, without rustup,\n  \
         micromamba create -p DIR -c conda-forge rust {}\nand set {TOOLCHAIN}=DIR",
        missing.join(" and "),
        missing.join(" "),
        packages.join(" "),
    )
}

/// A Rust toolchain for other targets.
pub(crate) enum Toolchain {
    /// The toolchain that started this program.
    Active,
    /// The toolchain whose programs are in this directory.
    In(PathBuf),
}

impl Toolchain {
    pub(crate) fn from_env() -> Result<Self, String> {
        let Some(dir) = env::var_os(TOOLCHAIN).filter(|dir| !dir.is_empty()) else { return Ok(Self::Active) };
        let bin = Path::new(&dir).join("bin");
        bin.canonicalize().map(Self::In).map_err(|e| format!("{TOOLCHAIN}: {}: {e}", bin.display()))
    }

    /// Fails with advice unless the standard libraries of `targets` are installed.
    pub(crate) fn require(&self, targets: &[&'static str]) -> Result<(), String> {
        let missing = self.missing_targets(targets)?;
        if missing.is_empty() { Ok(()) } else { Err(advice(&missing)) }
    }

    fn missing_targets(&self, targets: &[&'static str]) -> Result<Vec<&'static str>, String> {
        let libraries = self.rustlib()?;
        Ok(targets.iter().copied().filter(|target| !libraries.join(target).join("lib").is_dir()).collect())
    }

    /// Returns the directory of the standard libraries and their source.
    pub(crate) fn rustlib(&self) -> Result<PathBuf, String> {
        let rustc = match self {
            Self::Active => env::var_os("RUSTC").map_or_else(|| "rustc".into(), PathBuf::from),
            Self::In(bin) => bin.join("rustc"),
        };
        let output = Command::new(&rustc).args(["--print", "sysroot"]).output().map_err(at(&rustc))?;
        if !output.status.success() {
            return Err(format!("`{} --print sysroot` ended with {}", rustc.display(), output.status));
        }
        Ok(Path::new(String::from_utf8_lossy(&output.stdout).trim_end()).join("lib/rustlib"))
    }

    pub(crate) fn cargo(&self, subcommand: &str) -> Result<Command, String> {
        let Self::In(bin) = self else { return Ok(process::cargo(&[subcommand])) };
        // The toolchain may bring its own linker for build scripts.
        let inherited = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths(iter::once(bin.clone()).chain(env::split_paths(&inherited)))
            .map_err(|e| format!("{TOOLCHAIN}: {e}"))?;
        // `cargo clippy` could find rustup's proxy first.
        let mut command =
            Command::new(bin.join(if subcommand == "clippy" { "cargo-clippy" } else { "cargo" }));
        command.arg(subcommand).current_dir(root());
        command.env("PATH", path).env("CARGO", bin.join("cargo")).env("RUSTC", bin.join("rustc"));
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fake_c_tool_creates_only_the_msvc_library() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name).display().to_string();
        stand_in(&["-o", &path("a.o"), "-c", "a.c"]).unwrap();
        stand_in(&[&format!("-out:{}", path("liba.a")), "-nologo", &path("a.o")]).unwrap();
        let names: Vec<_> = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["liba.a"]);
    }

    #[test]
    fn rustup_advice_lists_only_missing_targets() {
        assert!(advice(&TARGETS[1..2]).contains("\n  rustup target add aarch64-apple-darwin\n"));
    }

    #[test]
    fn unknown_arguments_are_rejected() {
        assert!(run(&["--release"]).unwrap_err().contains("--release"));
    }
}
