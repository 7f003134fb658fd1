//! The signal that tells the driver that the subscribed channels may have changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(super) struct InterestChange {
    // Set by any task, and cleared by the driver.
    is_pending: AtomicBool,
    wake: Notify,
}

impl InterestChange {
    pub(super) fn note(&self) {
        self.is_pending.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub(super) fn take(&self) -> bool {
        self.is_pending.load(Ordering::Acquire) && self.is_pending.swap(false, Ordering::AcqRel)
    }

    /// Waits for the next change. Cancel safe.
    pub(super) async fn next(&self) {
        self.wake.notified().await;
    }
}

/// Notes a change when it is dropped with a subscription's queue.
#[derive(Debug)]
pub(super) struct NoteOnDrop(pub(super) Arc<InterestChange>);

impl Drop for NoteOnDrop {
    fn drop(&mut self) {
        self.0.note();
    }
}
