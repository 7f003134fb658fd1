//! End-to-end tests of reading message history and of resuming a subscription from a cursor.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use peerchannel::Cursor;
use serde_json::{Value, json};

use crate::common::{ONLINE, Place, Proc, eventually, peerchannel, run};

fn subscribe(place: &Place, at: &str, more: &[&str]) -> Command {
    let mut command = peerchannel(["subscribe", "m", "--channel", "c", "--listen", "127.0.0.1:0"]);
    command.args(["--resolver", &format!("static:{at}"), "--timeout", "300s"]);
    command.arg(place.credential()).args(more);
    command
}

fn publish(node: &mut Proc, numbers: std::ops::Range<u32>) {
    for number in numbers {
        node.send(&json!({ "cmd": "publish", "channel": "c", "payload": number.to_string() }));
    }
}

fn printed(numbers: std::ops::Range<u32>) -> String {
    numbers.map(|number| format!("ann: {number}\n")).collect()
}

/// Waits for `count` messages from `mark` on, and returns the payload and `history` flag of each.
fn messages(node: &Proc, mark: usize, count: usize) -> Vec<(String, bool)> {
    node.wait_until(&format!("{count} messages"), ONLINE, |events| {
        let messages = events.get(mark..)?.iter().filter(|seen| seen.event["event"] == "message");
        let told = |event: &Value| (event["payload"].as_str().unwrap().to_owned(), event["history"] == true);
        let messages: Vec<_> = messages.map(|seen| told(&seen.event)).collect();
        (messages.len() >= count).then_some(messages)
    })
}

#[test]
fn subscriber_that_requests_history_receives_the_last_messages() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let address = ann.addr();
    let bob = place.node("bob", &[&address]);
    publish(&mut ann, 0..10);
    messages(&bob, 0, 10);
    let ran = run(subscribe(&place, &address, &["--history", "4", "--count", "4"]), "", ONLINE * 3);
    ran.expect(0, &[]);
    assert_eq!(ran.stdout, printed(6..10));

    // Request history with the `subscribe` JSON command, on a new node and on an existing member.
    let cid = place.node("cid", &[&address]);
    for mut node in [cid, bob] {
        node.wait("online", ONLINE);
        let mark = node.mark();
        node.send(&json!({ "cmd": "subscribe", "channel": "c", "history": 2, "ref": 1 }));
        let history = [("8".to_owned(), true), ("9".to_owned(), true)];
        assert_eq!(messages(&node, mark, 2), history);
        node.send(&json!({ "cmd": "subscribe", "channel": "*", "history": 2, "ref": 2 }));
        let error = node.wait_from(mark, "error", ONLINE, |_| true).event;
        assert_eq!((&error["ref"], &error["error"]), (&json!(2), &json!("malformed")));
    }
}

#[test]
fn subscribe_resumes_from_cursor() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let address = ann.addr();
    let bob = place.node("bob", &[&address]);
    publish(&mut ann, 0..10);
    messages(&bob, 0, 10);
    let file = place.path("place");
    let file = file.to_str().unwrap();
    let mut next = 7;
    // No subscriber runs between two runs.
    for count in [3, 1, 9] {
        let (last, number) = (next + count, count.to_string());
        let ran = run(
            subscribe(&place, &address, &["--history", "3", "--cursor", file, "--count", &number]),
            "",
            ONLINE * 3,
        );
        ran.expect(0, &[]);
        assert_eq!(ran.stdout, printed(next..last));
        next = last;
        let known = bob.all("message").len();
        publish(&mut ann, u32::try_from(known).unwrap()..u32::try_from(known).unwrap() + 10);
        messages(&bob, 0, known + 10);
    }

    // A killed subscriber loses nothing, but may repeat its last messages.
    let reader = Proc::start("reader", subscribe(&place, &address, &["--json", "--cursor", file]));
    let known = bob.all("message").len();
    let first = messages(&reader, 0, known - next as usize);
    assert_eq!(first.first().unwrap().0, next.to_string());
    eventually("the cursor is saved", ONLINE, || {
        let saved: Cursor = std::fs::read_to_string(file).unwrap().lines().next().unwrap().parse().unwrap();
        saved.positions.values().any(|last| last.get() == known as u64)
    });
    reader.crash();
    publish(&mut ann, 1000..1003);
    let again = run(subscribe(&place, &address, &["--cursor", file, "--count", "3"]), "", ONLINE * 3);
    again.expect(0, &[]);
    assert_eq!(again.stdout, printed(1000..1003));

    std::fs::write(file, "pccnonsense").unwrap();
    run(subscribe(&place, &address, &["--cursor", file]), "", ONLINE).expect(1, &["--cursor", "damaged"]);
    let mut all = peerchannel(["subscribe", "m", "--channel", "*", "--history", "3", "--open"]);
    all.args(["--listen", "127.0.0.1:0"]);
    run(all, "", ONLINE).expect(2, &["one channel"]);
}

