//! The `c` and `dotnet` commands, and the packing of the C library and the NuGet package.
//!
//! The tests pack both as `dist` does, and run the same checks, so they use only what users get.

use std::fs;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::process::{self, at, cargo, is_runnable, target_dir};
use crate::{python, root};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const LIBRARY: &str = "libpeerchannel_c.so";

/// Each target of the C library, with .NET's runtime identifier.
const RUNTIMES: [(&str, &str); 6] = [
    ("x86_64-unknown-linux-gnu", "linux-x64"),
    ("aarch64-unknown-linux-gnu", "linux-arm64"),
    ("armv7-unknown-linux-gnueabihf", "linux-arm"),
    ("x86_64-pc-windows-gnu", "win-x64"),
    ("x86_64-apple-darwin", "osx-x64"),
    ("aarch64-apple-darwin", "osx-arm64"),
];

/// Runs `cargo xtask c ARGS` or `cargo xtask dotnet ARGS`.
pub(crate) fn run(language: &str, args: &[&str]) -> Result<(), String> {
    let is_c = language == "c";
    if let Some(what) = if is_c { missing_for_c() } else { missing_for_dotnet() } {
        return Err(format!("{language}: {what}"));
    }
    let command = match args {
        ["test", "--command", file] => path::absolute(file).map_err(at(Path::new(file)))?,
        ["test"] => process::build_command()?,
        _ => return Err(format!("{language}: unknown arguments {args:?}: use `test [--command FILE]`")),
    };
    let folder = scratch()?;
    let archive = archive_for_host(build_library()?, folder.path())?;
    let (script, file) = if is_c { ("c.sh", archive) } else { ("nuget.sh", pack_nuget(folder.path())?) };
    process::run(offline(root().join("xtask/dist").join(script)).arg(file).env("PEERCHANNEL", command))
}

/// Builds the C library as the tests do, and returns its path.
pub(crate) fn build_library() -> Result<PathBuf, String> {
    let mut build = cargo(&["test", "--no-run", "--locked", "--workspace", "--test", "functions"]);
    let messages = process::output(build.arg("--message-format=json-render-diagnostics"))?;
    // Cargo leaves a library that only tests need in a folder whose name has a hash.
    let mut files = messages.lines().filter_map(|line| serde_json::from_str(line).ok()).flat_map(files_of);
    files.find(|file| file.ends_with(LIBRARY)).ok_or(format!("cargo has not built {LIBRARY}"))
}

/// Returns the files that a JSON message of cargo reports as built.
fn files_of(mut message: serde_json::Value) -> Vec<PathBuf> {
    serde_json::from_value(message["filenames"].take()).unwrap_or_default()
}

/// Runs `cargo xtask bench dotnet ARGS`.
pub(crate) fn bench(args: &[&str]) -> Result<(), String> {
    if let Some(what) = missing_for_dotnet() {
        return Err(format!("bench dotnet: {what}"));
    }
    let folder = scratch()?;
    let args = if let ["--nuget", file, rest @ ..] = args {
        copy_into(Path::new(file), folder.path())?;
        rest
    } else {
        process::run(&mut cargo(&["build", "--locked", "--release", "--package", "peerchannel-c"]))?;
        archive_for_host(target_dir()?.join("release").join(LIBRARY), folder.path())?;
        pack_nuget(folder.path())?;
        args
    };
    let mut build = dotnet("build", "bench", folder.path());
    process::run(
        build.args(["--configuration", "Release", "--packages"]).arg(folder.path().join("packages")),
    )?;
    python::bench_dotnet(&folder.path().join("built/bin/Bench/release/Bench.dll"), args)
}

/// Returns the reason why this machine cannot test the C example, if any.
pub(crate) fn missing_for_c() -> Option<String> {
    let has_tools = is_runnable("valgrind", "--version") && is_runnable("pkg-config", "libcjson");
    (!(cfg!(target_os = "linux") && has_tools))
        .then(|| "needs Linux, valgrind, pkg-config and libcjson-dev".to_owned())
}

/// Returns the reason why this machine cannot test the NuGet package, if any.
pub(crate) fn missing_for_dotnet() -> Option<String> {
    let sdks = process::output(offline("dotnet").arg("--list-sdks")).unwrap_or_default();
    let runtimes = process::output(offline("dotnet").arg("--list-runtimes")).unwrap_or_default();
    let has_sdk = sdks.lines().any(|line| line.starts_with("10.")) && runtimes.contains("AspNetCore.App 10.");
    let has_mono = Path::new("/usr/lib/mono/4.8-api").is_dir();
    (!(has_sdk && has_mono && is_runnable("curl", "--version")))
        .then(|| "needs Linux, the .NET 10 SDK with ASP.NET Core, mono-devel and curl".to_owned())
}

