//! A consumer group on the logs of the randomized test, and the oracle for its jobs.
//!
//! The oracle requires that:
//! * every stored message is acknowledged in the end, or dead-lettered if its handler always fails;
//! * a message runs again only after its handler failed, or for a reason in docs/reference/jobs.md: its own worker died before
//!   the result was saved, an earlier message with its key ran, the mesh was partitioned, or all archives were down;
//! * if a message with a key runs again, its publisher's later ones run again after it, except in a partition;
//! * a healthy message becomes a dead letter only after it has used up its attempts, of which those that began beside
//!   another job and ended with their worker count only for a suspect;
//! * a retry waits for the backoff or the delay that its handler chose, unless one of those reasons applies or the clocks differ;
//! * no job starts before the due time that its publisher chose;
//! * a dead letter that the operator has sent back runs again, although the operator also pauses the group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use chacha20::ChaCha8Rng;
use peerchannel::channel::{DUE_HEADER, MESSAGE_ID_WINDOW};
use peerchannel::{Mesh, Message, NodeId};
use peerchannel_work::{Consumer, ConsumerEvent, Group, GroupError, Job, Letters};
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::oracle::NUMBER_HEADER;
use super::{READERS, Site, ms};

/// The machines of the workers.
const WORKERS: [u16; 3] = [1, 4, READERS];

/// How long a partition can affect the group after it has healed, or the death of its dispatcher: the sides must find
/// each other, and a dispatcher's lease must expire or be renewed.
const AFTERMATH: Duration = Duration::from_secs(30);

/// Time within which a result is saved: the longest interval between checkpoints, and the timeout of one.
const SAVED_WITHIN: Duration = Duration::from_secs(4);

/// The delay that some handlers choose. It often spans a change of dispatcher.
const CHOSEN_DELAY: Duration = Duration::from_secs(6);

const ATTEMPTS: u32 = 3;

/// Number of attempts beside another job that end with their worker and do not count, before a message is a suspect.
const FREE_LOSSES: u32 = 2;

/// The actors' RNG and records. The RNG is separate, so that the group does not change the other actors' choices.
pub(super) struct Workers {
    rng: Mutex<ChaCha8Rng>,
    /// Whether workers are killed. Otherwise they only close in order.
    kills: bool,
    backoff: Duration,
    running: Mutex<Vec<Worker>>,
    operator: Mutex<Option<Mesh>>,
    records: Arc<Mutex<Records>>,
}

struct Worker {
    mesh: Mesh,
    close: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Records {
    backoff: Duration,
    /// The runs of each message, by its number.
    runs: BTreeMap<u64, Vec<Run>>,
    /// When each worker was killed or reported unsaved results.
    disruptions: BTreeMap<NodeId, Instant>,
    /// When the operator first sent each dead letter back.
    returned: BTreeMap<u64, Instant>,
    early: Vec<u64>,
    /// The attempts of each dead letter.
    dead_letters: BTreeMap<u64, u32>,
    losses: BTreeSet<String>,
}

#[derive(Debug)]
struct Run {
    worker: NodeId,
    began: Instant,
    ended: Option<Instant>,
    published: SystemTime,
    /// The publisher, if the message has a key.
    keyed_by: Option<NodeId>,
    /// When the retry is due, if there is one.
    retry_at: Option<Instant>,
    /// Whether the handler succeeded; `None` until it ends.
    succeeded: Option<bool>,
}

const fn always_fails(number: u64) -> bool {
    number % 23 == 5
}

impl Workers {
    pub(super) fn new(seed: u64, kills: bool, backoff: Duration) -> Self {
        let rng = Mutex::new(ChaCha8Rng::seed_from_u64(seed.rotate_left(32) ^ 1));
        Self {
            rng,
            kills,
            backoff,
            running: Mutex::default(),
            operator: Mutex::default(),
            records: Arc::new(Mutex::new(Records { backoff, ..Records::default() })),
        }
    }

