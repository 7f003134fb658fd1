//! End-to-end tests of banning a node. Both sides must learn the reason, other members must be unaffected,
//! and it must be possible to lift the ban.

use std::time::Duration;

use serde_json::{Value, json};

use crate::common::{ONLINE, Place, Proc, complete, timing};

/// Time limit for both sides to report a ban.
const REPORT_LIMIT: Duration = Duration::from_secs(2);

fn heard(node: &Proc, text: &str) -> bool {
    node.all("message").iter().any(|event| event["payload"] == text)
}

#[test]
fn ban_closes_link_and_both_sides_report_why() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let at = ann.addr();
    let mut nodes = vec![ann, place.node("bob", &[&at]), place.node("eve", &[&at])];
    complete(&mut nodes);
    let [ann, bob, eve] = &mut nodes[..] else { panic!() };
    let (id_of_ann, id_of_eve) = (ann.id(), eve.id());

    let before = std::time::Instant::now();
    ann.send(&json!({ "cmd": "ban", "node": id_of_eve, "lasts_ms": 3_600_000, "ref": 1 }));
    let down = |node: &Proc, who: &str, reason: &str| {
        node.wait_from(0, "neighbor_down", REPORT_LIMIT, |event| {
            event["node"] == who && event["reason"] == reason && event["cause"] == "banned"
        })
    };
    down(ann, &id_of_eve, "dropped");
    let told = down(eve, &id_of_ann, "disconnected");
    timing("a banned node knows why", REPORT_LIMIT, told.at.saturating_duration_since(before));
    ann.wait_from(0, "ok", REPORT_LIMIT, |event| event["ref"] == 1);

    // Eve redials, and both sides report the refusal.
    let refused = eve.wait_from(0, "refused", 15 * REPORT_LIMIT, |event| event["reason"] == "banned");
    assert_eq!(refused.event["detail"], "it has temporarily banned this node");
    ann.wait_from(0, "refused", REPORT_LIMIT, |event| {
        event["inbound"] == true && event["reason"] == "banned" && event["node"] == id_of_eve.as_str()
    });

    // Bob still treats Eve as a member; Ann receives nothing from her.
    eve.send(&json!({ "cmd": "publish", "channel": "c", "payload": "from eve" }));
    bob.wait_from(0, "message", ONLINE, |event| event["payload"] == "from eve");
    bob.send(&json!({ "cmd": "publish", "channel": "c", "payload": "from bob" }));
    for node in [&*ann, &*eve] {
        node.wait_from(0, "message", ONLINE, |event| event["payload"] == "from bob");
    }
    assert!(!heard(ann, "from eve"));
    ann.send(&json!({ "cmd": "direct", "to": id_of_eve, "payload": "x", "ref": 2 }));
    let failed = ann.wait_from(0, "error", REPORT_LIMIT, |event| event["ref"] == 2).event;
    assert_eq!((&failed["error"], &failed["reason"]), (&json!("direct"), &json!("banned")));

    // List the ban, then lift it.
    ann.send(&json!({ "cmd": "bans", "ref": 3 }));
    let bans = ann.wait_from(0, "bans", REPORT_LIMIT, |event| event["ref"] == 3).event;
    assert_eq!(bans["bans"][0]["node"], id_of_eve.as_str());
    let mark = ann.mark();
    ann.send(&json!({ "cmd": "unban", "node": id_of_eve }));
    ann.wait_from(mark, "neighbor_up", ONLINE, |event| event["node"] == id_of_eve.as_str());
    eve.send(&json!({ "cmd": "publish", "channel": "c", "payload": "back" }));
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "back");
    ann.send(&json!({ "cmd": "unban", "node": id_of_eve, "ref": 4 }));
    let failed = ann.wait_from(0, "error", REPORT_LIMIT, |event| event["ref"] == 4).event;
    assert_eq!((&failed["error"], ann.all("gap")), (&json!("unban"), Vec::<Value>::new()));
}
