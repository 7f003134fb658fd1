//! A bounded cache of discovered mDNS instances, by name.

use std::hash::RandomState;

use lru::LruCache;

use crate::lan::record::Tag;
use crate::resolver::Found;

/// Maximum number of cached mDNS service instances, each of which is one node's announcement. The limit is
/// four times the number of nodes at a large LAN party.
///
/// Any host can announce unlimited names, which could fill the cache. A full cache therefore evicts the
/// oldest instance instead of rejecting new ones.
pub(super) const INSTANCES_MAX: usize = 1024;

/// A cache of discovered mDNS service instances, keyed by instance name. When it is full, the instance that
/// was added first is evicted.
#[derive(Debug)]
pub(super) struct Cache {
    // Anyone on the network chooses the names, so the hasher must resist hash flooding.
    instances: LruCache<String, (Tag, Found), RandomState>,
}

impl Default for Cache {
    fn default() -> Self {
        Self { instances: LruCache::unbounded_with_hasher(RandomState::new()) }
    }
}

impl Cache {
    /// Adds or updates an instance. An update does not postpone its eviction.
    pub(super) fn insert(&mut self, name: &str, tag: Tag, found: Found) {
        if let Some(instance) = self.instances.peek_mut(name) {
            *instance = (tag, found);
            return;
        }
        if self.instances.len() >= INSTANCES_MAX {
            self.instances.pop_lru();
        }
        self.instances.put(name.to_owned(), (tag, found));
    }

    /// Removes an mDNS service instance that its node has withdrawn, or whose TTL has expired.
    pub(super) fn remove(&mut self, name: &str) {
        self.instances.pop(name);
    }

    /// Returns the instances of one mesh, ordered by name.
    pub(super) fn found(&self, tag: Tag) -> Vec<Found> {
        let mut instances: Vec<_> = self.instances.iter().filter(|(_, (other, _))| *other == tag).collect();
        instances.sort_unstable_by_key(|(name, _)| *name);
        instances.into_iter().map(|(_, (_, found))| found.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::MeshKey;

    use super::*;

    fn tag(byte: u8) -> Tag {
        Tag::of(MeshKey::from_bytes([byte; 32]))
    }

    fn at(port: u16) -> Found {
        Found::at(([127, 0, 0, 1], port).into())
    }

    #[test]
    fn cache_reflects_updated_and_removed_announcements() {
        let mut cache = Cache::default();
        cache.insert("a", tag(1), at(1));
        cache.insert("a", tag(1), at(2));
        cache.insert("b", tag(2), at(3));
        assert_eq!(cache.found(tag(1)), [at(2)]);
        cache.remove("a");
        cache.remove("a");
        assert_eq!(cache.found(tag(1)), []);
        assert_eq!(cache.found(tag(2)), [at(3)]);
    }

    #[test]
    fn flooded_cache_stays_bounded_and_accepts_new_names() {
        let mut cache = Cache::default();
        for i in 0..3 * INSTANCES_MAX {
            cache.insert(&i.to_string(), tag(1), at(1));
        }
        cache.insert("new", tag(2), at(2));
        assert_eq!(cache.instances.len(), INSTANCES_MAX);
        assert_eq!(cache.found(tag(2)), [at(2)]);
    }

    #[test]
    fn full_cache_evicts_its_oldest_entry_even_if_it_was_announced_again() {
        let mut cache = Cache::default();
        cache.insert("first", tag(2), at(1));
        cache.insert("second", tag(2), at(2));
        for i in 2..INSTANCES_MAX {
            cache.insert(&i.to_string(), tag(1), at(1));
        }
        cache.insert("first", tag(2), at(3));
        assert_eq!(cache.found(tag(2)).len(), 2);
        cache.insert("last", tag(1), at(1));
        assert_eq!(cache.found(tag(2)), [at(2)]);
    }
}
