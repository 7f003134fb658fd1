//! A map that forgets the entries that have been unchanged for longest.

use std::collections::HashMap;
use std::hash::Hash;

/// Number of entries in a generation. The map has at most two.
pub(super) const GENERATION_MAX: usize = 16_384;

#[derive(Debug)]
pub(super) struct Recent<K, V> {
    newer: HashMap<K, V>,
    older: HashMap<K, V>,
    /// The times since which every entry that was set is in one of the generations, and in the newer one.
    since_ms: u64,
    newer_since_ms: u64,
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self { newer: HashMap::new(), older: HashMap::new(), since_ms: 0, newer_since_ms: 0 }
    }
}

impl<K: Eq + Hash, V: Copy> Recent<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<V> {
        self.newer.get(key).or_else(|| self.older.get(key)).copied()
    }

    pub(super) fn set(&mut self, key: K, value: V, now_ms: u64) {
        if self.newer.len() >= GENERATION_MAX {
            self.older = std::mem::take(&mut self.newer);
            self.since_ms = std::mem::replace(&mut self.newer_since_ms, now_ms);
        }
        self.newer.insert(key, value);
    }

    /// Returns the time since which no entry that was set has been forgotten.
    pub(super) const fn since_ms(&self) -> u64 {
        self.since_ms
    }
}
