//! The workloads that count the bytes which the first node receives and sends.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::{Stage, ratio};
use crate::contender::{Node, Result};
use crate::figures::{Figures, Metric};
use crate::port_meter::PortMeter;
use crate::tally::Note;

/// Interval between the measured messages.
const PAUSE: Duration = Duration::from_millis(100);

/// Size of the messages in the second channel that the first node does not read. They add up to 1 MB/s.
const OTHER_SIZE: usize = 100_000;

/// Measures what the first node pays for each small message of the second.
pub(super) async fn member<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    receive(stage, None).await
}

/// Measures the same as [`member`], beside heavy traffic in a channel that the first node does not read.
pub(super) async fn reader<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    receive(stage, Some(vec![0; OTHER_SIZE].into())).await
}

async fn receive<N: Node>(stage: &Stage<N>, other: Option<Bytes>) -> Result<Figures> {
    let (job, tally) = (stage.job, &stage.tally);
    tally.begin(Note::Count, |node| node != 1);
    let mut press = tally.press(1, job.size);
    let meter = meter(stage)?;
    for _ in 0..count(stage) {
        if let Some(body) = &other {
            stage.nodes[2].publish_second(body.clone()).await?;
        }
        stage.publish(1, &mut press).await?;
        sleep(PAUSE).await;
    }
    tally.wait(press.made(), job.patience).await;
    let traffic = meter.read()?;
    Ok(Figures::from([
        (Metric::BytesIn, ratio(traffic.received, press.made())),
        (Metric::BytesOut, ratio(traffic.sent, press.made())),
        (Metric::DeliveredShare, stage.share(press.made(), job.nodes - 1)?),
    ]))
}

/// Measures how many copies the first node uploads of a message that only the second subscribes to.
pub(super) async fn uplink<N: Node>(stage: &Stage<N>) -> Result<Figures> {
    let (job, tally) = (stage.job, &stage.tally);
    tally.begin(Note::Count, |node| node == 1);
    let mut press = tally.press(0, job.size);
    let meter = meter(stage)?;
    for _ in 0..count(stage) {
        stage.nodes[0].publish_second(press.next()).await?;
        sleep(PAUSE).await;
    }
    tally.wait(press.made(), job.patience).await;
    Ok(Figures::from([
        (Metric::UploadedCopies, ratio(meter.read()?.sent, press.made() * job.size as u64)),
        (Metric::DeliveredShare, stage.share(press.made(), 1)?),
    ]))
}

fn meter<N: Node>(stage: &Stage<N>) -> Result<PortMeter> {
    PortMeter::start(stage.nodes[0].port().ok_or("the first node has no port of its own")?)
}

/// Returns the number of messages to measure.
fn count<N>(stage: &Stage<N>) -> u128 {
    stage.job.span.as_millis() / PAUSE.as_millis()
}
