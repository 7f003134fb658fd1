//! Tests of publishes that wait for a neighbor, and of flushing before a leave.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use peerchannel::error::FlushError;
use peerchannel::{Bytes, Channels, Mesh, Role, SimulatedDisk, StoreOptions, Subscription};
use tokio::time::{Instant, sleep, timeout};

use crate::world::{World, next_message, within};

const LIMIT: Duration = Duration::from_secs(60);

/// Forty of these exceed the offline buffer, and take 6 s on a line of 10 Mbit/s.
fn large(number: u8) -> Bytes {
    vec![number; 200_000].into()
}

async fn assert_has_all(inbox: &mut Subscription) {
    for number in 0..40 {
        assert_eq!(next_message(inbox).await.payload[0], number);
    }
}

/// Returns a standalone node, and its only neighbor, which takes no custody.
async fn standalone_pair(world: &mut World) -> (Mesh, Mesh) {
    let sender = world.behind(None, "sender").standalone().await.unwrap();
    let reader = world.behind(Some(&sender), "reader").role(Role::Transient).await.unwrap();
    within(reader.wait_members()).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    (sender, reader)
}

#[tokio::test(start_paused = true)]
async fn publishes_that_wait_for_a_neighbor_keep_their_order_and_are_flushed() {
    let mut world = World::new();
    let sender = world.behind(None, "sender").await.unwrap();
    world.network.set_line(sender.local_address(), 10_000_000, 10_000_000);
    let channel = sender.channel("c");
    let mut publishes: Vec<_> =
        (0..40).map(|number| channel.message(large(number)).wait_online(LIMIT).into_future()).collect();
    publishes.retain_mut(|publish| publish.now_or_never().map(Result::unwrap).is_none());
    assert!(channel.message("overtakes").now().unwrap().is_none());
    // The order of the first polls counts, and not that of the later ones.
    publishes.reverse();
    let publishing = tokio::spawn(try_join_all(publishes));

    sleep(Duration::from_secs(3)).await;
    let reader = world.behind(Some(&sender), "reader").await.unwrap();
    let mut inbox = reader.channel("c").subscribe();
    assert_eq!(sender.flush_and_leave(LIMIT).await, Ok(()));
    publishing.await.unwrap().unwrap();
    assert_has_all(&mut inbox).await;
}

