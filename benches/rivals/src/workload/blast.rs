//! The overload workload, in which one node publishes as fast as the system accepts messages, without any
//! other rate limit.
//!
//! It shows whether a system accepts messages that it cannot deliver, and whether the system still works
//! after the overload.

use std::time::Instant;

use tokio::time::timeout;

use super::{Stage, ratio};
use crate::contender::{Node, Result};
use crate::figures::{Figures, Metric};
use crate::tally::Note;

/// Maximum number of messages per run, because some systems buffer without bound.
const MESSAGES_MAX: u64 = 200_000;

pub(super) async fn run<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    let (job, tally) = (stage.job, &stage.tally);
    tally.begin(Note::Count, |node| node != 0);
    let mut press = tally.press(0, job.size);
    let begun = Instant::now();
    while begun.elapsed() < job.span && press.made() < MESSAGES_MAX {
        // A publish that times out counts as published, and ends the run because the system is stuck.
        if timeout(job.patience, stage.publish(0, &mut press)).await.is_err() {
            break;
        }
    }
    let heard = tally.wait(press.made(), job.patience).await;
    let rate = ratio(tally.heard(), 1) / heard.at.duration_since(begun).as_secs_f64();
    let share = stage.share(press.made(), job.nodes - 1)?;
    let works = timeout(job.patience, stage.reach_all()).await.is_ok();
    Ok(Figures::from([
        (Metric::DeliveriesPerSecond, rate),
        (Metric::DeliveredShare, share),
        (Metric::WorksAfterwards, f64::from(u8::from(works))),
    ]))
}
