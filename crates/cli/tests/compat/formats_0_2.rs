//! Tests that the current build reads the files written by release 0.2.0 without losing any content.
//!
//! These tests use only the command and public APIs. `fixtures/README.md` describes the files.

use std::net::SocketAddr;

use peerchannel::{ChannelName, Cursor, Ticket};
use peerchannel_security::verify;
use peerchannel_wire::RelayAddress;
use serde_json::{Value, json};

use super::fixtures::{ANN, BOB, CY, Fixtures, WRITTEN_MS, password_admission};
use super::{seed, sorted_lines, succeed};
use crate::common::{ONLINE, Proc};

/// Number of streams in `sensors.cursor`: one more than cursor version 1 allows.
const SENSORS: usize = 1025;

#[test]
fn archive_serves_every_message_from_an_old_store() {
    let archive = Archive::start();
    assert_eq!(archive.read("--channel orders --history 9 --count 4"), "ann: 1\nann: 2\nann: 3\nann: 4\n");
    assert_eq!(
        archive.read("--channel state --history 9 --count 4"),
        "[door] ann: open\n[door] ann: closed\n[gate] ann: open\n[gate] ann: \n"
    );
    let large = archive.read("--channel large --history 9 --count 1");
    assert!(large == format!("ann: {}\n", "0123456789".repeat(10_000)), "the large message differs");

    let mut expected: Vec<_> = (1..=SENSORS).map(|n| format!("[sensors/{n}] ann: {n}")).collect();
    expected.extend(AFTER_SENSORS_CURSOR.map(String::from));
    expected.sort();
    let sensors = archive.read(&format!("--match sensors/# --history 2000 --count {}", expected.len()));
    assert_eq!(sorted_lines(&sensors), expected);
}

#[test]
fn archive_keeps_latest_values_and_deletions() {
    let mut archive = Archive::start();
    let subscribe = "subscribe m --password-file password --channel state --latest --json";
    let reader = archive.fixtures.start(subscribe, &seed(&archive.node));
    reader.wait("message", ONLINE);
    // Live messages are delivered after all latest values.
    archive.node.send(&json!({ "cmd": "publish", "channel": "state", "payload": "end" }));
    reader.wait_from(0, "message", ONLINE, |event| event["payload"] == "end");
    assert_eq!(entries(&reader), [json!(["state", "door", "closed"]), json!(["state", null, "end"])]);
}

#[test]
fn every_outbox_message_is_sent_exactly_once() {
    let fixtures = Fixtures::copy("0.2.0");
    let reader = fixtures.start("node m --password-file password", "none");
    let publish = |input| {
        let command = "publish m --password-file password --channel log --store outbox";
        succeed(fixtures.join(command, &seed(&reader)), input);
    };
    publish("");
    publish("end\n");
    reader.wait_from(0, "message", ONLINE, |event| event["payload"] == "end");
    let (log, state): (Vec<_>, Vec<_>) = entries(&reader).into_iter().partition(|entry| entry[0] == "log");
    assert_eq!(log, ["one", "two", "end"].map(|payload| json!(["log", null, payload])));
    assert_eq!(state, [json!(["state", "door", "three"])]);
}

#[test]
fn version_2_cursor_keeps_its_positions() {
    let text = Fixtures::copy("0.2.0").read("sensors.cursor");
    let cursor: Cursor = text.lines().next().unwrap().parse().unwrap();
    assert_eq!(cursor.channel.as_str(), "sensors/#");
    assert!(cursor.relies_on_archive());
    for number in 1..=SENSORS {
        let author = cursor.author(ANN.node(), &ChannelName::new(&format!("sensors/{number}")).unwrap());
        let positions = cursor.positions.iter().filter(|((node, _), _)| *node == author);
        assert_eq!(positions.map(|(_, sequence)| sequence.get()).collect::<Vec<_>>(), [1], "{number}");
    }
}

