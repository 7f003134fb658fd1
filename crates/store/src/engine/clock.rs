//! The store's steady clock, which determines the age of messages. It follows the wall clock, but ignores
//! steps (sudden adjustments). This module does no I/O.
//!
//! While the store is open, a monotonic clock reveals every step. Across a restart, a step looks the same as
//! downtime. A long apparent downtime therefore counts toward expiry only after the wall clock has been
//! stable for [`PROBATION_MS`]. Any inaccuracy makes the store retain messages longer, never shorter.

use prost::Message;

use crate::changes::ClockReading;

/// Smallest jump of the wall clock, relative to the monotonic clock, that counts as a step. Smaller
/// differences are drift or scheduling delay.
const STEP_MIN_MS: i64 = 1000;

/// Time that the store waits after a restart before it trusts the wall clock (a guess). The wait lets NTP
/// correct the clock after a boot.
///
/// If the store seems to have been down for longer than this, the downtime expires no messages until the wait
/// ends. A shorter downtime counts immediately.
const PROBATION_MS: u64 = 10 * 60 * 1000;

/// Maximum age of the clock state on disk before the store writes it again. After a restart, the time since
/// the last write looks like additional downtime.
const STALE_MAX_MS: u64 = 60 * 1000;

/// Maximum expected delay between the arrival of a live batch and its commit. The store records the arrival
/// by the wall clock and the commit by the steady clock, so the two timestamps can differ by this much.
pub(crate) const LIVE_DELAY_MAX_MS: u64 = 2000;

/// Maximum delay of a live batch whose commit was deferred. Both its timestamps are those of its arrival.
pub(crate) const DEFERRED_MAX_MS: u64 = 60_000;

/// The persisted state of the steady clock.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ClockState {
    /// How far the wall clock is ahead of the steady one.
    #[prost(sint64, tag = "1")]
    skew_ms: i64,
    /// The last steady time; zero in a new store.
    #[prost(uint64, tag = "2")]
    steady_ms: u64,
    /// Time in ms for which the store seems to have been down, but which may really be a forward jump of the
    /// wall clock. The steady clock includes this time, but message expiry ignores it until
    /// `probation_end_ms`.
    #[prost(uint64, tag = "3")]
    unconfirmed_ms: u64,
    #[prost(uint64, tag = "4")]
    probation_end_ms: u64,
    /// Total time in ms by which the wall clock was set back and has not been set forward again. At a later
    /// restart, the wall clock may seem to have jumped ahead. Up to `setback_ms` of that jump counts as a
    /// clock correction and not as downtime.
    #[prost(uint64, tag = "5")]
    setback_ms: u64,
}

impl ClockState {
    pub(crate) fn at(steady_ms: u64) -> Self {
        Self { steady_ms, ..Self::default() }
    }

    /// Converts a wall time to steady time, assuming that the wall clock has not stepped since this state was
    /// recorded.
    pub(crate) const fn steady_of(&self, wall_ms: u64) -> u64 {
        wall_ms.saturating_sub_signed(self.skew_ms)
    }

    /// Returns whether the wall clock has stepped since `stored` was saved. If so, this state must be written
    /// even if nothing else has changed.
    pub(crate) const fn has_stepped(&self, stored: &Self) -> bool {
        self.skew_ms != stored.skew_ms || self.unconfirmed_ms != stored.unconfirmed_ms
    }

    pub(crate) const fn outdates(&self, stored: &Self) -> bool {
        self.steady_ms.abs_diff(stored.steady_ms) > STALE_MAX_MS
    }
}

/// The time of one commit according to each of the store's clocks, in ms since 1970.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Now {
    pub(crate) wall_ms: u64,
    pub(crate) steady_ms: u64,
    /// The time used to expire messages: the steady time, minus any downtime that may still prove to be a
    /// clock step.
    pub(crate) expiry_ms: u64,
    /// The wall time, minus any recent forward step of the clock.
    cautious_ms: u64,
}

impl Now {
    /// Converts an earlier wall time to steady time.
    pub(crate) const fn steady_at(self, wall_ms: u64) -> u64 {
        self.steady_ms.saturating_sub(self.cautious_ms.saturating_sub(wall_ms))
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SteadyClock {
    state: ClockState,
    /// The wall clock minus the monotonic one, at the last reading.
    offset_ms: Option<i64>,
    /// The sum of the wall clock's recent steps, and the steady time at which those steps stop counting as
    /// recent.
    stepped: (i64, u64),
}

impl SteadyClock {
    pub(crate) fn new(state: ClockState) -> Self {
        Self { state, ..Self::default() }
    }

    pub(crate) fn read(&mut self, ClockReading { wall_ms, monotonic_ms }: ClockReading) -> Now {
        if let Some(monotonic_ms) = monotonic_ms {
            let offset_ms = difference(wall_ms, monotonic_ms);
            match self.offset_ms.replace(offset_ms).map(|before| offset_ms.saturating_sub(before)) {
                None => self.on_restart(wall_ms),
                Some(step_ms) if step_ms.saturating_abs() >= STEP_MIN_MS => self.on_step(step_ms),
                Some(_) => {}
            }
        }
        let steady_ms = self.state.steady_of(wall_ms);
        self.state.steady_ms = steady_ms;
        if steady_ms >= self.state.probation_end_ms {
            self.state.unconfirmed_ms = 0;
        }
        if steady_ms >= self.stepped.1 {
            self.stepped.0 = 0;
        }
        Now {
            wall_ms,
            steady_ms,
            expiry_ms: steady_ms.saturating_sub(self.state.unconfirmed_ms),
            cautious_ms: wall_ms.saturating_sub_signed(self.stepped.0.max(0)),
        }
    }

    fn on_restart(&mut self, wall_ms: u64) {
        let gap_ms = difference(wall_ms, self.state.steady_ms).saturating_sub(self.state.skew_ms);
        let correction_ms = gap_ms.clamp(0, i64::try_from(self.state.setback_ms).unwrap_or(i64::MAX));
        self.on_step(correction_ms);
        let gap_ms = gap_ms - correction_ms;
        match u64::try_from(gap_ms) {
            Err(_) => self.on_step(gap_ms),
            Ok(gap_ms) if gap_ms > PROBATION_MS && self.state.steady_ms > 0 => {
                self.state.unconfirmed_ms = gap_ms;
                self.state.probation_end_ms = self.state.steady_ms.saturating_add(gap_ms + PROBATION_MS);
            }
            Ok(_) => {}
        }
    }

    fn on_step(&mut self, step_ms: i64) {
        // A backward step first cancels the unconfirmed gap, which it proves false.
        let refuted_ms = step_ms.min(0).unsigned_abs().min(self.state.unconfirmed_ms);
        self.state.unconfirmed_ms -= refuted_ms;
        self.state.probation_end_ms = self.state.probation_end_ms.saturating_sub(refuted_ms);
        let step_ms = step_ms.saturating_add_unsigned(refuted_ms);
        // A backward step that only undoes a recent forward step is itself the correction.
        let net_ms = if step_ms < 0 { step_ms.saturating_add(self.stepped.0.max(0)).min(0) } else { step_ms };
        self.state.setback_ms = self.state.setback_ms.saturating_sub_signed(net_ms);
        self.state.skew_ms = self.state.skew_ms.saturating_add(step_ms);
        self.stepped =
            (self.stepped.0.saturating_add(step_ms), self.state.steady_ms.saturating_add(PROBATION_MS));
    }

    pub(crate) const fn state(&self) -> ClockState {
        self.state
    }
}

const fn difference(a: u64, b: u64) -> i64 {
    a.wrapping_sub(b).cast_signed()
}
