//! The subscription that keeps the engine's retained messages current.

use std::future::pending;

use peerchannel::error::HistoryError;
use peerchannel::{History, Incoming, Mesh, Subscription};
use tokio::time::timeout;

use super::LOAD_TIMEOUT;
use super::feed::{self, BATCH_MAX};
use super::shared::Shared;
use crate::message::{Message, RETAINED_KEY, unix_ms};

/// The channels of all topics without superseded values. Losses are left to the feed, which has them too.
pub(super) struct Values {
    current: Subscription,
    /// The next subscription, while it lists the values. It yields new ones only after that.
    listing: Option<Subscription>,
}

impl Values {
    pub(super) async fn open(mesh: &Mesh) -> Result<Self, HistoryError> {
        Ok(Self { current: feed::subscribe(mesh, History::Latest).await?, listing: None })
    }

    /// Reads the existing values, however long that takes, because a client cannot ask again for those that it has
    /// missed. The history ends if its sources fail. Cancel safe.
    pub(super) async fn load(&mut self, shared: &Shared) {
        loop {
            match timeout(LOAD_TIMEOUT, self.current.next_in_history()).await {
                Ok(Some(item)) => self.apply(shared, Some(item)),
                Ok(None) => return,
                Err(_) => tracing::info!("the MQTT listener is still reading the retained messages"),
            }
        }
    }

    /// Starts to list the values again.
    pub(super) async fn relist(&mut self, mesh: &Mesh) -> Result<(), HistoryError> {
        self.listing = Some(feed::subscribe(mesh, History::Latest).await?);
        Ok(())
    }

    /// Waits for values or the end of a listing, and applies them. Cancel safe.
    pub(super) async fn advance(&mut self, shared: &Shared) {
        let listed = async {
            let Some(listing) = &mut self.listing else { pending().await };
            listing.next_in_history().await
        };
        let item = tokio::select! {
            biased;
            Some(item) = self.current.next() => Some(item),
            item = listed => item,
        };
        if item.is_none()
            && let Some(listing) = self.listing.take()
        {
            self.apply(shared, None);
            self.current = listing;
        }
        self.apply(shared, item);
    }

    /// Applies `first` and the values that are ready.
    pub(super) fn apply(&mut self, shared: &Shared, first: Option<Incoming>) {
        let current = std::iter::from_fn(|| self.current.try_next()).take(16 * BATCH_MAX);
        let listed = std::iter::from_fn(|| self.listing.as_mut()?.try_next()).take(16 * BATCH_MAX);
        let mut values = Vec::new();
        for item in first.into_iter().chain(current).chain(listed) {
            match item {
                Incoming::Message(message) if message.key == RETAINED_KEY => {
                    let value = Message::from_mesh(&message).filter(|value| value.retain);
                    values.extend(value.map(|value| (value, unix_ms(message.published))));
                }
                Incoming::Incomplete(report) => {
                    tracing::warn!("retained MQTT messages may be missing: {report}");
                }
                _ => {}
            }
        }
        if !values.is_empty() {
            shared.with(|engine| {
                values.into_iter().for_each(|(value, date_ms)| engine.on_retained(value, date_ms));
            });
        }
    }
}
