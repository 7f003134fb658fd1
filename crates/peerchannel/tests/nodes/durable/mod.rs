//! Tests of archives, storage receipts, the outbox and channel patterns, on a simulated network with failing
//! disks.

mod archives;
mod catch_up;
mod channel_list;
mod cursors;
mod headers;
mod outbox;
mod patterns;
mod scripts;
mod store;
mod values;

use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::{History, Join, Mesh, SimulatedDisk, StoreOptions, Subscription};
use tokio::time::Instant;

use crate::common::at;
use crate::world::{World, next_message, within};

/// Requests the complete history.
const ALL: History = History::Last(u32::MAX);

/// The reference wall time of a test, which follows virtual time.
#[derive(Clone, Copy)]
struct Time(Instant);

impl Time {
    fn new() -> Self {
        Self(Instant::now())
    }

    /// Returns a wall clock that is `ahead` seconds fast.
    fn clock(self, ahead: i64) -> impl Fn() -> SystemTime + use<> {
        move || UNIX_EPOCH + Duration::from_secs((1_800_000_000 + ahead).unsigned_abs()) + self.0.elapsed()
    }
}

fn on(disk: &SimulatedDisk) -> StoreOptions {
    StoreOptions::on_disk(disk.clone())
}

/// Joins through `member`, and waits until the member list is known.
async fn join_via(member: &Mesh, join: Join) -> Mesh {
    let mesh = join.resolver(at(member)).await.unwrap();
    within(mesh.wait_members()).await.unwrap();
    mesh
}

/// Simulates a power failure of a node. Returns its disk without the unsynced writes.
fn crash(world: &World, mesh: Mesh, disk: &SimulatedDisk) -> SimulatedDisk {
    kill(world, mesh);
    disk.crash(|| false)
}

fn kill(world: &World, mesh: Mesh) {
    world.network.silence(mesh.local_address());
    drop(mesh);
}

/// Publishes each of `numbers` as a message, and waits until `copies` archives have stored each message.
async fn publish(mesh: &Mesh, channel: &str, numbers: Range<u32>, copies: usize) {
    let mut published = Vec::new();
    for number in numbers {
        published.push(within(mesh.channel(channel).publish(number.to_string())).await.unwrap());
    }
    for message in published {
        within(message.stored(copies)).await.unwrap();
    }
}

async fn history(mesh: &Mesh, channel: &str, history: History) -> Subscription {
    mesh.channel(channel).subscribe().history(history).await.unwrap()
}

/// Asserts that the subscription's next items are messages whose payloads are `numbers`, in order.
async fn expect(subscription: &mut Subscription, numbers: impl IntoIterator<Item = u32>) {
    for number in numbers {
        assert_eq!(next_message(subscription).await.text().trim(), number.to_string());
    }
}

async fn expect_nothing(subscription: &mut Subscription) {
    let next = tokio::time::timeout(Duration::from_secs(20), subscription.next()).await;
    assert!(next.is_err(), "{next:?}");
}
