//! Tests that the current build reads the files written by release 0.3.0 without losing any content.
//!
//! These tests use only the command and public APIs. `fixtures/README.md` describes the files.

use std::fs;

use data_encoding::HEXLOWER;
use peerchannel::{Cursor, Ticket};
use peerchannel_security::{MemberCredential, verify};
use serde_json::{Value, json};

use super::fixtures::{ANN, CY, Fixtures, WRITTEN_MS};
use super::mqtt_client::{Client, string};
use super::{acknowledge_all, any_file_contains, fields, json_lines, seed, sorted_lines, succeed};
use crate::common::{ONLINE, Proc, run};

/// Number of streams that `sensors.cursor` has read. A cursor drops positions only above 256.
const SENSORS: usize = 300;

/// The messages that ann published after `sensors.cursor` was written, sorted.
const AFTER_SENSORS_CURSOR: [&str; 2] = ["[sensors/7] ann: again", "[sensors/new] ann: first"];

#[test]
fn killed_archive_serves_every_message_and_value() {
    check_archive(Fixtures::copy("0.3.0"));
}

/// A later release may discard the index, so the segments alone must suffice.
#[test]
fn archive_without_its_index_serves_every_message_and_value() {
    let fixtures = Fixtures::copy("0.3.0");
    fs::remove_dir_all(fixtures.path("archive/index")).unwrap();
    check_archive(fixtures);
}

fn check_archive(fixtures: Fixtures) {
    let mut archive = Archive::start_in(fixtures, "archive");
    assert_eq!(
        fields(&archive.read_json("--channel orders --history 9"), &["from", "payload", "id", "headers"]),
        [
            json!([ANN.id, "1", null, null]),
            json!([ANN.id, "2", null, { "customer": "zoë", "tag": ["a", "b"] }]),
            json!([ANN.id, "3", "order-3", null]),
            json!([ANN.id, "4", null, null]),
        ]
    );
    assert_eq!(
        archive.read("--channel state --history 99"),
        "[door] ann: open\n[door] ann: closed\n[gate] ann: open\n[gate] ann: \n\
         [lamp] ann: on\n[fan] ann: on\n[lamp] ann: off\n[fan] ann: \n"
    );
    assert_eq!(
        sorted_lines(&archive.read("--channel state --latest")),
        ["[door] ann: closed", "[lamp] ann: off"]
    );
    assert_eq!(archive.read("--channel purged --latest"), "");
    let large = archive.read("--channel large --history 9");
    assert!(large == format!("ann: {}\n", "0123456789".repeat(53_000)), "the large message differs");

    let mut expected: Vec<_> = (1..=SENSORS).map(|n| format!("[sensors/{n}] ann: {n}")).collect();
    expected.extend(AFTER_SENSORS_CURSOR.map(String::from));
    expected.sort();
    assert_eq!(sorted_lines(&archive.read("--match sensors/# --history 999")), expected);

    let stats = archive.node.stats();
    assert_eq!(stats["store_damage_count"], 0);
    assert_eq!(stats["store_unidentified_loss"], false);
}

#[test]
fn store_commands_read_an_old_store_that_no_node_has_opened() {
    let fixtures = Fixtures::copy("0.3.0");
    for store in ["archive", "outbox", "signed-outbox", "jobs", "mqtt", "plant/store", "plant/backup"] {
        let verified = &json_lines(&fixtures.run(&format!("store verify {store} --json")))[0];
        assert_eq!((&verified["intact"], &verified["damage"]), (&json!(true), &json!([])), "{store}");
    }
    let info = &json_lines(&fixtures.run("store info archive --json"))[0];
    assert_eq!((&info["id"], &info["messages"]), (&json!("99454a8a153683fb"), &json!(317)));

    // An export also has the retry, which subscriptions skip.
    let orders = json_lines(&fixtures.run("store export archive --channel orders"));
    assert_eq!(fields(&orders, &["payload"]), ["1", "2", "3", "3", "4"].map(|payload| json!([payload])));
    assert_eq!(
        fields(&orders, &["epoch", "seq", "published_ms", "stored_ms"])[0],
        json!([1_735_732_800_731_u64, 1, 1_735_732_800_801_u64, 1_735_732_800_810_u64])
    );
    let purged = fixtures.command("store export archive --channel purged");
    assert_eq!(run(purged, "", ONLINE).stdout, "");
}

