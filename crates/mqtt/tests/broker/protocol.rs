//! Tests of MQTT's features on a listener that is alone.

use mqtt_proto::QoS::{self, Level0, Level1, Level2};
use mqtt_proto::v5::{self, Connect, LastWill, Packet, Publish, RetainHandling, SubscriptionOptions};

use crate::client::{Client, clean, persistent, text};
use crate::site::{alone, numbers, wait};

pub(crate) fn with_will(mut connect: Connect, delay_s: u32) -> Connect {
    let mut will = LastWill::new(Level1, "status".try_into().unwrap(), "gone".into());
    (will.retain, will.properties.delay_interval) = (true, Some(delay_s));
    connect.last_will = Some(will);
    connect
}

#[tokio::test(start_paused = true)]
async fn message_has_the_lower_qos_of_publisher_and_subscriber() {
    let listener = alone().await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    let all: [QoS; 3] = [Level0, Level1, Level2];
    for granted in all {
        let mut subscriber = Client::subscriber(&listener, clean(""), "a/+", granted).await;
        for qos in all {
            publisher.publish("a/b", "x", qos).await;
            assert_eq!(subscriber.receive().await.qos_pid.qos(), qos.min(granted));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn messages_of_one_client_keep_their_order_across_topics() {
    let listener = alone().await;
    let mut subscriber = Client::subscriber(&listener, clean("subscriber"), "#", Level2).await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    for number in 0..250 {
        let publish = publisher.message(
            &format!("t/{}", number % 7),
            number.to_string(),
            [Level0, Level1, Level2][number % 3],
        );
        publisher.send(publish).await;
    }
    assert_eq!(subscriber.rest().await, numbers(0..250));
}

#[tokio::test(start_paused = true)]
async fn repeated_qos_2_packet_is_delivered_once() {
    let listener = alone().await;
    let mut subscriber = Client::subscriber(&listener, clean("subscriber"), "a", Level0).await;
    let mut publisher = Client::connect(&listener, persistent("publisher")).await;
    let publish = publisher.message("a", "once", Level2);
    publisher.send(publish.clone()).await;
    assert!(matches!(publisher.reply().await, Some(Packet::Pubrec(_))));
    let mut publisher = Client::resume(&listener, "publisher").await;
    assert_eq!(publisher.try_publish(Publish { dup: true, ..publish.clone() }).await, Some(0));
    assert_eq!(publisher.try_publish(Publish { payload: "next".into(), ..publish }).await, Some(0));
    assert_eq!(subscriber.rest().await, ["once", "next"]);
}

#[tokio::test(start_paused = true)]
async fn retained_messages_are_replaced_deleted_and_sent_as_the_options_say() {
    let listener = alone().await;
    let mut client = Client::connect(&listener, clean("client")).await;
    for (topic, payload) in [("a", "old"), ("a", "1"), ("a/b", "2"), ("a/c", "3"), ("a/c", ""), ("ab", "4")] {
        client.retain(topic, payload).await;
    }
    let options =
        |retain_handling| SubscriptionOptions { retain_handling, ..SubscriptionOptions::new(Level1) };
    for (filter, handling, expected) in [
        ("a/#", RetainHandling::SendAtSubscribeIfNotExist, &["1", "2"][..]),
        ("a/#", RetainHandling::SendAtSubscribeIfNotExist, &[]),
        ("a/#", RetainHandling::SendAtSubscribe, &["1", "2"]),
        ("ab", RetainHandling::DoNotSend, &[]),
    ] {
        client.subscribe(filter, options(handling)).await;
        assert_eq!(client.rest().await, expected, "{handling:?}");
    }
    assert_eq!(listener.stats().retained, 3);
}

#[tokio::test(start_paused = true)]
async fn no_local_and_retain_as_published_apply() {
    let listener = alone().await;
    let [mut ann, mut bob] =
        [Client::connect(&listener, clean("ann")).await, Client::connect(&listener, clean("bob")).await];
    ann.subscribe(
        "a",
        SubscriptionOptions { no_local: true, retain_as_published: true, ..SubscriptionOptions::new(Level1) },
    )
    .await;
    bob.subscribe(
        "a",
        SubscriptionOptions { retain_as_published: false, ..SubscriptionOptions::new(Level1) },
    )
    .await;
    ann.retain("a", "ann").await;
    bob.retain("a", "bob").await;
    let (own, other) = (ann.receive().await, bob.receive().await);
    assert_eq!(
        [(text(&own), own.retain), (text(&other), other.retain)],
        [("bob".into(), true), ("ann".into(), false)]
    );
}

#[tokio::test(start_paused = true)]
async fn session_keeps_unacknowledged_and_queued_messages_until_they_expire() {
    let listener = alone().await;
    let mut subscriber = Client::subscriber(&listener, persistent("subscriber"), "a", Level1).await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    publisher.publish("a", "unacknowledged", Level1).await;
    let first = subscriber.peek().await.unwrap();
    subscriber.disconnect().await;
    for seconds in [5, 60] {
        let mut publish = publisher.message("a", seconds.to_string(), Level1);
        publish.properties.message_expiry_interval = Some(seconds);
        publisher.try_publish(publish).await;
    }
    wait(20).await;
    let mut subscriber = Client::resume(&listener, "subscriber").await;
    assert_eq!(subscriber.receive().await, Publish { dup: true, ..first });
    assert_eq!(subscriber.receive().await.properties.message_expiry_interval, Some(40));
    assert!(subscriber.rest().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn session_ends_when_it_expires_or_the_client_starts_clean() {
    let listener = alone().await;
    let mut connect = persistent("client");
    connect.properties.session_expiry_interval = Some(10);
    for (pause, clean_start, is_present) in
        [(0, false, false), (5, false, true), (11, false, false), (0, true, false)]
    {
        wait(pause).await;
        let (client, connack) =
            Client::try_connect(&listener, Connect { clean_start, ..connect.clone() }).await;
        assert_eq!(connack.session_present, is_present, "after {pause} s");
        client.disconnect().await;
    }
}

#[tokio::test(start_paused = true)]
async fn will_is_published_unless_the_client_disconnects_or_returns_in_time() {
    let listener = alone().await;
    let mut watcher = Client::subscriber(&listener, clean("watcher"), "status", Level1).await;
    Client::connect(&listener, with_will(clean("device"), 0)).await.disconnect().await;
    drop(Client::connect(&listener, with_will(persistent("device"), 15)).await);
    assert!(watcher.rest().await.is_empty());
    let mut device =
        Client::connect(&listener, Connect { keep_alive: 20, ..with_will(persistent("device"), 15) }).await;
    assert!(watcher.rest().await.is_empty());
    assert_eq!(device.dismissal().await, 0x8d);
    assert!(watcher.rest().await.is_empty());
    assert_eq!(watcher.rest().await, ["gone"]);
}

#[tokio::test(start_paused = true)]
async fn new_connection_takes_over_its_client_id() {
    let listener = alone().await;
    let mut first = Client::connect(&listener, clean("device")).await;
    let _second = Client::connect(&listener, clean("device")).await;
    assert_eq!(first.dismissal().await, 0x8e);
    assert_eq!(listener.stats().clients, 1);
}

#[tokio::test(start_paused = true)]
async fn client_gets_no_more_than_its_receive_maximum_and_packet_size() {
    let listener = alone().await;
    let mut connect = clean("small");
    (connect.properties.receive_max, connect.properties.max_packet_size) = (Some(1), Some(64));
    let mut subscriber = Client::subscriber(&listener, connect, "a", Level1).await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    for payload in ["1", &"x".repeat(64), "2"] {
        publisher.publish("a", payload, Level1).await;
    }
    let first = subscriber.peek().await.unwrap();
    assert!(subscriber.rest().await.is_empty());
    subscriber.acknowledge(&first).await;
    assert_eq!((subscriber.rest().await, listener.stats().lost), (vec!["2".into()], 1));
}

#[tokio::test(start_paused = true)]
async fn topic_alias_stands_for_its_topic() {
    let listener = alone().await;
    let mut client = Client::subscriber(&listener, clean("client"), "a", Level0).await;
    for topic in ["a", ""] {
        let mut publish = client.message(topic, "x", Level0);
        publish.properties.topic_alias = Some(1);
        client.send(publish).await;
        assert_eq!(&*client.receive().await.topic_name, "a");
    }
}

#[tokio::test(start_paused = true)]
async fn shared_subscription_gives_each_message_to_one_member_and_ends_with_the_last() {
    let listener = alone().await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    for _round in 0..2 {
        publisher.publish("jobs/a", "before", Level1).await;
        wait(1).await;
        let mut ann = Client::subscriber(&listener, clean("ann"), "$share/g/+/a", Level2).await;
        let mut bob = Client::subscriber(&listener, clean("bob"), "$share/g/+/a", Level2).await;
        publisher.publish("jobs/b", "other topic", Level1).await;
        for number in 0..6 {
            publisher.publish("jobs/a", number.to_string(), Level1).await;
        }
        let mut texts = ann.rest().await;
        assert_eq!(texts.len(), 3);
        // What a member leaves unacknowledged goes to another.
        bob.peek().await.unwrap();
        drop(bob);
        texts.extend(ann.rest().await);
        texts.sort();
        assert_eq!(texts, numbers(0..6));
        ann.disconnect().await;
    }
}

#[tokio::test(start_paused = true)]
async fn status_topics_are_retained_and_read_only() {
    let listener = alone().await;
    let mut client =
        Client::subscriber(&listener, clean("client"), "$SYS/broker/clients/connected", Level0).await;
    assert_eq!(client.texts(2).await, ["0", "1"]);
    let publish = client.message("$SYS/broker/clients/connected", "9", Level1);
    assert_eq!(client.try_publish(publish).await, Some(v5::PubackReasonCode::NotAuthorized as u8));
}

#[tokio::test(start_paused = true)]
async fn suback_precedes_the_retained_messages() {
    let listener = crate::site::Site::new().stored().await;
    let mut client = Client::connect(&listener, persistent("client")).await;
    client.retain("a", "1").await;
    let filters = vec![("a".try_into().unwrap(), SubscriptionOptions::new(Level0))];
    let subscribe = v5::Subscribe::new(client.pid(), filters);
    client.send(subscribe).await;
    assert!(matches!(client.packet().await, Some(Packet::Suback(_))));
    assert_eq!(client.rest().await, ["1"]);
}

#[tokio::test(start_paused = true)]
async fn mosquitto_bridge_gets_the_retain_flag_and_no_echo() {
    let listener = alone().await;
    let mut local = Client::subscriber(&listener, clean("local"), "$SYS/broker/connection/#", Level0).await;
    let mut bridge = Client::open(&listener);
    // MQTT 3.1.1 with the bridge bit, a subscription to `#`, a message, and the bridge's state.
    bridge.send_bytes(b"\x10\x0d\0\x04MQTT\x84\x02\0\0\0\x01b").await;
    bridge.send_bytes(b"\x82\x06\0\x01\0\x01#\0").await;
    bridge.send_bytes(b"\x30\x04\0\x01ab").await;
    bridge.send_bytes(b"\x31\x21\0\x1e$SYS/broker/connection/b/state1").await;
    assert_eq!(local.texts(1).await, ["1"]);
    local.retain("a", "l").await;
    wait(1).await;
    bridge.send_bytes(b"\xe0\0").await;
    assert_eq!(bridge.bytes().await, b"\x20\x02\0\0\x90\x03\0\x01\0\x31\x04\0\x01al");
}

#[tokio::test(start_paused = true)]
async fn status_topics_count_packets_and_bytes() {
    let listener = alone().await;
    let mut client = Client::subscriber(&listener, clean("c"), "a", Level0).await;
    client.publish("a", "four", Level1).await;
    client.disconnect().await;
    wait(10).await;
    for (topic, expected) in [
        ("messages/received", "4"),
        ("messages/sent", "4"),
        ("publish/bytes/received", "4"),
        ("publish/bytes/sent", "4"),
        ("bytes/received", "39"),
        ("clients/maximum", "1"),
        ("load/connections/1min", "0.92"),
    ] {
        let mut reader =
            Client::subscriber(&listener, clean(""), &format!("$SYS/broker/{topic}"), Level0).await;
        assert_eq!(reader.texts(1).await, [expected], "{topic}");
    }
}
