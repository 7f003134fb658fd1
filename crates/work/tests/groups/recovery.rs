//! What a crash of a worker or of the dispatcher does to key order, attempts and retry delays.

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Ends a worker without telling anybody.
fn crash(world: &World, mesh: &Mesh) {
    world.network.silence(mesh.local_address());
}

#[tokio::test(start_paused = true)]
async fn later_jobs_of_a_key_repeat_after_one_that_repeats() {
    let mut world = World::new().await;
    let orders = world.join().await.channel("orders");
    let doomed = world.join().await;
    let mut dispatcher = billing(&doomed).join().unwrap();
    sleep(5 * SECOND).await;
    let mut survivor = billing(&world.join().await).join().unwrap();
    sleep(5 * SECOND).await;
    for number in 0..6 {
        orders.publish_keyed("k", number.to_string()).await.unwrap();
    }
    // The workers take turns, and the crash comes before the next checkpoint.
    let mut runs = Vec::new();
    loop {
        let (job, is_survivor) = tokio::select! {
            job = job(&mut dispatcher) => (job, false),
            job = job(&mut survivor) => (job, true),
        };
        runs.push(job.text().parse::<u32>().unwrap());
        if is_survivor && runs.len() >= 3 {
            crash(&world, &doomed);
            job.ack();
            break;
        }
        job.ack();
    }
    drop(dispatcher);
    while runs.last() != Some(&5) {
        let job = job(&mut survivor).await;
        runs.push(job.text().parse().unwrap());
        job.ack();
    }
    assert!(runs.len() > 6, "the crash lost no result: {runs:?}");
    assert!(runs.windows(2).all(|pair| pair[1] <= pair[0] + 1), "{runs:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn job_that_crashes_its_worker_is_the_only_dead_letter() {
    for (poison, concurrency) in [("0", 8), ("6", 8), ("3", 1)] {
        let mut world = World::new().await;
        world.publish(0..12).await;
        let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
        let mut crashes = 0;
        loop {
            let mesh = world.join().await;
            let group = billing(&mesh).concurrency(concurrency).attempts(1).until_caught_up();
            let mut consumer = group.join().unwrap();
            let mut handlers = tokio::task::JoinSet::new();
            let mut is_poisoned = false;
            while let Some(job) = consumer.next_job().await {
                if job.text() == poison {
                    is_poisoned = true;
                    crash(&world, &mesh);
                    break;
                }
                let acknowledged = acknowledged.clone();
                handlers.spawn(async move {
                    sleep(2 * SECOND).await;
                    acknowledged.lock().unwrap().insert(job.text().into_owned());
                    job.ack();
                });
            }
            if !is_poisoned {
                consumer.close().await.unwrap();
                break;
            }
            drop((handlers, consumer, mesh));
            crashes += 1;
            assert!(crashes <= 5, "job {poison} is retried forever");
            sleep(30 * SECOND).await;
        }
        let dead_letters = groups(&world.join().await, 0).await.unwrap()[0].dead_letters;
        assert_eq!((acknowledged.lock().unwrap().len(), dead_letters), (11, 1), "job {poison}");
    }
}

#[tokio::test(start_paused = true)]
async fn job_with_one_attempt_runs_once_if_it_crashes_its_worker_alone() {
    for (poison, concurrency) in [(0, 1), (2, 1), (2, 8)] {
        let mut world = World::new().await;
        let orders = world.join().await.channel("orders");
        // The key makes them run one at a time.
        for number in 0..5 {
            orders.publish_keyed("k", number.to_string()).await.unwrap().stored(1).await.unwrap();
        }
        let group = |mesh: &Mesh| billing(mesh).concurrency(concurrency).attempts(1).until_caught_up();
        let doomed = world.join().await;
        let mut first = group(&doomed).join().unwrap();
        for _ in 0..poison {
            job(&mut first).await.ack();
        }
        let running = job(&mut first).await;
        crash(&world, &doomed);
        drop((running, first, doomed));
        sleep(30 * SECOND).await;

        let mut second = group(&world.join().await).join().unwrap();
        let mut runs = Vec::new();
        while let Some(job) = second.next_job().await {
            runs.push(job.text().parse::<u32>().unwrap());
            job.ack();
        }
        assert_eq!(runs, (poison + 1..5).collect::<Vec<_>>(), "concurrency {concurrency}");
        assert_eq!(second.stats().dead_letters, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_with_one_attempt_wait_for_an_archive_that_is_down() {
    let mut world = World::new().await;
    world.publish(0..3).await;
    let mut consumer = billing(&world.join().await).attempts(1).join().unwrap();
    let first = job(&mut consumer).await;
    sleep(5 * SECOND).await;
    world.stop_archive().await;
    first.ack();
    let event = consumer.next().await.unwrap();
    assert!(event.to_string().contains("jobs with one attempt wait"), "{event}");
    assert!(timeout(60 * SECOND, consumer.next_job()).await.is_err());

    world.start_archive().await;
    for number in ["1", "2"] {
        let job = job(&mut consumer).await;
        assert_eq!((job.text().as_ref(), job.attempt), (number, 1));
        job.ack();
    }
    consumer.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn dispatcher_that_closes_starts_no_unsaved_job_with_one_attempt() {
    let mut world = World::new().await;
    let orders = world.join().await.channel("orders");
    let mut dispatcher = billing(&world.join().await).attempts(1).join().unwrap();
    orders.publish("0").await.unwrap();
    let running = job(&mut dispatcher).await;
    let mut other = billing(&world.join().await).attempts(1).join().unwrap();
    sleep(10 * SECOND).await;
    world.stop_archive().await;
    orders.publish("1").await.unwrap();
    sleep(10 * SECOND).await;
    running.ack();
    assert_eq!(dispatcher.close().await, Err(GroupError::Unsaved(1)));
    assert!(timeout(60 * SECOND, other.next_job()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn last_of_several_attempts_does_not_wait_for_an_archive_that_is_down() {
    let mut world = World::new().await;
    world.publish(0..1).await;
    let mut consumer = billing(&world.join().await).attempts(2).join().unwrap();
    let first = job(&mut consumer).await;
    sleep(5 * SECOND).await;
    world.stop_archive().await;
    first.fail("no");
    assert_eq!(job(&mut consumer).await.attempt, 2);
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_a_dead_letter_is_not_in_the_saved_progress() {
    let mut world = World::new().await;
    world.publish(0..1).await;
    let doomed = world.join().await;
    let mut first = billing(&doomed).attempts(1).join().unwrap();
    let running = job(&mut first).await;
    crash(&world, &doomed);
    drop((running, first, doomed));
    sleep(30 * SECOND).await;

    let mut second = billing(&world.join().await).attempts(1).until_caught_up().join().unwrap();
    assert!(matches!(second.next().await, Some(ConsumerEvent::DeadLetter { .. })));
    world.network.silence(address(0));
    assert_eq!(second.close().await, Err(GroupError::Unsaved(1)));
}

#[tokio::test(start_paused = true)]
async fn jobs_with_one_attempt_do_not_wait_for_a_custodian_in_a_mesh_without_an_archive() {
    let world = World::without_archive();
    let mesh = world.on_host(0).resolver("none").await.unwrap();
    let mut consumer = billing(&mesh).attempts(1).join().unwrap();
    let publisher = world.on_host(1).resolver(format!("static:{}", address(0))).await.unwrap();
    publisher.wait_online().await.unwrap();
    sleep(30 * SECOND).await;
    for number in 0..100 {
        publisher.channel("orders").publish(number.to_string()).await.unwrap();
    }
    publisher.leave().await;
    job(&mut consumer).await.ack();
    let began = Instant::now();
    for _ in 1..100 {
        job(&mut consumer).await.ack();
    }
    assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn job_with_one_attempt_runs_once_if_only_a_custodian_has_the_progress() {
    let mut world = World::without_archive();
    let custodian = world.on_host(0).resolver("none").await.unwrap();
    let _inbox = custodian.subscribe_all();
    let doomed = world.join().await;
    let mut first = billing(&doomed).attempts(1).join().unwrap();
    sleep(30 * SECOND).await;
    for number in 0..4 {
        custodian.channel("orders").publish(number.to_string()).await.unwrap();
    }
    job(&mut first).await.ack();
    job(&mut first).await.ack();
    let running = job(&mut first).await;
    crash(&world, &doomed);
    drop((running, first, doomed));
    sleep(30 * SECOND).await;

    let mut second = billing(&world.join().await).attempts(1).join().unwrap();
    assert_eq!(job(&mut second).await.text(), "3");
}

#[tokio::test(start_paused = true)]
async fn job_that_waits_for_a_checkpoint_keeps_its_attempt_if_its_worker_leaves() {
    let mut world = World::new().await;
    let orders = world.join().await.channel("orders");
    let mut dispatcher = billing(&world.join().await).attempts(1).join().unwrap();
    orders.publish("0").await.unwrap();
    let running = job(&mut dispatcher).await;
    let leaving = world.join().await;
    let _idle = billing(&leaving).attempts(1).join().unwrap();
    sleep(10 * SECOND).await;

    world.network.hold(address(0));
    orders.publish("1").await.unwrap();
    sleep(SECOND / 10).await;
    let left = tokio::spawn(async move { leaving.leave_within(SECOND / 10).await });
    sleep(SECOND).await;
    world.network.restore(address(0));
    let _ = left.await.unwrap();

    running.ack();
    let recalled = job(&mut dispatcher).await;
    assert_eq!((recalled.text().as_ref(), recalled.attempt), ("1", 1));
}

#[tokio::test(start_paused = true)]
async fn failures_before_a_crash_count_and_an_attempt_beside_another_job_does_not() {
    // The number of jobs that the crash interrupts, and the attempts that follow.
    for (interrupted, expected) in [(0, &[3, 4, 5][..]), (1, &[4, 5]), (2, &[4, 5, 6])] {
        let mut world = World::new().await;
        world.publish(0..1).await;
        let doomed = world.join().await;
        let mut first = billing(&doomed).concurrency(2).backoff(4 * SECOND).join().unwrap();
        job(&mut first).await.fail("first failure");
        job(&mut first).await.fail("second failure");
        let mut running = Vec::new();
        if interrupted > 0 {
            running.push(job(&mut first).await);
        }
        if interrupted > 1 {
            world.publish(1..2).await;
            running.push(job(&mut first).await);
        }
        sleep(3 * SECOND).await;
        crash(&world, &doomed);
        drop((running, first, doomed));

        let mut second = billing(&world.join().await).until_caught_up().join().unwrap();
        let mut attempts = Vec::new();
        while let Some(job) = second.next_job().await {
            if job.text() == "1" {
                job.ack();
                continue;
            }
            attempts.push(job.attempt);
            assert!(attempts.len() <= 3, "the failures before the crash were forgotten: {attempts:?}");
            job.fail("again");
        }
        assert_eq!(attempts, expected);
        second.close().await.unwrap();

        let mesh = world.join().await;
        let mut dead = mesh.channel("$dead/billing").subscribe().history(History::Last(9)).await.unwrap();
        let letter = dead.next().await.and_then(Incoming::message).unwrap();
        let last_attempt = expected.last().unwrap().to_string();
        assert_eq!(letter.headers.get("dead-letter-attempts"), Some(last_attempt.as_str()));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn retry_delay_survives_restarts() {
    let mut world = World::new().await;
    world.publish(0..1).await;
    let mut first = billing(&world.join().await).backoff(HOUR).join().unwrap();
    job(&mut first).await.fail("not yet");
    let failed = Instant::now();
    first.close().await.unwrap();

    let doomed = world.join().await;
    let mut second = billing(&doomed).backoff(HOUR).join().unwrap();
    assert!(timeout(60 * SECOND, second.next()).await.is_err());
    crash(&world, &doomed);
    drop((second, doomed));

    let mut third = billing(&world.join().await).backoff(HOUR).join().unwrap();
    let retry = timeout(HOUR, third.next_job()).await.unwrap().unwrap();
    assert_eq!((retry.attempt, (failed.elapsed() + SECOND / 2).as_secs()), (2, 3600));
}

#[tokio::test(start_paused = true)]
async fn job_too_large_for_a_dead_letter_ends_with_a_record() {
    let mut world = World::new().await;
    let mut config = Config::default();
    config.mesh.max_message = 64 << 10;
    let mesh = world.prepare().config(config).await.unwrap();
    let publisher = world.join().await;
    for payload in [vec![0; 100_000], b"next".to_vec()] {
        publisher.channel("orders").publish_keyed("k", payload).await.unwrap().stored(1).await.unwrap();
    }
    let mut consumer = billing(&mesh).attempts(1).join().unwrap();
    job(&mut consumer).await.fail("no");
    assert_eq!(job(&mut consumer).await.text(), "next");
    let mut dead = publisher.channel("$dead/billing").subscribe().history(History::Last(9)).await.unwrap();
    let letter = dead.next().await.and_then(Incoming::message).unwrap();
    assert_eq!(
        (letter.payload.len(), letter.headers.get("dead-letter-payload-dropped")),
        (0, Some("100000"))
    );
}

#[tokio::test(start_paused = true)]
async fn many_dead_letters_in_a_row_cause_a_warning() {
    let mut world = World::new().await;
    world.publish(0..12).await;
    let mut consumer = billing(&world.join().await).until_caught_up().join().unwrap();
    let mut warnings = Vec::new();
    while let Some(event) = consumer.next().await {
        match event {
            ConsumerEvent::Job(job) => job.reject("the database is down"),
            ConsumerEvent::Warning(text) => warnings.push(text),
            _ => {}
        }
    }
    assert_eq!((consumer.stats().failed, consumer.stats().dead_letters), (12, 12));
    assert!(matches!(&warnings[..], [text] if text.starts_with("10 jobs in a row")), "{warnings:?}");
}