/// Creates the archive of the C library for `target` in `folder`. `notices` is the file of third-party licenses.
pub(crate) fn archive(
    target: &str,
    libraries: &[PathBuf],
    notices: Option<&Path>,
    folder: &Path,
) -> Result<PathBuf, String> {
    let name = archive_name(target);
    let scratch = scratch()?;
    let prefix = scratch.path().join(&name);
    for (file, into) in [
        ("crates/c/include/peerchannel.h", "include"),
        ("crates/c/peerchannel.pc", "lib/pkgconfig"),
        ("crates/c/examples/hello.c", ""),
        ("crates/c/valgrind.supp", ""),
        ("LICENSE-APACHE", ""),
        ("LICENSE-MIT", ""),
    ] {
        copy_into(&root().join(file), &prefix.join(into))?;
    }
    for file in libraries {
        copy_into(file, &prefix.join("lib"))?;
    }
    if let Some(file) = notices {
        copy_into(file, &prefix)?;
    }
    let file = folder.join(format!("{name}.tar.gz"));
    process::run(crate::dist::tar().arg(&file).arg(name).current_dir(scratch.path()))?;
    Ok(file)
}

/// Creates the NuGet package in `folder`, with the library of every archive that is there.
pub(crate) fn pack_nuget(folder: &Path) -> Result<PathBuf, String> {
    let scratch = scratch()?;
    let files = scratch.path().join("files");
    for (target, runtime) in RUNTIMES {
        let archive = folder.join(format!("{}.tar.gz", archive_name(target)));
        if !archive.exists() {
            continue;
        }
        process::run(Command::new("tar").arg("-xzf").arg(archive).current_dir(scratch.path()))?;
        let prefix = scratch.path().join(archive_name(target));
        copy_into(
            &prefix.join("lib").join(library_names(target)[0]),
            &files.join(format!("runtimes/{runtime}/native")),
        )?;
        let notices = prefix.join(crate::dist::NOTICES);
        if notices.exists() {
            copy_into(&notices, &files.join(format!("licenses/{runtime}")))?;
        }
        eprintln!("the package gets the library for {runtime}");
    }
    let mut pack = dotnet("pack", "src", scratch.path());
    process::run(pack.env("NativeFiles", files).arg("--output").arg(folder))?;
    Ok(folder.join(format!("PeerChannel.{VERSION}.nupkg")))
}

/// Returns the name of a target's shared library, and then that of its import library if it has one.
pub(crate) fn library_names(target: &str) -> &'static [&'static str] {
    if target.contains("windows") {
        &["peerchannel_c.dll", "libpeerchannel_c.dll.a"]
    } else if target.contains("apple") {
        &["libpeerchannel_c.dylib"]
    } else {
        &[LIBRARY]
    }
}

/// Returns a command whose .NET tools send no telemetry, and look for no updates.
pub(crate) fn offline(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    for name in ["DOTNET_CLI_TELEMETRY_OPTOUT", "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE", "DOTNET_NOLOGO"]
    {
        command.env(name, "true");
    }
    command.env("DOTNET_GENERATE_ASPNET_CERTIFICATE", "false");
    command
}

/// Returns a command for a project, with `folder` as its only feed and the place of its output. A relative
/// `project` is in `crates/dotnet`.
pub(crate) fn dotnet(verb: &str, project: impl AsRef<Path>, folder: &Path) -> Command {
    let mut dotnet = offline("dotnet");
    dotnet.arg(verb).arg(root().join("crates/dotnet").join(project));
    dotnet.args(["--disable-build-servers", "--verbosity", "quiet", "--source"]).arg(folder);
    dotnet.arg("--artifacts-path").arg(folder.join("built"));
    dotnet
}

fn archive_for_host(library: PathBuf, folder: &Path) -> Result<PathBuf, String> {
    archive(&format!("{}-unknown-linux-gnu", std::env::consts::ARCH), &[library], None, folder)
}

fn archive_name(target: &str) -> String {
    format!("peerchannel-c-{VERSION}-{target}")
}

fn copy_into(file: &Path, folder: &Path) -> Result<(), String> {
    fs::create_dir_all(folder).map_err(at(folder))?;
    fs::copy(file, folder.join(file.file_name().unwrap_or_default())).map(drop).map_err(at(file))
}

pub(crate) fn scratch() -> Result<TempDir, String> {
    tempfile::tempdir().map_err(|error| format!("no temporary folder: {error}"))
}
