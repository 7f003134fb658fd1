//! The registrations of one mesh, and the view of them that a `MeshShaper` uses to select peers.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Instant;

use peerchannel_wire::{NodeId, RegistrationId};
use rand::{Rng, RngExt as _};

/// The registrations of one mesh, with constant-time access by index.
#[derive(Debug, Default)]
pub(super) struct Mesh {
    pub(super) entries: Vec<Entry>,
    /// Each node's index in `entries`. Invariant: one per entry.
    pub(super) index: HashMap<NodeId, usize>,
    /// Entries in registration order, since ids increase. Invariant: one per entry.
    pub(super) order: BTreeSet<(RegistrationId, NodeId)>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) node: NodeId,
    pub(super) registration: RegistrationId,
    pub(super) addresses: Box<[SocketAddr]>,
    pub(super) expires: Instant,
}

impl Mesh {
    /// Returns a node's registration, unless it has expired.
    pub(super) fn unexpired(&self, now: Instant, node: NodeId) -> Option<&Entry> {
        self.entries.get(*self.index.get(&node)?).filter(|entry| entry.expires > now)
    }

    /// Adds a node's registration. The node must not already have one.
    pub(super) fn add(&mut self, entry: Entry) {
        self.index.insert(entry.node, self.entries.len());
        self.order.insert((entry.registration, entry.node));
        self.entries.push(entry);
    }

    pub(super) fn remove(&mut self, node: NodeId) -> Option<Entry> {
        let position = self.index.remove(&node)?;
        let entry = self.entries.swap_remove(position);
        if let Some(moved) = self.entries.get(position) {
            self.index.insert(moved.node, position);
        }
        self.order.remove(&(entry.registration, node));
        Some(entry)
    }
}

/// Generates the next registration id for a mesh. The first half of the id is a counter, so the order of
/// registrations can be recovered from the ids after a restart, with any store. The second half of the id is
/// random.
pub(super) fn next_registration(last: Option<&RegistrationId>, rng: &mut impl Rng) -> RegistrationId {
    let last = last.and_then(|last| last.as_bytes().first_chunk::<8>());
    let number = last.map_or(0, |number| u64::from_be_bytes(*number)).saturating_add(1);
    let mut bytes = [0; 16];
    rng.fill(&mut bytes);
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    RegistrationId::from_bytes(bytes)
}

/// The candidates for a resolve reply: the mesh's unexpired registrations, excluding the requester's.
#[derive(Debug, Clone, Copy)]
pub struct Members<'a> {
    pub(super) mesh: &'a Mesh,
    pub(super) asker: NodeId,
    pub(super) now: Instant,
}

/// A registered node of a mesh.
#[derive(Debug, Clone, Copy)]
pub struct Member<'a> {
    entry: &'a Entry,
}

impl<'a> Member<'a> {
    /// Returns the member's node id.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.entry.node
    }

    /// Returns the 1 to 16 addresses that the member registered.
    #[must_use]
    pub const fn addresses(&self) -> &'a [SocketAddr] {
        &self.entry.addresses
    }
}

impl<'a> Members<'a> {
    /// Returns the requesting node, or `None` if it is not registered, for example because its registration
    /// has not arrived yet.
    #[must_use]
    pub fn asker(&self) -> Option<Member<'a>> {
        self.mesh.unexpired(self.now, self.asker).map(|entry| Member { entry })
    }

    /// Returns the members that registered before the requester, newest first. Returns all members if the
    /// requester is not registered.
    pub fn before(&self) -> impl DoubleEndedIterator<Item = Member<'a>> + use<'a> {
        let (members, order) = (*self, &self.mesh.order);
        let before = match self.asker() {
            Some(asker) => order.range(..(asker.entry.registration, self.asker)),
            None => order.range(..),
        };
        before.rev().filter_map(move |(_, node)| members.other(*node))
    }

    /// Returns the members that registered after the requester, oldest first. Returns none if the requester
    /// is not registered.
    pub fn after(&self) -> impl DoubleEndedIterator<Item = Member<'a>> + use<'a> {
        let (members, order) = (*self, &self.mesh.order);
        let asker = self.asker().map(|asker| (asker.entry.registration, self.asker));
        let after = asker.into_iter().flat_map(|asker| order.range((Excluded(asker), Unbounded)));
        after.filter_map(move |(_, node)| members.other(*node))
    }

    /// Returns a random sample of at most `max` distinct members.
    ///
    /// This is a partial Fisher-Yates shuffle that records its swaps in a side table. The cost grows with
    /// `max`, not with the mesh size, apart from skipping expired entries, which are removed every second.
    pub fn random(&self, max: usize, rng: &mut dyn Rng) -> Vec<Member<'a>> {
        let entries = &self.mesh.entries;
        let max = max.min(entries.len());
        let (mut moved, mut chosen) = (HashMap::with_capacity(max), Vec::with_capacity(max));
        for step in 0..entries.len() {
            if chosen.len() == max {
                break;
            }
            let drawn = rng.random_range(step..entries.len());
            let here = moved.get(&step).copied().unwrap_or(step);
            let position = moved.insert(drawn, here).unwrap_or(drawn);
            chosen.extend(entries.get(position).and_then(|entry| self.eligible(entry)));
        }
        chosen
    }

    fn other(&self, node: NodeId) -> Option<Member<'a>> {
        self.eligible(self.mesh.entries.get(*self.mesh.index.get(&node)?)?)
    }

    fn eligible(&self, entry: &'a Entry) -> Option<Member<'a>> {
        (entry.node != self.asker && entry.expires > self.now).then_some(Member { entry })
    }
}
