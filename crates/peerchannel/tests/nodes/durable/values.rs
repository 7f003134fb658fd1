//! Latest values are convergent registers.
//!
//! A node's wall clock starts at the real time and then follows virtual time, so a node that has run for a
//! while is ahead of a new one.

use std::time::Duration;

use peerchannel::{History, Mesh, SimulatedDisk};
use tokio::time::sleep;

use super::{beside, crash, expect, expect_nothing, history, kill, on};
use crate::common::at;
use crate::world::{World, next_message, within};

async fn write(mesh: &Mesh, value: &'static str) {
    within(mesh.channel("v").publish_keyed("key", value).await.unwrap().stored(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_later_write_supersedes_one_from_a_clock_that_is_ahead() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let ahead = beside(&archive, world.join("ahead")).await;
    sleep(Duration::from_secs(600)).await;
    write(&ahead, "1").await;
    kill(&world, ahead);
    let disk = crash(&world, archive, &disk);
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    write(&world.join("ann").resolver(at(&archive)).await.unwrap(), "2").await;
    expect(&mut history(&archive, "v", History::Latest).await, [2]).await;
}

#[tokio::test(start_paused = true)]
async fn an_old_value_from_an_outbox_does_not_revive_a_deleted_key() {
    let (mut world, outbox) = (World::new(), SimulatedDisk::default());
    let offline = world.join("sensor").store_with(on(&outbox).outbox_only()).await.unwrap();
    offline.channel("v").publish_keyed("key", "1").await.unwrap();
    let outbox = crash(&world, offline, &outbox);
    let archive = world.join("archive").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let ann = beside(&archive, world.join("ann")).await;
    sleep(Duration::from_secs(10)).await;
    write(&ann, "").await;
    let mut running = history(&ann, "v", History::Latest).await;

    let sensor = world.join("sensor").store_with(on(&outbox).outbox_only()).resolver(at(&ann)).await.unwrap();
    world.network.silence(sensor.local_address());
    sleep(Duration::from_secs(60)).await;
    world.network.restore(sensor.local_address());
    within(sensor.flush_outbox()).await.unwrap();
    expect_nothing(&mut running).await;
    expect_nothing(&mut history(&ann, "v", History::Latest).await).await;
}

#[tokio::test(start_paused = true)]
async fn default_memory_holds_12500_small_values() {
    let mut world = World::new();
    let (ann, bob) = world.pair().await;
    for key in 0..12_500 {
        ann.channel("v").publish_keyed(format!("building/sensor-{key:05}"), key.to_string()).await.unwrap();
    }
    sleep(Duration::from_secs(10)).await;
    let mut values = history(&bob, "v", History::Latest).await;
    for key in 0..12_500 {
        assert_eq!(next_message(&mut values).await.text(), key.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_listed_value_does_not_rewind_the_cursor() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let ann = beside(&archive, world.join("ann")).await;
    ann.channel("v").publish_keyed("z", "1").await.unwrap();
    write(&ann, "2").await;
    kill(&world, ann);
    let disk = crash(&world, archive, &disk);
    let archive = world.join("archive").store_with(on(&disk)).await.unwrap();
    let bob = beside(&archive, world.join("bob")).await;
    let mut values = history(&bob, "v", History::Latest).await;
    expect(&mut values, [2, 1]).await;
    expect_nothing(&mut history(&bob, "v", History::From(values.cursor().unwrap())).await).await;
}