#[test]
fn version_3_cursor_resumes_after_the_streams_that_it_has_dropped() {
    let archive = Archive::start("archive");
    let cursor: Cursor = archive.fixtures.read("sensors.cursor").lines().next().unwrap().parse().unwrap();
    assert_eq!(cursor.channel.as_str(), "sensors/#");
    assert!(cursor.positions.len() < SENSORS && cursor.relies_on_archive());

    let resume = "--match sensors/# --cursor sensors.cursor";
    assert_eq!(sorted_lines(&archive.read(resume)), AFTER_SENSORS_CURSOR);
    assert_eq!(archive.read(resume), "");
}

#[test]
fn cursor_skips_the_retry_of_a_message_that_it_has_read() {
    assert_eq!(Archive::start("archive").read("--channel orders --cursor orders.cursor"), "ann: 4\n");
}

#[test]
fn cursor_of_latest_values_yields_only_the_changed_keys() {
    let archive = Archive::start("archive");
    let mut cursor: Cursor = archive.fixtures.read("state.cursor").lines().next().unwrap().parse().unwrap();
    let dates = cursor.take_value_dates().keys;
    assert_eq!(dates.values().filter(|(published_ms, _)| *published_ms > WRITTEN_MS).count(), 4);
    let changes = archive.read("--channel state --latest --cursor state.cursor");
    assert_eq!(sorted_lines(&changes), ["[fan] ann: ", "[lamp] ann: off"]);
}

#[test]
fn every_message_of_a_killed_outbox_is_sent_exactly_once() {
    let fixtures = Fixtures::copy("0.3.0");
    let reader = fixtures.start("node m --open", "none");
    for input in ["", "end\n"] {
        succeed(fixtures.join("publish m --open --channel log --outbox outbox", &seed(&reader)), input);
    }
    reader.wait_from(0, "message", ONLINE, |event| event["payload"] == "end");
    let (log, state): (Vec<_>, Vec<_>) =
        reader.all("message").into_iter().partition(|message| message["channel"] == "log");
    assert_eq!(
        fields(&log, &["payload", "id", "headers"]),
        [json!(["one", "entry-1", { "unit": "K" }]), json!(["two", null, null]), json!(["end", null, null])]
    );
    assert_eq!(
        fields(&state, &["channel", "key", "payload"]),
        [json!(["state", "door", "closed"]), json!(["state", "gate", ""])]
    );
    // A value keeps the date at which the outbox accepted it, so that it cannot overwrite a later write.
    assert!(state.iter().all(|value| value["published"].as_u64().unwrap() < WRITTEN_MS + 3_600_000));
}

#[test]
fn outbox_hands_its_signed_message_to_the_archive_that_it_awaits() {
    let archive = Archive::start("archive");
    let publish = "publish m --open --channel log --outbox signed-outbox --stored 1";
    succeed(archive.fixtures.join(publish, &seed(&archive.node)), "");
    // This run had another identity, so the second message is from cy only if it kept its signature.
    assert_eq!(
        fields(&archive.read_json("--channel log --history 9"), &["from", "payload", "id"]),
        [json!([CY.id, "first", null]), json!([CY.id, "second", "log-2"])]
    );
}

