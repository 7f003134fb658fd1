//! End-to-end tests of `publish` and `subscribe` in shell pipelines. They cover byte-exact payloads, messages
//! passed as arguments, and subscribing to several channels.

use std::fs::{self, File};

use serde_json::json;

use super::at;
use crate::common::{ONLINE, Place, Proc, Ran, peerchannel, run};

/// Publishes a message and waits until the node has accepted it.
fn publish(node: &mut Proc, channel: &str, payload: &str) {
    let mark = node.mark();
    node.send(&json!({ "cmd": "publish", "channel": channel, "payload": payload, "key": payload, "ref": 1 }));
    node.wait_from(mark, "published", ONLINE, |_| true);
}

fn sub(place: &Place, node: &Proc, args: &str) -> Ran {
    let mut command = at(place, &node.addr(), &["sub", "m", "--timeout", "45s"]);
    command.args(args.split(' ')).current_dir(place.path(""));
    run(command, "", ONLINE)
}

/// Asserts success and returns the output lines sorted, since there is no order across channels.
fn sorted(ran: &Ran) -> Vec<&str> {
    ran.expect(0, &[]);
    let mut lines: Vec<&str> = ran.stdout.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn file_on_stdin_arrives_byte_for_byte() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    // The data starts with a UTF-16 byte order mark and ends with CRLF.
    let bytes: Vec<u8> =
        [0xff, 0xfe].into_iter().chain((0..=255).cycle().take(200_000)).chain(*b"\r\n").collect();
    fs::write(place.path("x"), &bytes).unwrap();
    let mut publish = at(&place, &ann.addr(), &["pub", "m", "--channel", "c", "--file", "-"]);
    let published = publish.stdin(File::open(place.path("x")).unwrap()).output().unwrap();
    assert!(published.status.success(), "{published:?}");
    let args = ["sub", "m", "--channel", "c", "--raw", "--history", "1", "--count", "1", "--timeout", "45s"];
    let received = at(&place, &ann.addr(), &args).output().unwrap();
    assert!(
        received.status.success() && received.stdout == bytes,
        "{}",
        String::from_utf8_lossy(&received.stderr)
    );

    let large = at(&place, &ann.addr(), &["pub", "m", "--channel", "c", "--file", "-"]);
    run(large, &"x".repeat((1 << 20) + 1), ONLINE)
        .expect(1, &["stdin: longer than 1048576 bytes", "send-file"]);
}

#[test]
fn raw_output_ends_each_message_with_a_newline_unless_a_delimiter_is_given() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    publish(&mut ann, "c", "a\u{1b}");
    publish(&mut ann, "c", "b");
    for (more, expected) in
        [("", "a\u{1b}\nb\n"), (r" --delimiter=\0", "a\u{1b}\0b\0"), (" --delimiter=", "a\u{1b}b")]
    {
        let ran = sub(&place, &ann, &format!("--channel c --raw --history 2 --count 2{more}"));
        ran.expect(0, &[]);
        assert_eq!(ran.stdout, expected);
    }
    sub(&place, &ann, r"--channel c --raw --delimiter=\q").expect(2, &["--delimiter", "unknown escape"]);
    sub(&place, &ann, "--channel c --raw --json").expect(2, &["--json", "--raw"]);
    sub(&place, &ann, "--channel c --delimiter=,").expect(2, &["--raw"]);
}

#[test]
fn raw_output_reports_every_gap_on_stderr() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let args = ["sub", "m", "--channel", "c", "--raw", "--count", "2"];
    let mut subscribe = at(&place, &ann.addr(), &args);
    subscribe.args(["--tuning", "max_message=1000", "--tuning", "hold_back_bytes=100000"]);
    let reader = std::thread::spawn(move || run(subscribe, "", ONLINE));
    ann.wait("online", ONLINE);
    for payload in [&"x".repeat(300_000), "one", &"x".repeat(300_000), "two"] {
        ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": payload }));
    }
    let ran = reader.join().unwrap();
    ran.expect(1, &["2 messages were lost"]);
    assert_eq!(ran.stdout, "one\ntwo\n");
    assert_eq!(ran.stderr.matches("message missing from").count(), 2, "{}", ran.stderr);
}

#[cfg(target_os = "linux")]
#[test]
fn terminal_shows_a_gap_once() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let mut subscribe = at(&place, &ann.addr(), &["sub", "m", "--channel", "c", "--count", "1"]);
    subscribe.args(["--tuning", "max_message=1000", "--tuning", "hold_back_bytes=100000"]);
    let Some(terminal) = crate::chat::terminal::Terminal::run(&subscribe) else { return };
    ann.wait("online", ONLINE);
    for payload in [&"x".repeat(300_000), "one"] {
        ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": payload }));
    }
    terminal.wait("1 message was lost");
    assert_eq!(terminal.text().matches("message missing from").count(), 1, "{}", terminal.text());
}

