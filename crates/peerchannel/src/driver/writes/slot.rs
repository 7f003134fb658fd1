//! This node's latest write of one key, and how far its stamp was checked. No I/O.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_store::ValueStamp;
use tokio::sync::RwLock;
use tokio::time::Instant;

use super::precedence::Precedence;
use super::rivals::Rival;
use crate::driver::command::Accepted;
use crate::platform::SleepClock;

/// A confirmation that is asked for later than this describes the past, and a doubt does not repeat its write.
const PROMPT: Duration = Duration::from_secs(1);

/// Shared by the handles of all writes of one key. Only the latest one may be published again.
#[derive(Debug, Default)]
pub(super) struct Slot {
    state: Mutex<State>,
    /// Held for reading by the application's writes, and for writing while one is published again.
    pub(super) order: RwLock<()>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The number of the last write that was not refused. Above that of `latest` if its caller gave up.
    pub(super) begun: u64,
    pub(super) latest: Option<Write>,
    pub(super) checked: Option<Checked>,
    /// A confirmation has been asked for since the last check.
    pub(super) is_demanded: bool,
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) payload: Bytes,
    pub(super) accepted: Accepted,
    pub(super) dating: Dating,
    /// The application waits for a confirmation.
    pub(super) is_awaited: bool,
    /// A rival of unknown precedence, which was left to the confirmation.
    pub(super) doubt: Option<ValueStamp>,
    pub(super) was_outranked: bool,
}

/// The circumstances in which a write was stamped.
#[derive(Debug)]
pub(super) struct Dating {
    /// The stamp, or a lower one.
    pub(super) stamp_ms: u64,
    pub(super) at: Instant,
    pub(super) wall_ms: u64,
    pub(super) sleep: SleepClock,
    pub(super) slept: Duration,
    /// The value clock was synced.
    pub(super) was_synced: bool,
}

/// The writes up to a number need not be published again.
#[derive(Debug)]
pub(super) struct Checked {
    pub(super) through: u64,
    /// How many archives were heard.
    pub(super) archives: usize,
    /// The message that supersedes their earlier values.
    pub(super) message: Accepted,
    /// Only this node has vouched for a stamp that was made without the value clock.
    pub(super) is_provisional: bool,
}

/// What follows from a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Stands,
    Republish,
    /// It is checked again if a confirmation is asked for.
    Undecided,
}

impl Slot {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The check that covers a write, if it heard so many archives.
    pub(super) fn check_of(&self, number: u64, archives: usize) -> Option<&Checked> {
        self.checked.as_ref().filter(|checked| checked.through >= number && checked.archives >= archives)
    }

    pub(super) fn note_awaited(&mut self, now: Instant) {
        self.is_demanded = true;
        if let Some(Write { dating, is_awaited, .. }) = &mut self.latest {
            *is_awaited |= !dating.was_synced || now <= dating.at + PROMPT;
        }
    }

    /// Decides about the write with a number. One that was overwritten meanwhile needs another check.
    pub(super) fn judge(&mut self, number: u64, rival: Option<Rival>) -> Verdict {
        let Some(Rival { stamp, precedence }) = rival else { return Verdict::Stands };
        let Some(write) = self.latest.as_mut().filter(|write| write.number == number) else {
            return if precedence == Precedence::Later { Verdict::Stands } else { Verdict::Undecided };
        };
        // A value that has appeared since the last check is later than the write.
        let is_new = write.doubt.is_some_and(|doubt| stamp.supersedes(&doubt));
        let verdict = match precedence {
            Precedence::Earlier => Verdict::Republish,
            Precedence::Later => Verdict::Stands,
            Precedence::Unknown if is_new => Verdict::Stands,
            Precedence::Unknown if write.is_awaited => Verdict::Republish,
            Precedence::Unknown if write.dating.was_synced => Verdict::Stands,
            Precedence::Unknown => Verdict::Undecided,
        };
        match verdict {
            Verdict::Republish => write.was_outranked = true,
            Verdict::Undecided => write.doubt = Some(stamp),
            Verdict::Stands => {}
        }
        verdict
    }
}

impl Write {
    /// Whether its stamp is good as far as this node knows, which has to do when nobody can be asked.
    pub(super) const fn is_trusted(&self) -> bool {
        self.dating.was_synced && !self.was_outranked
    }

    /// The message as the core has accepted it, unless it still waits in the outbox.
    pub(super) fn sent(&self) -> Option<Accepted> {
        self.accepted
            .queued
            .as_ref()
            .map_or_else(|| Some(self.accepted.clone()), |sent| sent.borrow().clone())
    }

    pub(super) fn is_committed(&self) -> bool {
        self.sent().is_some_and(|Accepted { commitment, position, .. }| {
            commitment.is_none_or(|commitment| commitment.borrow().through >= position)
        })
    }
}
