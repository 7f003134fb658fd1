//! Tests of bridges from listeners to another broker, which is a listener in a mesh of its own.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mqtt_proto::QoS::{Level0, Level1, Level2};
use peerchannel::store::SimulatedDisk;
use peerchannel_mqtt::BrokerOptions;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::{Client, clean, persistent, text};
use crate::site::{Listener, Site, configured, numbers, wait};

const VERSIONS: [&str; 2] = ["mqttv311", "mqttv50"];

/// The other broker, and the connections to it. They are `None` while it is unreachable.
struct Far {
    broker: Listener,
    connections: Mutex<Option<JoinSet<()>>>,
}

impl Far {
    async fn start() -> Arc<Self> {
        Self::with_directives("").await
    }

    async fn with_directives(directives: &str) -> Arc<Self> {
        let broker = Site::new().listener_with(None, configured(directives)).await;
        Arc::new(Self { broker, connections: Mutex::new(Some(JoinSet::new())) })
    }

    fn set_reachable(&self, is_reachable: bool) {
        *self.connections.lock().unwrap() = is_reachable.then(JoinSet::new);
    }

    fn bridge(self: &Arc<Self>, version: &str, rules: &str) -> BrokerOptions {
        let far = self.clone();
        let text = format!(
            "connection far\naddress far\nremote_clientid house\nrestart_timeout 1\nbridge_protocol_version {version}\n{rules}"
        );
        configured(&text).dial_with(move || {
            let ((near, mut inner), (mut outer, served)) = (tokio::io::duplex(64), tokio::io::duplex(64));
            let mut connections = far.connections.lock().unwrap();
            connections
                .as_mut()?
                .spawn(async move { _ = tokio::io::copy_bidirectional(&mut inner, &mut outer).await });
            far.broker.serve(served, "bridge");
            Some(near)
        })
    }
}

#[tokio::test(start_paused = true)]
async fn messages_cross_once_with_their_prefixes_and_retain_flags() {
    for version in VERSIONS {
        let (mut site, far) = (Site::new(), Far::start().await);
        let near =
            site.listener_with(None, far.bridge(version, "topic # both 1 here/ there/\ntopic up out")).await;
        let mut local = Client::subscriber(&near, clean("local"), "#", Level1).await;
        let mut remote = Client::subscriber(&far.broker, clean("remote"), "#", Level1).await;
        local.retain("here/a", "1").await;
        local.publish("private", "2", Level1).await;
        local.publish("up", "3", Level0).await;
        wait(1).await;
        remote.publish("there/b", "4", Level1).await;
        remote.publish("up", "5", Level1).await;
        assert_eq!(local.rest().await, ["1", "2", "3", "4"], "{version}");
        assert_eq!(remote.rest().await, ["1", "3", "4", "5"], "{version}");
        let retained = Client::subscriber(&far.broker, clean(""), "#", Level0).await.receive().await;
        assert_eq!((&*retained.topic_name, text(&retained).as_str()), ("there/a", "1"));
    }
}

#[tokio::test(start_paused = true)]
async fn state_is_shown_at_both_brokers() {
    let (mut site, far) = (Site::new(), Far::start().await);
    let near = site.listener_with(None, far.bridge(VERSIONS[0], "topic a")).await;
    let topic = "$SYS/broker/connection/house/state";
    let local = Client::subscriber(&near, clean(""), topic, Level1).await;
    let remote = Client::subscriber(&far.broker, clean(""), topic, Level1).await;
    // Pings keep an idle connection open.
    wait(600).await;
    assert_eq!(near.stats().bridges, 1);
    far.set_reachable(false);
    for mut client in [local, remote] {
        assert_eq!(client.rest().await, ["1", "0"]);
    }
    assert_eq!(near.stats().bridges, 0);
}

#[tokio::test(start_paused = true)]
async fn absent_clients_learn_that_the_bridge_is_connected_again() {
    let (mut site, far) = (Site::new(), Far::start().await);
    let near = site.listener_with(None, far.bridge(VERSIONS[0], "topic a")).await;
    for broker in [&near, &far.broker] {
        let topic = "$SYS/broker/connection/house/state";
        let mut client = Client::subscriber(broker, persistent("monitor"), topic, Level1).await;
        assert_eq!(client.rest().await, ["1"]);
        client.disconnect().await;
    }
    far.set_reachable(false);
    wait(5).await;
    far.set_reachable(true);
    wait(5).await;
    for broker in [&near, &far.broker] {
        assert_eq!(Client::resume(broker, "monitor").await.rest().await, ["0", "1"]);
    }
}

