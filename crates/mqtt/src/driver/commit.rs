//! The task that closes batches of writes, and tells the engine when each is safe.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesOrdered;
use peerchannel::Mesh;
use peerchannel::channel::Channels;
use peerchannel::error::StoredError;
use tokio::time::{Instant, sleep};

use super::shared::Shared;
use super::uplink::Receipt;

/// Maximum number of batches that await their confirmation. Further writes join the open batch.
const BATCHES_MAX: usize = 4;

/// How long a batch may wait for its archives. It exceeds the time in which a failed one is detected.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(20);

/// Delay before a commit is tried again under backpressure.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// `copies` is that of [`BrokerOptions::copies`](crate::BrokerOptions::copies).
pub(super) async fn run(shared: Arc<Shared>, copies: Option<usize>) {
    let (mut batches, mut is_busy) = (FuturesOrdered::new(), false);
    loop {
        let due = async { if is_busy { sleep(RETRY_DELAY).await } else { shared.commit.notified().await } };
        tokio::select! {
            biased;
            Some((ticket, stored)) = batches.next() => shared.with(|engine| {
                let stored: Option<Vec<Receipt>> = stored;
                engine.confirm(ticket, stored.is_some());
                engine.uplink().note_stored(&stored.unwrap_or_default());
            }),
            () = due, if batches.len() < BATCHES_MAX => {
                let batch = shared.with(|engine| Some((engine.batches().commit()?, engine.uplink().take_receipts())));
                is_busy = batch.is_none();
                if let Some(((ticket, is_accepted), receipts)) = batch {
                    let mesh = shared.mesh();
                    batches.push_back(async move {
                        let result = confirm_all(mesh, &receipts, copies).await;
                        let result = result.inspect_err(|error| tracing::warn!("cannot store MQTT messages: {error}"));
                        (ticket, (is_accepted && result.is_ok()).then_some(receipts))
                    });
                }
            }
        }
    }
}

/// Waits until everything that was written so far is stored, or has failed.
pub(super) async fn flush(shared: &Shared) {
    let ticket = shared.with(|engine| engine.batches().ticket());
    while !shared.with(|engine| engine.batches().is_confirmed(ticket)) {
        sleep(RETRY_DELAY).await;
    }
}

async fn confirm_all(mesh: &Mesh, receipts: &[Receipt], copies: Option<usize>) -> Result<(), StoredError> {
    let (has_store, deadline) = (mesh.store_status().is_some(), Instant::now() + STORE_TIMEOUT);
    let confirm = async |Receipt { published, channel, .. }: &Receipt| {
        let is_archived = || has_store && mesh.has_archive_for(&Channels::One(channel.clone()));
        let copies = copies.unwrap_or_else(|| is_archived().into());
        if copies > 0 {
            published.stored_within(copies, deadline.saturating_duration_since(Instant::now())).await?;
        }
        published.committed().await.map_err(|_| peerchannel::error::Left.into())
    };
    // Most receipts are ready once an earlier one is, so only values, which each cause a request, run concurrently.
    let values = try_join_all(receipts.iter().filter(|receipt| receipt.is_keyed).map(&confirm));
    let messages = async {
        for receipt in receipts.iter().filter(|receipt| !receipt.is_keyed) {
            confirm(receipt).await?;
        }
        Ok(())
    };
    tokio::try_join!(values, messages).map(drop)
}
