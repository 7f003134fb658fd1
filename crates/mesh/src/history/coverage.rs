//! Tracks whether the answers to one history request are complete. Each neighbor answers with a list of its
//! retained messages, but a list may be truncated or may never arrive.

use std::collections::BTreeSet;

use crate::input::LinkId;

/// Completeness of the answers to one history request.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    custodian_answered: bool,
    custodian_lost: bool,
    any_custodian_answered: bool,
    /// The neighbors whose list of retained messages was truncated, and so may omit unread messages. `None`
    /// stands for this node's own list.
    truncated: BTreeSet<Option<LinkId>>,
    overflowed: bool,
}

impl Coverage {
    /// Records an answer from a custodian, even one that has just joined.
    pub(super) const fn note_any_custodian_answer(&mut self) {
        self.any_custodian_answered = true;
    }

    pub(super) const fn has_any_custodian_answer(&self) -> bool {
        self.any_custodian_answered
    }

    /// Records an answer from an established custodian, meaning one that has not just joined the mesh.
    pub(super) const fn note_custodian_answer(&mut self) {
        self.custodian_answered = true;
    }

    /// Records that the link to a custodian closed before it answered.
    pub(super) const fn note_custodian_lost(&mut self) {
        self.custodian_lost = true;
    }

    /// Records that a neighbor's list of retained messages (this node's, for `None`) omits its oldest
    /// entries.
    pub(super) fn note_truncated_list(&mut self, of: Option<LinkId>) {
        self.truncated.insert(of);
    }

    /// Stops treating a neighbor's list of retained messages as truncated.
    ///
    /// Called if the list includes a range that the subscriber has already read. The omitted entries are
    /// older than that range, so the subscriber has read them too.
    pub(super) fn note_read_stream(&mut self, of: Option<LinkId>) {
        self.truncated.remove(&of);
    }

    pub(super) fn forget_link(&mut self, link: LinkId) {
        self.overflowed |= self.truncated.remove(&Some(link));
    }

    /// Records that a listed stream or value was ignored because the request has reached its size limit.
    pub(super) const fn note_overflow(&mut self) {
        self.overflowed = true;
    }

    pub(super) const fn has_custodian_answer(&self) -> bool {
        self.custodian_answered
    }

    pub(super) const fn lost_all_custodians(&self) -> bool {
        self.custodian_lost && !self.custodian_answered
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.overflowed || !self.truncated.is_empty()
    }
}
