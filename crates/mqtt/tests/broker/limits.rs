//! Tests that bad input and exceeded limits cost only the connection at fault.

use mqtt_proto::QoS::{Level0, Level1, Level2};
use mqtt_proto::v5::{
    self, ConnectReasonCode, Packet, SubscribeReasonCode, SubscriptionOptions, UserProperty,
};
use peerchannel_mqtt::{Broker, BrokerOptions, StartError};
use tokio::time::Instant;

use crate::client::{Client, clean, persistent};
use crate::protocol::with_will;
use crate::site::{Site, alone, wait};

#[tokio::test(start_paused = true)]
async fn invalid_packet_closes_its_connection_with_the_reason() {
    let listener = alone().await;
    let mut bystander = Client::subscriber(&listener, clean("bystander"), "#", Level0).await;
    let cases: [(&[u8], u8); 12] = [
        (&[0x00, 0], 0x81),
        (&[0x36, 4, 0, 1, b'a', 0], 0x81),
        (&[0x30, 4, 0, 1, 0xff, 0], 0x81),
        (&[0x30, 0xff, 0xff, 0xff, 0xff], 0x81),
        // A user property with NUL, in a PUBLISH and in a SUBSCRIBE.
        (&[0x30, 10, 0, 1, b'a', 6, 0x26, 0, 1, 0, 0, 0], 0x81),
        (&[0x82, 13, 0, 1, 6, 0x26, 0, 0, 0, 1, 0, 0, 1, b'a', 0], 0x81),
        (&[0x30, 3, 0, 0, 0], 0x82),
        (&[0x20, 3, 0, 0, 0], 0x82),
        (&[0x30, 4, 0, 1, b'#', 0], 0x90),
        (&[0x30, 7, 0, 1, b'a', 3, 0x23, 0, 0], 0x94),
        (&[0x30, 0xff, 0xff, 0xff, 0x7f], 0x95),
        (&[0x30, 7, 0, 1, b'a', 2, 1, 1, 0xff], 0x99),
    ];
    for (bytes, code) in cases {
        let mut client = Client::connect(&listener, clean("client")).await;
        client.send_bytes(bytes).await;
        assert_eq!(client.dismissal().await, code, "{bytes:x?}");
    }
    bystander.publish("a", "still here", Level1).await;
    assert_eq!(bystander.rest().await, ["still here"]);
    assert_eq!(listener.stats().disconnected, cases.len() as u64);
}

#[tokio::test(start_paused = true)]
async fn connection_without_a_valid_connect_is_refused() {
    let listener = alone().await;
    for (bytes, reply) in [
        (&b""[..], &b""[..]),
        (b"\x10\x20\0\x04MQTT", b""),
        (b"GET / HTTP/1.1\r\n", b""),
        (b"\x10\x0c\0\x04MQTT\x06\x02\0\0\0\0", b"\x20\x02\0\x01"),
        (b"\x10\x0c\0\x04MQTT\x04\x00\0\0\0\0", b"\x20\x02\0\x02"),
        // A password without a user, and Will Retain without a will.
        (b"\x10\x0f\0\x04MQTT\x04\x42\0\0\0\0\0\x01p", b""),
        (b"\x10\x0c\0\x04MQTT\x04\x22\0\0\0\0", b""),
        (b"\x10\x0d\0\x04MQTT\x05\x22\0\0\0\0\0", b"\x20\x03\0\x81\0"),
        (b"\x10\xff\xff\x7f\0\x04MQTT\x05", b"\x20\x03\0\x95\0"),
    ] {
        let (mut client, began) = (Client::open(&listener), Instant::now());
        client.send_bytes(bytes).await;
        assert_eq!(client.bytes().await, reply, "{bytes:x?}");
        assert!(began.elapsed().as_secs() <= 10);
    }
    assert_eq!(listener.stats().refused, 9);
}

