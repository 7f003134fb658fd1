//! Measurement of the throughput of a congested tree parent, and scheduling of *trials*. A trial is a pull
//! that tests whether another neighbor is faster than the parent.

use std::time::Duration;

use peerchannel_wire::limits::BATCH_BYTES_MAX;

use super::repair::PULL_TIMEOUT_MIN;
use crate::input::LinkId;
use crate::time::Time;

/// Time from when this node's tree parent becomes congested until this node first tests whether another
/// neighbor is faster. The delay doubles for each later test.
pub(super) const TRIAL_DELAY: Duration = Duration::from_millis(250);

/// Maximum interval between two tests of whether another neighbor is faster than a congested tree parent.
/// Each test may add one duplicate batch to a slow link.
const TRIAL_DELAY_MAX: Duration = Duration::from_secs(8);

/// Factor by which a neighbor must be faster than the parent to replace it.
const SPEEDUP_MIN: u128 = 4;

/// Maximum period over which a congested parent's throughput is measured. When the measurement reaches this
/// length, its duration and its byte count are both halved.
const RATE_WINDOW: Duration = Duration::from_secs(8);

/// The throughput of a congested tree parent, and the state of the speed tests (*trials*) that look for a
/// faster neighbor.
#[derive(Debug)]
pub(crate) struct Backlog {
    /// The start of the period over which the parent's throughput is measured. The field `pushed` counts the
    /// bytes of new messages that the parent has sent in that period.
    since: Time,
    pushed: usize,
    /// When this node next tests whether another neighbor is faster than its congested parent. The field
    /// `pause` holds the current interval between such tests.
    try_at: Time,
    pause: Duration,
    /// The neighbor that is being tested as a replacement for the parent, and when it was asked for one
    /// message.
    trial: Option<(LinkId, Time)>,
}

impl Backlog {
    pub(crate) const fn new(since: Time, try_at: Time) -> Self {
        Self { since, pushed: 0, try_at, pause: TRIAL_DELAY, trial: None }
    }

    pub(crate) fn note_pushed(&mut self, now: Time, bytes: usize) {
        self.pushed += bytes;
        let since = now.since(self.since);
        if since > RATE_WINDOW {
            (self.since, self.pushed) = (self.since + since / 2, self.pushed / 2);
        }
    }

    /// Returns how long the congested parent needs to send a full batch, estimated from its recent
    /// throughput. Returns `None` if that time is negligible, or if the parent has stalled.
    ///
    /// The estimate is capped at `most`. The caller passes the time that the largest batch takes at the
    /// minimum rate.
    pub(crate) fn batch_time(&self, now: Time, most: Duration) -> Option<Duration> {
        let since = now.since(self.since);
        if self.pushed == 0 {
            return (since < most).then_some(most);
        }
        let time = since.as_micros() * BATCH_BYTES_MAX as u128 / self.pushed as u128;
        let time = Duration::from_micros(u64::try_from(time).unwrap_or(u64::MAX)).min(most);
        (time >= PULL_TIMEOUT_MIN / 2).then_some(time)
    }

    pub(crate) const fn try_at(&self) -> Time {
        self.try_at
    }

    /// Returns whether it is time to test another neighbor's speed, and schedules the next test.
    ///
    /// No new test starts while the previous one is unanswered and the parent is still delivering. The answer
    /// may only be late because it shares a slow link with the parent's messages.
    pub(crate) fn is_due(&mut self, now: Time) -> bool {
        if now < self.try_at {
            return false;
        }
        if self.pushed > 0 {
            self.pause = (self.pause * 2).min(TRIAL_DELAY_MAX);
        }
        self.try_at = now + self.pause;
        let waits = |(_, asked_at): (LinkId, Time)| now.since(asked_at) < TRIAL_DELAY_MAX;
        self.pushed == 0 || !self.trial.is_some_and(waits)
    }

