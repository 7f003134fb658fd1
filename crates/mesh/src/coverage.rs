//! Whether the lists that neighbors sent for one history cover all there is.

/// What is known of the answers to one history request.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    custodian_answered: bool,
    custodian_lost: bool,
    list_truncated: bool,
    reaches_cursor: bool,
    overflowed: bool,
}

impl Coverage {
    pub(crate) const fn note_custodian_answer(&mut self) {
        self.custodian_answered = true;
    }

    /// The link to a custodian closed before it answered.
    pub(crate) const fn note_custodian_lost(&mut self) {
        self.custodian_lost = true;
    }

    /// A list omits its oldest entries.
    pub(crate) const fn note_truncated_list(&mut self) {
        self.list_truncated = true;
    }

    /// A listed stream was read to its end already, so the older entries of a list were too.
    pub(crate) const fn note_read_stream(&mut self) {
        self.reaches_cursor = true;
    }

    /// This node had no room for something that was listed.
    pub(crate) const fn note_overflow(&mut self) {
        self.overflowed = true;
    }

    pub(crate) const fn has_custodian_answer(&self) -> bool {
        self.custodian_answered
    }

    pub(crate) const fn lost_all_custodians(&self) -> bool {
        self.custodian_lost && !self.custodian_answered
    }

    pub(crate) const fn is_truncated(&self) -> bool {
        self.overflowed || (self.list_truncated && !self.reaches_cursor)
    }
}
