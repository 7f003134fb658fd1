//! The reasons for which this node's archive must fetch messages that live delivery did not bring.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use peerchannel_wire::NodeId;
use tokio::sync::{Notify, watch};

/// Maximum number of queued fetch requests from publishers. Further requests are dropped, and their
/// publishers retry.
const PULLS_MAX: usize = 1024;

/// Wakes the tasks that fetch messages for this node's archive. They are woken when the archive has missed
/// messages, and when a publisher asks it to fetch.
#[derive(Default)]
pub(super) struct Demands {
    missed: watch::Sender<()>,
    pulls: Mutex<VecDeque<(NodeId, Vec<NodeId>)>>,
    pulled: Notify,
}

impl Demands {
    /// Signals that the store has missed messages.
    pub(super) fn note_missed(&self) {
        self.missed.send_replace(());
    }

    pub(super) fn missed(&self) -> watch::Receiver<()> {
        self.missed.subscribe()
    }

    /// Queues a fetch from the memory of `member`, which is waiting for this archive to confirm its messages.
    /// The fetch covers the messages published by `member` and by the node ids in `offered`.
    pub(super) fn pull_from(&self, member: NodeId, offered: Vec<NodeId>) {
        let mut pulls = self.pulls.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, waiting)) = pulls.iter_mut().find(|(other, _)| *other == member) {
            *waiting = offered;
        } else if pulls.len() < PULLS_MAX {
            pulls.push_back((member, offered));
        }
        self.pulled.notify_one();
    }

    /// Waits until a publisher asks for a fetch. Cancel safe.
    pub(super) async fn pulled(&self) {
        self.pulled.notified().await;
    }

    pub(super) fn take_pull(&self) -> Option<(NodeId, Vec<NodeId>)> {
        self.pulls.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }
}
