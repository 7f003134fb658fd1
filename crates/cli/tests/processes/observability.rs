//! Tests that a node's metrics and log events match the manual exactly.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::common::{ONLINE, Place, Proc, peerchannel, run};

/// Time within which the metrics endpoint is expected to reflect a change in the node.
const FRESH: Duration = Duration::from_secs(5);

const PAGES: &str = concat!(
    include_str!("../../../../docs/reference/metrics/node.md"),
    include_str!("../../../../docs/reference/metrics/directory.md"),
    include_str!("../../../../docs/operate/observability.md"),
);

/// The heading above metrics that only some nodes export.
const OPTIONAL: &str = "\n## With a store, an outbox or a certificate\n";

/// Returns the backticked names in the first column of the table under `heading` in those pages.
pub(crate) fn documented(heading: &str) -> BTreeSet<&'static str> {
    let (_, section) = PAGES.split_once(heading).unwrap();
    let section = section.split("\n#").next().unwrap();
    let cells = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('|').next());
    cells.flat_map(|cell| cell.split('`')).filter(|word| word.len() > 2).collect()
}

fn get(address: &str, path: &str) -> String {
    request(address, "GET", path)
}

fn request(address: &str, method: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Returns the address of a process's metrics endpoint.
pub(crate) fn metrics_address(process: &Proc) -> String {
    process.wait_stderr("metrics at http://", ONLINE);
    let log = process.stderr();
    let (_, rest) = log.split_once("http://").unwrap();
    rest.split('/').next().unwrap().to_owned()
}

/// Polls `/metrics` until the response contains `line`, and returns the response.
pub(crate) fn wait_metric(address: &str, line: &str) -> String {
    let until = Instant::now() + 5 * FRESH;
    let mut answer = get(address, "/metrics");
    while !answer.contains(line) && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(50));
        answer = get(address, "/metrics");
    }
    assert!(answer.contains(line), "{line} is missing in {answer}");
    answer
}

#[test]
fn node_without_neighbors_updates_its_store_metrics() {
    let (place, folder) = (Place::new(), tempfile::tempdir().unwrap());
    let mut ann = place.node_with(
        "ann",
        &[],
        &["--metrics", "0", "--store", folder.path().to_str().unwrap(), "--keep", "kept"],
    );
    let (address, labels) = (&metrics_address(&ann), format!("{{mesh=\"m\",node=\"{}\"}}", &ann.id()[..10]));
    wait_metric(address, &format!("peerchannel_outbox_messages{labels} 0\n"));
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "waits" }));
    let answer = wait_metric(address, &format!("peerchannel_outbox_messages{labels} 1\n"));
    for name in documented(OPTIONAL) {
        assert_eq!(answer.contains(name), !name.contains("certificate"), "{name} in {answer}");
    }
    ann.send(&json!({ "cmd": "stats" }));
    ann.wait_from(0, "stats", ONLINE, |stats| {
        stats["outbox_messages"] == 1
            && stats["outbox_limit_bytes"] == 1 << 30
            && stats["store_failing"] == false
    });
}

#[test]
fn node_exports_documented_metrics() {
    let place = Place::new();
    let ann = place.node_with("ann", &[], &["--metrics", "0"]);
    let address = &metrics_address(&ann);
    assert!(address.starts_with("127.0.0.1:"), "by default this machine only: {address}");

    let mut bob = place.node("bob", &[&ann.addr()]);
    bob.send(&json!({ "cmd": "publish", "channel": "c", "payload": "hello" }));
    ann.wait("message", ONLINE);
    let delivered =
        format!("peerchannel_messages_delivered_total{{mesh=\"m\",node=\"{}\"}} 1\n", &ann.id()[..10]);
    let answer = wait_metric(address, &delivered);
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    for name in documented("\n## Every node\n") {
        assert!(answer.contains(&format!("\n{name}{{mesh=\"m\"")), "{name} is missing in {answer}");
    }
    for name in documented(OPTIONAL) {
        assert!(!answer.contains(name), "{name} is in {answer}");
    }
    assert!(get(address, "/metrics?a=b&c%5B%5D=d").contains(&delivered));
    assert!(get(address, "/metricsx?a=b").starts_with("HTTP/1.1 404"));
    assert!(get(address, "/").starts_with("HTTP/1.1 404"));
    let head = request(address, "HEAD", "/metrics");
    assert!(head.starts_with("HTTP/1.1 200") && head.ends_with("\r\n\r\n"), "{head}");

    // A port in use is an error with `--metrics`, but not with the environment variable, which applies to
    // every command.
    let members = || {
        let mut command = peerchannel(["members", "m", "--listen=127.0.0.1:0", "--password-file"]);
        command.arg(place.path("password")).arg(format!("--resolver=static:{}", ann.addr()));
        command
    };
    let mut asked = members();
    asked.args(["--metrics", address]);
    run(asked, "", ONLINE).expect(1, &["--metrics", address]);
    let mut set = members();
    set.env("PEERCHANNEL_METRICS", address);
    run(set, "", ONLINE).expect(0, &["no metrics"]);
}

