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

/// Maximum number of times that a neighbor can have the timelines of an ever longer absence sent in quick succession.
const ABSENCES_MAX: u8 = 4;

/// Whether a new neighbor was joining, returning or already connected to the mesh when its link came up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Arrival {
    /// The neighbor is joining, and has no baseline (the stream positions at its join) yet.
    Joining,
    /// The neighbor or this node is reconnecting after having been unreachable.
    Returning,
    /// The neighbor is not joining, yet this node has never known it. It may have joined in another partition.
    Unknown,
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

/// The times from which a neighbor may have missed the messages of ended streams.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Missed {
    /// For the streams in the stream table.
    pub(crate) recent: Moment,
    /// For dormant streams, which are too many to send without a known absence.
    pub(crate) dormant: Option<Moment>,
}

/// The role and uptime that a neighbor has reported in its status frames. A neighbor that lacks the custody
/// feature sends no such frames, and is treated as a custodian.
#[derive(Debug, Default)]
pub(crate) struct NeighborStatus {
    arrival: Arrival,
    /// This node's own absence, and the time since the neighbor failed.
    separations: Vec<Separation>,
    /// The latest time at which the neighbor may have joined.
    joined_by: Option<Moment>,
    forgotten: Option<Moment>,
    /// The start of the longest absence that the neighbor has claimed, and when it did.
    absent: Option<(Moment, Time)>,
    absences: u8,
    /// The start of the longest absence that this node claims towards the neighbor.
    claimed: Option<Moment>,
    /// The start of the longest absence that the neighbor has answered.
    answered: Option<Moment>,
    message_max: Option<u64>,
    was_offline: bool,
    transient: bool,
    leaving: bool,
}

impl NeighborStatus {
    pub(crate) fn new(arrival: Arrival, separations: Vec<Separation>) -> Self {
        let claimed = separations.iter().map(|separation| separation.since).min();
        Self { arrival, separations, claimed, ..Self::default() }
    }

    /// Applies a status frame. Returns what the neighbor may have missed, unless it was told of that before.
    pub(crate) fn update(&mut self, now: Time, status: PeerStatus) -> Option<Missed> {
        (self.transient, self.leaving) = (!status.custodian, status.leaving);
        self.forgotten = status.forgotten_age.map(|age| Moment::at(now).minus(age));
        self.message_max = status.message_max;
        self.was_offline = status.was_offline;
        let answered = status.answered_age.map(|age| Moment::at(now).minus(age));
        self.answered = self.answered.into_iter().chain(answered).min();
        let first = self.joined_by.is_none();
        self.joined_by.get_or_insert(Moment::at(now).minus(status.uptime));

        // Releases up to 0.4.0 do not say since when they were offline.
        let age = status.missed_age.or((first && status.was_offline).then_some(status.uptime));
        let is_longer = age.is_some_and(|age| self.note_absence(now, Moment::at(now).minus(age)));
        if is_longer || (first && self.arrival != Arrival::Connected) { self.missed() } else { None }
    }

    /// Returns what the neighbor may have missed, once it has sent a status.
    pub(crate) fn missed(&self) -> Option<Missed> {
        let recent = self.needs_since()?;
        let apart_since = match self.arrival {
            Arrival::Unknown => Some(recent),
            _ => self.claimed.map(|since| since.max(recent)),
        };
        Some(Missed { recent, dormant: self.absence().into_iter().chain(apart_since).min() })
    }

    /// Records an absence that the neighbor claims. Returns whether it is longer than the earlier ones.
    fn note_absence(&mut self, now: Time, since: Moment) -> bool {
        if self.recent_absence(now).is_none() {
            self.absences = 0;
        }
        let is_longer = self.absences < ABSENCES_MAX && self.absence().is_none_or(|known| since < known);
        if is_longer {
            self.absent = Some((since, now));
            self.absences += 1;
        }
        is_longer
    }

    /// Returns the earliest time at which the absence that the neighbor has claimed may have begun.
    pub(crate) fn absence(&self) -> Option<Moment> {
        self.claimed_absence().map(|since| since.minus(TRANSIT_MAX))
    }

    /// Returns the start of the longest absence that the neighbor has claimed.
    pub(crate) fn claimed_absence(&self) -> Option<Moment> {
        self.absent.map(|(since, _)| since)
    }

    /// Returns the start of an absence that the neighbor has just claimed.
    pub(crate) fn recent_absence(&self, now: Time) -> Option<Moment> {
        let (since, at) = self.absent?;
        (now.since(at) < SEPARATIONS_KEPT).then_some(since)
    }

    /// Returns the time from which the neighbor needs timelines, for itself or for another node.
    pub(crate) fn needs_since(&self) -> Option<Moment> {
        self.absence().into_iter().chain(self.joined()).min()
    }

    /// Extends the absence that this node claims towards the neighbor back to `since`.
    pub(crate) fn claim(&mut self, since: Moment) {
        self.claimed = Some(self.claimed.map_or(since, |claimed| claimed.min(since)));
    }

    pub(crate) const fn claimed(&self) -> Option<Moment> {
        self.claimed
    }

    pub(crate) fn has_claimed(&self, since: Moment) -> bool {
        self.claimed.is_some_and(|claimed| claimed <= since)
    }

    /// Returns whether the neighbor has told this node of all that it may have missed since `since`.
    pub(crate) fn has_answered(&self, since: Moment) -> bool {
        self.answered.is_some_and(|answered| answered <= since)
    }

    /// Returns whether the neighbor certainly joined before `moment`.
    pub(crate) fn joined_before(&self, moment: Moment) -> bool {
        self.joined().is_some_and(|joined| joined < moment.minus(TRANSIT_MAX))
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

    /// Returns whether the link is new, and ends a separation from the neighbor that included `moment`.
    pub(crate) fn was_apart_at(&self, link_age: Duration, moment: Moment) -> bool {
        let since = self.missed().and_then(|missed| missed.dormant);
        link_age < SEPARATIONS_KEPT && since.is_some_and(|since| since <= moment)
    }

    /// Returns the earliest time at which the neighbor may have joined.
    pub(crate) fn joined(&self) -> Option<Moment> {
        self.joined_by.map(|joined| joined.minus(TRANSIT_MAX))
    }

    /// Returns the time of the newest message that the neighbor has forgotten.
    pub(crate) const fn forgotten(&self) -> Option<Moment> {
        self.forgotten
    }

    pub(crate) fn is_joining(&self) -> bool {
        self.arrival == Arrival::Joining
    }

    /// Returns whether the neighbor has stated that it refuses a message of `size` bytes that is sent in chunks.
    pub(crate) fn refuses(&self, size: usize) -> bool {
        self.message_max.is_some_and(|max| size as u64 > max)
    }

    /// Returns whether the neighbor had no neighbors shortly before its last status.
    pub(crate) const fn was_offline(&self) -> bool {
        self.was_offline
    }

    pub(crate) const fn is_custodian(&self) -> bool {
        !self.transient
    }

    /// Returns the time by which the neighbor had joined, if it has reported that it is a custodian.
    pub(crate) fn keeps_messages_since(&self) -> Option<Moment> {
        self.joined_by.filter(|_| !self.transient)
    }

    pub(crate) const fn is_leaving(&self) -> bool {
        self.leaving
    }
}
