//! Validation of a plan.

use std::ops::Range;
use std::time::Duration;

use thiserror::Error;

use super::{Happening, NODES_MAX, Plan, Who};

/// Maximum coordinate or distance in a plan's simulated geography, in milliseconds of delay. It exceeds any
/// delay on earth, and keeps delay arithmetic from overflowing.
const FAR_MS: f64 = 60_000.0;

/// A plan that cannot be run. The text names the field and what is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{field}: {why}")]
pub struct PlanError {
    /// The field of [`Plan`].
    pub field: &'static str,
    /// A description of what is wrong with the field.
    pub why: String,
}

impl Plan {
    /// Checks every value.
    ///
    /// # Errors
    /// [`PlanError`] names the first field that is wrong.
    pub fn validate(&self) -> Result<(), PlanError> {
        let share = |share: f64| (0.0..=1.0).contains(&share);
        let joining: usize = self
            .events
            .iter()
            .map(|event| if let Happening::Join { nodes, .. } = event.what { nodes } else { 0 })
            .fold(self.nodes, usize::saturating_add);
        let regions = self.map.regions.len();
        let places = self.map.regions.iter().all(|(x, y)| x.abs() <= FAR_MS && y.abs() <= FAR_MS);
        let delays =
            |range: &Range<f64>| range.start >= 0.0 && range.end >= range.start && range.end <= FAR_MS;
        let rules = [
            (self.nodes >= 1 && joining <= NODES_MAX, "nodes", "must be 1 to 2^24 in all"),
            (!self.duration.is_zero(), "duration", "must not be zero"),
            (self.duration.as_secs() < 1 << 24, "duration", "must be below half a year"),
            (
                (1..=256).contains(&regions) && places,
                "map.regions",
                "must be 1 to 256 places within a minute",
            ),
            ((0.0..=FAR_MS).contains(&self.map.spread_ms), "map.spread_ms", "must be 0 to 60000"),
            (delays(&self.map.last_mile_ms), "map.last_mile_ms", "must be a range within 0 to 60000"),
            (
                self.map.pair_ms.as_ref().is_none_or(delays),
                "map.pair_ms",
                "must be a range within 0 to 60000",
            ),
            (share(self.undialable), "undialable", "must be a share from 0 to 1"),
            (share(self.sybils.share), "sybils.share", "must be a share from 0 to 1"),
            (share(self.older), "older", "must be a share from 0 to 1"),
            (share(self.packets.loss) && self.packets.loss < 0.9, "packets.loss", "must be below 0.9"),
            (share(self.packets.jitter), "packets.jitter", "must be a share from 0 to 1"),
            (!self.bandwidth.is_empty(), "bandwidth", "must have a class"),
            (
                self.bandwidth.iter().all(|class| class.uplink_bits >= 1000 && class.weight >= 0.0),
                "bandwidth",
                "must be at least 1000 bit/s, with weights from 0 up",
            ),
            ((0.0..=1e6).contains(&self.traffic.per_second), "traffic.per_second", "must be 0 to a million"),
            (
                (4..=self.config.max_message).contains(&self.traffic.payload_bytes),
                "traffic.payload_bytes",
                "must be 4 to the largest message of the configuration",
            ),
            (self.sample_every >= Duration::from_millis(10), "sample_every", "must be at least 10 ms"),
            (
                self.churn.is_none_or(|churn| churn.shape > 0.05 && (0.0..=1e3).contains(&churn.per_minute)),
                "churn",
                "must have a shape above 0.05 and a rate of 0 to 1000",
            ),
        ];
        if let Some((_, field, why)) = rules.into_iter().find(|(holds, ..)| !holds) {
            return Err(PlanError { field, why: why.to_owned() });
        }
        self.config.validate().map_err(|error| PlanError { field: "config", why: error.to_string() })?;
        self.events.iter().try_for_each(|event| event.what.validate(regions))
    }
}

impl Happening {
    fn validate(&self, regions: usize) -> Result<(), PlanError> {
        let wrong = |why: &str| Err(PlanError { field: "events", why: why.to_owned() });
        let region = match self {
            Self::RegionLoss { region, .. } | Self::RegionCut { region, .. } => Some(*region),
            Self::Crash { who: Who::Region(region) } | Self::Leave { who: Who::Region(region) } => {
                Some(*region)
            }
            _ => None,
        };
        if region.is_some_and(|region| region >= regions) {
            return wrong("no such region");
        }
        match self {
            Self::Partition { groups, .. } if !(2..=250).contains(groups) => {
                wrong("a partition has 2 to 250 groups")
            }
            Self::Pause { stands, every: Some(every), .. } if every <= stands => {
                wrong("a pause must be shorter than its period")
            }
            Self::Interests { selective, subscribers }
                if ![selective, subscribers].iter().all(|share| (0.0..=1.0).contains(*share)) =>
            {
                wrong("`selective` and `subscribers` must be shares from 0 to 1")
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Scripted;

    #[test]
    fn default_plan_is_valid() {
        assert_eq!(Plan::default().validate(), Ok(()));
    }

    #[test]
    fn validation_error_names_invalid_field() {
        let check = |change: &dyn Fn(&mut Plan), field: &str| {
            let mut plan = Plan::default();
            change(&mut plan);
            assert_eq!(plan.validate().map_err(|error| error.field), Err(field));
        };
        check(&|plan| plan.nodes = 0, "nodes");
        check(&|plan| plan.undialable = 1.5, "undialable");
        check(&|plan| plan.bandwidth.clear(), "bandwidth");
        check(&|plan| plan.traffic.payload_bytes = 1, "traffic.payload_bytes");
        check(&|plan| plan.config.neighbors_low = 0, "config");
        let region = Happening::RegionLoss { region: 8, back: None };
        check(&|plan| plan.events = vec![Scripted { at: Duration::ZERO, what: region.clone() }], "events");
    }
}
