//! End-to-end tests of headers, message ids, and the options of `subscribe` that bound what a script reads.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::common::{ONLINE, Place, peerchannel, run};
use crate::durable::{NO_SEED, archive, ran, succeeds};

fn objects(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn repeated_publish_is_read_once_with_its_headers() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    let publish = |lines| {
        let options = "--stored 1 --id run --header a=1=2 --header b= --header a=3";
        succeeds(ran(&place, &at, &format!("publish m --channel c {options}"), lines))
    };
    let read = || {
        let options = "--history 9 --cursor cursor --until-caught-up --json";
        objects(&succeeds(ran(&place, &at, &format!("subscribe m --channel c {options}"), "")))
    };
    let check = |messages: &[Value], expected: &[(&str, &str)]| {
        let found = messages.iter().map(|message| (&message["id"], &message["payload"], &message["headers"]));
        let headers = json!({ "a": ["1=2", "3"], "b": "" });
        let expected: Vec<_> = expected.iter().map(|(id, payload)| (id, payload, &headers)).collect();
        assert_eq!(json!(found.collect::<Vec<_>>()), json!(expected));
    };
    publish("same\nsame\n");
    check(&read(), &[("run", "same"), ("run#2", "same")]);
    publish("same\nsame\nnew\n");
    check(&read(), &[("run#3", "new")]);
    check(&read(), &[]);

    let mut export = peerchannel(["store", "export"]);
    export.arg(place.path("archive"));
    check(&objects(&succeeds(run(export, "", ONLINE)))[4..], &[("run#3", "new")]);
}

#[test]
fn id_for_lines_leaves_room_for_the_line_number() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    let publish = |operands: &str, id_bytes, lines| {
        ran(&place, &at, &format!("publish {operands} --channel c --id {}", "i".repeat(id_bytes)), lines)
    };
    publish("m", 127, "one\ntwo\n").expect(2, &["at most 107 bytes"]);
    succeeds(publish("m", 107, "one\ntwo\n"));
    succeeds(publish("m single", 128, ""));
}

#[test]
fn id_cannot_look_like_that_of_a_line() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    let publish = |id: &str| ran(&place, &at, &format!("publish m x --channel c --id {id}"), "");
    publish("order#2").expect(2, &["reserved for the lines of stdin"]);
    for id in ["order#", "order#2b", "2"] {
        succeeds(publish(id));
    }
}

#[test]
#[cfg(unix)]
fn last_subscriber_does_not_warn_of_a_skipped_duplicate() {
    let place = Place::open();
    let at = place.reserve_address();
    let mut subscribe = peerchannel(["subscribe", "m", "--channel", "c", "--raw", "--resolver", "none"]);
    subscribe.args(["--listen", &at]).arg(place.credential());
    let mut subscriber = crate::common::Proc::start_unread("subscriber", subscribe);
    let stdout = subscriber.take_stdout();
    for text in ["original", "retry"] {
        succeeds(ran(&place, &at, &format!("publish m {text} --channel c --id i"), ""));
    }
    subscriber.terminate();
    assert!(subscriber.wait_end(ONLINE).0.success());
    assert_eq!(std::io::read_to_string(stdout).unwrap(), "original\n");
    assert!(!subscriber.stderr().contains("took over"), "{}", subscriber.stderr());
}

#[test]
fn since_starts_exactly_at_a_publish_time() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    for (channel, text) in [("a", "old"), ("b", "new"), ("a", "newer")] {
        succeeds(ran(&place, &at, &format!("publish m {text} --channel {channel} --stored 1"), ""));
    }
    let read = |since: &str| {
        let options = format!("--channel a --channel b --since {since} --until-caught-up --json");
        let mut messages = objects(&succeeds(ran(&place, &at, &format!("subscribe m {options}"), "")));
        messages.sort_by_key(|message| message["published"].as_u64());
        messages
    };
    let all = read("2h");
    assert_eq!(all.iter().map(|message| &message["payload"]).collect::<Vec<_>>(), ["old", "new", "newer"]);
    assert!(all[0].get("id").is_none() && all[0].get("headers").is_none());
    let second = UNIX_EPOCH + Duration::from_millis(all[1]["published"].as_u64().unwrap());
    assert_eq!(read(&OffsetDateTime::from(second).format(&Rfc3339).unwrap()), all[1..]);
    assert_eq!(read("2020-01-01"), all);
}

#[test]
fn until_caught_up_fails_unless_everything_was_read() {
    let place = Place::open();
    let read = |at: &str, more: &str| {
        ran(&place, at, &format!("subscribe m --channel c --cursor cursor --until-caught-up {more}"), "")
    };
    read(NO_SEED, "--history 9 --timeout 200ms").expect(1, &["did not catch up"]);

    let (archive, at) = archive(&place, NO_SEED, "archive");
    succeeds(ran(&place, &at, "publish m one --channel c --stored 1", ""));
    assert_eq!(succeeds(read(&at, "--history 9 --raw")), "one\n");
    archive.crash();
    // The cursor relies on the archive, for which an ordinary member cannot answer.
    let member = place.node_at("member", &["--resolver", "none"]);
    read(&member.addr(), "--raw").expect(1, &["may be missing"]);
}

#[test]
fn invalid_options_are_usage_errors() {
    let place = Place::open();
    let check = |arguments: &str, why| ran(&place, NO_SEED, arguments, "").expect(2, &[why]);
    check("publish m x --channel c --header name", "NAME=VALUE");
    check("publish m x --channel c --header =value", "needs a name");
    check(&format!("publish m x --channel c --header n={}", "v".repeat(4096)), "the limit is 4096");
    check(&format!("publish m x --channel c --id {}", "i".repeat(129)), "1 to 128 bytes");
    check("publish m x --channel c --id i --volatile", "--volatile");
    check("subscribe m --channel c --until-caught-up", "--since");
    check("subscribe m --channel c --since yesterday", "expected an age");
    check("subscribe m --channel * --since 2h", "--match");
}
