//! End-to-end tests of the JSON commands of `node --json`.

mod durable;
mod groups;
mod requests;

use std::time::Duration;

use serde_json::{Value, json};

use crate::common::{self, ONLINE, Place, Proc};

const SOON: Duration = Duration::from_secs(2);

/// Starts two linked nodes.
fn pair(place: &Place) -> (Proc, Proc) {
    let ann = place.node("ann", &[]);
    let bob = place.node("bob", &[&ann.addr()]);
    ann.wait("online", ONLINE);
    bob.wait("online", ONLINE);
    (ann, bob)
}

fn publish(node: &mut Proc, channel: &str, payload: &str) {
    node.send(&json!({ "cmd": "publish", "channel": channel, "payload": payload }));
}

/// Waits for the event of type `kind` with this `ref`.
fn reply_to(node: &Proc, kind: &str, reference: &str) -> Value {
    node.wait_from(0, kind, ONLINE, |event| event["ref"] == reference).event
}

/// Sends a command with a fresh `ref`, and waits for its reply of type `kind`.
pub(crate) fn ask(node: &mut Proc, mut command: Value, kind: &str) -> Value {
    let reference = format!("after {} events", node.mark());
    command["ref"] = json!(reference);
    node.send(&command);
    reply_to(node, kind, &reference)
}

/// Sends a command, and waits for its `ok`.
pub(crate) fn done(node: &mut Proc, command: Value) {
    ask(node, command, "ok");
}

/// Sends a command, and returns the `reason` of its error.
pub(crate) fn error_reason(node: &mut Proc, command: Value) -> Value {
    ask(node, command, "error")["reason"].clone()
}

/// Waits for the message `last`, and returns the payloads of all received messages.
fn payloads(node: &Proc, last: &str) -> Vec<Value> {
    node.wait_from(0, "message", SOON, |event| event["payload"] == json!(last));
    node.all("message").into_iter().map(|message| message["payload"].clone()).collect()
}

#[test]
fn node_reports_only_the_subscribed_channels() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    publish(&mut ann, "a", "1");
    bob.wait_from(0, "message", SOON, |event| event["payload"] == "1");
    bob.send(&json!({ "cmd": "subscribe", "channel": "b" }));
    bob.stats();
    publish(&mut ann, "a", "2");
    publish(&mut ann, "b", "3");
    bob.wait_from(0, "message", SOON, |event| event["payload"] == "3");
    bob.send(&json!({ "cmd": "subscribe", "channel": "a" }));
    bob.send(&json!({ "cmd": "unsubscribe", "channel": "b" }));
    bob.stats();
    publish(&mut ann, "b", "4");
    publish(&mut ann, "a", "5");
    bob.wait_from(0, "message", SOON, |event| event["payload"] == "5");
    bob.send(&json!({ "cmd": "subscribe", "channel": "*" }));
    bob.stats();
    publish(&mut ann, "c", "6");
    assert_eq!(payloads(&bob, "6"), ["1", "3", "5", "6"]);
    bob.send(&json!({ "cmd": "unsubscribe", "channel": "never", "ref": 1 }));
    bob.stats();
    publish(&mut ann, "never", "7");
    publish(&mut ann, "c", "8");
    assert!(!payloads(&bob, "8").contains(&json!("7")));
}

#[test]
fn selective_node_follows_overlapping_subscriptions_and_reports_each_message_once() {
    let place = Place::open();
    let (mut ann, _bob) = pair(&place);
    let mut command = common::peerchannel(["node", "m", "--listen", "127.0.0.1:0", "--preset", "low-power"]);
    command.args(["--resolver", &format!("static:{}", ann.addr())]).arg(place.credential());
    let mut phone = Proc::start("phone", command);
    phone.wait_neighbors(2, SOON);
    let mut expected = Vec::new();
    for (number, (command, field, channels, selected)) in [
        ("subscribe", "channel", "a/x", &["a/x"][..]),
        ("subscribe", "pattern", "a/#", &["a/x", "a/y"]),
        ("unsubscribe", "channel", "a/x", &["a/y"]),
        ("subscribe", "channel", "*", &["b", "a/x", "a/y"]),
        ("unsubscribe", "channel", "*", &[]),
        ("subscribe", "channel", "b", &["b"]),
    ]
    .into_iter()
    .enumerate()
    {
        done(&mut phone, json!({ "cmd": command, field: channels }));
        for channel in selected {
            let payload = format!("{number} {channel}");
            publish(&mut ann, channel, &payload);
            phone.wait_from(0, "message", SOON, |event| event["payload"] == payload);
            expected.push(payload);
        }
    }
    common::eventually("the node selects", SOON, || phone.stats()["selecting"] == 1);
    publish(&mut ann, "a/x", "unselected");
    publish(&mut ann, "b", "last");
    expected.push("last".to_owned());
    assert_eq!(payloads(&phone, "last"), expected);
}

