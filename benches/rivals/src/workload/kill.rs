//! The crash workload, in which 30 % of the nodes crash at once while a surviving node publishes a hundred
//! messages per second.
//!
//! The crashing nodes do not leave gracefully. Their sockets close and their connections may signal that, as
//! when a process crashes on a machine that stays up.

use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};

use super::Stage;
use crate::contender::{Node, Result};
use crate::figures::{Figures, Metric, quantile_ms};
use crate::tally::{Arrival, Note};

const PAUSE: Duration = Duration::from_millis(10);

/// Returns whether the workload crashes this node. It crashes three in ten, but never the first.
const fn dies(node: usize) -> bool {
    matches!(node % 10, 3 | 5 | 8)
}

pub(super) async fn run<N: Node>(mut stage: Stage<N>) -> Result<Figures> {
    let (job, tally) = (stage.job, stage.tally.clone());
    let survivors = (1..job.nodes).filter(|node| !dies(*node)).count();
    tally.begin(Note::Times, |node| node != 0 && !dies(node));
    let mut press = tally.press(0, job.size);
    let mut ticks = interval(PAUSE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let begun = Instant::now();
    while begun.elapsed() < job.span {
        ticks.tick().await;
        if stage.nodes.len() == job.nodes && begun.elapsed() > job.span / 4 {
            let nodes = std::mem::take(&mut stage.nodes).into_iter().enumerate();
            let (dead, alive): (Vec<_>, Vec<_>) = nodes.partition(|(node, _)| dies(*node));
            stage.nodes = alive.into_iter().map(|(_, node)| node).collect();
            drop(dead);
        }
        stage.publish(0, &mut press).await?;
    }
    tally.wait(press.made(), job.patience).await;
    stage.share(press.made(), survivors)?;
    let lost = press.made() * survivors as u64 - tally.heard();
    let slowest = quantile_ms(tally.arrivals().iter().map(Arrival::delay).collect(), 1.0);
    let figures = [(Metric::Lost, Some(super::ratio(lost, 1))), (Metric::SlowestMs, slowest)];
    Ok(figures.into_iter().filter_map(|(metric, value)| Some((metric, value?))).collect())
}
