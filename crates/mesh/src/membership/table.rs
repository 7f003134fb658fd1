//! Storage for the member table: a vector of rows, sorted by node id.
//!
//! Every node holds a row for every member, so the memory used across a mesh grows quadratically with its
//! size. A vector was chosen because it is more compact than a tree: a row takes 72 bytes. It is also fast
//! enough. A lookup reads only a few rows, and an insert moves at most 20,000 rows, which takes tens of
//! microseconds. A hash sum over a range of ids is a sequential scan.

use std::ops::Range;

use peerchannel_wire::{Member, MemberStatus, MemberSum, NodeId};

use crate::time::Time;

/// Divisor that sets how much the member table's vector grows when it is full: by `len / GROWTH_SHARE` rows.
/// The usual doubling would leave up to half of the memory unused.
const GROWTH_SHARE: usize = 8;

/// The table entry of one member.
#[derive(Debug)]
pub(crate) struct Row {
    // The first bytes of the node id, as a number that sorts like the id except for ties.
    head: u64,
    pub(crate) member: Member,
    /// When the member entered its current state.
    pub(crate) since: Time,
    /// The hash that decides whether the member is stored when the table holds only a sample of a large mesh.
    /// See [`MemberMark::place`](peerchannel_wire::MemberMark::place).
    pub(crate) place: u64,
    /// The cached hash of the member's id, version and status.
    pub(crate) sum: MemberSum,
    /// Whether the member is a neighbor of this node. In a large mesh, the table stores only a sample of the
    /// members, but it retains a neighbor's row even outside that sample.
    pub(crate) linked: bool,
    /// Whether the member table's running hash sum includes this row.
    pub(crate) counted: bool,
    /// Whether the member departed long ago, and its record was fetched only to verify its messages.
    pub(crate) recalled: bool,
    /// Whether the member is an unlisted client, whose record is neither gossiped nor compared.
    pub(crate) unlisted: bool,
}

impl Row {
    pub(crate) fn new(member: Member, since: Time, place: u64, sum: MemberSum, linked: bool) -> Self {
        let head = head(&member.record.facts().node);
        Self { head, member, since, place, sum, linked, counted: false, recalled: false, unlisted: false }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.member.record.facts().node
    }

    /// Returns whether other members are expected to have this row too.
    pub(crate) const fn is_shared(&self) -> bool {
        !self.recalled && !self.unlisted
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.member.status == MemberStatus::Alive
    }
}

/// Rows sorted by unique node id.
#[derive(Debug, Default)]
pub(crate) struct Table {
    // Invariant: sorted by node id.
    rows: Vec<Row>,
}

impl Table {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Row> {
        self.find(node).ok().and_then(|at| self.rows.get(at))
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut Row> {
        self.find(node).ok().and_then(|at| self.rows.get_mut(at))
    }

