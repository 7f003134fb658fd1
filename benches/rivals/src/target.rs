//! The benchmark's performance targets. Each limits the ratio between two medians of the same benchmark run.

use std::fmt;

use crate::figures::Metric;
use crate::systems::System;

/// The targets of one metric.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(crate) metric: Metric,
    pub(crate) signed: Bound,
    pub(crate) unsigned: Option<Bound>,
}

/// A limit on the ratio of a figure to its reference.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Bound {
    AtLeast(f64, Reference),
    AtMost(f64, Reference),
}

/// The baseline against which a result is compared, as the denominator of the ratio.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Reference {
    /// The result of another system on the same workload.
    System(System),
    /// The result of the same system on the benchmark case with this name.
    Row(&'static str),
    /// No baseline, because the metric is already a ratio.
    One,
}

impl Target {
    /// Returns the bound that applies to `system`. Only this library has bounds.
    pub(crate) const fn bound_for(&self, system: System) -> Option<Bound> {
        match system {
            System::Ours => Some(self.signed),
            System::Unsigned => self.unsigned,
            _ => None,
        }
    }
}

impl Bound {
    pub(crate) const fn reference(self) -> Reference {
        let (Self::AtLeast(_, reference) | Self::AtMost(_, reference)) = self;
        reference
    }

    pub(crate) fn holds(self, ratio: f64) -> bool {
        match self {
            Self::AtLeast(least, _) => ratio >= least,
            Self::AtMost(most, _) => ratio <= most,
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(least, _) => write!(f, ">= {least}")?,
            Self::AtMost(most, _) => write!(f, "<= {most}")?,
        }
        match self.reference() {
            Reference::System(system) => write!(f, " x {}", system.name()),
            Reference::Row(row) => write!(f, " x {row}"),
            Reference::One => Ok(()),
        }
    }
}
