//! Per-channel locks that make publishes take effect in call order.
//!
//! The library orders only the publishes that have reached its queue. A publish that has to wait is first
//! moved to a task. Without a lock, a later call could overtake it during that move.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use peerchannel::ChannelName;

use crate::arena::Arena;
use crate::lock;

/// The publish locks, by channel name. A channel has a lock while any handle to that channel exists.
#[derive(Default)]
pub(crate) struct Turns(Mutex<BTreeMap<ChannelName, Weak<Turn>>>);

/// A fair lock that orders the publishes in one channel, and guards the arena into which their payloads are
/// copied. All handles of the channel share it.
pub(crate) struct Turn {
    queue: tokio::sync::Mutex<Arena>,
    channel: ChannelName,
    all: Arc<Turns>,
}

impl Turns {
    pub(crate) fn of(self: &Arc<Self>, channel: &ChannelName) -> Arc<Turn> {
        let mut turns = lock(&self.0);
        turns.get(channel).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = tokio::sync::Mutex::default();
            let turn = Arc::new(Turn { queue, channel: channel.clone(), all: self.clone() });
            turns.insert(channel.clone(), Arc::downgrade(&turn));
            turn
        })
    }
}

impl Turn {
    /// Acquires the channel's publish lock. Callers get the lock in the order in which their futures were
    /// first polled. Dropping the future gives up its position in the queue.
    pub(crate) async fn take(&self) -> tokio::sync::MutexGuard<'_, Arena> {
        self.queue.lock().await
    }

    /// Acquires the lock without waiting. Returns `None` if a publisher holds it or is queued.
    pub(crate) fn try_take(&self) -> Option<tokio::sync::MutexGuard<'_, Arena>> {
        self.queue.try_lock().ok()
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut turns = lock(&self.all.0);
        // Another thread may have replaced the entry already.
        if turns.get(&self.channel).is_some_and(|turn| turn.strong_count() == 0) {
            turns.remove(&self.channel);
        }
    }
}