/// Models `subscribe --cursor FILE | handle-orders` with a consumer that is slower than the publisher.
#[test]
fn slow_reader_with_cursor_misses_nothing() {
    const COUNT: u32 = 700;
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let address = ann.addr();
    let cursor = place.path("place");
    let more = ["--history", "1", "--cursor", cursor.to_str().unwrap()];
    let mut subscribe = subscribe(&place, &address, &more);
    subscribe.args(["--count", &COUNT.to_string()]);
    // More than the pipe, the output queue and a subscription without history hold together.
    let text = "x".repeat(50_000);
    let message = |number| json!({ "cmd": "publish", "channel": "c", "payload": format!("{number} {text}") });
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "0", "ref": 0 }));
    ann.wait("published", ONLINE);
    let mut reader = subscribe.stdout(Stdio::piped()).spawn().unwrap();
    eventually("the subscription has begun", ONLINE, || cursor.exists());
    for number in 1..COUNT {
        ann.send(&message(number));
    }
    // Simulate a slow reader.
    std::thread::sleep(Duration::from_secs(3));
    let lines = BufReader::new(reader.stdout.take().unwrap()).lines();
    let numbers = lines.map(|line| line.unwrap().split(' ').nth(1).unwrap().to_owned());
    assert_eq!(numbers.collect::<Vec<_>>(), (0..COUNT).map(|n| n.to_string()).collect::<Vec<_>>());
    assert!(reader.wait().unwrap().success());
}

#[test]
fn cursor_is_saved_when_no_history_is_requested() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let address = ann.addr();

    let cursor = place.path("place");
    let more = ["--history", "0", "--count", "1", "--cursor", cursor.to_str().unwrap()];
    let mut reader = subscribe(&place, &address, &more).stdout(Stdio::piped()).spawn().unwrap();
    eventually("a new message is printed", ONLINE, || {
        ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "new" }));
        reader.try_wait().unwrap().is_some()
    });
    let output = reader.wait_with_output().unwrap();
    assert!(output.status.success() && cursor.exists(), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout).split_whitespace().last(), Some("new"));
}

#[test]
fn subscriber_that_requests_latest_values_receives_one_per_key() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    let address = ann.addr();
    let mut bob = place.node("bob", &[&address]);
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2"), ("gone", "x"), ("gone", "")] {
        ann.send(&json!({ "cmd": "publish", "channel": "c", "key": key, "payload": value }));
    }
    publish(&mut ann, 100..110);
    messages(&bob, 0, 15);
    let mut set = peerchannel(["publish", "m", "--channel", "c", "--keyed", "b", "--listen", "127.0.0.1:0"]);
    set.args(["--resolver", &format!("static:{address}")]).arg(place.credential());
    run(set, "2\n", ONLINE * 3).expect(0, &[]);
    messages(&bob, 0, 16);

    let ran = run(subscribe(&place, &address, &["--latest", "--count", "2", "--json"]), "", ONLINE * 3);
    ran.expect(0, &[]);
    let lines: Vec<Value> = ran.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let values: Vec<_> = lines.iter().map(|line| (&line["key"], &line["payload"])).collect();
    assert_eq!(values, [(&json!("a"), &json!("2")), (&json!("b"), &json!("2"))]);
    let ran = run(subscribe(&place, &address, &["--latest", "--count", "1"]), "", ONLINE * 3);
    assert_eq!(ran.stdout, "[a] ann: 2\n");

    let mark = bob.mark();
    bob.send(&json!({ "cmd": "subscribe", "channel": "c", "latest": true, "ref": 1 }));
    assert_eq!(messages(&bob, mark, 2), [("2".to_owned(), true), ("2".to_owned(), true)]);
}

#[test]
fn subscribe_fails_if_no_member_is_found() {
    let mut alone = peerchannel(["subscribe", "m", "--channel", "c", "--latest", "--timeout", "1s"]);
    alone.args(["--open", "--listen", "127.0.0.1:0", "--resolver", "static:127.0.0.1:9"]);
    run(alone, "", ONLINE).expect(1, &["no member of the mesh \"m\" was found within 1s"]);
}

mod full {
    use super::*;

    #[test]
    fn subscriber_receives_all_history_even_if_it_exceeds_the_default_queue_size() {
        let place = Place::open();
        let mut ann = place.node("ann", &[]);
        let address = ann.addr();
        ann.send(&json!({ "cmd": "subscribe", "channel": "another" }));
        let mut publish = peerchannel(["publish", "m", "--channel", "c", "--listen", "127.0.0.1:0"]);
        publish.args(["--resolver", &format!("static:{address}")]).arg(place.credential());
        run(publish, &"x\n".repeat(70_000), ONLINE * 6).expect(0, &[]);
        let ran =
            run(subscribe(&place, &address, &["--history", "70000", "--count", "70000"]), "", ONLINE * 6);
        ran.expect(0, &[]);
        assert_eq!(ran.stdout.lines().count(), 70_000, "and no line of what was missed");
    }
}
