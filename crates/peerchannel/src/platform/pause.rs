//! Detection of pauses: periods in which the driver did not run because the machine slept or the process was
//! stopped.
//!
//! If the monotonic clock keeps running (a stopped process; sleep on Windows), the driver wakes long after
//! its deadline. If that clock stands still (sleep on Linux and macOS), the wall clock runs ahead of it. The
//! core decides how to react.
//!
//! The driver notices a stop only by waking late, so it cannot measure the part of a stop before its
//! deadline. The deadline of an idle core can be seconds away. The driver therefore wakes every [`TICK`],
//! which lets it detect every stop of at least [`STOPPED`] plus one tick. These wakeups include the
//! ones at which the endpoint sends its keep-alives.

use std::time::{Duration, SystemTime};

use peerchannel_mesh::STOPPED;
use peerchannel_runtime::time::{Instant, StdInstant};
use peerchannel_transport::{Endpoint, Ticks};

use super::WallClock;
use super::alarm::Alarm;

/// Maximum interval between wakeups of the driver. It bounds the error with which the driver measures how
/// long the process was stopped.
const TICK: Duration = Duration::from_secs(1);

/// Detects pauses by comparing the monotonic clock and the wall clock between wakeups of the driver.
#[derive(Debug)]
pub(crate) struct PauseWatch {
    ticks: Ticks,
    tick: Instant,
    endpoint_ticks: Ticks,
    /// Wakes the driver between the endpoint's ticks, at which tokio's timer fires anyway.
    alarm: Option<Alarm>,
    // Invariant: `tick`, unless the alarm is set for `tick`.
    timer_due: Instant,
    clock: WallClock,
    monotonic: StdInstant,
    wall: SystemTime,
}

impl PauseWatch {
    /// Creates a watch that wakes at the endpoint's ticks, and in between unless the node saves power.
    pub(crate) fn new(clock: WallClock, endpoint: &Endpoint, alarm: Option<Alarm>) -> Self {
        let endpoint_ticks = endpoint.ticks();
        let now = Instant::now();
        let ticks = if endpoint.is_low_power() { endpoint_ticks } else { endpoint_ticks.every(TICK) };
        let monotonic = clock.monotonic();
        let wall = clock.now();
        let mut watch =
            Self { ticks, tick: now, endpoint_ticks, alarm, timer_due: now, clock, monotonic, wall };
        watch.schedule(now);
        watch
    }

    /// Returns the latest time at which the driver must wake.
    pub(crate) const fn due(&self) -> Instant {
        self.tick
    }

    /// Returns the latest deadline for the timer of a driver that also waits for [`alarm`](Self::alarm).
    pub(crate) const fn timer_due(&self) -> Instant {
        self.timer_due
    }

    /// Waits for the alarm. Returns `None` at once if it is not set. Cancel safe.
    pub(crate) async fn alarm(&self) -> Option<()> {
        if self.timer_due == self.tick {
            return None;
        }
        self.alarm.as_ref()?.rung().await;
        Some(())
    }

    fn schedule(&mut self, now: Instant) {
        self.tick = self.ticks.after(now);
        let shared = self.endpoint_ticks.after(now);
        let is_set = self.tick < shared && self.alarm.as_ref().is_some_and(|alarm| alarm.set(self.tick));
        self.timer_due = if is_set { shared } else { self.tick };
    }

    /// Records a wakeup from a wait that was due to end at `deadline`. Returns how long the driver was
    /// paused, or `None` if CPU load could explain the delay. A forward step of the wall clock also counts as
    /// a pause, which is harmless.
    pub(crate) fn wake(&mut self, deadline: Instant) -> Option<Duration> {
        let now = Instant::now();
        let monotonic = self.clock.monotonic();
        let wall = self.clock.now();
        let late = now.saturating_duration_since(deadline);
        let ahead =
            wall.duration_since(self.wall).unwrap_or_default().saturating_sub(monotonic - self.monotonic);
        self.monotonic = monotonic;
        self.wall = wall;
        if now >= self.tick {
            self.schedule(now);
        }
        let paused = late.max(ahead);
        (paused >= STOPPED).then_some(paused)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use peerchannel_security::Identity;
    use peerchannel_simnet::{Conditions, Network};
    use peerchannel_transport::EndpointConfig;

    use super::*;

    fn watch() -> PauseWatch {
        let network = Network::new(1, Conditions::default(), |_, _| Duration::ZERO);
        let socket = Arc::new(network.socket(([10, 0, 0, 1], 4000).into()));
        let endpoint = Endpoint::with_socket(&Identity::generate(), EndpointConfig::default(), socket);
        PauseWatch::new(WallClock::default(), &endpoint.unwrap(), Alarm::new())
    }

    fn check(late: Duration, ahead: Duration, expected: Option<u128>) {
        let (mut watch, now) = (watch(), Instant::now());
        watch.wall -= ahead;
        assert_eq!(
            watch.wake(now - late).map(|paused| (paused.as_millis() + 500) / 1000),
            expected,
            "{late:?} {ahead:?}"
        );
    }

    #[tokio::test]
    async fn late_timer_or_forward_clock_jump_is_reported_as_a_process_pause() {
        let s = Duration::from_secs;
        check(s(0), s(0), None);
        let (below, above) = (Duration::from_millis(1500), Duration::from_millis(2100));
        check(below, below, None);
        check(above, s(0), Some(2));
        check(s(0), above, Some(2));
        check(s(60), s(0), Some(60));
        check(s(0), s(28_800), Some(28_800));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn alarm_wakes_the_driver_at_each_tick_between_those_of_the_endpoint() {
        let mut watch = watch();
        for _ in 0..3 {
            let due = watch.due();
            if due == watch.endpoint_ticks.after(due - TICK) {
                assert_eq!((watch.timer_due(), watch.alarm().await), (due, None));
                tokio::time::sleep_until(due).await;
            } else {
                assert!(watch.timer_due() > due);
                assert_eq!(tokio::time::timeout(TICK * 30, watch.alarm()).await, Ok(Some(())));
            }
            assert!(Instant::now() >= due);
            watch.wake(due);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn alarm_is_not_used_in_virtual_time() {
        let watch = watch();
        assert_eq!((watch.timer_due(), watch.alarm().await), (watch.due(), None));
    }

    #[tokio::test]
    async fn setting_the_wall_clock_back_is_not_reported_as_a_process_pause() {
        let mut watch = watch();
        watch.wall += Duration::from_secs(3600);
        assert_eq!(watch.wake(Instant::now()), None);
    }
}
