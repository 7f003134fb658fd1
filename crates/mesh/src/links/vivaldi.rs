//! Network coordinates that predict round-trip times (Vivaldi, SIGCOMM 2004).
//!
//! Each neighbor acts on this node's coordinate like a spring whose rest length is the measured RTT. The
//! space is a plane plus a height for the last mile, as in Serf. Coordinates only select dial targets. Which
//! links stay depends on RTTs that this node measured itself (docs/protocol.md section 3).
//!
//! The code uses only `+ - * /` and square roots, which IEEE 754 rounds identically everywhere, so the same
//! seed gives the same run on every machine.

use std::time::Duration;

use peerchannel_wire::Coordinate;
use peerchannel_wire::limits::COORDINATE_MAX_US;

use crate::context::Rng;

/// Maximum gain with which one RTT sample moves this node's network coordinate.
///
/// The Vivaldi paper (section 3.4) uses 0.25 for raw samples. Each sample here is the minimum of several
/// measurements and is less noisy, so a higher gain is safe. In simulation, the higher gain halves the number
/// of pings needed for useful predictions.
const GAIN: f64 = 0.5;

/// Maximum gain with which one RTT sample changes the estimated error of this node's network coordinate
/// (Vivaldi section 3.4).
const ERROR_GAIN: f64 = 0.25;

/// Number of adjustment rounds applied to this node's network coordinate after each ping. Each round reuses
/// the last RTT sample of every neighbor.
///
/// With 3 rounds, the coordinates identify the nearest of 40 candidates after about 24 pings instead of more
/// than 100 (simulated, 8 neighbors, 8 regions).
const ROUNDS: usize = 3;

/// Distance scale in µs of the force that pulls this node's network coordinate towards (0, 0). The force
/// stops the coordinates of the whole mesh from drifting. It equals `(distance / GRAVITY_US)²` (Serf's rho:
/// 150 ms).
const GRAVITY_US: f64 = 150_000.0;

/// Minimum height of a network coordinate, in µs. The height models a node's last-mile delay. The minimum
/// ensures that the distance between two nodes is never zero (Serf: 10 µs).
const HEIGHT_MIN_US: f64 = 10.0;

/// Maximum estimated error, in thousandths, that a network coordinate may have if it is to be used for
/// predicting RTTs (a guess).
const TRUSTED_ERROR: u32 = 500;

/// This node's Vivaldi network coordinate, which each RTT measurement adjusts.
#[derive(Debug)]
pub(crate) struct Vivaldi {
    // Microseconds; always finite and within the limits of the wire.
    x: f64,
    y: f64,
    height: f64,
    // 0 = exact, 1 = unknown.
    error: f64,
}

impl Default for Vivaldi {
    fn default() -> Self {
        Self { x: 0.0, y: 0.0, height: HEIGHT_MIN_US, error: 1.0 }
    }
}

impl Vivaldi {
    /// Returns this node's coordinate. The initial coordinate has the maximum error, so it predicts nothing.
    /// This node must advertise it anyway, because its neighbors need it to update their own coordinates.
    pub(crate) fn coordinate(&self) -> Coordinate {
        Coordinate::new(whole(self.x), whole(self.y), whole(self.height).unsigned_abs(), {
            whole(self.error * 1000.0).unsigned_abs()
        })
    }

    /// Predicts the round-trip time to `other`, if both coordinates are accurate enough.
    pub(crate) fn predict(&self, other: &Coordinate) -> Option<Duration> {
        let trusted =
            whole(self.error * 1000.0) <= TRUSTED_ERROR.cast_signed() && other.error() <= TRUSTED_ERROR;
        trusted.then(|| self.coordinate().distance(other))
    }

    /// Updates the coordinate from each neighbor's advertised coordinate and measured RTT.
    pub(crate) fn settle(&mut self, springs: &[(Coordinate, Duration)], rng: &mut Rng) {
        for _ in 0..ROUNDS {
            for (other, rtt) in springs {
                self.pull(other, *rtt, rng);
            }
        }
    }

