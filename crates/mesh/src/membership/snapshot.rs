//! Progress tracking for a joining node's download of its first complete member table (docs/protocol.md
//! section 5.3).
//!
//! The node requests the table from one neighbor at a time, over either an inbound or an outbound link. It
//! repeats the request in three cases: the link closes, a better source appears, or the local table stops
//! growing before it is complete. The requests and replies are ordinary [anti-entropy](super::anti_entropy)
//! frames.

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::{MemberSum, NodeId};

use crate::input::LinkId;
use crate::time::Time;

/// Timeout for a joining node's download of the member table, counted from when its first link came up. After
/// the timeout, the node treats its table as complete even without confirmation from a neighbor.
const LIMIT: Duration = Duration::from_secs(5);

/// How long a joining node waits for a reply to its member table request before it also asks new neighbors.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between progress checks of a joining node's member table download. If its table has not grown
/// since the last check, the node requests the table again. The interval is longer than most round trips.
const RETRY: Duration = Duration::from_millis(500);

/// Maximum number of missing member records that a joining node tracks. This is ample, because a neighbor
/// lists at most 64 members at once and a joining node has few neighbors.
const MISSING_MAX: usize = 1024;

/// The state of a joining node's download of its first complete member table.
#[derive(Debug)]
pub(super) struct Snapshot {
    deadline: Time,
    request: Option<Request>,
    /// The size of this node's member table at the previous progress check of the download.
    size: TableSize,
    /// The table size last reported by a neighbor whose table is complete.
    reported: Option<TableSize>,
    /// Members that a neighbor with a complete table has listed, and whose records have not arrived yet.
    missing: BTreeSet<NodeId>,
    /// The sampling level and hash sum last sent by a neighbor whose table is complete.
    expected: Option<(u32, MemberSum)>,
}

/// The size of a member table: its sampling level and its number of live members. The count includes the
/// table's owner.
#[derive(Debug, Clone, Copy)]
pub(super) struct TableSize {
    pub(super) level: u32,
    pub(super) members: u32,
}

/// A neighbor from which a joining node can request the member table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source {
    pub(super) link: LinkId,
    /// Whether the neighbor was itself joining when the link came up. If so, its member table may be
    /// incomplete.
    pub(super) is_joining: bool,
}

/// The result of a periodic progress check of the member table download.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DownloadCheck {
    Advancing,
    Stalled,
    /// The download is over: this node's member table has as many live members as a neighbor's, or the
    /// download timed out.
    Done,
}

#[derive(Debug)]
struct Request {
    source: Source,
    sent: Time,
}

impl Snapshot {
    /// Starts tracking the download of the member table. Called when a joining node's first link comes up.
    pub(super) fn new(now: Time, size: TableSize) -> Self {
        Self {
            deadline: now + LIMIT,
            request: None,
            size,
            reported: None,
            missing: BTreeSet::new(),
            expected: None,
        }
    }

    /// Returns whether to request the member table from `source`, a new neighbor.
    pub(super) fn should_request(&self, now: Time, source: Source) -> bool {
        self.request.as_ref().is_none_or(|request| {
            now.since(request.sent) >= REQUEST_TIMEOUT || (request.source.is_joining && !source.is_joining)
        })
    }

    /// Chooses the neighbor from which to request the member table again. Prefers a neighbor that has
    /// finished joining. Among equals, prefers one other than the neighbor that was asked last.
    pub(super) fn choose(&self, sources: impl Iterator<Item = Source>) -> Option<Source> {
        sources.min_by_key(|source| (source.is_joining, self.awaits(source.link)))
    }

    pub(super) fn on_requested(&mut self, now: Time, source: Source) {
        self.request = Some(Request { source, sent: now });
    }

    /// Cancels the pending member table request if it was sent on `link`, which has closed. Returns whether a
    /// request was canceled.
    pub(super) fn on_link_closed(&mut self, link: LinkId) -> bool {
        self.request.take_if(|request| request.source.link == link).is_some()
    }

    /// Records `missing`, the members that a neighbor listed from its complete table and that the local table
    /// lacks. Returns whether the local table is complete.
    pub(super) fn on_listing(&mut self, missing: &[NodeId]) -> bool {
        let room = MISSING_MAX.saturating_sub(self.missing.len());
        self.missing.extend(missing.iter().take(room));
        self.missing.is_empty()
    }

    /// Records the hash sum of a neighbor's complete table, which differs from the local sum. The records
    /// that make up the difference may still be in flight or awaiting verification.
    pub(super) fn on_different_sum(&mut self, level: u32, sum: MemberSum) {
        self.expected = Some((level, sum));
    }

    /// Notes that the record of `node` was added, and returns whether the table is now complete. `sum_at`
    /// returns the local table's hash sum at a sampling level.
    pub(super) fn on_record(&mut self, node: NodeId, sum_at: impl FnOnce(u32) -> MemberSum) -> bool {
        let was_last = self.missing.remove(&node) && self.missing.is_empty();
        was_last || self.expected.is_some_and(|(level, sum)| sum_at(level) == sum)
    }

    /// Records the size of a neighbor's complete member table. Used when that table is too large for the
    /// neighbor to list its members.
    pub(super) fn on_size(&mut self, size: TableSize) {
        self.reported = Some(size);
    }

