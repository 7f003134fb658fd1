//! End-to-end tests of joining with a wrong password. The node must be refused and learn nothing about the
//! mesh, and both sides must report the reason.

use std::time::Duration;

use serde_json::{Value, json};

use crate::common::{self, ONLINE, Place, timing};

/// Time limit for both sides to report a refusal with a typed reason (2 s is promised).
const REFUSED: Duration = Duration::from_secs(2);

#[test]
fn wrong_password_is_refused_and_leaks_nothing() {
    let place = Place::new();
    let mut ann = place.node("ann", &[]);
    let at = ann.addr();
    let bob = place.node("bob", &[&at]);
    bob.wait("online", ONLINE);
    let wrong = place.secret("wrong", "copper lantern misty walnut fable drum");

    // A second credential would be a usage error, so the command is built by hand.
    let mut command = common::peerchannel(["node", "m", "--json", "--listen", "127.0.0.1:0", "--resolver"]);
    command.arg(format!("static:{at}")).arg("--password-file").arg(wrong);
    let mut intruder = common::Proc::start("intruder", command);
    let listening = intruder.wait("listening", ONLINE);
    let refused = intruder.wait("refused", REFUSED);
    timing("wrong password: the intruder knows", REFUSED, refused.at - listening.at);
    assert_eq!((&refused.event["reason"], &refused.event["addr"]), (&json!("bad_credential"), &json!(at)));

    let id = intruder.id();
    let turned_away = ann.wait_from(0, "refused", REFUSED, |event| event["inbound"] == true);
    timing(
        "wrong password: the member knows",
        REFUSED,
        turned_away.at.saturating_duration_since(listening.at),
    );
    assert_eq!(
        (&turned_away.event["reason"], &turned_away.event["node"]),
        (&json!("bad_credential"), &json!(id))
    );

    // The mesh keeps working, and the intruder receives nothing.
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "among us" }));
    bob.wait_from(0, "message", REFUSED, |event| event["payload"] == "among us");
    std::thread::sleep(Duration::from_secs(1));
    for kind in ["online", "neighbor_up", "member_up", "message"] {
        assert_eq!(intruder.all(kind), Vec::<Value>::new());
    }
    let stats = intruder.stats();
    for counter in ["neighbors", "bytes_in", "payload_bytes_in", "delivered"] {
        assert_eq!(stats[counter], 0, "{counter}: {stats}");
    }
    assert!(!ann.all("member_up").iter().any(|event| event["node"] == json!(id)));
}

/// A chat with empty input must not exit as if it had been admitted.
#[test]
fn chat_without_input_fails_on_wrong_password() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let wrong = place.secret("wrong", "copper lantern misty walnut fable drum");
    let mut chat = common::peerchannel(["chat", "m", "--listen", "127.0.0.1:0", "--resolver"]);
    chat.arg(format!("static:{}", ann.addr())).arg("--password-file").arg(wrong);
    common::run(chat, "", ONLINE).expect(1, &["wrong password for this mesh"]);
}

/// A refused chat with input must fail instead of waiting for a member to acknowledge it.
#[test]
fn piped_chat_fails_fast_on_wrong_password() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let wrong = place.secret("wrong", "copper lantern misty walnut fable drum");
    let mut chat = common::peerchannel(["chat", "m", "--listen", "127.0.0.1:0", "--resolver"]);
    chat.arg(format!("static:{}", ann.addr())).arg("--password-file").arg(wrong);
    let ran = common::run(chat, "hello\n", ONLINE);
    ran.expect(1, &["wrong password for this mesh"]);
    assert!(!ran.stderr.contains("no member of the mesh"), "{}", ran.stderr);
}

/// A service that is alone cannot tell whose password is wrong, and no unauthenticated peer may stop it.
#[cfg(unix)]
#[test]
fn lone_service_survives_a_peer_with_another_password() {
    let place = Place::new();
    let eve = place.node("eve", &[]);
    let password = place.secret("other", "copper lantern misty walnut fable drum");
    let services = [("archive", "--keep=#"), ("mqtt", "--mqtt-listen=127.0.0.1:0")].map(|(name, option)| {
        let mut command = common::peerchannel([name, "m", option, "--listen=127.0.0.1:0", "--resolver"]);
        command.arg(eve.addr()).arg("--password-file").arg(&password).arg("--store").arg(place.path(name));
        let mut service = common::Proc::start(name, command);
        service.expect_text();
        service
    });
    for mut service in services {
        // A command that gives up prints this only as its error.
        service.wait_stderr("the passwords differ", ONLINE);
        service.terminate();
        assert!(service.wait_end(ONLINE).0.success(), "{}", service.stderr());
        assert!(!service.stderr().contains("error:"), "{}", service.stderr());
    }
}
