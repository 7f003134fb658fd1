//! The consumer groups in the archive `jobs`. Each has the name of its channel.

use serde_json::{Value, json};

use super::RELEASE;
use crate::common::{ONLINE, Proc};
use crate::compat::fixtures::Fixtures;
use crate::compat::{acknowledge_all, fields, json_lines, seed, succeed, wait_for_job};

#[test]
fn groups_keep_their_counters_and_states() {
    let listed = json_lines(&Archive::start().run("groups m --json"));
    let names = ["group", "acknowledged", "backlog", "scheduled", "retries", "dead_letters", "paused"];
    assert_eq!(
        fields(listed[0]["groups"].as_array().unwrap(), &names),
        [
            json!(["billing", 18, 22, null, 0, 0, null]),
            json!(["delayed", 1, 3, 1, 0, 0, null]),
            json!(["letters", 0, 1, null, 0, 1, null]),
            json!(["paused", 2, 1, null, 0, 0, true]),
            json!(["reset", 2, 1, null, 0, 0, null]),
            json!(["retries", 0, 2, null, 1, 0, null]),
        ]
    );
}

#[test]
fn incremental_checkpoint_leaves_only_the_unfinished_jobs() {
    // Only the changes after the base have the results of 2, 20 and 40.
    let is_finished = |n: &u32| (n % 2 == 1 && *n < 30) || [2, 20, 40].contains(n);
    let mut expected: Vec<_> =
        (1..=40).filter(|n| !is_finished(n)).map(|n| json!([n.to_string(), 2])).collect();
    expected.sort_by_key(Value::to_string);
    assert_eq!(attempts(&Archive::start().finish_jobs("billing")), expected);
}

#[test]
fn delayed_job_runs_only_when_it_is_due() {
    let archive = Archive::start();
    archive.run("publish m end --channel delayed --stored 1");
    let mut worker = archive.start_worker("delayed", json!({}));
    // With one slot, the jobs before `end` would be offered first.
    for payload in ["tomorrow", "end"] {
        let job = wait_for_job(&worker, payload, 1);
        worker.send(&json!({ "cmd": "ack", "job": job }));
    }
    assert_eq!(attempts(&worker.all("job")), [json!(["end", 1]), json!(["tomorrow", 1])]);

    let history = json_lines(&archive.run("subscribe m --channel delayed --history 9 --count 2 --json"));
    assert_eq!(
        fields(&history, &["payload", "key", "headers"]),
        [json!(["in 2125", "k", { "job-due-ms": "4891406400000" }]), json!(["behind", "k", null])]
    );
}

#[test]
fn retry_keeps_its_delay_and_lost_attempts_do_not_count() {
    let archive = Archive::start();
    let mut worker = archive.start_worker("retries", json!({ "attempts": 2, "backoff_ms": 1 }));
    for attempt in [3, 4] {
        let job = wait_for_job(&worker, "suspect", attempt);
        worker.send(&json!({ "cmd": "fail", "job": job, "reason": "again" }));
    }
    assert_eq!(worker.wait("dead_letter", ONLINE).event["attempts"], 4);
    archive.run("publish m end --channel retries --stored 1");
    wait_for_job(&worker, "end", 1);
    assert_eq!(
        attempts(&worker.all("job")),
        [json!(["end", 1]), json!(["suspect", 3]), json!(["suspect", 4])]
    );
}

#[test]
fn paused_group_runs_its_backlog_only_when_it_is_resumed() {
    let archive = Archive::start();
    assert_eq!(archive.finish_jobs("paused"), Vec::<Value>::new());
    archive.run("group resume m --group paused");
    assert_eq!(attempts(&archive.finish_jobs("paused")), [json!(["third", 1])]);
}

#[test]
fn reset_group_repeats_the_jobs_since_its_new_start() {
    assert_eq!(attempts(&Archive::start().finish_jobs("reset")), [json!(["second", 1])]);
}

#[test]
fn deleted_group_starts_again() {
    let jobs = Archive::start().finish_jobs("deleted");
    assert_eq!(attempts(&jobs), [json!(["first", 1]), json!(["second", 1])]);
}

#[test]
fn dead_letters_stay_retried_dropped_or_listed() {
    let archive = Archive::start();
    let listed = json_lines(&archive.run("group dead-letters m --group letters --json"));
    assert_eq!(
        fields(listed[0]["letters"].as_array().unwrap(), &["payload", "detail", "attempts", "can_retry"]),
        [json!(["listed", "no such customer", 1, true])]
    );
    assert_eq!(
        fields(&archive.finish_jobs("letters"), &["channel", "payload", "id", "headers", "attempt"]),
        [json!(["letters", "retried", "retried", { "customer": "zoë" }, 1])]
    );
}

/// The name of the mark depends on the working folder, which is therefore the root.
#[cfg(unix)]
#[test]
fn worker_with_a_mark_requires_its_archive() {
    let fixtures = Fixtures::copy(RELEASE);
    let place = crate::common::Place::open();
    let address = place.reserve_address();
    let mut consume = fixtures.command(&format!(
        "consume m --open --group billing --channel billing --command true --until-caught-up \
         --resolver none --listen {address}"
    ));
    consume.current_dir("/").env("XDG_STATE_HOME", fixtures.path("state"));
    let mut worker = Proc::start_unread("worker", consume);
    let _member = fixtures.start("node m --open", &format!("static:{address}"));
    assert_eq!(worker.wait_end(ONLINE).0.code(), Some(1));
    assert!(worker.stderr().contains("has used an archive"), "{}", worker.stderr());
}

/// A node that serves the store `jobs`.
struct Archive {
    node: Proc,
    fixtures: Fixtures,
}

impl Archive {
    fn start() -> Self {
        let fixtures = Fixtures::copy(RELEASE);
        Self { node: fixtures.start("node m --open --store jobs", "none"), fixtures }
    }

    /// Runs a command in its mesh, and returns the output.
    fn run(&self, args: &str) -> String {
        succeed(self.fixtures.join(&format!("{args} --open"), &seed(&self.node)), "")
    }

    /// Starts a worker with the options in `consume`.
    fn start_worker(&self, group: &str, mut consume: Value) -> Proc {
        let mut worker = self.fixtures.start("node m --open", &seed(&self.node));
        consume["cmd"] = json!("consume");
        consume["group"] = json!(group);
        consume["channel"] = json!(group);
        worker.send(&consume);
        worker
    }

    /// Acknowledges jobs until the group has caught up, and returns them.
    fn finish_jobs(&self, group: &str) -> Vec<Value> {
        acknowledge_all(&mut self.start_worker(group, json!({ "until_caught_up": true })))
    }
}

/// Returns the payload and the attempt of each job, sorted.
fn attempts(jobs: &[Value]) -> Vec<Value> {
    let mut attempts = fields(jobs, &["payload", "attempt"]);
    attempts.sort_by_key(Value::to_string);
    attempts
}
