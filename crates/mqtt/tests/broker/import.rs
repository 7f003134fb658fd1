//! Tests of the import of `mosquitto.db`.
//!
//! Mosquitto 2.0.11 wrote `tests/mosquitto.db`. It has the retained messages `mqtt/lamp`, `mqtt/valve/state` and one that
//! has expired, and these sessions:
//! * `valve` and `late`, which subscribed to `mqtt/valve/#` before the commands 0 and 3;
//! * `unsubscribed`, without messages;
//! * `meter`, with three QoS 2 messages to it, of which it has answered the first with PUBREC and was sent the second,
//!   and one from it with the packet identifier 7 that awaits its PUBREL.

use mqtt_proto::QoS::{Level0, Level1};
use mqtt_proto::v5::{Packet, Publish, Pubrel, UserProperty};
use mqtt_proto::{Pid, QosPid};
use peerchannel::store::SimulatedDisk;
use peerchannel_mqtt::{Broker, BrokerOptions, StartError};

use crate::client::{Client, clean, persistent, text};
use crate::site::{Site, configured, wait};

const DATABASE: &[u8] = include_bytes!("../mosquitto.db");

fn importing(folder: &tempfile::TempDir, database: &[u8]) -> BrokerOptions {
    std::fs::write(folder.path().join("mosquitto.db"), database).unwrap();
    configured(&format!("persistence true\npersistence_location {}", folder.path().display()))
}

