//! Mixed-version tests of the features that release 0.3.0 introduced.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};

use super::{Build, assert_exits_cleanly};
use crate::common::{ONLINE, Place, Proc, command_of, eventually, run};
use crate::compat::mqtt_client::Client;
use crate::compat::{any_file_contains, seed, succeed, wait_for_job};

both_directions!(
    headers_arrive_and_a_retry_counts_once,
    group_shares_jobs_and_changes_its_dispatcher,
    enrolled_members_share_a_sealed_channel,
    mqtt_session_moves_between_listeners,
);

fn headers_arrive_and_a_retry_counts_once(publisher: Build, reader: Build) {
    let node = reader.node("ann", "none");
    for (build, text) in [(publisher, "one"), (reader, "one"), (publisher, "two")] {
        let publish = format!("publish m {text} --channel c --id {text} --header n={text} --delivered");
        succeed(build.open(&publish, &seed(&node)), "");
    }
    node.wait_from(0, "message", ONLINE, |event| event["payload"] == "two");
    let received: Vec<_> = node.all("message").iter().map(|it| json!([it["id"], it["headers"]])).collect();
    assert_eq!(received, ["one", "two"].map(|text| json!([text, { "n": text }])));
}

fn group_shares_jobs_and_changes_its_dispatcher(first: Build, second: Build) {
    let place = Place::open();
    let mut command = second.open("node m", "none");
    command.arg("--store").arg(place.path("archive"));
    let archive = Proc::start("archive", command);
    let publish = |text: &str| succeed(first.open("publish m --channel c --stored 1", &seed(&archive)), text);
    let start_worker = |build: Build, name: &str| {
        let mut worker = build.node(name, &seed(&archive));
        worker.send(&json!({ "cmd": "consume", "group": "g", "channel": "c", "backoff_ms": 1 }));
        worker
    };

    // Ann is the dispatcher, and her only slot stays occupied, so bob gets the next job from her.
    publish("held\n");
    let mut ann = start_worker(first, "ann");
    wait_for_job(&ann, "held", 1);
    let mut bob = start_worker(second, "bob");
    publish("shared\n");
    bob.send(&json!({ "cmd": "fail", "job": wait_for_job(&bob, "shared", 1), "reason": "not yet" }));
    bob.send(&json!({ "cmd": "ack", "job": wait_for_job(&bob, "shared", 2) }));
    // Bob has one slot too, so this job shows that ann has his acknowledgement.
    publish("next\n");
    let next = wait_for_job(&bob, "next", 1);

    ann.send(&json!({ "cmd": "leave" }));
    assert_exits_cleanly(&mut ann);
    bob.send(&json!({ "cmd": "ack", "job": next }));
    bob.send(&json!({ "cmd": "ack", "job": wait_for_job(&bob, "held", 2) }));
    bob.send(&json!({ "cmd": "stop_consuming", "group": "g" }));
    assert_eq!(bob.wait("consumer_stopped", ONLINE).event["unsaved"], 0);
    assert_eq!([ann.all("job").len(), bob.all("job").len()], [1, 4]);

    let listed = succeed(first.open("groups m --json", &seed(&archive)), "");
    let group = &serde_json::from_str::<Value>(&listed).unwrap()["groups"][0];
    assert_eq!([&group["acknowledged"], &group["backlog"]], [3, 0]);
}

fn enrolled_members_share_a_sealed_channel(inviter: Build, invitee: Build) {
    let place = Place::open();
    let member = |build: Build, name: &str, args: &str, resolver: &str| -> Command {
        let mut command = build.command(&format!("{args} --member-file {name}.member --resolver {resolver}"));
        command.current_dir(place.path(""));
        command
    };
    let mut create = command_of(&inviter.binary(), ["create", "m", "--seal", "c", "--member-file"]);
    create.arg(place.path("owner.member"));
    succeed(create, "");
    let mut owner = Proc::start("owner", member(inviter, "owner", "node m", "none"));
    for (name, rights) in
        [("vault", "archive"), ("sensor", "publish:c"), ("ann", "read:c"), ("guest", "read:c")]
    {
        owner.send(&json!({ "cmd": "invite", "name": name, "rights": rights }));
        let invitation = owner.wait_from(0, "invitation", ONLINE, |event| event["name"] == name).event;
        succeed(member(invitee, name, "enroll", "none"), invitation["ticket"].as_str().unwrap());
    }
    let mut vault = Proc::start("vault", member(invitee, "vault", "node m --store store", &seed(&owner)));
    vault.wait("online", ONLINE);
    let resolver = seed(&vault);
    let publish = |build: Build, text: &str| {
        succeed(member(build, "sensor", "publish m --channel c --stored 1", &resolver), text);
    };
    publish(invitee, "secret-before\n");
    owner.send(&json!({ "cmd": "expel", "name": "guest" }));
    eventually("the vault has the expulsion", ONLINE, || vault.stats()["expulsions"] == 1);
    publish(inviter, "secret-after\n");
    owner.send(&json!({ "cmd": "leave" }));
    assert_exits_cleanly(&mut owner);

    let subscribe = "subscribe m --channel c --history 9 --count 2";
    for build in [invitee, inviter] {
        let history = succeed(member(build, "ann", subscribe, &resolver), "");
        assert_eq!(history, "sensor: secret-before\nsensor: secret-after\n");
    }
    run(member(inviter, "guest", subscribe, &resolver), "", ONLINE).expect(1, &["revoked"]);
    vault.crash();
    assert!(!any_file_contains(&place.path("store"), "secret-"));
}

