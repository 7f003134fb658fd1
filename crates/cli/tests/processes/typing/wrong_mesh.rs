//! End-to-end tests that no default sends data to another mesh than the user meant, or drops it silently.

use std::fs;

use super::{assert_prints, configure, enter, published, typed, write_default_file};
use crate::common::{ONLINE, Place, Proc, run};

/// Starts a member of the password mesh `m`, and returns it with an admitting ticket.
fn invited(place: &Place) -> (Proc, String) {
    let ann = place.node("ann", &[]);
    let ran = enter(place, &format!("invite m -p password --admit -l localhost:0 -r {}", ann.addr()));
    ran.expect(0, &[]);
    (ann, ran.stdout.trim().to_owned())
}

#[test]
fn admitting_ticket_in_a_variable_overrides_open_in_the_default_file() {
    let place = Place::new();
    let (ann, ticket) = invited(&place);
    write_default_file(&place, "open = true\nlisten = 'localhost:0'\nresolver = 'none'");
    for (variable, line) in [
        ("PEERCHANNEL_RESOLVER", "pub m secret --channel c"),
        ("PEERCHANNEL_MESH", "pub m secret --channel c"),
        ("PEERCHANNEL_MESH", "pub -c c secret"),
    ] {
        let mut command = typed(&place, line);
        command.env(variable, &ticket);
        published(&ann, command, "", "secret");
    }
}

#[test]
fn default_file_does_not_apply_to_another_mesh() {
    let place = Place::new();
    let (_ann, ticket) = invited(&place);
    let other = Proc::start("other", typed(&place, "node other --no-config --open -l localhost:0 -r none"));
    let ticket_file = place.secret("m.ticket", &ticket);
    for names_m in [
        format!("ticket-file = '{}'", ticket_file.display()),
        format!("resolver = '{ticket}'"),
        "mesh = 'm'\nopen = true".to_owned(),
    ] {
        write_default_file(&place, &format!("{names_m}\nlisten = 'localhost:0'\noutbox = 'outbox'"));
        let line = format!("pub other hi --channel c -r {}", other.addr());
        enter(&place, &line).expect(2, &["needs a credential", "config.toml is for the mesh \"m\""]);
        published(&other, typed(&place, &format!("{line} --open")), "", "hi");
        assert!(!place.path("xdg/peerchannel/outbox").exists());
    }
}

#[cfg(unix)]
#[test]
fn handler_gets_the_mesh_and_the_config_choice_but_no_ticket() {
    let place = Place::new();
    let (ann, ticket) = invited(&place);
    let home = "mesh = 'home'\nopen = true";
    let own = place.secret("own.toml", "password-file = 'password'").canonicalize().unwrap();
    place.secret("exclusive.toml", "identity = 'key'");
    let (named, none) = (format!("PEERCHANNEL_CONFIG={}\n", own.display()), "PEERCHANNEL_NO_CONFIG=1\n");
    for (default_file, option, choice) in [
        (home, "", ""),
        (home, "--no-config", none),
        (home, "--config own.toml", &named),
        (home, "--config exclusive.toml", none),
        ("open = true", "", none),
    ] {
        write_default_file(&place, default_file);
        let handler = "env | grep ^PEERCHANNEL_ | grep -v _FROM= | sort";
        let line = format!("reply {ticket} {option} -l localhost:0 -c c -C 1 -x '{handler}'");
        let mut worker = Proc::start("worker", typed(&place, &line));
        let line = format!("request m --no-config -p password -l localhost:0 -r {} -c c -t 45s", ann.addr());
        let mut expected: Vec<_> = choice.lines().chain(["PEERCHANNEL_MESH=m"]).collect();
        expected.sort_unstable();
        assert_eq!(enter(&place, &line).stdout.lines().collect::<Vec<_>>(), expected, "{option}");
        assert!(worker.wait_end(ONLINE).0.success());
    }
}

#[test]
fn send_file_does_not_take_a_mesh_name_for_a_path() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    fs::create_dir_all(place.path("team/ops")).unwrap();
    place.secret("secret.txt", "secret");
    enter(&place, "send-file team -t 1s").expect(2, &["name the file to send", "is taken as the mesh"]);
    enter(&place, "send-file team/ops secret.txt -t 1s")
        .expect(2, &["joining \"team/ops\" needs a credential"]);
}

#[test]
fn message_taken_as_the_mesh_fails_without_input() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let publish = |words: &str| {
        let mut command = typed(&place, &format!("pub {words} --open -l localhost:0 -r {}", ann.addr()));
        command.env("PEERCHANNEL_MESH", "home");
        command
    };
    for words in ["--channel c hello", "hello -c c", "hello -c c --outbox outbox"] {
        run(publish(words), "", ONLINE).expect(2, &["is taken as the mesh", "the input was empty"]);
    }
    published(&ann, publish("m -c c --outbox outbox"), "piped", "piped");
    assert_prints(&run(publish("m -c c --outbox outbox"), "", ONLINE), &["the outbox were empty"]);
}

#[cfg(target_os = "linux")]
#[test]
fn ignored_piped_input_gets_a_warning_except_in_a_loop_or_from_ssh() {
    let place = Place::open();
    let ann = configure(&place, "m");
    for (script, warns) in [
        ("echo data | $0 pub -c c ops", true),
        ("true | $0 pub -c c ops", false),
        ("printf 'ops\\nnext\\n' | while read -r line; do $0 pub -c c $line; break; done", false),
        ("echo data | SSH_CONNECTION=set $0 pub -c c ops", false),
    ] {
        let binary = env!("CARGO_BIN_EXE_peerchannel");
        let mut command = crate::common::command_of("sh".as_ref(), ["-c", script, binary]);
        command.env("XDG_CONFIG_HOME", place.path("xdg")).env_remove("PEERCHANNEL_NO_CONFIG");
        command.env_remove("SSH_CONNECTION").env_remove("SSH_TTY");
        let stderr = published(&ann, command, "", "ops");
        assert_eq!(stderr.contains("piped input is ignored"), warns, "{script}: {stderr}");
    }
}

#[cfg(unix)]
#[test]
fn default_file_must_be_under_the_users_control() {
    use std::os::unix::fs::{PermissionsExt as _, chown};

    use super::DEFAULT_FILE;

    let place = Place::new();
    let (_ann, ticket) = invited(&place);
    let path = place.path(DEFAULT_FILE);
    let show = |text: &str, mode| {
        write_default_file(&place, text);
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        enter(&place, "config show")
    };
    show("", 0o666).expect(2, &["every user can write to it"]);
    show(&format!("mesh = '{ticket}'"), 0o644).expect(0, &["can be read by others"]);
    assert_eq!(show("mesh = 'm'", 0o664).stderr, "");
    // Only root can give a file away.
    if chown(&path, Some(54_321), None).is_err() {
        return crate::common::skip("default_file_must_be_under_the_users_control", "not root");
    }
    enter(&place, "config show").expect(2, &["belongs to another user (uid 54321)"]);
    enter(&place, &format!("config show --config {DEFAULT_FILE}")).expect(0, &[]);
}

#[test]
fn directory_ignores_the_default_file() {
    let place = Place::open();
    write_default_file(&place, "nmae = 'ann'");
    let service = Proc::start("service", typed(&place, "resolver serve -j -s memory -l localhost:0"));
    assert!(service.wait("listening", ONLINE).event["resolver"].is_string());
}
