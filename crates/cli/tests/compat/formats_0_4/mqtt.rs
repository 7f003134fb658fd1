//! The stores of two MQTT listeners: one with queues beyond its limits, and one with a bridge and an import.

use std::fs;

use serde_json::{Value, json};

use super::RELEASE;
use crate::common::Proc;
use crate::compat::fixtures::Fixtures;
use crate::compat::mqtt_client::{Client, string};

/// Starts the listener of `mqtt/` with its rule, whose size and age the queued messages exceed.
fn start_listener(fixtures: &Fixtures) -> Proc {
    fixtures.start(
        "mqtt m --open --json --store mqtt --keep #,bytes=4KiB,age=1h --mqtt-listen 127.0.0.1:0",
        "none",
    )
}

#[test]
fn queue_beyond_the_limits_of_its_store_is_whole() {
    check_queue(&Fixtures::copy(RELEASE));
}

/// A later release may discard the index, so the segments alone must suffice.
#[test]
fn queue_is_whole_without_the_index() {
    let fixtures = Fixtures::copy(RELEASE);
    fs::remove_dir_all(fixtures.path("mqtt/index")).unwrap();
    check_queue(&fixtures);
}

fn check_queue(fixtures: &Fixtures) {
    let listener = start_listener(fixtures);
    let mut client = Client::resume(&listener, "offline");
    for n in 1..=21 {
        assert_eq!(next(&mut client), json!([format!("alarms/{n}"), format!("{n:0>1000}"), 1 + n % 2]));
    }
    Client::start(&listener, "new").publish("alarms/end", "live");
    assert_eq!(next(&mut client), json!(["alarms/end", "live", 1]));
}

#[test]
fn subscription_of_a_lagging_session_skips_what_preceded_it() {
    let fixtures = Fixtures::copy(RELEASE);
    // With the default rule, the store keeps the message in `news/yesterday`.
    let listener = fixtures.start("mqtt m --open --json --store mqtt --mqtt-listen 127.0.0.1:0", "none");
    let mut client = Client::resume(&listener, "lagging");
    let mut topics = [client.next_message().topic, client.next_message().topic];
    topics.sort();
    assert_eq!(topics, ["alarms/1", "news/today"]);
    Client::start(&listener, "new").publish("news/end", "live");
    assert_eq!(next(&mut client), json!(["news/end", "live", 1]));
}

#[test]
fn retained_messages_outlast_the_limits_of_their_store() {
    let fixtures = Fixtures::copy(RELEASE);
    let listener = start_listener(&fixtures);
    let mut client = Client::start(&listener, "new");
    client.subscribe("lamps/#");
    let mut retained = [client.next_message(), client.next_message()];
    retained.sort_by(|a, b| a.topic.cmp(&b.topic));
    let [hall, porch] = &retained;
    assert!(hall.is_retained && porch.is_retained);
    assert_eq!([&hall.topic, &hall.payload], ["lamps/hall", "on"]);
    assert_eq!(hall.properties, [vec![0x03], string("text/plain")].concat());
    assert_eq!([&porch.topic, &porch.payload], ["lamps/porch", "off"]);

    // The deleted message of `lamps/attic` would arrive before this one.
    Client::start(&listener, "switch").publish("lamps/end", "live");
    assert_eq!(client.next_message().topic, "lamps/end");
}

/// Returns the topic, the payload and the QoS of the next message.
fn next(client: &mut Client) -> Value {
    let message = client.next_message();
    json!([message.topic, message.payload, message.qos])
}

/// `mosquitto.conf` needs a fixed port. The tests listen at 127.0.0.2, which only Linux has by default.
#[cfg(target_os = "linux")]
mod gateway {
    use super::*;
    use crate::common::{ONLINE, Place};

    #[test]
    fn bridge_sends_its_queue_under_its_former_client_id() {
        let mut site = Site::start();
        assert_eq!(next(&mut site.cloud_reader), json!(["home/sensors/hall", "first", 1]));
        assert_eq!(next(&mut site.cloud_reader), json!(["home/sensors/door", "second", 2]));
        Client::start(&site.gateway, "new").publish("sensors/end", "live");
        assert_eq!(next(&mut site.cloud_reader), json!(["home/sensors/end", "live", 1]));

        // The bridge has created this session, whose id has the name of the host that wrote the store.
        Client::resume(&site.cloud, "gateway.cloud");
    }

    #[test]
    fn imported_session_keeps_its_queue() {
        let site = Site::start();
        let mut valve = Client::resume(&site.gateway, "valve");
        assert_eq!(next(&mut valve), json!(["valves/1", "open", 1]));
        assert_eq!(next(&mut valve), json!(["valves/2", "close", 1]));
        assert_eq!(next(&mut valve), json!(["valves/3", "after the import", 1]));
        Client::start(&site.gateway, "new").publish("valves/end", "live");
        assert_eq!(next(&mut valve), json!(["valves/end", "live", 1]));
    }

    #[test]
    fn database_is_not_imported_again() {
        let site = Site::start();
        let mut client = Client::start(&site.gateway, "new");
        client.subscribe("lamps/#");
        assert_eq!(next(&mut client), json!(["lamps/hall", "on", 1]));
        // A second import would bring back `lamps/attic`, which was deleted after the first.
        Client::start(&site.gateway, "switch").publish("lamps/end", "live");
        assert_eq!(next(&mut client), json!(["lamps/end", "live", 1]));
    }

    /// The listener of `gateway/`, and a new broker at the other end of its bridge.
    struct Site {
        gateway: Proc,
        cloud_reader: Client,
        cloud: Proc,
        _ports: Place,
        _fixtures: Fixtures,
    }

    impl Site {
        fn start() -> Self {
            let fixtures = Fixtures::copy(RELEASE);
            let cloud = fixtures.start("mqtt cloud --open --json --mqtt-listen 127.0.0.1:0", "none");
            let mut cloud_reader = Client::start(&cloud, "reader");
            cloud_reader.subscribe("home/#");

            let listening = cloud.wait("mqtt_listening", ONLINE).event;
            let cloud_address = listening["endpoints"][0].as_str().unwrap().trim_start_matches("mqtt://");
            let ports = Place::open();
            let address = ports.reserve_address();
            let (_, port) = address.split_once(':').unwrap();
            let conf = fixtures.read("gateway/mosquitto.conf");
            let conf = conf.replace("1883 127.0.0.1", &format!("{port} 127.0.0.2"));
            let conf = conf.replace("127.0.0.1:1884", cloud_address);
            fs::write(fixtures.path("gateway/mosquitto.conf"), conf).unwrap();

            let mut command = fixtures.join("mqtt m --open --json --mosquitto-conf mosquitto.conf", "none");
            command.current_dir(fixtures.path("gateway"));
            let gateway = Proc::start("gateway", command);
            Self { gateway, cloud_reader, cloud, _ports: ports, _fixtures: fixtures }
        }
    }
}
