//! Tests of a client that connects again while the listener still has its previous connection.

use mqtt_proto::QoS::{Level0, Level1};
use mqtt_proto::v5::{Disconnect, Packet};
use tokio::time::Instant;

use crate::client::{Client, clean, persistent};
use crate::protocol::with_will;
use crate::site::{alone, numbers, wait};

#[tokio::test(start_paused = true)]
async fn packets_of_the_previous_connection_are_handled_first() {
    let listener = alone().await;
    let mut watcher = Client::subscriber(&listener, clean("watcher"), "#", Level0).await;
    let began = Instant::now();
    let mut previous = Client::connect(&listener, with_will(clean("meter"), 0)).await;
    for number in numbers(0..50) {
        // The task of the new connection is woken first.
        let mut next = Client::open(&listener);
        next.send(with_will(clean("meter"), 0)).await;
        let reading = previous.message("value", number, Level0);
        previous.send(reading).await;
        previous.send(Disconnect::new_normal()).await;
        assert!(matches!(next.packet().await, Some(Packet::Connack(_))));
        previous = next;
    }
    assert!(began.elapsed().is_zero(), "no timeout was needed");
    assert_eq!(watcher.rest().await, numbers(0..50));
}

#[tokio::test(start_paused = true)]
async fn will_of_a_half_open_connection_is_published_only_if_its_session_ends() {
    for (previous, next, expected) in [
        (persistent("device"), persistent("device"), &[][..]),
        (persistent("device"), clean("device"), &["gone"]),
        (clean("device"), persistent("device"), &["gone"]),
    ] {
        let listener = alone().await;
        let mut watcher = Client::subscriber(&listener, clean("watcher"), "status", Level1).await;
        let mut previous = Client::connect(&listener, with_will(previous, 0)).await;
        let began = Instant::now();
        let _next = Client::connect(&listener, with_will(next, 0)).await;
        assert!(began.elapsed().is_zero(), "no timeout was needed");
        assert_eq!(previous.dismissal().await, 0x8e);
        assert_eq!(watcher.rest().await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn connection_that_reads_none_of_its_replies_cannot_keep_its_client_id() {
    let listener = alone().await;
    let mut stuck = Client::connect(&listener, clean("device")).await;
    // The replies to these pings exceed the pipe and the listener's buffer, so that its input pauses.
    stuck.send_bytes(&b"\xc0\0".repeat(90_000)).await;
    wait(1).await;
    let mut next = Client::connect(&listener, clean("device")).await;
    next.publish("t", "", Level1).await;
    assert_eq!(listener.stats().clients, 1);
}
