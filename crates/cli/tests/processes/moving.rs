//! End-to-end tests that change the IP address of a node's host while the node has open links.

use std::time::Duration;

use serde_json::{Value, json};

use crate::common::cable::Cable;
use crate::common::{ONLINE, Place, Proc, peerchannel, run, skip, timing};

/// Time limit for detecting an address change. The OS reports it immediately, and the node debounces for half
/// a second.
const NOTICED: Duration = Duration::from_secs(2);

/// Time limit for messages to flow both ways again after an address change.
const MOVED: Duration = Duration::from_secs(5);

/// Minimum age of an established link. Until a link is this old, a second connection from the same peer
/// counts as a simultaneous dial (docs/protocol.md section 3.2).
const SETTLED: Duration = Duration::from_secs(5);

/// Time limit for replacing a link that cannot migrate to the new address. It is well below the time that the
/// peer needs to detect the link's failure.
const REPLACED: Duration = Duration::from_secs(3);

/// Duration of a temporary address loss, as when Wi-Fi roams or a DHCP client restarts.
const BLIP: Duration = Duration::from_millis(1500);

fn publish(node: &mut Proc, text: &str) {
    node.send(&json!({ "cmd": "publish", "channel": "c", "payload": text }));
}

/// Creates two identity files and returns their paths, ordered by node id.
fn ordered_keys(place: &Place) -> [String; 2] {
    let mut keys = ["one.key", "other.key"].map(|file| {
        let path = place.path(file).to_str().unwrap().to_owned();
        let made = run(peerchannel(["key", "new", &path]), "", ONLINE);
        (made.stdout.trim().to_owned(), path)
    });
    keys.sort();
    keys.map(|(_, path)| path)
}

/// Starts three linked nodes: bob dials ann, and cleo dials bob. Only the dialer can migrate a connection.
/// When bob's address changes, his link to ann can therefore migrate, but his link to cleo cannot.
///
/// Bob's node id is larger than cleo's, so a connection that he dials to her would lose the tie-break of a
/// simultaneous dial.
fn linked(cable: &Cable, place: &Place) -> [Proc; 3] {
    let at =
        |address: &str, node: &Proc| format!("static:{address}:{}", node.addr().rsplit_once(':').unwrap().1);
    let [smaller, larger] = ordered_keys(place);
    let ann = cable.node(0, "ann", place, &["--name", "ann", "--resolver", "static:10.77.0.1:9"]);
    let near_ann = at("10.77.0.1", &ann);
    let bob = cable.node(1, "bob", place, &["--name", "bob", "--identity", &larger, "--resolver", &near_ann]);
    bob.wait("online", ONLINE);
    let near_bob = at("10.77.0.2", &bob);
    let cleo =
        cable.node(0, "cleo", place, &["--name", "cleo", "--identity", &smaller, "--resolver", &near_bob]);
    let mut nodes = [ann, bob, cleo];
    for node in &mut nodes {
        node.wait_neighbors(2, ONLINE);
    }
    nodes
}

#[test]
fn brief_address_loss_keeps_links_and_is_not_reported() {
    let cable = match Cable::new() {
        Ok(cable) => cable,
        Err(why) => {
            return skip("brief_address_loss_keeps_links_and_is_not_reported", &why);
        }
    };
    let place = Place::open();
    let mut nodes = linked(&cable, &place);
    let marks = nodes.each_ref().map(Proc::mark);
    let id = nodes[1].id();
    let assert_no_loopback_address = |node: &mut Proc| {
        let member = node.members().into_iter().find(|member| member["node"] == json!(id)).unwrap();
        assert!(!member["addrs"].to_string().contains("127.0.0.1"), "{member}");
    };
    cable.ip(1, &["address", "del", "10.77.0.2/24", "dev", "cable"]);
    std::thread::sleep(BLIP);
    assert_no_loopback_address(&mut nodes[0]);
    cable.ip(1, &["address", "add", "10.77.0.2/24", "dev", "cable"]);
    cable.ip(1, &["route", "replace", "default", "dev", "cable"]);
    let until = std::time::Instant::now() + MOVED;
    while std::time::Instant::now() < until {
        assert_no_loopback_address(&mut nodes[0]);
        std::thread::sleep(Duration::from_millis(100));
    }
    publish(&mut nodes[1], "still here");
    nodes[0].wait_from(marks[0], "message", MOVED, |event| event["payload"] == "still here");
    nodes[2].wait_from(marks[2], "message", MOVED, |event| event["payload"] == "still here");
    for (node, mark) in nodes.iter().zip(marks) {
        for seen in &node.events()[mark..] {
            for bad in ["network_changed", "neighbor_down", "offline", "member_down", "member_changed"] {
                assert_ne!(seen.event["event"], bad, "{}", seen.event);
            }
        }
    }
}

