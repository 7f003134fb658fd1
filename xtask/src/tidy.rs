//! Project rules that the compiler does not check.
//!
//! Each rule is a function from text to findings, so its tests need no files. A finding gives the location,
//! the rule and the remedy.

mod api;
mod cycles;
mod edges;
mod features;
mod hidden;
mod layers;
mod libraries;
mod links;
mod named_tests;
mod open_fields;
mod parity;
mod program;
mod promises;
mod sources;

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use named_tests::Tests;

use crate::default_members::DefaultMembers;
use crate::{process, root, test};

/// One violation of a rule.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The path relative to the workspace root, with forward slashes.
    file: String,
    /// The line number from 1, or 0 for the whole file.
    line: usize,
    rule: &'static str,
    advice: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, rule, advice } = self;
        if *line == 0 {
            write!(f, "{file}: {rule}: {advice}")
        } else {
            write!(f, "{file}:{line}: {rule}: {advice}")
        }
    }
}

/// A text file of the project.
pub(crate) struct Source {
    /// The path relative to the workspace root, with forward slashes.
    name: String,
    text: String,
}

pub(crate) fn run() -> Result<(), String> {
    let files = read_all(&root())?;
    let metadata = process::metadata()?;
    let defaults = DefaultMembers::new(&metadata);
    let mut findings = edges::check(&metadata);
    findings.extend(libraries::check(&metadata, &defaults));
    findings.extend(features::check(&files, &defaults)?);
    findings.extend(layers::check(&files));
    findings.extend(cycles::check(&files));
    findings.extend(open_fields::check(&files));
    findings.extend(hidden::check(&files));
    for file in &files {
        findings.extend(sources::check(file));
        findings.extend(api::check(file));
        if file.name.ends_with(".md") {
            findings.extend(links::check(file, &files, &|path| root().join(path).exists()));
        }
    }
    findings.extend(links::check_contents(&files));
    let find = |name: &str| files.iter().find(|file| file.name == name);
    if let (Some(readme), Some(example)) = (find("README.md"), find("crates/peerchannel/examples/chat.rs")) {
        findings.extend(program::check(readme, example));
    }
    findings.extend(named_tests(&files, &defaults)?);
    report(&findings, files.len())
}

/// Checks only the tests cited in the docs. Called after a full test run.
pub(crate) fn run_named_tests() -> Result<(), String> {
    let files = read_all(&root())?;
    let defaults = DefaultMembers::new(&process::metadata()?);
    report(&named_tests(&files, &defaults)?, files.len())
}

/// Checks that the tests cited in the docs exist and passed in the last full run.
fn named_tests(files: &[Source], defaults: &DefaultMembers) -> Result<Vec<Finding>, String> {
    let last = test::last_report()?;
    let is_newer = |name: &str| {
        let changed = fs::metadata(root().join(name)).and_then(|file| file.modified());
        last.as_ref().is_none_or(|last| changed.map_or(true, |changed| changed > last.began))
    };
    let tests = Tests::new(files, defaults, last.as_ref().map(|last| last.outcomes.as_str()), &is_newer);
    let find = |name: &str| files.iter().find(|file| file.name == name);
    let mut findings = Vec::new();
    for guarantees in
        ["docs/reference/guarantees.md", "docs/reference/feature-guarantees.md"].into_iter().filter_map(find)
    {
        findings.extend(promises::check(guarantees, &tests));
    }
    if let Some(parity) = find("docs/reference/parity.md") {
        findings.extend(parity::check(parity, &tests));
        let skipped_rows = parity::skipped_rows(parity, &tests);
        if !skipped_rows.is_empty() {
            let rows = skipped_rows.join(", ");
            println!(
                "tidy: docs/reference/parity.md: the last run skipped all tests of the rows {rows}: see its list"
            );
        }
    }
    Ok(findings)
}

fn report(findings: &[Finding], files: usize) -> Result<(), String> {
    if findings.is_empty() {
        println!("tidy: {files} files, no findings");
        return Ok(());
    }
    for finding in findings {
        eprintln!("{finding}");
    }
    Err(format!("tidy: {} to fix", findings.len()))
}

/// Directories, relative to the root, that hold no project sources.
const IGNORED_DIRS: [&str; 3] = ["target", "benches/rivals/target", ".git"];
/// Names of directories of installed packages, which are skipped at any depth.
const INSTALLED: [&str; 2] = ["node_modules", ".venv"];
const TEXT: [&str; 7] = ["rs", "md", "toml", "proto", "yml", "yaml", "sh"];

fn read_all(root: &Path) -> Result<Vec<Source>, String> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).map_err(|e| format!("{}: {e}", folder.display()))? {
            let entry = entry.map_err(|e| e.to_string())?;
            let path = entry.path();
            let kind = entry.file_type().map_err(|e| e.to_string())?;
            let is_installed = INSTALLED.iter().any(|name| path.ends_with(name));
            if kind.is_dir() && !is_installed && !IGNORED_DIRS.iter().any(|name| path == root.join(name)) {
                folders.push(path);
            } else if kind.is_file() && is_text(&path) {
                let text = fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
                files.push(Source { name: relative(root, &path), text });
            }
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

fn is_text(path: &Path) -> bool {
    path.extension().is_some_and(|e| TEXT.iter().any(|text| e == *text)) || path.ends_with(".ci/run")
}

fn relative(root: &Path, path: &Path) -> String {
    let path: PathBuf = path.strip_prefix(root).unwrap_or(path).to_path_buf();
    let parts: Vec<_> = path.components().map(|c| c.as_os_str().to_string_lossy()).collect();
    parts.join("/")
}
