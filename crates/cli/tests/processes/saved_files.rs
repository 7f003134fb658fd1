//! End-to-end tests of input in the forms that other software produces: files saved by editors, pasted names
//! and tickets, and keys mounted by container orchestrators.

use std::fs;
use std::process::Command;

use crate::common::{ONLINE, Place, Proc, peerchannel, run};

const PASSWORD: &str = "cr\u{e8}me anchor tundra pickle orbit lamp";

/// Returns `text` encoded as PowerShell, Notepad and classic Mac OS save it.
fn saved(text: &str) -> [Vec<u8>; 3] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into(),
        text.replace('\n', "\r").into(),
    ]
}

fn command(place: &Place, args: &str) -> Command {
    let mut command = peerchannel(args.split(' ').chain(["--listen", "127.0.0.1:0"]));
    command.current_dir(place.path(""));
    command
}

/// Replaces a file that only its owner can read.
fn write(place: &Place, name: &str, content: &[u8]) {
    fs::write(place.secret(name, ""), content).unwrap();
}

#[test]
fn password_depends_on_trailing_space_but_not_on_file_encoding() {
    let place = Place::new();
    place.secret("password", PASSWORD);
    let ann = place.node("ann", &[]);
    let publish = |content: &[u8]| {
        write(&place, "copy", content);
        let args = format!("publish m --channel c --password-file copy --resolver static:{}", ann.addr());
        run(command(&place, &args), "hi\n", ONLINE)
    };
    let spellings = [PASSWORD.replace('\u{e8}', "e\u{300}"), PASSWORD.replace(' ', "\u{a0}")];
    for content in saved(&format!("{PASSWORD}\n")).into_iter().chain(spellings.map(Vec::from)) {
        publish(&content).expect(0, &[]);
    }
    publish(b"cr\xe8me anchor").expect(1, &["copy", "not valid UTF-8"]);
    publish(format!("{PASSWORD} \n").as_bytes()).expect(1, &["trailing space"]);
}

#[test]
fn pasted_ticket_is_accepted_in_every_option() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let ticket =
        run(command(&place, &format!("invite m --open --resolver static:{}", ann.addr())), "", ONLINE).stdout;
    let ticket = ticket.trim();
    let (head, tail) = ticket.split_at(50);
    for content in saved(&format!("> \"ticket:{head}\n> {tail}\".\n")) {
        write(&place, "ticket", &content);
        run(command(&place, "members --open --ticket-file ticket"), "", ONLINE).expect(0, &[]);
    }
    for args in ["ticket:T", "`T`.", "m --resolver T", "m --resolver 'ticket:T'"] {
        let ran = run(command(&place, &format!("members --open {}", args.replace('T', ticket))), "", ONLINE);
        assert!(ran.stdout.contains("ann"), "{args}: {}", ran.stderr);
    }
}

#[test]
fn stdin_and_identity_file_accept_common_text_encodings() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let mut new = peerchannel(["key", "new"]);
    new.arg(place.path("key"));
    run(new, "", ONLINE).expect(0, &[]);
    let keys = saved(&fs::read_to_string(place.path("key")).unwrap());
    for (lines, key) in saved("gr\u{fc}n\nblau\n").into_iter().zip(keys) {
        write(&place, "lines", &lines);
        write(&place, "key", &key);
        let (mark, args) = (
            ann.mark(),
            format!("publish m --open --channel c --identity key --resolver static:{}", ann.addr()),
        );
        let ran =
            command(&place, &args).stdin(fs::File::open(place.path("lines")).unwrap()).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
        for text in ["gr\u{fc}n", "blau"] {
            ann.wait_from(mark, "message", ONLINE, |event| event["payload"] == text);
        }
    }
}

#[test]
fn config_with_paths_loads_in_common_text_encodings() {
    let place = Place::new();
    fs::create_dir_all(place.path("etc")).unwrap();
    for name in ["etc/beside", "etc/both", "both"] {
        place.secret(name, "");
    }
    for content in saved("password-file = 'beside'\nticket-file = 'both'\nidentity = '~/node.key'\n") {
        write(&place, "etc/node.toml", &content);
        let mut show = command(&place, "config show --config etc/node.toml");
        show.env("HOME", "/ann").env("USERPROFILE", "/ann");
        let ran = run(show, "", ONLINE);
        ran.expect(0, &[]);
        let shown: toml::Table = ran.stdout.parse().unwrap();
        for (key, path) in
            [("password-file", "etc/beside"), ("ticket-file", "both"), ("identity", "/ann/node.key")]
        {
            assert_eq!(std::path::Path::new(shown[key].as_str().unwrap()), std::path::Path::new(path));
        }
    }
}

#[test]
fn wcf_address_and_nfd_channel_name_are_normalized() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    ann.send(&serde_json::json!({ "cmd": "subscribe", "channel": "k\u{fc}che" }));
    let at = format!("--open --resolver static:{}", ann.addr());
    let args = format!("subscribe m --json --history 1 --channel k\u{fc}che {at}");
    let subscriber = Proc::start("subscriber", command(&place, &args));
    run(command(&place, &format!("publish net.p2p://M/ --channel ku\u{308}che {at}")), "hi\n", ONLINE)
        .expect(0, &[]);
    for reader in [&subscriber, &ann] {
        assert_eq!(reader.wait("message", ONLINE).event["payload"], "hi");
    }
}

/// Checks a key file that is mounted as Kubernetes mounts a Secret: read-only, behind a symbolic link, and
/// readable by the group or by all.
#[cfg(target_os = "linux")]
#[test]
fn read_only_key_works_with_and_without_state_dir() {
    const MOUNT: &str = "mount -t tmpfs none secret && install -D -m $0 key secret/..data/key && \
        ln -s ..data/key secret/key && mount -o remount,ro secret && exec \"$@\"";
    let unshare = || crate::common::namespaces::unshare(&["--mount"]);
    if unshare().is_none() {
        return crate::common::skip("a key on a read-only mount", "no mount namespaces");
    }
    let place = Place::open();
    let mut new = peerchannel(["key", "new"]);
    new.arg(place.path("key"));
    let id = run(new, "", ONLINE).stdout;
    fs::create_dir(place.path("secret")).unwrap();
    let node = |mode: &str, more: &str| {
        let node = command(&place, &format!("node m --open --resolver none --identity secret/key {more}"));
        let mut mounted = unshare().unwrap();
        mounted.args(["sh", "-c", MOUNT, mode]).arg(node.get_program()).args(node.get_args());
        mounted.current_dir(place.path(""));
        mounted
    };
    for mode in ["400", "440", "644"] {
        let stateless = Proc::start("stateless", node(mode, "--json"));
        assert!(id.contains(&stateless.id()));
        stateless.wait_stderr("state-dir", ONLINE);
    }
    let stateful = Proc::start("stateful", node("440", "--state-dir state"));
    assert!(place.path(&format!("state/{}.epochs", stateful.id())).exists());
    run(node("440", "--state-dir state"), "", ONLINE).expect(1, &["in use by another process"]);
    assert_eq!(stateful.stderr(), "");
}
