//! Classifies packet loss as random or as congestion, from the RTT at the time of the loss. It reads no
//! clock.
//!
//! A congested queue drops packets only while it holds some, but random loss also hits packets that found the
//! queue empty. So a loss counts as follows:
//!
//! | Queue | Loss |
//! |---|---|
//! | long: over a quarter of the minimum RTT | congestion |
//! | short | congestion, unless the path has recently lost packets with an empty queue |
//! | empty | random |
//!
//! PIE, CoDel and shallow buffers keep the queue short, so a sender backs off there as Cubic does. On a lossy
//! path it may keep a short queue, which it needs to fill the link. The test for a long queue follows TCP
//! Veno (Fu and Liew, IEEE JSAC 2003).

use std::time::Duration;

use peerchannel_runtime::time::StdInstant as Instant;

/// A queue is long if the smoothed RTT exceeds `min_rtt + min_rtt / LONG_QUEUE_DIVISOR`.
const LONG_QUEUE_DIVISOR: u32 = 4;

/// Queueing delay up to which a queue counts as empty. It is well below 5 ms, the target of CoDel.
const EMPTY_QUEUE_MAX: Duration = Duration::from_micros(1500);

/// Time for which each loss with an empty queue marks the path as lossy, and the limit of its sum. Frequent
/// random loss thus outlasts a cycle of Cubic, while a rare one has little effect. Both were tuned in the
/// model.
const LOSSY_STEP: Duration = Duration::from_secs(2);
const LOSSY_MAX: Duration = Duration::from_secs(20);

/// Loss rate above which loss counts as congestion even without queueing delay. Traffic policers cause such
/// loss.
const LOSS_RATE_MAX: f64 = 0.05;

/// Number of bytes over which the moving average of the loss rate is taken: about 200 packets on Ethernet.
const LOSS_MEMORY_BYTES: f64 = 256.0 * 1024.0;

/// Size in bytes from which a packet's RTT is sampled. Smaller packets cross a slow link sooner, and their
/// acknowledgements are more often delayed.
const SAMPLED_BYTES_MIN: u64 = 1000;

/// Number of samples whose median is the current RTT. QUIC detects a loss three packets later, so they come
/// from both sides of the lost packet.
const MEDIAN_SAMPLES: usize = 8;

/// Number of samples over which the current RTT is averaged for the baseline.
const AVERAGE_SAMPLES: u32 = 64;

/// The baseline covers the last one to two of these periods, so that it follows a change of route. A period
/// is longer than a cycle of Cubic on most paths, in which the queue drains once.
const BASELINE_PERIOD: Duration = Duration::from_secs(30);

/// The likely cause of a loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    Random,
    Congestion,
}

/// QUIC's estimates of a path's RTT.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rtt {
    pub(super) smoothed: Duration,
    pub(super) min: Duration,
}

/// The delay and loss history of one path.
#[derive(Debug, Clone)]
pub(super) struct LossClassifier {
    rtt: Rtt,
    queue: QueueEstimator,
    loss_rate: f64,
    /// Until when loss with a short queue counts as random. `None` before the first loss.
    lossy_until: Option<Instant>,
}

impl LossClassifier {
    pub(super) fn new(now: Instant) -> Self {
        let rtt = Rtt { smoothed: Duration::ZERO, min: Duration::ZERO };
        Self { rtt, queue: QueueEstimator::new(now), loss_rate: 0.0, lossy_until: None }
    }