#[test]
fn groups_keep_their_counters_and_dead_letters() {
    let archive = Archive::start("jobs");
    let listed = succeed(archive.fixtures.join("groups m --open --json", &seed(&archive.node)), "");
    let names = ["group", "channel", "acknowledged", "retries", "dead_letters", "dead_letter_channel"];
    assert_eq!(
        fields(json_lines(&listed)[0]["groups"].as_array().unwrap(), &names),
        [
            json!(["audit", "tasks/+", 1, 0, 0, "$dead/audit"]),
            json!(["billing", "orders", 2, 1, 1, "$dead/billing"]),
        ]
    );

    let letters = archive.read_json("--channel $dead/billing --history 9");
    assert_eq!(fields(&letters, &["payload"]), [json!(["dead"])]);
    for (name, value) in [
        ("customer", "zoë"),
        ("dead-letter-group", "billing"),
        ("dead-letter-reason", "no such customer"),
        ("dead-letter-attempts", "2"),
        ("dead-letter-channel", "orders"),
        ("dead-letter-publisher", ANN.id),
        ("dead-letter-sequence", "2"),
        ("dead-letter-id", "order-2"),
    ] {
        assert_eq!(letters[0]["headers"][name], value, "{name}");
    }
}

#[test]
fn group_runs_only_its_unfinished_jobs() {
    let jobs = finish_jobs(json!({ "group": "billing", "channel": "orders" }));
    assert_eq!(jobs, [json!(["new", 1]), json!(["pending", 2])]);
}

#[test]
fn group_retries_the_job_of_a_killed_worker() {
    assert_eq!(finish_jobs(json!({ "group": "audit", "pattern": "tasks/+" })), [json!(["running", 2])]);
}

/// Runs a worker with the options in `consume` until its group has caught up. Returns the payload and the
/// attempt of each job, sorted.
fn finish_jobs(mut consume: Value) -> Vec<Value> {
    let archive = Archive::start("jobs");
    let mut worker = archive.fixtures.start("node m --open", &seed(&archive.node));
    consume["cmd"] = json!("consume");
    consume["until_caught_up"] = json!(true);
    consume["backoff_ms"] = json!(1);
    worker.send(&consume);
    let mut jobs = fields(&acknowledge_all(&mut worker), &["payload", "attempt"]);
    jobs.sort_by_key(Value::to_string);
    jobs
}

/// Starts an MQTT listener on the store of one that was killed.
fn start_listener(fixtures: &Fixtures) -> Proc {
    fixtures.start("mqtt m --open --json --store mqtt --mqtt-listen 127.0.0.1:0", "none")
}

#[test]
fn mqtt_session_keeps_its_subscriptions_and_queued_messages() {
    let fixtures = Fixtures::copy("0.3.0");
    let listener = start_listener(&fixtures);
    let mut client = Client::resume(&listener, "offline");
    let mut next = || {
        let message = client.next_message();
        json!([message.topic, message.payload, message.qos, message.properties])
    };
    let subscription_id_7 = [0x0b, 7];
    assert_eq!(next(), json!(["alarms/door", "first", 1, subscription_id_7]));
    assert_eq!(next(), json!(["alarms/door", "second", 2, subscription_id_7]));
    assert_eq!(next(), json!(["news/today", "third", 1, []]));

    let mut publisher = Client::start(&listener, "new");
    publisher.publish("dropped", "unwanted");
    publisher.publish("alarms/roof", "live");
    assert_eq!(next(), json!(["alarms/roof", "live", 1, subscription_id_7]));
}

#[test]
fn mqtt_session_continues_its_qos_2_exchanges() {
    let fixtures = Fixtures::copy("0.3.0");
    let listener = start_listener(&fixtures);
    let mut client = Client::resume(&listener, "interrupted");
    let repeated = client.next_message();
    assert_eq!((repeated.payload.as_str(), repeated.qos, repeated.packet_id), ("unanswered", 2, 2));
    // The client had answered packet 1 with PUBREC, so it gets only the PUBREL again.
    assert_eq!(client.released, [1]);
}

