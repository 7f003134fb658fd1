//! The ordering of this node's write and a *rival* (a value that supersedes the write) by when they were
//! really written. No I/O.
//!
//! The timestamps of the two values cannot show this order, because they come from different clocks. The ages
//! of the values are compared instead. The rival's age comes from the clock of the archive that stored it,
//! and the write's from this node's monotonic clock.

use std::ops::RangeInclusive;

/// How far a timestamp may be in the future, in ms, before the clock that produced it is distrusted (a
/// guess).
const SKEW_MAX_MS: u64 = 1000;

/// Maximum uncertainty, in ms, when reading another member's clock. The uncertainty is the round-trip time of
/// the query. A less precise reading cannot confirm that the member's clock agrees with this node's.
const READING_ERROR_MAX_MS: u64 = 500;

/// When a conflicting value was written, relative to this node's write of the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    Later,
    /// The order cannot be determined: the clocks disagree, and no archive has a usable record of when it
    /// stored the conflicting value.
    Unknown,
    Earlier,
}

/// The time at which this node published a write, both by its own clock and by the clock of the member that
/// reported a conflicting value.
#[derive(Debug, Clone)]
pub(super) struct Publication {
    /// The publish time by this node's clock, in ms since 1970.
    pub(super) own_ms: u64,
    /// The earliest and latest possible publish time, by the clock of the member that reported the
    /// conflicting value. `None` if that clock could not be read.
    pub(super) source_ms: Option<RangeInclusive<u64>>,
    pub(super) age_ms: u64,
    /// Whether to trust the time at which an archive stored a conflicting value, even if that value's own
    /// timestamp is in the future.
    ///
    /// Set if this node fetched the channel's latest timestamps before its own write, or if that write waited
    /// in the outbox.
    pub(super) trusts_storage_time: bool,
}

/// The times at which a conflicting value was published and stored, in ms since 1970.
#[derive(Debug, Clone, Copy)]
pub(super) struct Dates {
    pub(super) published_ms: u64,
    /// When the reporting archive stored the value, by that archive's clock. `None` if the value came from a
    /// member's memory.
    pub(super) stored_ms: Option<u64>,
}

impl Publication {
    pub(super) fn compare(&self, rival: Dates) -> Precedence {
        let Some(reading) = &self.source_ms else { return Precedence::Unknown };
        let is_exact = reading.end().saturating_sub(*reading.start()) <= READING_ERROR_MAX_MS;
        // If uncertain, assume the latest publish time, so that the write is republished instead of lost.
        let published_ms = if is_exact && reading.contains(&self.own_ms) {
            self.own_ms
        } else {
            reading.end().saturating_add(1)
        };
        let is_future = |date_ms: u64, published_ms: u64| {
            date_ms.saturating_sub(published_ms) > self.age_ms.saturating_add(SKEW_MAX_MS)
        };
        let rival_ms = rival.stored_ms.unwrap_or(rival.published_ms);
        if rival_ms < published_ms {
            return if rival.stored_ms.is_some() { Precedence::Earlier } else { Precedence::Unknown };
        }
        // An archive's clock may have stepped back, or it may have copied the rival late.
        let is_suspect = !self.trusts_storage_time && is_future(rival.published_ms, self.own_ms);
        if is_suspect || is_future(rival_ms, published_ms) { Precedence::Unknown } else { Precedence::Later }
    }
}

#[cfg(test)]
mod tests {
    use super::Precedence::{Earlier, Later, Unknown};
    use super::*;

    const NOW: u64 = 1_000_000;
    const FAR: u64 = 9_000_000;

    /// Returns a write published a minute ago, when the source's clock showed [`NOW`].
    fn write(own_ms: u64) -> Publication {
        Publication {
            own_ms,
            source_ms: Some(NOW - 20..=NOW + 20),
            age_ms: 60_000,
            trusts_storage_time: true,
        }
    }

    fn check(write: &Publication, published_ms: u64, stored_ms: Option<u64>, expected: Precedence) {
        assert_eq!(write.compare(Dates { published_ms, stored_ms }), expected);
    }

    #[test]
    fn writes_are_ordered_by_the_archive_clock_even_if_writer_clocks_are_wrong() {
        for own_ms in [5, NOW - 30_000, NOW] {
            for published_ms in [NOW + 10, FAR] {
                check(&write(own_ms), published_ms, Some(NOW - 1), Earlier);
                check(&write(own_ms), published_ms, Some(NOW + 5000), Later);
            }
        }
    }

    #[test]
    fn nearly_simultaneous_value_is_considered_newer_only_if_the_clocks_agree() {
        check(&write(NOW), NOW + 1, Some(NOW + 5), Later);
        check(&write(NOW - 100), NOW + 1, Some(NOW + 5), Earlier);
    }

    #[test]
    fn order_of_writes_is_unknown_if_clocks_differ_and_no_archive_has_the_value() {
        check(&write(NOW), NOW + 5000, None, Later);
        check(&write(NOW), FAR, None, Unknown);
        check(&write(5), NOW - 5000, None, Unknown);
    }

    #[test]
    fn order_of_writes_is_unknown_if_the_timestamps_cannot_be_trusted() {
        check(&write(NOW), FAR, Some(FAR), Unknown);
        check(&Publication { source_ms: None, ..write(NOW) }, NOW + 5, Some(NOW + 5), Unknown);
        check(&Publication { trusts_storage_time: false, ..write(NOW) }, FAR, Some(NOW + 5000), Unknown);
    }
}