    /// Replaces workers at random until the faults end. The last ones keep running.
    pub(super) async fn run(&self, site: &Site) {
        let mut workers = Vec::new();
        for machine in WORKERS {
            workers.push(self.start(site, machine).await);
        }
        while Instant::now() < site.end {
            sleep(ms(self.below(8000))).await;
            // Sometimes all workers stop, so that only the archives have the progress.
            let stopping = if self.below(5) == 0 { workers.len() } else { 1 };
            for _ in 0..stopping {
                let Worker { mesh, close, task } = workers.remove(0);
                if self.kills && self.below(2) == 0 {
                    tracing::info!(node = %mesh.node_id().short(), "killing a worker");
                    self.records.lock().unwrap().disruptions.insert(mesh.node_id(), Instant::now());
                    site.world.kill(mesh);
                    task.abort();
                } else {
                    tracing::info!(node = %mesh.node_id().short(), "closing a worker");
                    close.send(()).unwrap();
                    tokio::spawn(async move {
                        task.await.unwrap();
                        mesh.leave().await;
                    });
                }
            }
            sleep(ms(self.below(3000))).await;
            for _ in 0..stopping {
                let machine = WORKERS[usize::try_from(self.below(3)).unwrap()];
                workers.push(self.start(site, machine).await);
            }
        }
        *self.running.lock().unwrap() = workers;
    }

    /// Pauses and resumes the group, and sends its dead letters back, until the faults end.
    pub(super) async fn operate(&self, site: &Site) {
        let mesh = site.join(READERS).await.unwrap();
        let group = Group::new(&mesh, "g");
        let act = async || {
            let admin = group.admin().await?;
            for letter in admin.dead_letters(1).await?.letters {
                let began = Instant::now();
                admin.retry_dead_letters(Letters::Named(vec![letter.letter])).await?;
                let number = letter.headers.get(NUMBER_HEADER).unwrap().parse().unwrap();
                self.records.lock().unwrap().returned.entry(number).or_insert(began);
            }
            admin.pause().await
        };
        while Instant::now() + ms(12_000) < site.end {
            sleep(ms(12_000)).await;
            let outcome = timeout(ms(20_000), act()).await;
            tracing::info!(?outcome, "the operator has acted");
            for _ in 0..100 {
                match async { group.admin().await?.resume().await }.await {
                    Ok(()) | Err(GroupError::UnknownGroup(_)) => break,
                    Err(_) => sleep(ms(1000)).await,
                }
            }
        }
        // Its memory may have the only copy of a change that no archive has confirmed.
        self.operator.lock().unwrap().replace(mesh);
    }

    /// Returns whether the violations that remain are final.
    pub(super) fn has_finished(&self, site: &Site) -> bool {
        !self.violations(site).iter().any(|text| text.contains("has not"))
    }

    pub(super) fn violations(&self, site: &Site) -> Vec<String> {
        let (records, mut violations) = (self.records.lock().unwrap(), Vec::new());
        let is_done = |number: &u64| {
            records.dead_letters.contains_key(number)
                || records
                    .runs
                    .get(number)
                    .is_some_and(|runs| runs.iter().any(|run| run.succeeded == Some(true)))
        };
        let missing: Vec<u64> = site.oracle.due().into_iter().filter(|number| !is_done(number)).collect();
        if !missing.is_empty() {
            violations
                .push(format!("the group has not finished {missing:?}, and was told {:?}", records.losses));
        }
        for (number, runs) in &records.runs {
            for pair in runs.windows(2).filter(|pair| pair[0].succeeded != Some(false)) {
                if !is_outside_id_window(&pair[0], &pair[1])
                    && !records.may_be_unsaved(site, &pair[0], &pair[1])
                    && !records.follows_earlier_job(*number, &pair[0], &pair[1])
                {
                    violations.push(format!("the group ran {number} twice: {runs:?}"));
                }
            }
        }
        for (number, runs) in &records.runs {
            let is_early = |pair: &[Run]| {
                pair[0].retry_at.is_some_and(|due| pair[1].began + ms(10) < due)
                    && !is_outside_id_window(&pair[0], &pair[1])
                    && !records.may_be_unsaved(site, &pair[0], &pair[1])
            };
            if !site.clocks_differ && runs.windows(2).any(is_early) {
                violations.push(format!("the group retried {number} early: {runs:?}"));
            }
        }
        violations.extend(
            records.early.iter().map(|number| format!("the group started {number} before it was due")),
        );
        for (number, at) in &records.returned {
            if records.runs[number].iter().all(|run| run.began < *at) {
                violations.push(format!("the dead letter {number} was sent back, but has not run again"));
            }
        }
        violations.extend(records.stale_keys(site));
        for (number, attempts) in &records.dead_letters {
            if !always_fails(*number) && *attempts < ATTEMPTS + records.free_losses(*number) {
                violations.push(format!("the group dead-lettered {number} after {attempts} attempts"));
            }
        }
        violations
    }

