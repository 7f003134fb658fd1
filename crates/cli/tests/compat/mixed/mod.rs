//! Tests of meshes that mix an old and a new build of the command. `cargo xtask compat mesh` runs them.
//!
//! Each scenario takes two builds and runs twice, with their roles swapped. `PEERCHANNEL_OLDER` names the old
//! binary. The scenarios in this file apply to every release. A module named `before_X` or `since_X` is
//! skipped for the releases to which it does not apply, and so are the modules inside it.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::{seed, succeed};
use crate::common::{ONLINE, PASSWORD, Place, Proc, command_of, complete, run};

/// Defines two tests for each scenario. One calls it with the old and the new build, and the other swaps the
/// two.
macro_rules! both_directions {
    ($($scenario:ident),+ $(,)?) => {$(
        mod $scenario {
            use super::Build;

            #[test]
            #[ignore = "needs the old binary: run `cargo xtask compat mesh`"]
            fn scenario_passes_with_old_build_first() {
                super::$scenario(Build::Old, Build::New);
            }

            #[test]
            #[ignore = "needs the old binary: run `cargo xtask compat mesh`"]
            fn scenario_passes_with_new_build_first() {
                super::$scenario(Build::New, Build::Old);
            }
        }
    )+};
}

mod before_0_2;
mod before_0_3;
#[cfg(target_os = "linux")]
mod lines;
mod since_0_2;
mod since_0_3;
mod since_0_4;

both_directions!(
    nodes_exchange_messages,
    one_shot_publishers_reach_a_subscriber,
    relay_forwards_messages,
    password_is_checked,
    unnormalized_password_and_channel_work_as_written,
    history_and_latest_values_are_served,
    cursor_is_resumed,
    file_is_transferred,
);
#[cfg(target_os = "linux")]
both_directions!(default_resolver_finds_a_subscriber);

fn nodes_exchange_messages(first: Build, second: Build) {
    let ann = first.node("ann", "none");
    let resolver = seed(&ann);
    let mut nodes =
        [ann, second.node("bob", &resolver), first.node("cy", &resolver), second.node("di", &resolver)];
    complete(&mut nodes);
    exchange(&mut nodes);

    let [ann, bob, ..] = &mut nodes;
    let id = bob.id();
    ann.send(&json!({ "cmd": "direct", "to": id, "payload": "private" }));
    assert_eq!(bob.wait("direct", ONLINE).event["payload"], "private");

    bob.send(&json!({ "cmd": "leave" }));
    assert_exits_cleanly(bob);
    let down = ann.wait_from(0, "member_down", ONLINE, |event| event["node"] == id);
    assert_eq!(down.event["reason"], "left");
}

fn one_shot_publishers_reach_a_subscriber(publisher: Build, subscriber: Build) {
    // `subscribe` does not print its address, so the two meet through a directory.
    let (directory, resolver) = subscriber.directory("");
    let reader = Proc::start("reader", subscriber.open("subscribe m --channel c --json", &resolver));
    wait_for_registrations(&directory, 1);
    for (name, option) in [("ann", ""), ("bob", "--delivered"), ("cy", "")] {
        let publish = publisher.open(&format!("publish m --channel c --name {name} {option}"), &resolver);
        succeed(publish, &lines("", 0..20));
        assert_receives(&reader, name, 0..20);
    }
    #[cfg(unix)]
    {
        let mut reader = reader;
        reader.terminate();
        assert_exits_cleanly(&mut reader);
    }
}

fn relay_forwards_messages(relay: Build, ends: Build) {
    let (directory, resolver) = relay.directory("--control-shape line");
    let mut registered = 0;
    let mut nodes = [(ends, "ann"), (relay, "relay"), (ends, "bob")].map(|(build, name)| {
        let node = build.node(name, &resolver);
        // The line follows the order of registration.
        registered += 1;
        wait_for_registrations(&directory, registered);
        node
    });
    for (node, neighbors) in nodes.iter_mut().zip([1, 2, 1]) {
        node.wait_neighbors(neighbors, ONLINE);
    }
    exchange(&mut nodes);
    // Senders are identified by id, because a forwarded message can arrive before its sender's name.
    let [ann, _, bob] = &nodes;
    for (receiver, sender) in [(ann, bob.id()), (bob, ann.id())] {
        let message = receiver.wait_from(0, "message", ONLINE, |event| event["from"] == sender);
        assert_eq!(message.event["hops"], 2, "the message bypassed the relay");
    }

    // A one-shot publisher joins at the far end of the line.
    succeed(ends.open("publish m --channel c", &resolver), &lines("", 0..20));
    let ids = nodes.each_ref().map(Proc::id);
    let message = ann.wait_from(0, "message", ONLINE, |event| ids.iter().all(|id| event["from"] != *id));
    assert_receives(ann, message.event["from"].as_str().unwrap(), 0..20);
}

