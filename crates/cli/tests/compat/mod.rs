//! Tests of compatibility with earlier releases: reading their files, and sharing a mesh with their binaries.

mod fixtures;
mod formats_0_1;
mod formats_0_2;
mod formats_0_3;
mod mixed;
mod mqtt_client;

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::common::{ONLINE, Proc, run};

/// Runs a command that must exit with status 0, and returns its stdout.
fn succeed(command: Command, stdin: &str) -> String {
    let ran = run(command, stdin, ONLINE);
    ran.expect(0, &[]);
    ran.stdout
}

/// Returns a static resolver URI for `node`.
fn seed(node: &Proc) -> String {
    format!("static:{}", node.addr())
}

/// Returns the resolver URI of a directory.
fn directory_uri(directory: &Proc) -> String {
    directory.wait("listening", ONLINE).event["resolver"].as_str().unwrap().to_owned()
}

/// Returns file content that contains no zero bytes, so that it differs from the holes in a partial download.
fn file_content(size: usize) -> Vec<u8> {
    (1..=251).cycle().take(size).collect()
}

/// Returns whether any file below `folder` contains `text`.
fn any_file_contains(folder: &Path, text: &str) -> bool {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        if path.is_dir() {
            any_file_contains(&path, text)
        } else {
            fs::read(path).unwrap().windows(text.len()).any(|bytes| bytes == text.as_bytes())
        }
    })
}

fn sorted_lines(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines
}