#[test]
fn node_stays_in_mesh_after_address_change() {
    let cable = match Cable::new() {
        Ok(cable) => cable,
        Err(why) => return skip("node_stays_in_mesh_after_address_change", &why),
    };
    let place = Place::open();
    let [mut ann, mut bob, mut cleo] = linked(&cable, &place);
    std::thread::sleep(SETTLED);
    let marks = [&ann, &bob, &cleo].map(Proc::mark);
    let started = std::time::Instant::now();
    cable.ip(1, &["address", "del", "10.77.0.2/24", "dev", "cable"]);
    cable.ip(1, &["address", "add", "10.77.0.3/24", "dev", "cable"]);
    cable.ip(1, &["route", "replace", "default", "dev", "cable"]);
    let changed = bob.wait_from(marks[1], "network_changed", NOTICED, |event| {
        event["addrs"].to_string().contains("10.77.0.3")
    });
    timing("a new address is noticed", NOTICED, changed.at - started);

    publish(&mut bob, "from the new address");
    publish(&mut ann, "to the new address");
    let mut latest = started;
    for (node, mark, text) in [
        (&ann, marks[0], "from the new address"),
        (&cleo, marks[2], "from the new address"),
        (&bob, marks[1], "to the new address"),
    ] {
        latest = latest.max(node.wait_from(mark, "message", MOVED, |event| event["payload"] == text).at);
    }
    timing("messages pass after an address changed", MOVED, latest - started);
    // Cleo, which had dialed bob, gets a new link long before the old one times out.
    let (id, friend) = (bob.id(), cleo.id());
    let linked = bob.wait_from(marks[1], "neighbor_up", REPLACED, |event| event["node"] == json!(friend));
    timing("a link that cannot follow is replaced", REPLACED, linked.at - changed.at);
    cleo.send(&json!({ "cmd": "direct", "to": id, "payload": "just you", "ref": "direct" }));
    cleo.wait_from(marks[2], "direct_sent", REPLACED, |event| event["ref"] == "direct");
    for seen in &cleo.events()[marks[2]..] {
        let lost = seen.event["event"] == "neighbor_down" && seen.event["node"] == json!(id);
        assert!(!lost, "a neighbor all along: {}", seen.event);
    }
    // The other members learn bob's new address.
    let told =
        |member: &Value| member["node"] == json!(id) && member["addrs"].to_string().contains("10.77.0.3");
    while !ann.members().iter().any(told) {
        assert!(started.elapsed() < MOVED * 5, "{:?}", ann.members());
        std::thread::sleep(Duration::from_millis(50));
    }
    timing("others know the new address", MOVED, started.elapsed());
    for node in [&mut ann, &mut bob, &mut cleo] {
        node.wait_neighbors(2, MOVED * 2);
    }
    for (node, mark) in [&ann, &bob, &cleo].into_iter().zip(marks) {
        for seen in &node.events()[mark..] {
            assert_ne!(seen.event["event"], "offline", "{}", seen.event);
            assert_ne!(seen.event["event"], "member_down", "{}", seen.event);
        }
    }
}
