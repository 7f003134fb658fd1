//! The simulated resolver: its registrations, and its answers in each failure mode.

use peerchannel_mesh::Candidate;

use crate::host::Host;
use crate::place::{address, dead_address, foreign_address, node_id};
use crate::plan::Mood;
use crate::rng::SeededRng;

/// A directory of the nodes that registered.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    registered: Vec<u32>,
    // Each node's index in `registered` plus one, or zero if it is not registered.
    places: Vec<u32>,
    /// Stale registrations, left by crashed processes whose hosts now run another identity. Each stays until
    /// its lease expires.
    stale: Vec<StaleEntry>,
    pub(crate) mood: Mood,
}

/// A stale registration. Dialing it fails.
#[derive(Debug)]
struct StaleEntry {
    node: u32,
    life: u32,
    was: Candidate,
}

impl Directory {
    pub(crate) fn register(&mut self, node: u32) {
        let slot = node as usize;
        if slot >= self.places.len() {
            self.places.resize(slot + 1, 0);
        }
        if self.places[slot] == 0 {
            self.registered.push(node);
            self.places[slot] = u32::try_from(self.registered.len()).unwrap_or(u32::MAX);
        }
    }

    pub(crate) fn unregister(&mut self, node: u32) {
        let Some(place) = self.places.get_mut(node as usize) else { return };
        let Some(slot) = std::mem::take(place).checked_sub(1) else { return };
        self.registered.swap_remove(slot as usize);
        if let Some(moved) = self.registered.get(slot as usize) {
            self.places[*moved as usize] = slot + 1;
        }
    }

    /// Marks the registration of a crashed process as stale. Called when a new identity starts on the same
    /// host.
    pub(crate) fn mark_stale(&mut self, node: u32, life: u32, was: Candidate) {
        if self.places.get(node as usize).is_some_and(|place| *place > 0) {
            self.unregister(node);
            self.stale.push(StaleEntry { node, life, was });
        }
    }

    /// Removes a [stale registration](Self::mark_stale) whose lease has expired.
    pub(crate) fn forget(&mut self, node: u32, life: u32) {
        self.stale.retain(|ghost| (ghost.node, ghost.life) != (node, life));
    }

    /// Answers a resolver query with up to `count` candidates, chosen according to the resolver's simulated
    /// failure mode. The answer never includes the requester.
    pub(crate) fn answer(
        &self,
        count: usize,
        asking: u32,
        hosts: &[Host],
        rng: &mut SeededRng,
    ) -> Vec<Candidate> {
        let mut chosen: Vec<usize> = Vec::with_capacity(count);
        let entries = self.registered.len() + self.stale.len();
        // Draw twice as often as needed, since a draw may repeat an earlier one.
        for _ in 0..if entries > 0 { 2 * count } else { 0 } {
            let entry = rng.below(entries);
            let is_asking = self.registered.get(entry) == Some(&asking);
            if !is_asking && chosen.len() < count && !chosen.contains(&entry) {
                chosen.push(entry);
            }
        }
        let candidate = |entry: usize| match self.registered.get(entry) {
            Some(node) => candidate(*node, &hosts[*node as usize]),
            None => self.stale[entry - self.registered.len()].was.clone(),
        };
        match self.mood {
            Mood::Honest | Mood::Slow(_) => chosen.into_iter().map(candidate).collect(),
            Mood::Down | Mood::Empty => Vec::new(),
            Mood::Dead => (0..count).map(|_| bogus_candidate(dead_address(rng.number()), rng)).collect(),
            Mood::Foreign => {
                (0..count).map(|_| bogus_candidate(foreign_address(rng.number()), rng)).collect()
            }
            Mood::Lying => {
                let mut answers: Vec<Candidate> = chosen.into_iter().take(count / 3).map(candidate).collect();
                while answers.len() < count {
                    let number = rng.number();
                    let place =
                        if number.is_multiple_of(2) { dead_address(number) } else { foreign_address(number) };
                    answers.push(bogus_candidate(place, rng));
                }
                answers
            }
        }
    }
}

/// Returns a host's current node id and address as a candidate.
pub(crate) fn candidate(node: u32, host: &Host) -> Candidate {
    Candidate { node: Some(host.id), addresses: vec![address(node, host.place.region, host.moves)] }
}

fn bogus_candidate(place: std::net::SocketAddr, rng: &mut SeededRng) -> Candidate {
    Candidate { node: Some(node_id(rng.number(), u32::MAX, 0)), addresses: vec![place] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unregistering_a_node_keeps_the_indices_consistent() {
        let mut directory = Directory::default();
        for node in [3, 1, 2, 1] {
            directory.register(node);
        }
        directory.unregister(3);
        directory.unregister(3);
        directory.unregister(9);
        directory.unregister(2);
        assert_eq!(directory.registered, [1]);
        directory.unregister(1);
        assert!(directory.registered.is_empty());
    }

    #[test]
    fn stale_entry_is_returned_until_lease_expires() {
        let (mut directory, mut rng) = (Directory::default(), SeededRng::fork(1, "test"));
        let was = Candidate { node: Some(node_id(1, 3, 0)), addresses: vec![dead_address(3)] };
        directory.mark_stale(3, 1, was.clone());
        assert!(directory.stale.is_empty(), "it had said goodbye");
        directory.register(3);
        directory.mark_stale(3, 1, was.clone());
        assert_eq!(directory.answer(8, 0, &[], &mut rng), [was]);
        directory.forget(3, 1);
        assert_eq!(directory.answer(8, 0, &[], &mut rng), []);
    }
}