    async fn start(&self, site: &Site, machine: u16) -> Worker {
        let (mesh, (close, closed)) = (site.join(machine).await.unwrap(), oneshot::channel());
        let group =
            Group::new(&mesh, "g").matching("log/#").concurrency(4).attempts(ATTEMPTS).backoff(self.backoff);
        let task = tokio::spawn(work(mesh.clone(), group.join().unwrap(), closed, self.records.clone()));
        Worker { mesh, close, task }
    }

    /// Starts a reader of the group's dead letters.
    pub(super) async fn read_dead_letters(&self, site: &Site) {
        let (mesh, records) = (site.join(READERS).await.unwrap(), self.records.clone());
        let history = mesh.channel("$dead/g").subscribe().history(peerchannel::History::Last(u32::MAX));
        let mut letters = history.await.unwrap();
        tokio::spawn(async move {
            while let Some(item) = letters.next().await {
                let Some(Message { headers, .. }) = item.message() else { continue };
                let number = headers.get(NUMBER_HEADER).unwrap().parse().unwrap();
                let attempts = headers.get("dead-letter-attempts").unwrap().parse().unwrap();
                records.lock().unwrap().dead_letters.insert(number, attempts);
            }
        });
    }

    fn below(&self, end: u64) -> u64 {
        self.rng.lock().unwrap().random_range(0..end)
    }
}

impl Records {
    /// Returns whether the group may have lacked the result of `first` when it started `second`.
    fn may_be_unsaved(&self, site: &Site, first: &Run, second: &Run) -> bool {
        let saved = first.ended.unwrap_or(second.began) + SAVED_WITHIN;
        // Any other worker may have been the dispatcher, whose death leaves the result with this worker alone.
        let lacked_dispatcher =
            |until: Instant| self.disruptions.values().any(|at| *at <= saved && until <= *at + AFTERMATH);
        let has_died = self
            .disruptions
            .get(&first.worker)
            .is_some_and(|at| *at <= second.began && lacked_dispatcher(*at));
        let outages = site.outages.lock().unwrap();
        let had_outage =
            outages.iter().any(|(from, to)| *from <= second.began && first.began <= *to + SAVED_WITHIN);
        let has_lost_worker = self.disruptions.values().any(|at| (first.began..=second.began).contains(at));
        has_died || had_outage && has_lost_worker || was_partitioned(site, first, second)
    }

    /// Returns how many attempts at a message must not have counted.
    fn free_losses(&self, number: u64) -> u32 {
        let runs = self.runs.get(&number).into_iter().flatten();
        let lost = runs.filter(|run| run.ended.is_none() && self.began_beside_another(run)).count();
        FREE_LOSSES.min(u32::try_from(lost).unwrap())
    }

    fn began_beside_another(&self, run: &Run) -> bool {
        self.runs.values().flatten().any(|other| {
            other.worker == run.worker
                && !std::ptr::eq(other, run)
                && other.began <= run.began
                && other.ended.is_none_or(|ended| run.began < ended)
        })
    }

    /// Returns whether an earlier message with the same key has run between two runs of `number`.
    fn follows_earlier_job(&self, number: u64, first: &Run, second: &Run) -> bool {
        let mut earlier = self.runs.range(..number).flat_map(|(_, runs)| runs);
        first.keyed_by.is_some()
            && earlier.any(|run| {
                run.keyed_by == first.keyed_by && (first.began..=second.began).contains(&run.began)
            })
    }

