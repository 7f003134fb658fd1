//! A packet-level model of bulk flows that share a bottleneck, for testing loss classification in virtual
//! time.
//!
//! quinn's Cubic needs an `RttEstimator`, which only quinn can construct, so the model has its own Cubic. As
//! in quinn, senders pace bursts of ten packets, and receivers acknowledge every second packet, or at once
//! after a gap. Times are in seconds, and windows in packets.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_runtime::time::StdInstant as Instant;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::loss::{Loss, LossClassifier, Rtt};

const PACKET_BYTES: u32 = 1500;
const STEPS_PER_SECOND: u32 = 1000;
const ACK_DELAY_MAX: f64 = 0.025;
const BURST: f64 = 10.0;

#[derive(Debug, Clone, Copy)]
pub(super) struct Path {
    pub(super) rtt: f64,
    pub(super) mbit: f64,
    pub(super) queue: Queue,
    /// The share of packets that are lost at random.
    pub(super) loss: f64,
    /// Upper bound of a uniformly distributed extra delay of acknowledgements.
    pub(super) jitter: f64,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Queue {
    /// Drops a packet that would wait longer than this.
    TailDrop(f64),
    /// RFC 8033 with its defaults, without the burst allowance.
    Pie,
    /// RFC 8289 with its defaults, without resuming at the previous drop rate.
    CoDel,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    Cubic,
    LossTolerant,
}

/// Runs one flow per sender, and returns the fraction of the link's capacity that each of them received.
pub(super) fn run(path: Path, senders: &[Sender], seconds: u32, seed: u64) -> Vec<f64> {
    let (start, mut rng) = (Instant::now(), StdRng::seed_from_u64(seed));
    let mut link = Link::default();
    let mut flows: Vec<_> = senders.iter().map(|&sender| Flow::new(sender, path, start)).collect();
    for step in 0..seconds * STEPS_PER_SECOND {
        let now = f64::from(step) / f64::from(STEPS_PER_SECOND);
        // A fixed order would favor the first flow at a full queue.
        let first = rng.random_range(0..flows.len());
        for index in (first..flows.len()).chain(0..first) {
            let flow = &mut flows[index];
            flow.receive_acks(now);
            while flow.may_send() {
                let delay = link.forward(path, now, &mut rng);
                let arrival =
                    delay.filter(|_| !rng.random_bool(path.loss)).map(|delay| now + delay + path.rtt);
                flow.send(now, arrival, path.jitter * rng.random::<f64>());
            }
        }
    }
    flows.iter().map(|flow| f64::from(flow.delivered) * path.packet_time() / f64::from(seconds)).collect()
}

impl Path {
    fn packet_time(self) -> f64 {
        f64::from(PACKET_BYTES) * 8e-6 / self.mbit
    }
}

#[derive(Default)]
struct Link {
    /// When the link will have sent all queued packets.
    free_at: f64,
    /// When PIE next updates its probability, or CoDel next drops.
    due_at: f64,
    pie_probability: f64,
    pie_delay: f64,
    /// One more than CoDel's drops since the delay rose above its target, or 0 while it is below.
    codel_count: f64,
}

impl Link {
    /// Returns how long a packet takes to pass the bottleneck, or `None` if the queue drops it.
    fn forward(&mut self, path: Path, now: f64, rng: &mut StdRng) -> Option<f64> {
        let wait = (self.free_at - now).max(0.0);
        let drops = match path.queue {
            Queue::TailDrop(limit) => wait > limit,
            Queue::Pie => rng.random_bool(self.pie(now)) && wait > 2.0 * path.packet_time(),
            Queue::CoDel => self.codel(now + wait, wait),
        };
        (!drops).then(|| {
            self.free_at = now + wait + path.packet_time();
            self.free_at - now
        })
    }

    /// Returns PIE's drop probability.
    fn pie(&mut self, now: f64) -> f64 {
        while self.due_at <= now {
            let delay = (self.free_at - self.due_at).max(0.0);
            let scales =
                [(1e-6, 2048.0), (1e-5, 512.0), (1e-4, 128.0), (1e-3, 32.0), (1e-2, 8.0), (0.1, 2.0)];
            let scale =
                scales.iter().find(|scale| self.pie_probability < scale.0).map_or(1.0, |scale| scale.1);
            let step = 0.125 * (delay - 0.015) + 1.25 * (delay - self.pie_delay);
            let damping = if delay + self.pie_delay > 0.0 { 1.0 } else { 0.98 };
            self.pie_probability = ((self.pie_probability + step / scale) * damping).clamp(0.0, 1.0);
            (self.pie_delay, self.due_at) = (delay, self.due_at + 0.015);
        }
        if self.pie_delay < 0.0075 && self.pie_probability < 0.2 { 0.0 } else { self.pie_probability }
    }