    fn pull(&mut self, other: &Coordinate, rtt: Duration, rng: &mut Rng) {
        let most = f64::from(COORDINATE_MAX_US);
        let rtt = u32::try_from(rtt.as_micros()).map_or(most, f64::from).clamp(1.0, most);
        let theirs = (f64::from(other.x()), f64::from(other.y()), f64::from(other.height()));
        let their_error = (f64::from(other.error()) / 1000.0).max(0.001);

        let (dx, dy) = (self.x - theirs.0, self.y - theirs.1);
        let plane = (dx * dx + dy * dy).sqrt();
        let distance = plane + self.height + theirs.2;

        // The node with the larger error moves more.
        let weight = self.error / (self.error + their_error);
        let off = ((distance - rtt).abs() / rtt).min(1.0);
        self.error = (off * ERROR_GAIN * weight + self.error * (1.0 - ERROR_GAIN * weight)).clamp(0.001, 1.0);

        let force = GAIN * weight * (rtt - distance);
        if plane > 1.0 {
            // The force is split between plane and height in proportion to the distance (section 2.6).
            self.x += dx / distance * force;
            self.y += dy / distance * force;
            self.height += (self.height + theirs.2) / distance * force;
        } else {
            // Two nodes at the same point separate in a random direction.
            let (ux, uy) = direction(rng);
            self.x += ux * force;
            self.y += uy * force;
        }
        let from_origin = (self.x * self.x + self.y * self.y).sqrt();
        if from_origin > 1.0 {
            let pull = (from_origin / GRAVITY_US) * (from_origin / GRAVITY_US) / from_origin;
            self.x -= self.x * pull;
            self.y -= self.y * pull;
        }
        self.x = self.x.clamp(-most, most);
        self.y = self.y.clamp(-most, most);
        self.height = self.height.clamp(HEIGHT_MIN_US, most);
    }
}

/// Converts a component of a network coordinate to an integer, rounding towards zero. The cast would
/// saturate, but all components are within range.
#[allow(clippy::cast_possible_truncation, reason = "a float to int cast saturates")]
fn whole(value: f64) -> i32 {
    value as i32
}

/// Returns a random unit vector, by rejection sampling from a square.
fn direction(rng: &mut Rng) -> (f64, f64) {
    for _ in 0..16 {
        let mut side = || f64::from(u32::try_from(rng.below(2001)).unwrap_or(1000)) / 1000.0 - 1.0;
        let (x, y) = (side(), side());
        let length = (x * x + y * y).sqrt();
        if (0.1..=1.0).contains(&length) {
            return (x / length, y / length);
        }
    }
    (1.0, 0.0)
}

/// The recent RTT samples of a link. Their minimum is the path delay, and any excess is queueing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RoundTrips {
    // Ring buffer of samples in microseconds.
    recent: [u32; RECENT],
    count: u32,
}

/// Number of RTT samples retained per link.
///
/// The link's RTT is the minimum of these samples, and eight are enough to filter out a few late pongs. A
/// real increase shows only when all older samples are replaced. With pings at least a minute apart, that
/// takes about ten minutes.
const RECENT: usize = 8;

