//! The chat workload, in which every node publishes four messages per second, at staggered times.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::{Stage, cpu_per_million, publish, ratio};
use crate::contender::{Failure, Node, Result};
use crate::figures::{Figures, Metric, quantile_ms};
use crate::measure::Meter;
use crate::tally::{Arrival, Note};

const PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn run<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    let (job, tally) = (stage.job, &stage.tally);
    let each = u64::try_from(job.span.as_millis() / PAUSE.as_millis())?;
    tally.begin(Note::Times, |_| true);
    let (meter, begun) = (Meter::start(), Instant::now());
    let mut talking = JoinSet::new();
    for (speaker, node) in stage.nodes.iter().cloned().enumerate() {
        let mut press = tally.press(speaker, job.size);
        let first = begun + PAUSE.mul_f64(ratio(speaker as u64, job.nodes as u64));
        talking.spawn(async move {
            let mut ticks = interval_at(first, PAUSE);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for _ in 0..each {
                ticks.tick().await;
                publish(&*node, press.next(), job.patience).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    while let Some(talked) = talking.join_next().await {
        talked??;
    }
    let others = job.nodes as u64 - 1;
    tally.wait(each * others, job.patience).await;
    let (used, deliveries) = (meter.read(), tally.heard());
    let delays = tally.arrivals().iter().map(Arrival::delay).collect();
    let figures = [
        (Metric::DelayP99Ms, quantile_ms(delays, 0.99)),
        (Metric::CpuPerMillion, Some(cpu_per_million(used.cpu, deliveries))),
        (Metric::WirePerDelivery, used.wire.map(|wire| ratio(wire, deliveries))),
        (Metric::DeliveredShare, Some(ratio(deliveries, each * others * job.nodes as u64))),
    ];
    Ok(figures.into_iter().filter_map(|(metric, value)| Some((metric, value?))).collect())
}
