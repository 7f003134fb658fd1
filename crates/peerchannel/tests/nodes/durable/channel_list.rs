//! Tests of the list of channels.

use std::time::Duration;

use peerchannel::{Channels, Limits, Mesh, SimulatedDisk};
use tokio::time::sleep;

use super::{join_via, kill, on, publish};
use crate::world::World;

/// Returns `NAME MESSAGES VALUES ARCHIVED` for each channel, and whether the list is complete.
async fn listed(mesh: &Mesh, pattern: &str) -> (Vec<String>, bool) {
    let list = mesh.list_channels(&Channels::Matching(pattern.parse().unwrap())).await.unwrap();
    assert!(list.channels.iter().all(|info| info.bytes > 0), "{list:?}");
    let rows =
        list.channels.iter().map(|it| format!("{} {} {} {}", it.name, it.messages, it.values, it.archived));
    (rows.collect(), list.complete)
}

#[tokio::test(start_paused = true)]
async fn channels_of_archives_and_of_memory_are_listed_once() {
    let mut world = World::new();
    let store = on(&SimulatedDisk::default()).keep("sensors/#".parse().unwrap(), Limits::default());
    let archive = world.join("archive").resolver("none").store_with(store).await.unwrap();
    let ann = join_via(&archive, world.join("ann")).await;
    let bob = join_via(&archive, world.join("bob")).await;
    publish(&ann, "sensors/hall", 0..3, 1).await;
    publish(&bob, "sensors/hall", 0..2, 1).await;
    for (key, value) in [("door", "open"), ("light", "on"), ("light", "")] {
        ann.channel("state").message(value).key(key).await.unwrap().committed().await.unwrap();
    }
    let reader = join_via(&archive, world.join("reader")).await;
    assert_eq!(listed(&reader, "#").await, (vec!["sensors/hall 5 0 5".into(), "state 3 1 0".into()], true));
    assert_eq!(listed(&reader, "+").await.0, ["state 3 1 0"]);

    kill(&world, archive);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(listed(&reader, "sensors/#").await, (vec!["sensors/hall 5 0 0".into()], false));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn list_of_several_pages_has_every_channel() {
    let mut world = World::new();
    let archive =
        world.join("archive").resolver("none").store_with(on(&SimulatedDisk::default())).await.unwrap();
    let reader = join_via(&archive, world.join("reader")).await;
    for number in 0..1100 {
        archive.channel(format!("c/{number}")).publish("x").await.unwrap();
    }
    publish(&archive, "c/0", 0..1, 1).await;
    sleep(Duration::from_secs(5)).await;
    let (rows, complete) = listed(&reader, "#").await;
    assert_eq!((rows.len(), rows[0].as_str(), complete), (1100, "c/0 2 0 2", true));
}

#[tokio::test(start_paused = true)]
async fn list_of_a_member_without_neighbors_is_incomplete() {
    let alone = World::new().join("alone").resolver("none").await.unwrap();
    assert_eq!(listed(&alone, "#").await, (Vec::new(), false));
}