impl RoundTrips {
    pub(crate) fn add(&mut self, rtt: Duration) {
        let slot = self.count as usize % RECENT;
        if let Some(place) = self.recent.get_mut(slot) {
            *place = u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX).max(1);
        }
        self.count = self.count.saturating_add(1);
    }

    /// Returns whether the sample buffer is full.
    pub(crate) const fn is_full(&self) -> bool {
        self.count as usize >= RECENT
    }

    /// Returns the total number of samples taken.
    pub(crate) const fn count(&self) -> u32 {
        self.count
    }

    /// Returns the minimum of the recent samples.
    pub(crate) fn least(&self) -> Option<Duration> {
        let known = self.recent.iter().take(self.count as usize);
        known.min().map(|micros| Duration::from_micros(u64::from(*micros)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: usize = 64;

    /// Simulates nodes on a plane of 100 x 60 ms, each with an extra last-mile delay. Each node pings 8
    /// random neighbors in turn. Returns the mean relative error of the predicted RTTs over all pairs.
    fn converge(pings: usize) -> f64 {
        let mut rng = Rng::fork([3; 32], 0);
        let real: Vec<(f64, f64, f64)> = (0..NODES)
            .map(|_| {
                let mut micros = |most: usize| f64::from(u32::try_from(rng.below(most)).unwrap());
                (micros(100_000), micros(60_000), 500.0 + micros(8_000))
            })
            .collect();
        let rtt = |a: usize, b: usize| {
            let (dx, dy) = (real[a].0 - real[b].0, real[a].1 - real[b].1);
            (dx * dx + dy * dy).sqrt() + real[a].2 + real[b].2
        };
        let neighbors: Vec<Vec<usize>> =
            (0..NODES).map(|a| rng.sample((0..NODES).filter(|b| *b != a).collect(), 8)).collect();
        let mut places: Vec<Vivaldi> = (0..NODES).map(|_| Vivaldi::default()).collect();
        let mut springs: Vec<Vec<(Coordinate, Duration)>> = vec![Vec::new(); NODES];
        for ping in 0..pings {
            for a in 0..NODES {
                let b = neighbors[a][ping % 8];
                let spring = (places[b].coordinate(), Duration::from_micros(rtt(a, b) as u64));
                if ping < 8 {
                    springs[a].push(spring);
                } else {
                    springs[a][ping % 8] = spring;
                }
                places[a].settle(&springs[a], &mut rng);
            }
        }
        let mut sum = 0.0;
        for a in 0..NODES {
            for b in (0..NODES).filter(|b| *b != a) {
                let predicted = places[a].coordinate().distance(&places[b].coordinate()).as_micros() as f64;
                sum += (predicted - rtt(a, b)).abs() / rtt(a, b);
            }
        }
        sum / (NODES * (NODES - 1)) as f64
    }

    #[test]
    fn coordinates_converge_to_predict_rtts() {
        let (early, late) = (converge(8), converge(64));
        assert!(late < 0.2, "mean relative error {late:.3} after 64 pings each");
        assert!(late < early / 2.0, "{early:.3} then {late:.3}");
    }

    #[test]
    fn extreme_samples_keep_the_coordinate_in_range() {
        let mut rng = Rng::fork([0; 32], 0);
        let mut place = Vivaldi::default();
        assert_eq!(place.predict(&place.coordinate()), None, "nothing measured yet");
        let liar = Coordinate::new(i32::MIN, i32::MAX, u32::MAX, 0);
        for rtt in [0, 1, u64::MAX / 2].repeat(100) {
            place.settle(&[(liar, Duration::from_micros(rtt))], &mut rng);
            let advertised = place.coordinate();
            assert_eq!(
                advertised,
                Coordinate::new(advertised.x(), advertised.y(), advertised.height(), advertised.error())
            );
        }
        assert!(place.x.is_finite() && place.y.is_finite() && place.height.is_finite());
    }

    #[test]
    fn rtt_is_not_predicted_if_either_coordinate_has_a_high_error() {
        let place = Vivaldi::default();
        assert_eq!(place.predict(&Coordinate::new(1, 1, 1, 0)), None);
        let place = Vivaldi { error: 0.1, ..Vivaldi::default() };
        assert_eq!(place.predict(&Coordinate::new(1, 1, 1, 900)), None);
        assert!(place.predict(&Coordinate::new(1, 1, 1, 200)).is_some());
    }

    #[test]
    fn rtt_is_the_minimum_of_recent_samples() {
        let mut trips = RoundTrips::default();
        assert_eq!(trips.least(), None);
        let ms = Duration::from_millis;
        for millis in [30, 10, 50] {
            trips.add(ms(millis));
        }
        assert_eq!((trips.least(), trips.count()), (Some(ms(10)), 3));
        for _ in 0..RECENT {
            trips.add(ms(40));
        }
        assert_eq!(trips.least(), Some(ms(40)), "the path got longer");
    }
}
