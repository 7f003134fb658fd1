//! Uploads the crates one at a time, each after those that it depends on.
//!
//! `cargo publish --workspace` stops at the registry's rate limit, and cannot be repeated once a crate is uploaded.
//! This module waits for the limit and skips uploaded versions, so running it again resumes a release.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::process::{self, cargo};

/// After a burst of 5, crates.io accepts one new crate in this time.
const NEW_CRATE_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// After a burst of 30, it accepts one new version of an existing crate in this time.
const NEW_VERSION_INTERVAL: Duration = Duration::from_secs(60);

/// The attempts for each crate. One wait is enough, unless the account publishes elsewhere too (a guess).
const ATTEMPTS_MAX: usize = 4;

/// The result of one `cargo publish`.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Uploaded,
    AlreadyPublished,
    RateLimited(Duration),
    Failed,
}

impl Outcome {
    /// Classifies a failure by cargo's messages.
    fn of_failure(messages: &str) -> Self {
        // The first is cargo's own check. The second comes from the registry, while its index lags behind.
        if messages.contains("already exists on") || messages.contains("is already uploaded") {
            Self::AlreadyPublished
        } else if messages.contains("too many new crates") {
            Self::RateLimited(NEW_CRATE_INTERVAL)
        } else if messages.contains("status 429") {
            Self::RateLimited(NEW_VERSION_INTERVAL)
        } else {
            Self::Failed
        }
    }
}

/// Publishes packages of `cargo metadata`.
pub(super) fn run(packages: &[&Value]) -> Result<(), String> {
    for name in in_dependency_order(packages)? {
        publish(name, || upload(name), thread::sleep)?;
    }
    println!("package: all {} crates are published", packages.len());
    Ok(())
}

/// Returns the names of the packages, each after those that must be in the registry before it.
fn in_dependency_order<'a>(packages: &[&'a Value]) -> Result<Vec<&'a str>, String> {
    let mut ordered = Vec::new();
    let mut waiting = packages.to_vec();
    while !waiting.is_empty() {
        let is_ready = |package: &&Value| prerequisites(package).all(|name| ordered.contains(&name));
        let Some(index) = waiting.iter().position(is_ready) else {
            let names: Vec<_> = waiting.iter().filter_map(|package| package["name"].as_str()).collect();
            return Err(format!("{} depend on each other or on an unpublished crate", names.join(", ")));
        };
        ordered.extend(waiting.remove(index)["name"].as_str());
    }
    Ok(ordered)
}

/// Returns the workspace crates that a package depends on. Cargo omits a dev-dependency that has no version.
fn prerequisites(package: &Value) -> impl Iterator<Item = &str> {
    let dependencies = package["dependencies"].as_array().into_iter().flatten();
    dependencies
        .filter(|dependency| dependency["path"].is_string())
        .filter(|dependency| dependency["kind"] != "dev" || dependency["req"] != "*")
        .filter_map(|dependency| dependency["name"].as_str())
}

fn publish(
    name: &str,
    mut upload: impl FnMut() -> Result<Outcome, String>,
    mut sleep: impl FnMut(Duration),
) -> Result<(), String> {
    for attempt in 1..=ATTEMPTS_MAX {
        match upload()? {
            Outcome::Uploaded => return Ok(()),
            Outcome::AlreadyPublished => {
                println!("package: {name} is already published");
                return Ok(());
            }
            Outcome::RateLimited(interval) if attempt < ATTEMPTS_MAX => {
                println!("package: waiting {} s for the registry's rate limit", interval.as_secs());
                sleep(interval);
            }
            Outcome::RateLimited(_) | Outcome::Failed => break,
        }
    }
    Err(format!("package: {name} was not published: run the command again to resume there"))
}

/// Runs `cargo publish`, and copies its messages to stderr.
fn upload(name: &str) -> Result<Outcome, String> {
    let mut command = cargo(&["publish", "--locked", "--color", "never", "--package", name]);
    let shown = process::shown(&command);
    eprintln!("$ {shown}");
    let failed = |error| format!("`{shown}`: {error}");
    let mut child = command.stderr(Stdio::piped()).spawn().map_err(failed)?;
    let stderr = child.stderr.take().expect("stderr is piped");
    let mut messages = String::new();
    for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        eprintln!("{line}");
        messages.extend([&line, "\n"]);
    }
    if child.wait().map_err(failed)?.success() {
        Ok(Outcome::Uploaded)
    } else {
        Ok(Outcome::of_failure(&messages))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::package::published;

    const NEW_CRATES: &str = "the remote server responded with an error (status 429 Too Many Requests): \
        You have published too many new crates in a short period of time.";
    const UPDATES: &str = "the remote server responded with an error (status 429 Too Many Requests): \
        You have published too many updates to existing crates in a short period of time.";

    /// Publishes a crate whose first uploads fail with these messages. Returns whether that succeeded, and the
    /// seconds of each wait.
    fn after_failures(failures: &[&str]) -> (bool, Vec<u64>) {
        let mut failures = failures.iter();
        let upload =
            || Ok(failures.next().map_or(Outcome::Uploaded, |messages| Outcome::of_failure(messages)));
        let mut waits = Vec::new();
        let outcome = publish("a", upload, |wait| waits.push(wait.as_secs()));
        (outcome.is_ok(), waits)
    }

    #[test]
    fn rate_limit_is_waited_for_a_limited_number_of_times() {
        assert_eq!(after_failures(&[NEW_CRATES]), (true, vec![600]));
        assert_eq!(after_failures(&[UPDATES, UPDATES]), (true, vec![60, 60]));
        assert_eq!(after_failures(&[NEW_CRATES; ATTEMPTS_MAX]), (false, vec![600; ATTEMPTS_MAX - 1]));
    }

    #[test]
    fn published_version_is_skipped() {
        for message in
            ["crate a@0.1.0 already exists on crates.io index", "version `0.1.0` is already uploaded"]
        {
            assert_eq!(after_failures(&[message, "a second upload"]), (true, vec![]));
        }
    }

    #[test]
    fn other_failure_is_not_retried() {
        assert_eq!(after_failures(&["error: no token found"]), (false, vec![]));
    }

    #[test]
    fn dev_dependency_comes_first_only_if_it_has_a_version() {
        let order = |requirement| {
            let on_b = json!({"name": "b", "path": "b", "kind": "dev", "req": requirement});
            let on_a = json!({"name": "a", "path": "a", "kind": null, "req": "^1"});
            let a = json!({"name": "a", "dependencies": [on_b, {"name": "bytes", "req": "^1"}]});
            let b = json!({"name": "b", "dependencies": [on_a]});
            in_dependency_order(&[&b, &a]).map(|names| names.join(" "))
        };
        assert_eq!(order("*").unwrap(), "a b");
        assert!(order("^1").unwrap_err().contains("depend on each other"));
    }

    #[test]
    fn every_published_crate_has_a_place_in_the_order() {
        let metadata = process::metadata().unwrap();
        let packages = published(&metadata);
        assert_eq!(in_dependency_order(&packages).unwrap().len(), packages.len());
    }
}
