//! The progress of a graceful leave, and the deadlines that bound it.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_runtime::time::{Instant, timeout_at};

use crate::net::LocalNode;
use crate::platform::addresses;

/// Maximum time that leaving a mesh may take after the wait for a custodian (`leave_timeout`) has ended. With
/// the default `leave_timeout`, a process can exit within 2 s of a shutdown request.
const LEAVE_GRACE: Duration = Duration::from_millis(800);

#[cfg(feature = "port-mapping")]
const _: () = assert!(peerchannel_nat::PortMapper::CLOSE_TIMEOUT.as_millis() < LEAVE_GRACE.as_millis());

/// The part of [`LEAVE_GRACE`] that is reserved for closing the node's connections.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum time that a leaving node waits for its resolver registrations to be withdrawn. An unavailable
/// directory must not delay leaving. A registration that is not withdrawn expires with its lease.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(1);

/// The shutdown state of a driver, which determines when the driver stops. It also closes the node, if the
/// node was created for this mesh alone.
pub(super) struct Shutdown {
    /// Whether the node was created for this mesh alone and closes with it.
    owns_node: bool,
    /// Maximum time that a leaving node waits for a custodian to take its messages.
    leave_timeout: Duration,
    /// When the application asked to leave.
    started: Option<Instant>,
    /// Whether the core has finished leaving.
    core_left: bool,
}

impl Shutdown {
    pub(super) const fn new(leave_timeout: Duration, owns_node: bool) -> Self {
        Self { owns_node, leave_timeout, started: None, core_left: false }
    }

    /// Starts leaving the mesh. `timeout`, if set, replaces the configured wait for a custodian. Returns
    /// `false` if leaving has already started.
    pub(super) fn start(&mut self, timeout: Option<Duration>) -> bool {
        if self.is_leaving() {
            return false;
        }
        tracing::debug!(event = "leaving", "leaving");
        self.started = Some(Instant::now());
        self.leave_timeout = timeout.unwrap_or(self.leave_timeout);
        true
    }

    /// Schedules the release of the node's port mapping, so that it has all of [`LEAVE_GRACE`] even if the
    /// leave is slow. It starts no earlier, because a custodian may be connected through the mapping.
    #[cfg(feature = "port-mapping")]
    pub(super) fn schedule_unmapping(&self, node: &LocalNode) {
        if let Some(started) = self.started
            && self.owns_node
        {
            node.unmap_port_at(started + self.leave_timeout);
        }
    }

    /// Records that the core has finished leaving.
    pub(super) const fn note_core_left(&mut self) {
        self.core_left = true;
    }

    /// Returns whether the application has asked to leave.
    pub(super) const fn is_leaving(&self) -> bool {
        self.started.is_some()
    }

    /// Returns whether the driver ends by a leave, rather than because its handles were dropped.
    pub(super) const fn is_graceful(&self) -> bool {
        self.core_left || self.is_leaving()
    }

    /// Returns whether the event loop should end. `is_abandoned` means that the last handle was dropped, and
    /// `is_registered` that a resolver registration is still to be withdrawn.
    pub(super) fn is_complete(&self, is_abandoned: bool, is_registered: bool) -> bool {
        let Some(started) = self.started else { return is_abandoned || self.core_left };
        let awaits_resolvers = is_registered && started.elapsed() < UNREGISTER_TIMEOUT;
        (self.core_left && !awaits_resolvers) || started.elapsed() >= self.core_timeout()
    }

    /// Returns when a leave in progress times out.
    pub(super) fn due(&self) -> Option<Instant> {
        Some(self.started? + if self.core_left { UNREGISTER_TIMEOUT } else { self.core_timeout() })
    }

    /// Drops the driver's reference to the node, and first closes the node if this mesh owns it. After a
    /// graceful leave, also waits until the closed node's port at `address` can be bound again.
    pub(super) async fn release_node(&self, node: LocalNode, address: SocketAddr) {
        let now = Instant::now();
        let leave_deadline = self.started.map(|started| started + self.leave_timeout + LEAVE_GRACE);
        let deadline = leave_deadline.unwrap_or(now + CLOSE_TIMEOUT);
        if self.owns_node {
            // The first future takes over the release, so the deadline for closing does not cancel it.
            let unmapped = timeout_at(leave_deadline.unwrap_or(now + LEAVE_GRACE), node.unmap_port());
            let _ = tokio::join!(biased; unmapped, timeout_at(deadline, node.close()));
        }
        let owns_port = node.state().owns_port();
        drop(node);
        if self.owns_node && owns_port && self.is_leaving() {
            let _ = timeout_at(deadline, addresses::is_free(address)).await;
        }
    }

    /// Returns how long after the start of a leave the driver stops waiting for the core.
    fn core_timeout(&self) -> Duration {
        self.leave_timeout + LEAVE_GRACE - CLOSE_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn dropping_all_handles_stops_the_driver_unless_a_leave_is_in_progress() {
        let mut shutdown = Shutdown::new(TIMEOUT, true);
        assert!(!shutdown.is_complete(false, false));
        assert!(shutdown.is_complete(true, true) && !shutdown.is_graceful());
        assert!(shutdown.start(None));
        assert!(!shutdown.is_complete(true, false) && shutdown.is_graceful());
    }

    #[tokio::test(start_paused = true)]
    async fn calling_leave_again_does_not_shorten_the_shutdown_deadline() {
        let (mut shutdown, start) = (Shutdown::new(TIMEOUT, true), Instant::now());
        assert_eq!(shutdown.due(), None);
        assert!(shutdown.start(Some(2 * TIMEOUT)));
        assert!(!shutdown.start(Some(Duration::ZERO)));
        let due = start + 2 * TIMEOUT + LEAVE_GRACE - CLOSE_TIMEOUT;
        assert_eq!(shutdown.due(), Some(due));
        sleep_until(due - Duration::from_millis(1)).await;
        assert!(!shutdown.is_complete(false, false));
        sleep_until(due).await;
        assert!(shutdown.is_complete(false, true));
    }

    #[tokio::test(start_paused = true)]
    async fn leave_waits_a_bounded_time_for_unregistration() {
        let (mut shutdown, start) = (Shutdown::new(TIMEOUT, true), Instant::now());
        shutdown.start(None);
        shutdown.note_core_left();
        assert!(shutdown.is_complete(false, false) && !shutdown.is_complete(false, true));
        assert_eq!(shutdown.due(), Some(start + UNREGISTER_TIMEOUT));
        sleep_until(start + UNREGISTER_TIMEOUT).await;
        assert!(shutdown.is_complete(false, true));
    }
}
