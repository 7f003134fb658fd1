//! Mixed-version tests on slow lines, where a new publisher swarms its messages and an old one does not.

use std::time::Duration;

use peerchannel_netlab::{Host, Lab};
use serde_json::{Value, json};

use super::Build;
use crate::common::{Proc, command_of, complete, skip};

both_directions!(congested_channel_loses_nothing, old_and_new_members_alternate_in_a_line);

/// The time in which all messages must arrive. A publisher that uploads every copy itself needs about 15 s.
const DELIVERY: Duration = Duration::from_secs(60);

const MESSAGES: usize = 200;

fn congested_channel_loses_nothing(first: Build, second: Build) {
    let Some(mut lab) = lab("congested_channel_loses_nothing") else { return };
    let mut nodes = vec![node(first, &slow_host(&mut lab), "none")];
    let resolver = format!("static:{}", nodes[0].addr());
    for build in [second, first, second, first] {
        nodes.push(node(build, &slow_host(&mut lab), &resolver));
    }
    complete(&mut nodes);
    assert_delivers(&mut nodes);
    if matches!(first, Build::New) {
        let bytes: usize = (0..MESSAGES).map(|number| payload(number).len()).sum();
        let copies = nodes[0].stats()["bytes_out"].as_u64().unwrap() / bytes as u64;
        assert!(copies < 4, "the publisher has uploaded a copy for each member");
    }
}

fn old_and_new_members_alternate_in_a_line(first: Build, second: Build) {
    let Some(mut lab) = lab("old_and_new_members_alternate_in_a_line") else { return };
    let host = lab.public().unwrap();
    let serve = format!(
        "resolver serve --json --store memory --report 50ms --control-shape line --listen {}:4400",
        host.ip
    );
    let directory = start(Build::New, &host, &serve);
    let resolver = crate::compat::directory_uri(&directory);
    let mut nodes = Vec::new();
    for (count, build) in (1..).zip([first, first, second, first, second]) {
        nodes.push(node(build, &slow_host(&mut lab), &resolver));
        super::wait_for_registrations(&directory, count);
    }
    for (node, neighbors) in nodes.iter_mut().zip([1, 2, 2, 2, 1]) {
        node.wait_neighbors(neighbors, DELIVERY);
    }
    assert_delivers(&mut nodes);
}

/// Publishes from the first node, and checks what the others receive.
fn assert_delivers(nodes: &mut [Proc]) {
    let (publisher, readers) = nodes.split_first_mut().unwrap();
    for number in 0..MESSAGES {
        publisher.send(&json!({ "cmd": "publish", "channel": "c", "payload": payload(number) }));
    }
    let expected: Vec<Value> = (0..MESSAGES).map(|number| payload(number).into()).collect();
    for reader in &*readers {
        reader.wait_from(0, "message", DELIVERY, |event| event["payload"] == expected[MESSAGES - 1]);
        assert_eq!([reader.all("gap"), reader.all("lagged")].concat(), Vec::<Value>::new());
        let payloads = reader.all("message").into_iter().map(|mut event| event["payload"].take());
        assert!(payloads.collect::<Vec<_>>() == expected, "the messages differ");
    }
}

/// Most messages fit in a batch, and some are sent in chunks.
fn payload(number: usize) -> String {
    let bytes = match number % 100 {
        30 => 150_000,
        70 => 600_000,
        _ => 8000,
    };
    format!("{number} {}", "x".repeat(bytes))
}

fn lab(test: &str) -> Option<Lab> {
    Lab::new().inspect_err(|error| skip(test, &error.to_string().replace('\n', " "))).ok()
}

/// Adds a host with an uplink of 10 Mbit/s.
fn slow_host(lab: &mut Lab) -> Host {
    let host = lab.public().unwrap();
    let limit = "qdisc add dev e0 root tbf rate 10mbit burst 16k latency 50ms";
    assert!(host.command("tc").args(limit.split(' ')).status().unwrap().success());
    host
}

fn node(build: Build, host: &Host, resolver: &str) -> Proc {
    start(build, host, &format!("node m --open --listen {}:4000 --resolver {resolver}", host.ip))
}

fn start(build: Build, host: &Host, args: &str) -> Proc {
    let mut command = command_of("ip".as_ref(), ["netns", "exec", host.namespace()]);
    command.arg(build.binary()).args(args.split(' '));
    Proc::start(&format!("{} ({build:?})", host.ip), command)
}
