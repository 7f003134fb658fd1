//! The simulator's RNG: one seed, an independent stream per purpose, the same values on every platform.
//!
//! It is xoshiro256** by Blackman and Vigna, seeded by splitmix64. Nodes have their own RNGs, whose seeds are
//! drawn from this one.

use std::time::Duration;

/// A seeded RNG stream for one purpose.
#[derive(Debug, Clone)]
pub(crate) struct SeededRng([u64; 4]);

/// One step of splitmix64: a bijection that mixes well.
pub(crate) const fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl SeededRng {
    /// Creates an RNG from `seed` and the name of its `purpose`. RNGs for different purposes are independent,
    /// so an extra draw from one does not change the values of the others.
    pub(crate) fn fork(seed: u64, purpose: &str) -> Self {
        let mut state = purpose.bytes().fold(mix(seed), |state, byte| mix(state ^ u64::from(byte)));
        let mut next = || {
            state = mix(state);
            state
        };
        Self([next(), next(), next(), next()])
    }

    pub(crate) fn number(&mut self) -> u64 {
        let [a, b, c, d] = &mut self.0;
        let result = b.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = *b << 17;
        *c ^= *a;
        *d ^= *b;
        *b ^= *c;
        *a ^= *d;
        *c ^= shifted;
        *d = d.rotate_left(45);
        result
    }

    /// Returns a uniform value from 0 (inclusive) to 1 (exclusive).
    pub(crate) fn unit(&mut self) -> f64 {
        (self.number() >> 11) as f64 / (1u64 << 53) as f64
    }

    /// Returns a uniform value below `bound`, or zero if `bound` is zero. The modulo bias is below 2^-30.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        if bound == 0 { 0 } else { usize::try_from(self.number() % bound as u64).unwrap_or(0) }
    }

    /// Returns `true` with the given probability. Draws nothing if the result is certain.
    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && (probability >= 1.0 || self.unit() < probability)
    }

    /// Returns a uniform duration between zero and `of`.
    pub(crate) fn part(&mut self, of: Duration) -> Duration {
        of.mul_f64(self.unit())
    }

    /// Samples the exponential distribution with mean 1.
    pub(crate) fn exponential(&mut self) -> f64 {
        -(1.0 - self.unit()).ln()
    }

    /// Samples the Weibull distribution with scale 1 and the given shape.
    pub(crate) fn weibull(&mut self, shape: f64) -> f64 {
        self.exponential().powf(shape.recip())
    }

    /// Samples the remaining length of a Weibull-distributed session that is observed at a random moment.
    ///
    /// Longer sessions are more likely to be observed. If L is the length of the observed session, then L to
    /// the power `shape` is distributed as Gamma(1 + 1/shape). The remaining length is a uniform fraction of
    /// L.
    pub(crate) fn weibull_rest(&mut self, shape: f64) -> f64 {
        self.gamma(1.0 + shape.recip()).powf(shape.recip()) * self.unit()
    }

    /// Samples the gamma distribution with scale 1 and a shape of at least 1 (Marsaglia and Tsang 2000).
    fn gamma(&mut self, shape: f64) -> f64 {
        let d = shape - 1.0 / 3.0;
        let c = 1.0 / (9.0 * d).sqrt();
        // Each try is accepted with a probability above 0.95, so the loop ends quickly.
        for _ in 0..1000 {
            let x = self.normal();
            let v = (1.0 + c * x).powi(3);
            if v > 0.0 && (1.0 - self.unit()).ln() < 0.5 * x * x + d - d * v + d * v.ln() {
                return d * v;
            }
        }
        d
    }

    fn normal(&mut self) -> f64 {
        let radius = (2.0 * self.exponential()).sqrt();
        radius * (std::f64::consts::TAU * self.unit()).cos()
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for index in (1..items.len()).rev() {
            let other = self.below(index + 1);
            items.swap(index, other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mean(mut roll: impl FnMut(&mut SeededRng) -> f64) -> f64 {
        let mut rng = SeededRng::fork(7, "test");
        (0..100_000).map(|_| roll(&mut rng)).sum::<f64>() / 100_000.0
    }

    #[test]
    fn forked_rng_is_deterministic_and_differs_for_each_purpose() {
        let roll = |purpose| SeededRng::fork(1, purpose).number();
        assert_ne!(roll("a"), roll("b"));
        assert_eq!(roll("a"), roll("a"));
    }

    #[test]
    fn random_samples_have_the_mean_of_their_distribution() {
        let close = |got: f64, want: f64| assert!((got - want).abs() < 0.05 * want, "{got} not {want}");
        close(mean(SeededRng::unit), 0.5);
        close(mean(SeededRng::exponential), 1.0);
        // Mean Γ(1 + 1/k): 2 for k = 1/2.
        close(mean(|rng| rng.weibull(0.5)), 2.0);
        // The exponential distribution is memoryless.
        close(mean(|rng| rng.weibull_rest(1.0)), 1.0);
        // E[X²] / 2 E[X] = 24 / 4 for k = 1/2.
        close(mean(|rng| rng.weibull_rest(0.5)), 6.0);
    }
}
