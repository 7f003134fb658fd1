//! One entry of the passive view: what is known of a candidate, and when to dial it again.
//!
//! `passive_view` decides which entries are kept.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::limits::NODE_ADDRESSES_MAX;
use peerchannel_wire::{Coordinate, NodeId};

use crate::input::DialId;
use crate::time::Time;

/// Who named a candidate; a later one is the better witness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// Another member.
    Referral,
    /// A resolver: kept however often it fails.
    Resolver,
    /// This node itself, in an earlier run: kept, and tried first by a node without neighbors.
    Anchor,
}

/// What is known of one candidate.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The last good one first, as long as it is named.
    pub(super) addresses: Vec<SocketAddr>,
    /// Where it last answered.
    pub(super) good: Option<SocketAddr>,
    /// Who answered at a place.
    pub(super) found: Option<NodeId>,
    /// It was linked once.
    pub(super) worked: bool,
    /// Another member says that it can be dialed.
    pub(super) vouched: bool,
    pub(super) failures: u32,
    pub(super) not_before: Time,
    /// Until when it is left alone although it would answer: one of the two had too many links.
    /// A node that has too few dials it all the same.
    pub(super) spared_until: Time,
    /// Since when it is being dialed.
    pub(super) dialing: Option<(DialId, Time)>,
    pub(super) source: Source,
    /// When it was last known to be there.
    pub(super) seen: Time,
    /// How long ago that was when it was heard.
    pub(super) seen_age: Duration,
    pub(super) coordinate: Option<Coordinate>,
    /// What a trial of it measured: better than any prediction.
    pub(super) measured: Option<Duration>,
}

impl Entry {
    /// How long ago it was last known to be there.
    pub(super) fn age(&self, now: Time) -> Duration {
        now.since(self.seen) + self.seen_age
    }

    /// Whether it may be dialed now; `needy`: by a node that has too few links.
    pub(super) fn is_ready(&self, now: Time, needy: bool) -> bool {
        self.dialing.is_none() && self.ready_at(needy) <= now
    }

    /// Takes what a resolver says now, but keeps the address that worked: first if it is still
    /// named, else last.
    pub(super) fn replace_addresses(&mut self, addresses: Vec<SocketAddr>) {
        self.addresses = addresses;
        let Some(good) = self.good else { return };
        if let Some(index) = self.addresses.iter().position(|address| *address == good) {
            self.addresses[..=index].rotate_right(1);
        } else {
            self.addresses.truncate(NODE_ADDRESSES_MAX - 1);
            self.addresses.push(good);
        }
    }

    pub(super) fn ready_at(&self, needy: bool) -> Time {
        if needy { self.not_before } else { self.not_before.max(self.spared_until) }
    }
}
