//! A benchmark of consumer groups beside a JetStream pull consumer with explicit acknowledgements.
//!
//! Three workers drain a stored backlog. The time runs from the first job on any worker until the last
//! acknowledgement is confirmed.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_nats::jetstream::consumer::{AckPolicy, pull};
use futures_util::StreamExt as _;
use peerchannel::Mesh;
use peerchannel_work::Group;

use crate::process::{figures, peak_mib};
use crate::table::Table;
use crate::{PAYLOAD, Result, median, nats, ours};

const WORKERS: usize = 3;

/// Number of unacknowledged messages that each worker may hold.
const IN_FLIGHT: usize = 1024;

/// Interval at which a NATS worker asks whether the backlog is done.
const POLL: Duration = Duration::from_millis(20);

/// What one worker has done.
#[derive(Default)]
struct Work {
    jobs: u64,
    /// The sum of the messages' numbers, which shows whether each was processed once.
    sum: u64,
    /// The time of the first job in seconds since 1970.
    first: Option<f64>,
}

pub(crate) fn run(table: &mut Table, target: &Path, count: u64, runs: usize) -> Result {
    let measure = |_| {
        Ok([drain("nats", target, count)?, drain("ours", target, count)?, drain("ours", target, count / 10)?])
    };
    let runs = (0..runs).map(measure).collect::<Result<Vec<_>>>()?;
    let [theirs, ours] = [0, 1].map(|index| median(runs.iter().map(|run| run[index].0)));
    let rate = |seconds: f64| format!("{:.0} k", count as f64 / seconds / 1e3);
    let name = format!("{count} jobs on {WORKERS} workers, acknowledged/s");
    table.row([&name, &rate(theirs), &rate(ours), &format!("{:.2} (>= 1)", theirs / ours)], ours <= theirs);
    let [long, short] = [1, 2].map(|index| median(runs.iter().map(|run| run[index].1)));
    let name = format!("peak memory of a worker with {} and {count} waiting, MiB", count / 10);
    let result = format!("{:.2} (<= 1)", long / short);
    table.row([&name, "", &format!("{short:.0}, {long:.0}"), &result], long <= short);
    Ok(())
}

/// Stores `count` messages and drains them. Returns the seconds taken, and the highest peak memory of a worker.
fn drain(system: &str, target: &Path, count: u64) -> Result<(f64, f64)> {
    let folder = tempfile::tempdir_in(target)?;
    let server = if system == "nats" { nats::server(folder.path())? } else { ours::server(folder.path())? };
    figures::<2>(&[&format!("{system}-publish"), &server.address, &count.to_string()])?;
    let worker = || figures::<5>(&[&format!("{system}-consume"), &server.address, "0"]);
    let workers = std::thread::scope(|scope| {
        let threads = [(); WORKERS].map(|()| scope.spawn(worker));
        threads.into_iter().map(|thread| thread.join().map_err(|_| "a panic")?).collect::<Result<Vec<_>>>()
    })?;
    let column = |index: usize| workers.iter().map(move |figures| figures[index]);
    if (column(0).sum::<f64>(), column(1).sum::<f64>()) != (count as f64, (count * (count - 1) / 2) as f64) {
        return Err(format!("{system} did not process each message once: {workers:?}").into());
    }
    let seconds = column(3).fold(0.0, f64::max) - column(2).fold(f64::MAX, f64::min);
    let (jobs, mib): (Vec<_>, Vec<_>) = (column(0).collect(), column(4).map(f64::round).collect());
    eprintln!("{system} consume {count}: {seconds:.2} s, jobs {jobs:?}, MiB {mib:?}");
    Ok((seconds, column(4).fold(0.0, f64::max)))
}

pub(crate) async fn our_worker(address: &str) -> Result {
    let join =
        Mesh::join("bench").open().listen("127.0.0.1:0".parse()?).resolver(format!("static:{address}"));
    let mesh = join.await?;
    let mut consumer = Group::new(&mesh, "g").channel("c").concurrency(IN_FLIGHT).until_caught_up().join()?;
    let mut work = Work::default();
    while let Some(job) = consumer.next_job().await {
        work.add(&job.payload)?;
        job.ack();
    }
    // A worker's last acknowledgement is confirmed before it leaves the group.
    while consumer.stats().unsaved > 0 {
        tokio::time::sleep(POLL).await;
    }
    work.print()?;
    consumer.close().await?;
    mesh.leave().await;
    Ok(())
}

pub(crate) async fn nats_worker(address: &str) -> Result {
    let stream = async_nats::jetstream::new(async_nats::connect(address).await?).get_stream("c").await?;
    let config = pull::Config {
        durable_name: Some("g".into()),
        ack_policy: AckPolicy::Explicit,
        max_ack_pending: 16 * (WORKERS * IN_FLIGHT) as i64,
        ack_wait: Duration::from_secs(300),
        ..pull::Config::default()
    };
    let consumer = stream.get_or_create_consumer("g", config).await?;
    let mut messages = consumer.stream().max_messages_per_batch(IN_FLIGHT).messages().await?;
    let mut work = Work::default();
    loop {
        if let Ok(message) = tokio::time::timeout(POLL, messages.next()).await {
            let message = message.ok_or("the consumer ended")??;
            work.add(&message.payload)?;
            message.ack().await?;
        } else if consumer.get_info().await.map(|info| info.num_pending == 0 && info.num_ack_pending == 0)? {
            return work.print();
        }
    }
}

impl Work {
    fn add(&mut self, payload: &[u8]) -> Result {
        let number = payload.first_chunk().filter(|_| payload.len() == PAYLOAD).ok_or("a wrong payload")?;
        (self.jobs, self.sum) = (self.jobs + 1, self.sum + u64::from_le_bytes(*number));
        if self.first.is_none() {
            self.first = Some(now()?);
        }
        Ok(())
    }

    /// Prints the worker's figures, with the current time as its end.
    fn print(&self) -> Result {
        let (end, mib) = (now()?, peak_mib(std::process::id())?);
        println!("{} {} {} {end} {mib}", self.jobs, self.sum, self.first.unwrap_or(end));
        Ok(())
    }
}

fn now() -> Result<f64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64())
}
