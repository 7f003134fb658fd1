//! Tests of nodes that also work as a mesh of one.

use std::time::Duration;

use peerchannel::{History, JoinError, Limits, Mesh, SimulatedDisk, StoreOptions};
use peerchannel_work::Group;
use tokio::time::sleep;

use crate::world::{World, next_message, within};

async fn texts(mesh: &Mesh, history: History) -> Vec<String> {
    let mut inbox = mesh.subscribe_matching("#").unwrap().history(history).await.unwrap();
    let mut texts = Vec::new();
    while let Some(item) = within(inbox.next_in_history()).await {
        texts.push(item.message().unwrap().text().into_owned());
    }
    texts
}

#[tokio::test(start_paused = true)]
async fn standalone_node_publishes_beyond_its_buffers_and_then_to_a_newcomer() {
    let mut world = World::new();
    let alone = world.behind(None, "alone").standalone().await.unwrap();
    for index in 0..600 {
        let channel = alone.channel(format!("c/{}", index % 100));
        within(channel.publish(vec![0; 30_000]).await.unwrap().committed()).await.unwrap();
    }
    sleep(Duration::from_secs(5)).await;
    let newcomer = world.behind(Some(&alone), "newcomer").await.unwrap();
    let mut inbox = newcomer.channel("c/1").subscribe();
    within(alone.wait_online()).await.unwrap();
    within(alone.channel("c/1").publish("hello")).await.unwrap();
    assert_eq!(next_message(&mut inbox).await.text(), "hello");
}

#[tokio::test(start_paused = true)]
async fn standalone_node_commits_its_messages_once_its_custodian_has_failed() {
    let mut world = World::new();
    let node = world.behind(None, "node").standalone().await.unwrap();
    let custodian = world.behind(Some(&node), "custodian").await.unwrap();
    let _inbox = custodian.channel("c").subscribe();
    sleep(Duration::from_secs(5)).await;
    world.network.silence(custodian.local_address());
    let published = node.channel("c").publish("hello").await.unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(2), published.committed()).await.is_err());
    tokio::time::timeout(Duration::from_secs(30), published.committed()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn standalone_archive_serves_its_own_messages_after_a_crash() {
    let (mut world, disk) = (World::new(), SimulatedDisk::default());
    let first = world.behind(None, "first").standalone().store_with(StoreOptions::on_disk(disk.clone()));
    let first = first.await.unwrap();
    for (key, text) in [("", "event"), ("key", "value")] {
        let published = first.channel("c").message(text).key(key).now().unwrap().unwrap();
        within(published.stored(1)).await.unwrap();
    }
    let store = StoreOptions::on_disk(disk.crash(|| false));
    let second = world.behind(None, "second").standalone().store_with(store).await.unwrap();
    assert_eq!(texts(&second, History::Last(10)).await, ["event", "value"]);
    assert_eq!(texts(&second, History::Latest).await, ["value"]);
}

#[tokio::test(start_paused = true)]
async fn consumer_group_runs_on_a_standalone_node_and_restarts_without_its_progress() {
    let mesh = World::new().behind(None, "alone").standalone().await.unwrap();
    mesh.channel("jobs").publish("job").await.unwrap();
    let group = Group::new(&mesh, "workers").channel("jobs");
    for _ in 0..2 {
        let mut consumer = group.clone().join().unwrap();
        let job = within(consumer.next_job()).await.unwrap();
        assert_eq!(job.text(), "job");
        job.ack();
        within(consumer.close()).await.unwrap();
        within(group.delete_progress()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn standalone_archive_empties_its_outbox_if_it_keeps_the_channels_in_it() {
    for (kept, is_emptied) in [("orders", true), ("other", false)] {
        let (mut world, disk) = (World::new(), SimulatedDisk::default());
        let script = world.behind(None, "script").store_with(StoreOptions::on_disk(disk.clone()));
        let script = script.await.unwrap();
        script.channel("orders").publish("order").await.unwrap();
        script.leave().await;

        let store =
            StoreOptions::on_disk(disk.crash(|| false)).keep(kept.parse().unwrap(), Limits::default());
        let alone = world.behind(None, "alone").standalone().store_with(store).await.unwrap();
        let flushed = tokio::time::timeout(Duration::from_secs(60), alone.flush_outbox()).await;
        assert_eq!(flushed.is_ok(), is_emptied, "{kept}");
        assert_eq!(texts(&alone, History::Last(10)).await.len(), usize::from(is_emptied));
    }
}

#[tokio::test(start_paused = true)]
async fn standalone_node_refuses_an_outbox() {
    let store = StoreOptions::on_disk(SimulatedDisk::default()).outbox_only();
    let joined = World::new().behind(None, "alone").standalone().store_with(store).await;
    assert!(matches!(joined, Err(JoinError::StandaloneOutbox)));
}
