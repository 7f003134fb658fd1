//! End-to-end tests of requests and replies in `node --json`.

use serde_json::{Value, json};

use super::{done, error_reason, pair, reply_to};
use crate::common::{ONLINE, Place, Proc, complete};

fn serve(node: &mut Proc, channel: &str) {
    done(node, json!({ "cmd": "serve", "channel": channel }));
}

/// Sends a request in channel `c` whose payload is also its `ref`.
fn request(node: &mut Proc, payload: &str, mut options: Value) {
    let fields = [("cmd", "request"), ("channel", "c"), ("payload", payload), ("ref", payload)];
    options.as_object_mut().unwrap().extend(fields.map(|(name, value)| (name.to_owned(), json!(value))));
    node.send(&options);
}

/// Waits for the request with this payload, and returns its number.
fn arrival(node: &Proc, payload: &str) -> Value {
    node.wait_from(0, "request", ONLINE, |request| request["payload"] == payload).event["request"].clone()
}

#[test]
fn request_by_id_name_or_to_any_gets_the_reply() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    serve(&mut bob, "c");
    for (payload, options) in [
        ("id", json!({ "to": bob.id() })),
        ("name", json!({ "to": "bob" })),
        ("any", json!({})),
        ("once", json!({ "no_failover": true })),
    ] {
        request(&mut ann, payload, options);
        let number = arrival(&bob, payload);
        done(&mut bob, json!({ "cmd": "reply", "request": number, "payload_base64": "/w==" }));
        assert_eq!(
            reply_to(&ann, "reply", payload),
            json!({
                "event": "reply", "ref": payload, "from": bob.id(), "name": "bob", "payload_base64": "/w==",
            })
        );
    }
    let first = &bob.all("request")[0];
    assert_eq!([&first["channel"], &first["from"], &first["name"]], ["c", &ann.id(), "ann"]);
}

#[test]
fn request_waits_for_a_named_member_to_join_and_serve() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    request(&mut ann, "early", json!({ "to": "bob", "timeout_ms": 60_000 }));
    let mut bob = place.node("bob", &[&ann.addr()]);
    bob.wait("online", ONLINE);
    serve(&mut bob, "c");
    let number = arrival(&bob, "early");
    // An answer that precedes `leave` is still sent.
    bob.send(&json!({ "cmd": "reply", "request": number, "payload": "here" }));
    bob.send(&json!({ "cmd": "leave" }));
    assert_eq!(reply_to(&ann, "reply", "early")["payload"], "here");
}

#[test]
fn request_to_all_lists_replies_and_failures() {
    let place = Place::open();
    let (ann, bob) = pair(&place);
    let cy = place.node("cy", &[&ann.addr()]);
    let mut nodes = [ann, bob, cy];
    complete(&mut nodes);
    let [ann, bob, cy] = &mut nodes;
    serve(bob, "c");
    serve(cy, "c");
    request(ann, "all", json!({ "all": true }));
    bob.send(&json!({ "cmd": "reply", "request": arrival(bob, "all"), "payload": "yes" }));
    cy.send(&json!({ "cmd": "fail", "request": arrival(cy, "all"), "reason": "no\nway" }));
    let outcome = reply_to(ann, "replies", "all");
    assert_eq!(outcome["replies"], json!([{ "from": bob.id(), "name": "bob", "payload": "yes" }]));
    assert_eq!(
        outcome["failures"],
        json!([{ "from": cy.id(), "name": "cy", "reason": "rejected", "code": "failed", "detail": "no\nway" }])
    );

    request(ann, "first", json!({ "all": true, "quorum": 1 }));
    let (answered, abandoned) = (arrival(bob, "first"), arrival(cy, "first"));
    bob.send(&json!({ "cmd": "reply", "request": answered, "payload": "yes" }));
    assert_eq!(reply_to(ann, "replies", "first")["replies"][0]["name"], "bob");
    assert_eq!(cy.wait("request_cancelled", ONLINE).event["request"], abandoned);
    let late = json!({ "cmd": "reply", "request": abandoned, "payload": "late" });
    assert_eq!(error_reason(cy, late), "unknown_request");
}

#[test]
fn full_responder_gets_the_next_request_after_its_answer() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    done(&mut bob, json!({ "cmd": "serve", "channel": "c", "concurrency": 1 }));
    request(&mut ann, "first", json!({ "timeout_ms": 60_000 }));
    let first = arrival(&bob, "first");
    request(&mut ann, "second", json!({ "timeout_ms": 60_000 }));
    request(&mut ann, "impatient", json!({ "timeout_ms": 500 }));
    reply_to(&ann, "error", "impatient");
    assert_eq!(bob.all("request").len(), 1);
    bob.send(&json!({ "cmd": "fail", "request": first, "reason": "sold out" }));
    let error = reply_to(&ann, "error", "first");
    assert_eq!([&error["error"], &error["reason"], &error["detail"]], ["request", "rejected", "sold out"]);
    assert_eq!(error["code"], "failed");
    arrival(&bob, "second");
}

#[test]
fn failed_request_commands_name_the_cause() {
    let place = Place::open();
    let (mut ann, mut bob) = pair(&place);
    let to = |to: &str, ms: u64| json!({ "cmd": "request", "channel": "c", "payload": "", "to": to, "timeout_ms": ms });
    assert_eq!(error_reason(&mut ann, to("nobody", 100)), "unknown_member");
    serve(&mut bob, "c");
    assert_eq!(error_reason(&mut bob, json!({ "cmd": "serve", "channel": "c" })), "serve");
    done(&mut bob, json!({ "cmd": "stop_serving", "channel": "c" }));
    assert_eq!(error_reason(&mut bob, json!({ "cmd": "stop_serving", "channel": "c" })), "stop_serving");
    assert_eq!(error_reason(&mut ann, to("bob", 2000)), "not_served");
    let namesake = place.node("bob", &[&ann.addr()]);
    ann.wait_from(0, "member_up", ONLINE, |member| member["node"] == namesake.id());
    assert_eq!(error_reason(&mut ann, to("bob", 60_000)), "ambiguous_name");
}
