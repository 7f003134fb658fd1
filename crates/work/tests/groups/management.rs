//! Pausing, resetting and deleting a group, and retrying its dead letters.

use peerchannel_work::{GroupAdmin, Letters};

use super::*;

/// Acknowledges every job of a new worker until the group has caught up, and returns their numbers.
pub(super) async fn catch_up(world: &mut World) -> Vec<u32> {
    let mesh = world.join().await;
    let mut consumer = billing(&mesh).until_caught_up().join().unwrap();
    let mut numbers = Vec::new();
    while let Some(job) = timeout(60 * SECOND, consumer.next_job()).await.unwrap() {
        numbers.push(job.text().parse().unwrap());
        job.ack();
    }
    consumer.close().await.unwrap();
    mesh.leave().await;
    numbers
}

async fn admin(world: &mut World) -> GroupAdmin {
    Group::new(&world.join().await, "billing").admin().await.unwrap()
}

/// Publishes the numbers up to `count` with one binary key, and rejects them.
async fn fail_all(world: &mut World, count: u32) -> Vec<(u64, SystemTime)> {
    let mesh = world.join().await;
    for number in 0..count {
        let message = mesh.channel("orders").message(number.to_string()).key(&b"k\xff\n"[..]);
        message.id(format!("order-{number}")).header("dead-letter-id", "own").await.unwrap();
    }
    let mut consumer = billing(&mesh).until_caught_up().join().unwrap();
    let mut identities = Vec::new();
    while let Some(job) = consumer.next_job().await {
        identities.push((job.sequence.get(), job.published));
        job.reject("no stock");
    }
    consumer.close().await.unwrap();
    mesh.leave().await;
    identities
}

#[tokio::test(start_paused = true)]
async fn pause_holds_across_restarts_until_the_group_is_resumed() {
    let mut world = World::new().await;
    let first = world.worker("first", SECOND).await;
    sleep(5 * SECOND).await;
    let admin = admin(&mut world).await;
    admin.pause().await.unwrap();
    world.publish(0..3).await;
    sleep(5 * SECOND).await;
    first.close().await;
    let mut cron = billing(&world.join().await).until_caught_up().join().unwrap();
    assert!(cron.next_job().await.is_none());
    assert_eq!(cron.close().await, Err(GroupError::Paused));

    let _second = world.worker("second", SECOND).await;
    sleep(30 * SECOND).await;
    let status = admin.status(100).await.unwrap();
    assert_eq!((world.runs().len(), status.is_paused, status.backlog.messages), (0, true, 3));
    assert!(status.backlog.oldest_age >= 35 * SECOND);
    admin.resume().await.unwrap();
    world.started(3).await;
    world.assert_ran_once(3);
}

#[tokio::test(start_paused = true)]
async fn reset_repeats_or_skips_messages_with_and_without_a_running_worker() {
    let mut world = World::new().await;
    world.publish(0..3).await;
    sleep(60 * SECOND).await;
    world.publish(3..5).await;
    assert_eq!(catch_up(&mut world).await, [0, 1, 2, 3, 4]);
    let admin = admin(&mut world).await;
    admin.reset(Start::Since(30 * SECOND)).await.unwrap();
    assert_eq!(admin.status(100).await.unwrap().backlog.messages, 2);
    assert_eq!(catch_up(&mut world).await, [3, 4]);
    world.publish(5..7).await;
    admin.reset(Start::New).await.unwrap();
    world.publish(7..8).await;
    assert_eq!(catch_up(&mut world).await, [7]);

    let worker = world.worker("running", SECOND / 10).await;
    sleep(5 * SECOND).await;
    admin.reset(Start::Oldest).await.unwrap();
    world.started(8).await;
    worker.close().await;
    world.assert_ran_once(8);
    assert!(catch_up(&mut world).await.is_empty());
    assert_eq!(admin.status(100).await.unwrap().acknowledged, 16);
}

