//! A randomized test scenario with archives and every kind of writer and reader, under injected disk, process
//! and network faults.

mod clients;
mod faults;
mod groups;
mod members;
mod mqtt;
mod oracle;
mod requests;
mod values;

use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel::{History, Join};
use peerchannel_simnet::Conditions;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use self::faults::Archives;
use self::members::Members;
use self::oracle::{Oracle, Reader};
use super::oracle::Verdict;
use super::world::{World, address, ms};

/// Number of simulated machines. Machines 0 to 2 run the archives, 3 and 4 the writers, and 5 the readers.
const MACHINES: u16 = 6;
const OUTBOXES: u16 = 4;
const READERS: u16 = 5;

/// Maximum number of processes in one run.
const PROCESSES_MAX: u16 = 400;

/// Maximum clock skew in either direction, in seconds.
const SKEW_MAX_S: u64 = 3 * 24 * 3600;

const FAULTS_FOR: Duration = Duration::from_secs(50);

/// Maximum wait for outstanding deliveries at the end of a test run, in seconds. It exceeds the time for
/// which readers wait for an archive whose store was wiped.
const SETTLE_MAX: u64 = 750;

/// Seconds that must pass without a violation before a run ends. The wait lets duplicates and queued values
/// that are still in flight arrive.
const QUIET_FOR: u64 = 5;

/// State shared by the actors of one run.
struct Site {
    world: World,
    /// `None` in an open mesh.
    members: Option<Members>,
    oracle: Arc<Oracle>,
    rng: Mutex<ChaCha8Rng>,
    processes: AtomicU16,
    /// Each machine's clock offset in seconds, relative to the slowest possible clock.
    clocks: Arc<[AtomicU64; MACHINES as usize]>,
    /// The bits per second of each process on a machine, in a run that congests them.
    lines: Option<[u64; MACHINES as usize]>,
    readers_share_nodes: bool,
    damages_store: bool,
    clocks_differ: bool,
    /// When the archives lost data or were all down, and until when.
    outages: Mutex<Vec<(Instant, Instant)>>,
    /// When each partition began, and the machines on one side of it. An empty side heals the network.
    partitions: Mutex<Vec<(Instant, Vec<u16>)>>,
    end: Instant,
}

pub(crate) async fn run(seed: u64) -> Verdict {
    Box::pin(run_with(seed, Site::new(seed, None))).await
}

/// Runs the scenario on unequal lines of 2 to 16 Mbit/s, with bursts that congest them.
pub(crate) async fn run_congested(seed: u64) -> Verdict {
    let site = Site::new(seed, None);
    let lines = Some(std::array::from_fn(|_| 2_000_000 << site.below(4)));
    Box::pin(run_with(seed, Site { lines, ..site })).await
}

/// Runs the scenario in a mesh with rights, in which every channel is sealed.
pub(crate) async fn run_sealed(seed: u64) -> Verdict {
    Box::pin(run_with(seed, Site::new(seed, Some(Members::new())))).await
}

/// Runs only the consumer group, whose workers are killed. Partitions and outages excuse most of what its oracle
/// checks, so this scenario has none.
pub(crate) async fn run_group(seed: u64) -> Verdict {
    let site = Site { clocks_differ: false, ..Site::new(seed, None) };
    let _archives = Archives::start(&site, 0).await;
    let workers = groups::Workers::new(seed, true, ms(4000));
    workers.read_dead_letters(&site).await;
    tokio::join!(clients::steady_writer(&site), workers.run(&site), workers.operate(&site));
    for _ in 0..SETTLE_MAX {
        sleep(ms(1000)).await;
        if workers.has_finished(&site) {
            break;
        }
    }
    Verdict {
        delivered: site.oracle.due().len(),
        violations: workers.violations(&site),
        ..Verdict::default()
    }
}

