//! The incoming messages of a chat: recent history, then live messages.

use peerchannel::{Channel, Epoch, History, HistoryError, Incoming, Mesh, Subscription};

/// Number of history messages that a chat starts with: about two screens.
const HISTORY_MAX: u32 = 50;

/// The separator between history and live messages.
pub(super) const HISTORY_ENDED: &str = "earlier messages end here";

/// An item read from the inbox.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "the small variant occurs once")]
pub(super) enum InboxItem {
    /// A message or a loss report.
    Incoming(Incoming),
    /// The end of the chat's history messages, after which live messages follow. Emitted only if there was
    /// any history.
    HistoryEnded,
}

/// A chat subscription that marks the end of the history.
#[derive(Debug)]
pub(super) struct Inbox {
    subscription: Subscription,
    // This node's epoch. Own messages from it were displayed when sent, so they are skipped in the history.
    epoch: Epoch,
    // Whether history messages are being read.
    earlier: bool,
    // The first live message, buffered while the end of the history is reported.
    buffered: Option<Incoming>,
}

impl Inbox {
    /// Subscribes to live messages only.
    pub(super) fn new(mesh: &Mesh, channel: &Channel) -> Self {
        Self { subscription: channel.subscribe(), epoch: mesh.epoch(), earlier: false, buffered: None }
    }

    /// Subscribes to the channel, starting with the most recent messages that members still retain. Returns
    /// without waiting for those messages to arrive.
    pub(super) async fn with_history(mesh: &Mesh, channel: &Channel) -> Result<Self, HistoryError> {
        let inbox = Self::new(mesh, channel);
        let subscription = inbox.subscription.history(History::Last(HISTORY_MAX)).await?;
        Ok(Self { subscription, ..inbox })
    }

    /// Waits for the next item. Returns `None` once the node has left the mesh. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<InboxItem> {
        loop {
            if let Some(heard) = self.try_next() {
                return Some(heard);
            }
            let incoming = self.subscription.next().await?;
            if let Some(heard) = self.sort(incoming) {
                return Some(heard);
            }
        }
    }

    /// Returns the next item if one is ready.
    pub(super) fn try_next(&mut self) -> Option<InboxItem> {
        if let Some(incoming) = self.buffered.take() {
            return Some(InboxItem::Incoming(incoming));
        }
        while let Some(incoming) = self.subscription.try_next() {
            if let Some(heard) = self.sort(incoming) {
                return Some(heard);
            }
        }
        // History arrives all at once, so an empty queue means that it has ended.
        std::mem::take(&mut self.earlier).then_some(InboxItem::HistoryEnded)
    }

    fn sort(&mut self, incoming: Incoming) -> Option<InboxItem> {
        match &incoming {
            Incoming::Message(message) if message.history => {
                if message.own && message.epoch == self.epoch {
                    return None;
                }
                self.earlier = true;
            }
            Incoming::Message(_) if std::mem::take(&mut self.earlier) => {
                self.buffered = Some(incoming);
                return Some(InboxItem::HistoryEnded);
            }
            _ => {}
        }
        Some(InboxItem::Incoming(incoming))
    }
}
