//! End-to-end tests of what people type: times, sizes and addresses, short flags, the configured mesh, the
//! default configuration file and the help.

mod health;
mod mistakes;
mod service;
mod wrong_mesh;

use std::fs;
use std::process::Command;

use peerchannel::Ticket;

use crate::common::{ONLINE, PASSWORD, Place, Proc, Ran, peerchannel, run};

/// The default configuration file, relative to the test's folder.
const DEFAULT_FILE: &str = "xdg/peerchannel/config.toml";

/// Builds a command line as a user with the test's default configuration file would run it.
fn typed(place: &Place, line: &str) -> Command {
    let mut command = peerchannel(shlex::split(line).unwrap());
    command.env_remove("PEERCHANNEL_NO_CONFIG").env("XDG_CONFIG_HOME", place.path("xdg"));
    command.current_dir(place.path(""));
    command
}

fn enter(place: &Place, line: &str) -> Ran {
    run(typed(place, line), "", ONLINE)
}

/// Starts a command whose output may be text.
fn start(place: &Place, line: &str) -> Proc {
    let mut process = Proc::start("process", typed(place, line));
    process.expect_text();
    process
}

fn write_default_file(place: &Place, text: &str) {
    fs::create_dir_all(place.path("xdg/peerchannel")).unwrap();
    place.secret(DEFAULT_FILE, text);
}

/// Starts a member of the mesh `m`, and writes a default file that reaches it and names `mesh`.
fn configure(place: &Place, mesh: &str) -> Proc {
    let ann = place.node("ann", &[]);
    let port = ann.addr().replace("127.0.0.1", "");
    let text = format!("mesh = '{mesh}'\nopen = true\nlisten = 'localhost:0'\nresolver = 'localhost{port}'");
    write_default_file(place, &text);
    ann
}

/// Runs a command, asserts that `ann` receives `payload` from it, and returns its stderr.
fn published(ann: &Proc, command: Command, stdin: &str, payload: &str) -> String {
    let mark = ann.mark();
    let ran = run(command, stdin, ONLINE);
    ran.expect(0, &[]);
    assert_eq!(ann.wait_from(mark, "message", ONLINE, |_| true).event["payload"], payload, "{ran:?}");
    ran.stderr
}

fn assert_prints(ran: &Ran, parts: &[&str]) {
    ran.expect(0, &[]);
    for part in parts {
        assert!(ran.stdout.contains(part), "{part:?} is missing in: {}", ran.stdout);
    }
}

#[test]
fn options_variables_and_file_share_one_grammar() {
    let place = Place::open();
    place.secret("c.toml", "password-overlap = '2 weeks'\nmetrics = ':9464'\n[tuning]\nslow_after = 1.5");
    let line = "config show --config c.toml --listen :4555 --advertise localhost:4555 \
                --tuning retention_bytes=1.5GB --tuning audit_interval=1d --keep 'a,age=1h30m,bytes=1TB'";
    let mut command = typed(&place, line);
    command.env("PEERCHANNEL_TUNING", "repair_limit=5 min resolve_interval=1h30m");
    let addresses = ["listen = \"[::]:4555\"", "advertise = [\"127.0.0.1:4555\"]", "\"[::]:9464\""];
    let times = ["\"336h\"", "\"1.5s\"", "audit_interval = \"24h\"", "repair_limit = \"5m\"", "\"90m\""];
    assert_prints(&run(command, "", ONLINE), &[&addresses[..], &times, &["1500000000"]].concat());
    enter(&place, "cert ca ca --days '2 weeks'").expect(0, &[]);
}

#[test]
fn value_out_of_range_names_the_range_of_its_option() {
    let place = Place::open();
    for (line, range) in [
        ("members m --timeout 99999999999999999999d", "from 0s to 365d"),
        ("resolver serve --store memory --listen localhost:0 --refresh 2y", "from 1s to 24h"),
        ("config show --tuning slow_after=999999999999y", "100ms to 24h"),
        ("config show --tuning slow_after=2y", "must be 100ms to"),
        ("config show --tuning retention_bytes=99999999TB", "65536 to 17179869184"),
        ("invite m --admit --lifetime 31d", "at most 30 days"),
        ("invite m --lifetime 20261229", "above 7d needs a unit"),
        ("sub m -c c --since 20261229", "a date such as"),
        ("cert ca ca --days 101y", "1 to 36500"),
    ] {
        enter(&place, line).expect(2, &[range]);
    }
}

#[test]
fn admitting_ticket_lasts_30_days_and_overrides_the_default_credential() {
    let place = Place::new();
    let ann = configure(&place, "m");
    let ran = enter(&place, "invite m -p password --admit --lifetime 30d -o ticket");
    ran.expect(0, &[]);
    let ticket: Ticket = fs::read_to_string(place.path("ticket")).unwrap().parse().unwrap();
    let left_ms =
        u128::from(ticket.facts().expires_ms.unwrap()) - std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    assert_eq!(left_ms.div_ceil(86_400_000), 30);

    published(&ann, typed(&place, "pub --ticket-file ticket --channel c"), "by ticket", "by ticket");
    let mut command = typed(&place, "pub m 'by password' --channel c");
    command.env("PEERCHANNEL_PASSWORD", PASSWORD);
    published(&ann, command, "", "by password");
}

