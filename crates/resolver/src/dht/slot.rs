//! The keys, encryption and contents of slots, which are the DHT items that list a mesh's nodes.
//!
//! A slot is a mutable item (BEP 44), addressed by a public key and written with the matching private key.
//! This key pair and the encryption key are derived from the mesh key and the mesh's password, if any.
//! Outsiders see only a public key and 992 random-looking bytes.
//!
//! All keys rotate daily (UTC). Rotation limits how long an attacker can track a mesh, or can block the
//! mesh's slots by writing the highest sequence number.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use blake3::Hasher;
use chacha20poly1305::aead::{Aead as _, KeyInit as _};
use chacha20poly1305::{Key, XChaCha20Poly1305, XNonce};
use mainline::{MutableItem, SigningKey};
use peerchannel_security::ResolverSecret;
use peerchannel_wire::{DhtEntry, DhtSlot, MeshKey, NodeId};
use zeroize::Zeroizing;

/// Number of slots (mutable DHT items that list nodes) per mesh and day. The slots lie in different parts of
/// the DHT, so an attacker that controls one slot does not control the others. Each slot adds about fifty
/// packets to a search.
const SLOTS: u8 = 3;

/// Size in bytes of every DHT item that this resolver writes. The DHT allows 1000 bytes, including the item's
/// length prefix (BEP 44).
const ITEM_LENGTH: usize = 992;

const NONCE_LENGTH: usize = 24;
const TAG_LENGTH: usize = 16;

/// Number of bytes available for plaintext in one encrypted DHT item.
const CONTENT_LENGTH: usize = ITEM_LENGTH - NONCE_LENGTH - TAG_LENGTH;

/// Maximum sequence number that this resolver uses for a mutable DHT item. A mesh moves to new items every
/// day, and normal use never reaches this number within a day.
const SEQUENCE_MAX: i64 = 1 << 32;

const SECONDS_OF_DAY: u64 = 86_400;

const ROOT: &str = "peerchannel 2026 dht root v1";

/// The keys of one slot, a mutable DHT item that lists nodes of a mesh. They are valid for one day.
pub(super) struct Slot {
    signer: SigningKey,
    cipher: XChaCha20Poly1305,
}

impl Slot {
    fn new(root: &[u8; 32], day: u64, index: u8) -> Self {
        let mut keys = Zeroizing::new([0; 64]);
        let mut hasher = Hasher::new_keyed(root);
        hasher.update(&day.to_be_bytes()).update(&[index]);
        hasher.finalize_xof().fill(&mut *keys);
        let half = |from: usize| Zeroizing::new(std::array::from_fn::<u8, 32, _>(|index| keys[from + index]));
        Self {
            signer: SigningKey::from_bytes(&half(0)),
            cipher: XChaCha20Poly1305::new(&Key::from(*half(32))),
        }
    }

    /// Returns the public key that addresses the slot.
    pub(super) fn key(&self) -> [u8; 32] {
        self.signer.verifying_key().to_bytes()
    }

    /// Encrypts and signs the content as a DHT item.
    pub(super) fn seal(&self, content: &DhtSlot, sequence: i64) -> Option<MutableItem> {
        let nonce: [u8; NONCE_LENGTH] = rand::random();
        let sealed = self.cipher.encrypt(&XNonce::from(nonce), &content.encode(CONTENT_LENGTH)[..]).ok()?;
        let value = [&nonce[..], &sealed].concat();
        Some(MutableItem::new(self.signer.clone(), &value, sequence, None))
    }

    /// Decrypts an item. Returns `None` unless a member wrote it.
    pub(super) fn open(&self, item: &MutableItem) -> Option<DhtSlot> {
        let (nonce, sealed) = item.value().split_first_chunk::<NONCE_LENGTH>()?;
        let content = self.cipher.decrypt(&XNonce::from(*nonce), sealed).ok()?;
        DhtSlot::decode(&content).ok()
    }
}

