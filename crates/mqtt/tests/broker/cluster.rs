//! Tests of several listeners, and of native members, while nothing fails.

use std::time::Duration;

use mqtt_proto::QoS::{Level0, Level1, Level2};
use mqtt_proto::v5::UserProperty;
use peerchannel::History;
use peerchannel_mqtt::{Broker, BrokerOptions};

use crate::client::{Client, clean, persistent, text};
use crate::protocol::with_will;
use crate::site::{Site, numbers, wait};

#[tokio::test(start_paused = true)]
async fn clients_and_native_members_exchange_payloads_headers_and_values() {
    let mut site = Site::new();
    let (listener, native) = (site.listener(None).await, site.join().await.unwrap());
    let mut inbox = native.channel("from/client").subscribe();
    native
        .channel("from/native")
        .message("value")
        .key("retained")
        .header("unit", "K")
        .await
        .unwrap()
        .committed()
        .await
        .unwrap();
    let mut client = Client::subscriber(&listener, clean("client"), "from/native", Level1).await;
    let value = client.receive().await;
    let unit = UserProperty { name: "unit".into(), value: "K".into() };
    assert_eq!(
        (text(&value), value.retain, value.properties.user_properties),
        ("value".into(), true, vec![unit.clone()])
    );
    listener.mesh.channel("from/native").publish("from the listener's own node").await.unwrap();
    assert_eq!(client.rest().await, ["from the listener's own node"]);

    let mut publish = client.message("from/client", "21", Level1);
    (publish.retain, publish.properties.user_properties) = (true, vec![unit]);
    client.try_publish(publish).await;
    let message = inbox.next().await.unwrap().message().unwrap();
    assert_eq!((&*message.text(), message.headers.get("unit")), ("21", Some("K")));
    let mut values = native.channel("from/client").subscribe().history(History::Latest).await.unwrap();
    assert_eq!(values.next().await.unwrap().message().unwrap().text(), "21");
}

