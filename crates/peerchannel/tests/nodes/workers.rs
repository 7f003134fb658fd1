//! Tests of load balancing: which worker runs a request, and how often. They run in virtual time.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use peerchannel::{Features, Mesh, NodeId, Reply, RequestError, Requests};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::world::{World, within};

const SECOND: Duration = Duration::from_secs(1);

/// The features of a release without request sessions.
fn released() -> Features {
    Features::SUPPORTED & !Features::REQUEST_SESSIONS
}

/// A requester, other members, and a log of the jobs that they ran.
struct Farm {
    world: World,
    client: Mesh,
    members: Vec<Mesh>,
    runs: Arc<Mutex<Vec<NodeId>>>,
}

impl Farm {
    async fn new(members: usize) -> Self {
        Self::offering(Features::SUPPORTED, Features::SUPPORTED, members).await
    }

    async fn offering(of_client: Features, of_members: Features, count: usize) -> Self {
        let mut world = World::new();
        let client = world.join("client").offer(of_client).await.unwrap();
        let mut members = Vec::new();
        for _ in 0..count {
            members.push(world.behind(Some(&client), "worker").offer(of_members).await.unwrap());
        }
        sleep(3 * SECOND).await;
        Self { world, client, members, runs: Arc::default() }
    }

    /// Starts members that handle one job at a time.
    async fn working(members: usize) -> Self {
        let farm = Self::new(members).await;
        (0..members).for_each(|index| farm.work(index));
        farm
    }

    fn listen(&self, index: usize) -> Requests {
        self.members[index].channel("c").requests()
    }

    /// Handles one job at a time. A job is `fail`, `drop`, or a number of milliseconds to sleep.
    fn work(&self, index: usize) {
        let (mut requests, worker, runs) =
            (self.listen(index), self.members[index].node_id(), self.runs.clone());
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                runs.lock().unwrap().push(worker);
                match str::from_utf8(&request.payload).unwrap() {
                    "fail" => drop(request.fail("no").await),
                    "drop" => drop(request),
                    millis => {
                        sleep(Duration::from_millis(millis.parse().unwrap())).await;
                        drop(request.reply("done").await);
                    }
                }
            }
        });
    }

    /// Handles any number of jobs at a time, each in 3 s.
    fn work_concurrently(&self, index: usize) {
        let mut requests = self.listen(index);
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                tokio::spawn(async move {
                    sleep(3 * SECOND).await;
                    drop(request.reply("done").await);
                });
            }
        });
    }

    /// Sends a backlog of 200 jobs that name the first member.
    fn flood(&self, job: &'static str) {
        for _ in 0..200 {
            let request = self.client.channel("c").request(self.members[0].node_id(), job);
            tokio::spawn(request.within(600 * SECOND).into_future());
        }
    }

    fn submit(&self, job: &'static str, seconds: u32) -> JoinHandle<Result<Reply, RequestError>> {
        tokio::spawn(self.client.channel("c").request_any(job).within(seconds * SECOND).into_future())
    }

    async fn ask(&self, job: &'static str, seconds: u32) -> Result<Reply, RequestError> {
        self.submit(job, seconds).await.unwrap()
    }

    fn take_runs(&self) -> Vec<NodeId> {
        std::mem::take(&mut self.runs.lock().unwrap())
    }

    /// Disconnects the worker that has run the only job so far, and returns it.
    fn lose_worker(&self) -> NodeId {
        let [worker] = self.take_runs()[..] else { panic!("not exactly one run") };
        let mesh = self.members.iter().find(|mesh| mesh.node_id() == worker).unwrap();
        self.world.network.silence(mesh.local_address());
        worker
    }
}

