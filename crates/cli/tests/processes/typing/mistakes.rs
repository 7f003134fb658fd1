//! End-to-end tests that common mistakes are named.

use std::process::Stdio;

use serde_json::json;

use super::{configure, enter, start, typed, write_default_file};
use crate::common::{ONLINE, Place};

#[test]
fn short_flag_always_names_the_mesh_and_gets_a_note_if_it_seems_to_be_the_message() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    // The configured credential is for the mesh `m` alone.
    let refusal = ["-m names the mesh", "write -c CHANNEL hello", "needs a credential"];
    enter(&place, "pub -c chat -m hello").expect(2, &refusal);
    enter(&place, "pub m -c chat -m hello").expect(2, &refusal);
    enter(&place, "pub -c chat -m m").expect(0, &[]);
    enter(&place, "pub -h broker -t chat -m hello").expect(2, &["peerchannel pub -c chat hello"]);

    let unconfigured = "pub -c chat -m hello --no-config --open -l localhost:0 -r none";
    enter(&place, unconfigured).expect(0, &["-m names the mesh"]);
    if cfg!(unix) {
        let status = |line| typed(&place, line).stdin(Stdio::null()).output().unwrap().status.code();
        assert_eq!(status(unconfigured), Some(0), "a script has given the mesh's credential");
        write_default_file(&place, "open = true\nlisten = 'localhost:0'\nresolver = 'none'");
        assert_eq!(status("pub -c log -m plant"), Some(0), "the configuration has given it");
    }
}

#[test]
fn empty_history_is_explained() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    for channel in ["sensors/hall", "chat"] {
        enter(&place, &format!("pub -c {channel} 19")).expect(0, &[]);
    }
    let nearest = "the nearest channel that has some is \"sensors/hall\"";
    start(&place, "sub -c sensor/hal --history 5").wait_stderr(nearest, ONLINE);
    start(&place, "sub -c chat --latest").wait_stderr("has messages but no latest values", ONLINE);
}

#[test]
fn empty_history_is_explained_before_the_command_exits() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    enter(&place, "sub -c chat --history 5 --until-caught-up").expect(0, &["neither has any other channel"]);
}

#[test]
fn channels_are_listed_as_text_and_json() {
    let place = Place::open();
    let mut ann = configure(&place, "m");
    enter(&place, "channels").expect(0, &["no channel has messages"]);
    enter(&place, "pub -c state --keyed door open").expect(0, &[]);
    let table = enter(&place, "channels").stdout;
    let row: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!((&row[..3], &row[6..]), (&["1", "0", "1"][..], &["ago", "state"][..]), "{table}");
    ann.send(&json!({ "cmd": "channels", "ref": 7 }));
    let reply = ann.wait("channels", ONLINE).event;
    assert_eq!((&reply["ref"], &reply["channels"][0]["name"]), (&json!(7), &json!("state")));
}

#[test]
fn wait_for_archives_that_cannot_answer_is_explained_before_it_ends() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    start(&place, "pub -c chat hi --stored 1 -t 1h").wait_stderr("no archive is running", ONLINE);
    let archive = start(&place, "archive --store history --keep orders,age=1m");
    archive.wait_stderr("deletes messages after 1 minute; write age=30d", ONLINE);
    enter(&place, "pub -c orders hi --stored 1").expect(0, &[]);
    start(&place, "pub -c chat hi --stored 1 -t 1h").wait_stderr("give one --keep chat", ONLINE);
    start(&place, "pub -c orders hi --stored 2 -t 1h").wait_stderr("only 1 of them can answer", ONLINE);
}

#[test]
fn wrong_kind_of_address_is_named_with_the_right_resolver() {
    let place = Place::open();
    let member = place.node("ann", &[]);
    let directory = start(&place, "resolver serve --store memory --listen 127.0.0.1:0 --json");
    let uri = directory.wait("listening", ONLINE).event["resolver"].as_str().unwrap().to_owned();
    let address = uri.rsplit('@').next().unwrap();
    let subscriber =
        |resolver: &str| start(&place, &format!("sub m -c c --open -l localhost:0 -r {resolver}"));
    subscriber(address).wait_stderr(&format!("use the resolver service:{address}"), ONLINE);
    let advice = format!("use the resolver static:{}", member.addr());
    subscriber(&format!("service:{}", member.addr())).wait_stderr(&advice, ONLINE);
    subscriber(&uri).wait_stderr("check that the mesh name", ONLINE);
}

#[test]
fn ticket_that_would_lead_nowhere_is_not_printed() {
    let ran = enter(&Place::open(), "invite m --open -l localhost:0 -r none -t 1s");
    ran.expect(1, &["start a member first"]);
    assert_eq!(ran.stdout, "");
}

#[test]
fn errors_about_the_configuration_name_the_file_and_stay_short() {
    let place = Place::open();
    write_default_file(&place, "mesh = 'm'\npassword-file = 'missing'");
    enter(&place, "members").expect(1, &["--password-file comes from the configuration file"]);
    for text in [format!("name = {}", "x".repeat(400_000)), format!("{} = 1", "x".repeat(400_000))] {
        write_default_file(&place, &text);
        let ran = enter(&place, "members");
        ran.expect(2, &["bytes omitted"]);
        assert!(ran.stderr.len() < 3000, "{}", ran.stderr.len());
    }
}

#[test]
fn options_and_operands_that_mean_something_else_are_named() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    enter(&place, "send-file --invite pi@garage:/tmp").expect(1, &["no destination as `scp` does"]);
    if cfg!(target_os = "linux") {
        enter(&place, "receive-files --dir /proc/sys").expect(1, &["cannot write there"]);
    }
    write_default_file(&place, "service.store = 'a'\n[service]\nkeep = 'b'");
    enter(&place, "members").expect(2, &["already has lines that begin with `service.`"]);
}

#[cfg(unix)]
#[test]
fn endless_input_is_refused() {
    let place = Place::open();
    enter(&place, "cert show /dev/zero").expect(1, &["too long"]);
    enter(&place, "members m --ca /dev/zero --cert /dev/zero -l localhost:0 -r none")
        .expect(1, &["too long"]);
    let enroll = typed(&place, "enroll").stdin(std::fs::File::open("/dev/zero").unwrap()).output().unwrap();
    assert!(String::from_utf8_lossy(&enroll.stderr).contains("too long"), "{enroll:?}");
}
