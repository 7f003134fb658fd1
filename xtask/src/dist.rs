//! The `dist` command, which builds the files of a release into one folder, and checks them.
//!
//! Established tools do the packaging. The checks are the scripts in `xtask/dist`, which see only the finished files.

mod binary;
mod plan;
mod release;

pub(crate) use self::binary::NOTICES;
use self::plan::{Artifact, Plan, Profile};
use self::release::Release;
pub(crate) use self::release::tar;
use crate::{bindings, js, process, root};

/// Runs `cargo xtask dist ARGS`.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    let plan = Plan::parse(args).map_err(|why| format!("dist: {why}"))?;
    check_client(&plan, js::require_current)?;
    require_tools(&plan)?;
    let release = Release::new(plan.profile)?;
    for artifact in &plan.artifacts {
        let architectures = plan.architectures_of(*artifact);
        let files = release.build(*artifact, &architectures)?;
        // After each artifact, so that the folder is consistent if a later one fails.
        release.write_lists()?;
        if plan.is_checked {
            let mut script = bindings::offline(root().join(format!("xtask/dist/{}.sh", artifact.name())));
            if matches!(artifact, Artifact::C | Artifact::Nuget) {
                script.env("PEERCHANNEL", release.runnable()?);
            }
            process::run(script.args(files).env("BUILD_PROFILE", plan.profile.name()))?;
            println!("dist: {} passed its check", artifact.name());
        }
    }
    println!("dist: the files are in {}", release.folder().display());
    Ok(())
}

/// Fails if a file of the release would contain a browser client that `require_current` rejects.
fn check_client(plan: &Plan, require_current: fn() -> Result<(), String>) -> Result<(), String> {
    if !plan.artifacts.iter().any(|artifact| artifact.has_client()) {
        return Ok(());
    }
    let Err(why) = require_current() else { return Ok(()) };
    if plan.profile == Profile::Debug {
        eprintln!("dist: warning: {why}");
        return Ok(());
    }
    Err(format!("dist: {why}"))
}

/// Fails before the long builds if a program is missing.
fn require_tools(plan: &Plan) -> Result<(), String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |tool: &&str| !std::env::split_paths(&path).any(|folder| folder.join(tool).is_file());
    let tools = plan.artifacts.iter().flat_map(|artifact| Artifact::build_tools(*artifact));
    let mut missing: Vec<&str> = tools.copied().chain(["shasum"]).collect();
    if plan.is_checked {
        missing.extend(plan.artifacts.iter().flat_map(|artifact| artifact.check_tools()));
    }
    missing.retain(is_missing);
    missing.sort_unstable();
    missing.dedup();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(format!("dist: install {}; docs/internals/releasing.md says how", missing.join(", ")))
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn stale_client_is_refused_where_it_would_be_released() {
        let with_stale = |args| check_client(&Plan::parse(args).unwrap(), || Err("stale".into()));
        assert_eq!(with_stale(&[]).unwrap_err(), "dist: stale");
        assert!(with_stale(&["c", "npm"]).is_err());
        assert!(with_stale(&["c", "nuget", "sdist", "wheels"]).is_ok());
        assert!(with_stale(&["--debug"]).is_ok());
        assert!(check_client(&Plan::parse(&[]).unwrap(), || Ok(())).is_ok());
    }
}