fn unnormalized_password_and_channel_work_as_written(member: Build, newcomer: Build) {
    let place = Place::new();
    place.secret("password", "\u{feff}cre\u{300}me anchor\u{a0}tundra pickle orbit lamp");
    let ann = place.node_of(&member.binary(), "ann", &["--resolver", "none"]);
    let command = |args: &str| {
        let mut command =
            newcomer.command(&format!("{args} --channel ku\u{308}che --resolver {}", seed(&ann)));
        command.arg(place.credential());
        command
    };
    run(command("publish m --name bob"), &lines("", 0..5), ONLINE).expect(0, &[]);
    assert_receives(&ann, "bob", 0..5);
    assert_eq!(ann.all("message")[0]["channel"], "ku\u{308}che");
    assert_receives(&Proc::start("late", command("subscribe m --json --history 5")), "bob", 0..5);
}

fn password_is_checked(member: Build, newcomer: Build) {
    let place = Place::new();
    let ann = place.node_of(&member.binary(), "ann", &["--resolver", "none"]);
    let publish = |password: &str| {
        let mut command = newcomer.command("publish m --channel c --name bob --password-env SECRET");
        command.args(["--resolver", &seed(&ann)]).env("SECRET", password);
        run(command, &lines("", 0..5), ONLINE)
    };
    publish(PASSWORD).expect(0, &[]);
    assert_receives(&ann, "bob", 0..5);
    publish("maple harbor glacier walnut comet drum").expect(1, &["password"]);
    assert_eq!(ann.all("message").len(), 5);
}

fn history_and_latest_values_are_served(holder: Build, reader: Build) {
    let node = holder.node("holder", "none");
    let resolver = seed(&node);
    // The publishers have left before anyone asks, so only the holder can answer.
    succeed(reader.open("publish m --channel c --name ann", &resolver), &lines("", 0..10));
    for (build, key) in [(holder, "door"), (reader, "gate")] {
        let publish = build.open(&format!("publish m --channel state --name bob --keyed {key}"), &resolver);
        succeed(publish, "open\nclosed\n");
    }

    let history = succeed(reader.open("subscribe m --channel c --history 4 --count 4", &resolver), "");
    assert_eq!(history, lines("ann: ", 6..10));

    let latest = succeed(reader.open("subscribe m --channel state --latest --count 2", &resolver), "");
    let mut latest: Vec<_> = latest.lines().collect();
    latest.sort_unstable();
    assert_eq!(latest, ["[door] bob: closed", "[gate] bob: closed"]);
}

fn cursor_is_resumed(writer: Build, reader: Build) {
    let place = Place::open();
    let holder = writer.node("holder", "none");
    let mut ann = reader.node("ann", &seed(&holder));
    for (build, numbers) in [(writer, 0..3), (reader, 3..6)] {
        publish(&mut ann, numbers.clone());
        assert_receives(&holder, "ann", 0..numbers.end);
        let mut subscribe = build.open("subscribe m --channel c --history 10 --count 3", &seed(&holder));
        subscribe.arg("--cursor").arg(place.path("cursor"));
        assert_eq!(succeed(subscribe, ""), lines("ann: ", numbers));
    }
}

fn file_is_transferred(sender: Build, receiver: Build) {
    let content = super::file_content(600_000);
    for audience in ["--count 1", "--to bob"] {
        let (outbox, inbox) = (Place::open(), Place::open());
        fs::write(outbox.path("file.bin"), &content).unwrap();
        let ann = receiver.node("ann", "none");
        let mut receive = receiver.open("receive-files m --name bob --count 1", &seed(&ann));
        receive.arg("--dir").arg(inbox.path(""));
        let mut bob = Proc::start_unread("bob", receive);

        let mut send = sender.open(&format!("send-file m {audience}"), &seed(&ann));
        send.arg(outbox.path("file.bin"));
        succeed(send, "");
        assert_exits_cleanly(&mut bob);
        assert!(fs::read(inbox.path("file.bin")).unwrap() == content, "{audience}: the copy differs");
    }
}

