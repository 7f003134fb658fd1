//! Hash sums over ranges of node ids. Neighbors exchange these sums to compare their member tables.
//!
//! The sum of the whole table at this node's sampling level is updated incrementally, so comparing two equal
//! tables takes constant time. Any other sum is computed from the hashes cached in the table's rows, so a row
//! is hashed only when it changes. Members that left or failed over a minute ago are excluded from all sums
//! (docs/protocol.md section 5.3).

use std::time::Duration;

use peerchannel_wire::{MemberMark, MemberSum, NodeId};

use super::members::{Members, share};
use super::table::Row;
use crate::time::Time;

/// How long a member that left or failed is still included in member table comparisons.
///
/// Nodes delete the entries of departed members at different times. If old entries were compared, tables
/// would appear to differ only because one node has already deleted an entry.
const TOMBSTONE_COMPARED_FOR: Duration = Duration::from_secs(60);

/// A half-open range of node ids. `None` is unbounded.
pub(crate) type Range = (Option<NodeId>, Option<NodeId>);

impl Members {
    /// Adds the new or changed row of `node` to the member table's running hash sum.
    pub(super) fn add_to_sum(&mut self, node: NodeId) {
        let Some(row) = self.table.get_mut(node) else { return };
        if self.level > 0 && row.place >= self.bound {
            return;
        }
        row.counted = true;
        self.sum = self.sum.plus(row.sum);
        if !row.is_alive() && self.oldest_tombstone.is_none_or(|first| row.since < first) {
            self.oldest_tombstone = Some(row.since);
        }
    }

    /// Recomputes the member table's running hash sum after the table's sampling level changed. The new sum
    /// temporarily includes members that left or failed long ago. They are subtracted at the next table
    /// comparison.
    pub(super) fn recompute_sum(&mut self) {
        (self.sum, self.oldest_tombstone) = (MemberSum::default(), None);
        let (level, bound) = (self.level, self.bound);
        for row in self.table.iter_mut() {
            row.counted = row.is_shared() && (level == 0 || row.place < bound);
            if row.counted {
                self.sum = self.sum.plus(row.sum);
                if !row.is_alive() && self.oldest_tombstone.is_none_or(|first| row.since < first) {
                    self.oldest_tombstone = Some(row.since);
                }
            }
        }
    }

    /// Returns when a member entered its current state.
    pub(crate) fn since(&self, node: NodeId) -> Option<Time> {
        self.table.get(node).map(|row| row.since)
    }

    /// Returns the hash sum that neighbors compare for a range of node ids. The sum excludes this node.
    pub(crate) fn sum(&mut self, level: u32, range: Range, now: Time) -> MemberSum {
        if level == self.level && range == (None, None) {
            self.exclude_old_tombstones(now);
            return self.sum;
        }
        self.compared(level, range, now).fold(MemberSum::default(), |sum, row| sum.plus(row.sum))
    }

    /// Removes members that departed long ago from the running hash sum. Scans the table only if there is
    /// such a member.
    fn exclude_old_tombstones(&mut self, now: Time) {
        if self.oldest_tombstone.is_none_or(|first| now.since(first) < TOMBSTONE_COMPARED_FOR) {
            return;
        }
        self.oldest_tombstone = None;
        let (level, bound) = (self.level, self.bound);
        for row in self.table.iter_mut().filter(|row| !row.is_alive() && row.is_shared()) {
            let counts = now.since(row.since) < TOMBSTONE_COMPARED_FOR && (level == 0 || row.place < bound);
            if counts != std::mem::replace(&mut row.counted, counts) {
                self.sum = if counts { self.sum.plus(row.sum) } else { self.sum.minus(row.sum) };
            }
            if counts && self.oldest_tombstone.is_none_or(|first| row.since < first) {
                self.oldest_tombstone = Some(row.since);
            }
        }
    }

    /// Iterates in id order over the rows in a range, skipping those that table comparisons exclude.
    pub(crate) fn compared(&self, level: u32, (from, until): Range, now: Time) -> impl Iterator<Item = &Row> {
        let bound = if level == self.level { self.bound } else { share(level) };
        self.table.range(from, until).iter().filter(move |row| is_compared(row, level, bound, now))
    }

    /// Returns a member's mark (version and status), if the member takes part in comparisons.
    pub(super) fn compared_mark(&self, node: NodeId, level: u32, now: Time) -> Option<MemberMark> {
        let row = self.table.get(node)?;
        let bound = if level == self.level { self.bound } else { share(level) };
        is_compared(row, level, bound, now).then(|| MemberMark::of(&row.member))
    }
}

fn is_compared(row: &Row, level: u32, bound: u64, now: Time) -> bool {
    let fresh = row.is_alive() || now.since(row.since) < TOMBSTONE_COMPARED_FOR;
    fresh && row.is_shared() && (level == 0 || row.place < bound)
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::MemberStatus;

    use super::*;
    use crate::context::Rng;
    use crate::membership::members::is_present;
    use crate::membership::members::tests::{id, members, of};

    #[test]
    fn hash_of_the_member_table_does_not_depend_on_insertion_order_or_old_tombstones() {
        let now = Time::ZERO + Duration::from_secs(100);
        let (mut a, mut b) = (members(100), members(100));
        for n in 0..20 {
            a.apply(of(id(n), 1, 0, MemberStatus::Alive), false, now);
            b.apply(of(id(19 - n), 1, 0, MemberStatus::Alive), false, now);
        }
        a.apply(of(id(77), 1, 0, MemberStatus::Failed), false, Time::ZERO);
        let sum = |which: &mut Members| which.sum(0, (None, None), now);
        assert_eq!(sum(&mut a), sum(&mut b));
        b.apply(of(id(3), 1, 1, MemberStatus::Alive), false, now);
        assert_ne!(sum(&mut a), sum(&mut b));
        assert_eq!(a.compared(0, (Some(id(5)), Some(id(9))), now).count(), 4);
    }

    #[test]
    fn incremental_hash_of_the_member_table_equals_a_recomputed_one_after_random_changes() {
        for seed in 0..50 {
            let mut rng = Rng::fork([seed; 32], 0);
            let mut members = members(24);
            let mut now = Time::ZERO;
            for step in 0..400 {
                let node = id(rng.below(80));
                match rng.below(12) {
                    0 => members.set_linked(node, step % 2 == 0),
                    1 => _ = members.forget_old(now),
                    2 => _ = members.lower_level(),
                    3 => members.raise_level(),
                    4 => now = now + Duration::from_secs(rng.below(40) as u64),
                    _ => {
                        let status = [MemberStatus::Alive, MemberStatus::Failed, MemberStatus::Left];
                        let status = status[rng.below(3).min(rng.below(3))];
                        let member = of(node, 1 + rng.below(3) as u64, 0, status);
                        members.apply(member, rng.below(9) == 0, now);
                    }
                }
                let level = members.level();
                let rows = members.compared(level, (None, None), now);
                let expected = rows.fold(MemberSum::default(), |sum, row| sum.plus(row.sum));
                // Query only occasionally, as comparisons do.
                if rng.below(3) == 0 {
                    assert_eq!(members.sum(level, (None, None), now), expected, "seed {seed}, step {step}");
                }
                let alive = members.iter().filter(|member| is_present(member)).count();
                assert_eq!(members.alive(), alive, "seed {seed}, step {step}");
            }
        }
    }
}
