//! The index's typed tables, which share one ordered key space. Reads see the on-disk tree overlaid with
//! in-memory layers of newer changes.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds};

use lsm_tree::Slice;
use prost::Message;

use super::schema::Meta;
use super::tree::Tree;
use crate::error::Fault;

/// Changed entries. `None` is a deletion.
pub(super) type Layer = BTreeMap<Slice, Option<Slice>>;

type Entry = Result<(Slice, Option<Slice>), Fault>;
type Entries<'a> = Box<dyn Iterator<Item = Entry> + 'a>;

/// A key prefix, and the type of the rows under it.
pub(crate) struct Table<V>(u8, PhantomData<V>);

impl<V> Table<V> {
    pub(super) const fn new(prefix: u8) -> Self {
        Self(prefix, PhantomData)
    }

    pub(super) fn key(&self, key: &[u8]) -> Slice {
        [&[self.0], key].concat().into()
    }

    fn bounds(&self, keys: &impl RangeBounds<Vec<u8>>) -> Range<Slice> {
        let after = |key: &[u8]| self.key(&[key, &[0]].concat());
        let start = match keys.start_bound() {
            Bound::Included(key) => self.key(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => self.key(&[]),
        };
        start..match keys.end_bound() {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => self.key(key),
            Bound::Unbounded => vec![self.0 + 1].into(),
        }
    }
}

#[derive(Clone, Copy)]
enum Direction {
    Ascending,
    Descending,
}

/// Read access to the index, with or without an uncommitted transaction.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) meta: &'a Meta,
    pub(super) tree: Option<&'a Tree>,
    pub(super) committed: &'a Layer,
    pub(super) uncommitted: Option<&'a Layer>,
}

/// The keys and rows of a range.
pub(crate) struct Rows<'a, V>(Entries<'a>, PhantomData<V>);

impl<'a> View<'a> {
    pub(crate) fn get<V: Message + Default>(self, table: &Table<V>, key: &[u8]) -> Result<Option<V>, Fault> {
        self.lookup(&table.key(key))?.map(|row| decode(&row)).transpose()
    }

    fn lookup(self, key: &Slice) -> Result<Option<Slice>, Fault> {
        match self.uncommitted.and_then(|layer| layer.get(key)).or_else(|| self.committed.get(key)) {
            Some(row) => Ok(row.clone()),
            None => self.tree.map_or(Ok(None), |tree| tree.get(key)),
        }
    }

    /// Returns a row that another row of the index refers to. Such a row must exist, so its absence is
    /// reported as damage to the index.
    pub(crate) fn require<V: Message + Default>(self, table: &Table<V>, key: &[u8]) -> Result<V, Fault> {
        self.get(table, key)?.ok_or_else(|| Fault::Index(format!("table {} lacks a row", table.0)))
    }

    pub(crate) fn range<V>(self, table: &Table<V>, keys: impl RangeBounds<Vec<u8>>) -> Rows<'a, V> {
        Rows(self.entries(table.bounds(&keys), Direction::Ascending), PhantomData)
    }

    pub(crate) fn range_back<V>(self, table: &Table<V>, keys: impl RangeBounds<Vec<u8>>) -> Rows<'a, V> {
        Rows(self.entries(table.bounds(&keys), Direction::Descending), PhantomData)
    }

    fn entries(self, keys: Range<Slice>, direction: Direction) -> Entries<'a> {
        if keys.is_empty() {
            return Box::new(std::iter::empty());
        }
        // Uses a point lookup for a single key: a seek reads every level of the tree, and a lookup only the
        // level whose filter has the key.
        if keys.end.strip_suffix(&[0]) == Some(&keys.start[..]) {
            return Box::new(std::iter::once(self.lookup(&keys.start).map(|row| (keys.start, row))));
        }
        let stored = self.tree.map(|tree| {
            direction.orient(tree.range(keys.clone()).map(|entry| entry.map(|(key, row)| (key, Some(row)))))
        });
        let changed = [self.committed].into_iter().chain(self.uncommitted).map(|layer| {
            direction.orient(layer.range(keys.clone()).map(|(key, row)| Ok((key.clone(), row.clone()))))
        });
        let merged = stored.into_iter().chain(changed).reduce(|older, newer| direction.merge(older, newer));
        merged.expect("there is a committed layer")
    }
}