#[tokio::test(start_paused = true)]
async fn queue_of_a_bridge_is_limited_like_that_of_a_client() {
    let (mut site, far) = (Site::new(), Far::start().await);
    far.set_reachable(false);
    let near =
        site.listener_with(None, far.bridge(VERSIONS[0], "topic t out 1\nmax_queued_messages 3")).await;
    let mut remote = Client::subscriber(&far.broker, clean("remote"), "t", Level1).await;
    let mut local = Client::connect(&near, clean("local")).await;
    for number in numbers(0..5) {
        local.publish("t", number, Level1).await;
    }
    far.set_reachable(true);
    assert_eq!((remote.rest().await, near.stats().lost), (numbers(0..3), 2));
}

#[tokio::test(start_paused = true)]
async fn bridge_that_starts_once_does_not_connect_again() {
    let (mut site, far) = (Site::new(), Far::start().await);
    let near = site.listener_with(None, far.bridge(VERSIONS[0], "topic t\nstart_type once")).await;
    assert_eq!(near.stats().bridges, 1);
    far.set_reachable(false);
    far.set_reachable(true);
    wait(60).await;
    assert_eq!(near.stats().bridges, 0);
}

#[tokio::test(start_paused = true)]
async fn lazy_bridge_is_connected_only_while_it_has_messages() {
    for (qos, directives) in
        [(Level0, "threshold 3"), (Level2, "threshold 3"), (Level1, "max_queued_messages 3")]
    {
        let (mut site, far) = (Site::new(), Far::start().await);
        let rules =
            format!("topic t out 2\nkeepalive_interval 5\nstart_type lazy\nidle_timeout 30\n{directives}");
        let near = site.listener_with(None, far.bridge(VERSIONS[0], &rules)).await;
        let mut remote = Client::subscriber(&far.broker, clean("remote"), "t", Level1).await;
        let mut local = Client::connect(&near, clean("local")).await;
        for _ in 0..2 {
            wait(15).await;
            local.publish("t", "early", qos).await;
            assert_eq!(remote.rest().await, ["early"]);
            wait(15).await;
            assert_eq!(near.stats().bridges, 1);
            wait(10).await;
            local.publish("t", "0", qos).await;
            local.publish("t", "1", qos).await;
            assert_eq!((remote.rest().await.len(), near.stats().bridges), (0, 0));
            local.publish("t", "2", qos).await;
            assert_eq!(remote.rest().await, numbers(0..3), "{qos:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lazy_bridge_connects_again_for_an_unacknowledged_message() {
    let (pipes, mut far_ends): (Vec<_>, Vec<_>) = (0..2).map(|_| tokio::io::duplex(4096)).unzip();
    let pipes = Mutex::new(pipes);
    let options = configured(
        "connection far\naddress far\ntopic t out 1\nnotifications false\nstart_type lazy\nidle_timeout 10",
    );
    let listener =
        Site::new().listener_with(None, options.dial_with(move || pipes.lock().unwrap().pop())).await;
    for far in &mut far_ends {
        far.write_all(b"\x20\x02\0\0").await.unwrap();
    }
    Client::connect(&listener, clean("client")).await.publish("t", "marker", Level1).await;
    wait(15).await;
    for far in &mut far_ends {
        let mut sent = Vec::with_capacity(4096);
        timeout(Duration::from_secs(1), far.read_buf(&mut sent)).await.unwrap().unwrap();
        assert!(sent.ends_with(b"marker"), "{sent:x?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lazy_bridge_without_a_queue_stays_connected() {
    for rules in ["topic t in", "topic t out\ncleansession true"] {
        let (mut site, far) = (Site::new(), Far::start().await);
        let near =
            site.listener_with(None, far.bridge(VERSIONS[0], &format!("start_type lazy\n{rules}"))).await;
        wait(100).await;
        assert_eq!((near.stats().bridges, far.broker.stats().connects), (1, 1), "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn bridge_does_not_wait_for_the_acknowledgement_of_its_state() {
    let (near, mut far) = tokio::io::duplex(4096);
    let near = Mutex::new(Some(near));
    let options = configured("connection far\naddress far\ntopic t out 1");
    let listener =
        Site::new().listener_with(None, options.dial_with(move || near.lock().unwrap().take())).await;
    far.write_all(b"\x20\x02\0\0").await.unwrap();
    Client::connect(&listener, clean("client")).await.publish("t", "marker", Level1).await;
    wait(1).await;
    let mut sent = Vec::with_capacity(4096);
    far.read_buf(&mut sent).await.unwrap();
    assert!(sent.ends_with(b"marker"), "{sent:x?}");
}

#[tokio::test(start_paused = true)]
async fn bridge_adapts_to_the_limits_of_the_other_broker() {
    for (version, limits, own, expected) in [
        ("mqttv50", "retain_available false", "", 3),
        ("mqttv50", "max_qos 1", "", 3),
        ("mqttv50", "max_qos 0\nretain_available false", "", 3),
        ("mqttv50", "accept_protocol_versions 4", "", 3),
        ("mqttv50", "max_packet_size 200", "", 2),
        ("mqttv311", "max_packet_size 200", "bridge_max_packet_size 200", 2),
    ] {
        let (mut site, far) = (Site::new(), Far::with_directives(limits).await);
        far.set_reachable(false);
        let near = site.listener_with(None, far.bridge(version, &format!("topic # out 2\n{own}"))).await;
        let mut reader = Client::open(&far.broker);
        // A CONNECT and a SUBSCRIBE to `+` in MQTT 3.1.1, which each of these brokers accepts.
        reader.send_bytes(b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0\x82\x06\0\x01\0\x01+\0").await;
        let mut local = Client::connect(&near, clean("local")).await;
        local.publish("a", "marker", Level2).await;
        local.publish("b", format!("marker{}", "x".repeat(300)), Level2).await;
        far.set_reachable(true);
        wait(10).await;
        local.retain("c", "marker").await;
        wait(10).await;
        reader.send_bytes(b"\xe0\0").await;
        let count = reader.bytes().await.windows(6).filter(|window| window == b"marker").count();
        assert_eq!((count, near.stats().bridges), (expected, 1), "{limits}");
        assert_eq!(near.stats().lost, 3 - expected as u64, "{limits}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn qos2_messages_cross_once_through_outages_and_a_failover() {
    for version in VERSIONS {
        let (mut site, far) = (Site::new(), Far::start().await);
        let options = far.bridge(version, "topic up out 2\ntopic down in 2");
        let first = site.listener_with(Some(SimulatedDisk::default()), options.clone()).await;
        let second = site.listener_with(Some(SimulatedDisk::default()), options).await;
        let mut readers = [
            Client::subscriber(&second, persistent("reader"), "down", Level2).await,
            Client::subscriber(&far.broker, persistent("reader"), "up", Level2).await,
        ];
        let mut local = Client::connect(&second, clean("local")).await;
        let mut remote = Client::connect(&far.broker, clean("remote")).await;
        assert_eq!((first.stats().bridges, second.stats().bridges), (1, 0));
        let mut first = Some(first);
        for round in 0..20 {
            for number in numbers(3 * round..3 * round + 3) {
                local.publish("up", number.clone(), Level2).await;
                remote.publish("down", number, Level2).await;
            }
            // Cuts the connection at another step of the exchanges in each round.
            sleep(Duration::from_millis(3 * round as u64)).await;
            if let Some(first) = first.take_if(|_| round == 13) {
                site.kill(first);
            }
            far.set_reachable(round % 4 != 0);
            wait(3).await;
        }
        wait(60).await;
        for reader in &mut readers {
            assert_eq!(reader.rest().await, numbers(0..60), "{version}");
        }
        assert_eq!((second.stats().bridges, second.stats().lost), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn messages_wait_from_the_first_start_and_across_a_restart() {
    let (mut site, far) = (Site::new(), Far::start().await);
    far.set_reachable(false);
    let options = far.bridge(VERSIONS[0], "topic up out 1");
    let near = site.listener_with(Some(SimulatedDisk::default()), options.clone()).await;
    let mut remote = Client::subscriber(&far.broker, clean("remote"), "up", Level1).await;
    let mut local = Client::connect(&near, clean("local")).await;
    for number in numbers(0..1000) {
        local.publish("up", number, Level1).await;
    }
    let _near = site.listener_with(site.kill(near), options).await;
    far.set_reachable(true);
    assert_eq!(remote.rest().await, numbers(0..1000));
}

#[tokio::test(start_paused = true)]
async fn broker_of_mqtt_3_gets_twenty_messages_at_a_time_and_cannot_block_the_bridge() {
    let (near, mut far) = tokio::io::duplex(4 << 20);
    let near = Mutex::new(Some(near));
    let options = configured("connection far\naddress far\nnotifications false\ntopic t both 1");
    let listener =
        Site::new().listener_with(None, options.dial_with(move || near.lock().unwrap().take())).await;
    let mut client = Client::subscriber(&listener, clean("client"), "t", Level1).await;
    // A CONNACK, a message of 2 MiB, one with a wildcard in its topic, and a valid one.
    let large = [&b"\x32\x80\x80\x80\x01\0\x01t\0\x01"[..], &vec![0; (2 << 20) - 5]].concat();
    let packets = [&b"\x20\x02\0\0"[..], &large, b"\x32\x05\0\x01#\0\x02", b"\x32\x07\0\x01t\0\x03ok"];
    far.write_all(&packets.concat()).await.unwrap();
    assert_eq!((client.rest().await, listener.stats().lost), (vec!["ok".to_owned()], 2));
    for _ in 0..30 {
        client.publish("t", "marker", Level1).await;
    }
    wait(1).await;
    let mut sent = Vec::with_capacity(4096);
    far.read_buf(&mut sent).await.unwrap();
    let count = |part: &[u8]| sent.windows(part.len()).filter(|window| *window == part).count();
    assert_eq!((count(b"\x40\x02\0"), count(b"marker")), (3, 20));
}
