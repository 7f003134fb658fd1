//! Tests that headers and message ids reach every kind of reader, and that a retried publish counts once.

use std::time::Duration;

use peerchannel::channel::{Headers, MESSAGE_ID_WINDOW};
use peerchannel::error::HeaderError;
use peerchannel::{Config, History, Mesh, PublishError, Published, SimulatedDisk, Subscription};
use tokio::time::sleep;

use super::{ALL, Time, crash, expect, expect_nothing, history, join_via, on};
use crate::common::at;
use crate::world::{World, next_message, within};

/// Returns headers of the maximum size that identify a message.
fn headers_of(number: u32) -> Headers {
    let mut headers = Headers::new();
    headers.append("n", number.to_string()).unwrap();
    headers.append("n", "x".repeat(4096 - headers.size() - 9)).unwrap();
    headers
}

/// Publishes `number`, padded to at least `size` bytes, with its headers and an id.
async fn send(mesh: &Mesh, key: &'static str, number: u32, size: usize) -> Published {
    let mut payload = number.to_string().into_bytes();
    payload.resize(size.max(payload.len()), b' ');
    let message = mesh.channel("c").message(payload).key(key).id(format!("id-{number}"));
    within(message.headers(headers_of(number)).into_future()).await.unwrap()
}

/// Asserts that the next messages are `numbers`, as [`send`] published them.
async fn expect_sent(subscription: &mut Subscription, numbers: impl IntoIterator<Item = u32>) {
    for number in numbers {
        let message = next_message(subscription).await;
        assert_eq!(message.text().trim(), number.to_string());
        assert_eq!(message.id(), Some(&*format!("id-{number}")));
        assert_eq!(message.headers, headers_of(number));
    }
}

#[tokio::test(start_paused = true)]
async fn headers_reach_live_and_late_readers_at_every_size() {
    let mut world = World::new();
    let line = world.line(&["ann", "bob", "cy"]).await;
    let mut live = line[2].channel("c").subscribe();
    for (number, size) in (0..).zip([0, 0, 32 << 10, 100_000, 1 << 20]) {
        send(&line[0], "key", number, size).await;
    }
    line[0].channel("c").publish("5").await.unwrap();
    expect_sent(&mut live, 0..5).await;
    let plain = next_message(&mut live).await;
    assert_eq!((plain.id(), plain.headers.len()), (None, 0));

    let late = join_via(&line[2], world.join("di")).await;
    expect_sent(&mut history(&late, "c", ALL).await, 0..5).await;
    expect_sent(&mut history(&late, "c", History::Latest).await, [4]).await;
}