fn pid(number: u16) -> Pid {
    number.try_into().unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn sessions_get_exactly_their_queues_at_any_listener() {
    let (mut site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    let other = site.stored().await;
    let importer = site.listener_with(Some(SimulatedDisk::default()), importing(&folder, DATABASE)).await;
    Client::connect(&importer, clean("")).await.publish("mqtt/valve/0", "new", Level1).await;
    let commands = ["command 0", "command 1", "command 2", "command 3", "unreleased", "new"];
    assert_eq!(Client::resume(&importer, "valve").await.rest().await, commands);
    assert_eq!(Client::resume(&other, "late").await.rest().await, commands[3..]);
    assert!(Client::resume(&other, "unsubscribed").await.rest().await.is_empty());

    let mut reader = Client::subscriber(&other, clean(""), "mqtt/#", Level1).await;
    let lamp = reader.receive().await;
    assert_eq!(
        (text(&lamp).as_str(), lamp.retain, lamp.properties.payload_is_utf8),
        ("on", true, Some(true))
    );
    assert_eq!(lamp.properties.user_properties, [UserProperty { name: "a".into(), value: "bc".into() }]);
    assert_eq!(reader.rest().await, ["closed"]);
}

#[tokio::test(start_paused = true)]
async fn qos2_exchanges_continue() {
    let (mut site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    let listener = site.listener_with(Some(SimulatedDisk::default()), importing(&folder, DATABASE)).await;
    let listener = site.restart(listener).await;
    let mut meter = Client::resume(&listener, "meter").await;
    assert_eq!(meter.packet().await, Some(Pubrel::new_success(pid(1)).into()));
    let sent = meter.receive().await;
    assert_eq!((text(&sent).as_str(), sent.qos_pid, sent.dup), ("sent", QosPid::Level2(pid(2)), true));
    assert_eq!(meter.rest().await, ["queued"]);

    let topic = "mqtt/valve/meter".try_into().unwrap();
    meter
        .send(Publish { dup: true, ..Publish::new(QosPid::Level2(pid(7)), topic, "unreleased".into()) })
        .await;
    assert!(matches!(meter.reply().await, Some(Packet::Pubrec(_))));
    assert_eq!(Client::resume(&listener, "late").await.rest().await, ["command 3", "unreleased"]);
}

#[tokio::test(start_paused = true)]
async fn import_replaces_nothing_and_is_not_repeated() {
    let (mut site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    let listener = site.stored().await;
    let mut valve = Client::subscriber(&listener, persistent("valve"), "other", Level1).await;
    valve.retain("mqtt/lamp", "off").await;
    let options = importing(&folder, DATABASE);
    let listener = site.listener_with(site.kill(listener), options.clone()).await;
    Client::connect(&listener, clean("late")).await.retain("mqtt/valve/state", "").await;
    wait(2).await;
    let listener = site.listener_with(site.kill(listener), options).await;
    assert!(Client::resume(&listener, "valve").await.rest().await.is_empty());
    assert!(!Client::try_connect(&listener, persistent("late")).await.1.session_present);
    assert_eq!(Client::subscriber(&listener, clean(""), "mqtt/#", Level0).await.rest().await, ["off"]);
}

#[tokio::test(start_paused = true)]
async fn message_with_invalid_properties_is_imported_without_them() {
    let (mut site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    // The payload "on" is marked as UTF-8.
    let mut database = DATABASE.to_vec();
    let payload = database.windows(11).position(|window| window == b"mqtt/lampon").unwrap() + 9;
    database[payload] = 0xff;
    let listener = site.listener_with(None, importing(&folder, &database)).await;
    let lamp = Client::subscriber(&listener, clean(""), "mqtt/lamp", Level1).await.receive().await;
    assert_eq!((&*lamp.payload, lamp.properties.payload_is_utf8), (&b"\xffn"[..], None));
}

#[tokio::test(start_paused = true)]
async fn queued_message_keeps_its_retain_flag_without_being_retained() {
    let (mut site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    // The first queue entry of `late` has QoS 1, is queued, has no flags, and is outgoing.
    let mut database = DATABASE.to_vec();
    let entry = database.windows(8).position(|window| window == b"\x01\x0b\0\x01late").unwrap();
    database[entry + 2] = 0x10;
    let listener = site.listener_with(None, importing(&folder, &database)).await;
    let queued = Client::resume(&listener, "late").await.receive().await;
    assert_eq!((text(&queued).as_str(), queued.retain, listener.stats().retained), ("command 3", true, 2));
}

#[tokio::test(start_paused = true)]
async fn unreadable_database_stops_the_start() {
    let (mut site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    let mesh = site.join().standalone().await.unwrap();
    let old = [&DATABASE[..22], &[4]].concat();
    for (bytes, cause) in
        [(&DATABASE[..DATABASE.len() - 1], "cut off"), (&old, "old format 4"), (b"text", "no database")]
    {
        let error = Broker::start(&mesh, importing(&folder, bytes)).await.unwrap_err();
        assert!(matches!(error, StartError::File { .. }) && error.to_string().contains(cause), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn file_with_a_leading_slash_is_imported_unless_a_listener_has_run_before() {
    for (has_run, expected) in [(false, 2), (true, 0)] {
        let (mut site, folder) = (Site::new(), tempfile::tempdir().unwrap());
        std::fs::write(folder.path().join("a.db"), DATABASE).unwrap();
        let location = folder.path().display();
        let options =
            configured(&format!("persistence true\npersistence_location {location}\npersistence_file /a.db"));
        let mut disk = Some(SimulatedDisk::default());
        if has_run {
            let earlier = site.stored().await;
            Client::connect(&earlier, clean("sensor")).await.publish("reading", "1", Level1).await;
            disk = site.kill(earlier);
        }
        assert_eq!(site.listener_with(disk, options).await.stats().retained, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn imported_retained_message_has_its_publisher() {
    let (mut site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    let (database, acl) = (folder.path().join("mosquitto.db"), folder.path().join("acl"));
    std::fs::write(database, DATABASE).unwrap();
    std::fs::write(&acl, "topic read #\ntopic write mqtt/valve/#\n").unwrap();
    let text = format!(
        "persistence true\npersistence_location {}\ncheck_retain_source true",
        folder.path().display()
    );
    let listener = site.listener_with(None, configured(&text).acl_file(acl)).await;
    assert_eq!(Client::subscriber(&listener, clean(""), "mqtt/#", Level0).await.rest().await, ["closed"]);
}
