//! What all parts of the engine share: the time, the counters, and the effects for the driver.
//!
//! Writes to the mesh are confirmed in numbered batches. A packet that may only be sent once a write is safe
//! carries the *ticket* of the open batch, and waits until that batch is confirmed.

use std::collections::BTreeSet;

use mqtt_proto::TopicFilter;

use super::ids::ConnectionId;
use super::log::Log;
use super::sys::Traffic;
use crate::record::Key;
use crate::stats::BrokerStats;

/// Minimum interval between two warnings of one kind, so that a flood cannot fill the log.
const WARNING_INTERVAL_MS: u64 = 1000;

/// The number of a batch of writes. Ticket 0 is always confirmed.
pub(crate) type Ticket = u64;

/// The driver's number for a job of a consumer group.
pub(crate) type JobId = u64;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Now {
    /// A steady clock, for timeouts.
    pub(crate) ms: u64,
    /// The time since 1970, for what other listeners read.
    pub(crate) wall_ms: u64,
}

/// An order to the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The connection has something to send, or was closed.
    Wake(ConnectionId),
    /// Call `Batches::commit`.
    Commit,
    /// Call `Engine::begin_search` and `Engine::begin_replay`.
    Replay,
    /// List the latest values again, because a listener has appeared that may have older ones.
    Relist,
    Share(TopicFilter, ShareChange),
    AcknowledgeJob(JobId),
    /// Return the job to its group, because no client of this listener can take it.
    ReturnJob(JobId),
}

/// A change of this listener's part in a shared subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShareChange {
    /// No session in the mesh has the subscription, so its group's progress is obsolete.
    Reset,
    /// A member is connected. A group without progress starts at `since_ms`.
    Run { since_ms: u64 },
    /// No member is connected.
    Pause,
}

/// The counters whose events are logged as warnings.
#[derive(Debug, Clone, Copy)]
pub(super) enum Incident {
    Refused,
    Disconnected,
    Rejected,
    Lost(u64),
}

#[derive(Debug, Default)]
pub(super) struct Context {
    pub(super) now: Now,
    pub(super) stats: BrokerStats,
    pub(super) traffic: Traffic,
    pub(super) log: Log,
    effects: Vec<Effect>,
    /// The records to write in the open batch.
    unsaved: BTreeSet<Key>,
    closed: Ticket,
    confirmed: Ticket,
    /// Whether the mesh has refused a record of the open batch.
    pub(super) has_failed_write: bool,
    /// The number of batches that could not be stored.
    pub(super) failures: u64,
    is_commit_due: bool,
    next_warning_ms: [u64; 4],
}

impl Context {
    pub(super) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(super) fn drain_effects(&mut self) -> impl Iterator<Item = Effect> {
        self.effects.drain(..)
    }

    /// Returns the ticket of the open batch, and has the driver close it.
    pub(super) fn ticket(&mut self) -> Ticket {
        if !std::mem::replace(&mut self.is_commit_due, true) {
            self.emit(Effect::Commit);
        }
        self.closed + 1
    }

    /// Has a record written, or deleted, according to the state at the time of the commit.
    pub(super) fn save(&mut self, key: Key) -> Ticket {
        self.unsaved.insert(key);
        self.ticket()
    }

    pub(super) fn next_unsaved(&self) -> Option<Key> {
        self.unsaved.first().copied()
    }

    pub(super) fn note_saved(&mut self, key: Key) {
        self.unsaved.remove(&key);
    }

    pub(super) const fn close_batch(&mut self) -> Ticket {
        self.is_commit_due = false;
        self.closed += 1;
        self.closed
    }

    pub(super) const fn confirm(&mut self, ticket: Ticket) {
        self.confirmed = ticket;
    }

    pub(super) const fn is_confirmed(&self, ticket: Ticket) -> bool {
        ticket <= self.confirmed
    }

    pub(super) const fn is_settled(&self) -> bool {
        !self.is_commit_due && self.confirmed == self.closed
    }

    /// Counts an incident, and logs it. `client` is a client id or an address.
    pub(super) fn report(&mut self, incident: Incident, client: &str, cause: std::fmt::Arguments<'_>) {
        let (index, total, count, what) = match incident {
            Incident::Refused => (0, &mut self.stats.refused, 1, "refused an MQTT connection"),
            Incident::Disconnected => (1, &mut self.stats.disconnected, 1, "disconnected an MQTT client"),
            Incident::Rejected => (2, &mut self.stats.rejected, 1, "rejected an MQTT request"),
            Incident::Lost(count) => (3, &mut self.stats.lost, count, "MQTT messages were lost"),
        };
        *total = total.saturating_add(count);
        if self.now.ms >= self.next_warning_ms[index] {
            self.next_warning_ms[index] = self.now.ms + WARNING_INTERVAL_MS;
            tracing::warn!(?client, total, "{what}: {cause}");
            self.log.note_warning(self.now.wall_ms, format_args!("{what}: {cause} (client {client:?})"));
        } else {
            tracing::debug!(?client, total, "{what}: {cause}");
        }
    }
}
