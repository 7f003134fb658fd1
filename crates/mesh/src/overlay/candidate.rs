//! One entry of the passive view: a candidate's addresses and dial backoff.
//!
//! `passive_view` decides which entries are kept.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::limits::NODE_ADDRESSES_MAX;
use peerchannel_wire::{Coordinate, NodeId};

use crate::input::DialId;
use crate::time::Time;

/// The source of a candidate, in ascending order of trust.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// Another member.
    Referral,
    /// The candidate came from a resolver. It stays in the passive view however often dials to it fail.
    Resolver,
    /// The candidate was a neighbor in an earlier run of this node. It stays in the passive view, and is
    /// dialed first when this node has no neighbors.
    Anchor,
}

/// The state of one candidate.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The candidate's addresses. The address that last worked comes first, as long as the candidate still
    /// advertises it.
    pub(super) addresses: Vec<SocketAddr>,
    /// The address at which the candidate last answered.
    pub(super) good: Option<SocketAddr>,
    /// The id of the node that answered a dial, if the candidate was known only by its address.
    pub(super) found: Option<NodeId>,
    /// Whether the candidate has ever been linked.
    pub(super) worked: bool,
    /// Whether another member reports the candidate as dialable.
    pub(super) vouched: bool,
    pub(super) failures: u32,
    pub(super) not_before: Time,
    /// The time before which this node avoids redialing the candidate. It is set when a link to the candidate
    /// is pruned or refused because one end has too many links. This node ignores it while it has too few
    /// links.
    pub(super) spared_until: Time,
    /// The dial in progress, and its start time.
    pub(super) dialing: Option<(DialId, Time)>,
    pub(super) source: Source,
    /// When this node last learned that the candidate was alive, either directly or from a peer's report.
    pub(super) seen: Time,
    /// The age of the latest sighting of the candidate, as of the time `seen`. It is zero if this node
    /// observed the candidate itself, and otherwise the age given in a peer's report.
    pub(super) seen_age: Duration,
    pub(super) coordinate: Option<Coordinate>,
    /// The measured RTT, which takes precedence over any prediction.
    pub(super) measured: Option<Duration>,
}

impl Entry {
    /// Returns the time since the candidate was last known to be alive.
    pub(super) fn age(&self, now: Time) -> Duration {
        now.since(self.seen) + self.seen_age
    }

    /// Returns whether the candidate may be dialed now. `needy` is set if this node has too few links.
    pub(super) fn is_ready(&self, now: Time, needy: bool) -> bool {
        self.dialing.is_none() && self.ready_at(needy) <= now
    }

    /// Replaces the candidate's addresses with a new list. The last working address is always kept: first if
    /// the new list includes it, and otherwise last.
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