#[tokio::test(start_paused = true)]
async fn silent_sockets_cannot_keep_a_client_out() {
    let listener = alone().await;
    let mut silent: Vec<_> = (0..4096).map(|_| Client::open(&listener)).collect();
    let began = Instant::now();
    Client::connect(&listener, clean("client")).await;
    assert!(silent[0].bytes().await.is_empty() && began.elapsed().as_secs() == 0);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_is_disconnected_and_delays_nobody() {
    let listener = alone().await;
    let mut slow = Client::subscriber(&listener, clean("slow"), "a", Level0).await;
    let mut fast = Client::subscriber(&listener, clean("fast"), "a", Level0).await;
    let (mut publisher, began) = (Client::connect(&listener, clean("publisher")).await, Instant::now());
    for _ in 0..600 {
        publisher.publish("a", "x".repeat(30_000), Level1).await;
        fast.receive().await;
    }
    assert!(began.elapsed().as_millis() < 1000);
    assert_eq!(slow.dismissal().await, 0x97);
    assert!(listener.stats().lost > 500);
}

#[tokio::test(start_paused = true)]
async fn steady_slow_reader_does_not_hold_up_other_remote_messages() {
    let mut site = Site::new();
    let (listener, native) = (site.listener(None).await, site.join().await.unwrap());
    let mut slow = Client::subscriber(&listener, clean("slow"), "large", Level0).await;
    let mut other = Client::subscriber(&listener, clean("other"), "small", Level0).await;
    tokio::spawn(async move {
        while slow.peek().await.is_some() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    });
    wait(1).await;
    let began = Instant::now();
    for _ in 0..100 {
        native.channel("large").publish(vec![0; 100_000]).await.unwrap().committed().await.unwrap();
    }
    native.channel("small").publish("").await.unwrap();
    other.receive().await;
    assert!(began.elapsed().as_millis() < 2500, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn costly_subscribe_lets_other_clients_go_first() {
    let listener = alone().await;
    let (mut costly, mut other) =
        (Client::connect(&listener, clean("costly")).await, Client::connect(&listener, clean("other")).await);
    for number in 0..1000 {
        other.retain(&format!("a/{number}"), "x").await;
    }
    let (pid, filter) = (costly.pid(), ("+/z".try_into().unwrap(), SubscriptionOptions::new(Level0)));
    costly.send(v5::Subscribe::new(pid, vec![filter; 200])).await;
    other.publish("a", "", Level1).await;
    assert!(futures_util::FutureExt::now_or_never(costly.next()).is_none());
    assert!(matches!(costly.reply().await, Some(Packet::Suback(suback)) if suback.topics.len() == 200));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn new_shared_subscriptions_have_a_limited_rate() {
    let listener = alone().await;
    let (mut client, began) = (Client::connect(&listener, clean("client")).await, Instant::now());
    for number in 0..286 {
        let (pid, filter) = (client.pid(), format!("$share/g/{number}"));
        client.subscribe(&filter, SubscriptionOptions::new(Level0)).await;
        client.send(v5::Unsubscribe::new(pid, vec![filter.as_str().try_into().unwrap()])).await;
        client.reply().await;
    }
    assert!((2500..3500).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn will_is_dropped_when_the_acl_no_longer_allows_it() {
    let acl = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&acl, "topic #\n").unwrap();
    let listener = Site::new().listener_with(None, BrokerOptions::default().acl_file(acl.path())).await;
    let device = Client::connect(&listener, with_will(clean("device"), 0)).await;
    let mut watcher = Client::subscriber(&listener, clean("watcher"), "#", Level0).await;
    std::fs::write(&acl, "topic read #\n").unwrap();
    wait(3).await;
    drop(device);
    assert!(watcher.rest().await.is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn persistent_session_gets_what_its_queue_cannot_hold_from_history() {
    let listener = alone().await;
    Client::subscriber(&listener, persistent("away"), "#", Level1).await.disconnect().await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    let payload = |number: usize| format!("{number:030000}");
    for number in 0..700 {
        publisher.publish(&format!("t/{}", number % 3), payload(number), Level1).await;
        wait(u64::from(number % 100 == 0)).await;
    }
    let mut away = Client::resume(&listener, "away").await;
    publisher.publish("t/0", payload(700), Level1).await;
    let numbers: Vec<usize> = away.rest().await.iter().map(|text| text.parse().unwrap()).collect();
    assert_eq!(numbers, (0..=700).collect::<Vec<_>>());
    assert_eq!((listener.stats().lost, listener.stats().replays), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn burst_beyond_the_receive_maximum_is_acknowledged_with_qos_1() {
    let listener = Site::new().stored().await;
    let mut client = Client::connect(&listener, clean("client")).await;
    for _ in 0..1000 {
        let publish = client.message("a", "", Level1);
        client.send(publish).await;
    }
    for _ in 0..1000 {
        assert!(matches!(client.reply().await, Some(Packet::Puback(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_exceeds_the_receive_maximum_with_qos_2_is_disconnected() {
    let listener = alone().await;
    let mut client = Client::connect(&listener, clean("client")).await;
    for _ in 0..300 {
        client.publish("a", "", Level2).await;
    }
    for _ in 0..257 {
        let publish = client.message("a", "", Level2);
        client.send(publish).await;
    }
    for _ in 0..256 {
        client.reply().await;
    }
    assert_eq!(client.dismissal().await, 0x93);
}

#[tokio::test(start_paused = true)]
async fn connack_respects_the_maximum_packet_size() {
    let listener = alone().await;
    for (id, limit, expected) in [
        ("client", 5, ConnectReasonCode::Success),
        ("client", 12, ConnectReasonCode::Success),
        ("", 12, ConnectReasonCode::PacketTooLarge),
    ] {
        let mut connect = clean(id);
        connect.properties.max_packet_size = Some(limit);
        let (_, connack) = Client::try_connect(&listener, connect).await;
        assert_eq!(connack.reason_code, expected);
        assert!(Packet::from(connack).encode_len().unwrap() <= limit as usize);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn request_beyond_a_limit_is_refused_and_the_connection_stays() {
    let listener = alone().await;
    let mut client = Client::connect(&listener, clean("client")).await;
    let mut verbose = client.message("a", "", Level1);
    verbose
        .properties
        .user_properties
        .push(UserProperty { name: "n".into(), value: "v".repeat(5000).into() });
    let (long, large) = (
        client.message(&"x".repeat(2049), "", Level2),
        client.message("a", "x".repeat((1 << 20) + 1), Level1),
    );
    for (publish, code) in [(verbose, 0x97), (long, 0x90), (large, 0x97)] {
        assert_eq!(client.try_publish(publish).await, Some(code));
    }
    let options = SubscriptionOptions::new(Level0);
    for filter in ["a/+b", &"a/".repeat(200)] {
        assert_eq!(client.subscribe(filter, options).await, SubscribeReasonCode::TopicFilterInvalid);
    }
    for number in 0..320 {
        assert_eq!(
            client.subscribe(&format!("{number:02000}"), options).await,
            SubscribeReasonCode::GrantedQoS0
        );
    }
    assert_eq!(client.subscribe("a", options).await, SubscribeReasonCode::QuotaExceeded);
    assert_eq!(listener.stats().rejected, 6);
}

#[tokio::test(start_paused = true)]
async fn sessions_are_limited_but_an_existing_one_can_reconnect() {
    let listener = Site::new().listener_with(None, BrokerOptions::default().max_sessions(1)).await;
    Client::connect(&listener, persistent("ann")).await.disconnect().await;
    assert_eq!(
        Client::try_connect(&listener, clean("bob")).await.1.reason_code,
        ConnectReasonCode::QuotaExceeded
    );
    Client::resume(&listener, "ann").await;
}

#[tokio::test(start_paused = true)]
async fn listener_needs_a_standalone_node() {
    let mesh = Site::new().join().await.unwrap();
    assert!(matches!(Broker::start(&mesh, BrokerOptions::default()).await, Err(StartError::NotStandalone)));
}

#[tokio::test(start_paused = true)]
async fn retained_topics_are_not_limited_by_the_channels_of_a_join() {
    let mut site = Site::new();
    site.config.mesh.streams_max = 512;
    let listener = site.listener(None).await;
    let mut absent = Client::subscriber(&listener, persistent("absent"), "new", Level1).await;
    absent.publish("new", "before", Level1).await;
    drop(absent);
    let (mut client, epoch) = (Client::connect(&listener, clean("client")).await, listener.mesh.epoch());
    for number in 0..2 * listener.mesh.channels_max() {
        client.retain(&number.to_string(), "").await;
    }
    assert!(listener.mesh.epoch() > epoch);
    client.retain("new", "after").await;
    assert_eq!(Client::resume(&listener, "absent").await.rest().await, ["before", "after"]);
}

mod full {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "large"]
    async fn new_topics_get_their_own_channels_again_once_most_are_unused() {
        let mut site = Site::new();
        let first = site.listener(None).await;
        let mut publisher = Client::connect(&first, clean("publisher")).await;
        for number in 0..16_384 {
            publisher.publish(&format!("replies/{number}"), "", Level0).await;
        }
        wait(2 * 3600 + 60).await;
        let second = site.listener(None).await;
        let mut native = second.mesh.channel("new").subscribe();
        publisher.publish("new", "1", Level1).await;
        assert_eq!(native.next().await.unwrap().message().unwrap().text(), "1");
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "large"]
    async fn topics_beyond_the_channels_of_a_join_still_reach_other_listeners() {
        let mut site = Site::new();
        let first = site.listener(None).await;
        let mut publisher = Client::connect(&first, clean("publisher")).await;
        for number in 0..16_384 {
            publisher.publish(&format!("replies/{number}"), "", Level0).await;
        }
        let second = site.listener(None).await;
        let mut subscriber = Client::subscriber(&second, clean("subscriber"), "new/+", Level1).await;
        let mut native = second.mesh.subscribe_all();
        publisher.publish("new/plain", "1", Level1).await;
        publisher.retain("new/retained", "2").await;
        assert_eq!(subscriber.rest().await, ["1", "2"]);
        let channels =
            std::iter::from_fn(|| native.try_next()?.message()).map(|message| message.channel.to_string());
        assert_eq!(
            channels.filter(|name| !name.starts_with(['$', 'r'])).collect::<Vec<_>>(),
            ["~", "new/retained"]
        );
    }
}