#[test]
fn messages_dropped_by_the_local_filter_are_not_reported_as_a_gap() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    bob.send(&json!({ "cmd": "filter", "channel": "c", "verdict": "remote", "contains": "secret" }));
    bob.stats();
    publish(&mut ann, "c", "a secret");
    publish(&mut ann, "c", "no more");
    assert_eq!(payloads(&bob, "no more"), ["no more"]);
    assert_eq!(bob.all("gap"), Vec::<Value>::new(), "its own filter is no loss");
}

#[test]
fn local_hop_limit_and_volatile_size_limit_are_enforced() {
    let place = Place::open();
    let (mut ann, bob) = pair(&place);
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "near", "hops": 1, "ref": "r" }));
    let message = bob.wait("message", SOON).event;
    assert_eq!((&message["lane"], &message["hops_left"]), (&json!("local"), &json!(0)));
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "here", "hops": 0 }));
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "now", "volatile": true }));
    let message = bob.wait_from(0, "message", SOON, |event| event["payload"] == "now").event;
    assert_eq!(message["lane"], "volatile");
    assert_eq!(payloads(&bob, "now"), ["near", "now"]);
    let large = "x".repeat(5000);
    let command = json!({ "cmd": "publish", "channel": "c", "payload": large, "volatile": true, "ref": "v" });
    ann.send(&command);
    let error = ann.wait_from(0, "error", SOON, |event| event["ref"] == "v").event;
    assert_eq!(error["error"], "too_large", "{error}");
}

/// Every command with a `ref` gets a reply, and an error has a machine-readable `reason`.
#[test]
fn every_command_with_a_reference_is_answered() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let id = ann.id();
    let stranger = "ab".repeat(32);
    let ask = |node: &mut Proc, answer: &str, command: Value| {
        node.send(&command);
        node.wait_from(0, answer, SOON, |event| event["ref"] == command["ref"]).event
    };
    let ok = |node: &mut Proc, command: Value| {
        assert_eq!(ask(node, "ok", command.clone())["cmd"], command["cmd"]);
    };
    ok(&mut ann, json!({ "cmd": "subscribe", "channel": "c", "ref": 1 }));
    ok(&mut ann, json!({ "cmd": "unsubscribe", "channel": "c", "ref": 2 }));
    ok(&mut ann, json!({ "cmd": "filter", "channel": "c", "verdict": "none", "contains": "spam", "ref": 3 }));
    ok(&mut ann, json!({ "cmd": "refresh", "ref": 4 }));
    // A command without a `ref` gets no `ok`.
    ann.send(&json!({ "cmd": "subscribe", "channel": "d" }));
    ann.stats();
    assert_eq!(ann.all("ok").len(), 4);

    // A message dropped by the local filter is neither numbered nor sent.
    let publish = |payload: &str, reference| json!({ "cmd": "publish", "channel": "c", "payload": payload, "ref": reference });
    let published = ask(&mut ann, "published", publish("spam", 5));
    assert_eq!(
        (&published["filtered"], &published["seq"], &published["held"]),
        (&json!(true), &json!(0), &json!(null))
    );
    let published = ask(&mut ann, "published", publish("eggs", 6));
    assert_eq!(
        (&published["filtered"], &published["seq"], &published["held"]),
        (&json!(null), &json!(1), &json!(true))
    );
    assert_eq!(published["lane"], "reliable");
    let mut volatile = publish("now", 7);
    volatile["volatile"] = json!(true);
    assert_eq!(ask(&mut ann, "published", volatile.clone())["lane"], "volatile");

    let why = |node: &mut Proc, command: Value, error: &str, reason: &str, part: &str| {
        let answer = ask(node, "error", command);
        assert_eq!((&answer["error"], &answer["reason"]), (&json!(error), &json!(reason)), "{answer}");
        assert!(answer["detail"].as_str().unwrap().contains(part), "{answer}");
    };
    volatile["payload"] = json!("x".repeat(900));
    volatile["ref"] = json!(8);
    why(&mut ann, volatile, "too_large", "too_large", "900 bytes, the limit for its kind is 768: split it");
    let direct = |to: &str, payload: &str, reference| json!({ "cmd": "direct", "to": to, "payload": payload, "ref": reference });
    why(&mut ann, direct(&id, "me", 9), "direct", "oneself", "that is this node");
    why(&mut ann, direct(&stranger, "you", 10), "direct", "unknown_member", "no member with this id");
    why(&mut ann, direct(&stranger, &"x".repeat(40_000), 11), "direct", "too_large", "32768");
    let left = ask(&mut ann, "left", json!({ "cmd": "leave", "ref": 12 }));
    assert_eq!(left["event"], "left");
}

