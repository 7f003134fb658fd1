//! Tests of the wills that are published late, because their listener has failed.

use mqtt_proto::QoS::{Level0, Level1};
use mqtt_proto::v5::Connect;

use crate::client::{Client, clean};
use crate::protocol::with_will;
use crate::site::{Site, wait};

fn device(id: &str, is_retained: bool) -> Connect {
    let mut connect = with_will(clean(id), 0);
    connect.last_will.as_mut().unwrap().retain = is_retained;
    connect
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn will_is_dropped_if_its_device_has_returned_with_another_client_id() {
    for (is_retained, has_second_listener) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut site = Site::new();
        let first = site.stored().await;
        let second = if has_second_listener { Some(site.stored().await) } else { None };
        let mut old = Client::connect(&first, device("old", is_retained)).await;
        old.retain("status", "online").await;
        wait(2).await;
        let disk = site.kill(first);
        let listener = match second {
            Some(second) => second,
            None => site.listener(disk).await,
        };
        let _new = Client::connect(&listener, device("new", is_retained)).await;
        let mut watcher = Client::subscriber(&listener, clean("watcher"), "status", Level1).await;
        wait(60).await;
        assert_eq!(watcher.rest().await, ["online"], "{is_retained} {has_second_listener}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn will_replaces_a_retained_message_unless_that_was_written_after_the_failure() {
    for (is_rewritten, expected) in [(false, "gone"), (true, "newer")] {
        let mut site = Site::new();
        let (first, second) = (site.stored().await, site.stored().await);
        let _device = Client::connect(&first, device("device", true)).await;
        let mut other = Client::connect(&second, clean("other")).await;
        wait(1).await;
        other.retain("status", "older").await;
        wait(300).await;
        site.kill(first);
        if is_rewritten {
            other.retain("status", "newer").await;
        }
        wait(60).await;
        assert_eq!(Client::subscriber(&second, clean(""), "status", Level0).await.rest().await, [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn will_replaces_what_its_own_device_has_just_retained() {
    let mut site = Site::new();
    let listener = site.stored().await;
    let mut client = Client::connect(&listener, device("device", true)).await;
    wait(2).await;
    client.retain("status", "online").await;
    let listener = site.restart(listener).await;
    wait(30).await;
    assert_eq!(Client::subscriber(&listener, clean(""), "status", Level0).await.rest().await, ["gone"]);
}

#[tokio::test(start_paused = true)]
async fn returning_device_stands_for_only_one_of_several_equal_wills() {
    let mut site = Site::new();
    let listener = site.stored().await;
    let mut devices = Vec::new();
    for id in ["a", "b", "c"] {
        devices.push(Client::connect(&listener, device(id, false)).await);
    }
    wait(2).await;
    let listener = site.restart(listener).await;
    let _returned = Client::connect(&listener, device("d", false)).await;
    let mut watcher = Client::subscriber(&listener, clean("watcher"), "status", Level1).await;
    wait(30).await;
    assert_eq!(watcher.rest().await, ["gone", "gone"]);
}
