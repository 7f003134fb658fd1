//! End-to-end tests of recovery after a network partition or a suspended process.
//!
//! Each test ends its outage as soon as the nodes have detected it. The `healing` tests of the `peerchannel`
//! crate cover outages of a minute and assert the documented time limits, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::common::relay::Relay;
use crate::common::{ONLINE, Place, Proc, timing};
use serde_json::json;

/// Time limit for two halves to merge after the partition ends.
const MERGED: Duration = Duration::from_secs(30);

/// Time limit for all members to detect a failed node.
const KNOWN_FAILED: Duration = Duration::from_secs(15);

/// Time limit for a suspended process to rejoin after it resumes.
#[cfg(unix)]
const REJOIN_LIMIT: Duration = Duration::from_secs(5);

/// Time limit for a node to receive the messages that it missed during an outage, or to report a gap for
/// them. A gap covers messages that were evicted or will never be retransmitted.
const RECOVERED: Duration = Duration::from_secs(35);

const HALF: usize = 6;
const NODES: usize = 2 * HALF;

fn publish(node: &mut Proc, text: &str) {
    node.send(&json!({ "cmd": "publish", "channel": "c", "payload": text, "ref": text }));
}

/// Returns the ids of the members that `node` considers alive, including itself.
fn alive(node: &mut Proc) -> BTreeSet<String> {
    let members = node.members();
    let alive = members.iter().filter(|member| member["status"] == "alive");
    alive.map(|member| member["node"].as_str().unwrap().to_owned()).collect()
}