/// The messages that ann published after `sensors.cursor` was written, sorted.
const AFTER_SENSORS_CURSOR: [&str; 2] = ["[sensors/7] ann: again", "[sensors/new] ann: first"];

#[test]
fn subscriber_resumes_reading_an_archive_from_old_cursor_files() {
    let archive = Archive::start();
    let sensors = archive.read("--match sensors/# --cursor sensors.cursor --count 2");
    assert_eq!(sorted_lines(&sensors), AFTER_SENSORS_CURSOR);
    let channels = archive.read("--channel orders --channel state --cursor channels.cursor --count 1");
    assert_eq!(channels, "[orders] ann: 4\n");
}

#[test]
fn ticket_keeps_its_relays_directory_and_grant() {
    let ticket: Ticket = Fixtures::copy("0.2.0").read("relay.ticket").parse().unwrap();
    let at = |port| SocketAddr::from(([198, 51, 100, 1], port));
    let nodes: Vec<_> = ticket
        .facts()
        .nodes
        .iter()
        .map(|node| (node.node(), RelayAddress::split(node.addresses())))
        .collect();
    let relayed = |port| (vec![at(port)], vec![at(4400)]);
    assert_eq!(nodes, [(ANN.node(), relayed(4401)), (CY.node(), relayed(4403))]);
    assert_eq!(ticket.directories(), [format!("service:{}@{}", BOB.id, at(4400))]);
    assert!(verify(&CY.node(), ticket.transcript().as_bytes(), ticket.signature()));
    let (terms, secret) = ticket.grant().unwrap();
    assert_eq!(password_admission().make_grant(&terms, WRITTEN_MS).unwrap().secret, secret);
}

/// Runs only on Unix. The folder's hash covers modification times, and only Unix can set a folder's
/// modification time through `File`.
#[cfg(unix)]
#[test]
fn partial_folder_download_resumes_without_refetching() {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    let fixtures = Fixtures::copy("0.2.0");
    let files = [("a.bin", 200_000), ("sub/b.bin", 100_000)].map(|(name, n)| (name, super::file_content(n)));
    fs::create_dir_all(fixtures.path("album/sub")).unwrap();
    for (name, content) in &files {
        fs::write(fixtures.path("album").join(name), content).unwrap();
    }
    for name in ["album/a.bin", "album/sub/b.bin", "album/sub", "album"] {
        let modified = UNIX_EPOCH + Duration::from_millis(WRITTEN_MS);
        File::open(fixtures.path(name)).unwrap().set_modified(modified).unwrap();
    }
    let node = fixtures.start("node m --open", "none");
    let sender = fixtures.start("send-file m album --open", &seed(&node));
    sender.wait_stderr("offering album/", ONLINE);
    fixtures.damage_last_byte("album/sub/b.bin");

    succeed(fixtures.join("receive-files m --open --dir downloads --count 1", &seed(&node)), "");
    for (name, content) in &files {
        assert!(fs::read(fixtures.path("downloads/album").join(name)).unwrap() == *content, "{name} differs");
    }
    assert_eq!(fs::read_dir(fixtures.path("downloads")).unwrap().count(), 1, "partial files remain");
}

/// A node that serves the archive stored in the fixtures.
struct Archive {
    node: Proc,
    fixtures: Fixtures,
}

impl Archive {
    fn start() -> Self {
        let fixtures = Fixtures::copy("0.2.0");
        Self { node: fixtures.start("node m --password-file password --store archive", "none"), fixtures }
    }

    /// Returns the output of `subscribe` with `options`.
    fn read(&self, options: &str) -> String {
        let subscribe = format!("subscribe m --password-file password {options}");
        succeed(self.fixtures.join(&subscribe, &seed(&self.node)), "")
    }
}

/// Returns the channel, key and payload of each message that `reader` received.
fn entries(reader: &Proc) -> Vec<Value> {
    reader.all("message").iter().map(|it| json!([it["channel"], it["key"], it["payload"]])).collect()
}