#[test]
fn reference_of_any_size_is_echoed() {
    let place = Place::open();
    let (mut node, _) = pair(&place);
    for count in [2000, 70_000] {
        let reference = json!({ "batch": vec![7; count] });
        let mark = node.mark();
        node.send(&json!({ "cmd": "bans", "ref": reference }));
        assert_eq!(node.wait_from(mark, "bans", ONLINE, |_| true).event["ref"], reference);
    }
}

#[test]
fn direct_message_is_acked_and_reaches_only_recipient() {
    let place = Place::open();
    let (mut ann, bob) = pair(&place);
    let cleo = place.node("cleo", &[&ann.addr()]);
    ann.wait_from(0, "member_up", ONLINE, |event| event["name"] == "cleo");
    let id = bob.id();
    ann.send(&json!({ "cmd": "direct", "to": id, "payload_base64": "/wD+", "ref": 9 }));
    let direct = bob.wait("direct", SOON).event;
    assert_eq!((&direct["from"], &direct["payload_base64"]), (&json!(ann.id()), &json!("/wD+")));
    let sent = ann.wait("direct_sent", SOON).event;
    assert_eq!((&sent["ref"], &sent["to"]), (&json!(9), &json!(id)));
    assert_eq!(cleo.all("direct"), Vec::<Value>::new());
}

#[test]
fn node_sends_buffered_messages_when_it_gets_a_neighbor_and_before_it_leaves() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    for number in 0..10 {
        publish(&mut ann, "c", &number.to_string());
    }
    ann.wait_from(0, "published", SOON, |event| event["seq"] == 10);
    let bob = place.node("bob", &[&ann.addr()]);
    let wanted: Vec<Value> = (0..10).map(|number| json!(number.to_string())).collect();
    bob.wait_from(0, "message", ONLINE, |event| event["payload"] == "9");
    assert_eq!(payloads(&bob, "9"), wanted);

    // Commands sent before `leave` are executed first.
    for number in 10..60 {
        publish(&mut ann, "c", &number.to_string());
    }
    ann.send(&json!({ "cmd": "leave" }));
    ann.wait("left", SOON);
    assert_eq!(ann.wait_end(SOON).0.code(), Some(0));
    assert_eq!(payloads(&bob, "59").len(), 60);
    let down = bob.wait("member_down", SOON).event;
    assert_eq!((&down["node"], &down["reason"]), (&json!(ann.id()), &json!("left")));
}

#[test]
fn slow_reader_is_notified_of_dropped_message_count() {
    let place = Place::open();
    let settings = place.secret("settings.toml", "[tuning]\nsubscription_items = 8\n");
    let mut ann = place.node("ann", &[]);
    let mut command = common::peerchannel(["node", "m", "--json", "--listen", "127.0.0.1:0", "--config"]);
    command.arg(settings).arg("--resolver").arg(format!("static:{}", ann.addr()));
    command.arg(place.credential());
    let mut slow = Proc::start_unread("slow", command);
    ann.wait("online", ONLINE);
    // More than the unread pipe and the output queue (8 MiB) hold.
    let payload = "x".repeat(256 << 10);
    for number in 1..=80 {
        ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": payload, "ref": number }));
    }
    ann.wait_from(0, "published", Duration::from_secs(20), |event| event["ref"] == 80);
    common::eventually("ann has sent everything", ONLINE, || ann.stats()["queue_bytes"] == 0);
    slow.read();
    let missed =
        slow.wait_from(0, "lagged", Duration::from_secs(10), |event| event["what"] == "messages").event;
    slow.wait_from(0, "message", Duration::from_secs(10), |event| event["seq"] == 80);
    let came = slow.all("message").len() as u64;
    let missed: u64 = slow
        .all("lagged")
        .iter()
        .filter_map(|event| event["missed"].as_u64())
        .sum::<u64>()
        .max(missed["missed"].as_u64().unwrap());
    assert_eq!(came + missed, 80, "each of them came or is counted");
}

#[test]
fn unacknowledged_messages_are_reported_on_leave() {
    let place = Place::open();
    let mut alone = place.node("alone", &[]);
    alone.wait("listening", ONLINE);
    for text in ["one", "two"] {
        alone.send(&json!({ "cmd": "publish", "channel": "c", "payload": text }));
    }
    let published = alone.wait_from(0, "published", ONLINE, |event| event["seq"] == 2).event;
    assert_eq!(published["held"], true, "{published}");
    alone.send(&json!({ "cmd": "leave" }));
    assert_eq!(alone.wait_end(ONLINE).0.code(), Some(1));
    let lost = alone.wait("uncommitted", ONLINE).event;
    assert_eq!(
        (&lost["channel"], &lost["epoch"], &lost["first"], &lost["last"]),
        (&json!("c"), &published["epoch"], &json!(1), &json!(2))
    );
}