#[test]
fn mqtt_retained_messages_keep_their_topics_and_properties() {
    let fixtures = Fixtures::copy("0.3.0");
    let listener = start_listener(&fixtures);
    let mut client = Client::start(&listener, "new");
    client.subscribe("lamps/#");
    let mut retained = [client.next_message(), client.next_message()];
    retained.sort_by(|a, b| a.topic.cmp(&b.topic));
    let [hall, escaped] = &retained;
    assert!(hall.is_retained && escaped.is_retained);
    assert_eq!([&hall.topic, &hall.payload], ["lamps/hall", "on"]);
    assert_eq!([&escaped.topic, &escaped.payload], [&format!("lamps/{}", "x".repeat(130)), "long"]);
    let content_type = [vec![0x03], string("text/plain")].concat();
    let user_property = [vec![0x26], string("room"), string("hall")].concat();
    for property in [content_type, user_property] {
        assert!(hall.properties.windows(property.len()).any(|bytes| bytes == property), "{hall:?}");
    }

    // The deleted message of `lamps/attic` would arrive before this one.
    Client::start(&listener, "switch").publish("lamps/end", "live");
    assert_eq!(client.next_message().topic, "lamps/end");
}

#[test]
fn mqtt_shared_subscription_and_will_outlive_their_listener() {
    let fixtures = Fixtures::copy("0.3.0");
    let listener = start_listener(&fixtures);
    for (id, expected) in [("worker", ["work", "shared"]), ("watcher", ["wills/device", "gone"])] {
        let message = Client::resume(&listener, id).next_message();
        assert_eq!([message.topic, message.payload], expected);
    }
}

#[test]
fn member_files_keep_their_names_rights_and_contacts() {
    let fixtures = Fixtures::copy("0.3.0");
    for (mesh, name, rights) in [
        ("club", "owner", "all"),
        ("club", "ann", "publish:news read:# invite"),
        ("club", "cy", "read:news"),
        ("plant", "owner", "all"),
        ("plant", "vault", "archive"),
        ("plant", "sensor", "publish:news publish:sensors/7/#"),
        ("plant", "narrow", "read:sensors/+/state"),
    ] {
        let member = MemberCredential::load(&fixtures.path(&format!("{mesh}/{name}.member"))).unwrap();
        assert_eq!([member.mesh().as_str(), member.name().as_str()], [mesh, name]);
        assert_eq!(member.rights(), &rights.parse().unwrap(), "{name}");
        assert_eq!(member.sealed_channels().is_empty(), mesh == "club");
    }
    let sensor = MemberCredential::load(&fixtures.path("plant/sensor.member")).unwrap();
    let contacts: Ticket = sensor.contacts().unwrap().parse().unwrap();
    let vault = "127.0.0.1:4402".parse().unwrap();
    assert!(contacts.facts().nodes.iter().any(|node| node.addresses() == [vault]));
}

#[test]
fn old_members_admit_each_other_and_enroll_newcomers() {
    let fixtures = Fixtures::copy("0.3.0");
    let cy = fixtures.start("node club --member-file club/cy.member", "none");
    // The owner signs with the CA's key, and ann with her own.
    for inviter in ["owner", "ann"] {
        let mut node = fixtures.start(&format!("node club --member-file club/{inviter}.member"), &seed(&cy));
        let name = format!("friend-of-{inviter}");
        node.send(&json!({ "cmd": "invite", "name": name, "rights": "publish:news" }));
        let ticket = node.wait("invitation", ONLINE).event["ticket"].take();
        succeed(fixtures.join(&format!("enroll --member-file {name}"), "none"), ticket.as_str().unwrap());

        let publish = format!("publish club hello --channel news --member-file {name}");
        succeed(fixtures.join(&publish, &seed(&cy)), "");
        cy.wait_from(0, "message", ONLINE, |event| event["name"] == name && event["payload"] == "hello");
    }
}

