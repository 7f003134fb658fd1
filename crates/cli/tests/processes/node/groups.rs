//! End-to-end tests of consumer groups in `node --json`.

use serde_json::{Value, json};

use super::{ask, done, error_reason, reply_to};
use crate::common::{ONLINE, Place, Proc};

/// Starts an archive that has stored `payloads` in channel `c`.
fn archive_with(place: &Place, payloads: &[&str]) -> Proc {
    let mut archive = place.node_with("archive", &[], &["--store", place.path("archive").to_str().unwrap()]);
    for payload in payloads {
        ask(
            &mut archive,
            json!({ "cmd": "publish", "channel": "c", "payload": payload, "stored": 1 }),
            "stored",
        );
    }
    archive
}

/// Waits for an attempt at a message, and returns the job's number.
fn job(node: &Proc, payload: &str, attempt: u32) -> Value {
    let is_meant = |job: &Value| job["payload"] == payload && job["attempt"] == attempt;
    node.wait_from(0, "job", ONLINE, is_meant).event["job"].clone()
}

#[test]
fn job_can_be_released_delayed_and_rejected() {
    let place = Place::open();
    let archive = archive_with(&place, &["tea"]);
    let mut worker = place.node("worker", &[&archive.addr()]);
    done(&mut worker, json!({ "cmd": "consume", "group": "g", "channel": "c", "backoff_ms": 3_600_000 }));
    for (number, mut result) in (1..).zip([
        json!({ "cmd": "release" }),
        json!({ "cmd": "fail", "reason": "later", "retry_after_ms": 1 }),
        json!({ "cmd": "fail", "reason": "never", "reject": true }),
    ]) {
        worker.wait_from(0, "job", ONLINE, |job| job["job"] == number);
        result["job"] = json!(number);
        done(&mut worker, result);
    }
    let letter = worker.wait("dead_letter", ONLINE).event;
    assert_eq!(json!([letter["attempts"], letter["detail"]]), json!([2, "never"]));
}

#[test]
fn failed_job_is_retried_and_then_dead_lettered() {
    let place = Place::open();
    let mut archive = archive_with(&place, &["good", "bad"]);
    let mut worker = place.node("worker", &[&archive.addr()]);
    worker.send(&json!({
        "cmd": "consume", "group": "g", "pattern": "+", "concurrency": 2, "attempts": 2, "backoff_ms": 1,
        "dead_letters": "failed/g", "until_caught_up": true, "ref": "work",
    }));
    reply_to(&worker, "ok", "work");
    for attempt in 1..=2 {
        let number = job(&worker, "bad", attempt);
        done(&mut worker, json!({ "cmd": "fail", "job": number, "reason": "no way" }));
    }
    let ack = json!({ "cmd": "ack", "job": job(&worker, "good", 1) });
    done(&mut worker, ack.clone());
    assert_eq!(error_reason(&mut worker, ack), "unknown_job");

    assert_eq!(
        reply_to(&worker, "consumer_stopped", "work"),
        json!({
            "event": "consumer_stopped", "ref": "work", "group": "g", "acknowledged": 1, "failed": 2,
            "unsaved": 0,
        })
    );
    let letter = worker.wait("dead_letter", ONLINE).event;
    assert_eq!([&letter["to"], &letter["detail"]], ["failed/g", "no way"]);
    assert_eq!(
        ask(&mut archive, json!({ "cmd": "groups" }), "groups")["groups"],
        json!([{
            "group": "g", "channel": "+", "pattern": true, "backlog": 0, "backlog_exact": true, "workers": [],
            "acknowledged": 1, "retries": 1, "dead_letters": 1, "dead_letter_channel": "failed/g", "lost": 0,
        }])
    );
}

#[test]
fn leaving_saves_acknowledgements_and_fails_unfinished_jobs() {
    let place = Place::open();
    let archive = archive_with(&place, &["done", "abandoned"]);
    let consume =
        json!({ "cmd": "consume", "group": "g", "channel": "c", "concurrency": 2, "backoff_ms": 1 });
    let mut first = place.node("first", &[&archive.addr()]);
    first.send(&consume);
    job(&first, "abandoned", 1);
    first.send(&json!({ "cmd": "ack", "job": job(&first, "done", 1) }));
    first.send(&json!({ "cmd": "leave" }));
    assert!(first.wait_end(ONLINE).0.success(), "{}", first.stderr());

    let mut second = place.node("second", &[&archive.addr()]);
    second.send(&consume);
    let number = job(&second, "abandoned", 2);
    done(&mut second, json!({ "cmd": "stop_consuming", "group": "g" }));
    done(&mut second, json!({ "cmd": "ack", "job": number }));
    assert_eq!(second.wait("consumer_stopped", ONLINE).event["unsaved"], 0);
    assert_eq!(second.all("job").len(), 1);
    assert_eq!(error_reason(&mut second, json!({ "cmd": "stop_consuming", "group": "g" })), "stop_consuming");
    let invalid = json!({ "cmd": "consume", "group": "a/b", "channel": "c" });
    assert_eq!(error_reason(&mut second, invalid), "consume");
}

#[test]
fn leaving_fails_if_the_start_of_a_new_group_is_not_saved() {
    let place = Place::open();
    let store = place.path("archive");
    let without_room_for_progress = ["--store", store.to_str().unwrap(), "--keep", "$groups/#,bytes=1"];
    let archive = place.node_with("archive", &[], &without_room_for_progress);
    let mut worker = place.node("worker", &[&archive.addr()]);
    worker.send(&json!({ "cmd": "consume", "group": "g", "channel": "c", "start": "new" }));
    let is_failed_save = |warning: &Value| warning["detail"].as_str().unwrap().contains("not saved");
    worker.wait_from(0, "group_warning", ONLINE, is_failed_save);
    worker.send(&json!({ "cmd": "leave" }));
    assert_eq!(worker.wait_end(ONLINE * 3).0.code(), Some(1));
    assert!(worker.stderr().contains("the group's start was not saved"), "{}", worker.stderr());
}
