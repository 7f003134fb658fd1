//! Which pieces of an object there are: a bit each.

use bytes::Bytes;

/// A set of pieces, out of a known number.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Bits {
    words: Vec<u64>,
    // Pieces there can be.
    len: u64,
    // Invariant: how many are in the set.
    count: u64,
}

impl Bits {
    pub(crate) fn none(len: u64) -> Self {
        let words = usize::try_from(len.div_ceil(64)).unwrap_or(0);
        Self { words: vec![0; words], len, count: 0 }
    }

    pub(crate) fn all(len: u64) -> Self {
        let mut bits = Self::none(len);
        (0..len).for_each(|index| _ = bits.insert(index));
        bits
    }

    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.count == self.len
    }

    pub(crate) fn contains(&self, index: u64) -> bool {
        self.word(index).is_some_and(|(word, bit)| self.words[word] & bit != 0)
    }

    /// Adds one; tells whether it is new. Beyond the end there is none.
    pub(crate) fn insert(&mut self, index: u64) -> bool {
        let Some((word, bit)) = self.word(index) else { return false };
        let new = self.words[word] & bit == 0;
        self.words[word] |= bit;
        self.count += u64::from(new);
        new
    }

    pub(crate) fn remove(&mut self, index: u64) {
        if let Some((word, bit)) = self.word(index)
            && self.words[word] & bit != 0
        {
            self.words[word] &= !bit;
            self.count -= 1;
        }
    }

    /// Those that are in this set and not in the other, in order.
    pub(crate) fn without<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = u64> + 'a {
        let others = other.words.iter().copied().chain(std::iter::repeat(0));
        let words =
            (0u64..).zip(self.words.iter().zip(others)).filter(|(_, (own, others))| *own & !others != 0);
        words.flat_map(|(place, (own, others))| {
            let left = own & !others;
            (0..64).filter(move |bit| left >> bit & 1 == 1).map(move |bit| place * 64 + bit)
        })
    }

    /// Eight pieces a byte, the first in its lowest bit.
    pub(crate) fn to_bytes(&self) -> Bytes {
        self.words.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// Reads [`to_bytes`](Self::to_bytes). What is missing is not in the set, and what lies beyond
    /// the end is left out.
    pub(crate) fn from_bytes(bytes: &[u8], len: u64) -> Self {
        let mut bits = Self::none(len);
        for (at, byte) in (0u64..).zip(bytes) {
            (0..8).filter(|bit| byte >> bit & 1 == 1).for_each(|bit| _ = bits.insert(at * 8 + bit));
        }
        bits
    }

    fn word(&self, index: u64) -> Option<(usize, u64)> {
        let word = usize::try_from(index / 64).ok()?;
        (index < self.len).then_some((word, 1 << (index % 64)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_counts_and_knows_its_end() {
        let mut bits = Bits::none(70);
        assert!(bits.insert(0) && bits.insert(69) && !bits.insert(69) && !bits.insert(70));
        assert_eq!((bits.count(), bits.contains(69), bits.contains(70)), (2, true, false));
        bits.remove(0);
        bits.remove(0);
        assert_eq!(bits.count(), 1);
        assert!(Bits::all(70).is_full() && Bits::none(0).is_full());
    }

    #[test]
    fn it_travels_as_bytes_whatever_they_are() {
        let mut bits = Bits::none(200);
        [0, 7, 8, 63, 64, 199].into_iter().for_each(|index| _ = bits.insert(index));
        assert_eq!(Bits::from_bytes(&bits.to_bytes(), 200), bits);
        assert_eq!(Bits::from_bytes(&[0xff; 1000], 200), Bits::all(200));
        assert_eq!(Bits::from_bytes(&[], 200), Bits::none(200));
        let left: Vec<u64> = Bits::all(200).without(&bits).collect();
        assert_eq!((left.len(), left[0], left[193]), (194, 1, 198));
    }

    #[test]
    fn encoding_is_lowest_bit_first_and_padded_to_eight_bytes() {
        let check = |len, pieces: &[u64], bytes: &[u8]| {
            let mut bits = Bits::none(len);
            pieces.iter().for_each(|index| _ = bits.insert(*index));
            assert_eq!(bits.to_bytes(), bytes);
            assert_eq!(Bits::from_bytes(bytes, len), bits);
        };
        check(0, &[], &[]);
        check(10, &[0, 7, 9], &[0x81, 0x02, 0, 0, 0, 0, 0, 0]);
        check(64, &[63], &[0, 0, 0, 0, 0, 0, 0, 0x80]);
        check(65, &[33], &[0, 0, 0, 0, 0x02, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Bits::all(10).to_bytes(), [0xff, 0x03, 0, 0, 0, 0, 0, 0][..]);
    }

    #[test]
    fn short_input_leaves_the_remaining_pieces_missing() {
        let mut bits = Bits::from_bytes(&[0xff], 70);
        assert_eq!((bits.count(), bits.is_full(), bits.to_bytes().len()), (8, false, 16));
        assert!(bits.insert(69) && !bits.insert(u64::MAX) && !bits.contains(u64::MAX));
        bits.remove(u64::MAX);
        assert!(bits.without(&Bits::default()).eq((0..8).chain([69])));
    }
}