/// Derives a mesh's root key from its mesh key and, if it has a password, its secret. The keys of all the
/// mesh's DHT items are derived from the root key.
pub(super) fn root(mesh: MeshKey, secret: Option<&ResolverSecret>) -> Zeroizing<[u8; 32]> {
    let mut hasher = Hasher::new_derive_key(ROOT);
    hasher.update(mesh.as_bytes());
    if let Some(secret) = secret {
        hasher.update(secret.as_bytes());
    }
    Zeroizing::new(hasher.finalize().into())
}

/// Returns the slot (mutable DHT item) that `node` writes to at `now_s`, in seconds since 1970 UTC. The
/// node's id selects one of the day's slots. If an attacker has made slots unwritable, `lost` is the number
/// of them to skip.
pub(super) fn slot_of(root: &[u8; 32], node: &NodeId, now_s: u64, lost: u8) -> Slot {
    let index = node.as_bytes()[0].wrapping_add(lost) % SLOTS;
    Slot::new(root, now_s / SECONDS_OF_DAY, index)
}

/// Returns the slots (mutable DHT items that list nodes) to search at `now_s`, in seconds since 1970 UTC.
///
/// Slots change at midnight UTC. The result has today's slots, and those of either yesterday or tomorrow,
/// whichever day is nearer. The second day is needed because members take up to half an hour to move to a new
/// day's slots, and because clocks can be hours off.
pub(super) fn slots_at(root: &[u8; 32], now_s: u64) -> Vec<Slot> {
    let today = now_s / SECONDS_OF_DAY;
    let is_morning = now_s % SECONDS_OF_DAY < SECONDS_OF_DAY / 2;
    let other = if is_morning { today.saturating_sub(1) } else { today + 1 };
    let slots = [today, other].into_iter().flat_map(|day| (0..SLOTS).map(move |index| (day, index)));
    slots.map(|(day, index)| Slot::new(root, day, index)).collect()
}

/// The state of a node's entry in a slot, the mutable DHT item that lists some of a mesh's nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Current,
    /// The entry exists, but has outdated addresses or is old enough to need rewriting.
    Outdated,
    /// The entry is absent: it was never written, a concurrent write dropped it, or newer entries displaced
    /// it.
    Missing,
}

/// Age in minutes at which a node rewrites its own entry in the DHT. DHT nodes expire an item after two hours
/// (BEP 44). Rewriting at this age gives the node three attempts before the entry expires.
const REWRITE_MIN: u32 = 30;

/// Age in minutes of a DHT entry at which the node that it lists is presumed gone. The value equals the
/// lifetime of a DHT item.
pub(super) const FRESH_MIN: u32 = 120;

/// Age in minutes at which a node's entry is removed from a slot (a mutable DHT item that lists nodes). Any
/// node that writes the slot removes entries of this age. The threshold is high, so that a writer with a
/// wrong clock does not remove the entries of all other nodes.
const DROPPED_MIN: u32 = 24 * 60;

pub(super) fn presence(entries: &[DhtEntry], me: &DhtEntry) -> Presence {
    match entries.iter().find(|entry| entry.node.node() == me.node.node()) {
        Some(mine) if mine.node == me.node && age(mine, me.written_min) < REWRITE_MIN => Presence::Current,
        Some(_) => Presence::Outdated,
        None => Presence::Missing,
    }
}

/// Returns the new content of a slot (a mutable DHT item that lists nodes): the writer's entry `me`, followed
/// by `others`.
///
/// If the entries do not all fit, `Slot::seal` later drops the last ones, which are the oldest. The writer's
/// entry comes first so that it always stays: the writer is the only node that is known to be alive.
pub(super) fn with_entry(mut others: Vec<DhtEntry>, me: DhtEntry) -> DhtSlot {
    others.retain(|entry| entry.node.node() != me.node.node() && age(entry, me.written_min) < DROPPED_MIN);
    DhtSlot { entries: std::iter::once(me).chain(others).collect() }
}

