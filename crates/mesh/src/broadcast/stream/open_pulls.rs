//! The pulls of one stream that neighbors have yet to answer.
//!
//! Links are reliable, so a neighbor that has the messages answers a pull once, however long its queue is. Repeating
//! the pull would queue a second copy, and delay all later answers further.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::Sequence;

use crate::input::LinkId;
use crate::time::Time;

/// Time after which a neighbor that has not answered a pull counts as unresponsive rather than busy (a guess:
/// a slow link of 64 KiB/s carries 320 KiB in that time).
pub(crate) const SERVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The last pull to each neighbor that was known to have the messages. A neighbor that may lack them stays silent if it
/// does, and must be asked again.
#[derive(Debug, Default)]
pub(crate) struct OpenPulls(BTreeMap<LinkId, OpenPull>);

#[derive(Debug)]
struct OpenPull {
    /// The last message that has arrived in answer, and the last one that was pulled.
    answered: Sequence,
    through: Sequence,
    progress: Time,
}

impl OpenPulls {
    /// Records a pull of messages up to `through`. If it extends an open pull, it does not postpone that one's timeout.
    pub(crate) fn note_pull(&mut self, now: Time, link: LinkId, missing: Sequence, through: Sequence) {
        if self.pulled_through(now, link, missing).is_none() {
            self.0.insert(link, OpenPull { answered: missing.previous(), through, progress: now });
        } else if let Some(pull) = self.0.get_mut(&link) {
            pull.through = pull.through.max(through);
        }
    }

    /// Records that a neighbor has sent a batch that ends at `last`.
    pub(super) fn note_copy(&mut self, now: Time, link: LinkId, last: Sequence) {
        if let Some(pull) = self.0.get_mut(&link).filter(|pull| pull.answered < last && last <= pull.through)
        {
            pull.answered = last;
            pull.progress = now;
        }
    }

    /// Returns the last message of a neighbor's open pull, if its answer to `missing` is still to come.
    pub(crate) fn pulled_through(&self, now: Time, link: LinkId, missing: Sequence) -> Option<Sequence> {
        let pull = self.0.get(&link)?;
        let is_open = pull.answered < missing && missing <= pull.through;
        (is_open && now.since(pull.progress) < SERVE_TIMEOUT).then_some(pull.through)
    }

    /// Returns whether a neighbor other than `link` is still to answer a pull of `missing`.
    pub(crate) fn is_open_elsewhere(&self, now: Time, link: LinkId, missing: Sequence) -> bool {
        self.0.keys().any(|other| *other != link && self.pulled_through(now, *other, missing).is_some())
    }

    pub(super) fn remove(&mut self, link: LinkId) {
        self.0.remove(&link);
    }
}
