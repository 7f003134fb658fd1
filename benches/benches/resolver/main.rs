//! A benchmark of the directory service: throughput, latency, and the cost of a million registrations.
//!
//! `cargo xtask bench resolver` builds and runs it. The directory is a separate process with an on-disk
//! store. The benchmark's own process runs all clients, on the same machine.
#![allow(missing_docs)]

mod load;
mod report;

use std::error::Error;
use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use load::{Clients, register, resolve};
use peerchannel_resolver_service::{
    Change, DurableStore, Server, ServerConfig, Store as _, StoredRegistration,
};
use peerchannel_security::Identity;
use peerchannel_wire::{MeshKey, NodeId, RegistrationId};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use report::{Figures, Metric, Report};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const USAGE: &str = "\
usage: resolver [--quick] [--goes N] [--json FILE]

  --quick   one short go with a tenth of the registrations: not what the wanted numbers are of
  --goes    how often everything is measured; without it five times
  --json    writes every go to a file, too
";

/// Registrations in each mesh.
const PER_MESH: usize = 100;

/// Number of registrations written per transaction when the benchmark fills the directory's store in advance.
const FILL: usize = 10_000;

/// The size, number and duration of the measurements.
#[derive(Debug, Clone, Copy)]
struct Pace {
    meshes: usize,
    runs: usize,
    duration: Duration,
}

const FULL: Pace = Pace { meshes: 10_000, runs: 5, duration: Duration::from_secs(5) };
const QUICK: Pace = Pace { meshes: 1_000, runs: 1, duration: Duration::from_secs(1) };

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("resolver: {error}");
            return ExitCode::from(2);
        }
    };
    let outcome = match args.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["serve", store] => runtime.block_on(serve(Path::new(store))).map(|()| ExitCode::SUCCESS),
        words => runtime.block_on(measure(words)),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("resolver: {error}");
        ExitCode::from(2)
    })
}

