//! The flood workload, in which one node publishes as fast as the slowest other node can receive.

use std::time::Instant;

use tokio::time::timeout;

use super::{Stage, cpu_per_million, ratio};
use crate::contender::{Failure, Node, Result};
use crate::figures::{Figures, Metric};
use crate::measure::Meter;
use crate::tally::Note;

/// Maximum number of messages that the publisher may have published but not yet delivered. All systems get
/// the same limit. It is 256 because iroh-gossip drops messages beyond that number.
const WINDOW_MESSAGES: u64 = 256;

/// Maximum bytes of undelivered messages. Two messages are always allowed, whatever their size.
const WINDOW_BYTES: u64 = 1 << 20;

/// When the publisher replaces the messages that have been delivered.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refill {
    /// In a burst, once half of the window is free. This favors a system that batches.
    Halves,
    /// Whenever one message has been delivered: a sliding window.
    Each,
}

pub(super) async fn run<N: Node>(stage: &Stage<N>, refill: Refill) -> Result<Figures> {
    let (job, tally) = (stage.job, &stage.tally);
    let window = WINDOW_MESSAGES.min(WINDOW_BYTES / job.size as u64).max(2);
    let step = match refill {
        Refill::Halves => window / 2,
        Refill::Each => 1,
    };
    let batches_before = stage.nodes[0].batches().await;
    tally.begin(Note::Count, |node| node != 0);
    let mut press = tally.press(0, job.size);
    let (meter, begun) = (Meter::start(), Instant::now());
    let heard = loop {
        let free = match refill {
            Refill::Halves => step,
            Refill::Each => (tally.least() + window).saturating_sub(press.made()),
        };
        let burst = async {
            for _ in 0..free {
                stage.publish(0, &mut press).await?;
            }
            Ok::<_, Failure>(())
        };
        // If the system stalls, its result is what it delivered until then.
        let accepted = timeout(job.patience, burst).await.ok().transpose()?.is_some();
        let heard = tally.wait(press.made().saturating_sub(window - step), job.patience).await;
        if !accepted || !heard.complete {
            break heard;
        }
        if job.messages.map_or(begun.elapsed() >= job.span, |messages| press.made() >= messages) {
            break tally.wait(press.made(), job.patience).await;
        }
    };
    let share = stage.share(press.made(), job.nodes - 1)?;
    let (used, deliveries) = (meter.read(), tally.heard());
    let seconds = heard.at.duration_since(begun).as_secs_f64();
    let mut figures = Figures::from([
        (Metric::DeliveriesPerSecond, ratio(deliveries, 1) / seconds),
        (Metric::CpuPerMillion, cpu_per_million(used.cpu, deliveries)),
        (Metric::DeliveredShare, share),
    ]);
    if let Some(wire) = used.wire {
        figures.insert(Metric::WirePerPayload, ratio(wire, deliveries * job.size as u64));
    }
    if let Some((after, before)) = stage.nodes[0].batches().await.zip(batches_before) {
        figures.insert(Metric::MessagesPerBatch, ratio(press.made(), after - before));
    }
    Ok(figures)
}
