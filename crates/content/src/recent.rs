//! A bounded set or map that evicts its least recently used item.

use std::hash::{Hash, RandomState};
use std::num::NonZeroUsize;

use lru::LruCache;

/// Maximum number of items in a `Recent` cache, which remembers received offers. The limit is sixteen times
/// the maximum number of files that a member relays. This margin keeps an offer from being evicted while its
/// sender still repeats it.
const ITEMS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// An LRU set or map. Peers choose the keys, so it uses the standard library's hasher, which resists hash
/// flooding.
pub(crate) struct Recent<T, V = ()>(LruCache<T, V, RandomState>);

impl<T: Hash + Eq, V> Default for Recent<T, V> {
    fn default() -> Self {
        // `with_hasher` would allocate the full capacity at once.
        let mut cache = LruCache::unbounded_with_hasher(RandomState::new());
        cache.resize(ITEMS_MAX);
        Self(cache)
    }
}

impl<T: Hash + Eq> Recent<T> {
    pub(crate) fn insert(&mut self, item: T) {
        self.0.put(item, ());
    }

    /// Returns whether the item is present, and marks it as used.
    pub(crate) fn touch(&mut self, item: &T) -> bool {
        self.0.promote(item)
    }
}

impl<T: Hash + Eq, V: Default> Recent<T, V> {
    /// Returns the value of `item`, inserting a default if it is absent.
    pub(crate) fn entry(&mut self, item: T) -> &mut V {
        self.0.get_or_insert_mut(item, V::default)
    }

    /// Returns the value of `item` and marks it as used.
    pub(crate) fn get(&mut self, item: &T) -> Option<&V> {
        self.0.get(item)
    }

    pub(crate) fn remove(&mut self, item: &T) {
        self.0.pop(item);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_items_are_evicted() {
        let mut recent = Recent::default();
        for item in 0..2 * ITEMS_MAX.get() {
            recent.insert(item);
            assert!(recent.touch(&0));
        }
        assert!(!recent.touch(&1));
        assert_eq!(recent.0.len(), ITEMS_MAX.get());
    }
}
