//! A min-wise sampler, which keeps a uniform sample of all nodes that this node has ever learned of (Brahms,
//! PODC 2008).
//!
//! The sampler has several slots, each with its own hash key. A slot keeps the node whose id has the lowest
//! hash under that key. Advertising a node repeatedly does not change its hash, so repetition cannot bias the
//! sample. The keys derive from this node's secret seed, so an attacker cannot search for ids with low
//! hashes. Far links are drawn from this sample (docs/protocol.md section 3.5).

use peerchannel_wire::{NodeAddress, NodeId};

use crate::context::Rng;

/// Number of nodes that the sampler holds: four per far link, so that enough remain when some nodes leave.
/// Brahms recommends a few times the number of links.
const SLOTS: usize = 16;

#[derive(Debug)]
struct Slot {
    key: u64,
    // The lowest hash so far, and its node.
    best: Option<(u64, NodeAddress)>,
}

/// A min-wise sampler of node addresses.
#[derive(Debug)]
pub(crate) struct Sampler {
    // One secret key per word of an id, so that peers cannot find colliding ids.
    words: [u64; 4],
    slots: Vec<Slot>,
}

impl Sampler {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let words = [0; 4].map(|_: u64| rng.number());
        let slots = (0..SLOTS).map(|_| Slot { key: rng.number(), best: None }).collect();
        Self { words, slots }
    }

    /// Offers a node to the sampler.
    pub(super) fn feed(&mut self, address: &NodeAddress) {
        let digest = self.digest(address.node());
        for slot in &mut self.slots {
            let hash = mix(digest ^ slot.key);
            match &mut slot.best {
                Some((best, kept)) if hash == *best && kept.node() == address.node() => {
                    if kept != address {
                        *kept = address.clone();
                    }
                }
                Some((best, _)) if *best <= hash => {}
                best => *best = Some((hash, address.clone())),
            }
        }
    }

    /// Removes `node` from the sample, because it has left or does not answer.
    pub(super) fn forget(&mut self, node: NodeId) {
        for slot in &mut self.slots {
            if slot.best.as_ref().is_some_and(|(_, kept)| kept.node() == node) {
                slot.best = None;
            }
        }
    }

    /// Iterates over the sample. A node may appear more than once.
    pub(super) fn sample(&self) -> impl Iterator<Item = &NodeAddress> {
        self.slots.iter().filter_map(|slot| slot.best.as_ref().map(|(_, address)| address))
    }

    fn digest(&self, node: NodeId) -> u64 {
        let words = node.as_bytes().as_chunks().0.iter().zip(self.words);
        words.fold(0, |digest, (bytes, key)| {
            let word = u64::from_le_bytes(*bytes);
            mix(digest ^ word ^ key)
        })
    }
}

/// Mixes 64 bits bijectively (the finalizer of `SplitMix64`).
const fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn address(n: u16) -> NodeAddress {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&n.to_be_bytes());
        NodeAddress::new(NodeId::from_bytes(id), [([127, 0, 0, 1], n + 1).into()]).unwrap()
    }

    fn sampler(seed: u8) -> Sampler {
        Sampler::new(&mut Rng::fork([seed; 32], 0))
    }

    #[test]
    fn neither_order_nor_repetition_changes_the_sample() {
        let (mut once, mut often) = (sampler(1), sampler(1));
        (0..200).for_each(|n| once.feed(&address(n)));
        for n in (0..200).rev() {
            (0..1 + n % 7).for_each(|_| often.feed(&address(n)));
        }
        assert!(once.sample().eq(often.sample()));
        let mut other = sampler(2);
        (0..200).for_each(|n| other.feed(&address(n)));
        assert!(!once.sample().eq(other.sample()), "each node samples in its own way");
    }

    #[test]
    fn every_node_is_sampled_about_equally_often() {
        let mut counts: BTreeMap<NodeId, u32> = BTreeMap::new();
        for seed in 0..200 {
            let mut sampler = sampler(seed);
            (0..100).for_each(|n| sampler.feed(&address(n)));
            for kept in sampler.sample() {
                *counts.entry(kept.node()).or_default() += 1;
            }
        }
        // 3200 picks of 100 nodes: 32 each, with a deviation of less than 6.
        let chi_square: f64 = counts.values().map(|n| (f64::from(*n) - 32.0).powi(2) / 32.0).sum();
        assert_eq!(counts.len(), 100);
        assert!(chi_square < 160.0, "{chi_square}: 99 expected, 149 once in a thousand");
    }

    #[test]
    fn sampler_reuses_the_slots_of_a_removed_node() {
        let mut sampler = sampler(3);
        (0..10).for_each(|n| sampler.feed(&address(n)));
        let gone = sampler.sample().next().unwrap().node();
        sampler.forget(gone);
        assert!(sampler.sample().all(|kept| kept.node() != gone));
        assert!(sampler.sample().count() < SLOTS);
        (0..10).filter(|n| address(*n).node() != gone).for_each(|n| sampler.feed(&address(n)));
        assert_eq!(sampler.sample().count(), SLOTS);
    }

    #[test]
    fn sampler_updates_the_addresses_of_a_node_in_its_sample() {
        let mut sampler = sampler(4);
        sampler.feed(&address(5));
        let moved = NodeAddress::new(address(5).node(), [([127, 0, 0, 1], 999).into()]).unwrap();
        sampler.feed(&moved);
        assert!(sampler.sample().all(|kept| *kept == moved));
    }
}
