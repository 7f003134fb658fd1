//! A vector with holes: places are reused, so that ids stay small and memory stays dense.

/// Values by a small number that is free again once they are taken.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    places: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { places: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    pub(crate) fn insert(&mut self, value: T) -> u32 {
        if let Some(place) = self.free.pop() {
            self.places[place as usize] = Some(value);
            return place;
        }
        let place = u32::try_from(self.places.len()).unwrap_or(u32::MAX);
        self.places.push(Some(value));
        place
    }

    pub(crate) fn take(&mut self, place: u32) -> Option<T> {
        let value = self.places.get_mut(place as usize)?.take();
        if value.is_some() {
            self.free.push(place);
        }
        value
    }

    pub(crate) fn get(&self, place: u32) -> Option<&T> {
        self.places.get(place as usize)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, place: u32) -> Option<&mut T> {
        self.places.get_mut(place as usize)?.as_mut()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        (0u32..).zip(&self.places).filter_map(|(place, value)| Some((place, value.as_ref()?)))
    }

    /// Every place ever used, to walk over while changing what is there.
    pub(crate) fn places(&self) -> std::ops::Range<u32> {
        0..u32::try_from(self.places.len()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_reused() {
        let mut slab = Slab::default();
        let (a, b) = (slab.insert('a'), slab.insert('b'));
        assert_eq!(slab.take(a), Some('a'));
        assert_eq!((slab.take(a), slab.get(a)), (None, None));
        assert_eq!(slab.insert('c'), a);
        assert_eq!(slab.iter().map(|(_, c)| *c).collect::<String>(), "cb");
        assert_eq!(slab.get_mut(b), Some(&mut 'b'));
        assert_eq!(slab.places(), 0..2);
    }

    /// Links are visited in key order, so transcripts depend on which key is reused.
    #[test]
    fn the_last_freed_key_is_reused_first() {
        let mut slab = Slab::default();
        assert_eq!([(); 4].map(|()| slab.insert(())), [0, 1, 2, 3]);
        assert_eq!([2, 0, 0, 3, 9].map(|key| slab.take(key).is_some()), [true, true, false, true, false]);
        assert_eq!([(); 4].map(|()| slab.insert(())), [3, 0, 2, 4]);
    }
}
