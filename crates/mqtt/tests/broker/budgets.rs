//! Tests that a store's limits evict neither retained messages nor those that sessions wait for.

use std::time::Duration;

use mqtt_proto::QoS::{self, Level0, Level1};
use peerchannel::store::{Limits, SimulatedDisk};
use peerchannel_mqtt::{Broker, BrokerOptions};

use crate::client::{Client, clean, persistent};
use crate::site::{Listener, Site, numbers, wait};

const HISTORY_BYTES: u64 = 200_000;

fn small_site() -> Site {
    let mut site = Site::new();
    site.limits = Some(Limits::default().bytes(HISTORY_BYTES).age(Duration::from_mins(5)));
    site
}

/// Publishes 2 MB in 20 s.
async fn flood(listener: &Listener, topic: &str, qos: QoS) {
    let mut camera = Client::connect(listener, clean("camera")).await;
    for _ in 0..20 {
        camera.publish(topic, "x".repeat(100_000), qos).await;
        wait(1).await;
    }
    wait(10).await;
}

fn history_bytes(listener: &Listener) -> u64 {
    listener.mesh.store_status().unwrap().health.rules[0].bytes
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn queue_survives_other_traffic_its_age_and_restarts() {
    let long = format!("valve/{}", "x".repeat(200));
    // A session does not queue QoS 0, even if it has subscribed to it.
    for (filter, topic, qos) in
        [("valve/+", "valve/set", Level1), ("#", "valve/set", Level0), ("valve/+", &long, Level1)]
    {
        let mut site = small_site();
        let mut listener = site.stored().await;
        Client::subscriber(&listener, persistent("valve"), filter, Level1).await.disconnect().await;
        for number in numbers(0..3) {
            Client::connect(&listener, clean("")).await.publish(topic, number, Level1).await;
            flood(&listener, "camera", qos).await;
            listener = site.restart(listener).await;
        }
        wait(900).await;
        assert!((1..10_000).contains(&listener.stats().held_bytes), "{:?}", listener.stats());
        let mut valve = Client::resume(&listener, "valve").await;
        assert_eq!(valve.rest().await, numbers(0..3), "{filter}");
        wait(10).await;
        assert_eq!((listener.stats().held_bytes, history_bytes(&listener)), (0, 0));
        assert!(filter == "#" || listener.stats().lost == 0, "{:?}", listener.stats());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn queue_survives_at_another_listener() {
    let mut site = small_site();
    let (first, second) = (site.stored().await, site.stored().await);
    Client::subscriber(&first, persistent("valve"), "valve", Level1).await.disconnect().await;
    Client::connect(&first, clean("")).await.publish("valve", "open", Level1).await;
    flood(&first, "camera", Level1).await;
    site.kill(first);
    flood(&second, "camera", Level1).await;
    assert_eq!(Client::resume(&second, "valve").await.texts(1).await, ["open"]);
}

/// Publishes to an absent client until a message is refused, and returns the number of those before it.
async fn fill(site: &mut Site) -> (Listener, Client, usize) {
    let options = BrokerOptions::default().held_bytes(1 << 20);
    let listener = site.listener_with(Some(SimulatedDisk::default()), options).await;
    Client::subscriber(&listener, persistent("absent"), "bulk", Level1).await.disconnect().await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    for accepted in 0..100 {
        let publish = publisher.message("bulk", "x".repeat(50_000), Level1);
        if publisher.try_publish(publish).await == Some(0x97) {
            return (listener, publisher, accepted);
        }
        wait(1).await;
    }
    unreachable!("no message was refused")
}

#[tokio::test(start_paused = true)]
async fn full_queue_refuses_its_messages_until_its_client_has_read_them() {
    let (listener, mut publisher, accepted) = fill(&mut small_site()).await;
    publisher.publish("other", "works", Level1).await;
    assert_eq!(Client::resume(&listener, "absent").await.rest().await.len(), accepted);
    publisher.publish("bulk", "works again", Level1).await;
    assert_eq!(listener.stats().lost, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn forgotten_session_stops_its_publishers_for_an_hour_at_most() {
    let mut site = small_site();
    let (listener, mut publisher, _) = fill(&mut site).await;
    wait(3600).await;
    publisher.publish("bulk", "works again", Level1).await;
    let listener = site.restart(listener).await;
    assert_eq!(Client::resume(&listener, "absent").await.rest().await, ["works again"]);
    assert!(listener.stats().lost > 0);
}

#[tokio::test(start_paused = true)]
async fn retained_messages_are_not_limited_by_the_share_of_latest_values() {
    let mut site = small_site();
    let listener = site.stored().await;
    let mut client = Client::connect(&listener, clean("client")).await;
    client.retain("config", "kept").await;
    for number in 0..10 {
        client.retain(&format!("camera/{number}"), &"x".repeat(1_000_000)).await;
    }
    wait(10).await;
    let listener = site.restart(listener).await;
    assert_eq!(listener.stats().retained, 11);
}

#[tokio::test(start_paused = true)]
async fn client_of_a_full_queue_may_publish_while_it_catches_up() {
    let (listener, _publisher, accepted) = fill(&mut small_site()).await;
    let mut reader = Client::resume(&listener, "absent").await;
    reader.publish("bulk", "own", Level1).await;
    assert_eq!(reader.rest().await.len(), accepted + 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn burst_far_beyond_the_budget_is_kept_and_stays_refused_after_a_restart() {
    let mut site = small_site();
    let options = BrokerOptions::default().held_bytes(200_000);
    let listener = site.listener_with(Some(SimulatedDisk::default()), options.clone()).await;
    Client::subscriber(&listener, persistent("absent"), "bulk", Level1).await.disconnect().await;
    // The session's checkpoint grows old while nothing is published.
    wait(4000).await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    for _ in 0..30 {
        publisher.publish("bulk", "x".repeat(50_000), Level1).await;
    }
    wait(120).await;
    let mesh = site.join_with(site.kill(listener)).await;
    let listener = Broker::start(&mesh, options).await.unwrap();
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    let publish = publisher.message("bulk", "refused", Level1);
    assert_eq!(publisher.try_publish(publish).await, Some(0x97));
    assert_eq!(Client::resume(&listener, "absent").await.rest().await.len(), 30);
}
