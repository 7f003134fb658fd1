//! Labels for the connected sets of full members, from which a selective member learns whether its neighbors can
//! reach each other without it.
//!
//! The label of a set is its oldest member, the *root*. Full members agree on it by distance vectors, as in RIP
//! (RFC 2453): the label of a root that they can no longer reach counts up to [`DISTANCE_MAX`], and disappears. A
//! selective member never passes a label on to a full one, even while it stands in. So the labels show when it can stop.

use std::time::Duration;

use peerchannel_wire::{BackboneLabel, Epoch, Extension, Features, NodeId};

use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::links::{Link, Links, PerLink};
use crate::time::Time;

/// The distance at which a root counts as unreachable. It is three times the diameter of a mesh of 10,000. A longer
/// backbone has several labels, and the selective members between them stand in.
const DISTANCE_MAX: u32 = 24;

/// Minimum interval between two labels on a link.
const PAUSE: Duration = Duration::from_millis(20);

/// The labels that this node and its neighbors have told each other.
#[derive(Debug, Default)]
pub(crate) struct Backbone {
    /// Whether the mesh is known to have had a selective member.
    is_active: bool,
    peers: PerLink<Neighbor>,
}

#[derive(Debug, Default)]
struct Neighbor {
    received: BackboneLabel,
    sent: Option<BackboneLabel>,
    quiet_until: Time,
}

impl Backbone {
    pub(crate) fn on_label(&mut self, link: &Link, label: BackboneLabel) {
        self.is_active = true;
        self.peers.of_mut(link).received = label;
    }

    /// Sends this node's label to the neighbors that do not have it.
    pub(crate) fn announce(&mut self, cx: &mut Context, links: &Links, now: Time) {
        if !self.is_active && !cx.config.selective {
            return;
        }
        let (for_full, for_selective) = self.own_labels(cx, links);
        for link in links.flooding().filter(|link| link.features.contains(Features::SELECTION)) {
            let label = if link.selection.is_some() { for_selective } else { for_full };
            let neighbor = self.peers.of_mut(link);
            if neighbor.sent == Some(label) {
                continue;
            }
            if now < neighbor.quiet_until {
                cx.timers.set_by(Timer::Selection, neighbor.quiet_until);
                continue;
            }
            neighbor.sent = Some(label);
            neighbor.quiet_until = now + PAUSE;
            links.send_extension(cx, link.id, &Extension::Backbone(label));
        }
    }

    /// Returns the neighbors of this selective node that are not known to be in or next to the same set of full
    /// members as it. If it is next to none, those are all of them.
    pub(super) fn strangers<'a>(&'a self, links: &'a Links) -> impl Iterator<Item = &'a Link> {
        let own = self.attachment(links);
        links.flooding().filter(move |link| own.is_none() || self.root_of(link) != own)
    }

    /// Returns whether a neighbor has a full custodian among its own neighbors.
    pub(super) fn has_custodian_behind(&self, link: &Link) -> bool {
        self.peers.of(link).received.has_custodian
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.peers.remove(id);
    }

    /// Panics in a debug build if a label has outlived its link.
    pub(crate) fn check(&self, links: &Links) {
        self.peers.check(links);
    }

    /// Returns what this node tells full neighbors, and what it tells selective ones. The empty label that a full
    /// member gets from a selective one only makes it take part.
    fn own_labels(&self, cx: &Context, links: &Links) -> (BackboneLabel, BackboneLabel) {
        let mut for_full = BackboneLabel::default();
        let mut for_selective = BackboneLabel::default();
        if cx.config.selective {
            for_selective.root = self.attachment(links);
            return (for_full, for_selective);
        }
        let (root, distance) = full_neighbors(links)
            .map(|link| self.peers.of(link).received)
            .filter(|label| label.distance < DISTANCE_MAX)
            .filter_map(|label| Some((label.root?, label.distance + 1)))
            .fold(((cx.me.epoch, cx.me.node), 0), Ord::min);
        for_full.root = Some(root);
        for_full.distance = distance;
        for_selective.root = Some(root);
        for_selective.has_custodian = full_neighbors(links).any(|link| link.status.is_custodian());
        (for_full, for_selective)
    }

    /// Returns the oldest root among the full neighbors of this selective member.
    fn attachment(&self, links: &Links) -> Option<(Epoch, NodeId)> {
        full_neighbors(links).filter_map(|link| self.root_of(link)).min()
    }

    fn root_of(&self, link: &Link) -> Option<(Epoch, NodeId)> {
        self.peers.of(link).received.root
    }
}

fn full_neighbors(links: &Links) -> impl Iterator<Item = &Link> {
    links.flooding().filter(|link| link.selection.is_none())
}