    /// Describes each message whose repeat was not followed by a later one with its key that had run before.
    fn stale_keys(&self, site: &Site) -> Vec<String> {
        let mut stale = Vec::new();
        // The operator can send a dead letter back without learning that it worked.
        for (number, runs) in self.runs.iter().filter(|(number, _)| !self.dead_letters.contains_key(number)) {
            let [first, .., repeat @ Run { keyed_by: Some(_), .. }] = &runs[..] else { continue };
            for (later, runs) in self.runs.range(number + 1..) {
                let last = runs.last().unwrap();
                let is_overwritten = last.keyed_by == repeat.keyed_by
                    && last.succeeded == Some(true)
                    && (first.began..repeat.began).contains(&last.began);
                if is_overwritten && !was_partitioned(site, first, repeat) {
                    stale.push(format!("the group ran {number} after {later}: {repeat:?}, {last:?}"));
                }
            }
        }
        stale
    }
}

/// Returns whether a partition can have affected the group between two runs.
fn was_partitioned(site: &Site, first: &Run, second: &Run) -> bool {
    let partitions = site.partitions.lock().unwrap();
    partitions.iter().enumerate().any(|(index, (began, side))| {
        let healed = partitions.get(index + 1).map(|(at, _)| *at + AFTERMATH);
        !side.is_empty() && *began <= second.began && healed.is_none_or(|healed| first.began <= healed)
    })
}

/// Returns whether two runs are of retries that a clock step has dated too far apart to count once.
fn is_outside_id_window(first: &Run, second: &Run) -> bool {
    second.published.duration_since(first.published).unwrap_or_else(|error| error.duration())
        > MESSAGE_ID_WINDOW
}

async fn work(
    mesh: Mesh,
    mut consumer: Consumer,
    mut closed: oneshot::Receiver<()>,
    records: Arc<Mutex<Records>>,
) {
    let mut handlers = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            _ = &mut closed => break,
            event = consumer.next() => match event.unwrap() {
                ConsumerEvent::Job(job) => _ = handlers.spawn(handle(mesh.clone(), *job, records.clone())),
                event => {
                    tracing::info!(%event, "group");
                    records.lock().unwrap().losses.insert(event.to_string());
                }
            },
        }
    }
    let began = Instant::now();
    if let Err(error) = consumer.close().await {
        tracing::info!(%error, "closed a worker");
        records.lock().unwrap().disruptions.insert(mesh.node_id(), began);
    }
}

/// Runs a job. Its number decides how long it takes, and whether it fails always, once or never.
async fn handle(mesh: Mesh, job: Job, records: Arc<Mutex<Records>>) {
    let number: u64 = job.headers.get(NUMBER_HEADER).unwrap().parse().unwrap();
    tracing::info!(number, attempt = job.attempt, "job");
    let index = {
        let mut records = records.lock().unwrap();
        let due = job.headers.get(DUE_HEADER).map(|due| SystemTime::UNIX_EPOCH + ms(due.parse().unwrap()));
        if due > Some(mesh.wall_time()) {
            records.early.push(number);
        }
        let runs = records.runs.entry(number).or_default();
        let keyed_by = if job.key.is_empty() { None } else { Some(job.from) };
        runs.push(Run {
            worker: mesh.node_id(),
            began: Instant::now(),
            ended: None,
            published: job.published,
            keyed_by,
            retry_at: None,
            succeeded: None,
        });
        runs.len() - 1
    };
    sleep(ms(if number % 37 == 3 { 18_000 } else { number * 37 % 400 })).await;
    let succeeds = !always_fails(number) && (index > 0 || number % 7 != 2);
    let mut records = records.lock().unwrap();
    let backoff = records.backoff;
    let run = &mut records.runs.get_mut(&number).unwrap()[index];
    run.succeeded = Some(succeeds);
    run.ended = Some(Instant::now());
    if succeeds {
        job.ack();
    } else if number % 2 == 1 {
        // The last attempt has no retry, and the operator may send its dead letter back at once.
        run.retry_at = (job.attempt < ATTEMPTS).then(|| Instant::now() + backoff);
        job.fail("as planned");
    } else if always_fails(number) {
        job.reject("as planned");
    } else {
        run.retry_at = Some(Instant::now() + CHOSEN_DELAY);
        job.retry_after(CHOSEN_DELAY, "as planned");
    }
}
