//! The low-rate workload, in which one node publishes fifty small messages per second. That rate is too low
//! for batching.

use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};

use super::{Stage, ratio};
use crate::contender::{Node, Result};
use crate::figures::{Figures, Metric, quantile_ms};
use crate::measure::Meter;
use crate::tally::{Arrival, Note};

const PAUSE: Duration = Duration::from_millis(20);

pub(super) async fn run<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    let (job, tally) = (stage.job, &stage.tally);
    tally.begin(Note::Times, |node| node != 0);
    let mut press = tally.press(0, job.size);
    let mut ticks = interval(PAUSE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (meter, begun) = (Meter::start(), Instant::now());
    while begun.elapsed() < job.span {
        ticks.tick().await;
        stage.publish(0, &mut press).await?;
    }
    tally.wait(press.made(), job.patience).await;
    let share = stage.share(press.made(), job.nodes - 1)?;
    let used = meter.read();
    let all: Vec<Duration> = tally.arrivals().iter().map(Arrival::delay).collect();
    let last: Vec<Duration> = tally.last_of_each().iter().map(Arrival::delay).collect();
    let figures = [
        (Metric::DelayP50Ms, quantile_ms(all.clone(), 0.5)),
        (Metric::DelayP99Ms, quantile_ms(all, 0.99)),
        (Metric::LastP50Ms, quantile_ms(last.clone(), 0.5)),
        (Metric::LastP99Ms, quantile_ms(last, 0.99)),
        (Metric::WirePerDelivery, used.wire.map(|wire| ratio(wire, tally.heard()))),
        (Metric::DeliveredShare, Some(share)),
    ];
    Ok(figures.into_iter().filter_map(|(metric, value)| Some((metric, value?))).collect())
}
