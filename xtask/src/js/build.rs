//! Compiles the WebAssembly module, and bundles the npm package into `crates/js/dist`.

use std::path::{Path, PathBuf};
use std::{env, fs};

use super::{BINDGEN, FOLDER};
use crate::cross::{self, Toolchain, WASM};
use crate::notices;
use crate::npm::Project;
use crate::process::{self, at};

/// What a build is optimized for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Profile {
    /// The size of the download. Releases have this build.
    Web,
    /// The time that the build takes. It reuses the macros and build scripts that clippy has compiled.
    Dev,
}

impl Profile {
    const fn cargo_options(self) -> &'static [&'static str] {
        match self {
            Self::Web => &["--profile=web"],
            // Every packet passes through ring, which has no assembly for wasm32.
            Self::Dev => &["--profile=dev", "--config=profile.dev.package.ring.opt-level=1"],
        }
    }

    const fn folder(self) -> &'static str {
        match self {
            Self::Web => "web",
            Self::Dev => "debug",
        }
    }
}

/// Returns the reason why this machine cannot compile the module, if any.
pub(super) fn missing() -> Result<Option<String>, String> {
    Ok(cross::missing(&[WASM])?.or(c_tools().err()))
}

pub(super) fn run(profile: Profile) -> Result<Project, String> {
    let project = Project::install(FOLDER)?;
    let target_dir = process::target_dir()?;
    let artifacts = compile(profile, &target_dir)?;

    let module = target_dir.join(WASM).join(profile.folder()).join("peerchannel_js.wasm");
    let generated = target_dir.join("js");
    let mut bindgen = process::cargo(&["run", "--locked", "--manifest-path", BINDGEN, "--target-dir"]);
    process::run(bindgen.arg(target_dir.join("bindgen")).arg("--").args([&module, &generated]))?;
    let file = generated.join("NOTICES.txt");
    fs::write(&file, notices::of_artifacts("peerchannel.wasm", WASM, &artifacts)?).map_err(at(&file))?;

    let mut bundle = project.script("bundle");
    bundle.arg(generated);
    if profile == Profile::Dev {
        bundle.arg("--no-wasm-opt");
    }
    process::run(&mut bundle)?;
    Ok(project)
}

/// Compiles the module, and returns cargo's JSON messages.
fn compile(profile: Profile, target_dir: &Path) -> Result<String, String> {
    let toolchain = Toolchain::from_env()?;
    toolchain.require(&[WASM])?;
    // Panic messages would otherwise have the paths of this machine.
    let cargo_home =
        env::var_os("CARGO_HOME").map(PathBuf::from).or(env::home_dir().map(|it| it.join(".cargo")));
    let remap = |path: &Path, to| format!("--remap-path-prefix={}={to}", path.display());
    let flags = [
        remap(&cargo_home.ok_or("cannot find cargo's home: set CARGO_HOME")?, "cargo"),
        remap(target_dir, "target"),
        // If the component `rust-src` is installed, rustc names the standard library's files by their paths here.
        remap(&toolchain.rustlib()?.join("src/rust"), "rust"),
    ];
    let mut cargo = toolchain.cargo("build")?;
    cargo.args(["--locked", "--package", "peerchannel-js", "--target", WASM]).args(profile.cargo_options());
    cargo.arg("--message-format=json-render-diagnostics");
    cargo.arg(format!("--config=target.{WASM}.rustflags={}", serde_json::json!(flags)));
    super::use_configured_flags(&mut cargo);
    process::output(cargo.envs(c_tools()?))
}

/// Returns the variables that give the C code of ring a compiler and an archiver for wasm32, unless they are set.
fn c_tools() -> Result<Vec<(String, &'static str)>, String> {
    let mut variables = Vec::new();
    for (tool, program) in [("CC", "clang"), ("AR", "llvm-ar")] {
        let variable = format!("{tool}_{}", WASM.replace('-', "_"));
        if env::var_os(&variable).is_some() {
            continue;
        }
        if !process::is_runnable(program, "--version") {
            return Err(format!("the wasm build needs {program}: install clang and llvm, or set {variable}"));
        }
        variables.push((variable, program));
    }
    Ok(variables)
}
