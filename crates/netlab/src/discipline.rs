//! Queue disciplines of the emulated link: tail drop, PIE (RFC 8033) and CoDel (RFC 8289).
//!
//! The link is a FIFO with a fixed rate, so a packet's queueing delay is known when it arrives, and each
//! discipline decides then. They use the defaults of their RFCs, and drop packets instead of marking them.

use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::rngs::StdRng;

/// How a queue drops packets before it is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Discipline {
    /// Only a full queue drops packets.
    TailDrop,
    /// PIE, with a target delay of 15 ms and without the RFC's optional elements.
    Pie,
    /// CoDel, with a target delay of 5 ms.
    CoDel,
}

/// The state of a queue's discipline.
pub(crate) enum Dropper {
    TailDrop,
    Pie(Pie),
    CoDel(CoDel),
}

/// A packet's arrival at the queue.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) now: Instant,
    /// When the link will have sent all earlier packets. It is in the past if the link is idle.
    pub(crate) free_at: Instant,
    /// The time to send one full-sized packet.
    pub(crate) packet_time: Duration,
}

impl Arrival {
    fn delay(self) -> Duration {
        self.free_at.saturating_duration_since(self.now)
    }
}

impl Dropper {
    pub(crate) fn new(discipline: Discipline, now: Instant) -> Self {
        match discipline {
            Discipline::TailDrop => Self::TailDrop,
            Discipline::Pie => Self::Pie(Pie {
                probability: 0.0,
                previous_delay: Duration::ZERO,
                burst_allowance: Pie::BURST_MAX,
                update_at: now,
            }),
            Discipline::CoDel => Self::CoDel(CoDel {
                above_since: None,
                is_dropping: false,
                drop_at: now,
                count: 0,
                initial_count: 0,
            }),
        }
    }

    /// Returns whether the arriving packet is dropped.
    pub(crate) fn drops(&mut self, arrival: Arrival, rng: &mut StdRng) -> bool {
        match self {
            Self::TailDrop => false,
            Self::Pie(pie) => pie.drops(arrival, rng),
            Self::CoDel(codel) => codel.drops(arrival),
        }
    }
}

/// Drops at random, with a probability that a proportional-integral controller derives from the delay.
pub(crate) struct Pie {
    probability: f64,
    /// The queueing delay at the latest update.
    previous_delay: Duration,
    /// The remaining time in which a burst passes without drops.
    burst_allowance: Duration,
    update_at: Instant,
}

impl Pie {
    const TARGET: Duration = Duration::from_millis(15);
    const UPDATE_INTERVAL: Duration = Duration::from_millis(15);
    const BURST_MAX: Duration = Duration::from_millis(150);
    /// Gains, per second, of the delay's distance from the target and of its change.
    const ALPHA: f64 = 0.125;
    const BETA: f64 = 1.25;
    /// Pairs of a probability, and the divisor of both gains below it.
    const SCALES: [(f64, f64); 6] =
        [(1e-6, 2048.0), (1e-5, 512.0), (1e-4, 128.0), (1e-3, 32.0), (1e-2, 8.0), (1e-1, 2.0)];

    fn drops(&mut self, arrival: Arrival, rng: &mut StdRng) -> bool {
        // No packet arrived since the updates that are due, so `free_at` gives the delay at each of them.
        while self.update_at <= arrival.now {
            self.update(arrival.free_at.saturating_duration_since(self.update_at));
            self.update_at += Self::UPDATE_INTERVAL;
        }
        let was_short = self.previous_delay < Self::TARGET / 2;
        if self.probability <= 0.0 && was_short && arrival.delay() < Self::TARGET / 2 {
            self.burst_allowance = Self::BURST_MAX;
        }
        let is_exempt = !self.burst_allowance.is_zero()
            || (was_short && self.probability < 0.2)
            || arrival.delay() <= 2 * arrival.packet_time;
        !is_exempt && rng.random_bool(self.probability)
    }

