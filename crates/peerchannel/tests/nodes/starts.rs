//! Tests of the combinations of a subscription's start, on typed channels.

use std::time::{Duration, SystemTime};

use peerchannel::channel::Start;
use peerchannel::typed::{Protobuf, TypedIncoming, TypedSubscription};
use peerchannel::{Cursor, Mesh};

use crate::common::{join, next_message};
use crate::world::{World, within};

/// Returns the numbers in the history, and the cursor after them.
async fn history(mesh: &Mesh, start: Start) -> (Vec<u32>, Option<Cursor>) {
    let mut inbox = mesh.channel_of::<u32>("c").subscribe().start(start).await.unwrap();
    let mut numbers = Vec::new();
    while let Some(item) = within(inbox.next_in_history()).await {
        numbers.push(number(item));
    }
    (numbers, inbox.cursor())
}

fn number(item: TypedIncoming<u32>) -> u32 {
    match item {
        TypedIncoming::Message { body, .. } => body,
        other => panic!("not a message: {other:?}"),
    }
}

async fn next(inbox: &mut TypedSubscription<u32>) -> u32 {
    number(within(inbox.next()).await.unwrap())
}

async fn set(mesh: &Mesh, key: &'static str, value: u32) {
    within(mesh.channel_of("c").message(&value).key(key).await.unwrap().committed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_start_selects_its_messages_until_there_is_a_cursor() {
    let (ann, bob) = World::new().pair().await;
    for (key, value) in [("a", 1), ("a", 2), ("b", 3)] {
        set(&ann, key, value).await;
    }
    let hour = Duration::from_hours(1);
    let starts = [
        (Start::all(), vec![1, 2, 3]),
        (Start::last(1), vec![3]),
        (Start::age(hour), vec![1, 2, 3]),
        (Start::time(bob.wall_time() - hour), vec![1, 2, 3]),
        (Start::latest(), vec![2, 3]),
    ];
    let mut resumed = Vec::new();
    for (start, expected) in starts {
        let (numbers, cursor) = history(&bob, start.clone().or_resume(None)).await;
        assert_eq!(numbers, expected, "{start:?}");
        resumed.push(start.or_resume(cursor.unwrap()));
    }
    assert_eq!(history(&bob, Start::live()).await, (Vec::new(), None));

    set(&ann, "b", 4).await;
    for start in resumed {
        assert_eq!(history(&bob, start).await.0, [4]);
    }
}

#[tokio::test(start_paused = true)]
async fn echo_combines_with_every_start_and_affects_no_other_subscription() {
    let (ann, bob) = World::new().pair().await;
    let channel = ann.channel_of::<u32>("c");
    let cursor = history(&ann, Start::last(0)).await.1;
    let mut plain = channel.subscribe();
    let mut inboxes = Vec::new();
    for start in
        [Start::live(), Start::time(ann.wall_time()), Start::latest(), Start::all().or_resume(cursor)]
    {
        let mut inbox = channel.subscribe().start(start.echo()).await.unwrap();
        assert!(within(inbox.next_in_history()).await.is_none());
        inboxes.push(inbox);
    }
    set(&ann, "a", 1).await;
    for inbox in &mut inboxes {
        assert_eq!(next(inbox).await, 1);
    }
    set(&bob, "a", 2).await;
    assert_eq!(next(&mut plain).await, 2);
}

#[tokio::test(start_paused = true)]
async fn value_that_encodes_to_nothing_does_not_delete_its_key() {
    let (ann, bob) = World::new().pair().await;
    set(&ann, "a", 1).await;
    set(&ann, "a", 0).await;
    let mut values = bob.subscribe_matching("#").unwrap().with_codec::<u32, Protobuf>();
    values = values.start(Start::latest()).await.unwrap();
    assert_eq!(next(&mut values).await, 0);
}

#[tokio::test]
async fn publish_times_do_not_lag_after_a_join_on_a_busy_machine() {
    // The thread loses the processor after each reading of the clock.
    let clock = || {
        let now = SystemTime::now();
        std::thread::sleep(Duration::from_millis(20));
        now
    };
    let mesh = join("busy").wall_clock(clock).standalone().await.unwrap();
    let channel = mesh.channel("c");
    let mut inbox = channel.subscribe().start(Start::live().echo()).await.unwrap();
    let before = SystemTime::now();
    channel.publish("x").await.unwrap();
    let lag = before.duration_since(next_message(&mut inbox).await.published).unwrap_or_default();
    assert!(lag < Duration::from_millis(2), "{lag:?}");
}