#[test]
fn metadata_and_suspension_reach_other_members() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    bob.wait("members_known", SOON);
    ann.send(&json!({ "cmd": "metadata", "payload": "away: lunch", "ref": 1 }));
    assert_eq!(ann.wait("metadata_set", SOON).event["ref"], 1);
    let changed = bob.wait("member_changed", SOON).event;
    assert_eq!((&changed["node"], &changed["metadata"]), (&json!(ann.id()), &json!("away: lunch")));
    let members = bob.members();
    assert!(members.iter().any(|member| member["metadata"] == "away: lunch"), "{members:?}");
    ann.send(&json!({ "cmd": "metadata", "payload": "x".repeat(513), "ref": 2 }));
    assert_eq!(ann.wait_from(0, "error", SOON, |event| event["ref"] == 2).event["error"], "too_large");

    ann.send(&json!({ "cmd": "suspend", "ref": 3 }));
    ann.wait_from(0, "suspended", SOON, |event| event["ref"] == 3);
    let id = ann.id();
    bob.wait_from(0, "member_changed", SOON, |event| event["node"] == id && event["suspended"] == true);
    publish(&mut bob, "c", "in the break");
    ann.send(&json!({ "cmd": "resume", "ref": 4 }));
    ann.wait_from(0, "resumed", SOON, |event| event["ref"] == 4);
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "in the break");
    assert_eq!(bob.all("member_down"), Vec::<Value>::new(), "a break is no failure");
}

/// For troubleshooting, link and member changes are logged at the right level.
#[test]
fn link_and_member_changes_are_logged() {
    let place = Place::open();
    let ann = place.node_with("ann", &[], &["--log", "warn,peerchannel=debug"]);
    let mut bob = place.node("bob", &[&ann.addr()]);
    ann.wait("online", ONLINE);
    let id = bob.id();
    ann.wait("member_up", ONLINE);
    bob.send(&json!({ "cmd": "leave" }));
    ann.wait("member_down", ONLINE);
    ann.wait_stderr("bob left", ONLINE);
    let log = ann.stderr();
    let line = |level: &str, parts: &[&str]| {
        let fits = |line: &&str| line.contains(level) && parts.iter().all(|part| line.contains(part));
        assert!(log.lines().any(|line| fits(&line)), "no {level} line with {parts:?}: {log}");
    };
    line("INFO", &["joined", "mesh=m", "node="]);
    line("DEBUG", &["neighbor", &id[..10], "mesh=m"]);
    line("DEBUG", &["bob is here"]);
    line("DEBUG", &["bob left"]);
}

mod full {
    use super::*;

    #[test]
    fn stalled_reader_stays_within_memory_budget() {
        const COUNT: u64 = 3000;
        let command = |verb: &str, resolver: &str| {
            let mut command = common::peerchannel([verb, "m", "--open", "--listen", "127.0.0.1:0"]);
            command.args(["--resolver", resolver]);
            command
        };
        let mut hub = command("node", "none");
        hub.arg("--json");
        let mut hub = Proc::start("hub", hub);
        hub.send(&json!({ "cmd": "subscribe", "channel": "another" }));
        let at = format!("static:{}", hub.addr());
        let mut stopped = command("node", &at);
        stopped.arg("--json");
        let mut stopped = Proc::start_unread("stopped", stopped);
        hub.wait("member_up", ONLINE);
        let Some(idle) = stopped.memory_max() else {
            return common::skip("stalled_reader_stays_within_memory_budget", "no /proc");
        };
        let mut publish = command("publish", &at);
        publish.args(["--channel", "c", "--delivered", "--timeout", "150s"]);
        let lines = ("x".repeat(100_000) + "\n").repeat(COUNT as usize);
        common::run(publish, &lines, Duration::from_secs(30)).expect(0, &[]);
        // The budget is 128 MiB for the mesh and 16 MiB for the subscription; 286 MiB were received.
        let grown = (stopped.memory_max().unwrap() - idle) >> 20;
        println!("it grew by {grown} MiB");
        assert!(grown <= 128 + 16, "it grew by {grown} MiB");
        stopped.read();
        stopped.wait_from(0, "message", Duration::from_secs(10), |event| event["seq"] == COUNT);
        let missed: u64 = stopped.all("lagged").iter().filter_map(|event| event["missed"].as_u64()).sum();
        assert_eq!(stopped.all("message").len() as u64 + missed, COUNT, "each of them came or is counted");
    }
}
