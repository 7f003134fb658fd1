//! End-to-end tests of transferring folders and several files at once, and of how file names and metadata are
//! preserved.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use super::{TRANSFER_LIMIT, at, film, folder, open_seed};
use crate::common::{ONLINE, Place, Proc, Ran, command_of, peerchannel, run};

/// Wraps `command` with a file descriptor limit far below the number of files in these tests.
fn with_few_descriptors(command: &Command) -> Command {
    let mut limited = command_of(Path::new("sh"), ["-c", "ulimit -n 96 && exec \"$@\"", "sh"]);
    limited.arg(command.get_program()).args(command.get_args());
    limited
}

/// Runs a sender and a receiver that waits for `count` files or folders. The receiver stores them in
/// `new/inbox`, which need not exist.
fn transfer(place: &Place, send: &[impl AsRef<OsStr>], count: usize) -> (Ran, Ran) {
    let first = open_seed();
    let args = ["receive-files", "m", "--name", "Zo\u{eb}", "--count", &count.to_string()];
    let mut receiver = at(place, &first.addr(), &args);
    receiver.arg("--dir").arg(place.path("new/inbox"));
    let receiver = std::thread::spawn(move || run(with_few_descriptors(&receiver), "", TRANSFER_LIMIT));
    let mut sender = at(place, &first.addr(), &["send-file", "m"]);
    sender.args(send);
    let mut sender = with_few_descriptors(&sender);
    sender.current_dir(place.path(""));
    let sent = run(sender, "", TRANSFER_LIMIT);
    sent.expect(0, &[]);
    let received = receiver.join().unwrap();
    received.expect(0, &[]);
    (sent, received)
}

