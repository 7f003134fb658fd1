//! Stream timelines, which give an upper bound on the publish time of each message in a stream.
//!
//! A timeline is a list of *checkpoints*. Each checkpoint is a sequence number and a time on this node's
//! clock. A joining node skips a message only if a timeline proves that the message was published before the
//! join.
//!
//! Nodes exchange checkpoints as ages, so their clocks need not agree. Every approximation (transit time,
//! rounding, dropped checkpoints, clock drift) makes a message look younger than it is. An error can
//! therefore cause an old message to be delivered, but never a new one to be skipped. See docs/protocol.md
//! section 4.16.

use std::time::Duration;

use peerchannel_wire::limits::CHECKPOINTS_MAX;
use peerchannel_wire::{Checkpoint, Sequence};

use crate::time::Time;

/// Divisor for the assumed clock drift: another node's clock may be off by one part in `DRIFT`. That is twice
/// NTP's slew limit of 500 ppm.
const DRIFT: u32 = 1000;

/// Time resolution of a stream timeline. Checkpoints that are less than this duration apart are merged when
/// they are recorded. Otherwise a busy stream would fill its timeline, and every new batch would force the
/// removal of a checkpoint.
const RESOLUTION: Duration = Duration::from_millis(5);

/// Assumed duration of a fast join (a guess). It limits the precision that a timeline keeps for recent
/// messages.
///
/// A joining node uses a timeline to find the messages that were published before its join began. That moment
/// is nearly always at least this long ago, so more recent checkpoints are of little use. `thin` therefore
/// adds this duration to each checkpoint's age when it chooses a checkpoint to remove.
const JOIN_TIME: Duration = Duration::from_millis(100);

/// A point on this node's clock in microseconds. Unlike [`Time`], it can precede the clock's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(i64);

impl Moment {
    pub(crate) const EARLIEST: Self = Self(i64::MIN);

    pub(crate) fn at(time: Time) -> Self {
        Self(micros(time.since(Time::ZERO)))
    }