/// Runs the requested measurements. Fails if a target is missed.
async fn measure(words: &[&str]) -> Result<ExitCode> {
    let (mut pace, mut runs, mut json) = (FULL, None, None);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value\n\n{USAGE}"));
        match *word {
            "--quick" => pace = QUICK,
            "--goes" => runs = Some(value()?.parse()?),
            "--json" => json = Some((*value()?).to_owned()),
            // Cargo passes this flag to every benchmark.
            "--bench" => {}
            "--help" | "-h" => {
                print!("{USAGE}");
                return Ok(ExitCode::SUCCESS);
            }
            other => return Err(format!("unknown option {other}\n\n{USAGE}").into()),
        }
    }
    // Not in the system's folder for temporary files, which may be in memory.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let store = folder.path().join("directory.redb");
    eprintln!("{} registrations are written", pace.meshes * PER_MESH);
    let meshes = fill(&store, pace.meshes)?;
    let mut report = Report::new(pace.meshes * PER_MESH, pace.meshes);
    for run in 1..=runs.unwrap_or(pace.runs) {
        eprintln!("go {run}");
        report.add(run_once(&store, &meshes, pace.duration).await?);
    }
    print!("\n{}", report.table());
    if let Some(file) = json {
        std::fs::write(&file, serde_json::to_string_pretty(&report.json())?)?;
        println!("\neach go: {file}");
    }
    Ok(if report.meets_targets() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn run_once(store: &Path, meshes: &[MeshKey], duration: Duration) -> Result<Figures> {
    let started = Instant::now();
    let directory = Directory::start(store)?;
    let mut figures = Figures::from([(Metric::StartSeconds, started.elapsed().as_secs_f64())]);
    let mut clients = Clients::connect(&directory.place).await?;
    let cpu = || Some((cpu(directory.child.id())?, cpu(std::process::id())?));
    let before = cpu();
    let (resolves, count) = clients.closed_loop(duration, resolve(meshes)).await?;
    figures.insert(Metric::ResolvesPerSecond, resolves);
    if let (Some(before), Some(after)) = (before, cpu()) {
        figures.insert(Metric::ResolveCpuUs, (after.0 - before.0) * 1e6 / count);
        figures.insert(Metric::ClientCpuUs, (after.1 - before.1) * 1e6 / count);
    }
    let delays = clients.paced(duration, resolves / 2.0, resolve(meshes)).await?;
    figures.insert(Metric::ResolveP50Ms, delays.quantile_ms(0.5));
    figures.insert(Metric::ResolveP99Ms, delays.quantile_ms(0.99));
    figures.insert(Metric::RegistrationsPerSecond, clients.closed_loop(duration, register(meshes)).await?.0);
    if let Some(bytes) = directory.peak_memory() {
        figures.insert(Metric::MemoryMb, bytes / 1e6);
    }
    Ok(figures)
}

/// Returns the CPU time of a process in seconds, or `None` if the OS does not report it.
fn cpu(process: u32) -> Option<f64> {
    // Fields after the parenthesis of the name: utime and stime are the 12th and 13th, in ticks
    // of 10 ms.
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    Some((fields.get(11)?.parse::<f64>().ok()? + fields.get(12)?.parse::<f64>().ok()?) / 100.0)
}

/// Writes a directory store with `meshes` meshes and returns their keys.
fn fill(path: &Path, meshes: usize) -> Result<Vec<MeshKey>> {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut keys: Vec<MeshKey> = (0..meshes).map(|_| MeshKey::from_bytes(rng.random())).collect();
    // Inserting in the store's key order is faster.
    keys.sort_unstable();
    let mut store = DurableStore::open(path)?;
    let mut registration = |mesh: MeshKey| {
        let (ipv4, ipv6): ([u8; 4], [u16; 4]) = (rng.random(), rng.random());
        let [a, b, c, d] = ipv6;
        Change::Put(StoredRegistration {
            mesh,
            node: NodeId::from_bytes(rng.random()),
            registration: RegistrationId::from_bytes(rng.random()),
            addresses: Box::new([
                ([198, 18 | ipv4[1] & 1, ipv4[2], ipv4[3]], 4000).into(),
                ([0x2001, 0xdb8, 0, 0, a, b, c, d], 4000).into(),
            ]),
        })
    };
    for keys in keys.chunks(FILL / PER_MESH) {
        let of_all = keys.iter().flat_map(|key| std::iter::repeat_n(*key, PER_MESH));
        store.commit(&of_all.map(&mut registration).collect::<Vec<_>>())?;
    }
    Ok(keys)
}

/// A directory in a child process, which exits when this is dropped.
struct Directory {
    child: Child,
    /// The directory's address, as `NODEKEY@ADDR`.
    place: String,
}

impl Directory {
    fn start(store: &Path) -> Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg("serve")
            .arg(store)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut place = String::new();
        BufReader::new(child.stdout.take().ok_or("no stdout")?).read_line(&mut place)?;
        Ok(Self { child, place: place.trim().to_owned() })
    }

    /// Returns the peak resident memory in bytes, or `None` if the OS does not report it.
    fn peak_memory(&self) -> Option<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
        Some(line.split_whitespace().next()?.parse::<f64>().ok()? * 1024.0)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

/// Runs a directory service on the store at `store` until stdin is closed.
async fn serve(store: &Path) -> Result<()> {
    let mut config = ServerConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    // A few identities simulate all clients of a directory, so lift the per-client limits.
    config.client_connections_max = load::CLIENTS;
    (config.requests_per_second, config.requests_burst) = (u32::MAX, u32::MAX);
    config.registry.client_registrations_max = usize::MAX;
    config.registry.registrations_max = usize::MAX;
    let server = Server::start(&Identity::generate(), config, DurableStore::open(store)?).await?;
    println!("{}@{}", server.node_id(), server.local_address());
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    server.shutdown().await;
    Ok(())
}