#[tokio::test(start_paused = true)]
async fn deleted_group_starts_anew_without_its_dead_letters() {
    let mut world = World::new().await;
    fail_all(&mut world, 2).await;
    let worker = world.worker("running", SECOND).await;
    sleep(5 * SECOND).await;
    assert_eq!(admin(&mut world).await.delete().await, Err(GroupError::HasWorkers(1)));
    worker.close().await;
    admin(&mut world).await.delete().await.unwrap();
    let mesh = world.join().await;
    assert_eq!(billing(&mesh).admin().await.unwrap_err(), GroupError::UnknownGroup(Vec::new()));

    assert_eq!(catch_up(&mut world).await, [0, 1]);
    let admin = admin(&mut world).await;
    let status = admin.status(100).await.unwrap();
    assert_eq!((status.acknowledged, status.dead_letters), (2, 0));
    assert_eq!(admin.dead_letters(10).await.unwrap().total, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn retried_dead_letters_keep_their_key_order_channel_and_headers_across_a_restart() {
    let mut world = World::new().await;
    let identities = fail_all(&mut world, 4).await;
    let admin = admin(&mut world).await;
    let listed = admin.dead_letters(2).await.unwrap();
    assert_eq!((listed.letters.len(), listed.total, &*listed.letters[0].reason), (2, 4, "no stock"));
    let second = Letters::Named(vec![listed.letters[1].letter.clone()]);
    assert_eq!(admin.drop_dead_letters(second.clone()).await.unwrap().left, 3);
    assert!(matches!(admin.retry_dead_letters(second).await, Err(GroupError::UnknownLetter(_))));
    assert_eq!(admin.retry_dead_letters(Letters::All).await.unwrap().count, 3);
    let status = admin.status(100).await.unwrap();
    assert_eq!((status.dead_letters, status.backlog.messages), (0, 3));

    for number in [0, 2, 3] {
        let mesh = world.join().await;
        let mut consumer = billing(&mesh).concurrency(8).join().unwrap();
        let job = job(&mut consumer).await;
        assert!(timeout(5 * SECOND, consumer.next_job()).await.is_err(), "one job of a key at a time");
        assert_eq!((job.text().parse(), job.attempt), (Ok(number), 1));
        assert_eq!((job.channel.as_str(), &job.key[..]), ("orders", &b"k\xff\n"[..]));
        assert_eq!((job.sequence.get(), job.published), identities[number]);
        assert_eq!(job.id, Some(format!("order-{number}")));
        assert_eq!(job.headers.iter().collect::<Vec<_>>(), [("dead-letter-id", "own")]);
        consumer.stop();
        if number == 2 {
            job.reject("still no stock");
        } else {
            job.ack();
        }
        consumer.close().await.unwrap();
        mesh.leave().await;
    }
    assert!(catch_up(&mut world).await.is_empty());
    assert_eq!(admin.status(100).await.unwrap().dead_letters, 1);

    let _running = world.worker("running", SECOND).await;
    sleep(5 * SECOND).await;
    admin.retry_dead_letters(Letters::All).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(world.runs(), [("running", 2, 1)]);
    let status = admin.status(100).await.unwrap();
    assert_eq!((status.dead_letters, status.backlog.messages, status.acknowledged), (0, 0, 3));
}

#[tokio::test(start_paused = true)]
async fn dead_letters_that_the_dispatcher_cannot_find_are_listed_again() {
    let mut world = World::new().await;
    fail_all(&mut world, 2).await;
    let admin = admin(&mut world).await;
    admin.retry_dead_letters(Letters::All).await.unwrap();
    let mut mistaken = billing(&world.join().await).dead_letters("$dead/other").join().unwrap();
    assert!(mistaken.next().await.unwrap().to_string().starts_with("cannot retry 2 dead letters"));
    sleep(SECOND).await;
    mistaken.close().await.unwrap();
    assert!(catch_up(&mut world).await.is_empty());
    assert_eq!(admin.retry_dead_letters(Letters::All).await.unwrap().count, 2);
    assert_eq!(catch_up(&mut world).await, [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn message_that_has_failed_before_and_after_a_reset_is_retried_once() {
    let mut world = World::new().await;
    fail_all(&mut world, 2).await;
    let admin = admin(&mut world).await;
    admin.reset(Start::Oldest).await.unwrap();
    fail_all(&mut world, 0).await;
    assert_eq!(admin.retry_dead_letters(Letters::All).await.unwrap().count, 4);
    sleep(60 * SECOND).await;
    assert!(admin.status(100).await.unwrap().backlog.oldest_age >= 60 * SECOND);
    assert_eq!(catch_up(&mut world).await, [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn group_that_consumes_dead_letters_keeps_their_key() {
    let mut world = World::new().await;
    fail_all(&mut world, 2).await;
    let audit = Group::new(&world.join().await, "audit").channel("$dead/billing");
    let mut consumer = audit.concurrency(8).join().unwrap();
    let first = job(&mut consumer).await;
    assert_eq!((first.text().as_ref(), &first.key[..]), ("0", &b"k\xff\n"[..]));
    assert!(timeout(5 * SECOND, consumer.next_job()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn group_is_found_by_its_name_unless_that_is_ambiguous() {
    let mut world = World::new().await;
    catch_up(&mut world).await;
    let mesh = world.join().await;
    let unknown = Group::new(&mesh, "biling").admin().await.unwrap_err();
    assert_eq!(unknown.to_string(), r#"the mesh has no such group; it has "billing" on "orders""#);
    let _other = Group::new(&mesh, "billing").channel("refunds").join().unwrap();
    sleep(5 * SECOND).await;
    assert!(matches!(Group::new(&mesh, "billing").admin().await, Err(GroupError::AmbiguousGroup(_))));
    assert_eq!(billing(&mesh).admin().await.unwrap().status(0).await.unwrap().channel, "orders");
}
