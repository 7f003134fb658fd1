//! Tests that patterns and rules in the syntax of other tools work, or get a warning with the right spelling.

use serde_json::json;

use crate::common::{ONLINE, Place, Ran, peerchannel, run};
use crate::node::done;

fn visit(place: &Place, seed: &str, line: &str) -> Ran {
    let mut command = peerchannel(line.split(' '));
    command
        .args(["--listen", "127.0.0.1:0", "--resolver", &format!("static:{seed}")])
        .arg(place.credential());
    run(command, "", ONLINE)
}

#[test]
fn archive_accepts_unambiguous_rules_and_warns_of_the_others() {
    for (rules, channel, warning) in [
        (&["*"][..], "s/a/t", ""),
        (&["s/*/t", "x/>"], "s/a/t", ""),
        (&["orders,30d"], "orders", r#"means "orders,age=30d""#),
        (&["orders,10m", "c"], "c", "set a limit by its name"),
        (&["*,age=1d", "c"], "c", r##"write that one as "#" to keep its place"##),
        (&["s/*"], "s/a", r##"write "s/#" for any number of levels"##),
        (&["sensors.>", "c"], "c", r##"with slashes and write "sensors/#""##),
        (&["a,b", "c"], "c", "give each channel separately"),
        (&["#", "c,age=1d"], "c", r##"the rule "c" has no effect"##),
    ] {
        let place = Place::open();
        let store = place.path("store").display().to_string();
        let keep = rules.iter().flat_map(|rule| ["--keep", rule]);
        let archive =
            place.node_with("archive", &[], &Vec::from_iter(["--store", &store].into_iter().chain(keep)));
        visit(&place, &archive.addr(), &format!("publish m text --channel {channel} --stored 1"))
            .expect(0, &[]);
        archive.wait_stderr(warning, ONLINE);
        assert_eq!(archive.stderr().is_empty(), warning.is_empty(), "{}", archive.stderr());
    }
}

#[test]
fn command_warns_once_of_a_selection_in_another_syntax() {
    let place = Place::open();
    let member = place.node("member", &[]);
    let spelling = r##"write the pattern "s/+" for one level, or "s/#" for any number of levels"##;
    for line in [
        "subscribe m --channel s/* --history 1 --until-caught-up",
        "subscribe m --match s/* --history 1 --until-caught-up",
        "consume m --match s/* --group g --command true --until-caught-up",
    ] {
        let ran = visit(&place, &member.addr(), line);
        ran.expect(0, &[]);
        assert_eq!(ran.stderr.matches(spelling).count(), 1, "{line}: {}", ran.stderr);
    }
}

#[test]
fn empty_history_of_a_pattern_is_noted_unless_it_starts_at_a_time() {
    let place = Place::open();
    let member = place.node("member", &[]);
    let read =
        |start| visit(&place, &member.addr(), &format!("subscribe m --match s {start} --until-caught-up"));
    read("--history 5").expect(0, &["no message in the history matches"]);
    let only_note = "note: no archive was found, so only the messages in the members' memory were read\n";
    assert_eq!(read("--since 1h").stderr, only_note);
}

#[test]
fn json_node_warns_once_of_a_selection_in_another_syntax() {
    let place = Place::open();
    let mut node = place.node("node", &[]);
    for _ in 0..2 {
        done(&mut node, json!({ "cmd": "subscribe", "channel": "s/#" }));
        done(&mut node, json!({ "cmd": "subscribe", "pattern": "s/*/t" }));
        done(&mut node, json!({ "cmd": "filter", "channel": "x/>", "verdict": "none" }));
        done(&mut node, json!({ "cmd": "subscribe", "pattern": "s/#" }));
        done(&mut node, json!({ "cmd": "subscribe", "channel": "*" }));
    }
    let warnings = node.all("warning");
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    for (warning, pattern) in warnings.iter().zip(["s/#", "s/+/t", "x/#"]) {
        assert!(
            warning["detail"].as_str().unwrap().contains(&format!("write the pattern {pattern:?}")),
            "{warning}"
        );
    }
}
