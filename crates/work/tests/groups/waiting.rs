//! Jobs that wait for a due time or a retry, and the cost of saving progress.

use super::management::catch_up;
use super::*;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(start_paused = true)]
async fn delayed_job_waits_for_its_time_across_runs_and_holds_back_only_its_key() {
    let mut world = World::new().await;
    let shop = world.join().await;
    let orders = shop.channel("orders");
    orders.message("0").key("k").due(shop.wall_time() + 100 * SECOND).await.unwrap();
    orders.message("1").key("k").await.unwrap();
    orders.message("2").due(shop.wall_time() + 200 * SECOND).await.unwrap();
    orders.message("3").header("job-due-ms", "soon").await.unwrap();
    orders.message("4").await.unwrap().stored(1).await.unwrap();
    assert_eq!(catch_up(&mut world).await, [4]);
    let admin = billing(&shop).admin().await.unwrap();
    let backlog = admin.status(100).await.unwrap().backlog;
    assert_eq!((backlog.messages, backlog.scheduled), (3, 2));
    assert!(admin.dead_letters(1).await.unwrap().letters[0].reason.contains("job-due-ms must be"));

    sleep(100 * SECOND).await;
    assert_eq!(catch_up(&mut world).await, [0, 1]);
    let mut consumer = billing(&shop).join().unwrap();
    let job = consumer.next_job().await.unwrap();
    let waited = shop.wall_time().duration_since(job.published).unwrap();
    assert!((200 * SECOND..201 * SECOND).contains(&(waited + SECOND / 100)), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn worker_that_finds_only_a_delayed_job_saves_its_group() {
    let mut world = World::new().await;
    let shop = world.join().await;
    let delayed = shop.channel("orders").message("0").due(shop.wall_time() + HOUR).await.unwrap();
    delayed.stored(1).await.unwrap();
    assert_eq!(catch_up(&mut world).await, [0; 0]);
    let status = billing(&shop).admin().await.unwrap().status(100).await.unwrap();
    assert_eq!(status.backlog.scheduled, 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn more_waiting_retries_than_a_message_holds_survive_a_crash_and_stop_no_other_job() {
    let mut world = World::new().await;
    world.publish(0..6000).await;
    let mut config = Config::default();
    config.mesh.max_message = 32 << 10;
    let doomed = world.prepare().config(config.clone()).await.unwrap();
    let mut consumer = billing(&doomed).concurrency(512).backoff(HOUR).join().unwrap();
    for _ in 0..6000 {
        let job = job(&mut consumer).await;
        if job.text().ends_with('0') {
            job.ack();
        } else {
            job.fail("later");
        }
    }
    sleep(10 * SECOND).await;
    world.network.silence(doomed.local_address());
    drop(consumer);

    world.publish(6000..6001).await;
    let mesh = world.prepare().config(config).await.unwrap();
    let mut consumer = billing(&mesh).concurrency(512).backoff(HOUR).join().unwrap();
    let new = job(&mut consumer).await;
    assert_eq!(new.text(), "6000");
    new.ack();
    assert!(timeout(60 * SECOND, consumer.next_job()).await.is_err());
    assert_eq!(groups(&mesh, 10_000).await.unwrap()[0].backlog.messages, 5400);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn progress_costs_little_per_job_and_survives_a_crash() {
    let mut world = World::new().await;
    let shop = world.join().await;
    let order = async |number: u32| {
        shop.channel("orders").message(number.to_string()).id(number.to_string()).await.unwrap();
    };
    for number in 0..1100 {
        order(number).await;
    }
    let worker = world.worker("first", Duration::ZERO).await;
    world.started(1100).await;
    sleep(5 * SECOND).await;
    let mut progress = shop.subscribe_matching("$groups/#").unwrap();
    for number in 1100..1300 {
        order(number).await;
        sleep(SECOND / 2).await;
    }
    let messages = std::iter::from_fn(|| progress.try_next()).filter_map(Incoming::message);
    let bytes: usize = messages.map(|message| message.payload.len()).sum();
    assert!(bytes / 200 < 500, "{} bytes per job", bytes / 200);

    world.kill(&worker);
    order(1299).await;
    order(1300).await;
    let _second = world.worker("second", Duration::ZERO).await;
    world.started(1301).await;
    world.assert_ran_once(1301);
}
