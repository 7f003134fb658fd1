//! Whether the lists that neighbors sent for one history cover all there is.

use std::collections::BTreeSet;

use crate::input::LinkId;

/// What is known of the answers to one history request.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    custodian_answered: bool,
    custodian_lost: bool,
    staying_answered: bool,
    /// Lists that omit entries which may be unread, by open link; `None` is this node's own.
    truncated: BTreeSet<Option<LinkId>>,
    overflowed: bool,
}

impl Coverage {
    /// A member that stays answered, though it may have just joined.
    pub(super) const fn note_staying_answer(&mut self) {
        self.staying_answered = true;
    }

    pub(super) const fn has_staying_answer(&self) -> bool {
        self.staying_answered
    }

    /// A custodian answered that was in the mesh before.
    pub(super) const fn note_custodian_answer(&mut self) {
        self.custodian_answered = true;
    }

    /// The link to a custodian closed before it answered.
    pub(super) const fn note_custodian_lost(&mut self) {
        self.custodian_lost = true;
    }

    /// A list omits its oldest entries.
    pub(super) fn note_truncated_list(&mut self, of: Option<LinkId>) {
        self.truncated.insert(of);
    }

    /// A listed stream was read to its end already, so the older entries of a list were too.
    pub(super) fn note_read_stream(&mut self, of: Option<LinkId>) {
        self.truncated.remove(&of);
    }

    pub(super) fn forget_link(&mut self, link: LinkId) {
        self.overflowed |= self.truncated.remove(&Some(link));
    }

    /// This node had no room for something that was listed.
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
