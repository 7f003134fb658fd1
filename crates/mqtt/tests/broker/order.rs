//! Tests of one client's order across topics, at another listener than its own.

use std::time::Duration;

use mqtt_proto::Pid;
use mqtt_proto::QoS::{self, Level0, Level1, Level2};
use mqtt_proto::v5::{Connect, LastWill, Publish, Subscribe, SubscriptionOptions, UserProperty};
use peerchannel_mqtt::{Broker, BrokerOptions};
use peerchannel_simnet::Conditions;
use tokio::time::{Instant, sleep};

use crate::client::{Client, clean, persistent};
use crate::site::{Listener, Site, numbers, wait};

async fn cluster(site: &mut Site) -> (Listener, Listener) {
    let listeners = (site.stored().await, site.stored().await);
    wait(5).await;
    listeners
}

/// Publishes the numbers of a range in six topics, without waiting in between.
async fn scan(client: &mut Client, range: std::ops::Range<usize>, qos: QoS) {
    let count = range.len();
    for number in range {
        let publish = client.message(&format!("plant/{}", number * number % 11), number.to_string(), qos);
        client.send(publish).await;
    }
    for _ in 0..if qos == Level0 { 0 } else { count } {
        client.reply().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn order_across_topics_holds_at_another_listener_on_a_lossy_line() {
    let mut site = Site::with_conditions(Conditions { loss: 0.05, ..Conditions::default() });
    let (first, second) = cluster(&mut site).await;
    let mut host = Client::subscriber(&second, clean("host"), "plant/#", Level1).await;
    let mut node = Client::connect(&first, clean("node")).await;
    for round in 0..20 {
        scan(&mut node, 50 * round..50 * (round + 1), [Level0, Level1][round % 2]).await;
        sleep(Duration::from_millis(250)).await;
    }
    assert_eq!(host.rest().await, numbers(0..1000));
    assert_eq!(second.stats().order_timeouts, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn order_across_topics_holds_after_an_outage_and_in_a_replay() {
    let mut site = Site::new();
    let (first, second) = cluster(&mut site).await;
    Client::subscriber(&second, persistent("absent"), "plant/#", Level1).await.disconnect().await;
    let mut host = Client::subscriber(&second, clean("host"), "plant/#", Level1).await;
    let mut node = Client::connect(&first, clean("node")).await;
    scan(&mut node, 0..50, Level1).await;
    wait(1).await;
    site.isolate(&first);
    wait(15).await;
    for round in 1..120 {
        scan(&mut node, 50 * round..50 * (round + 1), Level1).await;
        sleep(Duration::from_millis(250)).await;
    }
    site.heal();
    assert_eq!(host.texts(6000).await, numbers(0..6000));
    let second = site.restart(second).await;
    assert_eq!(Client::resume(&second, "absent").await.texts(6000).await, numbers(0..6000));
}

#[tokio::test(start_paused = true)]
async fn will_stands_between_the_messages_of_two_connections() {
    let mut site = Site::new();
    let (first, second) = cluster(&mut site).await;
    let mut host = Client::subscriber(&second, clean("host"), "plant/#", Level0).await;
    site.isolate(&first);
    for round in 0..10 {
        let will =
            LastWill::new(Level0, "plant/death".try_into().unwrap(), (10 * round + 9).to_string().into());
        let mut node = Client::connect(&first, Connect { last_will: Some(will), ..clean("node") }).await;
        scan(&mut node, 10 * round..10 * round + 9, Level0).await;
        drop(node);
        sleep(Duration::from_millis(10)).await;
    }
    wait(20).await;
    site.heal();
    assert_eq!(host.texts(100).await, numbers(0..100));
}

#[tokio::test(start_paused = true)]
async fn new_listener_does_not_wait_for_messages_from_before_its_start() {
    let mut site = Site::new();
    let first = site.stored().await;
    let mut node = Client::connect(&first, clean("node")).await;
    node.publish("plant/birth", "before", Level1).await;
    wait(5).await;
    let second = site.stored().await;
    let mut host = Client::subscriber(&second, clean("host"), "plant/#", Level0).await;
    let began = Instant::now();
    node.publish("plant/data", "after", Level0).await;
    assert_eq!(host.texts(1).await, ["after"]);
    assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn order_is_invisible_to_clients_and_takes_no_room_from_their_properties() {
    let mut site = Site::new();
    let (first, second) = cluster(&mut site).await;
    let mut host = Client::subscriber(&second, clean("host"), "plant/#", Level1).await;
    let mut node = Client::connect(&first, clean("node")).await;
    for (topic, size) in [("plant/a", 1), ("plant/b", 1), ("plant/c", 4060)] {
        let properties = vec![UserProperty { name: "p".into(), value: "v".repeat(size).into() }];
        let mut publish = node.message(topic, "", Level1);
        publish.properties.user_properties = properties.clone();
        assert_eq!(node.try_publish(publish).await, Some(0));
        assert_eq!(host.receive().await.properties.user_properties, properties);
    }
}

#[tokio::test(start_paused = true)]
async fn message_that_a_rejoin_has_renumbered_is_not_awaited() {
    let mut site = Site::new();
    let (first, second) = (site.listener(None).await, site.listener(None).await);
    wait(5).await;
    let mut host = Client::subscriber(&second, clean("host"), "plant/#", Level0).await;
    let mut node = Client::connect(&first, clean("node")).await;
    site.isolate(&first);
    scan(&mut node, 0..5, Level0).await;
    sleep(Duration::from_millis(100)).await;
    let heal = async {
        wait(1).await;
        site.heal();
    };
    tokio::join!(first.mesh.renew_epoch(), heal).0.unwrap();
    scan(&mut node, 5..10, Level0).await;
    assert_eq!((host.rest().await.len(), second.stats().order_timeouts), (10, 0));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn persistent_session_gets_each_message_once_if_its_listener_crashes_during_a_recovery() {
    for crash_ms in [500, 1500, 3000, 6000] {
        let mut site = Site::new();
        let (first, second) = cluster(&mut site).await;
        Client::subscriber(&second, persistent("host"), "plant/#", Level1).await.disconnect().await;
        let mut node = Client::connect(&first, clean("node")).await;
        site.isolate(&first);
        for round in 0..10 {
            scan(&mut node, 50 * round..50 * (round + 1), Level1).await;
        }
        site.network.set_line(first.mesh.local_address(), 100_000, 100_000);
        site.heal();
        sleep(Duration::from_millis(crash_ms)).await;
        let second = site.restart(second).await;
        let mut host = Client::resume(&second, "host").await;
        let mut texts = host.texts(500).await;
        texts.extend(host.rest().await);
        texts.sort_by_key(|text| text.parse::<usize>().unwrap());
        assert_eq!(texts, numbers(0..500), "crash after {crash_ms} ms");
    }
}

/// Checks the queue of a session whose listener has crashed. All messages have the same publish time.
async fn check_replayed_burst(topics: usize, count: usize, padding: usize) {
    let mut site = Site::new();
    let listener = site.stored().await;
    Client::subscriber(&listener, persistent("absent"), "plant/#", Level1).await.disconnect().await;
    let mut node = Client::connect(&listener, clean("node")).await;
    for number in 0..count {
        let payload = format!("{number}{}", " ".repeat(padding));
        node.publish(&format!("plant/{}", number % topics), payload, Level1).await;
    }
    let listener = site.restart(listener).await;
    let texts = Client::resume(&listener, "absent").await.rest().await;
    assert_eq!(texts.iter().map(|text| text.trim_end()).collect::<Vec<_>>(), numbers(0..count));
}

#[tokio::test(start_paused = true)]
async fn replay_restores_the_order_of_a_burst_of_large_messages() {
    check_replayed_burst(7, 50, 300_000).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn replay_restores_the_order_of_a_burst_of_many_messages() {
    check_replayed_burst(6, 20_000, 0).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn replay_restores_the_order_across_more_topics_than_one_request_names() {
    let mut site = Site::new();
    let (first, second) = (site.listener(None).await, site.listener(None).await);
    wait(5).await;
    Client::subscriber(&second, persistent("absent"), "plant/#", Level1).await.disconnect().await;
    let mut node = Client::connect(&first, clean("node")).await;
    for number in 0..15_000 {
        node.publish(&format!("plant/{}", number % 5000), number.to_string(), Level1).await;
    }
    site.kill(second);
    wait(20).await;
    assert_eq!(Client::resume(&first, "absent").await.rest().await, numbers(0..15_000));
}

#[tokio::test(start_paused = true)]
async fn qos2_messages_that_are_sent_again_keep_their_order() {
    let mut site = Site::new();
    let (first, second) = cluster(&mut site).await;
    let mut host = Client::subscriber(&second, clean("host"), "plant/#", Level0).await;
    let mut node = Client::connect(&first, persistent("node")).await;
    site.isolate(&first);
    wait(20).await;
    for number in 0..20 {
        let publish = node.message(&format!("plant/{}", number * number % 11), number.to_string(), Level2);
        assert_eq!(node.try_publish(Publish { dup: true, ..publish }).await, Some(0));
    }
    site.heal();
    assert_eq!(host.texts(20).await, numbers(0..20));
}

#[tokio::test(start_paused = true)]
async fn new_topics_do_not_overtake_the_queue_at_a_listener_that_was_down() {
    let mut site = Site::with_round_trip(Conditions::default(), Duration::from_millis(60));
    let (first, second) = cluster(&mut site).await;
    Client::subscriber(&second, persistent("absent"), "plant/#", Level1).await.disconnect().await;
    let mut node = Client::connect(&first, clean("node")).await;
    let publish = async {
        for number in 0..500 {
            let topic = if number % 10 == 0 { number } else { number % 7 };
            node.publish(&format!("plant/{topic}"), number.to_string(), Level1).await;
            sleep(Duration::from_millis(100)).await;
        }
    };
    let read = async {
        wait(3).await;
        let disk = site.kill(second);
        wait(30).await;
        let mesh = site.join_with(disk).await;
        let second = Broker::start(&mesh, BrokerOptions::default()).await.unwrap();
        Client::resume(&second, "absent").await.texts(500).await
    };
    assert_eq!(tokio::join!(publish, read).1, numbers(0..500));
}

#[tokio::test(start_paused = true)]
async fn retained_messages_follow_the_queue_that_a_replay_restores() {
    for has_archive_failed in [false, true] {
        let mut site = Site::new();
        let (first, second) = cluster(&mut site).await;
        Client::subscriber(&first, persistent("panel"), "plant/#", Level1).await.disconnect().await;
        let mut node = Client::connect(&first, clean("node")).await;
        for number in 0..10 {
            node.retain(&format!("plant/{}", number % 2), &number.to_string()).await;
        }
        wait(1).await;
        if has_archive_failed {
            site.isolate(&first);
        }
        let mut panel = Client::resume(&second, "panel").await;
        panel.subscribe("plant/0", SubscriptionOptions::new(Level1)).await;
        panel.subscribe("plant/1", SubscriptionOptions::new(Level1)).await;
        assert_eq!(panel.rest().await, [numbers(0..10), numbers(8..10)].concat());
    }
}

#[tokio::test(start_paused = true)]
async fn retained_message_that_waits_for_a_replay_precedes_newer_messages() {
    for qos in [Level0, Level1] {
        let mut site = Site::new();
        let (first, second) = cluster(&mut site).await;
        let mut node = Client::connect(&second, clean("node")).await;
        node.retain("plant/0", "retained").await;
        Client::subscriber(&first, persistent("panel"), "other", Level1).await.disconnect().await;
        wait(5).await;
        let mut panel = Client::open(&second);
        panel.send(persistent("panel")).await;
        let filters = vec![("plant/0".try_into().unwrap(), SubscriptionOptions::new(Level1))];
        panel.send(Subscribe::new(Pid::default(), filters)).await;
        sleep(Duration::from_millis(1)).await;
        node.publish("plant/0", "newer", qos).await;
        assert_eq!(panel.rest().await, ["retained", "newer"]);
    }
}
