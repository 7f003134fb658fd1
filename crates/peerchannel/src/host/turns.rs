//! The call order of publishes that may wait before they reach the core.
//!
//! The core orders only what it has been offered. A publish that waits for a neighbor therefore holds its channel's
//! *turn*, a fair lock, and later ones queue behind it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use peerchannel_wire::ChannelName;
use tokio::sync::OwnedMutexGuard;
use tokio::task::coop::unconstrained;

type FairLock = tokio::sync::Mutex<()>;

/// The turn of each channel in which a publish is in progress.
#[derive(Default)]
pub(crate) struct Turns(Mutex<BTreeMap<ChannelName, Weak<FairLock>>>);

impl Turns {
    /// Waits for a channel's turn. Callers get it in the order in which their futures were first polled. Cancel safe.
    pub(crate) async fn take(&self, channel: &ChannelName) -> OwnedMutexGuard<()> {
        // A task that has used up its budget would yield before it has joined the queue.
        unconstrained(self.of(channel).lock_owned()).await
    }

    pub(crate) fn is_taken(&self, channel: &ChannelName) -> bool {
        self.table().get(channel).is_some_and(|turn| turn.strong_count() > 0)
    }

    /// Waits until the publishes that hold or await a turn have ended. Cancel safe.
    pub(crate) async fn drain(&self) {
        let turns: Vec<_> = self.table().values().filter_map(Weak::upgrade).collect();
        for turn in turns {
            drop(turn.lock().await);
        }
    }

    fn of(&self, channel: &ChannelName) -> Arc<FairLock> {
        let mut table = self.table();
        if let Some(turn) = table.get(channel).and_then(Weak::upgrade) {
            return turn;
        }
        table.retain(|_, turn| turn.strong_count() > 0);
        let turn = Arc::default();
        table.insert(channel.clone(), Arc::downgrade(&turn));
        turn
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<ChannelName, Weak<FairLock>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
