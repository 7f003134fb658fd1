//! The link table: one state machine per admitted control stream.
//!
//! Owns each link's state, negotiated features, queue levels and round-trip time, and this node's network
//! coordinate (Vivaldi; Dabek et al., SIGCOMM 2004). `link` has the state diagram. `overlay` decides which
//! links to keep, and `node` notifies the other components when a link opens or closes.
//!
//! # Invariants
//! - Only this folder can obtain a `&mut Link`. Other components keep their state in a `PerLink`.
//! - At most one link per peer carries messages, and there are at most `LINKS_MAX` links.
//! - Every link that is not up has a deadline.
//! - Iteration is in the order of link ids.

mod closing;
mod handshake;
mod link;
mod per_link;
mod ping;
mod status;
mod updates;
mod vivaldi;

use peerchannel_wire::NodeId;

pub(crate) use self::closing::{Closed, FINISH_TIMEOUT};
pub(crate) use self::handshake::{DuplicateVerdict, HEALING, HEALING_MAX, LINKS_MAX};
pub(crate) use self::link::{Level, Link, LinkState};
pub(crate) use self::per_link::PerLink;
pub(crate) use self::status::{Arrival, Missed, NeighborStatus, SEPARATIONS_KEPT, Separation};
pub(crate) use self::vivaldi::Vivaldi;
use crate::context::{Context, Suspension, Timer};
use crate::input::LinkId;

/// All links of a node in one mesh.
///
/// A node has about ten links, so a sorted vector is faster than a tree. Each link is boxed, and a scan
/// touches only the first cache lines of each link.
#[derive(Debug, Default)]
pub(crate) struct Links {
    // Invariant: ascending by id, and each key equals its link's id.
    table: Vec<(LinkId, Box<Link>)>,
    /// This node's network coordinate.
    vivaldi: Vivaldi,
}

impl Links {
    fn insert(&mut self, link: Link) {
        let (id, link) = (link.id, Box::new(link));
        match self.index_of(id) {
            Ok(index) => self.table[index].1 = link,
            Err(index) => self.table.insert(index, (id, link)),
        }
    }

    fn remove(&mut self, id: LinkId) -> Option<Box<Link>> {
        let index = self.index_of(id).ok()?;
        Some(self.table.remove(index).1)
    }

    pub(crate) fn get(&self, id: LinkId) -> Option<&Link> {
        let index = self.index_of(id).ok()?;
        Some(&self.table[index].1)
    }

    fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        let index = self.index_of(id).ok()?;
        Some(&mut self.table[index].1)
    }

    fn index_of(&self, id: LinkId) -> Result<usize, usize> {
        self.table.binary_search_by_key(&id, |(id, _)| *id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Link> {
        self.table.iter().map(|(_, link)| &**link)
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.table.iter_mut().map(|(_, link)| &mut **link)
    }

    /// Iterates over the links that carry broadcasts, in id order.
    pub(crate) fn flooding(&self) -> impl Iterator<Item = &Link> {
        self.iter().filter(|link| link.carries_floods())
    }

    /// Iterates over the links of the overlay: those that carry broadcasts, except for the links of clients.
    pub(crate) fn overlay(&self) -> impl Iterator<Item = &Link> {
        self.flooding().filter(|link| !link.is_client)
    }

    pub(crate) fn flooding_ids(&self) -> Vec<LinkId> {
        self.flooding().map(|link| link.id).collect()
    }

    /// Returns whether the application sees `peer` as a neighbor.
    pub(crate) fn has_neighbor(&self, peer: NodeId) -> bool {
        self.iter().any(|link| link.peer == peer && link.is_present())
    }

    /// Returns whether the application sees at least one neighbor.
    pub(crate) fn has_neighbors(&self) -> bool {
        self.iter().any(Link::is_present)
    }

    /// Returns an established link to `peer`, preferring a neighbor link to a direct link.
    pub(crate) fn up_to(&self, peer: NodeId) -> Option<&Link> {
        let up = || self.iter().filter(move |link| link.peer == peer && link.is_up());
        up().find(|link| link.carries_floods()).or_else(|| up().next())
    }

    /// Returns whether a neighbor link to `peer` is up or in its handshake.
    pub(crate) fn reaches(&self, peer: NodeId) -> bool {
        self.iter().any(|link| link.peer == peer && link.counts())
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub(crate) const fn vivaldi(&self) -> &Vivaldi {
        &self.vivaldi
    }

    /// Asserts in debug builds that the link table follows docs/protocol.md section 3.
    pub(crate) fn check(&self, cx: &Context) {
        debug_assert!(self.len() <= LINKS_MAX, "{} links", self.len());
        let mut neighbors = 0;
        for link in self.iter() {
            debug_assert!(link.peer != cx.me.node, "a link to oneself");
            debug_assert!(!link.is_up() || link.epoch.is_some(), "an up link of no epoch");
            if let LinkState::Testing { old, .. } = &link.state {
                debug_assert!(*old != link.id, "a link tests itself");
                debug_assert!(cx.timers.is_set(&Timer::Link(link.id)), "a test without an end");
            }
            if link.carries_floods() {
                let twice = self.flooding().take(neighbors).any(|earlier| earlier.peer == link.peer);
                debug_assert!(!twice, "two links to {}", link.peer.short());
                neighbors += 1;
            }
        }
        let most = cx.config.dialable_high + HEALING_MAX;
        debug_assert!(self.overlay().count() <= most, "{neighbors} neighbors of {most}");
        debug_assert!(
            neighbors == 0 || cx.suspension != Suspension::Suspended,
            "neighbors of a suspended node"
        );
        debug_assert!(neighbors == 0 || !cx.is_closing(), "neighbors of a node that left");
        let present = self.iter().filter(|link| link.is_present()).count();
        debug_assert!(neighbors <= present, "neighbors that the application does not know");
    }
}

#[cfg(test)]
mod tests;
