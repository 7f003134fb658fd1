//! The summary of an offer that is encoded in its id (`protocol.md §5.8`).
//!
//! Version 0.2.0 relays an offer without the fields that it does not know, but keeps the id. The id therefore
//! carries what a receiver needs to avoid a rollback or wider permissions. It is masked with a hash of the
//! content key and the name, so the ids of different files are as unlikely to collide as random ones.

use bao_tree::blake3::Hasher;

use crate::info::Info;
use crate::permissions::SHARED_BITS;

/// Identifies one call of `offer` or `offer_to`.
pub(crate) type OfferId = u64;

/// The resolution of a stamp's time, in nanoseconds.
pub(crate) const RESOLUTION: i64 = 10_000_000;

/// The positions of the fields. The 20 lowest bits are zero, which a random id matches once in a million
/// times. The 37 bits of the time wrap around every 43 years.
const RENAMED_SHIFT: u32 = 20;
const WITHHELD_SHIFT: u32 = 21;
const TIME_SHIFT: u32 = 27;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The time of the offer, in nanoseconds since the Unix epoch.
    pub(crate) time: i64,
    /// The permissions that the file, or any entry of the folder, withholds from the group and other users.
    pub(crate) withheld: u32,
    /// Whether the sender had to sanitize the name.
    pub(crate) is_renamed: bool,
}

impl Stamp {
    pub(crate) fn to_id(self, info: &Info) -> OfferId {
        let bits = ((self.time / RESOLUTION).cast_unsigned() << TIME_SHIFT)
            | (u64::from(self.withheld & SHARED_BITS) << WITHHELD_SHIFT)
            | (u64::from(self.is_renamed) << RENAMED_SHIFT);
        bits ^ mask(info)
    }

    /// Decodes an id as the stamp whose time is closest to `now`. Returns `None` for a random id.
    pub(crate) fn from_id(id: OfferId, info: &Info, now: i64) -> Option<Self> {
        let bits = id ^ mask(info);
        let now = now / RESOLUTION;
        let ahead = bits.cast_signed().wrapping_sub(now << TIME_SHIFT) >> TIME_SHIFT;
        (bits.trailing_zeros() >= RENAMED_SHIFT).then(|| Self {
            time: (now + ahead).saturating_mul(RESOLUTION),
            withheld: (bits >> WITHHELD_SHIFT) as u32 & SHARED_BITS,
            is_renamed: (bits >> RENAMED_SHIFT) & 1 == 1,
        })
    }
}

fn mask(info: &Info) -> u64 {
    let mut mask = [0; 8];
    Hasher::new().update(&info.key()).update(info.name.as_bytes()).finalize_xof().fill(&mut mask);
    u64::from_be_bytes(mask)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::Kind;

    #[test]
    fn stamp_is_decoded_only_for_its_own_file() {
        const YEAR: i64 = 365 * 86_400 * 1_000_000_000;
        let info = |name| Info::new(bao_tree::blake3::hash(b"x").into(), 1, name, Kind::File).unwrap();
        for (years, withheld, is_renamed) in [(40, 0o077, false), (60, 0, true), (80, 0o027, true)] {
            let stamp = Stamp { time: years * YEAR + RESOLUTION, withheld, is_renamed };
            let id = stamp.to_id(&info("a"));
            assert_eq!(Stamp::from_id(id, &info("a"), 60 * YEAR), Some(stamp));
            assert_eq!(Stamp::from_id(id, &info("b"), 60 * YEAR), None);
        }
    }
}
