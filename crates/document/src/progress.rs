//! [`Progress`], which decides whether a document counts as synced, and when to ask for what it lacks.

use std::time::Duration;

use crate::event::Status;
use crate::format::Versions;

/// How long something may be missing before it is asked for. A piece takes 3.5 s at the minimum rate of a reader.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// The same for a synced document. The mesh is then repairing what is missing, which takes 6 s in a swarmed stream and
/// may wait for half of the repair timeout, and a request would cost every member a snapshot.
const PATIENCE_SYNCED: Duration = Duration::from_secs(15);

/// The longest pause between two attempts to get what is missing (a guess).
const PATIENCE_MAX: Duration = Duration::from_mins(5);

/// The number of attempts, which take at least 35 s, after which what is missing is not expected soon.
const ATTEMPTS_MAX: u32 = 3;

/// ```text
///            a neighbor             the values are read
///  Offline ─────────────► Reading ──────────────────────► Checking ◄──────────► Synced
///                                                      nothing is missing; something stays missing
/// ```
#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    Offline,
    #[default]
    Reading,
    Checking {
        /// Whether every source has answered, without a loss.
        is_trusted: bool,
        /// Until then, an editor may yet say that it has more.
        listens_until: Duration,
    },
    Synced,
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    phase: Phase,
    awaited: Option<Awaited>,
    attempts: u32,
}

/// What is missing.
#[derive(Debug)]
struct Awaited {
    versions: Versions,
    /// How many updates of those were missing at the last look.
    deficit: u64,
    asks_at: Duration,
}

/// What [`Progress::update`] decides on.
pub(crate) struct Facts<'a> {
    pub(crate) have: &'a Versions,
    pub(crate) missing: Versions,
    /// Whether an editor that is online has the whole document.
    pub(crate) has_witness: bool,
}

impl Progress {
    pub(crate) fn note_offline(&mut self) {
        *self = Self { phase: Phase::Offline, ..Self::default() };
    }

    pub(crate) fn begin_reading(&mut self) {
        self.phase = Phase::Reading;
        self.awaited = None;
    }

    pub(crate) fn end_reading(&mut self, is_trusted: bool, listens_until: Duration) {
        self.phase = Phase::Checking { is_trusted, listens_until };
    }

    /// Notes that a snapshot is arriving, which may be what is missing.
    pub(crate) fn note_piece(&mut self, now: Duration) {
        if let Some(awaited) = &mut self.awaited {
            awaited.asks_at = awaited.asks_at.max(now + PATIENCE);
        }
    }

    /// Returns what to ask for, if that is due. It is empty if only a source has failed.
    pub(crate) fn update(&mut self, now: Duration, facts: Facts<'_>) -> Option<Versions> {
        let Facts { have, missing, has_witness } = facts;
        let is_sure = match &mut self.phase {
            Phase::Offline | Phase::Reading => return None,
            Phase::Checking { is_trusted, listens_until } => {
                if now < *listens_until && !has_witness {
                    return None;
                }
                *listens_until = Duration::ZERO;
                *is_trusted || has_witness
            }
            Phase::Synced => true,
        };
        if is_sure && missing.is_empty() {
            *self = Self { phase: Phase::Synced, ..Self::default() };
            return None;
        }
        // While others type, something is always under way.
        if self
            .awaited
            .take_if(|awaited| !awaited.versions.is_empty() && have.covers(&awaited.versions))
            .is_some()
        {
            self.attempts = 0;
        }
        let patience = if self.phase == Phase::Synced { PATIENCE_SYNCED } else { PATIENCE };
        let wait = |pause| Awaited {
            versions: missing.clone(),
            deficit: have.deficit(&missing),
            asks_at: now + pause,
        };
        let awaited = self.awaited.get_or_insert_with(|| wait(backoff(self.attempts).max(patience)));
        // A slow line is no loss, and asking would only add to its load.
        let deficit = have.deficit(&awaited.versions);
        if std::mem::replace(&mut awaited.deficit, deficit) > deficit {
            awaited.asks_at = awaited.asks_at.max(now + patience);
        }
        if now < awaited.asks_at {
            return None;
        }
        self.attempts += 1;
        self.awaited = Some(wait(backoff(self.attempts)));
        self.phase = Phase::Checking { is_trusted: is_sure, listens_until: Duration::ZERO };
        Some(missing)
    }

    /// Returns whether every source has been asked for what is missing several times, for over half a minute.
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.attempts >= ATTEMPTS_MAX && matches!(self.phase, Phase::Checking { is_trusted: true, .. })
    }

    /// Returns whether something has been asked for in vain.
    pub(crate) const fn is_repairing(&self) -> bool {
        self.attempts > 0
    }

    pub(crate) fn next_timeout(&self) -> Option<Duration> {
        match self.phase {
            Phase::Checking { listens_until, .. } if !listens_until.is_zero() => Some(listens_until),
            _ => self.awaited.as_ref().map(|awaited| awaited.asks_at),
        }
    }

    pub(crate) const fn status(&self) -> Status {
        match self.phase {
            Phase::Offline => Status::Offline,
            Phase::Synced => Status::Synced,
            _ if self.attempts >= ATTEMPTS_MAX => Status::Incomplete,
            Phase::Reading | Phase::Checking { .. } => Status::Syncing,
        }
    }
}

/// Returns the pause after a number of failed attempts.
fn backoff(attempts: u32) -> Duration {
    PATIENCE.saturating_mul(2_u32.saturating_pow(attempts)).min(PATIENCE_MAX)
}
