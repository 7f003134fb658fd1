//! Tests of the directives of `mosquitto.conf` about what a session queues.

use std::ops::Range;
use std::time::Duration;

use mqtt_proto::QoS::{self, Level0, Level1, Level2};
use peerchannel::store::SimulatedDisk;
use tokio::time::sleep;

use crate::client::{Client, clean, persistent};
use crate::site::{Listener, Site, configured, numbers, wait};

/// Leaves a persistent session named `reader`.
async fn subscribe_and_leave(listener: &Listener) {
    Client::subscriber(listener, persistent("reader"), "t/#", Level2).await.disconnect().await;
}

/// Publishes numbers, in two topics by turns.
async fn publish(listener: &Listener, range: Range<usize>, qos: QoS) {
    let mut client = Client::connect(listener, clean("publisher")).await;
    for number in range {
        client.publish(&format!("t/{}", number % 2), number.to_string(), qos).await;
    }
    wait(1).await;
}

#[tokio::test(start_paused = true)]
async fn absent_client_gets_the_oldest_messages_that_fit_its_limits() {
    for (directives, count) in [
        ("", 30),
        ("max_queued_messages 0\nmax_queued_bytes 0", 30),
        ("max_queued_messages 5", 5),
        ("max_queued_bytes 13", 12),
        ("max_queued_messages 20\nmax_queued_bytes 3", 3),
    ] {
        let listener = Site::new().listener_with(None, configured(directives)).await;
        subscribe_and_leave(&listener).await;
        for absences in 1..=2 {
            publish(&listener, 0..30, Level1).await;
            let mut reader = Client::resume(&listener, "reader").await;
            assert_eq!(reader.rest().await, numbers(0..count), "{directives}");
            assert_eq!(listener.stats().lost, absences * (30 - count as u64), "{directives}");
            reader.disconnect().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn connected_client_loses_nothing_to_the_limits() {
    let listener = Site::new().listener_with(None, configured("max_queued_messages 5")).await;
    subscribe_and_leave(&listener).await;
    publish(&listener, 0..10, Level1).await;
    let mut reader = Client::resume(&listener, "reader").await;
    publish(&listener, 10..400, Level1).await;
    assert_eq!(reader.rest().await, [numbers(0..5), numbers(10..400)].concat());
}

#[tokio::test(start_paused = true)]
async fn backlog_of_a_connected_client_survives_its_reconnect() {
    for restarts in [false, true] {
        let (mut site, options) = (Site::new(), configured("max_queued_messages 5"));
        let mut listener = site.listener_with(Some(SimulatedDisk::default()), options.clone()).await;
        let reader = Client::subscriber(&listener, persistent("reader"), "t/#", Level1).await;
        let mut publisher = Client::connect(&listener, clean("publisher")).await;
        // These are more than its queue holds.
        for number in 0..30 {
            publisher.publish("t/0", format!("{number}{}", " ".repeat(900_000)), Level1).await;
        }
        wait(1).await;
        drop(reader);
        wait(3).await;
        if restarts {
            listener = site.listener_with(site.kill(listener), options).await;
        }
        let texts = Client::resume(&listener, "reader").await.rest().await;
        assert_eq!(texts.iter().map(|text| text.trim_end()).collect::<Vec<_>>(), numbers(0..30));
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_of_a_connected_client_follows_it_to_another_listener() {
    let (mut site, options) = (Site::new(), configured("max_queued_messages 5"));
    let first = site.listener_with(None, options.clone()).await;
    let second = site.listener_with(None, options).await;
    let _half_open = Client::subscriber(&first, persistent("reader"), "t/#", Level1).await;
    publish(&first, 0..20, Level1).await;
    assert_eq!(Client::resume(&second, "reader").await.rest().await, numbers(0..20));
}

#[tokio::test(start_paused = true)]
async fn limit_holds_across_a_restart() {
    let (mut site, options) = (Site::new(), configured("max_queued_messages 5"));
    let listener = site.listener_with(Some(SimulatedDisk::default()), options.clone()).await;
    subscribe_and_leave(&listener).await;
    publish(&listener, 0..3, Level2).await;
    let listener = site.listener_with(site.kill(listener), options).await;
    publish(&listener, 3..10, Level2).await;
    let mut reader = Client::resume(&listener, "reader").await;
    publish(&listener, 10..20, Level2).await;
    assert_eq!(reader.rest().await, [numbers(0..5), numbers(10..20)].concat());
    assert_eq!(listener.stats().lost, 5);
}

#[tokio::test(start_paused = true)]
async fn dropped_messages_do_not_return_at_another_listener() {
    let (mut site, options) = (Site::new(), configured("max_queued_messages 5"));
    let first = site.listener_with(None, options.clone()).await;
    let second = site.listener_with(None, options).await;
    subscribe_and_leave(&first).await;
    publish(&first, 0..20, Level1).await;
    let mut reader = Client::resume(&first, "reader").await;
    assert_eq!(reader.texts(5).await, numbers(0..5));
    reader.disconnect().await;
    // The session's record reaches the other listener, but no checkpoint is taken.
    sleep(Duration::from_millis(50)).await;
    let mut reader = Client::resume(&second, "reader").await;
    publish(&second, 20..22, Level1).await;
    assert_eq!(reader.rest().await, numbers(20..22));
}

#[tokio::test(start_paused = true)]
async fn qos0_messages_wait_for_an_absent_client_on_request() {
    for (directives, expected, lost) in [
        ("queue_qos0_messages false", 3..6, 0),
        ("queue_qos0_messages true", 0..9, 0),
        ("queue_qos0_messages true\nmax_queued_messages 4", 0..4, 5),
    ] {
        let listener = Site::new().listener_with(None, configured(directives)).await;
        subscribe_and_leave(&listener).await;
        publish(&listener, 0..3, Level0).await;
        publish(&listener, 3..6, Level1).await;
        publish(&listener, 6..9, Level0).await;
        let texts = Client::resume(&listener, "reader").await.rest().await;
        assert_eq!((texts, listener.stats().lost), (numbers(expected), lost), "{directives}");
    }
}

#[tokio::test(start_paused = true)]
async fn qos0_messages_that_a_moving_session_leaves_behind_are_counted() {
    let (mut site, options) = (Site::new(), configured("queue_qos0_messages true"));
    let first = site.listener_with(None, options.clone()).await;
    let second = site.listener_with(None, options).await;
    subscribe_and_leave(&first).await;
    publish(&first, 0..3, Level0).await;
    publish(&first, 3..5, Level1).await;
    let texts = Client::resume(&second, "reader").await.rest().await;
    assert_eq!((texts, first.stats().lost), (numbers(3..5), 3));
}
