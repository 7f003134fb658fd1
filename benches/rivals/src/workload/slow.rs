//! The slow-reader workload, in which one member's application reads only a kilobyte per second. The slow
//! reader should not delay the other members.

use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{Stage, ratio};
use crate::contender::{Node, Result};
use crate::figures::{Figures, Metric, quantile_ms};
use crate::tally::{Arrival, Note};

/// Publish interval, short enough to overflow the slow member's queue.
const PAUSE: Duration = Duration::from_millis(5);

const LOOK: Duration = Duration::from_millis(20);

pub(super) async fn run<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    let (tally, slow) = (&stage.tally, stage.job.nodes - 1);
    let (usual, _) = others(stage, slow).await?;
    tally.slow_down(slow, true);
    let (beside, published) = others(stage, slow).await?;
    // By now the slow member has been sent everything too.
    sleep(LOOK).await;
    let read = tally.heard_by(slow);
    tally.slow_down(slow, false);
    // The backlog now drains at full speed.
    let begun = Instant::now();
    while tally.accounted(slow) < published && begun.elapsed() < stage.job.patience {
        sleep(LOOK).await;
    }
    if tally.heard_by(slow) == published {
        return Err("the queue of the slow member never filled: leave --quick out".into());
    }
    let silent = published.abs_diff(tally.accounted(slow));
    let waited = (tally.heard_by(slow) - read) * stage.job.size as u64;
    Ok(Figures::from([
        (Metric::DelayP99Ms, beside),
        (Metric::BesideSlow, beside / usual),
        (Metric::LostSilently, ratio(silent, 1)),
        (Metric::WaitedKib, ratio(waited, 1024)),
    ]))
}

/// Publishes for the job's duration. Returns the p99 latency in ms at all nodes except `but`, and the number
/// of messages published.
async fn others<N: Node>(stage: &Stage<N>, but: usize) -> Result<(f64, u64)> {
    let (job, tally) = (stage.job, &stage.tally);
    tally.begin(Note::Times, |node| node != 0 && node != but);
    let mut press = tally.press(0, job.size);
    let mut ticks = interval(PAUSE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let begun = Instant::now();
    while begun.elapsed() < job.span {
        ticks.tick().await;
        stage.publish(0, &mut press).await?;
    }
    if !tally.wait(press.made(), job.patience).await.complete {
        return Err("the other members lack messages".into());
    }
    let delays = tally.arrivals().iter().map(Arrival::delay).collect();
    Ok((quantile_ms(delays, 0.99).ok_or("nothing was delivered")?, press.made()))
}