/// Returns the up-to-date versions of a slot (a mutable DHT item), newest first. `versions` holds what the
/// slot's replicas returned, with the sequence numbers.
///
/// Versions older than the most common one are dropped. They come from replicas that missed a write, and
/// would restore entries that have been withdrawn.
///
/// The version with the highest sequence number is not necessarily the newest. Numbering restarts when the
/// item expires, and one replica may still hold a higher number from before the expiry.
pub(super) fn current(mut versions: Vec<(i64, DhtSlot)>) -> impl Iterator<Item = DhtSlot> {
    versions.sort_by_key(|(sequence, _)| Reverse(*sequence));
    let groups = versions.chunk_by(|one, other| one.0 == other.0);
    let common = groups.map(|group| (group.len(), group[0].0)).max().map_or(0, |(_, sequence)| sequence);
    versions.into_iter().filter(move |(sequence, _)| *sequence >= common).map(|(_, content)| content)
}

/// Merges the entries of several slots (DHT items that list nodes), or of several versions of one slot.
/// Returns the latest entry of each node, newest first.
pub(super) fn merged(versions: impl IntoIterator<Item = DhtSlot>, now_min: u32) -> Vec<DhtEntry> {
    let entries = versions.into_iter().flat_map(|version| version.entries.into_iter().enumerate());
    let mut entries: Vec<(usize, DhtEntry)> = entries.collect();
    entries.sort_by_key(|(_, entry)| age(entry, now_min));
    let mut known = BTreeSet::new();
    entries.retain(|(_, entry)| known.insert(entry.node.node()));
    // Writers put themselves first, so the position orders the entries of one minute.
    entries.sort_by_key(|(position, entry)| (age(entry, now_min), *position));
    entries.into_iter().map(|(_, entry)| entry).collect()
}

/// Returns the age of a DHT entry in minutes. The age is the absolute difference between the entry's
/// timestamp and `now_min`, so that a timestamp far in the future does not count as fresh.
pub(super) const fn age(entry: &DhtEntry, now_min: u32) -> u32 {
    entry.written_min.abs_diff(now_min)
}