fn write(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// Returns the content, executable bit and modification time of every entry under `root`.
fn snapshot(root: &Path) -> BTreeMap<PathBuf, (Option<Vec<u8>>, bool, SystemTime)> {
    let (mut found, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata().unwrap();
        if metadata.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let content = metadata.is_file().then(|| fs::read(&path).unwrap());
        let facts = (content, metadata.permissions().mode() & 0o100 != 0, metadata.modified().unwrap());
        found.insert(path.strip_prefix(root).unwrap().to_owned(), facts);
    }
    found
}

#[test]
fn folder_with_thousands_of_files_arrives_without_outward_links_and_pipes() {
    let place = Place::open();
    let root = place.path("project");
    for number in 0..3000 {
        write(&root.join(format!("d{}/f{number}", number % 30)), &"x".repeat(number % 7));
    }
    let long = format!("{}.tar.gz", "n".repeat(248));
    for name in [".gitignore", ".git/hooks/run", "-rf", "caf\u{e9}", &long] {
        write(&root.join(name), name);
    }
    fs::set_permissions(root.join(".git/hooks/run"), Permissions::from_mode(0o6755)).unwrap();
    fs::create_dir_all(root.join("empty/too")).unwrap();
    fs::rename(film(&place, 1_000_000).0, root.join("d1/film.bin")).unwrap();
    symlink(place.secret("secret", "not in the folder"), root.join("link")).unwrap();
    symlink("..", root.join("loop")).unwrap();
    assert!(Command::new("mkfifo").arg(root.join("pipe")).status().unwrap().success());

    let (sent, received) = transfer(&place, &["project/"], 1);
    let warnings =
        ["link is a symbolic link and is not sent", "loop is a symbolic", "pipe is a special file"];
    sent.expect(0, &warnings);
    sent.expect(0, &["offering project/ (3006 files, ", "has it"]);
    let copy = place.path("new/inbox/project");
    assert_eq!(received.stdout.trim(), copy.to_str().unwrap());
    let mut expected = snapshot(&root);
    expected.retain(|path, _| !["link", "loop", "pipe"].iter().any(|name| path == Path::new(name)));
    assert!(snapshot(&copy) == expected);
    assert_eq!(fs::metadata(copy.join(".git/hooks/run")).unwrap().permissions().mode() & 0o7000, 0);
    assert_eq!(fs::read_dir(place.path("new/inbox")).unwrap().count(), 1, "nothing else is left");
}

#[test]
fn file_keeps_mtime_and_exec_bit_but_not_setuid() {
    let place = Place::open();
    fs::create_dir_all(place.path("new/inbox")).unwrap();
    let file = File::create(place.path(".tool")).unwrap();
    let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    file.set_modified(modified).unwrap();
    file.set_permissions(Permissions::from_mode(0o6777)).unwrap();
    transfer(&place, &[".tool"], 1);
    let copy = fs::metadata(place.path("new/inbox/tool")).unwrap();
    assert_eq!((copy.permissions().mode() & 0o7100, copy.modified().unwrap()), (0o100, modified));
}

#[test]
fn truncated_name_keeps_its_extension() {
    let place = Place::open();
    fs::create_dir_all(place.path("new/inbox")).unwrap();
    let name = format!("{}.pdf", "\u{65e5}".repeat(80));
    write(&place.path(&name), "text");
    let (_, received) = transfer(&place, &[name], 1);
    assert!(received.stdout.trim().ends_with("\u{65e5}.pdf"), "{}", received.stdout);
}

#[test]
fn recipient_name_is_unicode_normalized() {
    let place = Place::open();
    fs::create_dir_all(place.path("new/inbox")).unwrap();
    write(&place.path("letter"), "text");
    let (sent, _) = transfer(&place, &["letter", "--to", "Zoe\u{308}", "--timeout", "60s"], 1);
    sent.expect(0, &["Zo\u{eb} has it"]);
}

#[test]
fn ticket_file_makes_mesh_argument_optional() {
    let place = Place::new();
    let first = place.node("first", &[]);
    let ticket = run(at(&place, &first.addr(), &["invite", "m", "--admit"]), "", ONLINE);
    ticket.expect(0, &[]);
    place.secret("ticket", &ticket.stdout);
    let inbox = folder(&place, "inbox");
    let mut bob =
        Proc::start_unread("bob", at(&place, &first.addr(), &["receive-files", "m", "--dir", &inbox]));
    bob.expect_text();
    ["a", "b", "c", "d", "m"].into_iter().for_each(|name| write(&place.path(name), name));
    let send = |operands: &[&str]| {
        let mut command = peerchannel(["send-file", "--ticket-file", "ticket", "--listen", "127.0.0.1:0"]);
        command.args(["--resolver", &format!("static:{}", first.addr())]).args(operands);
        command.current_dir(place.path(""));
        run(command, "", TRANSFER_LIMIT)
    };
    send(&["a", "b"]).expect(0, &["has them"]);
    send(&["m", "c"]).expect(0, &["write ./m", "has it"]);
    send(&["d"]).expect(0, &["has it"]);
    send(&["typo", "a"]).expect(2, &["\"typo\" is neither a file nor the mesh"]);
    let received: Vec<PathBuf> = snapshot(Path::new(&inbox)).into_keys().skip(1).collect();
    assert_eq!(received, ["a", "b", "c", "d"].map(PathBuf::from));
}

/// Runs the sender on a terminal, which the `script` program of util-linux provides.
#[cfg(target_os = "linux")]
#[test]
fn sender_shows_progress_on_terminal() {
    if !Command::new("script").arg("--version").output().is_ok_and(|ran| ran.status.success()) {
        return crate::common::skip(
            "progress of send-file",
            "there is no `script`, which gives it a terminal",
        );
    }
    let (place, first) = (Place::open(), open_seed());
    let file = film(&place, 2 << 20).0;
    let _bob = super::take(&first.addr(), "bob", &folder(&place, "inbox"));
    let sender = at(&place, &first.addr(), &["send-file", "m", file.to_str().unwrap()]);
    let words = std::iter::once(sender.get_program()).chain(sender.get_args());
    let line = shlex::try_join(words.map(|word| word.to_str().unwrap())).unwrap();
    let script = ["-qefc", &format!("stty rows 24 cols 100; exec {line}"), "/dev/null"];
    let mut command = command_of(Path::new("script"), script);
    command.env("SHELL", "/bin/sh").env("TERM", "xterm");
    let screen = run(command, "", TRANSFER_LIMIT);
    screen.expect(0, &[]);
    assert!(screen.stdout.contains("2.10 MB/2.10 MB"), "{}", screen.stdout);
}

mod full {
    use super::*;

    #[test]
    fn hundreds_of_files_and_a_folder_arrive_from_one_command() {
        for audience in [["--count", "1"], ["--to", "Zo\u{eb}"]] {
            let place = Place::open();
            // Many files have equal contents, and a third are empty.
            let content =
                |number: usize| if number.is_multiple_of(2) { number.to_string() } else { "same".into() };
            let content =
                |number: usize| if number.is_multiple_of(3) { String::new() } else { content(number) };
            let mut args: Vec<String> = (0..300).map(|number| format!("f{number}")).collect();
            args.iter().enumerate().for_each(|(number, name)| write(&place.path(name), &content(number)));
            fs::create_dir(place.path("empty")).unwrap();
            args.extend(["empty", "f1"].into_iter().chain(audience).map(String::from));

            let (sent, received) = transfer(&place, &args, 301);
            sent.expect(0, &["offering f299 (4 B), BLAKE3 ", "offering empty/ (0 files", "has them"]);
            assert_eq!(received.stdout.lines().count(), 301);
            let inbox = place.path("new/inbox");
            assert!((0..300).all(|n| fs::read_to_string(inbox.join(format!("f{n}"))).unwrap() == content(n)));
            assert!(inbox.join("empty").is_dir());
            assert_eq!(fs::read_dir(inbox).unwrap().count(), 301);
        }
    }
}
