//! Compares `peerchannel mqtt` with Mosquitto: throughput on one listener and across two, memory with idle
//! clients, and the footprint at a large site. Also times a failover between listeners, and a large cluster.
//!
//! Usage: `peerchannel-mqtt-bench PEERCHANNEL [--runs N] [--window N] [--store] [WORD...]`. Words select the rows
//! that contain them all. `--store` also turns on Mosquitto's persistence. The systems take turns, and each
//! run has new processes. Linux only.

mod client;
mod cluster;
mod failover;
mod footprint;
mod load;
mod systems;

use std::path::PathBuf;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::load::Workload;
use self::systems::{Running, System};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const ROWS: [&str; 7] = [
    "1 to 100, QoS 0",
    "1 to 100, QoS 1",
    "1000 to 1, QoS 0",
    "1000 to 1, QoS 1",
    "memory",
    "cluster",
    "failover",
];

const IDLE_CLIENTS: usize = 10_000;

struct Options {
    binary: PathBuf,
    runs: usize,
    /// The number of messages that a publisher sends at a time, and may leave unacknowledged.
    window: usize,
    has_store: bool,
    words: Vec<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = Options::parse()?;
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    print_rates(&options).await?;
    if options.selects("memory") {
        let (theirs, ours) =
            (memory(&options, System::Mosquitto).await?, memory(&options, System::Listeners(1)).await?);
        println!(
            "\n{IDLE_CLIENTS} idle clients: Mosquitto {theirs:.1} MB, one listener {ours:.1} MB, ratio {:.2} (≤ 3)",
            ours / theirs
        );
    }
    let cases: Vec<_> =
        footprint::CASES.into_iter().filter(|(_, name, _)| options.selects(&row_of(name))).collect();
    if !cases.is_empty() {
        footprint::print_table(&options.binary, &cases).await?;
    }
    if options.selects("cluster") {
        cluster::print_table(&options.binary).await?;
    }
    if options.selects("failover") {
        failover::print_table(&options.binary, options.runs).await?;
    }
    Ok(())
}

fn row_of(footprint_case: &str) -> String {
    format!("footprint: {footprint_case}")
}

async fn print_rates(options: &Options) -> Result<()> {
    let mut rows = Vec::new();
    for (publishers, subscribers, messages) in [(1, 100, 10_000), (1000, 1, 300)] {
        for qos in [0, 1] {
            let name = format!("{publishers} to {subscribers}, QoS {qos}");
            if options.selects(&name) {
                rows.push((
                    name,
                    Workload { publishers, subscribers, messages, qos, window: options.window },
                ));
            }
        }
    }
    if rows.is_empty() {
        return Ok(());
    }
    println!(
        "| Workload, deliveries/s | Mosquitto | One listener | Ratio (≥ 1) | Two listeners | Ratio (≥ 0.7) |"
    );
    println!("|---|---:|---:|---:|---:|---:|");
    for (name, workload) in rows {
        let [theirs, one, two] = throughput(options, workload).await?;
        println!(
            "| {name} | {theirs:.0} | {one:.0} | {:.2} | {two:.0} | {:.2} |",
            one / theirs,
            two / theirs
        );
    }
    Ok(())
}

/// Returns the median rate of each system.
async fn throughput(options: &Options, workload: Workload) -> Result<[f64; 3]> {
    let mut rates = [const { Vec::new() }; 3];
    for _ in 0..options.runs {
        for (rates, system) in
            rates.iter_mut().zip([System::Mosquitto, System::Listeners(1), System::Listeners(2)])
        {
            let running = Running::start(system, &options.binary, options.has_store).await?;
            rates.push(workload.run(running.first(), running.last()).await?);
        }
    }
    Ok(rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[rates.len() / 2]
    }))
}

/// Returns the resident memory in MB with idle clients, each of which has one subscription.
async fn memory(options: &Options, system: System) -> Result<f64> {
    let (running, mut clients) =
        (Running::start(system, &options.binary, options.has_store).await?, Vec::new());
    for index in 0..IDLE_CLIENTS {
        let mut client = client::Client::connect(running.first(), &format!("idle-{index}")).await?;
        client.subscribe(&format!("devices/{index}/commands"), 1).await?;
        clients.push(client);
    }
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    Ok(running.memory()?.total)
}

impl Options {
    fn parse() -> Result<Self> {
        let mut args = std::env::args().skip(1);
        let binary = args.next().ok_or("expected the path of the peerchannel command")?.into();
        let mut options = Self { binary, runs: 3, window: 20, has_store: false, words: Vec::new() };
        while let Some(arg) = args.next() {
            let mut count = || args.next().and_then(|text| text.parse().ok()).filter(|count| *count > 0);
            match arg.as_str() {
                "--runs" => options.runs = count().ok_or("--runs needs a positive number")?,
                "--window" => options.window = count().ok_or("--window needs a positive number")?,
                "--store" => options.has_store = true,
                _ => options.words.push(arg),
            }
        }
        let footprint = footprint::CASES.map(|(_, name, _)| row_of(name));
        let rows: Vec<_> = ROWS.into_iter().chain(footprint.iter().map(String::as_str)).collect();
        if !rows.iter().any(|row| options.selects(row)) {
            let words = options.words;
            return Err(format!(
                "no row contains all of {words:?}: the rows are {rows:?}, and the options --runs, --window and --store"
            )
            .into());
        }
        Ok(options)
    }

    fn selects(&self, row: &str) -> bool {
        self.words.iter().all(|word| row.contains(word))
    }
}
