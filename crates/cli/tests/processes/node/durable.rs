//! End-to-end tests of storage receipts, patterns and history in `node --json`.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;

use super::{done, error_reason, pair, payloads, publish, reply_to};
use crate::common::{ONLINE, Place, eventually};

#[test]
fn stored_receipt_counts_the_archives() {
    let place = Place::open();
    let archive = place.node_with("archive", &[], &["--store", place.path("archive").to_str().unwrap()]);
    let mut ann = place.node("ann", &[&archive.addr()]);
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "1", "stored": 1, "ref": "one" }));
    let epoch = reply_to(&ann, "published", "one")["epoch"].clone();
    assert_eq!(
        reply_to(&ann, "stored", "one"),
        json!({ "event": "stored", "ref": "one", "channel": "c", "epoch": epoch, "seq": 1, "copies": 1 })
    );
    let mut two = json!({ "cmd": "publish", "channel": "c", "payload": "2", "stored": 2, "timeout_ms": 100 });
    assert_eq!(error_reason(&mut ann, two.clone()), "timed_out");

    (two["timeout_ms"], two["ref"]) = (json!(600_000), json!("cut short"));
    ann.send(&two);
    ann.send(&json!({ "cmd": "leave" }));
    ann.wait_end(ONLINE);
    assert_eq!(reply_to(&ann, "error", "cut short")["reason"], "left");
    assert_eq!(ann.events().last().unwrap().event["event"], "left");
}

#[test]
fn pattern_reports_each_matching_message_once() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    publish(&mut ann, "s/a", "old");
    payloads(&bob, "old");
    done(&mut bob, json!({ "cmd": "subscribe", "pattern": "+/a" }));
    done(&mut bob, json!({ "cmd": "subscribe", "pattern": "s/+", "history": 10 }));
    done(&mut bob, json!({ "cmd": "unsubscribe", "channel": "s/b" }));
    for (channel, payload) in [("s/b", "excluded"), ("t/b", "unmatched"), ("s/a", "2")] {
        publish(&mut ann, channel, payload);
    }
    payloads(&bob, "2");
    done(&mut bob, json!({ "cmd": "unsubscribe", "pattern": "s/#" }));
    publish(&mut ann, "s/a", "ended");
    publish(&mut ann, "t/a", "3");
    // The first message has arrived live, and again as history.
    assert_eq!(payloads(&bob, "3"), ["old", "old", "2", "3"]);
    assert_eq!(error_reason(&mut bob, json!({ "cmd": "unsubscribe", "pattern": "t/b/#" })), "unsubscribe");
}

#[test]
fn headers_arrive_and_a_repeated_id_counts_once() {
    let place = Place::open();
    let (mut ann, bob) = pair(&place);
    let headers = json!({ "type": "text/plain", "via": ["a", "b"] });
    let mut order =
        json!({ "cmd": "publish", "channel": "c", "payload": "tea", "id": "7", "headers": headers });
    ann.send(&order);
    ann.send(&order);
    publish(&mut ann, "c", "last");
    assert_eq!(payloads(&bob, "last"), ["tea", "last"]);
    let message = &bob.all("message")[0];
    assert_eq!((&message["id"], &message["headers"]), (&json!("7"), &headers));
    order["id"] = json!("");
    assert_eq!(error_reason(&mut ann, order), "invalid_id");
}

#[test]
fn message_before_the_given_time_does_not_hide_its_retry() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    let with_id = |text: &str| json!({ "cmd": "publish", "channel": "c", "payload": text, "id": "i" });
    ann.send(&with_id("original"));
    let since = bob.wait("message", ONLINE).event["published"].as_u64().unwrap() + 50;
    eventually("the clock has advanced", ONLINE, || {
        UNIX_EPOCH.elapsed().unwrap() > Duration::from_millis(since + 50)
    });
    ann.send(&with_id("retry"));
    publish(&mut ann, "c", "last");
    bob.wait_from(0, "message", ONLINE, |message| message["payload"] == "last");

    let mark = bob.mark();
    done(&mut bob, json!({ "cmd": "subscribe", "channel": "c", "since": since }));
    assert_eq!(bob.wait_from(mark, "message", ONLINE, |_| true).event["payload"], "retry");
}

#[test]
fn history_starts_at_the_given_time() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    publish(&mut ann, "c", "early");
    let early = bob.wait("message", ONLINE).event["published"].as_u64().unwrap();
    eventually("the clock has advanced", ONLINE, || {
        UNIX_EPOCH.elapsed().unwrap() > Duration::from_millis(early + 100)
    });
    publish(&mut ann, "c", "late");
    let late = bob.wait_from(0, "message", ONLINE, |message| message["payload"] == "late").event;
    for (since, first) in [(late["published"].clone(), "late"), (json!("1h"), "early")] {
        let mark = bob.mark();
        done(&mut bob, json!({ "cmd": "subscribe", "channel": "c", "since": since }));
        assert_eq!(bob.wait_from(mark, "message", ONLINE, |_| true).event["payload"], first);
    }
}
