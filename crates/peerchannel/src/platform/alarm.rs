//! A timer that wakes the process exactly once, which is a timerfd on Linux and unavailable elsewhere.
//!
//! A tokio timer that is more than 64 ms away costs a second wakeup, in which it moves to the lowest level of
//! the timer wheel.

#[cfg(target_os = "linux")]
pub(crate) use self::linux::Alarm;
#[cfg(not(target_os = "linux"))]
pub(crate) use self::other::Alarm;

#[cfg(target_os = "linux")]
mod linux {
    use std::io::ErrorKind;
    use std::time::Duration;

    use peerchannel_runtime::time::Instant;
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::net::unix::pipe;
    use tokio::sync::{Semaphore, SemaphorePermit};

    /// Maximum number of alarms in a process, so that many meshes do not use up its file descriptors.
    const ALARMS_MAX: usize = 8;

    static ALARMS: Semaphore = Semaphore::const_new(ALARMS_MAX);

    #[derive(Debug)]
    pub(crate) struct Alarm {
        /// The timerfd, which is read like a pipe. An `AsyncFd` cannot be created without `unsafe`.
        timer: pipe::Receiver,
        _permit: SemaphorePermit<'static>,
    }

    impl Alarm {
        /// Creates an alarm that is not set, if one is available. The runtime must have I/O enabled.
        pub(crate) fn new() -> Option<Self> {
            let permit = ALARMS.try_acquire().ok()?;
            let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
            let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok()?;
            Some(Self { timer: pipe::Receiver::from_owned_fd_unchecked(timer).ok()?, _permit: permit })
        }

        /// Sets the alarm, and returns whether that succeeded. It fails if tokio's clock is not the system's.
        pub(crate) fn set(&self, deadline: Instant) -> bool {
            let before = std::time::Instant::now();
            let now = Instant::now();
            let after = std::time::Instant::now();
            // A delay of zero would disarm the timer.
            let delay = deadline.saturating_duration_since(now).max(Duration::from_nanos(1));
            let Ok(it_value) = Timespec::try_from(delay) else { return false };
            let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
            (before..=after).contains(&now.into_std())
                && timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once).is_ok()
        }

        /// Waits until the alarm rings, once for each call of `set`. Cancel safe.
        pub(crate) async fn rung(&self) {
            while self.timer.readable().await.is_ok() {
                if !self.timer.try_read(&mut [0; 8]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
                {
                    return;
                }
            }
            // The runtime is shutting down.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod other {
    #[derive(Debug)]
    pub(crate) enum Alarm {}

    impl Alarm {
        pub(crate) const fn new() -> Option<Self> {
            None
        }

        pub(crate) const fn set(&self, _: peerchannel_runtime::time::Instant) -> bool {
            match *self {}
        }

        pub(crate) const fn rung(&self) -> std::future::Pending<()> {
            match *self {}
        }
    }
}
