//! End-to-end tests of changing the password of a running mesh. Members with the new password stay connected,
//! and the others are dropped when the old password expires.

use std::time::Duration;

use serde_json::{Value, json};

use crate::common::{self, ONLINE, Place, Proc, complete, timing};

const NEW: &str = "copper lantern misty walnut fable drum";

/// Period after a password change in which both the old and the new password are accepted. It is several
/// times what a busy machine needs to poll the password file and derive the new key.
const OVERLAP: Duration = Duration::from_secs(30);

/// Time limit for disconnecting the members that lack the new password, counted from when the old password
/// expires.
const OUT: Duration = Duration::from_secs(5);

fn node(place: &Place, name: &str, file: &str, at: &[&str]) -> Proc {
    let mut command = common::peerchannel(["node", "m", "--json", "--listen", "127.0.0.1:0", "--name", name]);
    let at = if at.is_empty() { "127.0.0.1:9".to_owned() } else { at.join(",") };
    command.args(["--password-overlap", &format!("{}s", OVERLAP.as_secs()), "--resolver"]);
    command.arg(format!("static:{at}")).arg("--password-file").arg(place.path(file));
    Proc::start(name, command)
}

fn wait_state(node: &Proc, state: &str, promised: Duration) -> common::Seen {
    node.wait_from(0, "password", promised, |event| event["state"] == state)
}

#[test]
fn mesh_rotates_password_without_downtime() {
    let place = Place::new();
    // Eve's copy of the password is not replaced.
    place.secret("left behind", common::PASSWORD);
    let ann = node(&place, "ann", "password", &[]);
    let at = ann.addr();
    let bob = node(&place, "bob", "password", &[&at]);
    let eve = node(&place, "eve", "left behind", &[&at]);
    let mut nodes = vec![ann, bob, eve];
    complete(&mut nodes);
    let ids: Vec<String> = nodes.iter().map(Proc::id).collect();

    place.secret("password", NEW);
    for node in &nodes[..2] {
        wait_state(node, "changed", ONLINE);
    }
    // During the overlap both passwords admit, and members with the old password admit those with the new
    // one.
    let newcomer = node(&place, "cy", "password", &[&at]);
    let late = node(&place, "di", "left behind", &[&at]);
    newcomer.wait("online", ONLINE);
    late.wait("online", ONLINE);
    drop(late);

    let ended = wait_state(&nodes[0], "former_ended", OVERLAP);
    let out = nodes[2].wait("offline", OVERLAP + OUT);
    timing("without the new password no links", OUT, out.at.saturating_duration_since(ended.at));
    let [ann, bob, eve] = &mut nodes[..] else { panic!() };
    let down = |node: &Proc, who: &str, cause: &str| {
        node.wait_from(0, "neighbor_down", OUT, |event| event["node"] == who && event["cause"] == cause)
    };
    down(ann, &ids[2], "old_password");
    assert!(eve.all("neighbor_down").iter().any(|event| event["cause"] == "old_password"));
    let refused = eve.wait("refused", 5 * OUT);
    assert_eq!(refused.event["reason"], "bad_credential");

    // The other members kept their links, and Eve no longer receives their messages.
    assert_eq!(newcomer.all("offline"), Vec::<Value>::new());
    for (node, other) in [(&*ann, &ids[1]), (&*bob, &ids[0])] {
        assert!(!node.all("neighbor_down").iter().any(|event| event["node"] == other.as_str()));
    }
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "among us" }));
    for node in [&*bob, &newcomer] {
        node.wait_from(0, "message", ONLINE, |event| event["payload"] == "among us");
    }
    assert!(!eve.all("message").iter().any(|event| event["payload"] == "among us"));
}

/// Checks that writing the new password to the file a second time expires the old password immediately. An
/// operator does this to expel a member.
#[test]
fn writing_the_new_password_again_expires_the_old_one() {
    let place = Place::new();
    place.secret("left behind", common::PASSWORD);
    let start = |name: &str, file: &str, at: &str| {
        let args = ["node", "m", "--json", "--listen", "127.0.0.1:0", "--name", name, "--resolver"];
        let mut command = common::peerchannel(args);
        command.arg(format!("static:{at}")).arg("--password-file").arg(place.path(file));
        Proc::start(name, command)
    };
    let ann = start("ann", "password", "127.0.0.1:9");
    let eve = start("eve", "left behind", &ann.addr());
    eve.wait("online", ONLINE);
    place.secret("password", NEW);
    wait_state(&ann, "changed", ONLINE);
    // Wait out the period in which repeated writes count as one save, as some tools write a file more than
    // once.
    std::thread::sleep(Duration::from_secs(11));
    assert!(eve.all("offline").is_empty(), "for an hour she is a member");
    place.secret("password", NEW);
    wait_state(&ann, "former_ended", ONLINE);
    eve.wait("offline", OUT);
    // Without any link, eve is removed from the member list.
    ann.wait_from(0, "member_down", 3 * OUT, |event| event["name"] == "eve");
}

#[test]
fn weak_replacement_password_is_ignored() {
    let place = Place::new();
    let ann = node(&place, "ann", "password", &[]);
    ann.wait("listening", ONLINE);
    place.secret("password", "hunter2");
    ann.wait_stderr("the previous password stays in effect", ONLINE);
    assert!(ann.stderr().contains("too weak") && !ann.stderr().contains("hunter2"));
    let bob = place.path("good");
    place.secret("good", common::PASSWORD);
    let bob = node(&place, "bob", bob.file_name().unwrap().to_str().unwrap(), &[&ann.addr()]);
    bob.wait("online", ONLINE);
    assert_eq!(ann.all("password"), Vec::<Value>::new());
}
