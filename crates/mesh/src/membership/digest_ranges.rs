//! Validation, splitting and framing of the node id ranges in a member table digest.

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{MemberContent, MemberDigest, MemberMark, MemberRange, MemberSum};

use super::range_sums::Range;

/// Maximum number of members in a range that a digest lists individually. Larger ranges are split.
pub(super) const LISTED: usize = 64;

/// Number of subranges into which a member digest splits a range of node ids that is too large to list.
const PARTS: usize = 16;

/// Member marks (version and status), each with its hash, in id order.
pub(super) type Marks = Vec<(MemberMark, MemberSum)>;

/// Returns whether a digest only announces changed records, rather than being part of a comparison.
pub(super) fn is_hint(digest: &MemberDigest) -> bool {
    matches!(digest.ranges[..], [MemberRange { content: MemberContent::Marks { reply: false, .. }, .. }])
}

/// Returns whether a digest belongs to the comparison of a large member table, meaning one with too many
/// members to list in a single reply.
pub(super) fn compares_large_table(digest: &MemberDigest) -> bool {
    digest.ranges.iter().any(|range| {
        (range.from, range.until) != (None, None)
            || matches!(range.content, MemberContent::Sum(sum) if sum.count() as usize > LISTED)
    })
}

/// Returns whether the node id ranges of a member digest are ascending and disjoint. If so, handling the
/// digest takes at most one pass over the member table.
pub(super) fn are_in_order(ranges: &[MemberRange]) -> bool {
    ranges.windows(2).all(|pair| match pair {
        [a, b] => a.until.is_some() && b.from.is_some() && a.until <= b.from,
        _ => true,
    })
}

/// Builds the reply for a range of node ids whose hash sum differs between two member tables. The reply lists
/// the range's members if they are few. Otherwise it holds the hash sums of subranges.
pub(super) fn split_range(marks: &[(MemberMark, MemberSum)], (from, until): Range) -> Vec<MemberRange> {
    let list = marks.len() <= LISTED;
    let size = if list { LISTED } else { marks.len().div_ceil(PARTS) };
    let parts: Vec<&[(MemberMark, MemberSum)]> =
        if marks.is_empty() { vec![&[]] } else { marks.chunks(size).collect() };
    let start = |index: usize| parts.get(index).and_then(|part| part.first()).map(|(mark, _)| mark.node);
    parts
        .iter()
        .enumerate()
        .map(|(index, part)| MemberRange {
            from: if index == 0 { from } else { start(index) },
            until: if index + 1 == parts.len() { until } else { start(index + 1) },
            content: if list {
                MemberContent::Marks { marks: part.iter().map(|(mark, _)| *mark).collect(), reply: true }
            } else {
                MemberContent::Sum(part.iter().fold(MemberSum::default(), |sum, (_, one)| sum.plus(*one)))
            },
        })
        .collect()
}

/// Packs ranges into frames that list at most 256 members each, so that no frame exceeds the size limit.
pub(super) fn pack_into_frames(ranges: Vec<MemberRange>) -> Vec<Vec<MemberRange>> {
    let mut frames: Vec<Vec<MemberRange>> = Vec::new();
    let mut weight = POSITIONS_MAX;
    for range in ranges {
        let own = match &range.content {
            MemberContent::Sum(_) => 4,
            MemberContent::Marks { marks, .. } => marks.len() + 4,
        };
        if weight + own > POSITIONS_MAX {
            frames.push(Vec::new());
            weight = 0;
        }
        weight += own;
        if let Some(frame) = frames.last_mut() {
            frame.push(range);
        }
    }
    frames
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ControlFrame, Epoch, MemberStatus, NodeId};

    use super::*;

    fn marks(count: u64) -> Marks {
        (0..count)
            .map(|n| {
                let mut id = [0; 32];
                id[..8].copy_from_slice(&n.to_be_bytes());
                let mark = MemberMark {
                    node: NodeId::from_bytes(id),
                    epoch: Epoch::new(1).unwrap(),
                    incarnation: 0,
                    status: MemberStatus::Alive,
                };
                (mark, MemberSum::of(&mark))
            })
            .collect()
    }

    #[test]
    fn subranges_cover_the_range_without_gaps() {
        for count in [0, 1, 63, 64, 65, 1000, 10_001] {
            let parts = split_range(&marks(count), (None, None));
            assert!(parts.len() <= PARTS);
            assert_eq!((parts[0].from, parts[parts.len() - 1].until), (None, None));
            assert!(are_in_order(&parts));
            assert!(!are_in_order(&[parts.clone(), parts.clone()].concat()));
            assert!(parts.windows(2).all(|pair| pair[0].until == pair[1].from && pair[0].until.is_some()));
            let total: u64 = parts
                .iter()
                .map(|part| match &part.content {
                    MemberContent::Sum(sum) => u64::from(sum.count()),
                    MemberContent::Marks { marks, .. } => marks.len() as u64,
                })
                .sum();
            assert_eq!(total, count);
        }
    }

    #[test]
    fn member_digest_frames_stay_within_the_size_limit() {
        let all = marks(64);
        let ranges: Vec<MemberRange> = (0..40).flat_map(|_| split_range(&all, (None, None))).collect();
        for ranges in pack_into_frames(ranges) {
            let digest = MemberDigest { level: 0, members: 0, ranges };
            let frame = ControlFrame::MemberDigest(digest).encode();
            assert!(frame.len() < peerchannel_wire::limits::CONTROL_FRAME_MAX);
        }
    }
}
