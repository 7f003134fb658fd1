//! Leaving a mesh without silently losing what this node published.
//!
//! [`Mesh::leave_within`] also waits for somebody to take over the messages of others, so the last member
//! would always wait for the whole timeout. This waits only for the node's own messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel::{ChannelName, Events, Mesh, MeshEvent, Published};

use crate::lock;

/// What must be safe before the node leaves.
pub(crate) struct Ledger {
    /// The newest message of each channel, which is committed last. The core limits the channels.
    newest: Mutex<BTreeMap<ChannelName, Arc<Published>>>,
    /// With a store: tells whether its outbox holds every uncommitted message. Emptied if it does not.
    outbox_events: Mutex<Option<Events>>,
}

impl Ledger {
    pub(crate) const fn new(outbox_events: Option<Events>) -> Self {
        Self { newest: Mutex::new(BTreeMap::new()), outbox_events: Mutex::new(outbox_events) }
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

    /// Waits until other members have all messages, or the mesh is left. Cancel safe.
    pub(crate) async fn flush(&self, mesh: &Mesh) {
        let newest: Vec<_> = lock(&self.newest).values().cloned().collect();
        // These fail only if the mesh was left, and `leave` counts what that lost.
        let _ = mesh.flush_outbox().await;
        for message in newest {
            let _ = message.committed().await;
        }
    }

    /// Leaves within 2 s. Returns how many own messages neither another member nor the outbox has.
    pub(crate) async fn leave(&self, mesh: &Mesh) -> u64 {
        mesh.leave().await;
        // On a mesh that is already left this only reports the outcome.
        let uncommitted =
            mesh.leave_within(Duration::ZERO).await.map_or_else(|left| left.uncommitted, |()| 0);
        if self.is_outbox_complete() { 0 } else { uncommitted }
    }

    fn is_outbox_complete(&self) -> bool {
        let is_failure = |event| {
            matches!(
                event,
                MeshEvent::StoreFailed { .. } | MeshEvent::Overloaded("outbox") | MeshEvent::Lagged(_)
            )
        };
        let mut events = lock(&self.outbox_events);
        events.take_if(|events| std::iter::from_fn(|| events.try_next()).any(is_failure));
        events.is_some()
    }
}
