//! [`KeyEntries`]: the encoded entries of a keyring, their budgets, and their reconciliation with another member's.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use peerchannel_wire::{KeyEntry, KeyId, SignedKeyEntry};

/// The budget in bytes for the generations and parcels of members with all rights, and that for the others'. With
/// 1,000 readers, a generation takes about 150 KB.
pub(super) const BUDGET: usize = 32 << 20;

/// The bytes that each entry counts in addition to its encoding, which bounds their number.
const ENTRY_OVERHEAD: usize = 512;

/// The accepted entries of a keyring.
///
/// Two members find their difference by comparing the digests of 64 buckets, and then the ids in those that differ.
#[derive(Debug, Default)]
pub struct KeyEntries {
    entries: BTreeMap<KeyId, Stored>,
    // Invariant: the sums of the costs of the entries with a `charge`.
    usage: BTreeMap<Account, usize>,
    totals: [usize; 2],
    bytes: usize,
    unsaved: BTreeSet<KeyId>,
    version: u64,
}

/// Whether the signer has all rights, and its [account](super::roster::Member::account).
type Account = (bool, [u8; 32]);

#[derive(Debug)]
struct Stored {
    encoded: Bytes,
    /// `None` for a member's certificates.
    charge: Option<Charge>,
}

/// To whom an entry counts, and what it belongs to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Charge {
    pub(super) account: Account,
    pub(super) signer: KeyId,
    pub(super) generation: KeyId,
    /// The number of the generation's exclusions, which grows with time.
    pub(super) age: usize,
}

impl Stored {
    const fn cost(&self) -> usize {
        self.encoded.len() + ENTRY_OVERHEAD
    }
}

impl KeyEntries {
    pub(super) fn insert(&mut self, id: KeyId, encoded: Bytes, charge: Option<Charge>) {
        let stored = Stored { encoded, charge };
        if let Some(Charge { account, .. }) = charge {
            *self.usage.entry(account).or_default() += stored.cost();
            self.totals[usize::from(account.0)] += stored.cost();
        }
        self.bytes += stored.encoded.len();
        self.entries.insert(id, stored);
        self.unsaved.insert(id);
    }

    pub(super) fn remove(&mut self, id: &KeyId) {
        let Some(stored) = self.entries.remove(id) else { return };
        self.bytes -= stored.encoded.len();
        self.unsaved.remove(id);
        let Some(Charge { account, .. }) = stored.charge else { return };
        self.totals[usize::from(account.0)] -= stored.cost();
        let usage = self.usage.remove(&account).unwrap_or_default().saturating_sub(stored.cost());
        self.usage.extend((usage > 0).then_some((account, usage)));
    }

    pub(super) const fn note_change(&mut self) {
        self.version += 1;
    }

    pub(super) fn contains(&self, id: &KeyId) -> bool {
        self.entries.contains_key(id)
    }

    /// Returns the certificates in a member's entry.
    pub(super) fn chain(&self, id: &KeyId) -> Option<Vec<Bytes>> {
        match SignedKeyEntry::decode(&self.entries.get(id)?.encoded).ok()?.entry {
            KeyEntry::Member(chain) => Some(chain),
            _ => None,
        }
    }

    pub(super) fn charges(&self) -> impl Iterator<Item = (&KeyId, &Charge)> {
        self.entries.iter().filter_map(|(id, stored)| Some((id, stored.charge.as_ref()?)))
    }

    pub(super) fn account(&self, id: &KeyId) -> Option<Account> {
        Some(self.entries.get(id)?.charge?.account)
    }

    pub(super) fn used(&self, is_unrestricted: bool) -> usize {
        self.totals[usize::from(is_unrestricted)]
    }

    /// Returns the entry to evict if a budget is exceeded: the oldest parcel of the largest account, or its oldest
    /// generation if those take more than half of it. A generation's creator can still open messages without parcels.
    pub(super) fn excess(&self) -> Option<(KeyId, Charge)> {
        let exceeds = |(account, _): &(&Account, &usize)| self.used(account.0) > BUDGET;
        let (largest, usage) = self.usage.iter().filter(exceeds).max_by_key(|(_, usage)| **usage)?;
        let own = self.charges().filter(|(_, charge)| charge.account == *largest);
        let (generations, parcels): (Vec<_>, Vec<_>) =
            own.partition(|(id, charge)| charge.generation == **id);
        let size: usize =
            generations.iter().filter_map(|(id, _)| self.entries.get(*id)).map(Stored::cost).sum();
        let victims = if size > usage / 2 { generations } else { parcels };
        victims.into_iter().min_by_key(|(_, charge)| charge.age).map(|(id, charge)| (*id, *charge))
    }

    /// Returns a number that grows with each change.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the size of the encoded entries.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the entries with these ids, each after those that it refers to.
    #[must_use]
    pub fn select(&self, ids: impl IntoIterator<Item = KeyId>) -> Vec<Bytes> {
        let ids: BTreeSet<_> = ids.into_iter().collect();
        let mut selected: Vec<_> = ids.iter().filter_map(|id| self.entries.get(id)).collect();
        selected.sort_by_key(|stored| stored.encoded.first().copied());
        selected.into_iter().map(|stored| stored.encoded.clone()).collect()
    }

    /// Returns all entries, each after those that it refers to.
    #[must_use]
    pub fn all(&self) -> Vec<Bytes> {
        self.select(self.entries.keys().copied())
    }

    /// Returns the ids of the entries that have not been [marked as saved](super::Keyring::note_saved).
    #[must_use]
    pub const fn unsaved(&self) -> &BTreeSet<KeyId> {
        &self.unsaved
    }

    pub(super) fn note_saved(&mut self, ids: &BTreeSet<KeyId>) {
        self.unsaved.retain(|id| !ids.contains(id));
    }

    /// Returns the digest of each bucket. With a random `salt`, nobody can craft entries that cancel out.
    #[must_use]
    pub fn digests(&self, salt: &[u8; 32]) -> Box<[u64; 64]> {
        let mut digests = Box::new([0; 64]);
        for id in self.entries.keys() {
            let hash = blake3::keyed_hash(salt, id);
            digests[bucket(id)] ^= u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]));
        }
        digests
    }

    /// Returns a bit for each bucket whose digest differs from `theirs`, and the ids in these buckets.
    #[must_use]
    pub fn listing(&self, salt: &[u8; 32], theirs: &[u64; 64]) -> (u64, Vec<KeyId>) {
        let own = self.digests(salt);
        let buckets = (0..64).filter(|at| own[*at] != theirs[*at]).fold(0, |bits, at| bits | 1 << at);
        (buckets, self.ids_in(buckets).collect())
    }

    /// Compares another member's [listing](Self::listing). Returns the entries that it lacks, and the ids that only
    /// it has.
    #[must_use]
    pub fn difference(&self, buckets: u64, theirs: Vec<KeyId>) -> (Vec<Bytes>, Vec<KeyId>) {
        let theirs: BTreeSet<_> = theirs.into_iter().collect();
        let offered = self.select(self.ids_in(buckets).filter(|id| !theirs.contains(id)));
        (offered, theirs.into_iter().filter(|id| !self.contains(id)).collect())
    }

    fn ids_in(&self, buckets: u64) -> impl Iterator<Item = KeyId> {
        self.entries.keys().copied().filter(move |id| buckets >> bucket(id) & 1 == 1)
    }
}

fn bucket(id: &KeyId) -> usize {
    usize::from(id[0] >> 2)
}
