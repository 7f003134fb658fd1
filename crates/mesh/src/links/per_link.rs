//! A container in which components other than `links` store their per-link state.

use super::Links;
use super::link::Link;
use crate::input::LinkId;

/// One value per link, in the order of link ids.
///
/// A link without an entry reads as `T::default()`. Writing takes a `&Link`, so an entry can only be
/// created for an open link. The owner calls [`remove`](Self::remove) when that link closes.
#[derive(Debug, Default)]
pub(crate) struct PerLink<T> {
    // Invariant: ascending by id.
    entries: Vec<(LinkId, T)>,
    unset: T,
}

impl<T: Default> PerLink<T> {
    pub(crate) fn of(&self, link: &Link) -> &T {
        self.by_id(link.id)
    }

    pub(crate) fn by_id(&self, id: LinkId) -> &T {
        self.index_of(id).map_or(&self.unset, |index| &self.entries[index].1)
    }

    pub(crate) fn of_mut(&mut self, link: &Link) -> &mut T {
        let index = self.index_of(link.id).unwrap_or_else(|index| {
            // Doubling would leave much of a list of about ten large entries unused.
            self.entries.reserve_exact(1);
            self.entries.insert(index, (link.id, T::default()));
            index
        });
        &mut self.entries[index].1
    }

    pub(crate) fn remove(&mut self, id: LinkId) {
        if let Ok(index) = self.index_of(id) {
            self.entries.remove(index);
        }
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().map(|(_, value)| value)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries.iter_mut().map(|(_, value)| value)
    }

    /// Asserts in debug builds that no entry has outlived its link.
    pub(crate) fn check(&self, links: &Links) {
        debug_assert!(self.entries.iter().all(|(id, _)| links.get(*id).is_some()), "state of a closed link");
    }

    fn index_of(&self, id: LinkId) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&id, |(id, _)| *id)
    }
}