    /// Adds a row, or replaces the one of the same node.
    pub(crate) fn insert(&mut self, row: Row) {
        match self.find(row.node()) {
            Ok(at) => self.rows[at] = row,
            Err(at) => {
                if self.rows.len() == self.rows.capacity() {
                    self.rows.reserve_exact(self.rows.len() / GROWTH_SHARE + GROWTH_SHARE);
                }
                self.rows.insert(at, row);
            }
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) -> Option<Row> {
        self.find(node).ok().map(|at| self.rows.remove(at))
    }

    /// Removes the rows that fail `keep`, and calls `gone` for each.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Row) -> bool, mut gone: impl FnMut(&Row)) {
        self.rows.retain(|row| {
            let kept = keep(row);
            if !kept {
                gone(row);
            }
            kept
        });
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Row> {
        self.rows.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> std::slice::IterMut<'_, Row> {
        self.rows.iter_mut()
    }

    /// Returns the rows in `from..until`. `None` is unbounded.
    pub(crate) fn range(&self, from: Option<NodeId>, until: Option<NodeId>) -> &[Row] {
        let at = |node: NodeId| self.find(node).unwrap_or_else(|at| at);
        let range: Range<usize> = from.map_or(0, at)..until.map_or(self.rows.len(), at);
        self.rows.get(range).unwrap_or_default()
    }

    /// Returns the index of a node's row, or the index at which to insert it. Estimates the index by
    /// interpolation, then refines it with a galloping search.
    ///
    /// Node ids are uniformly distributed, so the estimate is usually close and only a few adjacent rows are
    /// read. A binary search would read a dozen scattered rows. With ids chosen by an attacker, this search
    /// costs twice as much as a binary search.
    fn find(&self, node: NodeId) -> Result<usize, usize> {
        let head = head(&node);
        let order = |row: &Row| row.head.cmp(&head).then_with(|| row.node().cmp(&node));
        let len = self.rows.len();
        let guess = usize::try_from((u128::from(head) * len as u128) >> 64).unwrap_or(0);
        let is_before = |at: usize| self.rows.get(at).is_some_and(|row| order(row).is_lt());
        // Invariant: the target index is within `from..=until`.
        let (mut from, mut until, mut step) = (guess, guess, 1);
        if is_before(guess) {
            while is_before(until) {
                from = until + 1;
                until = (until + step).min(len);
                step *= 2;
            }
        } else {
            while from > 0 && !is_before(from - 1) {
                until = from - 1;
                from = until.saturating_sub(step);
                step *= 2;
            }
        }
        let near = self.rows.get(from..(until + 1).min(len)).unwrap_or_default();
        near.binary_search_by(order).map(|at| from + at).map_err(|at| from + at)
    }
}

fn head(node: &NodeId) -> u64 {
    node.as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use peerchannel_wire::{Epoch, MemberFacts, MemberName, Signature};

    use super::*;
    use crate::context::Rng;

    // Ids with a common prefix are the error-prone case.
    fn id(n: usize) -> NodeId {
        let mut bytes = [0; 32];
        bytes[7] = u8::try_from(n % 5).unwrap();
        bytes[31] = u8::try_from(n).unwrap();
        NodeId::from_bytes(bytes)
    }

    fn row(n: usize, since: u64) -> Row {
        let facts = MemberFacts::new(id(n), Epoch::new(1).unwrap(), 0, MemberName::default());
        let record = facts.unsigned().sign(Signature::from_bytes([0; 64]));
        let member = Member { status: MemberStatus::Alive, record };
        Row::new(member, Time::from_nanos(since), 0, MemberSum::default(), false)
    }

    #[test]
    fn table_behaves_like_a_btree_map() {
        for seed in 0..20 {
            let mut rng = Rng::fork([seed; 32], 0);
            let (mut table, mut map) = (Table::default(), BTreeMap::new());
            for step in 0..400 {
                let n = rng.below(60);
                match rng.below(4) {
                    0 => assert_eq!(table.remove(id(n)).is_some(), map.remove(&id(n)).is_some()),
                    1 => {
                        let (a, b) = (id(rng.below(60)), id(n));
                        let (from, until) = (a.min(b), a.max(b));
                        let rows: Vec<NodeId> =
                            table.range(Some(from), Some(until)).iter().map(Row::node).collect();
                        assert!(rows.iter().eq(map.range(from..until).map(|(node, _)| node)), "seed {seed}");
                    }
                    _ => {
                        table.insert(row(n, step));
                        map.insert(id(n), step);
                    }
                }
                let same = map.iter().map(|(node, step)| (*node, Time::from_nanos(*step)));
                assert!(table.iter().map(|row| (row.node(), row.since)).eq(same), "seed {seed}");
                assert_eq!(table.get(id(n)).is_some(), map.contains_key(&id(n)), "seed {seed}");
            }
            assert!(table.rows.capacity() <= table.rows.len().max(60) * 9 / 8 + GROWTH_SHARE);
        }
    }

    #[test]
    fn row_fits_in_72_bytes() {
        assert!(size_of::<Row>() <= 72, "{}", size_of::<Row>());
    }
}