    /// Returns whether a tested neighbor is much faster than this node's congested parent. The neighbor
    /// answered a test pull with `bytes` bytes, and `after` is the time that the answer took.
    ///
    /// A batch from the parent may be partly received and not counted yet. To be fair to the parent, the
    /// comparison adds `bytes` to the bytes that the parent has sent.
    pub(crate) fn is_outperformed(&mut self, now: Time, bytes: usize, after: Duration) -> bool {
        let parent = (self.pushed + bytes) as u128 * after.as_micros().max(1000);
        let outdone = bytes as u128 * now.since(self.since).as_micros() >= SPEEDUP_MIN * parent;
        if !outdone && self.pushed > 0 {
            self.pause = TRIAL_DELAY_MAX;
            self.try_at = now + self.pause;
        }
        outdone
    }

    /// Records that a neighbor was asked for one message, to compare its speed with the parent's.
    pub(crate) const fn begin_trial(&mut self, now: Time, link: LinkId) {
        self.trial = Some((link, now));
    }

    /// Ends the test of whether the neighbor on `link` is faster than the parent, and returns when the test
    /// began. Returns `None` if that neighbor is not being tested.
    pub(crate) fn end_trial(&mut self, link: LinkId) -> Option<Time> {
        self.trial.take_if(|(tried, _)| *tried == link).map(|(_, began)| began)
    }

    /// Returns the neighbor that is being tested as a replacement for the parent.
    pub(crate) fn trial_link(&self) -> Option<LinkId> {
        self.trial.map(|(link, _)| link)
    }

    /// Returns whether the parent has sent no new message since it became congested.
    pub(crate) const fn is_stalled(&self) -> bool {
        self.pushed == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn expected_time_per_batch_follows_the_parents_throughput() {
        let ms = |ms| Some(Duration::from_millis(ms));
        for (pushed, after, expected) in [
            (0, 999, Some(SECOND)),
            (0, 1000, None), // stalled
            (BATCH_BYTES_MAX, 600, ms(600)),
            (BATCH_BYTES_MAX * 4, 2000, ms(500)),
            (BATCH_BYTES_MAX, 3000, Some(SECOND)),
            (BATCH_BYTES_MAX * 100, 1000, None), // not worth waiting for
        ] {
            let backlog = Backlog { pushed, ..Backlog::new(at(0), at(250)) };
            assert_eq!(backlog.batch_time(at(after), SECOND), expected, "{pushed} B after {after} ms");
        }
    }

    #[test]
    fn only_a_much_faster_neighbor_replaces_the_parent() {
        for (pushed, bytes, after, outdone) in [
            (0, 8192, 10, true),
            (0, 8192, 200, false), // a batch from the parent may be partly received
            (8192, 8192, 10, true),
            (65_536, 8192, 30, false),
            (65_536, 65_536, 50, true),
        ] {
            let mut backlog = Backlog { pushed, ..Backlog::new(at(0), at(250)) };
            let came = at(500 + after);
            let context = format!("{bytes} B after {after} ms, {pushed} B of the parent");
            assert_eq!(
                backlog.is_outperformed(came, bytes, Duration::from_millis(after)),
                outdone,
                "{context}"
            );
            let rests = !outdone && pushed > 0;
            assert_eq!(backlog.try_at == came + TRIAL_DELAY_MAX, rests, "{context}");
        }
    }

    #[test]
    fn next_speed_test_of_a_neighbor_is_delayed_unless_the_parent_has_stalled() {
        let mut backlog = Backlog::new(at(0), at(250));
        assert!(!backlog.is_due(at(249)) && backlog.is_due(at(250)));
        backlog.trial = Some((LinkId(1), at(250)));
        assert!(backlog.is_due(at(500)), "the parent has stalled");
        backlog.trial = Some((LinkId(2), at(500)));
        backlog.pushed = 1000;
        let due = (6..200).map(|n| n * 100).find(|ms| backlog.is_due(at(*ms)));
        assert!(due.is_some_and(|ms| ms >= 8500), "eight seconds after the trial at the earliest: {due:?}");
    }
}
