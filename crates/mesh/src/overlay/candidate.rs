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
    /// A resolver. The candidate is retained however often its dials fail.
    Resolver,
    /// An earlier run of this node. The candidate is retained, and dialed first when the node has no
    /// neighbors.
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
    /// The end of the backoff after a link was pruned or refused because one end had too many links. This
    /// node ignores the backoff while it has too few links.
    pub(super) spared_until: Time,
    /// The dial in progress, and its start time.
    pub(super) dialing: Option<(DialId, Time)>,
    pub(super) source: Source,
    /// When this node last learned that the candidate was alive, either directly or from a peer's report.
    pub(super) seen: Time,
    /// How long before `seen` the candidate was actually observed alive. Nonzero if the information came from
    /// a peer's report.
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
