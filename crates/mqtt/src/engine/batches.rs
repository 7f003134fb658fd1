//! The writing of records into the mesh, in the batches that replies wait for.

use prost::Message as _;

use super::context::{Context, Ticket};
use super::publisher::{Publisher, Rejection, Uplink};
use super::sessions::Sessions;
use super::status::Status;
use crate::record::{Claim, Key, Run};

/// The view of the engine for the task that commits.
pub(crate) struct Batches<'a, U> {
    pub(super) cx: &'a mut Context,
    pub(super) sessions: &'a mut Sessions,
    pub(super) publisher: &'a mut Publisher<U>,
    pub(super) status: &'a Status,
    pub(super) run: Run,
}

impl<U: Uplink> Batches<'_, U> {
    /// Writes the records of the open batch, and closes it. Returns its ticket and whether the mesh has accepted
    /// all of it, or `None` if the mesh is busy.
    pub(crate) fn commit(&mut self) -> Option<(Ticket, bool)> {
        while let Some(claim) = self.sessions.claims().front().map(Claim::encode_to_vec) {
            self.write(None, claim)?;
            self.sessions.claims().pop_front();
        }
        while let Some(key) = self.cx.next_unsaved() {
            let is_own = key == Key::Listener(self.run);
            if let Some(value) =
                if is_own { Some(self.status.record().encode_to_vec()) } else { self.sessions.record(key) }
            {
                let is_deletion = value.is_empty();
                self.write(Some(key), value)?;
                self.sessions.count_deletions(is_deletion);
            }
            self.cx.note_saved(key);
        }
        Some((self.cx.close_batch(), !std::mem::take(&mut self.cx.has_failed_write)))
    }

    fn write(&mut self, key: Option<Key>, value: Vec<u8>) -> Option<()> {
        match self.publisher.uplink().write(key, value.into()) {
            Ok(()) => {}
            Err(Rejection::Busy | Rejection::Crowded) => return None,
            Err(
                Rejection::Refused(_, problem) | Rejection::Full(problem) | Rejection::Oversized(problem),
            ) => {
                tracing::warn!(key = key.map(Key::encode), "cannot save an MQTT record: {problem}");
                self.cx.has_failed_write = true;
            }
        }
        Some(())
    }

    /// Has the open batch closed, and returns its ticket.
    pub(crate) fn ticket(&mut self) -> Ticket {
        self.cx.ticket()
    }

    pub(crate) const fn is_confirmed(&self, ticket: Ticket) -> bool {
        self.cx.is_confirmed(ticket)
    }

    /// Returns the number of batches that could not be stored.
    pub(crate) const fn failures(&self) -> u64 {
        self.cx.failures
    }

    /// Returns whether everything that was written is confirmed.
    pub(crate) fn is_settled(&self) -> bool {
        self.cx.is_settled() && !self.publisher.has_wills()
    }
}
