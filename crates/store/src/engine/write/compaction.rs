//! Selection of the log segments to compact. The choice is greedy, as in a log-structured file system. This
//! module does no I/O.
//!
//! With a single retention rule, segments expire in order and are deleted without copying. Only records that
//! outlive the rest of their segment are copied: latest values, and the messages of a rule with a longer
//! retention.
//!
//! A segment is copied only if that frees a byte for every [`GARBAGE_SHARE`] bytes copied, beyond the garbage
//! that compaction itself writes. Every round therefore shrinks the log, so compaction ends, and its cost is
//! proportional to the bytes that were stored.

use std::collections::BTreeMap;

use crate::engine::index::schema::SegmentRow;

/// Divisor that sets how many obsolete bytes the log may hold. The limit is the log's live bytes divided by
/// this number, plus a fixed allowance. Compaction starts above that limit.
///
/// With this value, the obsolete bytes and the file that reserves disk space together stay within a tenth of
/// the retention byte limits. A log above the limit has a segment above the same share, so this is also the
/// most that compaction has to copy to free one byte.
const GARBAGE_SHARE: u64 = 25;
const GARBAGE_BYTES_MIN: u64 = 1 << 20;

/// Additional garbage that the active segment may hold. A new segment consists mostly of garbage, so its share
/// of live data says little. Replacing it also costs a checkpoint and its preallocated space. The other half
/// of the fixed allowance is left for the catalogs.
const ACTIVE_GARBAGE_BYTES: u64 = GARBAGE_BYTES_MIN / 2;

/// Garbage that compacting a segment creates, for each segment in the log. One catalog begins the new segment
/// and another deletes the old one, and an entry takes up to 12 bytes.
const CATALOG_BYTES_PER_SEGMENT: u64 = 24;

pub(super) const fn is_due(log: SegmentRow) -> bool {
    log.garbage() > garbage_max(log)
}

/// Returns the segments to compact and delete. All empty segments before `active` are chosen. If too much
/// garbage remains, the segments with the smallest share of live data are added, if they are worth copying.
///
/// The chosen segments have at most `copy_max` live bytes in total, unless a single segment has more.
pub(super) fn choose(
    log: SegmentRow,
    segments: BTreeMap<u64, SegmentRow>,
    active: u64,
    copy_max: u64,
) -> Vec<(u64, SegmentRow)> {
    let catalog_bytes = CATALOG_BYTES_PER_SEGMENT * segments.len() as u64;
    let (mut chosen, mut others): (Vec<_>, Vec<_>) =
        segments.into_iter().partition(|(number, row)| row.live_bytes == 0 && *number < active);
    let mut garbage: u64 = others.iter().map(|(_, row)| row.garbage()).sum();
    if garbage <= garbage_max(log) {
        return chosen;
    }
    others.retain(|(number, row)| {
        let allowance = if *number == active { ACTIVE_GARBAGE_BYTES } else { 0 };
        row.garbage() > row.live_bytes / GARBAGE_SHARE + catalog_bytes + allowance
    });
    others.sort_by_key(|(_, row)| (row.live_bytes << 16) / row.bytes.max(1));
    let mut copied = 0;
    for (number, row) in others {
        if garbage <= garbage_max(log) / 2 || (copied > 0 && copied + row.live_bytes > copy_max) {
            break;
        }
        garbage -= row.garbage();
        copied += row.live_bytes;
        chosen.push((number, row));
    }
    chosen
}

const fn garbage_max(log: SegmentRow) -> u64 {
    log.live_bytes / GARBAGE_SHARE + GARBAGE_BYTES_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `choose` on segments of 1 MiB. `live` holds each segment's live data in KiB. The last segment is
    /// active.
    fn chosen(live: &[u64]) -> Vec<u64> {
        let segments = (1..)
            .zip(live)
            .map(|(number, live)| (number, SegmentRow { bytes: 1 << 20, live_bytes: live << 10 }));
        let log = SegmentRow { bytes: (live.len() as u64) << 20, live_bytes: live.iter().sum::<u64>() << 10 };
        choose(log, segments.collect(), live.len() as u64, 1 << 20)
            .into_iter()
            .map(|(number, _)| number)
            .collect()
    }

    #[test]
    fn compaction_chooses_empty_segments_before_those_with_live_data() {
        assert_eq!(chosen(&[0, 0, 500, 1024]), [1, 2]);
        assert_eq!(chosen(&[0, 900, 300, 10, 1024]), [1, 4, 3]);
    }

    /// Runs `choose` on `count` copies of a segment, followed by the active one.
    fn chosen_of(count: u64, full: SegmentRow, active: SegmentRow) -> Vec<u64> {
        let mut segments: BTreeMap<_, _> = (1..=count).map(|number| (number, full)).collect();
        segments.insert(count + 1, active);
        let log = SegmentRow {
            bytes: count * full.bytes + active.bytes,
            live_bytes: count * full.live_bytes + active.live_bytes,
        };
        assert!(is_due(log));
        choose(log, segments, count + 1, 512 << 10).into_iter().map(|(number, _)| number).collect()
    }

    fn kib(live: u64, garbage: u64) -> SegmentRow {
        SegmentRow { bytes: (live + garbage) << 10, live_bytes: live << 10 }
    }

    #[test]
    fn active_segment_is_chosen_only_for_much_garbage() {
        assert_eq!(chosen_of(50, kib(600, 60), kib(1, 2)), [1]);
        assert_eq!(chosen_of(50, kib(600, 60), kib(0, 100)), [1]);
        assert_eq!(chosen_of(50, kib(600, 60), kib(1, 600)), [51]);
    }

    #[test]
    fn segment_is_not_copied_to_free_less_than_its_share() {
        assert_eq!(chosen_of(100, kib(500, 17), kib(0, 2000)), [101]);
    }

    #[test]
    fn segment_is_not_copied_if_new_catalogs_would_replace_its_garbage() {
        assert_eq!(chosen_of(80_000, kib(32_000, 1400), kib(1, 0)), [0; 0]);
    }
}
