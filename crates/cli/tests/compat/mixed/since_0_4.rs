//! Mixed-version tests of the features that release 0.4.0 introduced.

use std::process::Command;

use serde_json::{Value, json};

use super::{Build, assert_receives, publish};
use crate::common::{ONLINE, Place, Proc, command_of, eventually};
use crate::compat::{fields, seed, succeed};

both_directions!(
    selective_member_gets_only_its_channels,
    roster_spreads_a_change_of_rights,
    paused_group_resumes_and_keeps_its_delayed_job,
);

fn selective_member_gets_only_its_channels(full: Build, selective: Build) {
    let mut ann = full.node("ann", "none");
    // With fewer than two other custodians, bob would take custody of every channel.
    let mut carol = full.node("carol", &seed(&ann));
    ann.wait("neighbor_up", ONLINE);
    let mut bob = Proc::start("bob", selective.open("node m --tuning selective=true", &seed(&ann)));
    bob.send(&json!({ "cmd": "subscribe", "channel": "c", "history": 9, "ref": 1 }));
    bob.wait("ok", ONLINE);
    // Once bob has a message, ann has his selection.
    publish(&mut ann, 0..1);
    assert_receives(&bob, "ann", 0..1);

    let unwanted = "x".repeat(500_000);
    ann.send(&json!({ "cmd": "publish", "channel": "other", "payload": unwanted, "count": true }));
    ann.wait("reached", ONLINE);
    publish(&mut ann, 1..5);
    assert_receives(&bob, "ann", 0..5);
    let received = bob.stats()["bytes_in"].as_u64().unwrap();
    assert!(received < 250_000, "bob has received {received} bytes");
    assert!(carol.stats()["bytes_in"].as_u64().unwrap() >= 500_000);
    // The test must not end while carol is printing the large message.
    eventually("carol prints every message", ONLINE, || carol.all("message").len() == 6);

    bob.send(&json!({ "cmd": "channels" }));
    let listed = bob.wait("channels", ONLINE).event;
    let channels = listed["channels"].as_array().unwrap();
    assert_eq!(fields(channels, &["name", "messages"]), [json!(["c", 5]), json!(["other", 1])]);
    // Only a summary has sizes.
    assert!(channels[1]["bytes"].as_u64().unwrap() >= 500_000, "{listed}");
}

fn roster_spreads_a_change_of_rights(inviter: Build, invitee: Build) {
    let place = Place::open();
    let member = |build: Build, name: &str, args: &str, resolver: &str| -> Command {
        let mut command = build.command(&format!("{args} --member-file {name}.member --resolver {resolver}"));
        command.current_dir(place.path(""));
        command
    };
    let mut create = command_of(&inviter.binary(), ["create", "m", "--member-file"]);
    create.arg(place.path("owner.member"));
    succeed(create, "");
    let mut owner = Proc::start("owner", member(inviter, "owner", "node m", "none"));
    for name in ["absent", "sensor"] {
        owner.send(&json!({ "cmd": "invite", "name": name, "rights": "publish:old" }));
        let invitation = owner.wait_from(0, "invitation", ONLINE, |event| event["name"] == name).event;
        succeed(member(invitee, name, "enroll", "none"), invitation["ticket"].as_str().unwrap());
    }
    let mut sensor = Proc::start("sensor", member(invitee, "sensor", "node m", &seed(&owner)));
    sensor.wait("online", ONLINE);

    owner.send(&json!({ "cmd": "set_rights", "name": "sensor", "rights": "publish:c" }));
    assert_eq!(sensor.wait("rights_changed", ONLINE).event["rights"], "publish:c");
    publish(&mut sensor, 0..5);
    assert_receives(&owner, "sensor", 0..5);
    let expected =
        [json!(["absent", "publish:old"]), json!(["owner", "all"]), json!(["sensor", "publish:c"])];
    eventually("the sensor has the whole roster", ONLINE, || {
        let mark = sensor.mark();
        sensor.send(&json!({ "cmd": "roster" }));
        let roster = sensor.wait_from(mark, "roster", ONLINE, |_| true).event;
        let mut members = fields(roster["members"].as_array().unwrap(), &["name", "rights"]);
        members.sort_by_key(Value::to_string);
        members == expected
    });
}

fn paused_group_resumes_and_keeps_its_delayed_job(operator: Build, worker: Build) {
    let place = Place::open();
    let mut command = operator.open("node m", "none");
    command.arg("--store").arg(place.path("archive"));
    let archive = Proc::start("archive", command);
    let operate = |args: &str| succeed(operator.open(args, &seed(&archive)), "");
    let start_worker = || {
        let mut node = worker.node("worker", &seed(&archive));
        node.send(&json!({ "cmd": "consume", "group": "g", "channel": "c", "until_caught_up": true }));
        node
    };

    operate("publish m delayed --channel c --due 24h --stored 1");
    // A worker of 0.4.0 that has run no job may stop before it has saved the group.
    operate("publish m first --channel c --stored 1");
    let mut first = start_worker();
    first.send(&json!({ "cmd": "ack", "job": first.wait("job", ONLINE).event["job"] }));
    first.wait("consumer_stopped", ONLINE);
    operate("group pause m --group g");
    operate("publish m due --channel c --stored 1");
    let paused = start_worker();
    paused.wait("consumer_stopped", ONLINE);
    assert_eq!(fields(&[first.all("job"), paused.all("job")].concat(), &["payload"]), [json!(["first"])]);

    operate("group resume m --group g");
    let mut resumed = start_worker();
    resumed.send(&json!({ "cmd": "ack", "job": resumed.wait("job", ONLINE).event["job"] }));
    resumed.wait("consumer_stopped", ONLINE);
    assert_eq!(fields(&resumed.all("job"), &["payload"]), [json!(["due"])]);
    let listed: Value = serde_json::from_str(&operate("groups m --json")).unwrap();
    let groups = listed["groups"].as_array().unwrap();
    assert_eq!(fields(groups, &["acknowledged", "backlog", "scheduled"]), [json!([2, 1, 1])]);
}