/// Returns the sequence number for the next write of a DHT item whose highest known number is `latest`.
/// Returns `None` if the next number is out of range. That happens if an attacker has blocked the item of an
/// open mesh by writing a very high number.
pub(super) fn next_sequence(latest: Option<i64>) -> Option<i64> {
    let next = latest.unwrap_or(0).checked_add(1)?;
    (1..=SEQUENCE_MAX).contains(&next).then_some(next)
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::NodeAddress;

    use super::*;

    const NOW_MIN: u32 = 29_900_000;
    const NOON_S: u64 = 20_000 * SECONDS_OF_DAY + SECONDS_OF_DAY / 2;

    /// Builds an entry that is `age` minutes old.
    fn entry(node: u8, age: u32) -> DhtEntry {
        let address = ([192, 0, 2, node], 4000).into();
        let node = NodeAddress::new(NodeId::from_bytes([node; 32]), [address]).unwrap();
        DhtEntry { node, written_min: NOW_MIN - age }
    }

    fn open_root() -> Zeroizing<[u8; 32]> {
        root(MeshKey::from_bytes([1; 32]), None)
    }

    #[test]
    fn only_members_can_decrypt_a_slot() {
        let slot = Slot::new(&open_root(), 1, 0);
        let content = DhtSlot { entries: vec![entry(1, 0)] };
        let item = slot.seal(&content, 1).unwrap();
        assert_eq!(item.value().len(), ITEM_LENGTH);
        assert_eq!((slot.open(&item), *item.key()), (Some(content), slot.key()));
        // The ciphertext reveals neither the mesh key nor the node id, which are both all ones here.
        assert!(!item.value().windows(8).any(|window| window == [1; 8]));
        let secret = ResolverSecret::from_bytes([7; 32]);
        let closed = root(MeshKey::from_bytes([1; 32]), Some(&secret));
        for other in [Slot::new(&closed, 1, 0), Slot::new(&open_root(), 2, 0), Slot::new(&open_root(), 1, 1)]
        {
            assert_ne!(other.key(), slot.key());
            assert_eq!(other.open(&item), None);
        }
        for value in [&b""[..], b"short", &[0; 1000]] {
            let foreign = MutableItem::new(slot.signer.clone(), value, 1, None);
            assert_eq!(slot.open(&foreign), None);
        }
    }

    #[test]
    fn slot_key_matches_golden_value() {
        // Golden: nodes of different releases must meet.
        let key: String =
            Slot::new(&open_root(), 20_000, 2).key().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(key, "466d72fb83468443d2106c92999dd99feb1e33c07cc830ed45b9a9d14518df4d");
    }

    #[test]
    fn dht_entry_is_found_despite_eleven_hours_of_clock_skew() {
        let (root, node) = (open_root(), NodeId::from_bytes([9; 32]));
        let check = |search_s: u64, write_s: u64, finds: bool| {
            let written = slot_of(&root, &node, write_s, 0).key();
            let found = slots_at(&root, search_s).iter().any(|slot| slot.key() == written);
            assert_eq!(found, finds, "searched at {search_s}, written at {write_s}");
        };
        let hour = 3600;
        check(NOON_S, NOON_S, true);
        check(NOON_S + 12 * hour, NOON_S + 12 * hour - 1, true);
        for search in [NOON_S, NOON_S + 5 * hour, NOON_S + 13 * hour, NOON_S + 20 * hour] {
            check(search, search - 11 * hour, true);
            check(search, search + 11 * hour, true);
            check(search, search - 37 * hour, false);
        }
        assert_eq!(slots_at(&root, NOON_S).len(), 2 * usize::from(SLOTS));
    }

    #[test]
    fn dht_entry_must_be_rewritten_if_it_is_missing_old_or_changed() {
        let me = entry(1, 0);
        assert_eq!(presence(&[entry(2, 5)], &me), Presence::Missing);
        assert_eq!(presence(&[entry(2, 5), entry(1, REWRITE_MIN - 1)], &me), Presence::Current);
        assert_eq!(presence(&[entry(2, 5), entry(1, REWRITE_MIN)], &me), Presence::Outdated);
        let mut moved = entry(1, 1);
        moved.node = NodeAddress::new(me.node.node(), [([192, 0, 2, 99], 1).into()]).unwrap();
        assert_eq!(presence(std::slice::from_ref(&moved), &me), Presence::Outdated);
        // A very old entry is dropped. One that may just have a wrong clock is retained.
        let old = vec![moved, entry(2, FRESH_MIN + 60), entry(3, DROPPED_MIN)];
        assert_eq!(with_entry(old, me.clone()).entries, [me, entry(2, FRESH_MIN + 60)]);
    }

    #[test]
    fn full_dht_item_drops_the_earliest_written_entries_first() {
        let slot = Slot::new(&open_root(), 1, 0);
        let mut content = DhtSlot::default();
        for node in 1..=30 {
            let next = with_entry(merged([content], NOW_MIN), entry(node, 0));
            content = slot.open(&slot.seal(&next, 1).unwrap()).unwrap();
        }
        assert_eq!(content.entries, (14..=30).rev().map(|node| entry(node, 0)).collect::<Vec<_>>());
    }

    #[test]
    fn item_versions_older_than_the_most_common_version_are_ignored() {
        let check = |held: &[u8], expected: &[u8]| {
            let content = |sequence: &u8| DhtSlot { entries: vec![entry(*sequence, 0)] };
            let versions = held.iter().map(|sequence| (i64::from(*sequence), content(sequence))).collect();
            assert_eq!(Vec::from_iter(current(versions)), Vec::from_iter(expected.iter().map(content)));
        };
        check(&[], &[]);
        check(&[1, 2, 2], &[2, 2]);
        check(&[1, 2], &[2]);
        check(&[1, 50, 1], &[50, 1, 1]);
    }

    #[test]
    fn merging_item_versions_keeps_the_newest_entry_of_each_node() {
        let one = DhtSlot { entries: vec![entry(1, 50), entry(2, 3)] };
        let two = DhtSlot { entries: vec![entry(1, 7), entry(3, 1)] };
        assert_eq!(merged([one, two], NOW_MIN), [entry(3, 1), entry(2, 3), entry(1, 7)]);
    }

    #[test]
    fn exhausted_sequence_number_is_detected() {
        assert_eq!(next_sequence(None), Some(1));
        assert_eq!(next_sequence(Some(7)), Some(8));
        assert_eq!(next_sequence(Some(SEQUENCE_MAX)), None);
        assert_eq!(next_sequence(Some(i64::MAX)), None);
        assert_eq!(next_sequence(Some(-5)), None);
    }
}
