//! End-to-end tests that `publish` and `subscribe` exit with status 0 only if the messages were delivered.

use std::io::Read as _;
use std::process::Command;

use crate::common::{self, ONLINE, Proc};

fn command(verb: &str, resolver: &str, more: &[&str]) -> Command {
    let mut command =
        common::peerchannel([verb, "m", "--open", "--listen", "127.0.0.1:0", "--resolver", resolver]);
    command.args(more);
    command
}

/// Starts a `subscribe` whose stdout is not being read, and publishes `lines` messages to it.
fn stalled_subscriber(lines: usize, options: &[&str]) -> Proc {
    let mut hub = Proc::start("hub", command("node", "none", &[]));
    hub.send(&serde_json::json!({ "cmd": "subscribe", "channel": "other" }));
    let at = format!("static:{}", hub.addr());
    let options = [&["--channel", "c", "--tuning", "subscription_items=100"], options].concat();
    let subscriber = Proc::start_unread("subscriber", command("subscribe", &at, &options));
    hub.wait("member_up", ONLINE);
    let input: String = (0..lines).map(|line| format!("{line:0200}\n")).collect();
    common::run(command("publish", &at, &["--channel", "c", "--delivered"]), &input, ONLINE).expect(0, &[]);
    subscriber
}

#[test]
fn stalled_reader_gets_every_line() {
    // 1000 lines exceed the pipe but not the output queue; 5000 exceed the subscription's queue too.
    for lines in [1000, 5000] {
        let mut subscriber = stalled_subscriber(lines, &["--count", &lines.to_string(), "--timeout", "60s"]);
        let mut output = String::new();
        subscriber.take_stdout().read_to_string(&mut output).unwrap();
        let numbers = output.lines().map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap());
        assert!(numbers.eq(0..lines));
        assert!(subscriber.wait_end(ONLINE).0.success(), "{}", subscriber.stderr());
    }
}

#[cfg(unix)]
#[test]
fn subscribe_exits_with_1_if_terminated_with_unwritten_output() {
    let mut subscriber = stalled_subscriber(5000, &[]);
    subscriber.terminate();
    assert_eq!(subscriber.wait_end(ONLINE).0.code(), Some(1));
    subscriber.wait_stderr("stopped before all received messages were written", ONLINE);
}

#[cfg(unix)]
#[test]
fn loss_is_reported_on_stderr_and_in_the_exit_status() {
    let sizes =
        ["retention_bytes=262144", "max_message=1024", "publish_window_bytes=1024", "held_alone_bytes=1024"];
    let options: Vec<&str> =
        sizes.into_iter().flat_map(|size| ["--tuning", size]).chain(["--json"]).collect();
    let mut subscriber = stalled_subscriber(5000, &options);
    subscriber.read();
    subscriber.wait_from(0, "message", ONLINE, |message| message["seq"] == 5000);
    subscriber.terminate();
    assert_eq!(subscriber.wait_end(ONLINE).0.code(), Some(1));
    subscriber.wait_stderr(&format!("{} messages were lost", 5000 - subscriber.all("message").len()), ONLINE);
}

#[test]
fn lossless_node_prints_all_queued_messages_before_leaving() {
    let mut hub = Proc::start("hub", command("node", "none", &[]));
    hub.send(&serde_json::json!({ "cmd": "subscribe", "channel": "other" }));
    let at = format!("static:{}", hub.addr());
    let mut node = Proc::start_unread(
        "node",
        command("node", &at, &["--lossless", "--tuning", "subscription_items=100"]),
    );
    hub.wait("member_up", ONLINE);
    common::run(command("publish", &at, &["--channel", "c", "--delivered"]), &"x\n".repeat(5000), ONLINE)
        .expect(0, &[]);
    node.send(&serde_json::json!({ "cmd": "leave" }));
    node.read();
    node.wait("left", ONLINE);
    assert_eq!((node.all("message").len(), node.wait_end(ONLINE).0.code()), (5000, Some(0)));
}

#[test]
fn subscribe_fails_if_history_request_is_unanswered() {
    let subscribe = command("subscribe", "none", &["--channel", "c", "--history", "5", "--timeout", "200ms"]);
    common::run(subscribe, "", ONLINE).expect(1, &["history request was not answered"]);
}

#[test]
fn publish_fails_if_only_a_short_lived_node_has_the_messages() {
    let mut transient = Proc::start("transient", command("node", "none", &["--transient"]));
    transient.send(&serde_json::json!({ "cmd": "subscribe", "channel": "other" }));
    let at = format!("static:{}", transient.addr());
    // The second input exceeds the publish window.
    for input in ["x\n".to_owned(), ("x".repeat(30_000) + "\n").repeat(400)] {
        let publish = || command("publish", &at, &["--channel", "c"]);
        common::run_to_timeout(publish, &input, &["message 1: not acknowledged"]);
    }
}

#[cfg(target_os = "linux")]
mod full {
    use super::*;

    /// Runs many short-lived publishers. The variable `PEERCHANNEL_ONE_SHOTS` sets how many messages are
    /// published with each credential.
    #[test]
    fn concurrent_one_shot_publishers_on_a_lan_lose_nothing() {
        let cable = match common::cable::Cable::new() {
            Ok(cable) => cable,
            Err(why) => return common::skip("concurrent_one_shot_publishers_on_a_lan_lose_nothing", &why),
        };
        let total: usize = std::env::var("PEERCHANNEL_ONE_SHOTS").map_or(8, |count| count.parse().unwrap());
        let place = common::Place::new();
        let password = format!("--password-file={}", place.path("password").display());
        for credential in ["--open", &password] {
            let command = |host, verb| cable.command(host, &[verb, "m", credential, "--channel", "c"]);
            let mut subscribe = command(0, "subscribe");
            subscribe.arg("--json");
            let mut subscriber = Proc::start("subscriber", subscribe);
            let mut numbers = 0..total;
            for size in [2, 6, 20].into_iter().cycle().take(total) {
                std::thread::scope(|scope| {
                    for number in numbers.by_ref().take(size) {
                        let publish = command(number % 2, "publish");
                        scope.spawn(move || {
                            common::run(publish, &format!("{number}\n"), 3 * ONLINE).expect(0, &[]);
                        });
                    }
                });
            }
            for number in 0..total {
                let payload = number.to_string();
                subscriber.wait_from(0, "message", ONLINE, |message| message["payload"] == payload);
            }
            subscriber.terminate();
            assert!(subscriber.wait_end(ONLINE).0.success(), "{}", subscriber.stderr());
            assert_eq!(subscriber.events().len(), total, "no duplicate and no gap");
            println!("{total} of {total} delivered in {:.0?}", subscriber.started.elapsed());
        }
    }
}
