//! Tests of many retained messages in a cluster.

use std::time::Duration;

use mqtt_proto::QoS::{Level0, Level1};
use mqtt_proto::v5::Publish;
use peerchannel_simnet::Conditions;
use tokio::time::{Instant, sleep};

use crate::client::{Client, clean};
use crate::site::{Listener, ROUND_TRIP, Site, wait};

const TOPICS: usize = 600;

async fn retain_many(client: &mut Client, count: usize, payload: &str) {
    for topic in 0..count {
        let publish = client.message(&format!("site/{topic}"), payload, Level1);
        client.send(Publish { retain: true, ..publish }).await;
        if topic % 50 == 49 {
            for _ in 0..50 {
                client.reply().await.unwrap();
            }
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Changes all values during an outage, and returns two listeners once the second has delivered the changes.
async fn change_during_outage(site: &mut Site, payload: &str) -> (Listener, Listener) {
    let (first, second) = (site.stored().await, site.stored().await);
    let mut historian = Client::subscriber(&second, clean("historian"), "site/#", Level0).await;
    let mut gateway = Client::connect(&first, clean("gateway")).await;
    retain_many(&mut gateway, TOPICS, "old").await;
    historian.texts(TOPICS).await;
    site.isolate(&first);
    wait(15).await;
    retain_many(&mut gateway, TOPICS, payload).await;
    site.network.set_line(first.mesh.local_address(), 500_000, 500_000);
    site.heal();
    historian.texts(TOPICS).await;
    (first, second)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn retained_messages_are_never_older_than_the_delivered_ones_after_an_outage() {
    let mut site = Site::new();
    let (_first, second) = change_during_outage(&mut site, "new").await;
    let mut panel = Client::subscriber(&second, clean("panel"), "site/#", Level0).await;
    assert_eq!(panel.rest().await, ["new"; TOPICS]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn deleted_message_does_not_return_while_the_values_are_listed_again() {
    let mut site = Site::new();
    let (_first, second) = change_during_outage(&mut site, "").await;
    for _ in 0..100 {
        assert_eq!(second.stats().retained, 0);
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_takes_more_retained_topics_than_a_listener_has_channels() {
    let mut site = Site::new();
    site.config.mesh.streams_max = 1024;
    let (first, second) = (site.stored().await, site.stored().await);
    assert!(first.mesh.channels_max() < TOPICS);
    let mut historian = Client::subscriber(&second, clean("historian"), "site/#", Level0).await;
    retain_many(&mut Client::connect(&first, clean("gateway")).await, TOPICS, "value").await;
    assert_eq!(historian.rest().await.len(), TOPICS);
    assert_eq!([first.stats().retained, second.stats().retained], [TOPICS as u64; 2]);
    assert_eq!(first.stats().disconnected + first.stats().lost + second.stats().lost, 0);
}

#[tokio::test(start_paused = true)]
async fn listener_that_joins_gets_the_retained_messages_that_a_lone_one_has_only_on_disk() {
    let mut site = Site::new();
    let first = site.stored().await;
    let payload = "x".repeat(4000);
    retain_many(&mut Client::connect(&first, clean("gateway")).await, TOPICS, &payload).await;
    wait(5).await;
    assert!(first.mesh.stats().await.unwrap().mesh.retained_bytes < (TOPICS * payload.len()) as u64);
    for second in [site.listener(None).await, site.stored().await] {
        let mut panel = Client::subscriber(&second, clean("panel"), "site/#", Level0).await;
        assert_eq!(panel.rest().await.len(), TOPICS);
    }
}

#[tokio::test(start_paused = true)]
async fn retained_messages_in_many_topics_are_confirmed_together() {
    let mut site = Site::new();
    let (first, _second) = (site.stored().await, site.stored().await);
    let mut gateway = Client::connect(&first, clean("gateway")).await;
    let began = Instant::now();
    retain_many(&mut gateway, TOPICS, "value").await;
    let round_trips = began.elapsed().div_duration_f64(ROUND_TRIP);
    assert!(round_trips < TOPICS as f64 / 10.0, "{round_trips}");
}

#[tokio::test(start_paused = true)]
async fn successive_retained_messages_are_confirmed_in_a_round_trip_each() {
    let mut site = Site::new();
    let (first, _second) = (site.stored().await, site.stored().await);
    let mut sensor = Client::connect(&first, clean("sensor")).await;
    let began = Instant::now();
    for _ in 0..50 {
        sensor.retain("site/sensor", "value").await;
    }
    let round_trips = began.elapsed().div_duration_f64(ROUND_TRIP);
    assert!(round_trips < 1.5 * 50.0, "{round_trips}");
}

#[tokio::test(start_paused = true)]
async fn outage_does_not_make_a_listener_fetch_the_unchanged_values_again() {
    let mut site = Site::new();
    let (first, second) = (site.stored().await, site.stored().await);
    let mut gateway = Client::connect(&first, clean("gateway")).await;
    let payload = "x".repeat(4000);
    retain_many(&mut gateway, TOPICS, &payload).await;
    let mut received = Vec::new();
    for round in 0..3 {
        wait(150).await;
        received.push(site.network.received_bytes(second.mesh.local_address()));
        site.isolate(&first);
        wait(30).await;
        gateway.retain("site/0", &round.to_string()).await;
        site.heal();
    }
    let bytes = received[2] - received[1];
    assert!(bytes < (TOPICS * payload.len() / 4) as u64, "{bytes} bytes");
    wait(60).await;
    assert_eq!(Client::subscriber(&second, clean("panel"), "site/0", Level0).await.rest().await, ["2"]);
}

mod full {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "large"]
    async fn listener_that_joins_on_a_slow_line_starts_with_all_retained_messages() {
        let mut site = Site::with_conditions(Conditions {
            uplink_queue: Duration::from_millis(500),
            ..Conditions::default()
        });
        let first = site.stored().await;
        retain_many(&mut Client::connect(&first, clean("gateway")).await, 3000, &"x".repeat(1000)).await;
        wait(5).await;
        site.network.set_line(first.mesh.local_address(), 1_000_000, 1_000_000);
        let second = site.stored().await;
        assert_eq!(second.stats().retained, 3000);
    }
}