    /// Returns whether CoDel drops a packet that leaves the queue at `now`.
    fn codel(&mut self, now: f64, wait: f64) -> bool {
        if wait < 0.005 {
            self.codel_count = 0.0;
        } else if self.codel_count < 1.0 {
            (self.codel_count, self.due_at) = (1.0, now + 0.1);
        } else if now >= self.due_at {
            self.due_at += 0.1 / self.codel_count.sqrt();
            self.codel_count += 1.0;
            return true;
        }
        false
    }
}

struct Packet {
    sent: f64,
    /// When the sender receives the acknowledgement, or `None` if the packet is lost.
    acked: Option<f64>,
}

struct Flow {
    start: Instant,
    classifier: Option<LossClassifier>,
    cubic: Cubic,
    in_flight: VecDeque<Packet>,
    /// Whether the receiver delays its acknowledgement of the latest packet.
    is_ack_delayed: bool,
    /// Send times of the packets that were skipped by an acknowledgement, with `delivered` at that time.
    missing: VecDeque<(f64, u32)>,
    smoothed_rtt: f64,
    min_rtt: f64,
    pacing_tokens: f64,
    delivered: u32,
}

impl Flow {
    fn new(sender: Sender, path: Path, start: Instant) -> Self {
        Self {
            start,
            classifier: (sender == Sender::LossTolerant).then(|| LossClassifier::new(start)),
            cubic: Cubic { window: 10.0, window_max: 0.0, reduced_at: None },
            in_flight: VecDeque::new(),
            is_ack_delayed: false,
            missing: VecDeque::new(),
            smoothed_rtt: path.rtt,
            min_rtt: f64::from(u32::MAX),
            pacing_tokens: BURST,
            delivered: 0,
        }
    }

    fn may_send(&self) -> bool {
        let in_flight = u32::try_from(self.in_flight.len()).unwrap();
        // Without a probe timeout, a flow whose latest packet was lost could stall.
        let is_probe = self.in_flight.iter().all(|packet| packet.acked.is_none());
        self.pacing_tokens >= 1.0 && (f64::from(in_flight) < self.cubic.window || is_probe)
    }

    /// Records a packet whose acknowledgement would arrive at `arrival` without delay or jitter.
    fn send(&mut self, now: f64, arrival: Option<f64>, jitter: f64) {
        self.pacing_tokens -= 1.0;
        let mut acked = arrival.map(|arrival| arrival + jitter);
        let follows_gap = self.in_flight.back().is_some_and(|previous| previous.acked.is_none());
        if let Some(acked) = &mut acked {
            let previous = self.in_flight.iter_mut().rev().find_map(|packet| packet.acked.as_mut());
            if let Some(previous) = previous.filter(|_| self.is_ack_delayed) {
                *previous = previous.min(*acked);
            }
            self.is_ack_delayed = !self.is_ack_delayed && !follows_gap;
            *acked += if self.is_ack_delayed { ACK_DELAY_MAX } else { 0.0 };
        }
        self.in_flight.push_back(Packet { sent: now, acked });
    }

    fn receive_acks(&mut self, now: f64) {
        let tokens = 1.25 * self.cubic.window / self.smoothed_rtt / f64::from(STEPS_PER_SECOND);
        self.pacing_tokens = (self.pacing_tokens + tokens).min(BURST);
        let mut latest_rtt = None;
        while self.in_flight.iter().find_map(|packet| packet.acked).is_some_and(|acked| acked <= now) {
            match self.in_flight.pop_front().unwrap() {
                Packet { sent, acked: None } => self.missing.push_back((sent, self.delivered)),
                Packet { sent, .. } => {
                    self.on_ack(now, sent);
                    latest_rtt = Some(now - sent);
                }
            }
        }
        if let Some(rtt) = latest_rtt {
            self.smoothed_rtt += (rtt - self.smoothed_rtt) / 8.0;
            self.min_rtt = self.min_rtt.min(rtt);
        }
        while let Some(&(sent, _)) = self.missing.front().filter(|missing| self.delivered >= missing.1 + 3) {
            self.missing.pop_front();
            let at = self.start + Duration::from_secs_f64(now);
            let loss = self.classifier.as_mut().map(|classifier| classifier.on_loss(at, PACKET_BYTES.into()));
            if loss != Some(Loss::Random) {
                self.cubic.on_loss(now, sent);
            }
        }
    }

    fn on_ack(&mut self, now: f64, sent: f64) {
        self.delivered += 1;
        self.cubic.on_ack(now, sent, self.smoothed_rtt);
        if let Some(classifier) = &mut self.classifier {
            let [now, sent, smoothed, min] =
                [now, sent, self.smoothed_rtt, self.min_rtt].map(Duration::from_secs_f64);
            classifier.on_ack(
                self.start + now,
                self.start + sent,
                PACKET_BYTES.into(),
                Rtt { smoothed, min },
            );
        }
    }
}

/// The window of RFC 8312.
struct Cubic {
    window: f64,
    window_max: f64,
    /// `None` during slow start.
    reduced_at: Option<f64>,
}

impl Cubic {
    const BETA: f64 = 0.7;
    const C: f64 = 0.4;

    fn on_ack(&mut self, now: f64, sent: f64, rtt: f64) {
        match self.reduced_at {
            None => self.window += 1.0,
            Some(reduced_at) if sent > reduced_at => {
                let (elapsed, k) =
                    (now - reduced_at, (self.window_max * (1.0 - Self::BETA) / Self::C).cbrt());
                let cubic = Self::C * (elapsed + rtt - k).powi(3) + self.window_max;
                let reno = self.window_max * Self::BETA
                    + 3.0 * (1.0 - Self::BETA) / (1.0 + Self::BETA) * elapsed / rtt;
                self.window += ((cubic.max(reno) - self.window) / self.window).clamp(0.0, 1.0);
            }
            Some(_) => {}
        }
    }

    fn on_loss(&mut self, now: f64, sent: f64) {
        if self.reduced_at.is_none_or(|reduced_at| sent > reduced_at) {
            let convergence =
                if self.window < self.window_max { f64::midpoint(1.0, Self::BETA) } else { 1.0 };
            self.window_max = self.window * convergence;
            (self.window, self.reduced_at) = ((self.window * Self::BETA).max(2.0), Some(now));
        }
    }
}
