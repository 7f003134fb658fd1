//! The move of the listener's subscription to a cursor that began earlier.
//!
//! A cursor skips what was published before its start time, even if that reaches the archives only later. A session
//! from another listener can be entitled to such messages. It therefore keeps its own cursor until the listener's
//! subscription has been *rebased* on it.

use std::collections::HashMap;

use peerchannel::channel::{ChannelName, IncompleteReason, Lane, Sequence};
use peerchannel::membership::Epoch;
use peerchannel::{Cursor, Incoming, Mesh, NodeId};
use tokio::sync::watch;

use super::subscriptions::is_archived;

/// The start time of the listener's cursor, and the replays' requests for an earlier one.
pub(super) struct StartTime {
    since_ms: watch::Sender<u64>,
    /// A request replaces one that is still waiting. Its replay asks again.
    request: watch::Sender<Option<Cursor>>,
}

impl StartTime {
    pub(super) fn new() -> Self {
        Self { since_ms: watch::Sender::new(u64::MAX), request: watch::Sender::new(None) }
    }

    pub(super) fn since_ms(&self) -> u64 {
        *self.since_ms.borrow()
    }

    /// Records that the listener's checkpoints continue a cursor that began at `since_ms`.
    pub(super) fn lower_to(&self, since_ms: u64) {
        self.since_ms.send_if_modified(|known| std::mem::replace(known, since_ms.min(*known)) > since_ms);
    }

    /// Asks for a rebase on `cursor`, and waits until it has succeeded, which may be never.
    pub(super) async fn request(&self, cursor: Cursor) {
        let since_ms = cursor.since_ms;
        self.request.send_replace(Some(cursor));
        let _ = self.since_ms.subscribe().wait_for(|known| *known <= since_ms).await;
    }

    pub(super) fn requests(&self) -> watch::Receiver<Option<Cursor>> {
        self.request.subscribe()
    }
}

/// The last message of each stream that was routed during a rebase, and that the subscription may yield again.
#[derive(Default)]
pub(super) struct Overlap(HashMap<(NodeId, Epoch, ChannelName), Sequence>);

impl Overlap {
    pub(super) fn note(&mut self, item: &Incoming) {
        if let Incoming::Message(message) = item {
            self.0.insert((message.from, message.epoch, message.channel.clone()), message.sequence);
        }
    }

    pub(super) fn contains(&self, item: &Incoming) -> bool {
        let Incoming::Message(message) = item else { return false };
        !self.0.is_empty()
            && message.lane == Lane::Reliable
            && self.0.get(&(message.from, message.epoch, message.channel.clone())) >= Some(&message.sequence)
    }
}

/// Returns whether an item reports that a history is incomplete for lack of an archive that may return.
pub(super) fn lacks_archive(mesh: &Mesh, item: &Incoming) -> bool {
    matches!(item, Incoming::Incomplete(report) if report.reason == IncompleteReason::HistoryUnanswered)
        && is_archived(mesh)
}
