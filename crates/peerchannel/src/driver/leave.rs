//! Leaving a mesh, and ending its driver.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::{Driver, GOODBYE_MAX, LEAVE_CLOSING};
use crate::platform::addresses;
use crate::types::MeshEvent;

impl Driver {
    pub(super) fn leave(&mut self, timeout: Option<Duration>) {
        if self.leaving.is_none() {
            tracing::debug!(event = "leaving", "leaving");
            self.leaving = Some(Instant::now());
            // As long as there are neighbors.
            self.keep_anchors();
            self.anchors = None;
            // Ends the registrations, while the core says goodbye.
            self.discovery.unregister();
            self.leave_timeout = timeout.unwrap_or(self.leave_timeout);
            self.core.with(|core, now| match timeout {
                Some(timeout) => core.leave_within(now, timeout),
                None => core.leave(now),
            });
        }
    }

    /// Ends what the driver owns. The commands end last: who waits for them may join again,
    /// with the same identity and the same port.
    pub(super) async fn end(mut self, writer: Option<JoinHandle<()>>) {
        if let Some(anchors) = self.changed_anchors() {
            self.node.keep_anchors(self.info.mesh, anchors).await;
        }
        self.anchors_kept().await;
        self.recording.end(&self.stats());
        let Self { mut tasks, links, node, entry, reservation, leaving, .. } = self;
        tasks.shutdown().await;
        self.durable.close();
        self.discovery.shut_down().await;
        self.reachability.shut_down().await;
        drop((links, entry));
        // A neighbor that does not hear the goodbye must not keep the owner from hearing it.
        if self.left || leaving.is_some() {
            self.registry.event(MeshEvent::Left);
        }
        self.listeners.close();
        self.registry.close();
        drop(reservation);
        self.readiness.send_modify(|readiness| readiness.online = false);
        let until = leaving
            .map_or_else(|| Instant::now() + LEAVE_CLOSING, |since| since + self.leave_timeout + GOODBYE_MAX);
        if self.private {
            let _ = timeout_at(until, node.close()).await;
        }
        let owns_port = node.state().owns_port;
        drop(node);
        if self.private && owns_port && leaving.is_some() {
            let _ = timeout_at(until, addresses::is_free(self.info.local_address)).await;
        }
        if let Some(writer) = writer {
            // It fails only with the runtime.
            let _ = writer.await;
        }
        drop(self.readiness);
        // What was retained, and the way to publish.
        drop(self.core);
        drop(self.commands);
    }
}