    /// Checks the progress of the member table download, by comparing the size of the local table with the
    /// size that a neighbor reported.
    ///
    /// Hash sums are unsuitable for this check. Nodes remove a departed member from their sums at different
    /// times, so under churn the sums may never match.
    ///
    /// The local table must reach the neighbor's size at two consecutive checks. One check is not enough:
    /// records of newly joined nodes could bring the table to that size while records of older members are
    /// still in flight.
    pub(super) fn check(&mut self, now: Time, size: TableSize) -> DownloadCheck {
        let previous = std::mem::replace(&mut self.size, size);
        let is_reached = |reported: TableSize| {
            reported.level == size.level && reported.members <= size.members.min(previous.members)
        };
        if now >= self.deadline || (self.missing.is_empty() && self.reported.is_some_and(is_reached)) {
            DownloadCheck::Done
        } else if size.members > previous.members {
            DownloadCheck::Advancing
        } else {
            DownloadCheck::Stalled
        }
    }

    pub(super) fn next_check(&self, now: Time) -> Time {
        self.deadline.min(now + RETRY)
    }

    pub(super) fn awaits(&self, link: LinkId) -> bool {
        self.request.as_ref().is_some_and(|request| request.source.link == link)
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{Epoch, MemberMark, MemberStatus};

    use super::*;

    const JOINING: Source = Source { link: LinkId(1), is_joining: true };
    const ESTABLISHED: Source = Source { link: LinkId(2), is_joining: false };
    const ANOTHER: Source = Source { link: LinkId(3), is_joining: false };

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    const fn size(members: u32) -> TableSize {
        TableSize { level: 0, members }
    }

    fn sum(n: u8) -> MemberSum {
        let epoch = Epoch::new(1).unwrap();
        MemberSum::of(&MemberMark { node: node(n), epoch, incarnation: 0, status: MemberStatus::Alive })
    }

    #[test]
    fn member_table_is_requested_again_only_from_a_better_source_or_after_a_timeout() {
        let mut snapshot = Snapshot::new(Time::ZERO, size(2));
        assert!(snapshot.should_request(Time::ZERO, JOINING));
        snapshot.on_requested(Time::ZERO, JOINING);
        assert!(!snapshot.should_request(Time::ZERO, JOINING));
        assert!(snapshot.should_request(Time::ZERO, ESTABLISHED));
        snapshot.on_requested(Time::ZERO, ESTABLISHED);
        assert!(!snapshot.should_request(Time::ZERO, ANOTHER));
        assert!(snapshot.should_request(Time::ZERO + REQUEST_TIMEOUT, ANOTHER));
    }

    #[test]
    fn node_prefers_another_established_neighbor_when_it_retries_a_table_request() {
        let mut snapshot = Snapshot::new(Time::ZERO, size(2));
        snapshot.on_requested(Time::ZERO, ESTABLISHED);
        let choose = |sources: &[Source]| snapshot.choose(sources.iter().copied()).map(|source| source.link);
        assert_eq!(choose(&[JOINING, ESTABLISHED, ANOTHER]), Some(ANOTHER.link));
        assert_eq!(choose(&[JOINING, ESTABLISHED]), Some(ESTABLISHED.link));
    }

    #[test]
    fn closing_a_link_cancels_the_table_request_only_if_it_was_sent_on_that_link() {
        let mut snapshot = Snapshot::new(Time::ZERO, size(2));
        snapshot.on_requested(Time::ZERO, ESTABLISHED);
        assert!(!snapshot.on_link_closed(ANOTHER.link));
        assert!(snapshot.on_link_closed(ESTABLISHED.link));
        assert!(snapshot.should_request(Time::ZERO, JOINING));
    }

    #[test]
    fn table_is_complete_once_all_listed_records_have_arrived() {
        let mut snapshot = Snapshot::new(Time::ZERO, size(2));
        assert!(!snapshot.on_listing(&[node(1), node(2)]));
        assert_eq!([3, 1, 2].map(|n| snapshot.on_record(node(n), |_| sum(0))), [false, false, true]);
    }

    #[test]
    fn table_is_complete_once_a_late_record_makes_the_hash_sums_match() {
        let mut snapshot = Snapshot::new(Time::ZERO, size(2));
        snapshot.on_different_sum(0, sum(2));
        assert_eq!([1, 2].map(|n| snapshot.on_record(node(n), |_| sum(n))), [false, true]);
    }

    #[test]
    fn download_is_reported_as_stalled_when_the_table_stops_growing() {
        let mut snapshot = Snapshot::new(Time::ZERO, size(2));
        assert_eq!(snapshot.check(Time::ZERO + RETRY, size(3)), DownloadCheck::Advancing);
        assert_eq!(snapshot.check(Time::ZERO + RETRY * 2, size(3)), DownloadCheck::Stalled);
        assert_eq!(snapshot.check(Time::ZERO + LIMIT, size(4)), DownloadCheck::Done);
    }

    #[test]
    fn table_is_complete_once_two_checks_find_it_as_large_as_the_neighbors_table() {
        let mut snapshot = Snapshot::new(Time::ZERO, size(2));
        snapshot.on_size(size(70));
        assert_eq!(snapshot.check(Time::ZERO + RETRY, size(69)), DownloadCheck::Advancing);
        assert_eq!(snapshot.check(Time::ZERO + RETRY * 2, size(70)), DownloadCheck::Advancing);
        assert_eq!(snapshot.check(Time::ZERO + RETRY * 3, size(71)), DownloadCheck::Done);
    }
}
