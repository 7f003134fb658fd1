//! The chat as real processes: files from within it, and the whole screen.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::common::{self, ONLINE, Place, Proc, peerchannel, run};

/// A command with a mesh's credential and a node to find.
fn at(place: &Place, address: &str, args: &[&str]) -> Command {
    let mut command = peerchannel(args);
    command.args(["--listen", "127.0.0.1:0", "--resolver", &format!("static:{address}")]);
    command.arg(place.credential());
    command
}

#[test]
fn a_file_is_offered_in_the_chat_and_its_progress_told() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let address = ann.addr();
    let mut chat = Proc::start_unread("bob", at(&place, &address, &["chat", "m", "--name", "bob"]));
    chat.expect_text();
    chat.read();
    ann.wait_from(0, "member_up", ONLINE, |event| event["name"] == "bob");

    chat.send_line("/send /nowhere/plan.txt");
    chat.wait_stderr("/nowhere/plan.txt is not offered: there is no such file", ONLINE);
    let plan = place.secret("plan.txt", "tables and lamps");
    chat.send_line(&format!("/send {}", plan.display()));
    let is_invitation =
        |text: &str| text.starts_with("plan.txt (16 B) is here") && text.contains("receive-files m");
    ann.wait_from(0, "message", ONLINE, |event| event["payload"].as_str().is_some_and(is_invitation));
    chat.wait_stderr("nobody fetches it yet", ONLINE);
    chat.send_line(&format!("/send {}", plan.display()));
    chat.wait_stderr("is offered already", ONLINE);

    let folder = place.path("taken");
    fs::create_dir(&folder).unwrap();
    let args = ["receive-files", "m", "--count", "1", "--dir", folder.to_str().unwrap()];
    run(at(&place, &address, &args), "", ONLINE).expect(0, &["plan.txt (16 B) from bob"]);
    assert_eq!(fs::read_to_string(folder.join("plan.txt")).unwrap(), "tables and lamps");
    chat.wait_stderr("1 of 1 who want it have it", ONLINE);
    chat.send_line("/quit");
    assert_eq!(chat.wait_end(ONLINE).0.code(), Some(0));
}

/// `script` of util-linux gives it a terminal.
#[cfg(target_os = "linux")]
#[test]
fn a_chat_on_the_whole_screen_begins_with_what_was_said_and_leaves_the_terminal_as_it_was() {
    use std::io::Read as _;
    use std::sync::{Arc, Mutex};
    use std::time::Instant;

    if !Command::new("script").arg("--version").output().is_ok_and(|ran| ran.status.success()) {
        return common::skip(
            "the chat on the whole screen",
            "there is no `script`, which gives it a terminal",
        );
    }
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    // What one says alone is no history: it waits for the first that comes.
    let cleo = place.node("cleo", &[&ann.addr()]);
    ann.wait_neighbors(1, ONLINE);
    ann.send(&json!({ "cmd": "publish", "channel": "chat", "payload": "said-before" }));
    cleo.wait("message", ONLINE);

    // Its words are arguments of a command that a shell reads.
    let chat = at(&place, &ann.addr(), &["chat", "m", "--name", "bob"]);
    let quoted = |word: &std::ffi::OsStr| format!("'{}'", word.to_str().unwrap());
    let words: Vec<String> = std::iter::once(chat.get_program()).chain(chat.get_args()).map(quoted).collect();
    let mut command = Command::new("script");
    command.args(["-qefc", &format!("stty rows 24 cols 80; exec {}", words.join(" ")), "/dev/null"]);
    command.env("SHELL", "/bin/sh").env("TERM", "xterm");
    let mut screen = Proc::start_unread("the screen", command);
    let (mut drawn, seen) = (screen.take_stdout(), Arc::<Mutex<String>>::default());
    let kept = seen.clone();
    let reader = std::thread::spawn(move || {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = drawn.read(&mut bytes) {
            kept.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
    });
    let wait = |text: &str| {
        let begun = Instant::now();
        while !seen.lock().unwrap().contains(text) {
            assert!(begun.elapsed() < ONLINE * 5, "{text:?} is not in {:?}", seen.lock().unwrap());
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    };
    wait("said-before");
    wait("end here");
    screen.send_line("hello\r");
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "hello" && event["name"] == "bob");
    screen.send_line("/quit\r");
    assert_eq!(screen.wait_end(ONLINE).0.code(), Some(0));
    reader.join().unwrap();
    // Back to the screen of before.
    let seen = seen.lock().unwrap();
    assert!(seen.contains("\u{1b}[?1049h") && seen.contains("\u{1b}[?1049l"), "{seen:?}");
}