#[test]
fn directory_exports_documented_metrics() {
    let place = Place::open();
    let serve = ["resolver", "serve", "--store=memory", "--json", "--listen=127.0.0.1:0", "--metrics=0"];
    let directory = Proc::start("directory", peerchannel(serve));
    let ready = directory.wait("listening", ONLINE);
    let address = metrics_address(&directory);
    let _ann = place.node_at("ann", &["--resolver", ready.event["resolver"].as_str().unwrap()]);
    let answer = wait_metric(&address, "\npeerchannel_directory_registrations 1\n");
    for name in documented("\n# Metrics of a directory") {
        assert!(answer.contains(&format!("\n{name} ")), "{name} is missing in {answer}");
    }
}

#[test]
fn log_events_use_documented_names() {
    let place = Place::new();
    let mut ann = place.node_with("ann", &[], &["--log", "warn,peerchannel=trace"]);
    let mut bob = place.node_with("bob", &[&ann.addr()], &["--log", "warn,peerchannel=trace"]);
    bob.wait("online", ONLINE);
    bob.send(&json!({ "cmd": "publish", "channel": "c", "payload": "hello" }));
    ann.wait("message", ONLINE);
    ann.send(&json!({ "cmd": "filter", "channel": "c", "verdict": "none", "ref": 1 }));
    ann.wait_from(0, "ok", ONLINE, |event| event["ref"] == 1);
    bob.send(&json!({ "cmd": "publish", "channel": "c", "payload": "unheard" }));
    ann.wait_stderr("message_filtered", ONLINE);

    let elsewhere = Place::new();
    elsewhere.secret("password", "another anchor tundra pickle orbit lamp");
    let eve = elsewhere.node("eve", &[&ann.addr()]);
    eve.wait("refused", ONLINE);
    bob.send(&json!({ "cmd": "leave" }));
    bob.wait_end(ONLINE);
    ann.wait("member_down", ONLINE);
    // Reading stderr may lag behind the JSON events.
    for (node, last) in [(&bob, "left"), (&bob, "unregistered"), (&ann, "offline")] {
        node.wait_stderr(&format!("event=\"{last}\""), ONLINE);
    }

    let serve = ["resolver", "serve", "--store=memory", "--json", "--listen=127.0.0.1:0", "--log=info"];
    let directory = Proc::start("directory", peerchannel(serve));
    directory.wait_stderr("event=\"directory_serves\"", ONLINE);

    let log = format!("{}{}{}", ann.stderr(), bob.stderr(), directory.stderr());
    let logged: BTreeSet<_> =
        log.split("event=\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    let documented = documented("\n## Log");
    let unknown: Vec<_> = logged.difference(&documented).collect();
    assert!(unknown.is_empty(), "not in docs/operate/observability.md: {unknown:?}");
    for name in [
        "joined",
        "resolved",
        "registered",
        "dialing",
        "link_opened",
        "neighbor_up",
        "online",
        "member_up",
        "message_published",
        "message_delivered",
        "message_filtered",
        "turned_away",
        "leaving",
        "left",
        "unregistered",
        "member_down",
        "neighbor_down",
        "offline",
    ] {
        assert!(logged.contains(name), "{name} was not logged: {logged:?}");
    }
}

#[cfg(unix)]
#[test]
fn status_command_in_watch_mode_prints_repeatedly_until_sigterm() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let mut command = peerchannel(["status", "m", "--json", "--watch=100ms", "--listen=127.0.0.1:0"]);
    command.arg(format!("--resolver=static:{}", ann.addr())).arg(place.credential());
    let mut status = Proc::start("status", command);
    for _ in 0..3 {
        let seen = status.mark();
        status.wait_from(seen, "status", ONLINE, |event| event["neighbors"].as_array().unwrap().len() == 1);
    }
    status.terminate();
    assert!(status.wait_end(ONLINE).0.success());
}