#[test]
fn expelled_members_are_still_refused() {
    let fixtures = Fixtures::copy("0.3.0");
    // The expelled members have no copy of their expulsion, so the refusal must come from the other node.
    for (member, expelled, name) in [
        ("club --member-file club/owner.member", "club --member-file club/guest.member", "guest"),
        ("club --member-file club/ann.member", "club --member-file club/guest.member", "guest"),
        ("plant --member-file plant/vault.member", "plant --member-file plant/guest.member", "guest"),
        (&format!("m {}", certificate("bob")), &format!("m {}", certificate("cy")), "cy"),
    ] {
        let mut node = fixtures.start(&format!("node {member}"), "none");
        node.send(&json!({ "cmd": "expulsions" }));
        assert_eq!(node.wait("expulsions", ONLINE).event["names"], json!([name]), "{member}");
        // A refused member stores its expulsion, so each one starts from a copy of its own.
        let copy = Fixtures::copy("0.3.0");
        run(copy.join(&format!("members {expelled}"), &seed(&node)), "", ONLINE).expect(1, &["revoked"]);
    }
}

#[test]
fn certificate_keeps_its_rights() {
    let fixtures = Fixtures::copy("0.3.0");
    let ann = fixtures.start(&format!("node m {}", certificate("ann")), "none");
    let publish = |channel: &str| {
        let publish = format!("publish m hello --channel {channel} {}", certificate("bob"));
        run(fixtures.join(&publish, &seed(&ann)), "", ONLINE)
    };
    publish("news").expect(1, &["publish:news"]);
    publish("chat").expect(0, &[]);
    assert_eq!(ann.wait("message", ONLINE).event["name"], "bob");
}

/// Returns the credential options of a member of the CA in the fixtures.
fn certificate(name: &str) -> String {
    format!("--ca ca/ca.pem --cert ca/{name}.pem --key ca/{name}.key")
}

/// The messages in `sensors/7/state`. Guest's expulsion changed the keys between the two.
const SEALED_HISTORY: &str = "sensor: secret-before\nsensor: secret-after\n";

#[test]
fn sealed_history_is_readable_across_a_key_change_but_not_on_disk() {
    let archive = Archive::start_sealed(Fixtures::copy("0.3.0"), "vault", "store");
    for reader in ["ann", "narrow"] {
        assert_eq!(archive.read_as(reader, "--channel sensors/7/state --history 9"), SEALED_HISTORY);
    }
    let history = json_lines(&archive.read_as("ann", "--channel sensors/7/state --history 9 --json"));
    assert_eq!(fields(&history, &["id", "headers"])[0], json!(["secret-id", { "note": "secret-header" }]));
    assert_eq!(
        archive.read_as("ann", "--channel sensors/7/valves --latest"),
        "[inlet] sensor: secret-value\n"
    );
    assert_eq!(archive.read_as("ann", "--channel news --history 9"), "sensor: public-news\n");

    archive.node.crash();
    let folder = archive.fixtures.path("plant");
    assert!(any_file_contains(&folder, "public-news"));
    assert!(!any_file_contains(&folder, "secret-"));
}

#[test]
fn owner_file_suffices_to_read_a_sealed_backup() {
    let fixtures = Fixtures::copy("0.3.0");
    fs::remove_dir_all(fixtures.path("plant/owner.member.keys")).unwrap();
    let archive = Archive::start_sealed(fixtures, "owner", "backup");
    assert_eq!(archive.read_as("owner", "--channel sensors/7/state --history 9"), SEALED_HISTORY);
}

#[test]
fn sealed_outbox_is_sent_and_new_messages_stay_sealed() {
    let archive = Archive::start_sealed(Fixtures::copy("0.3.0"), "vault", "store");
    let publish = "publish plant secret-new --channel sensors/7/state --stored 1 \
                   --outbox plant/outbox --member-file plant/sensor.member";
    succeed(archive.fixtures.join(publish, &seed(&archive.node)), "");
    assert_eq!(
        archive.read_as("ann", "--channel sensors/7/state --history 9"),
        format!("{SEALED_HISTORY}sensor: secret-offline\nsensor: secret-new\n")
    );
    archive.node.crash();
    assert!(!any_file_contains(&archive.fixtures.path("plant"), "secret-"));
}

