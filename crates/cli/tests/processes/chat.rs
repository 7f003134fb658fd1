//! End-to-end tests of the `chat` command's file offers and full-screen interface.

#[cfg(target_os = "linux")]
pub(crate) mod terminal;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Command;

use serde_json::json;

#[cfg(target_os = "linux")]
use self::terminal::Terminal;
use crate::common::{ONLINE, Place, Proc, peerchannel, run};

/// Builds a command with the mesh's credential and `address` as its seed.
fn at(place: &Place, address: &str, args: &[&str]) -> Command {
    let mut command = peerchannel(args);
    command.args(["--listen", "127.0.0.1:0", "--resolver", &format!("static:{address}")]);
    command.arg(place.credential());
    command
}

#[test]
fn send_command_in_chat_offers_a_file_and_reports_progress() {
    let place = Place::open();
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
        |text: &str| text.starts_with("plan.txt (16 B) is available") && text.contains("receive-files m");
    ann.wait_from(0, "message", ONLINE, |event| event["payload"].as_str().is_some_and(is_invitation));
    chat.wait_stderr("offered, no downloads yet", ONLINE);
    chat.send_line(&format!("/send {}", plan.display()));
    chat.wait_stderr("is already offered", ONLINE);

    let folder = place.path("taken");
    fs::create_dir(&folder).unwrap();
    let args = ["receive-files", "m", "--count", "1", "--dir", folder.to_str().unwrap()];
    run(at(&place, &address, &args), "", ONLINE).expect(0, &["plan.txt (16 B) from bob"]);
    assert_eq!(fs::read_to_string(folder.join("plan.txt")).unwrap(), "tables and lamps");
    chat.wait_stderr("1 of 1 recipients have it", ONLINE);
    chat.send_line("/quit");
    assert_eq!(chat.wait_end(ONLINE).0.code(), Some(0));
}

#[cfg(unix)]
#[test]
fn signal_after_delivery_is_not_reported_as_a_loss() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let mut chat = Proc::start_unread("bob", at(&place, &ann.addr(), &["chat", "m", "--name", "bob"]));
    chat.expect_text();
    chat.read();
    chat.send_line("hi");
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "hi");
    chat.terminate();
    assert_eq!(chat.wait_end(ONLINE).0.code(), Some(0), "{}", chat.stderr());
}

#[cfg(target_os = "linux")]
#[test]
fn full_screen_chat_shows_earlier_messages_and_restores_the_terminal_on_exit() {
    let place = Place::open();
    let mut ann = place.node("ann", &[]);
    // A message published without neighbors is held for the first one, and would not count as history.
    let cleo = place.node("cleo", &[&ann.addr()]);
    ann.wait_neighbors(1, ONLINE);
    ann.send(&json!({ "cmd": "publish", "channel": "chat", "payload": "said-before" }));
    cleo.wait("message", ONLINE);

    let Some(mut terminal) = Terminal::run(&at(&place, &ann.addr(), &["chat", "m", "--name", "bob"])) else {
        return;
    };
    terminal.wait("said-before");
    terminal.wait("end here");
    terminal.process.send_line("hello\r");
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "hello" && event["name"] == "bob");
    // The chat entered and left the alternate screen.
    let seen = terminal.quit();
    assert!(seen.contains("\u{1b}[?1049h") && seen.contains("\u{1b}[?1049l"), "{seen:?}");
}

#[cfg(target_os = "linux")]
#[test]
fn paste_is_sent_verbatim_and_runs_no_command() {
    for mode in ["--name=bob", "--plain"] {
        let place = Place::open();
        let ann = place.node("ann", &[]);
        let Some(mut terminal) = Terminal::run(&at(&place, &ann.addr(), &["chat", "m", mode])) else {
            return;
        };
        ann.wait("online", ONLINE);
        terminal.wait("/help");
        let lines: Vec<String> =
            ["/quit".into(), "/ban ann".into()].into_iter().chain((0..40).map(|n| format!("/{n}"))).collect();
        terminal.process.send_line(&format!("\u{1b}[200~{}\u{1b}[201~\r", lines.join("\r")));
        ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "/39");
        assert!(ann.all("message").iter().map(|event| &event["payload"]).eq(&lines), "{mode}");
        let seen = terminal.quit();
        assert!(seen.contains("\u{1b}[?2004h") && seen.contains("\u{1b}[?2004l"), "{seen:?}");
    }
}

#[test]
fn duplicate_names_get_node_id_suffix() {
    let place = Place::open();
    let mut first = place.node("ann", &[]);
    let mut chat = Proc::start_unread("bob", at(&place, &first.addr(), &["chat", "m", "--name", "bob"]));
    let mut shown = BufReader::new(chat.take_stdout()).lines().map(Result::unwrap);
    let mut say = |node: &mut Proc| {
        node.wait_from(0, "member_up", ONLINE, |event| event["name"] == "bob");
        node.send(&json!({ "cmd": "publish", "channel": "chat", "payload": "hi" }));
        shown.next().unwrap()
    };
    assert_eq!(say(&mut first), "ann: hi");
    let mut second = place.node("ann", &[&first.addr()]);
    // Ensures that the chat learns the second node's name before its message arrives.
    second.wait_neighbors(2, ONLINE);
    for node in [&mut second, &mut first] {
        let label = format!("ann#{}", &node.id()[..10]);
        assert_eq!(say(node), format!("{label}: hi"));
    }
    chat.send_line(&format!("/msg ann#{} psst", &second.id()[..10]));
    assert_eq!(second.wait("direct", ONLINE).event["payload"], "psst");
}