impl Direction {
    fn orient<'a>(self, entries: impl DoubleEndedIterator<Item = Entry> + 'a) -> Entries<'a> {
        match self {
            Self::Ascending => Box::new(entries),
            Self::Descending => Box::new(entries.rev()),
        }
    }

    fn merge<'a>(self, older: Entries<'a>, newer: Entries<'a>) -> Entries<'a> {
        let (mut older, mut newer) = (older.peekable(), newer.peekable());
        Box::new(std::iter::from_fn(move || {
            let order = match (older.peek(), newer.peek(), self) {
                (Some(Ok((a, _))), Some(Ok((b, _))), Self::Ascending) => a.cmp(b),
                (Some(Ok((a, _))), Some(Ok((b, _))), Self::Descending) => b.cmp(a),
                (Some(_), ..) => Ordering::Less,
                (None, ..) => Ordering::Greater,
            };
            match order {
                Ordering::Less => older.next(),
                Ordering::Equal => older.next().and(newer.next()),
                Ordering::Greater => newer.next(),
            }
        }))
    }
}

impl<V: Message + Default> Rows<'_, V> {
    pub(crate) fn first(mut self) -> Result<Option<(Vec<u8>, V)>, Fault> {
        self.next().transpose()
    }

    /// Returns the keys, without decoding the rows.
    pub(crate) fn keys(self) -> impl Iterator<Item = Result<Vec<u8>, Fault>> {
        self.0.filter_map(|entry| entry.map(|(key, row)| row.map(|_| key[1..].to_vec())).transpose())
    }

    /// Collects at most `count` rows.
    pub(crate) fn page(self, count: usize) -> Result<Vec<(Vec<u8>, V)>, Fault> {
        self.take(count).collect()
    }

    pub(crate) fn into_vec(self) -> Result<Vec<(Vec<u8>, V)>, Fault> {
        self.collect()
    }
}

impl<V: Message + Default> Iterator for Rows<'_, V> {
    type Item = Result<(Vec<u8>, V), Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.find_map(|entry| match entry {
            Ok((key, row)) => Some(decode(&row?).map(|row| (key[1..].to_vec(), row))),
            Err(fault) => Some(Err(fault)),
        })
    }
}

fn decode<V: Message + Default>(row: &[u8]) -> Result<V, Fault> {
    V::decode(row).map_err(|error| Fault::Index(error.to_string()))
}

/// Encodes numbers as an order-preserving key. Each becomes its length followed by its significant bytes.
pub(crate) fn key<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    let mut key = Vec::with_capacity(9 * N);
    for number in numbers {
        let significant = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
        key.push(significant.len() as u8);
        key.extend_from_slice(significant);
    }
    key
}

/// Decodes the first `N` numbers of a [`key`].
pub(crate) fn numbers<const N: usize>(key: &[u8]) -> [u64; N] {
    let mut bytes = key.iter().copied();
    std::array::from_fn(|_| {
        let length = bytes.next().unwrap_or(0);
        bytes.by_ref().take(length.into()).fold(0, |number, byte| number << 8 | u64::from(byte))
    })
}

/// Returns the smallest key greater than `key`.
pub(crate) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_keys_preserve_the_order_of_the_numbers_that_they_contain() {
        let samples = [0, 1, 255, 256, 1 << 32, u64::MAX];
        let pairs: Vec<_> = samples.iter().flat_map(|a| samples.map(|b| [*a, b])).collect();
        assert!(pairs.iter().map(|pair| key(*pair)).is_sorted());
        assert!(pairs.iter().all(|pair| numbers(&key(*pair)) == *pair));
    }
}