#[tokio::test(start_paused = true)]
async fn headers_survive_echo_and_a_lossless_backlog() {
    let (mut world, mut config) = (World::new(), Config::default());
    (config.subscription_items, config.mesh.echo) = (16, true);
    let ann = world.join("ann").config(config.clone()).await.unwrap();
    let bob = join_via(&ann, world.join("bob").config(config)).await;
    let readers = [&ann, &bob].map(|mesh| mesh.channel("c").subscribe().lossless());
    for number in 0..100 {
        send(&ann, "", number, 0).await;
    }
    sleep(Duration::from_secs(1)).await;
    for mut reader in readers {
        expect_sent(&mut reader, 0..100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn headers_survive_crashes_of_outbox_and_archive() {
    let (mut world, outbox, disk) = (World::new(), SimulatedDisk::default(), SimulatedDisk::default());
    let offline = world.join("sensor").store_with(on(&outbox).outbox_only()).await.unwrap();
    send(&offline, "", 0, 0).await;
    send(&offline, "key", 1, 0).await;
    assert!(offline.store_usage().await.unwrap().unwrap().outbox_bytes > 2 * 4096);
    let outbox = crash(&world, offline, &outbox);

    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let sensor = join_via(&archive, world.join("sensor").store_with(on(&outbox).outbox_only())).await;
    within(send(&sensor, "", 2, 0).await.stored(1)).await.unwrap();
    within(sensor.flush_outbox()).await.unwrap();
    assert_eq!(sensor.store_usage().await.unwrap().unwrap().outbox_bytes, 0);
    sensor.leave().await;
    let disk = crash(&world, archive, &disk);

    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let reader = join_via(&archive, world.join("reader")).await;
    expect_sent(&mut history(&reader, "c", ALL).await, 0..3).await;
    expect_sent(&mut history(&reader, "c", History::Latest).await, [1]).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_header_or_id_fails_the_publish() {
    let channel = World::new().join("ann").await.unwrap().channel("c");
    let check = async |message: peerchannel::channel::Publish, error| {
        assert_eq!(message.header("valid", "").await.unwrap_err(), PublishError::Header(error));
    };
    check(channel.message("x").header("", "v"), HeaderError::EmptyName).await;
    check(channel.message("x").id(""), HeaderError::IdLength { size: 0, limit: 128 }).await;
    let full = channel.message("x").headers(headers_of(0));
    check(full, HeaderError::TooLarge { size: 4109, limit: 4096 }).await;
}

#[tokio::test(start_paused = true)]
async fn repeated_id_counts_once_per_channel_and_window() {
    let (mut world, time) = (World::new(), Time::new());
    let reader = world.join("reader").wall_clock(time.clock(0)).await.unwrap();
    let ann = join_via(&reader, world.join("ann").wall_clock(time.clock(0))).await;
    let bob = join_via(&reader, world.join("bob").wall_clock(time.clock(0))).await;
    let mut all = reader.subscribe_all();
    for (mesh, channel, payload) in [(&ann, "c", "1"), (&ann, "c", "2"), (&bob, "c", "3"), (&bob, "d", "4")] {
        within(mesh.channel(channel).message(payload).id("x").await.unwrap().delivered()).await.unwrap();
    }
    sleep(MESSAGE_ID_WINDOW + Duration::from_secs(1)).await;
    ann.channel("c").message("5").id("x").await.unwrap();
    expect(&mut all, [1, 4, 5]).await;
    assert_eq!(reader.stats().await.unwrap().deduplicated, 2);
}

#[tokio::test(start_paused = true)]
async fn retry_counts_once_across_a_cursor_and_advances_it() {
    for has_archive in [false, true] {
        let (mut world, disk) = (World::new(), SimulatedDisk::default());
        let holder = world.join("holder");
        let holder = if has_archive { holder.store_with(on(&disk)) } else { holder }.await.unwrap();
        let (ann, bob) =
            (join_via(&holder, world.join("ann")).await, join_via(&holder, world.join("bob")).await);
        within(send(&ann, "", 1, 0).await.delivered()).await.unwrap();
        let mut reader = history(&holder, "c", ALL).await;
        expect_sent(&mut reader, [1]).await;
        let saved = reader.cursor().unwrap().to_string();

        within(send(&bob, "", 1, 0).await.delivered()).await.unwrap();
        let mut reader = history(&holder, "c", History::From(saved.parse().unwrap())).await;
        expect_nothing(&mut reader).await;

        // Without its ids, the cursor still counts the retry as read.
        let mut cursor = reader.cursor().unwrap();
        assert_eq!(cursor.take_message_ids().len(), 1);
        send(&bob, "", 2, 0).await;
        expect_sent(&mut history(&holder, "c", History::From(cursor)).await, [2]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn latest_reader_follows_a_retry_only_if_it_changes_the_value() {
    let (ann, bob) = World::new().pair().await;
    let (mut all, mut latest) = (bob.channel("c").subscribe(), history(&bob, "c", History::Latest).await);
    while within(latest.next_in_history()).await.is_some() {}
    for number in [1, 1, 2, 1] {
        within(send(&ann, "key", number, 0).await.committed()).await.unwrap();
    }
    expect_sent(&mut all, [1, 2]).await;
    expect_sent(&mut latest, [1, 2, 1]).await;
    expect_nothing(&mut all).await;
    expect_nothing(&mut latest).await;
}

#[tokio::test(start_paused = true)]
async fn republished_value_keeps_headers_and_wins_despite_its_id() {
    let (mut world, time, disk) = (World::new(), Time::new(), SimulatedDisk::default());
    let archive = world.join("archive").wall_clock(time.clock(0)).store_with(on(&disk)).await.unwrap();
    let (mut all, mut latest) =
        (archive.channel("c").subscribe(), history(&archive, "c", History::Latest).await);
    let ahead = join_via(&archive, world.join("ahead").wall_clock(time.clock(120))).await;
    within(send(&ahead, "key", 1, 0).await.stored(1)).await.unwrap();
    sleep(Duration::from_secs(5)).await;

    let bob = world.join("bob").wall_clock(time.clock(0)).resolver(at(&archive)).await.unwrap();
    world.network.silence(bob.local_address());
    let published = send(&bob, "key", 2, 0).await;
    world.network.restore(bob.local_address());
    within(published.stored(1)).await.unwrap();

    expect_sent(&mut latest, [1, 2]).await;
    expect_sent(&mut all, [1, 2]).await;
    expect_nothing(&mut all).await;
    assert_eq!(archive.stats().await.unwrap().deduplicated, 1, "the value was published again");
}