#[test]
fn message_can_be_passed_as_argument() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let invite = run(at(&place, &ann.addr(), &["invite", "m"]), "", ONLINE);
    place.secret("ticket", &invite.stdout);
    let publish = |args: &[&str], stdin: &str| {
        let mut command = at(&place, &ann.addr(), &["pub", "--channel", "c"]);
        command.args(args).current_dir(place.path(""));
        run(command, stdin, ONLINE)
    };
    for (args, payload) in [
        (&["m", "two\nlines"][..], "two\nlines"),
        (&["m", "-3.5"], "-3.5"),
        (&["m", "--keyed", "k", ""], ""),
        (&["--ticket-file", "ticket", "m", "m"], "m"),
        (&["--ticket-file", "ticket", "M"], "stdin"),
        (&["--ticket-file", "ticket"], "stdin"),
    ] {
        let mark = ann.mark();
        let ran = publish(args, "stdin");
        ran.expect(0, &[]);
        assert!(ran.stdout.starts_with("published 1 message:"), "{ran:?}");
        assert_eq!(ann.wait_from(mark, "message", ONLINE, |_| true).event["payload"], payload, "{args:?}");
    }
    publish(&["--ticket-file", "ticket", "staging"], "stdin").expect(2, &["not \"staging\""]);
    publish(&["m", "text", "--file", "ticket"], "").expect(2, &["MESSAGE or --file"]);
    run(peerchannel(["pub", "--channel", "c"]), "", ONLINE).expect(2, &["MESH"]);
}

#[test]
fn overlapping_patterns_print_each_message_once_across_runs() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let round = |ann: &mut Proc, number: u32| {
        for channel in ["a/b", "a/c", "x/b", "other", "z"] {
            publish(ann, channel, &format!("{channel}{number}"));
        }
        ["a/b", "a/c", "x/b", "z"].map(|channel| format!("{channel}{number}"))
    };
    let selections = "--match a/# --match +/b --channel a/b --channel z --channel z --raw --lossless";
    let first = round(&mut ann, 1);
    for start in ["--latest", "--history 9 --cursor place"] {
        assert_eq!(sorted(&sub(&place, &ann, &format!("{selections} {start} --count 4"))), first);
    }
    // Resume with the selections reordered, in two runs.
    let second = round(&mut ann, 2);
    let resume = "--channel z --match +/b --channel a/b --match a/# --raw --cursor place --count 2";
    let halves = [sub(&place, &ann, resume), sub(&place, &ann, resume)];
    let mut printed = [sorted(&halves[0]), sorted(&halves[1])].concat();
    printed.sort_unstable();
    assert_eq!(printed, second);
    sub(&place, &ann, "--channel z --cursor place").expect(1, &["--cursor", "pattern \"a/#\""]);

    // A channel's history is complete even if a pattern that covers it has newer messages.
    let ran = sub(&place, &ann, "--match a/# --channel a/b --history 1 --count 2");
    assert_eq!(sorted(&ran), ["[a/b a/b2] ann: a/b2", "[a/c a/c2] ann: a/c2"]);
}

#[test]
fn subscriber_resumes_from_a_cursor_saved_before_any_member_was_found() {
    let place = Place::open();
    let selections = "--channel z --match a/+ --raw --cursor place";
    let mut alone = at(&place, &place.reserve_address(), &["sub", "m", "--timeout", "200ms"]);
    alone.args(selections.split(' ')).current_dir(place.path(""));
    let ran = run(alone, "", ONLINE);
    assert!(place.path("place").exists(), "{ran:?}");
    let mut ann = place.node("ann", &[]);
    publish(&mut ann, "a/b", "one");
    publish(&mut ann, "z", "two");
    assert_eq!(sorted(&sub(&place, &ann, &format!("{selections} --count 2"))), ["one", "two"]);
}

#[test]
fn overlapping_patterns_print_each_live_message_once() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let args =
        ["sub", "m", "--match", "a/+", "--channel", "a/b", "--channel", "z", "--raw", "--count", "600"];
    let subscribe = at(&place, &ann.addr(), &args);
    let reader = std::thread::spawn(move || run(subscribe, "", ONLINE));
    ann.wait("online", ONLINE);
    let channels = ["a/b", "a/c", "z"];
    for (number, channel) in (0..200).flat_map(|number| channels.map(|channel| (number, channel))) {
        ann.send(&json!({ "cmd": "publish", "channel": channel, "payload": format!("{channel} {number}") }));
    }
    let ran = reader.join().unwrap();
    ran.expect(0, &[]);
    for channel in channels {
        let numbers =
            ran.stdout.lines().filter_map(|line| line.strip_prefix(channel)?.trim().parse::<u32>().ok());
        assert!(numbers.eq(0..200), "{channel}: {}", ran.stdout);
    }
}

#[test]
fn equivalent_unicode_names_refer_to_the_same_channel() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    ann.send(&json!({ "cmd": "publish", "channel": "cafe\u{301}", "payload": "hi" }));
    let ran = sub(&place, &ann, "--channel caf\u{e9} --history 1 --count 1 --cursor place");
    assert_eq!(sorted(&ran), ["ann: hi"]);
    let file = fs::read_to_string(place.path("place")).unwrap();
    assert!(file.starts_with("pcc"), "{file}");
    assert_eq!(file.split_once('\n').unwrap().1, "channel \"caf\u{e9}\" of mesh \"m\"\n");
}
