//! Leaving a mesh without silently losing what this node published.
//!
//! [`Mesh::leave_within`] also waits for another member to take custody of other publishers' messages, so the
//! last member would always wait for the whole timeout. This module waits only for the node's own messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel::{ChannelName, Events, Mesh, MeshEvent, Published};
use tokio::sync::{OnceCell, watch};
use tokio::task::JoinSet;

use crate::lock;

/// Tracks this node's messages that must be committed before it leaves.
pub(crate) struct Ledger {
    /// The newest message that this node published in each channel. Once that message is committed, so are
    /// the channel's earlier messages. The map is bounded because the core limits the number of channels.
    newest: Mutex<BTreeMap<ChannelName, Arc<Published>>>,
    outbox: Option<OutboxWatch>,
    /// The result of `leave`, which concurrent calls share.
    lost: OnceCell<u64>,
}

impl Ledger {
    /// Creates a ledger. Pass the mesh's events if it has a store. Must be called within the runtime.
    pub(crate) fn new(outbox_events: Option<Events>) -> Self {
        Self {
            newest: Mutex::new(BTreeMap::new()),
            outbox: outbox_events.map(OutboxWatch::new),
            lost: OnceCell::new(),
        }
    }

    pub(crate) fn record(&self, channel: &ChannelName, published: &Arc<Published>) {
        let position = |message: &Published| (message.epoch, message.sequence);
        let mut newest = lock(&self.newest);
        match newest.get_mut(channel) {
            // Concurrent publishers may get here out of order.
            Some(known) if position(known) > position(published) => {}
            Some(known) => known.clone_from(published),
            None => drop(newest.insert(channel.clone(), published.clone())),
        }
    }

    /// Waits until other members have all messages, or the node has left the mesh. Cancel safe.
    pub(crate) async fn flush(&self, mesh: &Mesh) {
        let newest: Vec<_> = lock(&self.newest).values().cloned().collect();
        // These fail only if the node has left, and `leave` then counts the lost messages.
        let _ = mesh.flush_outbox().await;
        for message in newest {
            let _ = message.committed().await;
        }
    }

    /// Leaves the mesh within 2 s. Returns how many of the application's messages reached neither another
    /// member nor the outbox.
    pub(crate) async fn leave(&self, mesh: &Mesh) -> u64 {
        *self.lost.get_or_init(|| self.leave_and_count(mesh)).await
    }

    async fn leave_and_count(&self, mesh: &Mesh) -> u64 {
        let events = mesh.events();
        mesh.leave().await;
        // After leaving, this call only reports the outcome.
        let uncommitted =
            mesh.leave_within(Duration::ZERO).await.map_or_else(|left| left.uncommitted, |()| 0);
        match &self.outbox {
            Some(outbox) if outbox.is_complete().await => 0,
            _ => uncommitted.saturating_sub(self.uncommitted_notices(events)),
        }
    }

    /// Counts the uncommitted messages in channels in which the application has not published. They are the
    /// notices of files, work queues and groups, which report their own failures.
    fn uncommitted_notices(&self, mut events: Events) -> u64 {
        let newest = lock(&self.newest);
        let count = |event| match event {
            MeshEvent::Uncommitted { channel, first, last } if !newest.contains_key(&channel) => {
                last.get() - first.get() + 1
            }
            _ => 0,
        };
        std::iter::from_fn(|| events.try_next()).map(count).sum()
    }
}

/// Tracks whether the outbox holds every uncommitted message. It reads the mesh's events as they arrive, so
/// that their queue does not overflow.
struct OutboxWatch {
    /// Becomes `true` if the mesh's event stream ends without a store failure. At the first failure, this
    /// watch channel closes instead.
    complete: watch::Receiver<bool>,
    /// The task that reads the mesh's events. It is aborted when this field is dropped, because the task's
    /// `Events` handle would keep the mesh joined.
    _task: JoinSet<()>,
}

impl OutboxWatch {
    fn new(mut events: Events) -> Self {
        let (verdict, complete) = watch::channel(false);
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Some(event) = events.next().await {
                // The events dropped before a `Lagged` may include a failure.
                if matches!(
                    event,
                    MeshEvent::StoreFailed { .. } | MeshEvent::Overloaded("outbox") | MeshEvent::Lagged(_)
                ) {
                    return;
                }
            }
            verdict.send_replace(true);
        });
        Self { complete, _task: task }
    }

    /// Returns whether the outbox recorded every message. Call this after leaving the mesh.
    async fn is_complete(&self) -> bool {
        self.complete.clone().wait_for(|complete| *complete).await.is_ok()
    }
}