    /// Records the acknowledgement of one packet.
    pub(super) fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, rtt: Rtt) {
        self.rtt = rtt;
        self.update_loss_rate(bytes, 0.0);
        if bytes >= SAMPLED_BYTES_MIN {
            self.queue.sample(now, now.saturating_duration_since(sent));
        }
    }

    /// Records a loss, and returns its likely cause.
    pub(super) fn on_loss(&mut self, now: Instant, bytes: u64) -> Loss {
        self.update_loss_rate(bytes, 1.0);
        // The first loss counts as random, because ending slow start early is costly on a lossy path.
        let lossy_until = self.lossy_until.get_or_insert(now + LOSSY_STEP);
        let Rtt { smoothed, min } = self.rtt;
        if smoothed > min + min / LONG_QUEUE_DIVISOR || self.loss_rate > LOSS_RATE_MAX {
            return Loss::Congestion;
        }
        match self.queue.delay(now, smoothed) {
            Some(delay) if delay <= EMPTY_QUEUE_MAX => {
                *lossy_until = (now.max(*lossy_until) + LOSSY_STEP).min(now + LOSSY_MAX);
                Loss::Random
            }
            Some(_) if now >= *lossy_until => Loss::Congestion,
            _ => Loss::Random,
        }
    }

    /// Updates the moving average of the loss rate with `bytes` of traffic. `lost` is 1 if these bytes were
    /// lost, and 0 if they were acknowledged.
    fn update_loss_rate(&mut self, bytes: u64, lost: f64) {
        let weight = (f64::from(u32::try_from(bytes).unwrap_or(u32::MAX)) / LOSS_MEMORY_BYTES).min(1.0);
        self.loss_rate += (lost - self.loss_rate) * weight;
    }
}

/// Estimates a queueing delay of a few milliseconds, as the current RTT minus a baseline.
///
/// The baseline is the lowest *average* RTT. It includes the path's usual jitter, acknowledgement delay and
/// pacing bursts, all of which would look like a queue against the minimum RTT.
#[derive(Debug, Clone)]
struct QueueEstimator {
    /// The latest samples, oldest first.
    samples: [Duration; MEDIAN_SAMPLES],
    sampled_at: Instant,
    /// Number of samples in `average`, at most `AVERAGE_SAMPLES`.
    count: u32,
    average: Duration,
    /// The lowest `average` of the previous and the current period.
    lowest: [Option<Duration>; 2],
    period_start: Instant,
}

impl QueueEstimator {
    const fn new(now: Instant) -> Self {
        Self {
            samples: [Duration::ZERO; MEDIAN_SAMPLES],
            sampled_at: now,
            count: 0,
            average: Duration::ZERO,
            lowest: [None; 2],
            period_start: now,
        }
    }

    fn sample(&mut self, now: Instant, rtt: Duration) {
        if self.count == 0 {
            self.samples.fill(rtt);
        }
        self.samples.rotate_left(1);
        (self.samples[MEDIAN_SAMPLES - 1], self.sampled_at) = (rtt, now);
        self.count = (self.count + 1).min(AVERAGE_SAMPLES);
        self.average = (self.average * (self.count - 1) + self.median()) / self.count;
        if now >= self.period_start + BASELINE_PERIOD {
            (self.lowest, self.period_start) = ([self.lowest[1], None], now);
        }
        if self.count == AVERAGE_SAMPLES {
            self.lowest[1] = Some(self.lowest[1].map_or(self.average, |lowest| lowest.min(self.average)));
        }
    }

    /// Returns the queueing delay, or `None` if there is no baseline yet or no sample from the last
    /// `age_max`.
    fn delay(&self, now: Instant, age_max: Duration) -> Option<Duration> {
        let baseline = self.lowest.into_iter().flatten().min()?;
        (now <= self.sampled_at + age_max).then(|| self.median().saturating_sub(baseline))
    }

