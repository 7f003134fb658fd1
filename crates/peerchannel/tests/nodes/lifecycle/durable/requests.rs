//! Workers and a requester in the randomized test, and the oracle for their requests.
//!
//! The oracle requires that:
//! * a request runs again only if its worker was killed or partitioned from the requester, and never with
//!   `no_failover`;
//! * a reply or a handler's error comes from a run of that request;
//! * a request whose error says that it has not arrived has no run.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel::request::Outcome;
use peerchannel::{Mesh, NodeId, RequestError};
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{READERS, Site, ms};

const CHANNEL: &str = "jobs";

/// The machines of the workers. The requester runs on that of the readers.
const WORKERS: [u16; 3] = [0, 3, READERS];

const TIMEOUT: Duration = Duration::from_secs(25);

/// How long after a partition has healed its connections may still fail. Retransmissions back off during the
/// partition, and one side may have closed the connection.
const AFTERMATH: Duration = Duration::from_secs(10);

/// The actors' RNG and records. The RNG is separate, so that requests do not change the other actors' choices.
pub(super) struct Jobs {
    rng: Mutex<ChaCha8Rng>,
    records: Arc<Mutex<Records>>,
}

#[derive(Default)]
struct Records {
    /// Indexed by the request's payload.
    jobs: Vec<Job>,
    kills: Vec<(NodeId, Instant)>,
}

#[derive(Debug)]
struct Job {
    takes: Duration,
    fails: bool,
    has_failover: bool,
    runs: Vec<Run>,
    outcome: Option<Outcome>,
}

#[derive(Debug)]
struct Run {
    worker: NodeId,
    machine: u16,
    began: Instant,
}

impl Jobs {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Mutex::new(ChaCha8Rng::seed_from_u64(!seed)), records: Arc::default() }
    }

    /// Sends requests and kills workers until the faults end, and then waits for the outstanding requests.
    pub(super) async fn run(&self, site: &Site) {
        let mut workers = Vec::new();
        for machine in WORKERS {
            workers.push(self.start_worker(site, machine).await);
        }
        let (requester, mut pending) = (site.join(READERS).await.unwrap(), JoinSet::new());
        while Instant::now() < site.end {
            pending.spawn(self.request(&requester));
            sleep(ms(self.below(1500))).await;
            if self.below(15) == 0 {
                let index = usize::try_from(self.below(3)).unwrap();
                let (mesh, tasks) = workers.remove(index);
                self.records.lock().unwrap().kills.push((mesh.node_id(), Instant::now()));
                site.world.kill(mesh);
                drop(tasks);
                workers.insert(index, self.start_worker(site, WORKERS[index]).await);
            }
        }
        pending.join_all().await;
        for mesh in workers.iter().map(|(mesh, _)| mesh).chain([&requester]) {
            mesh.leave().await;
        }
    }

    pub(super) fn violations(&self, site: &Site) -> Vec<String> {
        let records = self.records.lock().unwrap();
        let was_lost = |run: &Run, until: Instant| {
            records.kills.iter().any(|(worker, at)| *worker == run.worker && *at <= until)
                || was_partitioned(site, run, until)
        };
        let violation =
            |(index, job): (_, &Job)| Some(format!("{}: {job:?}", job.violation(index, was_lost)?));
        let mut violations: Vec<_> = records.jobs.iter().enumerate().filter_map(violation).collect();
        if !records.jobs.iter().any(|job| job.outcome.as_ref().is_some_and(|outcome| outcome.result.is_ok()))
        {
            violations.push("no request got a reply".to_owned());
        }
        violations
    }

    /// Starts a worker that runs two jobs at a time. Dropping its tasks stops it.
    async fn start_worker(&self, site: &Site, machine: u16) -> (Mesh, JoinSet<()>) {
        let (mesh, mut tasks) = (site.join(machine).await.unwrap(), JoinSet::new());
        let mut requests = mesh.channel(CHANNEL).requests().concurrency(2);
        let (worker, records) = (mesh.node_id(), self.records.clone());
        tasks.spawn(async move {
            let mut running = JoinSet::new();
            while let Some(request) = requests.next().await {
                let index: usize = str::from_utf8(&request.payload).unwrap().parse().unwrap();
                let job = &mut records.lock().unwrap().jobs[index];
                job.runs.push(Run { worker, machine, began: Instant::now() });
                let (takes, fails, answer) = (job.takes, job.fails, format!("{index}/{}", job.runs.len()));
                running.spawn(async move {
                    sleep(takes).await;
                    if fails { request.fail(answer).await } else { request.reply(answer).await }
                });
            }
        });
        (mesh, tasks)
    }

    fn request(&self, requester: &Mesh) -> impl Future<Output = ()> + use<> {
        let takes = ms(if self.below(4) == 0 { self.below(12_000) } else { self.below(300) });
        let (fails, has_failover) = (self.below(5) == 0, self.below(3) > 0);
        let jobs = &mut self.records.lock().unwrap().jobs;
        let (index, records) = (jobs.len(), self.records.clone());
        jobs.push(Job { takes, fails, has_failover, runs: Vec::new(), outcome: None });
        let request = requester.channel(CHANNEL).request_any(index.to_string()).within(TIMEOUT);
        async move {
            let outcome = if has_failover { request } else { request.no_failover() }.outcome().await;
            records.lock().unwrap().jobs[index].outcome = Some(outcome);
        }
    }

    fn below(&self, end: u64) -> u64 {
        self.rng.lock().unwrap().random_range(0..end)
    }
}

impl Job {
    fn violation(&self, index: usize, was_lost: impl Fn(&Run, Instant) -> bool) -> Option<&'static str> {
        if self.runs.len() > 1 && !self.has_failover {
            return Some("a request ran twice without failover");
        }
        // The lost worker's run may be the later one, if the request was delayed by a partition.
        if self.runs.windows(2).any(|pair| pair.iter().all(|run| !was_lost(run, pair[1].began))) {
            return Some("a request ran twice on healthy workers");
        }
        let Some(Outcome { worker, result, .. }) = &self.outcome else {
            return Some("a request never ended");
        };
        let answer = match result {
            Ok(reply) if !self.fails => String::from_utf8_lossy(reply).into_owned(),
            Err(RequestError::Failed(reason)) if self.fails => reason.clone(),
            Ok(_) | Err(RequestError::Failed(_)) => return Some("a request got the wrong kind of answer"),
            Err(error) => {
                return (!error.may_have_arrived() && !self.runs.is_empty())
                    .then_some("a refused request ran");
            }
        };
        let is_source =
            |(run, number): (&Run, u32)| Some(run.worker) == *worker && answer == format!("{index}/{number}");
        (!self.runs.iter().zip(1..).any(is_source)).then_some("an answer came from no run of its request")
    }
}

/// Returns whether a partition separated a run's worker from the requester at some time up to `until`.
fn was_partitioned(site: &Site, run: &Run, until: Instant) -> bool {
    let partitions = site.partitions.lock().unwrap();
    partitions.iter().enumerate().any(|(index, (began, side))| {
        let has_effect = partitions.get(index + 1).is_none_or(|(ended, _)| *ended + AFTERMATH >= run.began);
        side.contains(&run.machine) != side.contains(&READERS) && *began <= until && has_effect
    })
}
