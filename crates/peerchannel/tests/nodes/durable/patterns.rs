//! Tests of subscriptions to channel patterns with wildcards.

use std::collections::BTreeSet;

use peerchannel::{History, HistoryError, Incoming, Limits, Mesh, SimulatedDisk, Subscription};

use super::{ALL, crash, expect, expect_nothing, join_via, kill, on, publish};
use crate::world::{World, next_message, within};

async fn matching(mesh: &Mesh, pattern: &str, history: History) -> Subscription {
    mesh.subscribe_matching(pattern).unwrap().history(history).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn wildcards_are_expanded_in_patterns_but_are_literal_in_channel_names() {
    let (ann, bob) = World::new().pair().await;
    let (mut level, mut rest) =
        (bob.subscribe_matching("s/+/t").unwrap(), bob.subscribe_matching("s/#").unwrap());
    let mut literal = bob.channel("s/#").subscribe();
    for (number, channel) in ["s/a/t", "s/a/h", "s", "x/a/t", "s/#", "s/b/t"].into_iter().enumerate() {
        within(ann.channel(channel).publish(number.to_string()).await.unwrap().committed()).await.unwrap();
    }
    expect(&mut level, [0, 5]).await;
    expect(&mut rest, [0, 1, 2, 4, 5]).await;
    expect(&mut literal, [4]).await;
    expect_nothing(&mut literal).await;
    assert!(bob.subscribe_matching("s/#/t").is_err());
}

#[tokio::test(start_paused = true)]
async fn subscription_to_a_pattern_gets_history_without_an_archive() {
    let mut world = World::new();
    let (ann, _bob) = world.pair().await;
    let set = async |channel: &str, number: u32| {
        within(ann.channel(channel).publish_keyed("k", number.to_string()).await.unwrap().committed())
            .await
            .unwrap();
    };
    for (number, channel) in (0..).zip(["s/a", "s/b", "other", "s/a"]) {
        set(channel, number).await;
    }
    let late = join_via(&ann, world.join("late")).await;
    expect(&mut matching(&late, "s/+", History::Last(2)).await, [1, 3]).await;
    expect(&mut matching(&late, "s/+", History::Latest).await, [3, 1]).await;
    let mut all = matching(&late, "s/+", ALL).await;
    expect(&mut all, [0, 1]).await;
    let cursor = all.cursor().unwrap();
    drop(all);
    set("s/c", 4).await;

    let mut resumed = matching(&late, "s/+", History::From(cursor.to_string().parse().unwrap())).await;
    expect(&mut resumed, [3, 4]).await;
    set("s/b", 5).await;
    expect(&mut resumed, [5]).await;
    expect_nothing(&mut resumed).await;
    let other = late.subscribe_matching("s/#").unwrap().history(History::From(cursor)).await;
    assert!(matches!(other, Err(HistoryError::OtherChannel { .. })));
}

#[tokio::test(start_paused = true)]
async fn reader_that_subscribed_while_alone_gets_the_messages_of_a_new_neighbor() {
    let mut world = World::new();
    let reader = world.join("reader").await.unwrap();
    let mut live = matching(&reader, "s/#", History::Last(0)).await;
    let ann = world.join("ann").resolver(crate::common::at(&reader)).await.unwrap();
    publish(&ann, "s/a", 0..3, 0).await;
    expect(&mut live, 0..3).await;
}

#[tokio::test(start_paused = true)]
async fn missing_archive_is_reported_even_if_an_unrelated_archive_answers() {
    let mut world = World::new();
    let keeping =
        |pattern: &str| on(&SimulatedDisk::default()).keep(pattern.parse().unwrap(), Limits::default());
    let orders = world.join("orders").store_with(keeping("orders")).await.unwrap();
    let sensors = join_via(&orders, world.join("sensors").store_with(keeping("s/#"))).await;
    let reader = join_via(&orders, world.join("reader")).await;
    kill(&world, sensors);
    assert!(matches!(
        within(matching(&reader, "s/+", ALL).await.next()).await,
        Some(Incoming::Incomplete(_))
    ));
}

mod full {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "large"]
    async fn ten_thousand_channels_are_delivered_archived_and_resumed_exactly() {
        const CHANNELS: u32 = 10_000;
        let (mut world, disk) = (World::new(), SimulatedDisk::default());
        let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
        let (ann, mut live) =
            (join_via(&archive, world.join("ann")).await, archive.subscribe_matching("s/#").unwrap());
        let mut published = Vec::new();
        for number in 0..CHANNELS {
            published
                .push(within(ann.channel(format!("s/{number}")).publish(number.to_string())).await.unwrap());
        }
        for message in published {
            within(message.stored(1)).await.unwrap();
        }
        publish(&ann, "s/0", CHANNELS..CHANNELS + 1, 1).await;
        let read = async |subscription: &mut Subscription, count, seen: &mut BTreeSet<String>| {
            for _ in 0..count {
                assert!(seen.insert(next_message(subscription).await.text().into_owned()));
            }
        };
        read(&mut live, CHANNELS + 1, &mut BTreeSet::new()).await;
        drop(live);
        kill(&world, ann);
        let disk = crash(&world, archive, &disk);

        let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
        let (bob, mut seen) = (join_via(&archive, world.join("bob")).await, BTreeSet::new());
        let mut all = matching(&bob, "s/+", ALL).await;
        read(&mut all, 6000, &mut seen).await;
        let cursor = all.cursor().unwrap().to_string().parse().unwrap();
        let mut rest = matching(&bob, "s/+", History::From(cursor)).await;
        read(&mut rest, CHANNELS + 1 - 6000, &mut seen).await;
        expect_nothing(&mut rest).await;
    }
}