#[test]
fn ticket_keeps_its_enrollment_secret_and_websocket_url() {
    let ticket: Ticket = Fixtures::copy("0.3.0").read("enroll.ticket").parse().unwrap();
    let facts = ticket.facts();
    assert_eq!((facts.mesh.as_str(), facts.expires_ms), ("club", Some(1_738_324_847_618)));
    let urls: Vec<_> = ticket.websocket_urls().iter().map(ToString::to_string).collect();
    assert_eq!(urls, ["wss://club.example/mesh"]);
    assert_eq!(
        HEXLOWER.encode(ticket.enrollment().unwrap()),
        "00191aed1d383303404c3e8d43b2d9aeeefee72c0169131552d8aee4e686c778"
    );
    assert!(verify(&facts.inviter, ticket.transcript().as_bytes(), ticket.signature()));
}

#[test]
fn config_file_keeps_the_values_of_the_newer_keys() {
    let fixtures = Fixtures::copy("0.3.0");
    for file in ["member.toml", "certificate.toml"] {
        fixtures.assert_config_is_kept(file);
    }
}

#[test]
fn download_folder_keeps_its_version_records() {
    let fixtures = Fixtures::copy("0.3.0");
    fs::create_dir(fixtures.path("site")).unwrap();
    for file in ["app.conf", "site/new.txt"] {
        fs::write(fixtures.path(file), "new\n").unwrap();
    }
    let node = fixtures.start("node m --open", "none");
    let receive = fixtures.join("receive-files m --open --dir downloads --replace --count 1", &seed(&node));
    let mut receiver = Proc::start_unread("receiver", receive);
    let send =
        |name: &str| run(fixtures.join(&format!("send-file m {name} --open"), &seed(&node)), "", ONLINE);

    // The recorded version is dated 2124, so this one is older.
    send("app.conf").expect(1, &["newer version"]);
    assert_eq!(fixtures.read("downloads/app.conf"), "from 2124\n");
    // A folder with contents is replaced only if it has a record.
    send("site").expect(0, &[]);
    assert!(receiver.wait_end(ONLINE).0.success(), "{}", receiver.stderr());
    assert_eq!(fixtures.read("downloads/site/new.txt"), "new\n");
    assert!(!fixtures.path("downloads/site/old.txt").exists());
}

/// A node that serves one of the stores in the fixtures.
struct Archive {
    node: Proc,
    fixtures: Fixtures,
}

impl Archive {
    /// Serves a store of the open mesh `m`.
    fn start(store: &str) -> Self {
        Self::start_in(Fixtures::copy("0.3.0"), store)
    }

    fn start_in(fixtures: Fixtures, store: &str) -> Self {
        Self { node: fixtures.start(&format!("node m --open --store {store}"), "none"), fixtures }
    }

    /// Serves a store of the mesh `plant`.
    fn start_sealed(fixtures: Fixtures, member: &str, store: &str) -> Self {
        let node = format!("node plant --member-file plant/{member}.member --store plant/{store}");
        Self { node: fixtures.start(&node, "none"), fixtures }
    }

    /// Returns all that `subscribe` yields with `options` in the mesh `m`. A reported loss fails the test.
    fn read(&self, options: &str) -> String {
        self.subscribe(&format!("m --open {options}"))
    }

    fn read_json(&self, options: &str) -> Vec<Value> {
        json_lines(&self.read(&format!("{options} --json")))
    }

    /// Reads like `read`, as a member of the mesh `plant`.
    fn read_as(&self, member: &str, options: &str) -> String {
        self.subscribe(&format!("plant --member-file plant/{member}.member {options}"))
    }

    fn subscribe(&self, args: &str) -> String {
        succeed(self.fixtures.join(&format!("subscribe {args} --until-caught-up"), &seed(&self.node)), "")
    }
}