/// Waits until every node considers exactly the `expected` members alive.
fn wait_alive(nodes: &mut [Proc], expected: &BTreeSet<String>, promised: Duration, what: &str) {
    let started = Instant::now();
    for node in nodes {
        loop {
            let seen = alive(node);
            if seen == *expected {
                break;
            }
            assert!(
                started.elapsed() < promised * 5,
                "{what}: {} sees {} of {} members",
                node.id(),
                seen.len(),
                expected.len()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    timing(what, promised, started.elapsed());
}

/// Asserts that `node` received each stream in order, without duplicates or unreported gaps. Returns the last
/// sequence number of each stream, keyed by origin and epoch.
fn streams(node: &Proc) -> BTreeMap<(String, u64), u64> {
    let mut next: BTreeMap<(String, u64), u64> = BTreeMap::new();
    for seen in node.events() {
        let event = &seen.event;
        let (first, last) = match event["event"].as_str() {
            Some("message") => (&event["seq"], &event["seq"]),
            Some("gap") => (&event["first"], &event["last"]),
            _ => continue,
        };
        let key = (event["from"].as_str().unwrap().to_owned(), event["epoch"].as_u64().unwrap());
        let (first, last) = (first.as_u64().unwrap(), last.as_u64().unwrap());
        if let Some(before) = next.insert(key, last) {
            assert_eq!(first, before + 1, "twice, out of order, or lost without a word: {event}");
        }
    }
    next
}

/// Waits until `node` has accounted for the messages of `origin` up to sequence number `last`, by delivering
/// them or reporting a gap.
fn wait_through(node: &Proc, origin: &str, last: u64, promised: Duration) -> Instant {
    node.wait_until(&format!("{origin} through {last}"), promised, |events| {
        events.iter().find_map(|seen| {
            let event = &seen.event;
            let through = match event["event"].as_str()? {
                "message" => &event["seq"],
                "gap" => &event["last"],
                _ => return None,
            };
            (event["from"] == *origin && through.as_u64()? >= last).then_some(seen.at)
        })
    })
}

fn wait_more_neighbors_than(node: &mut Proc, count: u64) {
    let started = Instant::now();
    while node.stats()["neighbors"].as_u64().unwrap() <= count {
        assert!(started.elapsed() < ONLINE * 5, "{} has no more than {count} neighbors", node.id());
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Returns the sequence number assigned to the published message `text`.
fn number(node: &Proc, text: &str) -> u64 {
    node.wait_from(0, "published", ONLINE, |event| event["ref"] == text).event["seq"].as_u64().unwrap()
}

#[test]
fn processes_merge_after_a_partition_and_report_every_message() {
    let place = Place::open();
    let sides: Vec<usize> = (0..NODES).map(|index| index / HALF).collect();
    let relay = Relay::new(&sides);
    let mut nodes = Vec::<Proc>::new();
    for index in 0..NODES {
        // Each node's seed is in its own half, except that the first node of the second half dials the first
        // half.
        let known = if index == HALF { 0 } else { index / HALF * HALF };
        let resolver = format!("static:{}", relay.address(known));
        let advertise = relay.address(index);
        let node = place.node_at(&format!("n{index}"), &["--resolver", &resolver, "--advertise", &advertise]);
        relay.attach(index, &node.addr());
        nodes.push(node);
    }
    let ids: Vec<String> = nodes.iter().map(Proc::id).collect();
    let everybody: BTreeSet<String> = ids.iter().cloned().collect();
    wait_alive(&mut nodes, &everybody, ONLINE, "twelve processes know each other");
    for node in &mut nodes {
        publish(node, "before");
    }
    for node in &nodes {
        for id in ids.iter().filter(|id| **id != node.id()) {
            wait_through(node, id, 1, ONLINE);
        }
    }

    // With this many neighbors, every node has one in the other half, which will detect its failure.
    for node in &mut nodes {
        wait_more_neighbors_than(node, HALF as u64 - 1);
    }

    relay.cut(true);
    for (half, side) in nodes.chunks_mut(HALF).zip([0, HALF]) {
        let here: BTreeSet<String> = ids[side..side + HALF].iter().cloned().collect();
        wait_alive(half, &here, KNOWN_FAILED, "the other half is known to have failed");
    }
    // Both halves keep working during the partition.
    for node in &mut nodes {
        publish(node, "apart 1");
        publish(node, "apart 2");
    }
    for (index, node) in nodes.iter().enumerate() {
        let side = index / HALF * HALF;
        for id in ids[side..side + HALF].iter().filter(|id| **id != node.id()) {
            wait_through(node, id, 3, ONLINE);
        }
    }

    relay.cut(false);
    let healed = Instant::now();
    wait_alive(&mut nodes, &everybody, MERGED, "cut halves know each other again");
    for node in &mut nodes {
        publish(node, "after");
    }
    let mut latest = healed;
    for node in &nodes {
        for (id, origin) in ids.iter().zip(&nodes).filter(|(id, _)| **id != node.id()) {
            latest = latest.max(wait_through(node, id, number(origin, "after"), RECOVERED));
        }
    }
    timing("messages of both halves are everywhere", MERGED, latest - healed);
    for node in &nodes {
        let streams = streams(node);
        assert_eq!(streams.len(), NODES - 1, "{streams:?}");
        assert!(streams.values().all(|last| *last == 4), "{streams:?}");
    }
}

#[cfg(unix)]
#[test]
fn a_process_resumed_after_sigstop_catches_up() {
    let place = Place::open();
    let (mut nodes, mut addresses) = (Vec::<Proc>::new(), Vec::<String>::new());
    for index in 0..5 {
        let known: Vec<&str> = addresses.iter().map(String::as_str).collect();
        let node = place.node(&format!("n{index}"), &known);
        addresses.push(node.addr());
        nodes.push(node);
    }
    crate::common::complete(&mut nodes);
    let ids: Vec<String> = nodes.iter().map(Proc::id).collect();
    let everybody: BTreeSet<String> = ids.iter().cloned().collect();
    wait_alive(&mut nodes, &everybody, ONLINE, "five processes know each other");
    // The third node has only the first two as seeds, so it must rediscover the others.
    let sleeper = 2;
    publish(&mut nodes[sleeper], "before");
    publish(&mut nodes[0], "before");
    wait_through(&nodes[sleeper], &ids[0], 1, ONLINE);

    let stopped = Instant::now();
    nodes[sleeper].signal("STOP");
    let awake: BTreeSet<String> = everybody.iter().filter(|id| **id != ids[sleeper]).cloned().collect();
    let mut others: Vec<&mut Proc> = Vec::new();
    for (index, node) in nodes.iter_mut().enumerate() {
        if index != sleeper {
            others.push(node);
        }
    }
    for node in others {
        wait_alive(
            std::slice::from_mut(node),
            &awake,
            KNOWN_FAILED,
            "a stopped node is known to have failed",
        );
    }
    for text in 0..20 {
        publish(&mut nodes[0], &format!("asleep {text}"));
        publish(&mut nodes[4], &format!("asleep {text}"));
    }
    let away = stopped.elapsed();

    let mark = nodes[sleeper].mark();
    let marks: Vec<usize> = nodes.iter().map(Proc::mark).collect();
    nodes[sleeper].signal("CONT");
    let woken = Instant::now();
    let paused = nodes[sleeper].wait_from(mark, "paused", REJOIN_LIMIT, |_| true).event;
    let lasted = Duration::from_millis(paused["lasted_ms"].as_u64().unwrap());
    assert!(lasted > away * 2 / 3, "{paused} after {away:?}");
    for (index, node) in nodes.iter().enumerate().filter(|(index, _)| *index != sleeper) {
        node.wait_from(marks[index], "member_up", REJOIN_LIMIT, |event| event["node"] == json!(ids[sleeper]));
    }
    publish(&mut nodes[sleeper], "awake");
    publish(&mut nodes[0], "awake");
    let through = number(&nodes[0], "awake");
    let mut back = wait_through(&nodes[sleeper], &ids[0], through, REJOIN_LIMIT);
    back = back.max(wait_through(&nodes[sleeper], &ids[4], 20, REJOIN_LIMIT));
    for (_, node) in nodes.iter().enumerate().filter(|(index, _)| *index != sleeper) {
        back = back.max(wait_through(node, &ids[sleeper], 2, REJOIN_LIMIT));
    }
    timing("a stopped node is back", REJOIN_LIMIT, back - woken);
    wait_alive(&mut nodes, &everybody, REJOIN_LIMIT, "all know that it is back");
    for node in &nodes {
        streams(node);
        let texts: Vec<serde_json::Value> = node.all("gap");
        assert!(texts.is_empty(), "nothing was dropped meanwhile: {texts:?}");
    }
}