fn mqtt_session_moves_between_listeners(first: Build, second: Build) {
    let start = |build: Build, resolver: &str| {
        let command = build.open("node m --mqtt-listen 127.0.0.1:0", resolver);
        Proc::start(&format!("listener ({build:?})"), command)
    };
    let one = start(first, "none");
    let two = start(second, &seed(&one));
    for listener in [&one, &two] {
        listener.wait("online", ONLINE);
    }
    let mut publisher = Client::start(&two, "publisher");
    let mut reader = Client::start(&one, "reader");
    // The SUBACK means that the other listener, as the only neighbor, has the session.
    reader.subscribe("alarms/#");
    publisher.publish("alarms/door", "live");
    assert_eq!(reader.next_message().payload, "live");
    reader.disconnect();

    let mut watcher = Client::start(&two, "watcher");
    watcher.subscribe("lamps/#");
    Client::start(&one, "switch").retain("lamps/hall", "on");
    assert_eq!(watcher.next_message().payload, "on");
    let mut late = Client::start(&two, "late");
    late.subscribe("lamps/#");
    let retained = late.next_message();
    assert_eq!((retained.payload.as_str(), retained.is_retained), ("on", true));

    publisher.publish("alarms/door", "queued");
    let mut reader = Client::resume(&two, "reader");
    let mut message = reader.next_message();
    // The acknowledgement may not have been saved yet, which QoS 1 allows.
    if message.payload == "live" {
        message = reader.next_message();
    }
    assert_eq!(message.payload, "queued");
}

#[test]
#[ignore = "needs the old binary: run `cargo xtask compat mesh`"]
fn rolling_upgrade_of_an_mqtt_cluster_loses_nothing() {
    let place = Place::open();
    let start = |build: Build, store: &str, resolver: &str| {
        let mut command = build.open("node m --mqtt-listen 127.0.0.1:0", resolver);
        command.arg("--store").arg(place.path(store));
        Proc::start(&format!("{store} ({build:?})"), command)
    };
    let upgrade = |mut listener: Proc, store: &str, other: &Proc| {
        listener.send(&json!({ "cmd": "leave" }));
        assert_exits_cleanly(&mut listener);
        let upgraded = start(Build::New, store, &seed(other));
        upgraded.wait("online", ONLINE);
        upgraded
    };
    let mut published = BTreeSet::new();
    let mut retain = |listener: &Proc, device: &str| {
        let mut client = Client::start(listener, device);
        for number in 0..20 {
            let topic = format!("site/{device}/{number}");
            client.retain(&topic, &topic);
            published.insert(topic);
        }
        client.disconnect();
    };

    let one = start(Build::Old, "one", "none");
    let two = start(Build::Old, "two", &seed(&one));
    for (listener, id) in [(&one, "absent-1"), (&two, "absent-2")] {
        listener.wait("online", ONLINE);
        let mut absent = Client::start(listener, id);
        absent.subscribe("site/#");
        absent.disconnect();
    }
    retain(&one, "a");
    retain(&two, "b");
    let one = upgrade(one, "one", &two);
    retain(&one, "c");
    retain(&two, "d");
    let two = upgrade(two, "two", &one);
    retain(&one, "e");
    retain(&two, "f");

    let mut late = Client::start(&one, "late");
    late.subscribe("site/#");
    for mut client in [Client::resume(&two, "absent-1"), Client::resume(&one, "absent-2"), late] {
        let received: BTreeSet<_> = published.iter().map(|_| client.next_message().payload).collect();
        assert_eq!(received, published);
    }
}