    fn median(&self) -> Duration {
        let mut sorted = self.samples;
        sorted.sort_unstable();
        sorted[MEDIAN_SAMPLES / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{self, Path, Queue, Sender};
    use super::*;

    /// A classifier on a path with a minimum RTT of 200 ms, well after its first loss.
    struct Script {
        classifier: LossClassifier,
        now: Instant,
    }

    impl Script {
        fn new() -> Self {
            let now = Instant::now();
            let mut script = Self { classifier: LossClassifier::new(now), now };
            assert_eq!(script.acks(1, 0).acks(1, 15).lose(), Loss::Random, "the first loss");
            script.acks(3, 0);
            script
        }

        /// Acknowledges 100 full-sized packets per second.
        fn acks(&mut self, seconds: u32, queue_ms: u64) -> &mut Self {
            self.acks_of(1200, seconds, queue_ms)
        }

        fn acks_of(&mut self, bytes: u64, seconds: u32, queue_ms: u64) -> &mut Self {
            let rtt =
                Rtt { smoothed: Duration::from_millis(200 + queue_ms), min: Duration::from_millis(200) };
            for _ in 0..seconds * 100 {
                let sent = self.now;
                self.now += Duration::from_millis(10);
                self.classifier.on_ack(sent + rtt.smoothed, sent, bytes, rtt);
            }
            self
        }

        fn lose(&mut self) -> Loss {
            self.classifier.on_loss(self.now + self.classifier.rtt.smoothed, 1200)
        }
    }

    #[test]
    fn loss_is_classified_by_queueing_delay() {
        for (queue_ms, loss) in
            [(0, Loss::Random), (1, Loss::Random), (5, Loss::Congestion), (60, Loss::Congestion)]
        {
            assert_eq!(Script::new().acks(1, queue_ms).lose(), loss, "{queue_ms} ms");
        }
    }

    #[test]
    fn random_loss_excuses_a_short_queue_for_a_limited_time() {
        for (losses, excused_seconds) in [(1, 1), (3, 5), (20, 19)] {
            let mut script = Script::new();
            for _ in 0..losses {
                assert_eq!(script.lose(), Loss::Random);
                script.classifier.loss_rate = 0.0;
            }
            assert_eq!(script.acks(excused_seconds, 15).lose(), Loss::Random, "{losses} losses");
            assert_eq!(script.acks(2, 15).lose(), Loss::Congestion, "{losses} losses");
        }
    }

    #[test]
    fn long_queue_is_congestion_on_a_lossy_path() {
        let mut script = Script::new();
        assert_eq!(script.lose(), Loss::Random);
        assert_eq!(script.acks(1, 60).lose(), Loss::Congestion);
    }

    #[test]
    fn baseline_follows_a_longer_route() {
        assert_eq!(Script::new().acks(61, 20).lose(), Loss::Random);
    }

    #[test]
    fn small_packets_do_not_show_a_short_queue() {
        assert_eq!(Script::new().acks(1, 15).acks_of(100, 1, 25).lose(), Loss::Random);
    }

    const fn path(rtt: f64, mbit: f64, queue: Queue) -> Path {
        Path { rtt, mbit, queue, loss: 0.0, jitter: 0.0 }
    }

    /// Returns the mean over three seeds of each sender's fraction of the link's capacity.
    fn rates<const N: usize>(path: Path, senders: [Sender; N], seconds: u32) -> [f64; N] {
        let runs = [1, 2, 3].map(|seed| model::run(path, &senders, seconds, seed));
        std::array::from_fn(|flow| runs.iter().map(|run| run[flow]).sum::<f64>() / 3.0)
    }

    #[test]
    #[ignore = "slow"]
    fn cubic_keeps_its_share_of_a_short_queue() {
        for path in [
            path(0.2, 5.0, Queue::Pie),
            path(0.2, 20.0, Queue::Pie),
            Path { jitter: 0.01, ..path(0.2, 10.0, Queue::Pie) },
            path(0.2, 10.0, Queue::CoDel),
            path(0.2, 10.0, Queue::TailDrop(0.02)),
        ] {
            let [tolerant, cubic] = rates(path, [Sender::LossTolerant, Sender::Cubic], 120);
            let share = cubic / (cubic + tolerant);
            assert!((0.4..0.6).contains(&share), "{path:?}: Cubic has {share:.2}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn random_loss_leaves_the_link_full() {
        for (rtt, loss, jitter) in
            [(0.08, 0.01, 0.0), (0.08, 0.02, 0.0), (0.08, 0.01, 0.01), (0.2, 0.01, 0.01)]
        {
            let path = Path { loss, jitter, ..path(rtt, 20.0, Queue::TailDrop(0.1)) };
            let ([tolerant], [cubic]) =
                (rates(path, [Sender::LossTolerant], 40), rates(path, [Sender::Cubic], 40));
            assert!(tolerant > 0.85 && cubic < 0.15, "{path:?}: {tolerant:.2}, and Cubic {cubic:.2}");
        }
    }
}
