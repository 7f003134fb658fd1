//! Decides whether a value that supersedes a write existed before that write was published. No I/O.
//!
//! Stamps come from different clocks, so they cannot decide this. Ages are compared instead: the value's by
//! the clock of the archive that stored it, and the write's by this node's monotonic clock.

use std::ops::RangeInclusive;

/// How far a timestamp may be in the future before its clock is distrusted, in ms (a guess).
const SKEW_MAX_MS: u64 = 1000;

/// Maximum round-trip time, in ms, at which reading a source's clock can confirm that it agrees with this
/// node's.
const READING_ERROR_MAX_MS: u64 = 500;

/// When a rival was written, relative to the write that it supersedes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    Later,
    /// The clocks disagree, and no archive has a usable storage time for the rival.
    Unknown,
    Earlier,
}

/// The publish time of a write.
#[derive(Debug, Clone)]
pub(super) struct Publication {
    /// The time by this node's clock, in ms since 1970.
    pub(super) own_ms: u64,
    /// Bounds on the time by the clock of the rival's source, if that clock could be read.
    pub(super) source_ms: Option<RangeInclusive<u64>>,
    pub(super) age_ms: u64,
    /// Whether a later storage time proves that a rival from a fast clock is later. True if the write was
    /// stamped after every value that the archives had, or waited in the outbox.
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
    fn archive_storage_time_overrides_writer_clocks() {
        for own_ms in [5, NOW - 30_000, NOW] {
            for published_ms in [NOW + 10, FAR] {
                check(&write(own_ms), published_ms, Some(NOW - 1), Earlier);
                check(&write(own_ms), published_ms, Some(NOW + 5000), Later);
            }
        }
    }

    #[test]
    fn close_rival_is_later_only_if_clocks_agree() {
        check(&write(NOW), NOW + 1, Some(NOW + 5), Later);
        check(&write(NOW - 100), NOW + 1, Some(NOW + 5), Earlier);
    }

    #[test]
    fn skewed_clocks_without_archive_give_unknown() {
        check(&write(NOW), NOW + 5000, None, Later);
        check(&write(NOW), FAR, None, Unknown);
        check(&write(5), NOW - 5000, None, Unknown);
    }

    #[test]
    fn untrusted_timestamps_give_unknown_precedence() {
        check(&write(NOW), FAR, Some(FAR), Unknown);
        check(&Publication { source_ms: None, ..write(NOW) }, NOW + 5, Some(NOW + 5), Unknown);
        check(&Publication { trusts_storage_time: false, ..write(NOW) }, FAR, Some(NOW + 5000), Unknown);
    }
}
