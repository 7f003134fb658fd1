//! The subscriptions that keep the engine's retained messages current.
//!
//! Values arrive through the feed, a subscription to latest values, and listings, each at its own pace. That one
//! subscription judges them all, so that the engine gets each at most once, and none that is superseded.

use std::future::pending;
use std::time::Duration;

use peerchannel::channel::IncompleteReason;
use peerchannel::error::{HistoryError, Left};
use peerchannel::{History, Incoming, Mesh, Subscription};
use tokio::time::timeout;

use super::shared::Shared;
use super::subscriptions::{self, BATCH_MAX};
use crate::message::{Message, RETAINED_KEY, unix_ms};

/// How long a starting listener waits for the next value. The first one of a long listing can take minutes on a slow line.
const SILENCE_MAX: Duration = Duration::from_mins(5);

/// How long other members get to begin their answers once an archive has answered. That is usually this listener's own,
/// which may be empty, and whose copying fills the line.
const GRACE: Duration = Duration::from_secs(15);

/// Losses are left to the feed, which has them too.
pub(super) struct Values {
    latest: Subscription,
    /// A further subscription, which ends with its history.
    listing: Option<Subscription>,
    /// The values for the engine, with their dates in ms since 1970.
    changes: Vec<(Message, u64)>,
}

impl Values {
    pub(super) async fn open(mesh: &Mesh) -> Result<Self, HistoryError> {
        let latest = subscriptions::topics(mesh)
            .ok_or(Left)?
            .selective_history(History::Latest, Some(GRACE), |_| true)
            .await?;
        Ok(Self { latest, listing: None, changes: Vec::new() })
    }

    /// Reads the existing values, because a client cannot ask again for those that it has missed. Cancel safe.
    pub(super) async fn load(&mut self, shared: &Shared) {
        while let Ok(Some(item)) = timeout(SILENCE_MAX, self.latest.next_in_history()).await {
            // The history would not end before the key of a sealed channel arrives, which may be never.
            let lacks_key = matches!(&item, Incoming::Incomplete(report) if report.reason == IncompleteReason::KeyMissing);
            self.note_latest(item);
            self.flush(shared);
            if lacks_key {
                return;
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Starts to list the values again.
    pub(super) async fn relist(&mut self, mesh: &Mesh) -> Result<(), HistoryError> {
        self.listing = Some(subscriptions::subscribe(mesh, History::Latest).await?);
        Ok(())
    }

    /// Waits for values or the end of a listing, and applies them. Cancel safe.
    pub(super) async fn advance(&mut self, shared: &Shared) {
        let listed = async {
            let Some(listing) = &mut self.listing else { pending().await };
            listing.next_in_history().await
        };
        tokio::select! {
            biased;
            Some(item) = self.latest.next() => self.note_latest(item),
            item = listed => match item {
                Some(item) => self.note_listed(item),
                None => self.listing = None,
            },
        }
        self.apply(shared);
    }

    /// Takes a message of another subscription, if it is the newest value of its topic.
    pub(super) fn merge(&mut self, message: &peerchannel::Message) {
        if message.key == RETAINED_KEY && self.latest.merge_value(message) {
            self.note(message);
        }
    }

    /// Applies the merged values, and those that are ready.
    pub(super) fn apply(&mut self, shared: &Shared) {
        for _ in 0..16 * BATCH_MAX {
            if let Some(item) = self.latest.try_next() {
                self.note_latest(item);
            } else if let Some(item) = self.listing.as_mut().and_then(Subscription::try_next) {
                self.note_listed(item);
            } else {
                break;
            }
        }
        self.flush(shared);
    }

    fn note_latest(&mut self, item: Incoming) {
        if let Some(message) = message_of(item).filter(|message| message.key == RETAINED_KEY) {
            self.note(&message);
        }
    }

    fn note_listed(&mut self, item: Incoming) {
        if let Some(message) = message_of(item) {
            self.merge(&message);
        }
    }

    fn note(&mut self, message: &peerchannel::Message) {
        let value = Message::from_mesh(message).filter(|value| value.retain);
        self.changes.extend(value.map(|value| (value, unix_ms(message.published))));
    }

    fn flush(&mut self, shared: &Shared) {
        let changes = std::mem::take(&mut self.changes);
        if !changes.is_empty() {
            shared.with(|engine| {
                changes.into_iter().for_each(|(value, date_ms)| engine.on_retained(value, date_ms));
            });
        }
    }
}

fn message_of(item: Incoming) -> Option<peerchannel::Message> {
    if let Incoming::Incomplete(report) = &item {
        tracing::warn!("retained MQTT messages may be missing: {report}");
    }
    item.message()
}
