//! The workload that measures the memory per neighbor in an idle, fully connected mesh.
//!
//! The figure includes the nodes' own memory, amortized over many neighbors.

use std::time::Duration;

use tokio::time::sleep;

use super::{Stage, ratio};
use crate::contender::{Node, Result};
use crate::figures::{Figures, Metric};
use crate::measure::resident_kib;

const LOOK: Duration = Duration::from_millis(50);

pub(super) async fn run<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    let job = stage.job;
    // The parent process enforces the timeout.
    while neighbors(stage).await < job.nodes * (job.nodes - 1) {
        sleep(LOOK).await;
    }
    // Let the activity after the join settle.
    sleep(job.span).await;
    let ends = neighbors(stage).await as u64;
    let memory = resident_kib().zip(stage.empty_kib).map(|(now, empty)| (now - empty) / ratio(ends, 1));
    Ok(memory.map(|memory| (Metric::NeighborKib, memory)).into_iter().collect())
}

/// Returns the sum of all nodes' neighbor counts, in which each link counts twice.
async fn neighbors<N: Node>(stage: &Stage<N>) -> usize {
    let mut count = 0;
    for node in &stage.nodes {
        count += node.neighbors().await.unwrap_or(stage.job.nodes - 1);
    }
    count
}
