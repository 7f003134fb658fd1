//! An end-to-end test that nodes keep their links when a process is stopped for less than the idle timeout.

use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};

use crate::common::{ONLINE, Proc, peerchannel};

/// How long the test stops one node of each linked pair with SIGSTOP (docs/protocol.md section 1).
const STOPPED: Duration = Duration::from_secs(5);

/// Number of linked node pairs in the test. The test stops the dialer in half of the pairs, and the acceptor
/// in the others.
///
/// The pairs connect one after another, so each is stopped at a different point in its keep-alive interval.
/// That point determines how much time is left on the idle timers of the pair's two nodes.
const PAIRS: usize = 12;

/// Delay after linking that lets the links become idle. Only an idle link gets close to its idle timeout.
const QUIET: Duration = Duration::from_millis(7500);

/// How long the test waits for reports of lost links after the stopped nodes resume. The wait is long enough
/// for the idle timer of the other node in each pair to expire too.
const SHOWN: Duration = Duration::from_secs(2);

fn node(name: &str, resolver: &str) -> Proc {
    let args = ["node", "pauses", "--json", "--open", "--listen", "127.0.0.1:0"];
    let more = ["--name", name, "--resolver", resolver];
    Proc::start(name, peerchannel([&args[..], &more].concat()))
}

/// Two linked nodes, of which one is stopped.
struct Pair {
    nodes: [Proc; 2],
    stops: usize,
    marks: [usize; 2],
}

#[test]
fn links_survive_a_5s_sigstop_anywhere_in_the_keep_alive_interval() {
    let mut pairs = Vec::new();
    for pair in 0..PAIRS {
        let stops = pair % 2;
        let who = ["acceptor", "dialer"][stops];
        let acceptor = node(&format!("acceptor {pair}, {who} stops"), "static:127.0.0.1:9");
        let at = format!("static:{}", acceptor.addr());
        let mut dialer = node(&format!("dialer {pair}, {who} stops"), &at);
        dialer.wait_neighbors(1, ONLINE);
        pairs.push(Pair { nodes: [acceptor, dialer], stops, marks: [0; 2] });
    }
    sleep(QUIET);
    for pair in &mut pairs {
        pair.marks = [0, 1].map(|end| pair.nodes[end].mark());
        pair.nodes[pair.stops].signal("STOP");
    }
    sleep(STOPPED);
    for pair in &pairs {
        pair.nodes[pair.stops].signal("CONT");
    }
    sleep(SHOWN);
    let mut lost = Vec::new();
    for pair in &mut pairs {
        for (node, mark) in pair.nodes.iter().zip(pair.marks) {
            let shows = |event: &Value| {
                ["neighbor_down", "member_down", "offline"].iter().any(|kind| event["event"] == **kind)
            };
            lost.extend(node.events()[mark..].iter().map(|seen| seen.event.clone()).filter(shows));
        }
        for from in 0..2 {
            let mark = pair.nodes[1 - from].mark();
            pair.nodes[from].send(&json!({ "cmd": "publish", "channel": "c", "payload": "after" }));
            let came = |event: &Value| event["payload"] == "after";
            pair.nodes[1 - from].wait_from(mark, "message", ONLINE, came);
        }
    }
    assert!(lost.is_empty(), "of {PAIRS} links: {lost:#?}");
}
