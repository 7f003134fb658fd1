//! Tests of how often a listener syncs its disk.

use mqtt_proto::QoS::{Level0, Level1};
use mqtt_proto::v5::Publish;

use crate::client::{Client, clean, persistent};
use crate::site::{Listener, Site, wait};

fn syncs(listener: &Listener) -> u64 {
    listener.mesh.store_status().unwrap().syncs
}

#[tokio::test(start_paused = true)]
async fn sensor_with_qos_0_causes_few_syncs() {
    // In a cluster, a listener also syncs before it answers the polls of the other.
    for (count, syncs_max) in [(1, 12), (2, 80)] {
        let mut site = Site::new();
        let mut listeners = Vec::new();
        for _ in 0..count {
            listeners.push(site.stored().await);
        }
        let last = &listeners[count - 1];
        let mut dashboard = Client::subscriber(last, persistent("dashboard"), "sensor", Level1).await;
        let mut sensor = Client::connect(&listeners[0], clean("sensor")).await;
        wait(120).await;
        let before = syncs(last);
        for second in 0..300 {
            sensor.publish("sensor", second.to_string(), Level0).await;
            assert_eq!(dashboard.texts(1).await, [second.to_string()]);
            wait(1).await;
        }
        let syncs = syncs(last) - before;
        assert!((9..=syncs_max).contains(&syncs), "{syncs} syncs with {count} listeners");
    }
}

#[tokio::test(start_paused = true)]
async fn retained_message_with_qos_0_survives_a_later_power_failure() {
    for is_followed_by_qos_1 in [false, true] {
        let mut site = Site::new();
        let listener = site.stored().await;
        let mut sensor = Client::connect(&listener, clean("sensor")).await;
        wait(60).await;
        let publish = sensor.message("state", "on", Level0);
        sensor.send(Publish { retain: true, ..publish }).await;
        if is_followed_by_qos_1 {
            sensor.publish("other", "", Level1).await;
        } else {
            wait(32).await;
        }
        let listener = site.restart(listener).await;
        assert_eq!(Client::subscriber(&listener, clean("panel"), "state", Level0).await.rest().await, ["on"]);
    }
}
