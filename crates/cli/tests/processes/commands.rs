//! End-to-end tests of the user-facing commands, such as `publish`, `subscribe` and `doctor`.

#[cfg(unix)]
mod manual;
mod pipelines;
#[cfg(unix)]
mod requests;

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::common::{ONLINE, Place, Proc, peerchannel, run, timing};

/// Builds a command with the mesh's credential and `address` as its seed.
fn at(place: &Place, address: &str, args: &[&str]) -> Command {
    let mut command = peerchannel(args);
    command.args(["--listen", "127.0.0.1:0", "--resolver", &format!("static:{address}")]);
    command.arg(place.credential());
    command
}

/// Returns a separate test environment whose password file holds a wrong password.
fn place_with_wrong_password() -> Place {
    let place = Place::new();
    place.secret("password", "copper lantern misty walnut fable drum");
    place
}

#[test]
fn publish_succeeds_when_all_messages_are_acknowledged() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let publish = at(&place, &ann.addr(), &["publish", "m", "--channel", "c"]);
    let ran = run(publish, "one\n\ntwo\r\nthree", ONLINE);
    ran.expect(0, &[]);
    assert_eq!(ran.stdout, "published 4 messages: all acknowledged by a neighbor\n");
    let last = ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "three").event;
    assert_eq!((&last["seq"], &last["channel"]), (&json!(4), &json!("c")));

    // More messages than tokio's cooperative budget allows a task in one poll.
    let lines: String = (0..300).map(|number| format!("{number}\n")).collect();
    let many = run(at(&place, &ann.addr(), &["publish", "m", "--channel", "many"]), &lines, ONLINE);
    many.expect(0, &[]);
    assert_eq!(many.stdout, "published 300 messages: all acknowledged by a neighbor\n");

    // A file is one message, including its newlines.
    let file = place.secret("file", "a\nb\n");
    let mut publish = at(&place, &ann.addr(), &["publish", "m", "--channel", "c"]);
    publish.arg("--file").arg(file);
    run(publish, "", ONLINE).expect(0, &[]);
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "a\nb\n");

    let near = at(&place, &ann.addr(), &["publish", "m", "--channel", "near", "--hops", "1"]);
    run(near, "close by", ONLINE).expect(0, &[]);
    let local = ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "close by").event;
    assert_eq!(local["lane"], "local");
}

#[test]
fn publisher_reports_number_of_members_reached() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let bob = place.node("bob", &[&ann.addr()]);
    ann.wait_neighbors(1, ONLINE);
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "hello", "count": true, "ref": 7 }));
    let reached = ann.wait("reached", ONLINE).event;
    assert_eq!((&reached["ref"], &reached["members"], &reached["of"]), (&json!(7), &json!(1), &json!(1)));

    let publish = at(&place, &bob.addr(), &["publish", "m", "--channel", "c", "--delivered"]);
    let ran = run(publish, "one\ntwo", ONLINE);
    ran.expect(0, &[]);
    assert_eq!(ran.stdout, "published 2 messages: reached 2 of 2 members\n");
}

#[test]
fn publish_command_reports_each_message_that_was_not_delivered() {
    let place = Place::open();
    let alone = at(&place, "127.0.0.1:9", &["publish", "m", "--channel", "c", "--timeout", "2s"]);
    let ran = run(alone, "one\ntwo\n", ONLINE);
    let nobody = "no member of the mesh \"m\" was found within 2s";
    ran.expect(1, &[nobody, "2 of 2", "message 1: not acknowledged", "message 2"]);
    assert!(!ran.stderr.contains("may have arrived"), "{}", ran.stderr);
    assert_eq!(ran.stdout, "");

    // An oversized message is reported; the others are published.
    let ann = place.node("ann", &[]);
    let publish = at(&place, &ann.addr(), &["publish", "m", "--channel", "c"]);
    let text = format!("fits\n{}\nfits too\n", "x".repeat((1 << 20) + 1));
    run(publish, &text, ONLINE).expect(1, &["1 of 3", "message 2", "1048576"]);
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "fits too");

    let bad = at(&place, &ann.addr(), &["publish", "m", "--channel", ""]);
    run(bad, "", ONLINE).expect(2, &["--channel \"\""]);
    let all = at(&place, &ann.addr(), &["publish", "m", "--channel", "*"]);
    run(all, "", ONLINE).expect(2, &["* means all channels"]);
}

