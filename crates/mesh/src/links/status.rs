//! The role and uptime that a neighbor has reported.

use std::time::Duration;

use peerchannel_wire::PeerStatus;

use crate::context::Moment;
use crate::time::Time;

/// Maximum transit time assumed for a neighbor's status frame, equal to the default connect timeout.
///
/// This node computes the neighbor's join time from the uptime in that frame. The frame's transit time makes
/// the result too late, so this node subtracts this margin. The result may then be too early. That is
/// harmless: the neighbor is merely sent publish times of messages (timelines) that it does not need.
const TRANSIT_MAX: Duration = Duration::from_secs(10);

/// Time after a link is established in which its neighbor's status can reveal a loss.
pub(crate) const SEPARATIONS_KEPT: Duration = Duration::from_secs(60);

/// Whether a new neighbor was joining, returning or already connected to the mesh when its link came up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Arrival {
    /// The neighbor is joining, and has no baseline (the stream positions at its join) yet.
    Joining,
    /// The neighbor or this node is reconnecting after having been unreachable.
    Returning,
    /// The neighbor was already a member, and had not lost its connection to the mesh.
    #[default]
    Connected,
}

/// A period in which this node may have been partitioned from a neighbor.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Separation {
    pub(crate) since: Moment,
    pub(crate) until: Option<Moment>,
}

impl Separation {
    fn contains(self, moment: Moment) -> bool {
        self.since <= moment && self.until.is_none_or(|until| moment <= until)
    }
}

/// The role and uptime that a neighbor has reported in its status frames. A neighbor that lacks the custody
/// feature sends no such frames, and is treated as a custodian.
#[derive(Debug, Default)]
pub(crate) struct NeighborStatus {
    arrival: Arrival,
    /// This node's own absence, and the time since the neighbor failed.
    separations: Vec<Separation>,
    joined: Option<Moment>,
    forgotten: Option<Moment>,
    transient: bool,
    leaving: bool,
}

impl NeighborStatus {
    pub(crate) fn new(arrival: Arrival, separations: Vec<Separation>) -> Self {
        Self { arrival, separations, ..Self::default() }
    }

    /// Applies a status frame. Returns whether the neighbor may have missed messages. If so, this node must
    /// send it the publish times (timelines) of its streams.
    pub(crate) fn update(&mut self, now: Time, status: PeerStatus) -> bool {
        (self.transient, self.leaving) = (!status.custodian, status.leaving);
        self.forgotten = status.forgotten_age.map(|age| Moment::at(now).minus(age));
        let first = self.joined.is_none();
        self.joined.get_or_insert(Moment::at(now).minus(status.uptime).minus(TRANSIT_MAX));
        first && (status.was_offline || self.arrival != Arrival::Connected)
    }

    /// Returns whether the neighbor's `status` shows that it has discarded messages from a period in which it
    /// was partitioned from this node. This node may have missed those messages. Returns `true` at most once.
    pub(super) fn expired_while_partitioned(
        &mut self,
        now: Time,
        link_age: Duration,
        status: PeerStatus,
    ) -> bool {
        if link_age >= SEPARATIONS_KEPT {
            self.separations.clear();
        }
        for separation in &mut self.separations {
            separation.until.get_or_insert(Moment::at(now));
        }
        let Some(age) = status.forgotten_age else { return false };
        let forgotten = Moment::at(now).minus(age);
        let is_missed = self.separations.iter().any(|separation| separation.contains(forgotten));
        if is_missed {
            self.separations.clear();
        }
        is_missed
    }

    /// Returns the earliest time at which the neighbor may have joined.
    pub(crate) const fn joined(&self) -> Option<Moment> {
        self.joined
    }

    /// Returns the time of the newest message that the neighbor has forgotten.
    pub(crate) const fn forgotten(&self) -> Option<Moment> {
        self.forgotten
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
