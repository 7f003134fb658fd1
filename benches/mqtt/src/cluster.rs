//! A cluster with as many retained messages as a listener takes.

use std::path::Path;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::Result;
use crate::client::Client;
use crate::footprint::{PAYLOAD, read_retained, state_topic};
use crate::systems::{Running, System};

/// The number of retained messages at which the second listener joins, and in the end. The listeners' limit of 200,000
/// includes the topics of `$SYS`.
const AT_JOIN: usize = 40_000;
const RETAINED: usize = 199_900;

const TIMEOUT: Duration = Duration::from_secs(1800);

pub async fn print_table(binary: &Path) -> Result<()> {
    timeout(TIMEOUT, run(binary)).await?
}

async fn run(binary: &Path) -> Result<()> {
    println!(
        "\n| A cluster of two with stores | Time, s | Memory of the first listener, MB |\n|---|---:|---:|"
    );
    let mut running = Running::start(System::Listeners(1), binary, true).await?;
    let mut gateway = Client::connect(running.first(), "gateway").await?;
    let began = Instant::now();
    gateway.publish_all((0..AT_JOIN).map(state_topic), &PAYLOAD, true).await?;
    print_row(&running, &format!("The first takes {AT_JOIN} retained messages"), began)?;

    let began = Instant::now();
    running.add().await?;
    read_retained(running.last(), AT_JOIN).await?;
    print_row(&running, "The second joins, and its first client gets them all", began)?;

    let began = Instant::now();
    gateway.publish_all((AT_JOIN..RETAINED).map(state_topic), &PAYLOAD, true).await?;
    print_row(&running, &format!("The first takes more, up to {RETAINED}"), began)?;

    let began = Instant::now();
    read_retained(running.last(), RETAINED).await?;
    print_row(&running, "A client of the second gets them all", began)?;

    let began = Instant::now();
    running.restart_first().await?;
    read_retained(running.first(), RETAINED).await?;
    print_row(&running, "The first restarts, and its first client gets them all", began)
}

fn print_row(running: &Running, step: &str, began: Instant) -> Result<()> {
    println!("| {step} | {:.1} | {:.0} |", began.elapsed().as_secs_f64(), running.memory()?.anonymous);
    Ok(())
}
