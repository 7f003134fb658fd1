//! Tests of the directives of `mosquitto.conf` that limit what clients may do.

use std::time::Duration;

use mqtt_proto::QoS::{self, Level0, Level1, Level2};
use mqtt_proto::v5::{Connect, LastWill, Packet, Publish, SubscriptionOptions};
use mqtt_proto::{Protocol, v3};
use tokio::time::timeout;

use crate::client::{Client, clean, persistent};
use crate::protocol::with_will;
use crate::site::{Listener, Site, configured, wait};

async fn listener(directives: &str) -> Listener {
    Site::new().listener_with(None, configured(directives)).await
}

async fn reason_code(listener: &Listener, connect: Connect) -> u8 {
    Client::try_connect(listener, connect).await.1.reason_code as u8
}

fn connect_v3(keep_alive: u16) -> Vec<u8> {
    let connect = v3::Connect { protocol: Protocol::V311, ..v3::Connect::new("old".into(), keep_alive) };
    v3::Packet::from(connect).encode().unwrap().as_ref().to_vec()
}

/// Returns how many of 300 messages a client of MQTT 3 gets before it acknowledges any.
async fn flights_to_v3(directives: &str, qos: QoS) -> usize {
    let listener = listener(directives).await;
    let mut reader = Client::open(&listener);
    reader.send_bytes(&[&connect_v3(0)[..], b"\x82\x06\0\x01\0\x01t\x02"].concat()).await;
    wait(1).await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    for _ in 0..300 {
        publisher.publish("t", "marker", qos).await;
    }
    reader.send_bytes(b"\xe0\0").await;
    reader.bytes().await.windows(6).filter(|window| window == b"marker").count()
}

#[tokio::test(start_paused = true)]
async fn client_without_flow_control_gets_as_many_messages_at_a_time_as_configured() {
    for (directives, qos, expected) in [
        ("", Level1, 256),
        ("", Level2, 20),
        ("max_inflight_messages 1", Level1, 1),
        ("max_inflight_messages 30", Level2, 30),
        ("max_inflight_messages 0", Level2, 256),
        ("max_inflight_bytes 1", Level1, 1),
    ] {
        assert_eq!(flights_to_v3(directives, qos).await, expected, "{directives}");
    }
}

#[tokio::test(start_paused = true)]
async fn client_of_mqtt_3_gets_a_message_for_each_subscription_on_request() {
    for (directives, expected) in [("", &[2][..]), ("allow_duplicate_messages true", &[2, 0, 1])] {
        let listener = listener(directives).await;
        let mut old = Client::open(&listener);
        // A SUBSCRIBE to `t` with QoS 0, to `#` with QoS 1, and to `+` with QoS 2.
        old.send_bytes(&[&connect_v3(0)[..], b"\x82\x0e\0\x01\0\x01t\0\0\x01#\x01\0\x01+\x02"].concat())
            .await;
        let mut new = Client::subscriber(&listener, clean("new"), "t", Level1).await;
        new.subscribe("#", SubscriptionOptions::new(Level1)).await;
        wait(1).await;
        new.publish("t", "x", Level2).await;
        assert_eq!(new.rest().await, ["x"]);
        old.send_bytes(b"\xe0\0").await;
        let bytes = old.bytes().await;
        let headers = bytes.windows(5).filter(|window| window.ends_with(b"\0\x01t"));
        assert_eq!(Vec::from_iter(headers.map(|header| (header[0] >> 1) & 3)), expected, "{directives}");
    }
}

#[tokio::test(start_paused = true)]
async fn keep_alive_is_lowered_or_refused() {
    let listener = listener("max_keepalive 10").await;
    let (mut client, connack) = Client::try_connect(&listener, clean("new")).await;
    assert_eq!(connack.properties.server_keep_alive, Some(10));
    assert_eq!(client.dismissal().await, 0x8d);
    let mut old = Client::open(&listener);
    old.send_bytes(&connect_v3(11)).await;
    assert_eq!(old.bytes().await, b"\x20\x02\0\x02");
}

#[tokio::test(start_paused = true)]
async fn retain_can_be_unavailable() {
    let listener = listener("retain_available false").await;
    assert_eq!(reason_code(&listener, with_will(clean("a"), 0)).await, 0x9a);
    let (mut client, connack) = Client::try_connect(&listener, clean("a")).await;
    assert_eq!(connack.properties.retain_available, Some(false));
    let message = Publish { retain: true, ..client.message("t", "x", Level0) };
    client.send(message).await;
    assert_eq!(client.dismissal().await, 0x9a);
}

#[tokio::test(start_paused = true)]
async fn forgotten_session_expires() {
    let listener = listener("persistent_client_expiration 1h").await;
    let (client, connack) = Client::try_connect(&listener, persistent("a")).await;
    assert_eq!(connack.properties.session_expiry_interval, Some(3600));
    client.disconnect().await;
    wait(3590).await;
    assert_eq!(listener.stats().sessions, 1);
    wait(20).await;
    assert_eq!(listener.stats().sessions, 0);
}

#[tokio::test(start_paused = true)]
async fn clients_are_limited_but_may_replace_their_own_connection() {
    for directives in ["global_max_connections 1", "global_max_clients 1", "max_connections 1"] {
        let listener = listener(directives).await;
        let _first = Client::connect(&listener, clean("a")).await;
        assert_eq!(reason_code(&listener, clean("b")).await, 0x97, "{directives}");
        Client::connect(&listener, clean("a")).await.disconnect().await;
        assert_eq!(reason_code(&listener, clean("b")).await, 0, "{directives}");
    }
}

