//! Tests of large messages with full nodes, including the crash of a forwarder.

use std::time::Duration;

use peerchannel::{Config, Incoming, Join, Mesh, Priority, Role, Subscription};

use crate::common::{at, join, next_message, within};
use crate::world::World;

const MIB: usize = 1 << 20;

/// Returns a configuration for messages of up to 20 MiB.
fn config() -> Config {
    let mut config = Config::default();
    config.mesh.max_message = 20 * MIB;
    config.mesh.retention_bytes = 80 * MIB;
    config.mesh.hold_back_bytes = 20 * MIB;
    // Allows further publishes while a large message is in flight.
    config.mesh.publish_window_bytes = 40 * MIB;
    config.mesh.held_alone_bytes = 20 * MIB;
    config
}

/// Starts `count` nodes and waits until they form a full mesh.
async fn nodes(count: usize, mut join: impl FnMut() -> Join) -> Vec<Mesh> {
    let first = join().config(config()).await.unwrap();
    let mut nodes = vec![first.clone()];
    for _ in 1..count {
        nodes.push(join().config(config()).resolver(at(&first)).await.unwrap());
    }
    within(async {
        for node in &nodes {
            while node.stats().await.unwrap().mesh.neighbors + 1 < count as u64 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    })
    .await;
    nodes
}

/// Returns a 20 MiB payload with a repeating byte pattern. The pattern's length is prime, so that the
/// payload's chunks differ from each other.
fn body() -> Vec<u8> {
    const PERIOD: usize = 32_749;
    let period: Vec<u8> = (0..PERIOD).map(|at| (at >> 7) as u8 ^ at as u8).collect();
    let mut body = period.repeat((20 * MIB).div_ceil(PERIOD));
    body.truncate(20 * MIB);
    body
}

async fn next_gap_free(inbox: &mut Subscription) -> Vec<u8> {
    match within(inbox.next()).await {
        Some(Incoming::Message(message)) => message.payload.to_vec(),
        other => panic!("not a message: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn distant_custodian_commits_a_message_that_is_too_large_for_the_neighboring_one() {
    let mut world = World::new();
    let publisher = world.behind(None, "publisher").role(Role::Transient).await.unwrap();
    let mut small = Config::default();
    small.mesh.max_message = 1000;
    small.mesh.hold_back_bytes = 100_000;
    let _small = world.behind(Some(&publisher), "small").config(small).role(Role::Custodian).await.unwrap();
    let relay = world.behind(Some(&publisher), "relay").role(Role::Transient).await.unwrap();
    let distant = world.behind(Some(&relay), "distant").role(Role::Custodian).await.unwrap();
    world.network.block(publisher.local_address(), distant.local_address());
    tokio::time::sleep(Duration::from_secs(5)).await;
    let published = publisher.channel("c").publish(vec![0; 300_000]).await.unwrap();
    tokio::time::timeout(Duration::from_secs(5), published.committed()).await.unwrap().unwrap();
}

/// Runs in virtual time, so that the transfer cannot finish before the crash.
#[tokio::test(start_paused = true)]
async fn large_message_survives_forwarder_crash_mid_transfer() {
    let mut world = World::new();
    let mut nodes = nodes(6, || world.join("node")).await;
    let mut inboxes: Vec<Subscription> =
        nodes[1..].iter().map(|node| node.channel("pictures").subscribe()).collect();
    let body = body();
    let publisher = nodes[0].clone();
    publisher.channel("pictures").publish(body.clone()).await.unwrap();
    publisher.channel("pictures").publish("after it").await.unwrap();
    // A node that forwards chunks crashes during the transfer.
    let victim = nodes.remove(3);
    within(async {
        while victim.stats().await.unwrap().bytes_in < 2 * MIB as u64 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    world.network.silence(victim.local_address());
    assert!(inboxes.iter_mut().all(|inbox| inbox.try_next().is_none()), "the kill came too late");
    drop((victim, inboxes.remove(2)));
    for inbox in &mut inboxes {
        assert!(next_gap_free(inbox).await == body, "byte for byte");
        assert_eq!(next_gap_free(inbox).await, b"after it");
        assert!(inbox.try_next().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_small_message_of_another_channel_overtakes_a_large_one() {
    let nodes = nodes(3, || join("overtake")).await;
    let mut inbox = nodes[1].subscribe_all();
    nodes[0].channel("pictures").publish(body()).await.unwrap();
    nodes[0].channel("chat").publish(vec![7; 64]).await.unwrap();
    assert_eq!(next_message(&mut inbox).await.payload.len(), 64);
    assert_eq!(next_message(&mut inbox).await.payload.len(), 20 * MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn background_publisher_does_not_block_other_channels() {
    let nodes = nodes(2, || join("background")).await;
    let mut inbox = nodes[1].channel("chat").subscribe();
    let (logs, chat) = (nodes[0].channel("logs"), nodes[0].channel("chat"));
    logs.set_priority(Priority::Background).await.unwrap();
    let writer = logs.clone();
    let writer = tokio::spawn(async move { while writer.publish(vec![0; 64 << 10]).await.is_ok() {} });
    // Fills the window until the background channel is blocked.
    within(async { while logs.try_publish(vec![0; 64 << 10]).await.is_ok() {} }).await;
    chat.try_publish("hello").await.expect("half of the window is left to the others");
    assert_eq!(next_gap_free(&mut inbox).await, b"hello");
    writer.abort();
}
