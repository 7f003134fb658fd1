//! The targets of a scenario. Each names a metric, a bound, and the statistic over seeds that must meet the
//! bound.

use serde::{Deserialize, Serialize};

use crate::report::{Metric, Part, Summary};

use super::values::Span;

/// A metric to check against a bound, or only to show.
#[derive(Debug, Clone, PartialEq)]
pub struct Target {
    /// The description in the report's table. Default: the metric's description.
    pub what: String,
    /// The metric to evaluate.
    pub metric: &'static Metric,
    /// The part of the run to evaluate.
    pub part: Part,
    /// The bound to meet, or `None` for an informational row.
    pub bound: Option<Bound>,
    /// The statistic over the seeds that must meet the bound.
    pub over: Over,
}

/// An inclusive limit, in the metric's unit.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// An upper limit, in the metric's unit.
    AtMost(f64),
    /// A lower limit, in the metric's unit.
    AtLeast(f64),
}

/// The statistic over the seeds that is checked against a bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Over {
    /// Every seed must meet the bound.
    #[default]
    Worst,
    /// 99 % of the seeds must meet the bound.
    P99,
    /// The mean over the seeds must meet the bound.
    Mean,
}

impl Bound {
    /// Returns whether `value`, in the metric's unit, is within the bound.
    #[must_use]
    pub fn holds(self, value: f64) -> bool {
        match self {
            Self::AtMost(limit) => value <= limit,
            Self::AtLeast(limit) => value >= limit,
        }
    }

    /// Formats the bound with the metric's unit.
    #[must_use]
    pub fn show(self, metric: &Metric) -> String {
        match self {
            Self::AtMost(limit) => format!("≤ {}", metric.unit.show(limit)),
            Self::AtLeast(limit) => format!("≥ {}", metric.unit.show(limit)),
        }
    }
}

impl Over {
    /// Returns this statistic from `summary`, in the metric's unit.
    #[must_use]
    pub fn of(self, summary: &Summary) -> f64 {
        match self {
            Self::Worst => summary.worst,
            Self::P99 => summary.p99,
            Self::Mean => summary.mean,
        }
    }
}

/// A target as written in a scenario file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TargetText {
    metric: MetricName,
    what: Option<String>,
    at_most: Option<f64>,
    at_least: Option<f64>,
    over: Option<Over>,
    from: Option<Span>,
    until: Option<Span>,
    mark: Option<String>,
}

impl TargetText {
    /// Converts the parsed entry to a target.
    ///
    /// # Errors
    /// A message that names the invalid key.
    pub(super) fn target(self, judge: bool) -> Result<Target, String> {
        let metric = self.metric.0;
        let bound = match (self.at_most, self.at_least) {
            (Some(_), Some(_)) => {
                return Err(format!(
                    "target {}: has at_most and at_least: write two targets, one for each",
                    metric.name
                ));
            }
            (Some(limit), None) => Some(Bound::AtMost(limit)),
            (None, Some(limit)) => Some(Bound::AtLeast(limit)),
            (None, None) => None,
        };
        if let (Some(from), Some(until)) = (self.from, self.until)
            && from >= until
        {
            return Err(format!(
                "target {}: from {:?} is not before until {:?}",
                metric.name,
                from.get(),
                until.get()
            ));
        }
        let part = Part { from: self.from.map(Span::get), until: self.until.map(Span::get), mark: self.mark };
        Ok(Target {
            what: self.what.unwrap_or_else(|| metric.about().to_owned()),
            metric,
            part,
            bound: bound.filter(|_| judge),
            over: self.over.unwrap_or_default(),
        })
    }
}

/// A metric parsed from its name. The error for an unknown name lists all valid ones.
#[derive(Debug, Clone, Copy)]
struct MetricName(&'static Metric);

impl<'de> Deserialize<'de> for MetricName {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let name = String::deserialize(from)?;
        Metric::named(&name).map(Self).ok_or_else(|| {
            let known: Vec<&str> = crate::report::METRICS.iter().map(|metric| metric.name).collect();
            serde::de::Error::custom(format!("unknown metric `{name}`, expected one of {}", known.join(", ")))
        })
    }
}
