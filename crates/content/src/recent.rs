//! A bounded set that forgets its least recently used items.

use std::collections::BTreeSet;

/// Items per generation: eight times the files that a member relays, so that an offer that is still
/// being repeated is not forgotten.
const GENERATION_MAX: usize = 8192;

/// Two generations of items. The older one is dropped when the newer one is full.
pub(crate) struct Recent<T> {
    new: BTreeSet<T>,
    old: BTreeSet<T>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { new: BTreeSet::new(), old: BTreeSet::new() }
    }
}

impl<T: Ord> Recent<T> {
    pub(crate) fn insert(&mut self, item: T) {
        if self.new.len() >= GENERATION_MAX {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(item);
    }

    /// Returns whether the item is present, and marks it as used.
    pub(crate) fn touch(&mut self, item: &T) -> bool {
        if let Some(item) = self.old.take(item) {
            self.insert(item);
        }
        self.new.contains(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_items_are_forgotten() {
        let mut recent = Recent::default();
        for item in 0..3 * GENERATION_MAX {
            recent.insert(item);
            assert!(recent.touch(&0));
        }
        assert!(!recent.touch(&1));
    }
}
