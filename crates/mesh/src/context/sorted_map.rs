//! An ordered map in two sorted vectors, for the small bounded tables that every node holds.
//!
//! A `BTreeMap` leaves about 40 % of its nodes unused and scatters them over the heap. Here a lookup reads
//! only keys, a scan is sequential, and little capacity is spare. An insertion or removal takes linear time.

/// A full map grows by `len / GROWTH_SHARE + 1` entries. Doubling would leave up to half of them unused.
const GROWTH_SHARE: usize = 16;

/// A map whose methods behave like those of `BTreeMap`.
#[derive(Debug)]
pub(crate) struct SortedMap<K, V> {
    // Invariant: strictly ascending.
    keys: Vec<K>,
    // Invariant: `values[i]` belongs to `keys[i]`.
    values: Vec<V>,
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self { keys: Vec::new(), values: Vec::new() }
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Adds an entry, or replaces the value of an existing one.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self.keys.binary_search(&key) {
            Ok(at) => self.values[at] = value,
            Err(at) => self.insert_at(at, key, value),
        }
    }

    pub(crate) fn get_or_insert_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        let at = self.keys.binary_search(&key).unwrap_or_else(|at| {
            self.insert_at(at, key, V::default());
            at
        });
        &mut self.values[at]
    }

    fn insert_at(&mut self, at: usize, key: K, value: V) {
        if self.values.len() == self.values.capacity() {
            let more = self.values.len() / GROWTH_SHARE + 1;
            self.keys.reserve_exact(more);
            self.values.reserve_exact(more);
        }
        self.keys.insert(at, key);
        self.values.insert(at, value);
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.keys.binary_search(key).ok()?;
        self.keys.remove(at);
        Some(self.values.remove(at))
    }

    /// Removes the entry with the largest key.
    pub(crate) fn pop_last(&mut self) -> Option<(K, V)> {
        self.keys.pop().zip(self.values.pop())
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        // With `.ok()?`, the optimizer compares the unused index of a `None`, which valgrind reports to C programs.
        let Ok(at) = self.keys.binary_search(key) else { return None };
        self.values.get(at)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let Ok(at) = self.keys.binary_search(key) else { return None };
        self.values.get_mut(at)
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.keys.iter().zip(&self.values)
    }

    pub(crate) fn keys(&self) -> std::slice::Iter<'_, K> {
        self.keys.iter()
    }

    pub(crate) fn values(&self) -> std::slice::Iter<'_, V> {
        self.values.iter()
    }

    pub(crate) fn values_mut(&mut self) -> std::slice::IterMut<'_, V> {
        self.values.iter_mut()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::context::Rng;

    #[test]
    fn sorted_map_behaves_like_a_btree_map() {
        let mut rng = Rng::fork([1; 32], 0);
        let (mut map, mut model) = (SortedMap::<usize, usize>::default(), BTreeMap::<usize, usize>::new());
        for step in 0..5000 {
            let key = rng.below(80);
            match rng.below(20) {
                0 => assert_eq!(map.pop_last(), model.pop_last()),
                1..6 => assert_eq!(map.remove(&key), model.remove(&key)),
                6..10 => {
                    *map.get_or_insert_default(key) += 1;
                    *model.entry(key).or_default() += 1;
                }
                _ => {
                    map.insert(key, step);
                    model.insert(key, step);
                }
            }
            assert!(map.iter().eq(&model), "step {step}");
            let key = rng.below(80);
            assert_eq!(map.get(&key), model.get(&key), "step {step}");
        }
    }
}
