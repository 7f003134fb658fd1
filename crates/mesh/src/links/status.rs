//! The role and uptime that a neighbor has reported.

use std::time::Duration;

use peerchannel_wire::PeerStatus;

use crate::context::Moment;
use crate::time::Time;

/// A status may have been in transit this long, which makes its sender look younger (the default
/// connect timeout). The margin only costs timelines that the neighbor turns out not to need.
const TRANSIT_MAX: Duration = Duration::from_secs(10);

/// The situation of a new neighbor when its link came up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Arrival {
    /// The neighbor has no baseline yet.
    Joining,
    /// The neighbor or this node was unreachable.
    Returning,
    /// The neighbor was connected to the same mesh throughout.
    #[default]
    Connected,
}

/// One neighbor's status. A neighbor without the custody feature sends none and counts as a custodian.
#[derive(Debug, Default)]
pub(crate) struct NeighborStatus {
    arrival: Arrival,
    /// The time since which this node may have been partitioned from the neighbor.
    partitioned_since: Option<Moment>,
    joined: Option<Moment>,
    transient: bool,
    leaving: bool,
}

impl NeighborStatus {
    pub(crate) fn new(arrival: Arrival, partitioned_since: Option<Moment>) -> Self {
        Self { arrival, partitioned_since, ..Self::default() }
    }

    /// Applies a status frame. Returns whether the neighbor must now be sent timelines of what it may have
    /// missed.
    pub(crate) fn update(&mut self, now: Time, status: PeerStatus) -> bool {
        (self.transient, self.leaving) = (!status.custodian, status.leaving);
        let first = self.joined.is_none();
        self.joined.get_or_insert(Moment::at(now).minus(status.uptime).minus(TRANSIT_MAX));
        first && (status.was_offline || self.arrival != Arrival::Connected)
    }

    /// Returns whether the neighbor has expired messages from the time when the two were partitioned. Returns
    /// `true` at most once.
    pub(super) fn expired_while_partitioned(&mut self, now: Time, status: PeerStatus) -> bool {
        let forgotten = status.forgotten_age.map(|age| Moment::at(now).minus(age));
        self.partitioned_since.take().is_some_and(|since| forgotten >= Some(since))
    }

    /// Returns the earliest time at which the neighbor may have joined.
    pub(crate) const fn joined(&self) -> Option<Moment> {
        self.joined
    }

    pub(crate) fn is_joining(&self) -> bool {
        self.arrival == Arrival::Joining
    }

    pub(crate) const fn is_custodian(&self) -> bool {
        !self.transient
    }

    pub(crate) const fn is_leaving(&self) -> bool {
        self.leaving
    }
}
