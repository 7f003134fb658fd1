//! [`slab::Slab`] with `u32` keys, which keep queued events small.

/// A slab with `u32` keys. A key is reused after its value is removed.
#[derive(Debug)]
pub(crate) struct Slab<T>(slab::Slab<T>);

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self(slab::Slab::new())
    }
}

impl<T> Slab<T> {
    pub(crate) fn insert(&mut self, value: T) -> u32 {
        narrow(self.0.insert(value))
    }

    pub(crate) fn take(&mut self, key: u32) -> Option<T> {
        self.0.try_remove(key as usize)
    }

    pub(crate) fn get(&self, key: u32) -> Option<&T> {
        self.0.get(key as usize)
    }

    pub(crate) fn get_mut(&mut self, key: u32) -> Option<&mut T> {
        self.0.get_mut(key as usize)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.0.iter().map(|(key, value)| (narrow(key), value))
    }

    /// Returns a range that contains every key in use, so that callers can iterate without borrowing the
    /// slab.
    pub(crate) fn places(&self) -> std::ops::Range<u32> {
        0..self.0.iter().next_back().map_or(0, |(key, _)| narrow(key) + 1)
    }
}

fn narrow(key: usize) -> u32 {
    u32::try_from(key).expect("a simulation has fewer than 2^32 live entries")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slab_reuses_the_key_of_a_removed_entry() {
        let mut slab = Slab::default();
        let (a, b) = (slab.insert('a'), slab.insert('b'));
        assert_eq!(slab.take(a), Some('a'));
        assert_eq!((slab.take(a), slab.get(a)), (None, None));
        assert_eq!(slab.insert('c'), a);
        assert_eq!(slab.iter().map(|(_, c)| *c).collect::<String>(), "cb");
        assert_eq!(slab.get_mut(b), Some(&mut 'b'));
        assert_eq!(slab.places(), 0..2);
    }

    /// The slab must reuse the most recently freed key first. The simulator visits links in key order, so a
    /// different reuse order would change the event order of a run.
    #[test]
    fn last_freed_key_is_reused_first() {
        let mut slab = Slab::default();
        assert_eq!([(); 4].map(|()| slab.insert(())), [0, 1, 2, 3]);
        assert_eq!([2, 0, 0, 3, 9].map(|key| slab.take(key).is_some()), [true, true, false, true, false]);
        assert_eq!([(); 4].map(|()| slab.insert(())), [3, 0, 2, 4]);
    }
}
