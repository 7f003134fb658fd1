//! The comparison of the NuGet package's public API with that of a release.
//!
//! The package validation of the .NET SDK, which runs ApiCompat, compares the assembly of each target framework.
//! Both packages are packed without native libraries, so no Rust is compiled.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::Outcome;
use super::release::Release;
use crate::bindings::{dotnet, missing_for_dotnet, scratch};
use crate::process::{self, at};
use crate::root;

const PROJECT: &str = "crates/dotnet/src";

pub(super) fn check(release: &Release) -> Result<Outcome, String> {
    let old_project = release.source()?.join(PROJECT);
    if !old_project.exists() {
        return Ok(Outcome::Passed);
    }
    if let Some(reason) = missing_for_dotnet() {
        return Ok(Outcome::Skipped(reason));
    }
    let cached = release.cached("nuget", |folder| {
        let build = scratch()?;
        // A release's project may state an earlier version than its pin.
        let version = format!("-p:PackageVersion={}", release.version());
        process::run(pack(&old_project, build.path())?.arg(version).arg("--output").arg(folder))
    })?;
    let baseline = cached.join(format!("PeerChannel.{}.nupkg", release.version()));

    let build = scratch()?;
    let mut validate = pack(&root().join(PROJECT), build.path())?;
    validate.arg("-p:EnablePackageValidation=true");
    validate.arg(format!("-p:PackageValidationBaselinePath={}", baseline.display()));
    // Callers may name their arguments.
    validate.arg("-p:ApiCompatEnableRuleCannotChangeParameterName=true");
    process::run(&mut validate)
        .map_err(|_| "the .NET package failed its validation, see the report above")?;
    Ok(Outcome::Passed)
}

/// Returns the command that packs `project` in the folder `build`.
fn pack(project: &Path, build: &Path) -> Result<Command, String> {
    let native_files = build.join("native");
    fs::create_dir(&native_files).map_err(at(&native_files))?;
    let mut pack = dotnet("pack", project, build);
    // The tests run the analyzers. Here they would cost time, and a later SDK's could reject a release.
    pack.env("NativeFiles", native_files).args(["-p:RunAnalyzers=false", "-p:TreatWarningsAsErrors=false"]);
    Ok(pack)
}
