//! Tests of compatibility with earlier releases: reading their files, and sharing a mesh with their binaries.

mod fixtures;
mod formats_0_1;
mod formats_0_2;
mod formats_0_3;
mod formats_0_4;
mod mixed;
mod mqtt_client;

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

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

/// Waits for an attempt at a message, and returns the job's number.
fn wait_for_job(worker: &Proc, payload: &str, attempt: u32) -> Value {
    let is_meant = |job: &Value| job["payload"] == payload && job["attempt"] == attempt;
    worker.wait_from(0, "job", ONLINE, is_meant).event["job"].clone()
}

/// Acknowledges jobs until the worker stops, and returns them. A reported loss fails the test.
fn acknowledge_all(worker: &mut Proc) -> Vec<Value> {
    for finished in 0.. {
        let next = worker.wait_until("a job or the worker's end", ONLINE, |events| {
            let events = events.iter().map(|seen| &seen.event);
            events
                .filter(|it| it["event"] == "job" || it["event"] == "consumer_stopped")
                .nth(finished)
                .cloned()
        });
        if next["event"] != "job" {
            break;
        }
        worker.send(&json!({ "cmd": "ack", "job": next["job"] }));
    }
    assert_eq!(worker.all("group_loss"), Vec::<Value>::new());
    worker.all("job")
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

/// Returns an array of the named fields for each object.
fn fields(objects: &[Value], names: &[&str]) -> Vec<Value> {
    objects.iter().map(|object| names.iter().map(|name| object[name].clone()).collect()).collect()
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
