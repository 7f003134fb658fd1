//! Selection of the log segments to compact. The choice is greedy, as in a log-structured file system. This
//! module does no I/O.
//!
//! With a single retention rule, segments expire in order and are deleted without copying. Only records that
//! outlive the rest of their segment are copied: latest values, and the messages of a rule with a longer
//! retention.

use std::collections::BTreeMap;

use crate::engine::index::schema::SegmentRow;

/// Divisor that sets how many obsolete bytes the log may hold. The limit is the log's live bytes divided by
/// this number, plus a fixed allowance. Compaction starts above that limit.
///
/// With this value, the obsolete bytes and the file that reserves disk space together stay within a tenth of
/// the retention byte limits.
const GARBAGE_SHARE: u64 = 25;
const GARBAGE_BYTES_MIN: u64 = 1 << 20;

pub(super) const fn is_due(log: SegmentRow) -> bool {
    log.garbage() > garbage_max(log)
}

/// Returns the segments to compact and delete. All empty segments before `active` are chosen. If too much
/// garbage remains, the segments with the smallest share of live data are added.
///
/// The chosen segments have at most `copy_max` live bytes in total, unless a single segment has more.
pub(super) fn choose(
    log: SegmentRow,
    segments: BTreeMap<u64, SegmentRow>,
    active: u64,
    copy_max: u64,
) -> Vec<(u64, SegmentRow)> {
    let (mut chosen, mut others): (Vec<_>, Vec<_>) =
        segments.into_iter().partition(|(number, row)| row.live_bytes == 0 && *number < active);
    let (mut garbage, mut copied) = (others.iter().map(|(_, row)| row.garbage()).sum::<u64>(), 0);
    if garbage > garbage_max(log) {
        others.sort_by_key(|(_, row)| (row.live_bytes << 16) / row.bytes.max(1));
        for (number, row) in others {
            if garbage <= garbage_max(log) / 2 || (copied > 0 && copied + row.live_bytes > copy_max) {
                break;
            }
            (garbage, copied) = (garbage - row.garbage(), copied + row.live_bytes);
            chosen.push((number, row));
        }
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
}
