//! The idle workload, which measures the resources that a node uses without traffic.

use tokio::time::sleep;

use super::{Stage, ratio};
use crate::contender::{Node, Result};
use crate::figures::{Figures, Metric};
use crate::measure::Meter;

pub(super) async fn run<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    let job = stage.job;
    let nodes = ratio(job.nodes as u64, 1);
    // Let the activity after the join settle.
    sleep(job.span / 2).await;
    let meter = Meter::start();
    sleep(job.span).await;
    let wire = meter.read().wire.map(|wire| ratio(wire, 1) / nodes / job.span.as_secs_f64());

    let figures = [(Metric::MemoryKib, stage.memory_kib()), (Metric::IdleBytesPerSecond, wire)];
    Ok(figures.into_iter().filter_map(|(metric, value)| Some((metric, value?))).collect())
}