#[test]
fn subscribe_command_prints_messages_until_its_count_or_timeout_is_reached() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let address = ann.addr();
    let subscribe =
        at(&place, &address, &["subscribe", "m", "--channel", "c", "--count", "2", "--timeout", "60s"]);
    let reader = std::thread::spawn(move || run(subscribe, "", Duration::from_secs(60)));
    ann.wait("online", ONLINE);
    for payload in ["first \u{1b}[2J", "second", "third"] {
        ann.send(&json!({ "cmd": "publish", "channel": "other", "payload": "not this" }));
        ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": payload }));
    }
    let ran = reader.join().unwrap();
    ran.expect(0, &[]);
    assert_eq!(ran.stdout, "ann: first \\u{1b}[2J\nann: second\n");

    let short =
        at(&place, &address, &["subscribe", "m", "--channel", "d", "--count", "1", "--timeout", "300ms"]);
    run(short, "", ONLINE).expect(1, &["0 of 1 messages"]);
    let open_end =
        at(&place, &address, &["subscribe", "m", "--channel", "*", "--timeout", "300ms", "--json"]);
    run(open_end, "", ONLINE).expect(0, &[]);
}

/// Checks that a write error such as a full disk makes `subscribe` fail. A closed pipe, by contrast, is a
/// normal end.
#[cfg(target_os = "linux")]
#[test]
fn subscribe_fails_if_stdout_or_the_cursor_file_is_unwritable() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    for payload in ["one", "two"] {
        ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": payload }));
    }
    let subscribe = |more: &[&str]| {
        let mut command = at(&place, &ann.addr(), &["subscribe", "m", "--channel", "c", "--history", "2"]);
        command.args(more);
        command
    };
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let mut command = subscribe(&["--count", "2", "--timeout", "60s"]);
    let output = command.stdout(full).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("cannot write to stdout"), "{stderr}");

    let nowhere = place.path("no-such-folder/place");
    let command = subscribe(&["--cursor", nowhere.to_str().unwrap()]);
    run(command, "", ONLINE).expect(1, &["no-such-folder/place: cannot write it"]);
}

/// Checks the exit status on which a script such as `receive-files --count 1 && use-the-file` relies. The
/// script must not continue without the file.
#[cfg(unix)]
#[test]
fn command_exits_with_1_if_terminated_before_count_is_reached() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    for (args, left) in [
        (&["subscribe", "m", "--channel", "c", "--count", "2"][..], "0 of 2 messages"),
        (&["receive-files", "m", "--dir", ".", "--count", "1"], "0 of 1 files"),
    ] {
        let mark = ann.mark();
        let mut command = at(&place, &ann.addr(), args);
        command.current_dir(place.path(""));
        let mut waiting = Proc::start_unread("waiting", command);
        ann.wait_from(mark, "member_up", ONLINE, |_| true);
        waiting.terminate();
        let (status, _) = waiting.wait_end(Duration::from_secs(2));
        assert_eq!(status.code(), Some(1), "{args:?}: {}", waiting.stderr());
        assert!(waiting.stderr().contains(left), "{args:?}: {}", waiting.stderr());
    }
}

#[test]
fn members_status_and_invite_commands_succeed_against_a_running_mesh() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let address = ann.addr();
    let members = run(at(&place, &address, &["members", "m"]), "", ONLINE);
    members.expect(0, &[]);
    assert!(members.stdout.contains("ann") && members.stdout.contains(&address), "{members:?}");
    let members = run(at(&place, &address, &["members", "m", "--json"]), "", ONLINE);
    let members: Value = serde_json::from_str(&members.stdout).unwrap();
    assert_eq!(members["members"].as_array().unwrap().iter().filter(|m| m["name"] == "ann").count(), 1);

    let status = run(at(&place, &address, &["status", "m"]), "", ONLINE);
    status.expect(0, &[]);
    assert!(status.stdout.contains("online      yes"), "{status:?}");
    let status = run(at(&place, &address, &["status", "m", "--json"]), "", ONLINE);
    let status: Value = serde_json::from_str(&status.stdout).unwrap();
    assert_eq!((&status["online"], &status["neighbors"][0]["addr"]), (&json!(true), &json!(address)));

    // The ticket locates the mesh but does not contain the password.
    let invite = run(at(&place, &address, &["invite", "m", "--lifetime", "1h"]), "", ONLINE);
    invite.expect(0, &[]);
    let ticket = invite.stdout.trim();
    let guest = place.node_at("guest", &["--resolver", &format!("ticket:{ticket}")]);
    guest.wait("online", ONLINE);
    let mut other = peerchannel(["node", "another", "--json", "--open", "--resolver"]);
    other.arg(format!("ticket:{ticket}"));
    run(other, "", ONLINE).expect(2, &["ticket is for the mesh", "another"]);

    let nobody = at(&place, "127.0.0.1:9", &["members", "m", "--timeout", "300ms"]);
    run(nobody, "", ONLINE).expect(1, &["no member", "\"m\"", "doctor"]);
}

