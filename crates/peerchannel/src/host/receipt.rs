//! The outcome of a commit to this node's store, for those who wait for it.

use peerchannel_store::StoreError;
use tokio::sync::watch;

use crate::types::{Left, PublishError};

/// A handle for awaiting the outcome of one commit to the store.
#[derive(Debug, Clone)]
pub(crate) struct Receipt(watch::Receiver<Option<Result<(), StoreError>>>);

/// The sending half of a [`Receipt`]. The writer resolves it with the outcome of the commit that contains its
/// changes.
#[derive(Default)]
pub(crate) struct Promise(watch::Sender<Option<Result<(), StoreError>>>);

impl Receipt {
    /// Returns whether the commit succeeded, or `None` while it is pending.
    pub(crate) fn is_synced(&self) -> Option<bool> {
        self.0.borrow().as_ref().map(Result::is_ok)
    }

    /// Waits until the changes are on disk. Cancel safe.
    pub(crate) async fn synced(&self) -> Result<(), PublishError> {
        let outcome = self.0.clone().wait_for(Option::is_some).await.map_err(|_| Left)?.clone();
        Ok(outcome.ok_or(Left)??)
    }
}

impl Promise {
    pub(crate) fn receipt(&self) -> Receipt {
        Receipt(self.0.subscribe())
    }

    pub(crate) fn resolve(self, outcome: Result<(), StoreError>) {
        self.0.send_replace(Some(outcome));
    }
}
