//! Statistics of a metric over seeds: mean, p99 and worst.
//!
//! Percentiles use the nearest rank, without interpolation. With fewer than 100 seeds the p99 therefore
//! equals the worst value. Both are shown, so that reports read the same for any number of seeds.

use serde::{Deserialize, Serialize};

/// Which way a metric improves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Better {
    /// Lower is better, as for latencies, losses and bytes.
    Less,
    /// Higher is better, as for the share of members reached or connected.
    More,
}

/// Statistics of one metric over the runs of a scenario with different seeds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// Number of seeds that measured the metric.
    pub seeds: usize,
    /// The arithmetic mean of the seeds.
    pub mean: f64,
    /// The 99th percentile: 99 % of the seeds are at least as good as this value.
    pub p99: f64,
    /// The worst seed's value.
    pub worst: f64,
    /// The sample standard deviation of the seeds' values, or 0 if there is only one seed.
    pub deviation: f64,
}

impl Summary {
    /// Summarizes the values of all seeds, in any order; `None` if there are none. Values that
    /// are not numbers are left out.
    #[must_use]
    pub fn of(values: &[f64], better: Better) -> Option<Self> {
        let mut sorted: Vec<f64> = values.iter().copied().filter(|value| !value.is_nan()).collect();
        sorted.sort_by(f64::total_cmp);
        if better == Better::More {
            sorted.reverse();
        }
        let worst = *sorted.last()?;
        let count = sorted.len() as f64;
        // Sum in sorted order, so that rounding does not depend on the order of the seeds.
        let mean = sorted.iter().sum::<f64>() / count;
        let squares: f64 = sorted.iter().map(|value| (value - mean).powi(2)).sum();
        let deviation = if sorted.len() > 1 { (squares / (count - 1.0)).sqrt() } else { 0.0 };
        Some(Self { seeds: sorted.len(), mean, p99: nearest_rank(&sorted, 0.99)?, worst, deviation })
    }
}

/// Returns the quantile `share` (0 to 1) of an ascending slice by the nearest-rank method, or `None` for an
/// empty slice.
#[must_use]
pub fn nearest_rank(sorted: &[f64], share: f64) -> Option<f64> {
    let rank = (share * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.clamp(1, sorted.len().max(1)) - 1).copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn worst_value_depends_on_whether_higher_or_lower_is_better() {
        let values = [3.0, 1.0, 2.0];
        let less = Summary::of(&values, Better::Less).unwrap();
        assert_eq!((less.mean, less.p99, less.worst, less.seeds), (2.0, 3.0, 3.0, 3));
        assert!((less.deviation - 1.0).abs() < 1e-12);
        assert_eq!(Summary::of(&values, Better::More).unwrap().worst, 1.0);
        assert_eq!(Summary::of(&[], Better::Less), None);
        assert_eq!(Summary::of(&[f64::NAN], Better::Less), None);
    }

    #[test]
    fn p99_of_200_values_excludes_worst_two() {
        let values: Vec<f64> = (1..=200).map(f64::from).collect();
        assert_eq!(Summary::of(&values, Better::Less).unwrap().p99, 198.0);
        assert_eq!(Summary::of(&values, Better::More).unwrap().p99, 3.0);
    }

    proptest! {
        #[test]
        fn nearest_rank_method_returns_the_sample_at_the_given_quantile(
            mut values in prop::collection::vec(-1e9..1e9, 1..300),
            share in 0.0..=1.0,
        ) {
            values.sort_by(f64::total_cmp);
            let value = nearest_rank(&values, share).unwrap();
            prop_assert!(values.contains(&value));
            let count = values.len() as f64;
            let up_to = values.iter().filter(|v| **v <= value).count() as f64;
            let below = values.iter().filter(|v| **v < value).count() as f64;
            prop_assert!(up_to >= share * count);
            prop_assert!(below <= share * count);
        }

        #[test]
        fn nearest_rank_is_monotonic_and_ends_at_maximum(
            mut values in prop::collection::vec(-1e9..1e9, 1..300),
            a in 0.0..=1.0,
            b in 0.0..=1.0,
        ) {
            values.sort_by(f64::total_cmp);
            let (low, high) = if a < b { (a, b) } else { (b, a) };
            prop_assert!(nearest_rank(&values, low) <= nearest_rank(&values, high));
            prop_assert_eq!(nearest_rank(&values, 1.0), values.last().copied());
        }

        #[test]
        fn summary_is_independent_of_seed_order(values in prop::collection::vec(-1e9..1e9, 1..50)) {
            let mut reversed = values.clone();
            reversed.reverse();
            for better in [Better::Less, Better::More] {
                prop_assert_eq!(Summary::of(&values, better), Summary::of(&reversed, better));
            }
        }
    }
}
