//! Tracking of whether the neighbors' answers to one history request are complete. Each neighbor answers with
//! a list of its retained messages, but a list may be truncated or may never arrive.

use std::collections::BTreeSet;

use crate::input::LinkId;

/// What is known about the completeness of the neighbors' answers to one history request.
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
    /// Records that a custodian answered the history request. The custodian may be one that has only just
    /// joined the mesh.
    pub(super) const fn note_any_custodian_answer(&mut self) {
        self.any_custodian_answered = true;
    }

    pub(super) const fn has_any_custodian_answer(&self) -> bool {
        self.any_custodian_answered
    }

    /// Records that an established custodian answered the history request. A custodian is established unless
    /// it has just joined the mesh.
    pub(super) const fn note_custodian_answer(&mut self) {
        self.custodian_answered = true;
    }

    /// Records that the link to a custodian closed before the custodian answered the history request.
    pub(super) const fn note_custodian_lost(&mut self) {
        self.custodian_lost = true;
    }

    /// Records that a node's list of its retained messages was truncated, and omits the oldest entries. `of`
    /// is the link to that node, or `None` for this node's own list.
    pub(super) fn note_truncated_list(&mut self, of: Option<LinkId>) {
        self.truncated.insert(of);
    }

    /// Records that the truncation of a neighbor's list of retained messages is harmless.
    ///
    /// Called if the list includes a range that the subscriber has already read. A truncated list omits only
    /// older entries, so the subscriber has read the omitted ones too.
    pub(super) fn note_read_stream(&mut self, of: Option<LinkId>) {
        self.truncated.remove(&of);
    }

    pub(super) fn forget_link(&mut self, link: LinkId) {
        self.overflowed |= self.truncated.remove(&Some(link));
    }

    /// Records that the history request ignored a stream or keyed value that a neighbor listed, because the
    /// request had reached its size limit.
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