#[test]
fn piped_chat_delivers_input_before_exit() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let address = ann.addr();
    let chat = at(&place, &address, &["chat", "m", "--name", "bob"]);
    let ran = run(chat, "hello\n//slash\n/help\n", ONLINE);
    ran.expect(0, &[]);
    assert!(ran.stdout.contains("/members"), "{ran:?}");
    for payload in ["hello", "/slash"] {
        let message = ann.wait_from(0, "message", ONLINE, |event| event["payload"] == payload).event;
        assert_eq!((&message["name"], &message["channel"]), (&json!("bob"), &json!("chat")));
    }

    let mut chat = Proc::start_unread("cleo", at(&place, &address, &["chat", "m", "--name", "cleo"]));
    chat.expect_text();
    chat.read();
    ann.wait_from(0, "member_up", ONLINE, |event| event["name"] == "cleo");
    ann.send(&json!({ "cmd": "publish", "channel": "chat", "payload": "hi cleo" }));
    chat.wait_from(0, "NOT JSON", ONLINE, |event| event["line"] == "ann: hi cleo");
    chat.send_line("/msg ann psst");
    ann.wait_from(0, "direct", ONLINE, |event| event["payload"] == "psst" && event["name"] == "cleo");
    chat.send_line("/quit");
    assert_eq!(chat.wait_end(ONLINE).0.code(), Some(0));
    ann.wait_from(0, "member_down", ONLINE, |event| event["name"] == "cleo" && event["reason"] == "left");
}

#[test]
fn doctor_examines_the_machine_and_a_mesh() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let well = run(at(&place, &ann.addr(), &["doctor", "m"]), "", ONLINE);
    well.expect(0, &[]);
    for part in ["sockets", "clock", "admitted this node"] {
        assert!(well.stdout.contains(part), "{part} is missing: {well:?}");
    }
    assert!(!well.stdout.contains("FAIL"), "{well:?}");

    let elsewhere = place_with_wrong_password();
    let refused = run(at(&elsewhere, &ann.addr(), &["doctor", "m"]), "", ONLINE);
    refused.expect(1, &["1 check failed"]);
    assert!(refused.stdout.contains("FAIL") && refused.stdout.contains("bad credential"), "{refused:?}");
}

#[test]
fn wrong_password_fails_immediately() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let address = ann.addr();
    let elsewhere = place_with_wrong_password();
    for args in [
        &["members", "m", "--timeout", "60s"][..],
        &["publish", "m", "--channel", "c", "--timeout", "60s"],
        &["subscribe", "m", "--channel", "c"],
    ] {
        let ran = run(at(&elsewhere, &address, args), "x\n", ONLINE);
        ran.expect(1, &["bad credential", "wrong password for this mesh"]);
    }
}

#[test]
fn subscribe_exits_when_stdout_closes() {
    let place = Place::open();
    let mut subscribe =
        Proc::start_unread("quiet", at(&place, "127.0.0.1:9", &["subscribe", "m", "--channel", "c"]));
    subscribe.close_stdout();
    assert_eq!(subscribe.wait_end(ONLINE).0.code(), Some(0));
}

#[test]
fn demo_verifies_its_deliveries() {
    const DEMO: Duration = Duration::from_secs(30);
    let ran = run(peerchannel(["demo", "--nodes", "4", "--messages", "50"]), "", DEMO);
    ran.expect(0, &[]);
    timing("demo of 4 nodes", DEMO, ran.took);
    // 4 members x (20 idle + 50 under load) messages x 3 receivers.
    assert!(ran.stdout.contains("delivered  840, each checked"), "{}", ran.stdout);
    assert!(ran.stdout.contains("exactly once and in order"), "{}", ran.stdout);
    run(peerchannel(["demo", "--nodes", "1"]), "", DEMO).expect(2, &["--nodes", "2..=256"]);
}
