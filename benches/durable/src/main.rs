//! Benchmarks that compare durable publishing, replay, consumer groups and requests with NATS, and the
//! message store with fjall.
//!
//! Every server and client is a separate process on loopback: this program re-executes itself with `role`.
//! docs/internals/performance.md has the method and the figures. The benchmarks run on Linux, which reports peak
//! memory.

mod compare;
mod engines;
mod groups;
mod latency;
mod nats;
mod ours;
mod process;
mod requests;
mod start;
mod table;

use std::path::Path;

type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

/// Bytes of each message.
const PAYLOAD: usize = 256;

/// Maximum number of published messages that await a receipt.
const WINDOW: u64 = 16_384;

/// Target for the peak memory of a process, in MiB. It applies to the longest replay benchmark and to an
/// archive's startup.
const MEMORY_MAX_MIB: f64 = 200.0;

const USAGE: &str = "usage: cargo xtask bench durable [engines | jobs] [--quick]";

fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["role", "engine", engine, shape, folder] => engines::measure(engine, shape, Path::new(folder)),
        ["role", role, place, count] => play(role, place, count.parse()?),
        // Stores go under the target folder, because the temporary one may be in memory.
        [target] => run(Path::new(target), 1_000_000, 3),
        [target, "--quick"] => run(Path::new(target), 100_000, 1),
        [target, "engines"] => engines::run(Path::new(target), 3),
        [target, "engines", "--quick"] => engines::run(Path::new(target), 1),
        [target, "jobs"] => run_jobs(Path::new(target), 1_000_000, 3),
        [target, "jobs", "--quick"] => run_jobs(Path::new(target), 100_000, 1),
        _ => Err(USAGE.into()),
    }
}

fn run(target: &Path, count: u64, runs: usize) -> Result {
    let mut table = table::Table::begin(&nats::version()?);
    compare::run(&mut table, target, count, runs)?;
    latency::run(&mut table, target, runs)?;
    start::run(&mut table, target, 2 * count)?;
    table.finish()
}

fn run_jobs(target: &Path, count: u64, runs: usize) -> Result {
    let mut table = table::Table::begin(&nats::version()?);
    groups::run(&mut table, target, count, runs)?;
    requests::run(&mut table, target, runs)?;
    table.finish()
}

/// Runs this process as the archive or benchmark client that `role` names. A client prints its elapsed
/// seconds and its peak memory.
#[tokio::main(worker_threads = 2)]
async fn play(role: &str, place: &str, count: u64) -> Result {
    let elapsed = match role {
        "archive" => return ours::archive(place).await,
        "ours-publish" => ours::publish(place, count).await?,
        "ours-committed" => ours::one_by_one(place, count, async |sent| Ok(sent.committed().await?)).await?,
        "ours-stored" => ours::one_by_one(place, count, async |sent| Ok(sent.stored(1).await?)).await?,
        "ours-replay" => ours::replay(place, count).await?,
        "ours-consume" => return groups::our_worker(place).await,
        "nats-consume" => return groups::nats_worker(place).await,
        "ours-worker" => return requests::our_worker(place, count).await,
        "ours-requests" => requests::our_requests(place, count).await?,
        "ours-jobs" => requests::our_jobs(place, count).await?,
        "nats-worker" => return requests::nats_worker(place).await,
        "nats-requests" => requests::nats_requests(place, count).await?,
        "nats-publish" => nats::publish(place, count).await?,
        "nats-replay" => nats::replay(place, count).await?,
        _ => return Err(USAGE.into()),
    };
    println!("{} {}", elapsed.as_secs_f64(), process::peak_mib(std::process::id())?);
    Ok(())
}

/// Returns a payload that begins with `number`.
fn payload(number: u64) -> bytes::Bytes {
    let mut payload = vec![0x5a; PAYLOAD];
    payload[..8].copy_from_slice(&number.to_le_bytes());
    payload.into()
}

fn check(payload: &[u8], number: u64) -> Result {
    let is_expected = payload.len() == PAYLOAD && payload.starts_with(&number.to_le_bytes());
    if is_expected { Ok(()) } else { Err(format!("message {number} is missing or wrong").into()) }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
