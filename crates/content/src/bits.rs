//! The set of pieces that a node has of an object, and its encoding on the wire and on disk.

use bit_set::BitSet;
use bytes::Bytes;

/// A set of piece indexes below a fixed length.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Bits {
    set: BitSet,
    // Number of pieces in the object. At most `PIECES_MAX`, so every index fits in `usize`.
    len: u64,
    // Invariant: equals `set.len()`, which takes linear time.
    count: u64,
}

impl Bits {
    pub(crate) fn none(len: u64) -> Self {
        Self::from_bytes(&[], len)
    }

    pub(crate) fn all(len: u64) -> Self {
        Self::from_bytes(&vec![0xff; len.div_ceil(8) as usize], len)
    }

    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.count == self.len
    }

    pub(crate) fn contains(&self, index: u64) -> bool {
        index < self.len && self.set.contains(index as usize)
    }

    /// Adds a piece and returns whether it is new. Indexes beyond the end are ignored.
    pub(crate) fn insert(&mut self, index: u64) -> bool {
        let new = index < self.len && self.set.insert(index as usize);
        self.count += u64::from(new);
        new
    }

    pub(crate) fn remove(&mut self, index: u64) {
        self.count -= u64::from(index < self.len && self.set.remove(index as usize));
    }

    /// Returns the pieces that are in this set and not in `other`, in ascending order.
    pub(crate) fn without<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = u64> + 'a {
        self.set.difference(&other.set).map(|index| index as u64)
    }

    /// Encodes the set as eight pieces per byte, lowest bit first, padded to a multiple of eight bytes.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let bytes = self.set.get_ref().blocks().flat_map(u32::to_le_bytes);
        bytes.chain(std::iter::repeat(0)).take(self.len.div_ceil(64) as usize * 8).collect()
    }

    /// Decodes [`to_bytes`](Self::to_bytes). Missing bytes count as zero; bits beyond `len` are ignored.
    pub(crate) fn from_bytes(bytes: &[u8], len: u64) -> Self {
        // `BitSet` reads the highest bit first.
        let reversed = bytes.iter().take(len.div_ceil(8) as usize).map(|byte| byte.reverse_bits());
        let mut set = BitSet::from_bytes(&reversed.collect::<Vec<_>>());
        set.truncate(len as usize);
        Self { count: set.count() as u64, set, len }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bitmap_counts_each_piece_once_and_ignores_indexes_out_of_range() {
        let mut bits = Bits::none(70);
        assert!(bits.insert(0) && bits.insert(69) && !bits.insert(69) && !bits.insert(70));
        assert_eq!((bits.count(), bits.contains(69), bits.contains(70)), (2, true, false));
        bits.remove(0);
        bits.remove(0);
        assert_eq!(bits.count(), 1);
        assert!(Bits::all(70).is_full() && Bits::none(0).is_full());
    }

    #[test]
    fn bitmap_decodes_from_input_of_any_length() {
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
