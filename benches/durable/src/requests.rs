//! Benchmarks of requests: the round trip beside one through a NATS server, and the speedup of four workers.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::iter;
use peerchannel::{Bytes, Channel, Mesh};

use crate::process::{Server, figures, role};
use crate::table::Table;
use crate::{Result, check, median, nats, payload};

const CHANNEL: &str = "c";

/// Number of consecutive requests that are timed.
const ROUND_TRIPS: u64 = 20_000;

/// Number of requests that precede the timed ones.
const WARM_UP: u64 = 1000;

const JOBS: u64 = 80;
const JOBS_IN_FLIGHT: usize = 8;
const JOB_MS: u64 = 100;
const WORKERS: usize = 4;

/// Minimum speedup of [`WORKERS`] workers over one.
const SPEEDUP_MIN: f64 = 3.6;

pub(crate) fn run(table: &mut Table, target: &Path, runs: usize) -> Result {
    let measure =
        |_| Ok([nats_round_trip(target)?, our_round_trip()?, job_seconds(1)?, job_seconds(WORKERS)?]);
    let runs = (0..runs).map(measure).collect::<Result<Vec<_>>>()?;
    let [theirs, ours, one, all] = [0, 1, 2, 3].map(|index| median(runs.iter().map(|run| run[index])));
    let result = format!("{:.2} of the time (<= 1)", ours / theirs);
    table.row(
        ["request round trip, µs", &format!("{theirs:.0}"), &format!("{ours:.0}"), &result],
        ours <= theirs,
    );
    let name = format!("{JOBS} jobs of {JOB_MS} ms on 1 and {WORKERS} workers, s");
    let result = format!("{:.2} times as fast (>= {SPEEDUP_MIN})", one / all);
    table.row([&name, "", &format!("{one:.2}, {all:.2}"), &result], one / all >= SPEEDUP_MIN);
    Ok(())
}

fn nats_round_trip(target: &Path) -> Result<f64> {
    let folder = tempfile::tempdir_in(target)?;
    let server = nats::server(folder.path())?;
    let _worker = Server::start(&mut role(&["nats-worker", &server.address, "0"])?, "working for")?;
    round_trip_micros("nats-requests", &server.address)
}

fn our_round_trip() -> Result<f64> {
    round_trip_micros("ours-requests", &start_worker("none", 0)?.address)
}

fn round_trip_micros(client: &str, address: &str) -> Result<f64> {
    let [seconds, _] = figures(&[client, address, &ROUND_TRIPS.to_string()])?;
    Ok(1e6 * seconds / ROUND_TRIPS as f64)
}

fn job_seconds(workers: usize) -> Result<f64> {
    let first = start_worker("none", JOB_MS)?;
    let resolver = format!("static:{}", first.address);
    let _others = (1..workers).map(|_| start_worker(&resolver, JOB_MS)).collect::<Result<Vec<_>>>()?;
    let [seconds, _] = figures(&["ours-jobs", &first.address, &workers.to_string()])?;
    Ok(seconds)
}

fn start_worker(resolver: &str, job_ms: u64) -> Result<Server> {
    Server::start(&mut role(&["ours-worker", resolver, &job_ms.to_string()])?, "listening at")
}

/// Echoes requests one at a time, each after `job_ms` milliseconds.
pub(crate) async fn our_worker(resolver: &str, job_ms: u64) -> Result {
    let mesh = join(resolver).await?;
    let mut requests = mesh.channel(CHANNEL).requests();
    println!("listening at {}", mesh.local_address());
    on_runtime(async move {
        while let Some(request) = requests.next().await {
            if job_ms > 0 {
                tokio::time::sleep(Duration::from_millis(job_ms)).await;
            }
            let echo = request.payload.clone();
            // A requester may exit before it has confirmed its last reply.
            let _ = request.reply(echo).await;
        }
        Ok(())
    })
    .await
}

/// Echoes requests as a member of a queue group.
pub(crate) async fn nats_worker(address: &str) -> Result {
    let client = async_nats::connect(address).await?;
    let mut requests = client.queue_subscribe(CHANNEL, "workers".to_owned()).await?;
    client.flush().await?;
    println!("working for {address}");
    on_runtime(async move {
        while let Some(request) = requests.next().await {
            client.publish(request.reply.ok_or("a request has no reply subject")?, request.payload).await?;
        }
        Ok(())
    })
    .await
}

pub(crate) async fn our_requests(address: &str, count: u64) -> Result<Duration> {
    let mesh = join(&format!("static:{address}")).await?;
    let channel = mesh.channel(CHANNEL);
    let elapsed = on_runtime(one_by_one(count, move |request| ask(channel.clone(), request))).await?;
    mesh.leave().await;
    Ok(elapsed)
}

pub(crate) async fn nats_requests(address: &str, count: u64) -> Result<Duration> {
    let client = async_nats::connect(address).await?;
    let ask = move |request| {
        let client = client.clone();
        async move { Ok(client.request(CHANNEL, request).await?.payload) }
    };
    on_runtime(one_by_one(count, ask)).await
}

/// Runs [`JOBS`] jobs once the mesh has the given number of workers.
pub(crate) async fn our_jobs(address: &str, workers: u64) -> Result<Duration> {
    let mesh = join(&format!("static:{address}")).await?;
    while mesh.size().await?.members as u64 <= workers {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let (channel, began) = (mesh.channel(CHANNEL), Instant::now());
    let job = |number| {
        let reply = ask(channel.clone(), payload(number));
        async move { check(&reply.await?, number) }
    };
    let mut results = iter(0..JOBS).map(job).buffer_unordered(JOBS_IN_FLIGHT);
    while let Some(result) = results.next().await {
        result?;
    }
    let elapsed = began.elapsed();
    mesh.leave().await;
    Ok(elapsed)
}

async fn join(resolver: &str) -> Result<Mesh> {
    Ok(Mesh::join("bench").open().listen("127.0.0.1:0".parse()?).resolver(resolver).await?)
}

async fn ask(channel: Channel, request: Bytes) -> Result<Bytes> {
    Ok(channel.request_any(request).await?.body)
}

/// Times `count` consecutive requests after a warm-up.
async fn one_by_one<F: Future<Output = Result<Bytes>>>(
    count: u64,
    ask: impl Fn(Bytes) -> F,
) -> Result<Duration> {
    let mut began = Instant::now();
    for number in 0..WARM_UP + count {
        if number == WARM_UP {
            began = Instant::now();
        }
        let reply = ask(payload(number));
        check(&reply.await?, number)?;
    }
    Ok(began.elapsed())
}

/// Runs a loop of either system as a task, as a server would. On the main thread, each of its wakeups would
/// cost a thread switch.
async fn on_runtime<T: Send + 'static>(work: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
    tokio::spawn(work).await?
}
