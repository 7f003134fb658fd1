//! The `js` command, which builds, embeds, lints, tests and benchmarks the npm package in `crates/js`.
//!
//! The *fresh* build is in `crates/js/dist`. The *embedded* one is committed in `crates/cli/web`, so that
//! building the `peerchannel` command or packing the package needs no wasm toolchain.

use std::path::{self, Path, PathBuf};
use std::{env, fs};

use crate::cross::{self, Toolchain, WASM};
use crate::npm::{self, Project};
use crate::process::{self, at, output};
use crate::root;

const FOLDER: &str = "crates/js";
const BINDGEN: &str = "crates/js/bindgen/Cargo.toml";
const EMBEDDED: &str = "crates/cli/web";
/// The files of the embedded build that only the npm package needs.
const PREBUILT: &str = "crates/js/prebuilt.json.gz";

/// Runs `cargo xtask js ARGS`.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    let (args, command) = match args {
        [args @ .., "--command", file] => (args, Some(path::absolute(file).map_err(at(Path::new(file)))?)),
        args => (args, None),
    };
    match (args, command) {
        (["build"], None) => build().map(drop),
        (["embed"], None) => embed(),
        (["lint"], None) => lint(),
        (["test"], command) => test(&Project::install(FOLDER)?, "embedded", command),
        (["test", "--fresh"], command) => test(&build()?, "fresh", command),
        (["bench"], command) => bench(command),
        _ => Err(format!(
            "js: unknown arguments {args:?}: use `build`, `embed`, `lint`, `test [--fresh] [--command FILE]` \
             or `bench [--command FILE]`"
        )),
    }
}

/// Runs ESLint, Prettier and `tsc`. `cross` runs clippy on the Rust code.
pub(crate) fn lint() -> Result<(), String> {
    let project = Project::install(FOLDER)?;
    process::run(&mut project.script("lint"))?;
    process::run(&mut project.script("typecheck"))?;
    process::run(&mut process::cargo(&["fmt", "--check", "--manifest-path", BINDGEN]))
}

/// Fails if the package is incompatible with the older one in the workspace `release`. Passes if that release
/// has no npm package.
pub(crate) fn check_api(release: &Path) -> Result<(), String> {
    let old = release.join(FOLDER);
    if !old.exists() {
        return Ok(());
    }
    process::run(Project::install(FOLDER)?.script("check-api").arg(old))
}

/// Returns the reason why this machine cannot build the package and test it, if any.
pub(crate) fn missing_for_fresh_test() -> Result<Option<String>, String> {
    let tools = c_tools().err().or_else(npm::missing_for_browser);
    Ok(cross::missing(&[WASM])?.or(tools))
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

fn build() -> Result<Project, String> {
    let (project, target_dir) = (Project::install(FOLDER)?, process::target_dir()?);
    let artifacts = compile(&target_dir)?;
    let (module, generated) = (target_dir.join(WASM).join("web/peerchannel_js.wasm"), target_dir.join("js"));
    let mut bindgen = process::cargo(&["run", "--locked", "--manifest-path", BINDGEN, "--target-dir"]);
    process::run(bindgen.arg(target_dir.join("bindgen")).arg("--").args([&module, &generated]))?;
    let file = generated.join("NOTICES.txt");
    fs::write(&file, crate::notices::of_artifacts("peerchannel.wasm", WASM, &artifacts)?)
        .map_err(at(&file))?;
    process::run(project.script("bundle").arg(generated))?;
    Ok(project)
}

/// Compiles the module, and returns cargo's JSON messages.
fn compile(target_dir: &Path) -> Result<String, String> {
    let toolchain = Toolchain::from_env()?;
    toolchain.require(&[WASM])?;
    // Panic messages would otherwise have the paths of this machine.
    let cargo_home =
        env::var_os("CARGO_HOME").map(PathBuf::from).or(env::home_dir().map(|it| it.join(".cargo")));
    let remap = |path: &Path, to| format!("--remap-path-prefix={}={to}", path.display());
    let flags = [
        remap(&cargo_home.ok_or("cannot find cargo's home: set CARGO_HOME")?, "cargo"),
        remap(target_dir, "target"),
    ];
    let mut cargo = toolchain.cargo("build")?;
    cargo.args(["--locked", "--package", "peerchannel-js", "--profile", "web", "--target", WASM]);
    cargo.arg("--message-format=json-render-diagnostics");
    cargo.arg(format!("--config=target.{WASM}.rustflags={}", serde_json::json!(flags)));
    // These variables would replace the flags of `.cargo/config.toml`.
    cargo.env_remove("RUSTFLAGS").env_remove("CARGO_ENCODED_RUSTFLAGS");
    output(cargo.envs(c_tools()?))
}

fn embed() -> Result<(), String> {
    let mut status = process::git(&["status", "--porcelain", "--", "."]);
    status.args([EMBEDDED, PREBUILT].map(|path| format!(":!{path}")));
    if !output(&mut status)?.is_empty() {
        return Err("js embed: commit your changes first, because the build records its commit".to_owned());
    }
    process::run(&mut build()?.script("embed"))?;
    let file = root().join(EMBEDDED).join("SOURCE");
    fs::write(&file, output(&mut process::git(&["rev-parse", "HEAD"]))?).map_err(at(&file))
}

fn test(project: &Project, build: &str, command: Option<PathBuf>) -> Result<(), String> {
    let command = command.map_or_else(process::build_command, Ok)?;
    process::run(project.script("test").env("PEERCHANNEL", command).env("PEERCHANNEL_JS_BUILD", build))
}

fn bench(command: Option<PathBuf>) -> Result<(), String> {
    let release = || {
        process::run(&mut process::cargo(&["build", "--locked", "--release"]))?;
        Ok::<_, String>(
            process::target_dir()?.join(format!("release/peerchannel{}", env::consts::EXE_SUFFIX)),
        )
    };
    let command = command.map_or_else(release, Ok)?;
    process::run(build()?.script("bench").env("PEERCHANNEL", command).env("PEERCHANNEL_JS_BUILD", "fresh"))
}
