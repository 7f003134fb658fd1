//! The `links` files.

mod closing;
mod handshake;
mod link;
mod per_link;
mod ping;
mod status;
mod updates;
mod vivaldi;

pub(crate) use self::closing::Closed;
pub(crate) use self::handshake::{DuplicateVerdict, HEALING, HEALING_MAX, LINKS_MAX};
pub(crate) use self::link::{Level, Link, LinkState, Links};
pub(crate) use self::per_link::PerLink;
pub(crate) use self::status::{Arrival, NeighborStatus};
pub(crate) use self::vivaldi::Place;
use crate::context::{Suspension, Timer};
use crate::node::Node;

impl Node {
    /// Stops a debug build if the link table breaks a rule of docs/protocol.md section 3.
    pub(crate) fn check_links(&self) {
        debug_assert!(self.links.len() <= LINKS_MAX, "{} links", self.links.len());
        let mut neighbors = 0;
        for link in self.links.iter() {
            debug_assert!(link.peer != self.me.node, "a link to oneself");
            debug_assert!(!link.is_up() || link.epoch.is_some(), "an up link of no epoch");
            if let LinkState::Testing { old, .. } = &link.state {
                debug_assert!(*old != link.id, "a link tests itself");
                debug_assert!(self.timers.is_set(&Timer::Link(link.id)), "a test without an end");
            }
            if link.carries_floods() {
                let twice = self.links.flooding().take(neighbors).any(|earlier| earlier.peer == link.peer);
                debug_assert!(!twice, "two links to {}", link.peer.short());
                neighbors += 1;
            }
        }
        let most = self.config.dialable_high + HEALING_MAX;
        debug_assert!(neighbors <= most, "{neighbors} neighbors of {most}");
        debug_assert!(
            neighbors == 0 || self.suspension != Suspension::Suspended,
            "neighbors of a suspended node"
        );
        debug_assert!(neighbors == 0 || !self.is_closing(), "neighbors of a node that left");
        let present = self.links.iter().filter(|link| link.is_present()).count();
        debug_assert!(neighbors <= present, "neighbors that the application does not know");
    }
}
