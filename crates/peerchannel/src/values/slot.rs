//! This node's latest write of one key, and the state of the check for values that supersede it. No I/O.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_mesh::Unsent;
use peerchannel_runtime::time::Instant;
use peerchannel_store::ValueStamp;
use tokio::sync::RwLock;

use super::precedence::Precedence;
use super::rivals::Rival;
use crate::host::Accepted;
use crate::platform::SleepClock;

/// How soon after a write the application must request confirmation to count as waiting for the write to take
/// effect. A later request is treated as a mere status query.
///
/// The difference matters if a conflicting value supersedes the write and the order of the two cannot be
/// determined. The write is then republished only if the application is waiting for it.
const CONFIRM_WINDOW: Duration = Duration::from_secs(1);

/// The state shared by all write handles of one key. Only the latest write may be republished.
#[derive(Debug, Default)]
pub(super) struct Slot {
    state: Mutex<State>,
    /// Keeps a republish from racing with a new write of the key. The application's writes take the read
    /// lock, and a republish takes the write lock.
    pub(super) order: RwLock<()>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The serial number of the last write of this key that the application started and that was not refused.
    /// It exceeds the number of the write in `latest` if the application cancelled that last write.
    pub(super) begun: u64,
    pub(super) latest: Option<Write>,
    pub(super) checked: Option<Checked>,
    /// Whether the application has requested confirmation of a write, and no check for conflicting values has
    /// confirmed it yet.
    pub(super) is_demanded: bool,
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) message: Unsent,
    pub(super) accepted: Accepted,
    pub(super) dating: Dating,
    /// Whether the application is waiting for a confirmation.
    pub(super) is_awaited: bool,
    /// The timestamp of a conflicting value, if the last check could not determine whether that value was
    /// written before or after this write. The check is repeated when the application requests confirmation.
    pub(super) doubt: Option<ValueStamp>,
    pub(super) was_outranked: bool,
}

/// The clock readings at the moment when a write got its timestamp.
#[derive(Debug)]
pub(super) struct Dating {
    /// A lower bound on the write's timestamp, in ms since 1970.
    pub(super) stamp_ms: u64,
    pub(super) at: Instant,
    pub(super) wall_ms: u64,
    pub(super) sleep: SleepClock,
    pub(super) slept: Duration,
    /// Whether the node had already fetched the channel's values with timestamps ahead of its own clock.
    pub(super) was_synced: bool,
}

/// The result of checking a key for values that supersede this node's writes. Writes with serial numbers up
/// to `through` need not be republished.
#[derive(Debug)]
pub(super) struct Checked {
    pub(super) through: u64,
    /// Number of archives that answered.
    pub(super) archives: usize,
    /// The message that carries the checked write: the original, or its republished copy. It supersedes every
    /// value of the key that existed before the write.
    pub(super) message: Accepted,
    /// Whether the check must be repeated once the node is online. That is the case if no other member
    /// answered and the write was made before the node had fetched the channel's latest timestamps.
    pub(super) is_provisional: bool,
}

/// The outcome of checking one write for conflicting values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Stands,
    Republish,
    /// No decision yet. The write is checked again if the application requests confirmation.
    Undecided,
}

impl Slot {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns the result of the last check for conflicting values, if that check included write `number` and
    /// at least `archives` archives answered it.
    pub(super) fn check_of(&self, number: u64, archives: usize) -> Option<&Checked> {
        self.checked.as_ref().filter(|checked| checked.through >= number && checked.archives >= archives)
    }

    pub(super) fn note_awaited(&mut self, now: Instant) {
        self.is_demanded = true;
        if let Some(Write { dating, is_awaited, .. }) = &mut self.latest {
            *is_awaited |= !dating.was_synced || now <= dating.at + CONFIRM_WINDOW;
        }
    }

    /// Decides whether write `number` must be republished, given the value that supersedes it (`rival`), if
    /// any. A write that the application has since overwritten is never republished, but may need another
    /// check.
    pub(super) fn evaluate(&mut self, number: u64, rival: Option<Rival>) -> Verdict {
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
    /// Returns whether the write can be confirmed even if no member answers the check for conflicting values.
    ///
    /// This requires that the node fetched the channel's latest timestamps before the write, and that no
    /// check has found the write in need of republishing.
    pub(super) const fn is_trusted(&self) -> bool {
        self.dating.was_synced && !self.was_outranked
    }

    /// Returns the message as accepted by the core, or `None` while it waits in the outbox.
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
