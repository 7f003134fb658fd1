//! The `book` command, which renders the manual in `docs` with mdBook. `tidy` checks its links.

use std::process::Command;

use crate::process::{self, cargo, target_dir};
use crate::root;

/// Runs `cargo xtask book ARGS`.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    match args {
        [] => build(),
        ["--update"] => update(),
        _ => Err(format!("book: unknown arguments {args:?}: the only option is --update")),
    }
}

/// Returns the reason why this machine cannot build the book, if any.
pub(crate) fn missing() -> Option<String> {
    let version = process::output(Command::new("mdbook").arg("--version")).unwrap_or_default();
    (!version.contains(" v0.5."))
        .then(|| "mdBook 0.5 is missing: run `cargo install --locked mdbook@0.5.2`".to_owned())
}

/// Fails on a warning too, such as one about a `<word>` that a browser would hide.
pub(crate) fn build() -> Result<(), String> {
    if let Some(what) = missing() {
        return Err(format!("book: {what}"));
    }
    let folder = target_dir()?.join("book");
    let mut mdbook = Command::new("mdbook");
    mdbook.arg("build").arg(root().join("docs")).arg("--dest-dir").arg(&folder).env("MDBOOK_LOG", "warn");
    let output = mdbook.output().map_err(|error| format!("mdbook: {error}"))?;
    if !output.status.success() || !output.stderr.is_empty() {
        return Err(format!("mdbook:\n{}", String::from_utf8_lossy(&output.stderr)));
    }
    println!("book: open {}", folder.join("index.html").display());
    Ok(())
}

/// Rewrites the generated pages. Each comes from a test beside its source, which otherwise compares it.
fn update() -> Result<(), String> {
    let mut tests =
        cargo(&["test", "--workspace", "--locked", "--lib", "--bins", "reference_page_is_current"]);
    process::run(tests.env("UPDATE_EXPECT", "1"))
}
