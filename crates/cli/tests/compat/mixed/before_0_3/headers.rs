//! Tests of how a release without headers and message ids handles messages and cursors that have them.

use std::fs;

use serde_json::{Value, json};

use crate::common::{ONLINE, Place};
use crate::compat::mixed::{Build, wait_for_registrations};
use crate::compat::{seed, succeed};

#[test]
#[ignore = "needs the old binary: run `cargo xtask compat mesh`"]
fn old_node_gets_bare_payload_and_forwards_headers() {
    let (directory, resolver) = Build::New.directory("--control-shape line");
    let mut registered = 0;
    let [mut reader, relay] = [(Build::New, "reader"), (Build::Old, "relay")].map(|(build, name)| {
        let node = build.node(name, &resolver);
        registered += 1;
        wait_for_registrations(&directory, registered);
        node
    });
    reader.wait_neighbors(1, ONLINE);

    // The largest headers, on the smallest and the largest message.
    let (place, value) = (Place::open(), "v".repeat(4087));
    let payloads = ["x".to_owned(), "y".repeat(1 << 20)];
    for (id, payload) in payloads.iter().enumerate() {
        fs::write(place.path("payload"), payload).unwrap();
        let options = format!("--delivered --id {id} --header n={value}");
        let mut publish = Build::New.open(&format!("publish m --channel c {options}"), &resolver);
        publish.arg("--file").arg(place.path("payload"));
        succeed(publish, "");

        let is_it = |event: &Value| event["payload"] == *payload;
        assert_eq!(relay.wait_from(0, "message", ONLINE, is_it).event.get("headers"), None);
        let message = reader.wait_from(0, "message", ONLINE, is_it).event;
        assert_eq!((&message["id"], &message["headers"]), (&json!(id.to_string()), &json!({ "n": value })));
        if id == 0 {
            assert_eq!(message["hops"], 2, "the message bypassed the relay");
        }
    }
}

#[test]
#[ignore = "needs the old binary: run `cargo xtask compat mesh`"]
fn old_node_serves_headers_and_resumes_a_cursor_with_ids() {
    let (place, holder) = (Place::open(), Build::Old.node("holder", "none"));
    let publish = |text: &str| {
        let publish = format!("publish m {text} --channel c --id {text} --header n={text}");
        succeed(Build::New.open(&publish, &seed(&holder)), "");
    };
    let read = |build: Build| {
        let mut subscribe =
            build.open("subscribe m --channel c --history 9 --count 1 --json", &seed(&holder));
        subscribe.arg("--cursor").arg(place.path("cursor"));
        serde_json::from_str::<Value>(&succeed(subscribe, "")).unwrap()
    };
    publish("one");
    assert_eq!(read(Build::New)["headers"], json!({ "n": "one" }));
    publish("two");
    assert_eq!(read(Build::Old)["payload"], "two");
    // The old reader has saved the position, and dropped the ids.
    publish("one");
    assert_eq!(read(Build::New)["id"], "one");
}
