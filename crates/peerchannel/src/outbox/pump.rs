//! The task that sends the outbox's stored entries once the node has a neighbor, or is its own archive.
//!
//! The [`Backlog`](super::backlog::Backlog) selects the entries to read. Those that were never sent are
//! published through the core. Those that an earlier run may have sent go to the `Settler`, which finds out
//! whether they need to be sent again.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::PublishError as Rejection;
use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_store::{OutboxMessage, SealedBatch, Store, StoreError};
use peerchannel_wire::{ChannelName, SealedMessage, StreamId, StreamRange};

use super::Outbox;
use super::backlog::Kind;
use super::settlement::{Disposition, EntryRef, Proof, Sent};
use crate::host::Host;
use crate::replay::learn_own_values;
use crate::types::{Left, MeshEvent};

/// Retry interval when the core is busy or the store cannot be read.
pub(super) const RETRY: Duration = Duration::from_millis(250);

/// Maximum time to wait for the member table before sending stored entries. The outbox needs the member table
/// to record which archives receive its messages.
const MEMBERS_WAIT: Duration = Duration::from_millis(250);

/// The outbox entries returned by one read of the store. All have ids below `next`.
///
/// Every entry in `damaged` has a lower id than the intact entries, so processing `damaged` first preserves
/// id order.
struct Page {
    damaged: Vec<(EntryRef, ChannelName)>,
    rows: Vec<Row>,
    next: u64,
}

struct Row {
    id: u64,
    message: OutboxMessage,
    /// The batch in which an earlier run may have sent this entry.
    sent: Option<Sent>,
}

pub(super) async fn run(host: &Arc<Host>, outbox: &Outbox) -> Result<(), Left> {
    let needs_neighbor = !outbox.is_archived_locally(host).await;
    loop {
        if outbox.lock().backlog.begin_page().is_empty() {
            outbox.queued.notified().await;
            continue;
        }
        if needs_neighbor {
            host.watches().wait_for(|readiness| readiness.online).await?;
        }
        if host.is_online() {
            let _ = timeout(MEMBERS_WAIT, host.settled()).await;
        }
        let ids = outbox.begin_page().await;
        let inherited = outbox.inherited;
        let Ok(Page { rows, damaged, next }) =
            outbox.writer.read(move |store| read_page(store, ids, inherited)).await
        else {
            sleep(RETRY).await;
            continue;
        };
        if rows.iter().any(|row| row.message.stamp_ms.is_some() && row.sent.is_none()) {
            learn_own_values(host).await;
        }
        for (kept, channel) in damaged {
            if outbox.lock().backlog.take(kept.id, &channel, Kind::Sent) {
                outbox.discard_damaged(&[kept]);
            }
        }
        for Row { id, message, sent } in rows {
            let kind = if sent.is_some() { Kind::Sent } else { Kind::Unsent };
            if !outbox.lock().backlog.take(id, &message.entry.channel, kind) {
                continue;
            }
            match sent {
                Some(sent) => outbox.inherit(sent),
                None => send(host, outbox, id, &message).await?,
            }
        }
        outbox.end_page(next);
    }
}

/// Publishes an entry through the core, retrying while the core is busy.
pub(super) async fn send(host: &Host, outbox: &Outbox, id: u64, message: &OutboxMessage) -> Result<(), Left> {
    tokio::task::coop::consume_budget().await;
    let entry = &message.entry;
    // An earlier run may have had other rights, or belonged to an earlier mesh of this name.
    let is_plain = || {
        host.info().sealed().contains(&entry.channel)
            && !entry.payload.is_empty()
            && SealedMessage::split(&entry.payload).is_none()
    };
    let obstacle =
        host.info().rights().check_publish(&entry.channel).err().map(|missing| missing.to_string());
    if let Some(error) = obstacle.or_else(|| is_plain().then(|| "it is not sealed".to_owned())) {
        tracing::warn!(channel = %entry.channel, error, "a message may not be published, and stays in the outbox");
        host.registry().event(MeshEvent::Overloaded("rights for the outbox"));
        outbox.finish(&[EntryRef { id, cost: message.cost() }], Disposition::Postponed);
        return Ok(());
    }
    loop {
        let ready = outbox.publish_ready.notified();
        let result = host.sender().publish_entry(id, message)?;
        match result {
            Ok(()) => return Ok(()),
            Err(Rejection::Busy | Rejection::HeldFull { .. } | Rejection::TooManyChannels(_)) => {
                let _ = timeout(RETRY, ready).await;
            }
            Err(Rejection::Leaving) => return Err(Left),
            Err(error) => {
                tracing::warn!(channel = %message.entry.channel, %error, "a message exceeds the current limits and stays in the outbox");
                outbox.finish(&[EntryRef { id, cost: message.cost() }], Disposition::Postponed);
                return Ok(());
            }
        }
    }
}

/// Reads the first entries in the range `ids` from the store, as many as one read returns. Entries with ids
/// below `inherited` were left by earlier runs.
fn read_page(store: &Store, ids: Range<u64>, inherited: u64) -> Result<Page, StoreError> {
    let mut intact = store.outbox_page(ids.start)?;
    intact.retain(|(id, ..)| *id < ids.end);
    let mut next = intact.last().map_or(ids.end, |(id, ..)| id + 1);
    let mut damaged = Vec::new();
    for (id, channel, cost) in store.outbox_index(ids.start..next)? {
        match intact.binary_search_by_key(&id, |(id, ..)| *id) {
            Ok(_) => {}
            Err(0) => damaged.push((EntryRef { id, cost }, channel)),
            Err(_) => next = next.min(id),
        }
    }
    let rows = intact.into_iter().take_while(|(id, ..)| *id < next).map(|(id, message)| {
        let sent = if id < inherited {
            store.outbox_batch(id)?.and_then(signed).or_else(|| marked(id, &message))
        } else {
            None
        };
        Ok(Row { id, message, sent })
    });
    Ok(Page { damaged, rows: rows.collect::<Result<_, StoreError>>()?, next })
}

fn signed(SealedBatch { ids, logged, .. }: SealedBatch) -> Option<Sent> {
    let messages = ids.into_iter().zip(logged.batch.messages());
    let entries =
        messages.map(|(id, (at, _))| EntryRef { id, cost: super::signature::message_of(&logged, at).cost() });
    let range = StreamRange::new(logged.stream.clone(), logged.batch.first(), logged.batch.last())?;
    Some(Sent::new(range, entries.collect(), Proof::Signed))
}

fn marked(id: u64, message: &OutboxMessage) -> Option<Sent> {
    let (origin, epoch, sequence) = message.entry.sent_as?;
    let stream = StreamId { origin, epoch, channel: message.entry.channel.clone() };
    let range = StreamRange::new(stream, sequence, sequence)?;
    Some(Sent::new(range, vec![EntryRef { id, cost: message.cost() }], Proof::Marked))
}
