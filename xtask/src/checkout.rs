//! Tests of `.gitattributes` with `core.autocrlf=true`, the default of Git for Windows.

use std::fs;

use crate::{process, root};

/// Adds a file with the content `added` to git, checks it out, and asserts that it then contains
/// `checked_out`.
#[track_caller]
fn check(name: &str, added: &str, checked_out: &str) {
    let dir = tempfile::tempdir().unwrap();
    let git = |args: &[&str]| {
        let mut git = process::git(&["-c", "core.autocrlf=true", "-c", "core.safecrlf=false"]);
        process::run(git.args(args).current_dir(&dir)).unwrap();
    };
    git(&["init", "--quiet"]);
    fs::copy(root().join(".gitattributes"), dir.path().join(".gitattributes")).unwrap();
    let file = dir.path().join(name);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, added).unwrap();
    git(&["add", "--force", name]);
    fs::remove_file(&file).unwrap();
    git(&["checkout-index", name]);
    assert_eq!(fs::read_to_string(&file).unwrap(), checked_out, "{name}");
}

#[test]
fn text_is_checked_out_with_lf() {
    for name in [".ci/run", "README.md", "xtask/src/main.rs", "crates/wire/tests/frames/golden.txt"] {
        check(name, "a\nb\n", "a\nb\n");
        check(name, "a\r\nb\r\n", "a\nb\n");
    }
}

#[test]
fn fixtures_are_checked_out_unchanged() {
    for name in [
        "crates/cli/tests/compat/fixtures/0.1.0/ca/ca.pem",
        "crates/store/tests/golden/format-1/format",
        "proto/baseline.binpb",
    ] {
        check(name, "a\nb\r\n", "a\nb\r\n");
    }
}