#[test]
fn daily_commands_need_only_the_default_file() {
    let place = Place::open();
    let ann = configure(&place, "m");
    assert_eq!(published(&ann, typed(&place, "pub -c chat hello"), "", "hello"), "");
    assert_eq!(published(&ann, typed(&place, "pub -c chat"), "piped", "piped"), "");
    let read = enter(&place, "sub -c chat --since '2 weeks' --cursor cursor -C 1 -t 1min --raw");
    assert_prints(&read, &["hello"]);
    assert_prints(&enter(&place, "members -j"), &["\"ann\""]);
    enter(&place, "members m --mesh m").expect(2, &["cannot be used with"]);
    enter(&place, "members --no-config").expect(2, &["no mesh is named", "PEERCHANNEL_MESH"]);
}

#[test]
fn operand_flag_and_variable_override_the_mesh_of_the_file() {
    let place = Place::open();
    let ann = configure(&place, "other");
    let typed = |place, line| typed(place, &format!("{line} --open -r {}", ann.addr()));
    assert_eq!(published(&ann, typed(&place, "pub m one --channel c"), "", "one"), "");
    let note = published(&ann, typed(&place, "pub --channel c m"), "two", "two");
    assert!(note.contains("\"m\" is taken as the mesh"), "{note}");
    published(&ann, typed(&place, "pub three --channel c -m m"), "", "three");
    let mut command = typed(&place, "pub -c c four");
    command.env("PEERCHANNEL_MESH", "m");
    published(&ann, command, "", "four");
}

#[test]
fn send_file_tells_files_from_the_mesh_if_one_is_configured() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    for name in ["a.txt", "b.txt", "c.txt", "ops"] {
        place.secret(name, name);
    }
    let mut receiver = Proc::start("receiver", typed(&place, "receive-files -d inbox -C 3 --max-size 1.5GB"));
    receiver.expect_text();
    enter(&place, "send-file ./a.txt b.txt").expect(0, &[]);
    enter(&place, "send-file ./c.txt").expect(0, &[]);
    assert!(receiver.wait_end(ONLINE).0.success());
    assert_eq!(fs::read_to_string(place.path("inbox/a.txt")).unwrap(), "a.txt");
    enter(&place, "send-file ops absent").expect(1, &["\"ops\" is taken as the mesh"]);
}

#[test]
fn default_file_is_named_optional_and_can_be_skipped() {
    let place = Place::open();
    let path = place.path("xdg").join("peerchannel").join("config.toml").display().to_string();
    assert_prints(&enter(&place, "config show"), &[&format!("none; {path} does not exist")]);

    write_default_file(&place, "name = 'ann'\nidentity = 'new.key'");
    let beside = format!("peerchannel{}new.key", std::path::MAIN_SEPARATOR);
    assert_prints(&enter(&place, "config show"), &[&format!("file: {path}\n"), "\"ann\"", &beside]);

    write_default_file(&place, "nmae = 'ann'");
    enter(&place, "config show").expect(2, &[&path, "did you mean name?", "--no-config"]);
    place.secret("other.toml", "");
    for line in
        ["config show --no-config", "config show --config other.toml", "config default", "key passphrase"]
    {
        enter(&place, line).expect(0, &[]);
    }
    let mut command = typed(&place, "config show");
    command.env("PEERCHANNEL_NO_CONFIG", "1");
    assert_prints(&run(command, "", ONLINE), &["file: none\n"]);
}

#[test]
fn wcf_address_with_a_path_gets_a_hint_and_stays_the_mesh_name() {
    let place = Place::open();
    enter(&place, "sub net.p2p://kitchen/c --open").expect(2, &["write kitchen --channel c"]);
    let line = "node net.p2p://kitchen/c --open --listen 127.0.0.1:0 --resolver none";
    let node = Proc::start("node", typed(&place, line));
    assert_eq!(node.wait("listening", ONLINE).event["mesh"], "kitchen/c");
    node.wait_stderr("write kitchen --channel c", ONLINE);
}

#[test]
fn rare_shared_options_are_only_in_the_long_help_and_the_manual() {
    let place = Place::open();
    let (short, long) = (enter(&place, "pub -h").stdout, enter(&place, "pub --help").stdout);
    for help in [&short, &long] {
        let position = |option| help.find(option).unwrap_or_else(|| panic!("no {option} in: {help}"));
        assert!(position("-t, --timeout") < position("-r, --resolver"), "{help}");
    }
    assert!(!short.contains("--max-neighbors") && !short.contains("--metrics"), "{short}");
    assert!(long.contains("--max-neighbors") && long.contains("--metrics"), "{long}");
    assert_prints(&enter(&place, "archive -h"), &["--keep <"]);
    assert_prints(&enter(&place, "completions fish"), &["max-neighbors", "-s c -l channel"]);
    enter(&place, "man --dir man").expect(0, &[]);
    let page = fs::read_to_string(place.path("man/peerchannel-publish.1")).unwrap();
    assert!(page.contains("Refuse new neighbors above this number"), "{page}");
}