async fn run_with(seed: u64, mut site: Site) -> Verdict {
    if let Some(members) = &site.members {
        members.enroll(&site).await;
        site.end = Instant::now() + FAULTS_FOR;
    }
    let mut archives = Archives::start(&site, if seed % 32 == 7 { 17 } else { 0 }).await;
    let mqtt = mqtt::Clients::start(&site, seed).await;
    let burst = match seed % 64 {
        5 => 1100,
        0 | 17 | 34 | 51 => 280,
        _ => 0,
    };
    let (all, latest) = (Some(History::Last(u32::MAX)), Some(History::Latest));
    let readers =
        vec![(Reader::Plain, None), (Reader::History, all.clone()), (Reader::Latest, latest.clone())];
    clients::start_readers(&site, readers).await;
    let (jobs, workers) = (requests::Jobs::new(seed), groups::Workers::new(seed, seed % 4 < 2, ms(300)));
    workers.read_dead_letters(&site).await;
    let (value_outbox, outbox, resumed, ..) = tokio::join!(
        values::outbox_runs(&site),
        clients::outbox_runs(&site),
        clients::cursor_runs(&site),
        clients::latecomer(&site),
        clients::burst(&site, burst),
        clients::bulk_writers(&site),
        clients::steady_writer(&site),
        clients::one_shot_writers(&site),
        values::identity_runs(&site),
        values::resuming_reader(&site),
        jobs.run(&site),
        mqtt.run(&site),
        workers.run(&site),
        workers.operate(&site),
        archives.inject_faults(),
        faults::step_clocks(&site, site.clocks_differ),
        async {
            if let Some(members) = &site.members {
                members.expel_guests(&site).await;
            }
        },
    );
    let _flushing = clients::with_outbox(&site, &outbox).await;
    let _flushing_values = clients::with_outbox(&site, &value_outbox).await;
    let readers =
        vec![(Reader::Cursor, Some(resumed)), (Reader::ValueLog, all), (Reader::LateLatest, latest)];
    clients::start_readers(&site, readers).await;
    let settle = async {
        let mut quiet = 0;
        for _ in 0..SETTLE_MAX {
            let is_valid =
                site.oracle.verdict().violations.is_empty() && workers.violations(&site).is_empty();
            quiet = if is_valid { quiet + 1 } else { 0 };
            if quiet > QUIET_FOR {
                break;
            }
            sleep(ms(1000)).await;
        }
    };
    let ((), mqtt_violations) = tokio::join!(settle, mqtt.settle(SETTLE_MAX));
    let mut verdict = site.oracle.verdict();
    verdict.violations.extend(mqtt_violations);
    verdict.violations.extend(jobs.violations(&site));
    verdict.violations.extend(workers.violations(&site));
    verdict
}

impl Site {
    fn new(seed: u64, members: Option<Members>) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let conditions = Conditions {
            loss: if rng.random_bool(0.25) { 0.02 } else { 0.0 },
            uplink: rng.random_bool(0.25).then_some(2_000_000),
            jitter: 0.2,
            ..Conditions::default()
        };
        Self {
            world: World::with(seed, conditions, ms(0)),
            members,
            oracle: Arc::default(),
            rng: Mutex::new(rng),
            processes: AtomicU16::new(0),
            clocks: Arc::new(std::array::from_fn(|_| AtomicU64::new(SKEW_MAX_S))),
            lines: None,
            readers_share_nodes: !seed.is_multiple_of(3),
            damages_store: seed % 5 == 2,
            clocks_differ: seed % 2 == 1,
            outages: Mutex::default(),
            partitions: Mutex::default(),
            end: Instant::now() + FAULTS_FOR,
        }
    }

    /// Prepares a new process on a machine.
    fn join(&self, machine: u16) -> Join {
        match &self.members {
            Some(members) => members.credential(self.process(machine), machine),
            None => self.process(machine).open(),
        }
    }

    /// Prepares a new process without a credential.
    fn process(&self, machine: u16) -> Join {
        let process = self.processes.fetch_add(1, Ordering::Relaxed);
        assert!(process < PROCESSES_MAX);
        let (now, clocks) = (self.world.clock(), self.clocks.clone());
        let clock = move || {
            let ahead = clocks[usize::from(machine)].load(Ordering::Relaxed);
            now() + Duration::from_secs(ahead) - Duration::from_secs(SKEW_MAX_S)
        };
        let host = process * MACHINES + machine;
        if let Some(lines) = self.lines {
            let rate = lines[usize::from(machine)];
            self.world.network.set_line(address(host), rate, rate);
        }
        self.world.join_without_credential(host).wall_clock(clock)
    }

    fn partition(&self, machines: &[u16]) {
        let hosts = (0..PROCESSES_MAX * MACHINES).filter(|host| machines.contains(&(host % MACHINES)));
        tracing::info!(?machines, "partition");
        self.partitions.lock().unwrap().push((Instant::now(), machines.to_vec()));
        self.world.network.partition(hosts.map(address));
    }

    fn below(&self, end: u16) -> u16 {
        self.rng.lock().unwrap().random_range(0..end)
    }

    /// Sleeps for a random time below `most_ms` milliseconds. Returns `false` if the test scenario has
    /// reached its end time.
    async fn pause(&self, most_ms: u16) -> bool {
        sleep(ms(self.below(most_ms).into())).await;
        Instant::now() < self.end
    }
}
