//! The mailbox from the engine to the tasks of the shared subscriptions.

use std::collections::BTreeMap;
use std::sync::Mutex;

use mqtt_proto::TopicFilter;
use tokio::sync::{Notify, watch};

use super::lock::lock;
use crate::engine::ShareChange;

/// What the engine wants of one shared subscription.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) resets: u64,
    /// Where a group without progress starts, or `None` if no worker should run.
    pub(super) since_ms: Option<u64>,
}

/// The engine's requests to the tasks.
#[derive(Default)]
pub(super) struct Requests {
    table: Mutex<Table>,
    added: Notify,
}

#[derive(Default)]
struct Table {
    /// The subscriptions that have a task.
    wanted: BTreeMap<TopicFilter, watch::Sender<Wanted>>,
    /// Those whose task has yet to be spawned.
    new: Vec<(TopicFilter, watch::Receiver<Wanted>)>,
}

impl Requests {
    pub(super) fn push(&self, filter: TopicFilter, change: ShareChange) {
        let Table { wanted, new } = &mut *lock(&self.table);
        let wanted = wanted.entry(filter).or_insert_with_key(|filter| {
            let (sender, receiver) = watch::channel(Wanted::default());
            new.push((filter.clone(), receiver));
            self.added.notify_one();
            sender
        });
        wanted.send_modify(|wanted| match change {
            ShareChange::Reset => wanted.resets += 1,
            ShareChange::Run { since_ms } => wanted.since_ms = Some(since_ms),
            ShareChange::Pause => wanted.since_ms = None,
        });
    }

    /// Waits for subscriptions whose task has yet to be spawned, and takes them.
    pub(super) async fn take_new(&self) -> Vec<(TopicFilter, watch::Receiver<Wanted>)> {
        self.added.notified().await;
        std::mem::take(&mut lock(&self.table).new)
    }

    /// Removes a subscription unless it has changed since `wanted` was read. Returns whether it did.
    pub(super) fn retire(&self, filter: &TopicFilter, wanted: &watch::Receiver<Wanted>) -> bool {
        let mut table = lock(&self.table);
        !wanted.has_changed().unwrap_or(false) && table.wanted.remove(filter).is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        lock(&self.table).wanted.is_empty()
    }
}
