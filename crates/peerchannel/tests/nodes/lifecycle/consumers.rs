//! Tests of lossless subscriptions whose readers are slow or stall.

use std::time::Duration;

use peerchannel::{Config, History, Incoming, Mesh, Subscription};
use tokio::time::{Instant, sleep, timeout};

use super::world::{World, ms};

/// Number of 1 KiB messages that fills retention three times.
const MANY: u64 = 6000;

/// Starts a publisher and a subscriber, with 2 MiB of retention and a queue of 16 messages.
async fn pair() -> (Mesh, Mesh, Subscription) {
    let (world, mut config) = (World::new(0, 0.0, ms(0)), Config::default());
    (config.mesh.max_message, config.subscription_items) = (1024, 16);
    config.mesh = config.mesh.within(4 << 20);
    let publisher = world.join(0).config(config.clone()).echo(true).await.unwrap();
    let subscriber = world.join(1).config(config).await.unwrap();
    let subscription = subscriber.channel("c").subscribe().lossless();
    publisher.wait_members().await.unwrap();
    (publisher, subscriber, subscription)
}

async fn publish(mesh: &Mesh, count: u64) -> Duration {
    let (began, channel) = (Instant::now(), mesh.channel("c"));
    for _ in 1..count {
        channel.publish(vec![0; 1024]).await.unwrap();
    }
    channel.publish(vec![0; 1024]).await.unwrap().committed().await.unwrap();
    began.elapsed()
}

/// Reads up to message `last`, checking the order. Returns the number of messages covered by gaps.
async fn read(subscription: &mut Subscription, last: u64, pause: Duration) -> u64 {
    let (mut position, mut lost) = (0, 0);
    while position < last {
        let (first, count) = match timeout(ms(30_000), subscription.next()).await.unwrap().unwrap() {
            Incoming::Message(message) => (message.sequence, 1),
            Incoming::Gap(gap) => {
                lost += gap.count();
                (gap.first, gap.count())
            }
            other => panic!("{other}"),
        };
        assert_eq!(first.get(), position + 1);
        position += count;
        sleep(pause).await;
    }
    lost
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_paces_the_publisher_and_loses_nothing() {
    let (publisher, _subscriber, mut subscription) = pair().await;
    let (took, lost) = tokio::join!(publish(&publisher, MANY), read(&mut subscription, MANY, ms(10)));
    assert!(lost == 0 && took > ms(45_000), "{lost} lost in {took:?}");
}

#[tokio::test(start_paused = true)]
async fn stalled_reader_loses_only_messages_past_retention() {
    let (publisher, _subscriber, mut subscription) = pair().await;
    let took = publish(&publisher, MANY).await;
    assert!((ms(10_000)..ms(14_000)).contains(&took), "{took:?}");
    let lost = read(&mut subscription, MANY, ms(0)).await;
    assert!((MANY - 2100..MANY - 1600).contains(&lost), "{lost}");
}

#[tokio::test(start_paused = true)]
async fn dropping_a_stalled_subscription_releases_the_publisher() {
    let (publisher, _subscriber, subscription) = pair().await;
    let dropped = async move {
        sleep(ms(2000)).await;
        drop(subscription);
    };
    let (took, ()) = tokio::join!(publish(&publisher, 1000), dropped);
    assert!((ms(2000)..ms(4000)).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn closing_a_subscription_delivers_its_backlog_but_leaving_reports_a_gap() {
    let (publisher, subscriber, mut closed) = pair().await;
    let mut unread = subscriber.channel("c").subscribe().lossless();
    publish(&publisher, 100).await;
    closed.close();
    publish(&publisher, 1).await;
    assert_eq!(read(&mut closed, 100, ms(0)).await, 0);
    assert_eq!(closed.next().await, None);
    subscriber.leave().await;
    assert_eq!(read(&mut unread, 101, ms(0)).await, 101 - 16);
}

#[tokio::test(start_paused = true)]
async fn lossless_subscription_drops_neither_history_nor_locally_published_messages() {
    let (publisher, subscriber, _) = pair().await;
    let mut echo = publisher.channel("c").subscribe().lossless();
    publish(&publisher, 100).await;
    let mut late = subscriber.channel("c").subscribe().lossless().history(History::Last(100)).await.unwrap();
    publish(&publisher, 100).await;
    assert_eq!(read(&mut late, 200, ms(0)).await + read(&mut echo, 200, ms(0)).await, 0);
}
