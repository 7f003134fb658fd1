//! Tests that errors name the offending flag, that suggested commands work as printed, and that `nohup` is
//! respected.

use std::process::Command;

use crate::common::{ONLINE, Place, Proc, command_of, peerchannel, run};

/// Returns the last text in backticks in `message`.
fn suggestion(message: &str) -> &str {
    message.rsplit('`').nth(1).unwrap_or_else(|| panic!("no suggestion in {message}"))
}

#[test]
fn error_for_invalid_neighbor_limits_suggests_working_flags() {
    for flags in ["--max-neighbors 4", "--min-neighbors 30", "--ideal-neighbors 0", "--max-neighbors 99"] {
        let ran = run(peerchannel(format!("node m --open --resolver none {flags}").split(' ')), "", ONLINE);
        ran.expect(2, &[flags]);
        run(peerchannel(format!("config show {}", suggestion(&ran.stderr)).split(' ')), "", ONLINE)
            .expect(0, &[]);
    }
}

#[test]
fn error_for_an_invalid_join_option_begins_with_the_name_of_the_flag() {
    let place = Place::open();
    let file = place.secret("text", "text").display().to_string();
    for (flag, value) in [
        ("--advertise", "0.0.0.0:1"),
        ("--identity", &file),
        ("--store", &file),
        ("--resolver", "pigeon"),
        ("--tuning", "streams_max=1"),
    ] {
        let ran = run(
            peerchannel([
                "node",
                "m",
                "--open",
                "--listen",
                "127.0.0.1:0",
                "--resolver",
                "none",
                flag,
                value,
            ]),
            "",
            ONLINE,
        );
        assert!(ran.stderr.starts_with(&format!("error: {flag}")), "{}", ran.stderr);
    }
}

#[test]
fn suggested_doctor_command_works_in_a_shell() {
    let (place, mesh) = (Place::new(), "ann's $HOME");
    let (password, address) = (place.secret("my password", crate::common::PASSWORD), place.reserve_address());
    let command = |args: &[&str]| {
        let mut command = peerchannel(args);
        command.arg(mesh).arg("--password-file").arg(&password);
        command
    };
    let resolver = format!("static:{address}");
    let ran = run(
        command(&["members", "--listen", "127.0.0.1:0", "--timeout", "200ms", "--resolver", &resolver]),
        "",
        ONLINE,
    );
    let ann = Proc::start("ann", command(&["node", "--listen", &address, "--resolver", "none"]));
    ann.addr();
    let script =
        format!("peerchannel() {{ \"$0\" \"$@\" --listen 127.0.0.1:0; }}; {}", suggestion(&ran.stderr));
    let doctor =
        run(command_of("sh".as_ref(), ["-c", &script, env!("CARGO_BIN_EXE_peerchannel")]), "", ONLINE * 2);
    assert!(!ann.all("neighbor_up").is_empty(), "{script}: {}{}", doctor.stdout, doctor.stderr);
}

#[test]
fn sighup_ends_a_process_unless_it_runs_under_nohup() {
    let start = |wrapper: &[&str]| {
        let mut command = command_of(wrapper[0].as_ref(), &wrapper[1..]);
        command.arg(env!("CARGO_BIN_EXE_peerchannel"));
        command.args("node m --open --resolver none --listen 127.0.0.1:0".split(' '));
        let node = Proc::start(wrapper[0], command);
        node.addr();
        node.signal("HUP");
        node
    };
    let mut kept = start(&["nohup"]);
    // The tests themselves may run under `nohup`, and only GNU's `env` can undo that.
    if Command::new("env").args(["--default-signal=HUP", "true"]).status().unwrap().success() {
        assert_eq!(start(&["env", "--default-signal=HUP"]).wait_end(ONLINE).0.code(), Some(0));
    }
    assert_eq!(kept.stats()["neighbors"], 0);
    assert!(kept.all("left").is_empty());
}