    pub(crate) fn minus(self, age: Duration) -> Self {
        Self(self.0.saturating_sub(micros(age)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Upper bounds on the publish times of one stream's messages. They are stored as checkpoints (a time and a
/// sequence number), which are dense for recent messages and sparse for old ones.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    // Invariant: at most `CHECKPOINTS_MAX`; moments ascend, sequences ascend strictly.
    checkpoints: Vec<(Moment, Sequence)>,
}

impl Timeline {
    /// Records that the messages up to `through` were published no later than `at`.
    pub(crate) fn record(&mut self, at: Moment, through: Sequence) {
        let place = self.checkpoints.partition_point(|(other, _)| *other <= at);
        if through <= self.checkpoints[..place].last().map_or(Sequence::ZERO, |(_, known)| *known) {
            return;
        }
        let end = self.checkpoints.partition_point(|(_, other)| *other <= through);
        let crowded = place >= 2 && at.since(self.checkpoints[place - 2].0) < RESOLUTION;
        self.checkpoints.reserve_exact(1);
        self.checkpoints.splice(place - usize::from(crowded)..end, [(at, through)]);
        if self.checkpoints.len() > CHECKPOINTS_MAX {
            self.thin();
        }
    }

    /// Removes the checkpoint that contributes least to the timeline's precision.
    ///
    /// Removing a checkpoint leaves a time gap between the checkpoints before and after it. Each gap is
    /// divided by the age of the later of those two, because old messages need less precision. The checkpoint
    /// with the lowest quotient is removed.
    fn thin(&mut self) {
        let Some(&(newest, _)) = self.checkpoints.last() else { return };
        let cost = |index: &usize| {
            let (before, after) = (self.checkpoints[index - 1].0, self.checkpoints[index + 1].0);
            (after.since(before).as_micros() << 16) / (newest.since(after) + JOIN_TIME).as_micros()
        };
        if let Some(index) = (1..self.checkpoints.len() - 1).min_by_key(cost) {
            self.checkpoints.remove(index);
        }
    }

    /// Truncates the timeline so that it covers no message after `position`.
    pub(crate) fn truncate(&mut self, position: Sequence) {
        let kept = self.checkpoints.partition_point(|(_, through)| *through <= position);
        if let Some(&(at, _)) = self.checkpoints.get(kept) {
            self.checkpoints.truncate(kept);
            self.record(at, position);
        }
    }

    /// Makes all checkpoints older by `time`. This accounts for a period in which this node's clock was
    /// stopped.
    pub(crate) fn age_by(&mut self, time: Duration) {
        self.checkpoints.iter_mut().for_each(|(at, _)| *at = at.minus(time));
    }

    /// Merges the checkpoints that a neighbor sent into this timeline.
    pub(crate) fn merge(&mut self, now: Time, checkpoints: &[Checkpoint]) {
        for Checkpoint { through, age } in checkpoints {
            self.record(Moment::at(now).minus(*age - *age / DRIFT), *through);
        }
    }

    /// Returns the checkpoints to send to a neighbor, with their sequence numbers capped at `position`.
    pub(crate) fn export(&self, now: Time, position: Sequence) -> Vec<Checkpoint> {
        let checkpoint = |&(at, through): &(Moment, Sequence)| Checkpoint {
            through: through.min(position),
            age: Moment::at(now).since(at),
        };
        self.checkpoints.iter().map(checkpoint).collect()
    }

    /// Returns the last message that was certainly published before `moment`.
    pub(crate) fn before(&self, moment: Moment) -> Sequence {
        let earlier = self.checkpoints.iter().rev().find(|(at, _)| *at < moment);
        earlier.map_or(Sequence::ZERO, |(_, through)| *through)
    }

    /// Returns the time by which a message was published, if a checkpoint covers it.
    pub(crate) fn published_by(&self, sequence: Sequence) -> Option<Moment> {
        self.checkpoints.iter().find(|(_, through)| *through >= sequence).map(|(at, _)| *at)
    }

    /// Returns the time of the newest checkpoint.
    pub(crate) fn newest(&self) -> Option<Moment> {
        self.checkpoints.last().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    /// Builds a timeline in which message `n` is published at `n` ms, for each `n` in `times`.
    fn timeline(times: impl Iterator<Item = u64>) -> Timeline {
        let mut timeline = Timeline::default();
        times.for_each(|ms| timeline.record(Moment::at(time(ms)), Sequence::new(ms).unwrap()));
        timeline
    }

    #[test]
    fn timeline_estimates_a_past_position_with_an_error_proportional_to_its_age() {
        let end = 3_600_000;
        let timeline = timeline((1..=end).step_by(20));
        assert_eq!(timeline.checkpoints.len(), CHECKPOINTS_MAX);
        for age in [10, 100, 1_000, 10_000, 100_000] {
            let (joined, skipped) = (end - age, timeline.before(Moment::at(time(end - age))).get());
            assert!(skipped < joined && joined - skipped <= 3 * (age + 100), "{age}: {skipped}");
        }
    }

    #[test]
    fn timeline_retains_the_checkpoint_at_the_end_of_an_earlier_burst_of_messages() {
        let timeline = timeline((1..=1000).chain(5000..6000));
        assert_eq!(timeline.before(Moment::at(time(3000))).get(), 1000);
    }

    #[test]
    fn timeline_can_be_transferred_to_a_node_whose_clock_started_later() {
        let sender = timeline([1000, 9000].into_iter());
        let mut receiver = Timeline::default();
        receiver.merge(time(2000), &sender.export(time(10_000), Sequence::new(9000).unwrap()));
        assert_eq!(receiver.before(Moment::at(Time::ZERO)).get(), 1000);
        receiver
            .merge(time(2000), &[Checkpoint { through: Sequence::new(9001).unwrap(), age: Duration::MAX }]);
        assert_eq!(receiver.checkpoints.len(), 1, "a stronger checkpoint replaces weaker ones");
    }
}
