//! Decides whether a rival (a value that supersedes this node's write) was written before or after the write.
//! No I/O.
//!
//! Their stamps cannot decide this, because they come from different clocks. Their ages are compared instead.
//! The rival's age comes from the clock of the archive that stored it, and the write's from this node's
//! monotonic clock.

use std::ops::RangeInclusive;

/// How far a timestamp may be in the future before its clock is distrusted, in ms (a guess).
const SKEW_MAX_MS: u64 = 1000;

/// Maximum uncertainty, in ms, of a reading of a source's clock. A reading with a longer round trip cannot
/// confirm that the two clocks agree.
const READING_ERROR_MAX_MS: u64 = 500;

/// When a rival was written, relative to the write that it supersedes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    Later,
    /// The clocks disagree, and no archive has a usable storage time for the rival.
    Unknown,
    Earlier,
}

/// When this node published a write, by its own clock and by a source's.
#[derive(Debug, Clone)]
pub(super) struct Publication {
    /// The publish time by this node's clock, in ms since 1970.
    pub(super) own_ms: u64,
    /// Bounds on the publish time by the clock of the source that holds the rival. `None` if that clock could
    /// not be read.
    pub(super) source_ms: Option<RangeInclusive<u64>>,
    pub(super) age_ms: u64,
    /// Whether to trust an archive's storage time for a rival that is stamped in the future. True if the
    /// write was stamped with a synced value clock, or waited in the outbox.
    pub(super) trusts_storage_time: bool,
}

/// The timestamps of a rival, in ms since 1970.
#[derive(Debug, Clone, Copy)]
pub(super) struct Dates {
    pub(super) published_ms: u64,
    /// The storage time by the source's clock, if the source is an archive.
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
    fn storage_time_in_archive_decides_write_order_despite_writer_clocks() {
        for own_ms in [5, NOW - 30_000, NOW] {
            for published_ms in [NOW + 10, FAR] {
                check(&write(own_ms), published_ms, Some(NOW - 1), Earlier);
                check(&write(own_ms), published_ms, Some(NOW + 5000), Later);
            }
        }
    }

    #[test]
    fn nearly_simultaneous_rival_counts_as_later_only_if_clocks_agree() {
        check(&write(NOW), NOW + 1, Some(NOW + 5), Later);
        check(&write(NOW - 100), NOW + 1, Some(NOW + 5), Earlier);
    }

    #[test]
    fn write_order_is_unknown_with_clock_skew_and_no_archive() {
        check(&write(NOW), NOW + 5000, None, Later);
        check(&write(NOW), FAR, None, Unknown);
        check(&write(5), NOW - 5000, None, Unknown);
    }

    #[test]
    fn write_order_is_unknown_if_timestamps_are_untrusted() {
        check(&write(NOW), FAR, Some(FAR), Unknown);
        check(&Publication { source_ms: None, ..write(NOW) }, NOW + 5, Some(NOW + 5), Unknown);
        check(&Publication { trusts_storage_time: false, ..write(NOW) }, FAR, Some(NOW + 5000), Unknown);
    }
}