#[tokio::test(start_paused = true)]
async fn slow_failing_or_dropped_request_runs_once() {
    let all = Features::SUPPORTED;
    for (of_client, of_members) in [(all, all), (all, released()), (released(), all)] {
        let farm = Farm::offering(of_client, of_members, 4).await;
        (0..3).for_each(|index| farm.work(index));
        let reply = farm.ask("50000", 60).await.unwrap();
        assert_eq!(farm.take_runs(), [reply.from]);
        for (job, error) in [("fail", RequestError::Failed("no".into())), ("drop", RequestError::Unanswered)]
        {
            assert_eq!(farm.ask(job, 10).await, Err(error));
            assert_eq!(farm.take_runs().len(), 1);
        }
        assert_eq!(farm.client.stats().await.unwrap().request_failovers, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn request_skips_workers_that_became_busy() {
    let farm = Farm::working(3).await;
    for warm_up in [(); 3].map(|()| farm.submit("500", 10)) {
        warm_up.await.unwrap().unwrap();
    }
    for busy in &farm.members[..2] {
        tokio::spawn(
            farm.client.channel("c").request(busy.node_id(), "80000").within(90 * SECOND).into_future(),
        );
    }
    sleep(SECOND).await;
    farm.take_runs();
    for quick in [(); 8].map(|()| farm.submit("0", 2)) {
        quick.await.unwrap().unwrap();
    }
    assert_eq!(farm.take_runs(), [farm.members[2].node_id(); 8]);
    // Once a worker has declined, it is watched instead of being asked again.
    assert_eq!(farm.members[0].stats().await.unwrap().requests_declined, 1);
}

#[tokio::test(start_paused = true)]
async fn backlog_is_spread_evenly_and_leaves_no_worker_idle() {
    let farm = Farm::working(4).await;
    // Each worker has time for its 25 jobs and their round trips, but not for a 26th.
    for job in [(); 100].map(|()| farm.submit("1000", 26)) {
        job.await.unwrap().unwrap();
    }
    let runs = farm.take_runs();
    for worker in &farm.members {
        assert_eq!(runs.iter().filter(|ran| **ran == worker.node_id()).count(), 25);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrency_limits_unanswered_requests() {
    let farm = Farm::new(1).await;
    let mut requests = farm.listen(0).concurrency(2);
    let _jobs = [(); 3].map(|()| farm.submit("x", 60));
    let (first, _second) = (within(requests.next()).await, within(requests.next()).await);
    assert!(tokio::time::timeout(10 * SECOND, requests.next()).await.is_err());
    drop(first);
    assert!(tokio::time::timeout(SECOND, requests.next()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn application_that_polls_rarely_still_gets_requests() {
    let farm = Farm::new(1).await;
    let (mut requests, job) = (farm.listen(0), farm.submit("x", 60));
    for _ in 0..20 {
        if let Ok(request) = tokio::time::timeout(Duration::ZERO, requests.next()).await {
            request.unwrap().reply("done").await.unwrap();
        }
        sleep(2 * SECOND).await;
    }
    assert_eq!(job.await.unwrap().unwrap().body, "done");
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_a_listener() {
    let farm = Farm::new(1).await;
    let any = farm.submit("0", 10);
    let one = tokio::spawn(farm.client.channel("c").request(farm.members[0].node_id(), "0").into_future());
    sleep(7 * SECOND).await;
    farm.work(0);
    assert_eq!(any.await.unwrap().unwrap().body, "done");
    assert_eq!(one.await.unwrap().unwrap(), "done");
    assert_eq!(farm.take_runs().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn timeout_names_what_the_request_waited_for() {
    assert_eq!(Farm::new(0).await.ask("0", 3).await, Err(RequestError::Nobody));
    let farm = Farm::new(2).await;
    assert_eq!(farm.ask("0", 3).await, Err(RequestError::NotTaken));
    let directed = farm.client.channel("c").request(farm.members[0].node_id(), "0");
    assert_eq!(directed.await, Err(RequestError::NotTaken));
    farm.work(0);
    assert_eq!(farm.ask("60000", 3).await, Err(RequestError::TimedOut(3 * SECOND)));
    assert_eq!(farm.ask("0", 3).await, Err(RequestError::Busy));
    sleep(90 * SECOND).await;
    assert_eq!(farm.take_runs().len(), 1, "a request that timed out as busy ran later");
}

#[tokio::test(start_paused = true)]
async fn request_assigned_just_before_its_timeout_fails_as_busy() {
    let farm = Farm::working(1).await;
    let running = farm.submit("60000", 3);
    sleep(Duration::from_millis(1)).await;
    // The first timeout frees the worker for this request, which then has no time to open a session.
    assert_eq!(farm.ask("0", 3).await, Err(RequestError::Busy));
    assert_eq!(running.await.unwrap(), Err(RequestError::TimedOut(3 * SECOND)));
}

#[tokio::test(start_paused = true)]
async fn request_moves_on_from_a_silent_worker() {
    let farm = Farm::working(2).await;
    let job = farm.submit("2000", 10);
    sleep(SECOND).await;
    let lost = farm.lose_worker();
    let reply = job.await.unwrap().unwrap();
    assert_ne!(reply.from, lost);
    assert_eq!(farm.take_runs(), [reply.from]);
    assert_eq!(farm.client.stats().await.unwrap().request_failovers, 1);
}

#[tokio::test(start_paused = true)]
async fn lost_worker_is_reported_if_none_takes_over() {
    for (workers, has_failover) in [(2, false), (1, true)] {
        let farm = Farm::working(workers).await;
        let request = farm.client.channel("c").request_any("2000").within(60 * SECOND);
        let job = tokio::spawn(if has_failover { request } else { request.no_failover() }.outcome());
        sleep(SECOND).await;
        let (lost, outcome) = (farm.lose_worker(), job.await.unwrap());
        assert!(matches!(outcome.result, Err(RequestError::Gone(_))), "{outcome:?}");
        assert_eq!((outcome.worker, farm.take_runs()), (Some(lost), vec![]));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn consecutive_requests_take_one_round_trip_each() {
    let farm = Farm::working(1).await;
    farm.ask("0", 10).await.unwrap();
    let (began, count) = (Instant::now(), 1500);
    // The sessions expire several times meanwhile.
    for _ in 0..count {
        farm.ask("0", 10).await.unwrap();
    }
    let round_trips = began.elapsed().as_millis() / 20;
    assert!(round_trips < 2 * count as u128, "{round_trips} round trips");
    assert_eq!(farm.take_runs().len(), count + 1);
}

#[tokio::test(start_paused = true)]
async fn ban_applies_to_an_open_session() {
    for is_worker_banning in [true, false] {
        let farm = Farm::working(1).await;
        let (client, worker) = (&farm.client, &farm.members[0]);
        let ask = || client.channel("c").request(worker.node_id(), "0").no_wait();
        ask().await.unwrap();
        let (by, banned) = if is_worker_banning { (worker, client) } else { (client, worker) };
        by.ban(banned.node_id(), 60 * SECOND).await.unwrap();
        assert!(!ask().await.unwrap_err().may_have_arrived());
        assert_eq!(farm.take_runs().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_ends_a_waiting_request() {
    let farm = Farm::new(1).await;
    let job = farm.submit("0", 600);
    sleep(SECOND).await;
    farm.client.leave().await;
    assert!(matches!(job.await.unwrap(), Err(RequestError::Left(_))));
}

#[tokio::test(start_paused = true)]
async fn ban_during_admission_applies_to_the_session() {
    for millis in (5..80).step_by(10) {
        let farm = Farm::working(1).await;
        let (client, worker) = (&farm.client, &farm.members[0]);
        tokio::spawn(client.channel("c").request(worker.node_id(), "0").into_future());
        sleep(Duration::from_millis(millis)).await;
        worker.ban(client.node_id(), 60 * SECOND).await.unwrap();
        farm.take_runs();
        sleep(SECOND).await;
        assert_eq!(farm.take_runs(), [], "banned after {millis} ms");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn worker_with_the_former_password_gets_no_request() {
    let mut world = World::new();
    let client = world.join_mesh("m", "client").password("k7Qm-x2Vd-9rTz-Lw4p").await.unwrap();
    let worker = world.join_mesh("m", "worker").password("k7Qm-x2Vd-9rTz-Lw4p");
    let worker = worker.resolver(format!("static:{}", client.local_address()).as_str()).await.unwrap();
    sleep(3 * SECOND).await;
    let farm = Farm { world, client, members: vec![worker], runs: Arc::default() };
    farm.work(0);
    let ask = || farm.client.channel("c").request(farm.members[0].node_id(), "0").no_wait();
    ask().await.unwrap();
    farm.client.change_password("b3Hs-n8Yc-5fJu-Ge6a", Duration::ZERO).await.unwrap();
    sleep(Duration::from_millis(5)).await;
    assert!(!ask().await.unwrap_err().may_have_arrived());
    assert_eq!(farm.take_runs().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn unpolled_requests_do_not_block_younger_ones() {
    let farm = Farm::working(1).await;
    let request = |_| farm.client.channel("c").request_any("0").within(60 * SECOND).into_future();
    let mut unpolled: Vec<_> = (0..100).map(request).collect();
    for request in &mut unpolled {
        assert!(poll_fn(|context| Poll::Ready(request.as_mut().poll(context))).await.is_pending());
    }
    farm.ask("0", 1).await.unwrap();
    for request in unpolled {
        request.await.unwrap();
    }
    assert_eq!(farm.take_runs().len(), 101);
}

#[tokio::test(start_paused = true)]
async fn directed_backlog_leaves_turns_for_other_requests() {
    let farm = Farm::new(1).await;
    farm.work_concurrently(0);
    farm.flood("x");
    for _ in 0..3 {
        farm.ask("x", 5).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn busy_channels_do_not_starve_a_free_one() {
    let farm = Farm::working(1).await;
    let mut never_read = Vec::new();
    for busy in (0..40).map(|n| format!("busy{n}")) {
        never_read.push(farm.members[0].channel(busy.as_str()).requests());
        tokio::spawn(farm.client.channel(busy).request_any("x").within(600 * SECOND).into_future());
    }
    sleep(5 * SECOND).await;
    for job in [(); 5].map(|()| farm.submit("100", 2)) {
        job.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requesters_with_a_backlog_take_turns() {
    for (job, seconds) in [("0", 1), ("100", 2), ("3000", 20)] {
        for is_directed in [false, true] {
            let farm = Farm::new(3).await;
            farm.work(0);
            if is_directed {
                farm.flood(job);
            }
            for requester in [&farm.client, &farm.members[1]] {
                for _ in 0..200 {
                    tokio::spawn(requester.channel("c").request_any(job).within(600 * SECOND).into_future());
                }
                sleep(SECOND / 4).await;
            }
            let late = farm.members[2].channel("c");
            let any = late.request_any(job).within(2 * seconds * SECOND).await;
            assert!(any.is_ok(), "{job} ms, directed: {is_directed}: {any:?}");
            let one = late.request(farm.members[0].node_id(), job).within(4 * seconds * SECOND).await;
            assert!(one.is_ok(), "{job} ms, directed: {is_directed}: {one:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn application_that_stopped_waiting_is_busy() {
    let farm = Farm::new(1).await;
    let mut requests = farm.listen(0);
    assert!(tokio::time::timeout(SECOND, requests.next()).await.is_err());
    assert_eq!(farm.ask("x", 5).await, Err(RequestError::Busy));
    assert_eq!(farm.members[0].stats().await.unwrap().requests_declined, 1);
}

#[tokio::test(start_paused = true)]
async fn requester_fills_its_share_of_a_worker() {
    let farm = Farm::new(1).await;
    let mut requests = farm.listen(0).concurrency(32);
    let _jobs = [(); 32].map(|()| farm.submit("x", 60));
    let mut running = Vec::new();
    while let Ok(request) = tokio::time::timeout(5 * SECOND, requests.next()).await {
        running.push(request.unwrap());
    }
    assert_eq!(running.len(), 16);
    assert_eq!(farm.members[0].stats().await.unwrap().requests_refused, 0);
}