    fn update(&mut self, delay: Duration) {
        let [current, previous, target] =
            [delay, self.previous_delay, Self::TARGET].map(|time| time.as_secs_f64());
        let scale = Self::SCALES.iter().find(|(below, _)| self.probability < *below);
        let step = Self::ALPHA * (current - target) + Self::BETA * (current - previous);
        self.probability += step / scale.map_or(1.0, |&(_, divisor)| divisor);
        if delay.is_zero() && self.previous_delay.is_zero() {
            self.probability *= 0.98;
        }
        self.probability = self.probability.clamp(0.0, 1.0);
        self.previous_delay = delay;
        self.burst_allowance = self.burst_allowance.saturating_sub(Self::UPDATE_INTERVAL);
    }
}

/// Drops at shrinking intervals while the delay stays above the target.
pub(crate) struct CoDel {
    above_since: Option<Instant>,
    is_dropping: bool,
    drop_at: Instant,
    /// The square of the drop rate, in drops per `INTERVAL`.
    count: u32,
    /// The value of `count` when dropping last began.
    initial_count: u32,
}

impl CoDel {
    const TARGET: Duration = Duration::from_millis(5);
    const INTERVAL: Duration = Duration::from_millis(100);

    fn drops(&mut self, arrival: Arrival) -> bool {
        // CoDel acts when a packet leaves the queue.
        let now = arrival.now + arrival.delay();
        if arrival.delay() < Self::TARGET.max(arrival.packet_time) {
            (self.above_since, self.is_dropping) = (None, false);
            return false;
        }
        if self.is_dropping {
            if now < self.drop_at {
                return false;
            }
            self.count += 1;
        } else {
            if now < *self.above_since.get_or_insert(now) + Self::INTERVAL {
                return false;
            }
            let is_recent = now < self.drop_at + 16 * Self::INTERVAL;
            self.count = if is_recent { (self.count - self.initial_count).max(1) } else { 1 };
            (self.is_dropping, self.initial_count, self.drop_at) = (true, self.count, now);
        }
        self.drop_at += Self::INTERVAL.div_f64(f64::from(self.count).sqrt());
        true
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    /// Offers a link of 1,000 packets per second a constant load for a minute. Returns the number of drops,
    /// and the mean delay in the second half in milliseconds.
    fn offer(discipline: Discipline, per_second: u32) -> (u32, u128) {
        let (start, packet_time) = (Instant::now(), Duration::from_millis(1));
        let (mut dropper, mut rng) = (Dropper::new(discipline, start), StdRng::seed_from_u64(1));
        let (mut free_at, mut drops, mut delays) = (start, 0, Duration::ZERO);
        for packet in 0..60 * per_second {
            let arrival =
                Arrival { now: start + Duration::from_secs(1) * packet / per_second, free_at, packet_time };
            if packet >= 30 * per_second {
                delays += arrival.delay();
            }
            if dropper.drops(arrival, &mut rng) {
                drops += 1;
            } else {
                free_at = free_at.max(arrival.now) + packet_time;
            }
        }
        (drops, (delays / (30 * per_second)).as_millis())
    }

    #[test]
    fn load_below_capacity_is_not_dropped() {
        for discipline in [Discipline::TailDrop, Discipline::Pie, Discipline::CoDel] {
            assert_eq!(offer(discipline, 990), (0, 0), "{discipline:?}");
        }
    }

    #[test]
    fn overload_is_held_near_the_target_delay() {
        for (discipline, delay_ms) in [(Discipline::Pie, 13..=17), (Discipline::CoDel, 4..=12)] {
            let (drops, delay) = offer(discipline, 1050);
            assert!((2900..=3100).contains(&drops), "{discipline:?}: {drops} drops");
            assert!(delay_ms.contains(&delay), "{discipline:?}: {delay} ms");
        }
    }
}
