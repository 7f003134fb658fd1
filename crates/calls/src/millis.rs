//! The JSON form of durations and times.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Deserializer};

use crate::failure::Failure;

/// A duration in milliseconds. JSON has no infinity, so `null` means no limit.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "Option<f64>")]
pub(crate) struct Millis(pub(crate) Duration);

impl Millis {
    /// Reads an optional field, in which `null` means no limit instead of the default.
    pub(crate) fn if_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error> {
        Self::deserialize(deserializer).map(Some)
    }

    /// Returns the time that is this long after 1970.
    pub(crate) fn since_1970(self) -> Result<SystemTime, Failure> {
        UNIX_EPOCH.checked_add(self.0).ok_or_else(|| Failure::invalid("the time is out of range"))
    }
}

impl TryFrom<Option<f64>> for Millis {
    type Error = &'static str;

    fn try_from(millis: Option<f64>) -> Result<Self, Self::Error> {
        let millis = millis.unwrap_or(f64::INFINITY);
        if millis < 0.0 {
            return Err("a duration must not be negative");
        }
        Ok(Self(Duration::try_from_secs_f64(millis / 1e3).unwrap_or(Duration::MAX)))
    }
}

impl From<Millis> for Duration {
    fn from(Millis(duration): Millis) -> Self {
        duration
    }
}
