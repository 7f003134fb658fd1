//! The seeded random number generator, which yields the same sequence on every platform.

use std::time::Duration;

use chacha20::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

/// A random number generator that is derived from the node's seed and serves a single purpose.
#[derive(Debug)]
pub(crate) struct Rng(ChaCha8Rng);

impl Rng {
    /// Creates a generator from the node's `seed` for the use that `purpose` identifies. Each purpose has its
    /// own random sequence, so an extra draw for one purpose does not affect the others.
    pub(crate) fn fork(seed: [u8; 32], purpose: u64) -> Self {
        let mut rng = ChaCha8Rng::from_seed(seed);
        rng.set_stream(purpose);
        Self(rng)
    }

    pub(crate) fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a uniform value below `bound`, or zero if `bound` is zero. The modulo bias is below 2^-40 for
    /// every bound used here.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        if bound == 0 { 0 } else { usize::try_from(self.0.next_u64() % bound as u64).unwrap_or(0) }
    }

    /// Returns `base` with up to 25 % jitter in either direction.
    pub(crate) fn jitter(&mut self, base: Duration) -> Duration {
        let thousandths = 750 + u32::try_from(self.below(501)).unwrap_or(250);
        base * thousandths / 1000
    }

    /// Returns a uniform duration from zero to `span`.
    pub(crate) fn within(&mut self, span: Duration) -> Duration {
        span * u32::try_from(self.below(1001)).unwrap_or(0) / 1000
    }

    /// Returns up to `count` random items, in random order.
    pub(crate) fn sample<T>(&mut self, mut items: Vec<T>, count: usize) -> Vec<T> {
        let mut chosen = Vec::new();
        while chosen.len() < count && !items.is_empty() {
            let index = self.below(items.len());
            chosen.push(items.swap_remove(index));
        }
        chosen
    }
}