#[tokio::test(start_paused = true)]
async fn topics_that_are_no_channel_names_cross_listeners_and_are_retained() {
    let mut site = Site::new();
    let first = site.listener(None).await;
    let mut publisher = Client::connect(&first, clean("publisher")).await;
    let long = format!("$aws/things/{}/shadow", "x".repeat(300));
    let topics = [" padded ", "$groups/1", "$mqtt/state", &long, &long[1..], "tab\there"];
    for topic in topics {
        publisher.retain(topic, "retained").await;
    }
    wait(5).await;
    let second = site.listener(None).await;
    for topic in topics {
        let mut subscriber = Client::subscriber(&second, clean(""), topic, Level0).await;
        publisher.publish(topic, "live", Level0).await;
        assert_eq!(subscriber.rest().await, ["retained", "live"], "{topic:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn listeners_that_started_apart_merge_their_retained_messages() {
    let mut site = Site::new();
    let first = site.listener(None).await;
    Client::connect(&first, clean("ann")).await.retain("a", "1").await;
    site.isolate(&first);
    wait(120).await;
    let second = site.listener(None).await;
    Client::connect(&second, clean("bob")).await.retain("b", "2").await;
    site.heal();
    wait(90).await;
    for listener in [first, second] {
        assert_eq!(Client::subscriber(&listener, clean(""), "#", Level1).await.rest().await, ["1", "2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn client_ends_with_the_retained_message_that_wins_after_it_is_dated_again() {
    let mut site = Site::new();
    let listener = site.stored().await;
    let next_day = listener.mesh.wall_time() + Duration::from_hours(24);
    let ahead = site.join().wall_clock(move || next_day).await.unwrap();
    ahead.channel("t").publish_keyed("retained", "old").await.unwrap().stored(1).await.unwrap();
    wait(5).await;

    let mut arrivals = listener.mesh.channel("t").subscribe();
    let writer = site.join().await.unwrap();
    let published = writer.channel("t").message("new").key("retained").now().unwrap().unwrap();
    assert_eq!(arrivals.next().await.unwrap().message().unwrap().text(), "new");
    let mut client = Client::subscriber(&listener, clean(""), "t", Level1).await;
    published.stored(1).await.unwrap();
    assert_eq!(client.rest().await, ["old", "new"]);
}

#[tokio::test(start_paused = true)]
async fn session_moves_between_listeners_without_loss_or_duplicates() {
    let mut site = Site::new();
    let listeners = [site.listener(None).await, site.listener(None).await];
    let mut publisher = Client::connect(&listeners[0], clean("publisher")).await;
    publisher.publish("t/0", "before the subscription", Level1).await;
    let mut client = Client::subscriber(&listeners[0], persistent("client"), "t/#", Level2).await;
    for round in 0..4 {
        for number in 10 * round..10 * round + 10 {
            if number % 10 == 4 {
                assert_eq!(client.texts(4).await, numbers(10 * round..number));
                client.disconnect().await;
                client = Client::open(&listeners[0]);
            }
            publisher
                .publish(&format!("t/{}", number % 3), number.to_string(), [Level1, Level2][round / 2])
                .await;
        }
        wait(3 * (round as u64 % 2) + 1).await;
        client = Client::resume(&listeners[(round + 1) % 2], "client").await;
        assert_eq!(client.rest().await, numbers(10 * round + 4..10 * round + 10));
    }
    assert_eq!(listeners.each_ref().map(|listener| listener.stats().adopted), [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn client_id_is_taken_over_across_listeners_without_its_will() {
    let mut site = Site::new();
    let (first, second) = (site.listener(None).await, site.listener(None).await);
    let mut watcher = Client::subscriber(&first, clean("watcher"), "status", Level1).await;
    for (old, new) in
        [(clean("a"), clean("a")), (persistent("b"), persistent("b")), (persistent("c"), clean("c"))]
    {
        let mut old = Client::connect(&first, with_will(old, 0)).await;
        wait(1).await;
        let new = Client::connect(&second, new).await;
        assert_eq!(old.dismissal().await, 0x8e);
        new.disconnect().await;
    }
    assert!(watcher.rest().await.is_empty());
    assert!(!Client::try_connect(&first, persistent("c")).await.1.session_present);
    site.kill(first);
    wait(60).await;
    assert!(Client::subscriber(&second, clean(""), "status", Level1).await.rest().await.is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn shared_subscription_spans_listeners_and_waits_for_an_offline_member() {
    let mut site = Site::new();
    let (first, second) = (site.stored().await, site.stored().await);
    let mut ann = Client::subscriber(&first, persistent("ann"), "$share/g/jobs/#", Level1).await;
    let mut bob = Client::subscriber(&second, clean("bob"), "$share/g/jobs/#", Level1).await;
    let mut publisher = Client::connect(&first, clean("publisher")).await;
    wait(5).await;
    for number in 10..40 {
        publisher.publish("jobs/a", number.to_string(), Level1).await;
    }
    let (mut texts, others) = (ann.rest().await, bob.rest().await);
    assert!(!texts.is_empty() && !others.is_empty());
    texts.extend(others);
    texts.sort();
    assert_eq!(texts, numbers(10..40));
    ann.disconnect().await;
    bob.disconnect().await;
    wait(5).await;
    publisher.publish("jobs/a", "later", Level1).await;
    assert_eq!(Client::resume(&second, "ann").await.rest().await, ["later"]);
}

#[tokio::test(start_paused = true)]
async fn running_listeners_are_listed_with_their_counters() {
    let mut site = Site::new();
    let (first, second) = (site.listener(None).await, site.listener(None).await);
    let mut client = Client::connect(&first, clean("client")).await;
    client.publish("a", "", Level1).await;
    second.broker.stop().await;
    wait(11).await;
    let listed = peerchannel_mqtt::listeners(&second.mesh).await.unwrap();
    assert_eq!(
        listed.iter().map(|it| (it.node, it.clients, it.received)).collect::<Vec<_>>(),
        [(first.mesh.node_id(), 1, 1)]
    );
}

#[tokio::test(start_paused = true)]
async fn orderly_change_of_listener_repeats_no_acknowledged_message() {
    let mut site = Site::new();
    let (first, second) = (site.stored().await, site.stored().await);
    let mut subscriber = Client::subscriber(&first, persistent("subscriber"), "t", Level1).await;
    let mut publisher = Client::connect(&first, clean("publisher")).await;
    wait(3).await;
    for number in numbers(0..5) {
        publisher.publish("t", number, Level1).await;
    }
    assert_eq!(subscriber.texts(5).await, numbers(0..5));
    subscriber.disconnect().await;
    let mut subscriber = Client::resume(&second, "subscriber").await;
    publisher.publish("t", "new", Level1).await;
    assert_eq!(subscriber.rest().await, ["new"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn messages_flow_within_a_second_of_a_failover() {
    let mut site = Site::new();
    let (first, second, _third) = (site.stored().await, site.stored().await, site.stored().await);
    let mut subscriber = Client::subscriber(&first, persistent("subscriber"), "t", Level1).await;
    let mut publisher = Client::connect(&second, clean("publisher")).await;
    publisher.publish("t", "old", Level1).await;
    assert_eq!(subscriber.texts(1).await, ["old"]);
    wait(5).await;
    site.kill(first);
    let failed = tokio::time::Instant::now();
    publisher.publish("t", "missed", Level1).await;
    let mut subscriber = Client::resume(&second, "subscriber").await;
    publisher.publish("t", "new", Level1).await;
    assert_eq!(subscriber.texts(2).await, ["missed", "new"]);
    assert!(failed.elapsed().as_millis() < 1000, "{:?}", failed.elapsed());
    wait(30).await;
    assert_eq!((subscriber.rest().await, second.stats().lost), (Vec::new(), 0));
}

#[tokio::test(start_paused = true)]
async fn listener_can_wait_for_its_cluster_before_it_serves() {
    let mut site = Site::new();
    let first = site.listener(None).await;
    Client::connect(&first, clean("lamp")).await.retain("state", "on").await;
    site.isolate(&first);
    let mesh = site.join_with(None).await;
    let options = BrokerOptions::default().neighbor_timeout(Duration::from_secs(90));
    let (second, ()) = tokio::join!(Broker::start(&mesh, options), async {
        wait(30).await;
        site.heal();
    });
    assert_eq!(second.unwrap().stats().retained, 1);
}
