//! Persistence of a mesh's anchors: this node's longest-lived neighbors, which it dials after a restart.

use std::time::Duration;

use peerchannel_mesh::Candidate;
use peerchannel_runtime::time::Instant;

use super::context::Context;
use super::tasks::{Done, Purpose, Tasks};

/// Delay between joining and the first write of the anchors to disk. It is long enough to find neighbors, but
/// short in case the node crashes early.
const FIRST_DELAY: Duration = Duration::from_secs(30);

/// Interval between writes of the anchors to disk, after the first write. Anchors are the oldest links and
/// rarely change.
const INTERVAL: Duration = Duration::from_secs(600);

/// The anchors that were last written to disk, and the time of the next check for changes.
pub(super) struct Anchors {
    due: Instant,
    stored: Vec<Candidate>,
}

impl Anchors {
    pub(super) fn new(stored: Vec<Candidate>) -> Self {
        Self { due: Instant::now() + FIRST_DELAY, stored }
    }

    /// Calls [`store`](Self::store) if the next periodic write of the anchors is due.
    pub(super) fn store_if_due(&mut self, cx: &Context, tasks: &mut Tasks) {
        if self.due <= Instant::now() {
            self.due = Instant::now() + INTERVAL;
            self.store(cx, tasks);
        }
    }

    /// Spawns a task that persists the core's anchors, if they have changed.
    pub(super) fn store(&mut self, cx: &Context, tasks: &mut Tasks) {
        if let Some(changed) = self.update(cx.core.with(|core, _| core.anchors())) {
            let node = cx.node.clone();
            let mesh = cx.info.mesh();
            tasks.spawn(Purpose::StoreAnchors, async move {
                node.save_anchors(mesh, changed).await;
                Done::Nothing
            });
        }
    }

    /// Persists the core's anchors if they have changed, and waits for the write.
    pub(super) async fn flush(&mut self, cx: &Context) {
        if let Some(changed) = self.update(cx.core.with(|core, _| core.anchors())) {
            cx.node.save_anchors(cx.info.mesh(), changed).await;
        }
    }

    pub(super) const fn due(&self) -> Instant {
        self.due
    }

    /// Returns the `current` anchors if they differ from the stored ones and so need to be written. An empty
    /// list is never written, so that a node without neighbors retains its previous anchors.
    fn update(&mut self, current: Vec<Candidate>) -> Option<Vec<Candidate>> {
        if current.is_empty() || current == self.stored {
            return None;
        }
        self.stored.clone_from(&current);
        Some(current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anchor_list_is_saved_only_if_it_has_changed_and_is_not_empty() {
        let at = |port| vec![Candidate { node: None, addresses: vec![([192, 0, 2, 1], port).into()] }];
        let mut anchors = Anchors::new(at(1));
        assert_eq!(anchors.update(at(1)), None);
        assert_eq!(anchors.update(at(2)), Some(at(2)));
        assert_eq!(anchors.update(Vec::new()), None);
        assert_eq!(anchors.update(at(2)), None);
    }
}