#[tokio::test(start_paused = true)]
async fn waits_of_queued_publishes_do_not_add_up() {
    let alone = World::new().behind(None, "alone").await.unwrap();
    let (channel, began) = (alone.channel("c"), Instant::now());
    let publish = |number| channel.message(large(number)).wait_online(LIMIT).into_future();
    let results = futures_util::future::join_all((0..40).map(publish)).await;
    assert_eq!(results.last().unwrap().as_ref().unwrap_err().code(), "held_full");
    assert_eq!(began.elapsed().as_secs(), LIMIT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn last_member_leaves_at_once_with_the_messages_of_others() {
    let (ann, bob) = World::new().pair().await;
    ann.channel("c").publish("hello").await.unwrap();
    assert_eq!(ann.flush_and_leave(LIMIT).await, Ok(()));
    let began = Instant::now();
    assert_eq!(bob.flush_and_leave(LIMIT).await, Ok(()));
    assert!(began.elapsed() < Duration::from_secs(2));
}

#[tokio::test(start_paused = true)]
async fn lone_node_reports_its_messages_but_not_the_notices_of_a_component() {
    let alone = World::new().behind(None, "alone").await.unwrap();
    alone.channel("notices").exempt_from_flush();
    alone.channel("notices").publish("notice").await.unwrap();
    assert_eq!(within(alone.flush()).await, Ok(()));
    for channel in ["a", "a", "b"] {
        alone.channel(channel).publish("message").await.unwrap();
    }
    let error = alone.flush_and_leave(LIMIT).await.unwrap_err();
    assert_eq!((error.uncommitted, error.is_stored), (3, false));
    assert!(matches!(alone.flush().await, Err(FlushError::Left(_))));
}

#[tokio::test(start_paused = true)]
async fn uncommitted_message_in_the_outbox_is_reported_as_stored() {
    let mut world = World::new();
    let reader = world.behind(None, "reader").role(Role::Transient).await.unwrap();
    let outbox = StoreOptions::on_disk(SimulatedDisk::default()).outbox_only();
    let sender = world.behind(Some(&reader), "sender").store_with(outbox).await.unwrap();
    within(sender.wait_members()).await.unwrap();
    sender.channel("c").publish("message").await.unwrap();
    let error = sender.flush_and_leave(LIMIT).await.unwrap_err();
    assert_eq!((error.uncommitted, error.is_stored), (1, true));
}

#[tokio::test(start_paused = true)]
async fn flush_sends_what_the_outbox_has_queued_but_waits_for_no_archive() {
    let mut world = World::new();
    let outbox = StoreOptions::on_disk(SimulatedDisk::default()).outbox_only().require_archive(Channels::All);
    let sender = world.behind(None, "sender").store_with(outbox).await.unwrap();
    assert_eq!(within(sender.flush()).await, Ok(()));
    sender.channel("c").publish("queued").await.unwrap();
    assert!(timeout(LIMIT, sender.flush()).await.is_err());

    let reader = world.behind(Some(&sender), "reader").await.unwrap();
    let mut inbox = reader.channel("c").subscribe();
    assert_eq!(within(sender.flush()).await, Ok(()));
    assert_eq!(next_message(&mut inbox).await.text(), "queued");
    assert!(timeout(LIMIT, sender.flush_outbox()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn node_leaves_although_the_caller_stops_waiting_for_its_flush() {
    let alone = World::new().behind(None, "alone").await.unwrap();
    alone.channel("c").publish("message").await.unwrap();
    assert!(timeout(LIMIT / 2, alone.flush_and_leave(LIMIT)).await.is_err());
    sleep(LIMIT).await;
    assert!(alone.members().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn standalone_node_that_leaves_at_once_reports_what_has_not_arrived() {
    for count in [1, 20] {
        let mut world = World::new();
        let (sender, _reader) = standalone_pair(&mut world).await;
        world.network.set_line(sender.local_address(), 10_000_000, 10_000_000);
        for number in 0..count {
            sender.channel("c").publish(large(number)).await.unwrap();
        }
        let began = Instant::now();
        let lost =
            sender.flush_and_leave(Duration::ZERO).await.map_or_else(|error| error.uncommitted, |()| 0);
        assert!(began.elapsed() <= Duration::from_secs(2));
        assert!(if count == 1 { lost == 0 } else { (1..20).contains(&lost) }, "{lost} of {count}");
    }
}

#[tokio::test(start_paused = true)]
async fn standalone_node_sends_all_of_its_messages_over_a_slow_line_before_it_leaves() {
    let mut world = World::new();
    let (sender, reader) = standalone_pair(&mut world).await;
    world.network.set_line(sender.local_address(), 10_000_000, 10_000_000);
    let mut inbox = reader.channel("c").subscribe();
    for number in 0..40 {
        sender.channel("c").publish(large(number)).await.unwrap();
    }
    assert_eq!(sender.flush_and_leave(LIMIT).await, Ok(()));
    assert_has_all(&mut inbox).await;
}

#[tokio::test(start_paused = true)]
async fn standalone_node_reports_what_its_crashed_neighbor_has_not_acknowledged() {
    let mut world = World::new();
    let (sender, reader) = standalone_pair(&mut world).await;
    sender.channel("c").publish("arrives").await.unwrap();
    assert_eq!(within(sender.flush()).await, Ok(()));
    world.network.silence(reader.local_address());
    sender.channel("c").publish("is lost").await.unwrap();
    assert_eq!(timeout(2 * LIMIT, sender.flush()).await, Ok(Err(FlushError::Unacknowledged(1))));
    sender.channel("c").publish("is lost too").await.unwrap();
    assert_eq!(sender.flush_and_leave(LIMIT).await.unwrap_err().uncommitted, 2);
}

#[tokio::test(start_paused = true)]
async fn standalone_node_with_a_backlog_waits_out_an_outage_or_reports_it() {
    for (role, outage) in [(Role::Transient, 25), (Role::Custodian, 25), (Role::Custodian, 300)] {
        let mut world = World::new();
        let sender = world.behind(None, "sender").standalone().await.unwrap();
        let reader = world.behind(Some(&sender), "reader").role(role).await.unwrap();
        let mut inbox = reader.channel("c").subscribe();
        within(sender.wait_members()).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        world.network.set_line(sender.local_address(), 10_000_000, 10_000_000);
        let left = tokio::spawn(async move {
            for number in 0..40 {
                sender.channel("c").publish(large(number)).await.unwrap();
            }
            sender.flush_and_leave(3 * LIMIT).await
        });
        sleep(Duration::from_secs(1)).await;
        world.network.partition([reader.local_address()]);
        sleep(Duration::from_secs(outage)).await;
        world.network.partition([]);
        if outage < LIMIT.as_secs() {
            assert_eq!(left.await.unwrap(), Ok(()), "{role:?}");
            assert_has_all(&mut inbox).await;
        } else {
            assert!(left.await.unwrap().unwrap_err().uncommitted >= 30);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn standalone_node_does_not_wait_for_a_neighbor_that_has_left() {
    let mut world = World::new();
    let (sender, reader) = standalone_pair(&mut world).await;
    world.network.set_line(sender.local_address(), 10_000_000, 10_000_000);
    for number in 0..20 {
        sender.channel("c").publish(large(number)).await.unwrap();
    }
    reader.leave().await;
    let began = Instant::now();
    assert!(matches!(sender.flush().await, Err(FlushError::Unacknowledged(_))));
    assert!(began.elapsed() < Duration::from_secs(2));
}

#[tokio::test(start_paused = true)]
async fn standalone_node_does_not_wait_for_a_neighbor_to_get_what_it_published_alone() {
    let mut world = World::new();
    let sender = world.behind(None, "sender").standalone().await.unwrap();
    sender.channel("c").publish("alone").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let _reader = world.behind(Some(&sender), "reader").await.unwrap();
    within(sender.wait_online()).await.unwrap();
    let began = Instant::now();
    assert_eq!(sender.flush_and_leave(LIMIT).await, Ok(()));
    assert!(began.elapsed() < Duration::from_secs(3));
}