#[tokio::test(start_paused = true)]
async fn listener_limits_the_qos_the_aliases_and_the_version() {
    let listener = listener("max_qos 0\nmax_topic_alias 2\naccept_protocol_versions 3, 5").await;
    assert_eq!(reason_code(&listener, with_will(clean("a"), 0)).await, 0x9b);
    let (mut client, connack) = Client::try_connect(&listener, clean("a")).await;
    assert_eq!((connack.properties.max_qos, connack.properties.topic_alias_max), (Some(Level0), Some(2)));
    assert_eq!(client.subscribe("t", SubscriptionOptions::new(Level2)).await as u8, 0);
    let message = client.message("t", "x", Level1);
    client.send(message).await;
    assert_eq!(client.dismissal().await, 0x9b);

    let mut client = Client::connect(&listener, clean("a")).await;
    let mut message = client.message("t", "x", Level0);
    message.properties.topic_alias = Some(3);
    client.send(message).await;
    assert_eq!(client.dismissal().await, 0x94);

    let mut old = Client::open(&listener);
    old.send_bytes(&connect_v3(0)).await;
    assert_eq!(old.bytes().await, b"\x20\x02\0\x01");
}

#[tokio::test(start_paused = true)]
async fn client_without_an_id_is_refused_or_gets_the_prefix() {
    assert_eq!(reason_code(&listener("allow_zero_length_clientid false").await, clean("")).await, 0x85);
    let (_, connack) = Client::try_connect(&*listener("auto_id_prefix guest-").await, clean("")).await;
    assert!(connack.properties.assigned_client_id.unwrap().starts_with("guest-"));
}

#[tokio::test(start_paused = true)]
async fn message_can_be_upgraded_to_the_qos_of_the_subscription() {
    let listener = listener("upgrade_outgoing_qos true").await;
    let mut client = Client::subscriber(&listener, clean("a"), "t", Level1).await;
    client.publish("t", "x", Level0).await;
    assert_eq!(client.receive().await.qos_pid.qos(), Level1);
}

#[tokio::test(start_paused = true)]
async fn sys_topics_are_updated_at_the_configured_interval() {
    for (seconds, expected) in [(0, 0), (2, 16), (60, 1)] {
        let listener = listener(&format!("sys_interval {seconds}")).await;
        let mut client = Client::subscriber(&listener, clean("a"), "$SYS/broker/uptime", Level0).await;
        let mut count = 0;
        let read = async {
            while let Some(Packet::Publish(_)) = client.next().await {
                count += 1;
            }
        };
        assert!(timeout(Duration::from_secs(30), read).await.is_err());
        assert_eq!(count, expected, "{seconds}");
    }
}

#[tokio::test(start_paused = true)]
async fn connections_and_warnings_are_published_on_request() {
    let lines = [
        r#"client "a" connected from pipe"#,
        r#"rejected an MQTT request: cannot publish on "$SYS/x""#,
        r#"client "a" disconnected"#,
    ];
    for (directives, expected) in [
        ("log_type all", &[][..]),
        ("log_dest topic", &[0, 1, 2]),
        ("log_dest topic\nlog_type error\nlog_type notice", &[0, 2]),
        ("log_dest topic\nconnection_messages false", &[1]),
    ] {
        let listener = listener(directives).await;
        let mut reader = Client::subscriber(&listener, clean("reader"), "$SYS/broker/log/#", Level0).await;
        let mut client = Client::connect(&listener, clean("a")).await;
        client.publish("$SYS/x", "", Level0).await;
        client.disconnect().await;
        let texts = reader.rest().await;
        assert_eq!(texts.len(), expected.len(), "{directives}: {texts:?}");
        assert!(texts.iter().zip(expected).all(|(text, line)| text.contains(lines[*line])), "{texts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn retained_message_is_withheld_while_its_publisher_may_not_write_it() {
    for (directive, expected) in [("check_retain_source true", &["a"][..]), ("", &["a", "b", "will"])] {
        let acl = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&acl, "topic read #\npattern write %c/#\n").unwrap();
        let mut site = Site::new();
        let options = configured(directive).acl_file(acl.path());
        let first = site.listener_with(None, options.clone()).await;
        let second = site.listener_with(None, options).await;
        wait(2).await;
        let will =
            LastWill { retain: true, ..LastWill::new(Level1, "ann/c".try_into().unwrap(), "will".into()) };
        let mut ann = Client::connect(&first, Connect { last_will: Some(will), ..clean("ann") }).await;
        ann.retain("ann/a", "a").await;
        ann.retain("ann/b", "b").await;
        drop(ann);
        wait(1).await;
        for (rule, expected) in [("%c/a", expected), ("+/#", &["a", "b", "will"])] {
            std::fs::write(&acl, format!("topic read #\npattern write {rule}\n")).unwrap();
            wait(3).await;
            for listener in [&first, &second] {
                let texts = Client::subscriber(listener, clean(""), "ann/#", Level0).await.rest().await;
                assert_eq!(texts, expected, "{directive:?} with {rule}");
            }
        }
    }
}