#[cfg(target_os = "linux")]
fn default_resolver_finds_a_subscriber(publisher: Build, subscriber: Build) {
    let cable = match crate::common::cable::Cable::new() {
        Ok(cable) => cable,
        Err(reason) => return crate::common::skip("default_resolver_finds_a_subscriber", &reason),
    };
    let subscribe = ["subscribe", "m", "--open", "--channel", "c", "--json"];
    let reader = Proc::start("reader", cable.command_of(0, &subscriber.binary(), &subscribe));
    let publish = ["publish", "m", "--open", "--channel", "c", "--name", "ann"];
    succeed(cable.command_of(1, &publisher.binary(), &publish), &lines("", 0..5));
    assert_receives(&reader, "ann", 0..5);
}

#[derive(Debug, Clone, Copy)]
enum Build {
    Old,
    New,
}

impl Build {
    fn binary(self) -> PathBuf {
        match self {
            Self::Old => std::env::var_os("PEERCHANNEL_OLDER").expect("PEERCHANNEL_OLDER is set").into(),
            Self::New => env!("CARGO_BIN_EXE_peerchannel").into(),
        }
    }

    /// Builds a command that listens on loopback. `args` is split at whitespace.
    fn command(self, args: &str) -> Command {
        command_of(&self.binary(), args.split_whitespace().chain(["--listen", "127.0.0.1:0"]))
    }

    /// Builds a command that joins an open mesh.
    fn open(self, args: &str, resolver: &str) -> Command {
        self.command(&format!("{args} --open --resolver {resolver}"))
    }

    fn node(self, name: &str, resolver: &str) -> Proc {
        Proc::start(&format!("{name} ({self:?})"), self.open(&format!("node m --name {name}"), resolver))
    }

    /// Starts a directory and returns it with its resolver URI.
    fn directory(self, options: &str) -> (Proc, String) {
        let command = self.command(&format!("resolver serve --json --store memory --report 50ms {options}"));
        let directory = Proc::start("directory", command);
        let uri = super::directory_uri(&directory);
        (directory, uri)
    }
}

fn wait_for_registrations(directory: &Proc, count: u32) {
    directory.wait_from(0, "metrics", ONLINE, |event| event["registrations"] == count);
}

/// Publishes from every node, and checks that all other nodes receive every message.
fn exchange(nodes: &mut [Proc]) {
    for node in nodes.iter_mut() {
        publish(node, 0..50);
    }
    for receiver in &*nodes {
        for sender in nodes.iter().map(Proc::id).filter(|id| *id != receiver.id()) {
            assert_receives(receiver, &sender, 0..50);
        }
    }
}

fn publish(node: &mut Proc, numbers: Range<usize>) {
    for number in numbers {
        node.send(&json!({ "cmd": "publish", "channel": "c", "payload": number.to_string() }));
    }
}

/// Asserts that `numbers` arrive from `sender` (a name or node id) once, in order and without a gap.
fn assert_receives(receiver: &Proc, sender: &str, numbers: Range<usize>) {
    let is_from_sender = |event: &Value| event["name"] == sender || event["from"] == sender;
    let last = (numbers.end - 1).to_string();
    receiver.wait_from(0, "message", ONLINE, |event| is_from_sender(event) && event["payload"] == last);
    let messages = receiver.all("message").into_iter().filter(is_from_sender);
    let payloads: Vec<_> = messages.map(|mut event| event["payload"].take()).collect();
    assert_eq!(payloads, numbers.map(|number| number.to_string()).collect::<Vec<_>>(), "from {sender}");
    assert_eq!([receiver.all("gap"), receiver.all("lagged")].concat(), Vec::<Value>::new());
}

fn assert_exits_cleanly(process: &mut Proc) {
    let (status, _) = process.wait_end(ONLINE);
    assert!(status.success(), "{status}: {}", process.stderr());
}

fn lines(prefix: &str, numbers: Range<usize>) -> String {
    numbers.map(|number| format!("{prefix}{number}\n")).collect()
}
