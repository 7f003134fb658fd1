//! The timing of a running subscription's catch-up: when the next round starts, and when to stop waiting for
//! an archive.

use std::time::Duration;

use peerchannel_mesh::Time;

use crate::read::Missing;

/// Initial delay before the next catch-up round if messages or an archive's answer are still missing. The
/// delay doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// How long catch-up waits for an absent archive before it reports the absence to the subscription. The delay
/// avoids false reports after a partition, when an archive takes some seconds to be listed as alive again.
pub(crate) const REPORT_AFTER: Duration = Duration::from_secs(10);

/// How long catch-up waits for an absent archive that may have missing messages, before it reports them as a
/// gap. The value is about the duration of a reboot (a guess). The timeout does not apply if
/// `Schedule::is_patient` is set.
const ABANDON_AFTER: Duration = Duration::from_secs(60);

/// Number of catch-up rounds without progress after which missing messages are reported as a gap. This
/// handles a source that lists messages but never sends them.
const IDLE_ROUNDS_MAX: u32 = 3;

/// The outcome of a catch-up round.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Round {
    /// Whether an archive has more streams to list, so that another round is needed.
    pub(crate) has_more: bool,
    /// Whether the round filled at least part of a hole.
    pub(crate) progressed: bool,
    /// Whether messages are still known to be missing.
    pub(crate) has_holes: bool,
    /// Whether an archive that may have the missing messages failed to answer.
    pub(crate) awaits_archive: bool,
    /// Whether there are archived channels for which none of the archives answered.
    pub(crate) lacks_archive: bool,
    /// Whether a live archive failed to answer.
    pub(crate) has_silent_archive: bool,
    /// Whether the archives have yet to be asked about a predecessor (a publisher's last message before a
    /// restart) for which a stream is waiting.
    pub(crate) needs_lookup: bool,
}

#[derive(Debug)]
pub(crate) struct Schedule {
    /// Whether catch-up waits indefinitely for an absent archive that may have missing messages. If so, the
    /// subscription's cursor never skips those messages.
    is_patient: bool,
    /// Whether this node was offline and no archive has answered since.
    was_offline: bool,
    waiting_since: Option<Time>,
    /// Whether the previous catch-up round ended with `Round::needs_lookup` set, that is, with a predecessor
    /// that the archives had yet to be asked about.
    needed_lookup: bool,
    idle_rounds: u32,
    /// Number of consecutive rounds that recovered none of the missing messages. A round that was waiting for
    /// an archive resets the count.
    fruitless_rounds: u32,
}

impl Schedule {
    pub(crate) const fn new(is_patient: bool) -> Self {
        Self {
            is_patient,
            was_offline: false,
            waiting_since: None,
            needed_lookup: false,
            idle_rounds: 0,
            fruitless_rounds: 0,
        }
    }

    pub(crate) const fn on_reconnect(&mut self) {
        *self = Self { was_offline: true, ..Self::new(self.is_patient) };
    }

    /// Records a round, and returns the delay before the next one, or `None` if no work remains.
    pub(crate) fn on_round(&mut self, now: Time, round: Round) -> Option<Duration> {
        self.was_offline &= round.lacks_archive;
        let waits = self.was_offline || (round.has_holes && round.awaits_archive);
        self.waiting_since = waits.then(|| self.waiting_since.unwrap_or(now));
        let is_open = waits || round.has_holes || round.has_silent_archive;
        let is_idle = is_open && !round.progressed;
        let is_repeated = std::mem::replace(&mut self.needed_lookup, round.needs_lookup);
        let doublings = if round.needs_lookup && !is_repeated { 0 } else { self.idle_rounds.min(8) };
        let backoff = BACKOFF_MAX.min(BACKOFF_MIN * (1 << doublings));
        self.idle_rounds = if is_idle { self.idle_rounds.saturating_add(1) } else { 0 };
        self.fruitless_rounds =
            if is_idle && round.has_holes && !waits { self.fruitless_rounds + 1 } else { 0 };
        let continues = round.has_more || (round.progressed && !round.awaits_archive);
        (is_open || round.has_more).then_some(if continues { Duration::ZERO } else { backoff })
    }

    /// Returns how the next round handles messages that no source has.
    pub(crate) fn missing(&self, now: Time) -> Missing {
        if !self.is_patient && self.has_waited(now, ABANDON_AFTER) {
            Missing::Abandon
        } else if self.fruitless_rounds >= IDLE_ROUNDS_MAX {
            Missing::Gap
        } else {
            Missing::Retry
        }
    }

    pub(crate) const fn is_waiting(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// Returns whether it is time to report an unresponsive archive to the subscription.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.has_waited(now, REPORT_AFTER)
    }

    fn has_waited(&self, now: Time, limit: Duration) -> bool {
        self.waiting_since.is_some_and(|since| now - since >= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_waits_for_an_absent_archive_after_the_node_reconnects() {
        let (mut schedule, now) = (Schedule::new(true), Time::ZERO);
        let down = Round { lacks_archive: true, awaits_archive: true, ..Round::default() };
        assert_eq!(schedule.on_round(now, down), None);
        schedule.on_reconnect();
        assert_eq!(
            [(); 2].map(|()| schedule.on_round(now, down)),
            [Some(BACKOFF_MIN), Some(2 * BACKOFF_MIN)]
        );
        assert!(!schedule.is_overdue(now) && schedule.is_overdue(now + REPORT_AFTER));
        assert_eq!((schedule.on_round(now, Round::default()), schedule.is_waiting()), (None, false));
    }

    #[test]
    fn search_for_an_earlier_outbox_run_is_backed_off_only_when_repeated() {
        let (mut schedule, now) = (Schedule::new(true), Time::ZERO);
        let silent = Round { has_silent_archive: true, ..Round::default() };
        assert_eq!([(); 10].map(|()| schedule.on_round(now, silent))[9], Some(BACKOFF_MAX));
        let deferred = Round { has_holes: true, needs_lookup: true, ..silent };
        assert_eq!(
            [(); 2].map(|()| schedule.on_round(now, deferred)),
            [Some(BACKOFF_MIN), Some(BACKOFF_MAX)]
        );
    }

    #[test]
    fn catch_up_stops_waiting_for_an_archive_unless_configured_to_wait_forever() {
        for (is_patient, expected) in [(true, Missing::Retry), (false, Missing::Abandon)] {
            let (mut schedule, now) = (Schedule::new(is_patient), Time::ZERO);
            for _ in 0..100 {
                schedule.on_round(now, Round { has_holes: true, awaits_archive: true, ..Round::default() });
            }
            assert_eq!(schedule.missing(now + ABANDON_AFTER), expected);
        }
    }
}
