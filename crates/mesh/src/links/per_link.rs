//! A container in which components other than `links` store their per-link state.

use super::Links;
use super::link::Link;
use crate::context::SortedMap;
use crate::input::LinkId;

/// One value per link, in the order of link ids.
///
/// A link without an entry reads as `T::default()`. Writing takes a `&Link`, so an entry can only be
/// created for an open link. The owner calls [`remove`](Self::remove) when that link closes.
#[derive(Debug, Default)]
pub(crate) struct PerLink<T> {
    entries: SortedMap<LinkId, T>,
    unset: T,
}

impl<T: Default> PerLink<T> {
    pub(crate) fn of(&self, link: &Link) -> &T {
        self.by_id(link.id)
    }

    pub(crate) fn by_id(&self, id: LinkId) -> &T {
        self.entries.get(&id).unwrap_or(&self.unset)
    }

    pub(crate) fn of_mut(&mut self, link: &Link) -> &mut T {
        self.entries.get_or_insert_default(link.id)
    }

    pub(crate) fn remove(&mut self, id: LinkId) {
        self.entries.remove(&id);
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.values()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries.values_mut()
    }

    /// Asserts in debug builds that no entry has outlived its link.
    pub(crate) fn check(&self, links: &Links) {
        debug_assert!(self.entries.keys().all(|id| links.get(*id).is_some()), "state of a closed link");
    }
}
