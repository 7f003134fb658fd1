//! Tests of many retained messages in a cluster.

use mqtt_proto::QoS::{Level0, Level1};
use mqtt_proto::v5::Publish;

use crate::client::{Client, clean};
use crate::site::{Listener, Site, wait};

const TOPICS: usize = 600;

async fn retain_all(client: &mut Client, payload: &str) {
    for topic in 0..TOPICS {
        let publish = client.message(&format!("site/{topic}"), payload, Level1);
        client.send(Publish { retain: true, ..publish }).await;
        if topic % 50 == 49 {
            for _ in 0..50 {
                client.reply().await.unwrap();
            }
        }
    }
}

/// Returns how many of the messages that a new subscriber gets have this payload.
async fn count_retained(listener: &Listener, payload: &str) -> usize {
    let mut panel = Client::subscriber(listener, clean("panel"), "site/#", Level0).await;
    panel.rest().await.iter().filter(|text| *text == payload).count()
}

#[tokio::test(start_paused = true)]
async fn retained_messages_are_never_older_than_the_delivered_ones_after_an_outage() {
    let mut site = Site::new();
    let (first, second) = (site.stored().await, site.stored().await);
    let mut historian = Client::subscriber(&second, clean("historian"), "site/#", Level0).await;
    let mut gateway = Client::connect(&first, clean("gateway")).await;
    retain_all(&mut gateway, "old").await;
    historian.texts(TOPICS).await;
    site.isolate(&first);
    wait(15).await;
    retain_all(&mut gateway, "new").await;
    site.network.set_line(first.mesh.local_address(), 500_000, 500_000);
    site.heal();
    historian.texts(TOPICS).await;
    assert_eq!(count_retained(&second, "new").await, TOPICS);
}

#[tokio::test(start_paused = true)]
async fn listener_that_joins_on_a_slow_line_starts_with_all_retained_messages() {
    let mut site = Site::new();
    let first = site.stored().await;
    let payload = "x".repeat(1000);
    retain_all(&mut Client::connect(&first, clean("gateway")).await, &payload).await;
    wait(5).await;
    site.network.set_line(first.mesh.local_address(), 200_000, 200_000);
    let second = site.stored().await;
    assert_eq!(count_retained(&second, &payload).await, TOPICS);
}
