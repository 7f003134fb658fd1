//! Conversion of a commit's outbox changes into log records.

use peerchannel_wire::{ArchiveScope, Position};

use super::transaction::Transaction;
use crate::changes::{Changes, OutboxMessage};
use crate::engine::index::key;
use crate::engine::index::schema::OUTBOX;
use crate::engine::record::{self, Mark, MessageId, OutboxRecord, Property, Record, ScopeList};
use crate::error::Fault;

/// Maximum number of channels for which the store records the last message that left the outbox. The limit
/// exists because all of these records are read at each start.
const TAILS_MAX: u64 = 1 << 16;

pub(super) fn write(transaction: &mut Transaction<'_>, changes: &Changes) -> Result<(), Fault> {
    let epoch = changes.outbox_epochs().max().unwrap_or(0);
    if epoch > transaction.view().meta.summary.outbox_epoch {
        transaction.summary_mut().outbox_epoch = epoch;
    }
    for (id, message) in &changes.outbox {
        transaction.remove(Property::Mark, id.to_be_bytes())?;
        transaction.remove(Property::Seal, id.to_be_bytes())?;
        match message {
            Some(message) => {
                transaction.add_with_body(entry_record(*id, message), message.entry.payload.clone())?;
            }
            None if exists(transaction, *id)? => transaction.add(Record::RemoveOutbox(*id))?,
            None => {}
        }
    }
    for (id, sent_as) in &changes.marks {
        let mark = Mark { sent_as: sent_as.map(MessageId::new) };
        match transaction.view().get(OUTBOX, &key([*id]))? {
            Some(row) if row.record.sent_as != mark.sent_as => {
                transaction.add(Property::Mark.record(id.to_be_bytes(), &mark))?;
            }
            _ => transaction.remove(Property::Mark, id.to_be_bytes())?,
        }
    }
    for (id, seal) in &changes.seals {
        match seal {
            Some(seal) if exists(transaction, *id)? => {
                transaction.add(Property::Seal.record(id.to_be_bytes(), seal))?;
            }
            _ => transaction.remove(Property::Seal, id.to_be_bytes())?,
        }
    }
    changes.tails.values().try_for_each(|tail| set_tail(transaction, tail))?;
    if let Some(archives) = &changes.archives {
        let scopes = archives.iter().map(ArchiveScope::to_bytes).collect();
        transaction.add(Property::SeenArchives.record([], &ScopeList { scopes }))?;
    }
    Ok(())
}

pub(crate) fn entry_record(id: u64, message: &OutboxMessage) -> Record {
    let OutboxMessage { entry, attributes, stamp_ms } = message;
    Record::Outbox(OutboxRecord {
        id,
        key: record::value_key(&entry.channel, &entry.key),
        sent_as: entry.sent_as.map(MessageId::new),
        stamp_ms: *stamp_ms,
        cost: message.cost(),
        is_damaged: false,
        attributes: attributes.to_bytes().into(),
    })
}

fn exists(transaction: &Transaction<'_>, id: u64) -> Result<bool, Fault> {
    Ok(transaction.view().get(OUTBOX, &key([id]))?.is_some())
}

fn set_tail(
    transaction: &mut Transaction<'_>,
    Position { stream, contiguous }: &Position,
) -> Result<(), Fault> {
    let (view, channel) = (transaction.view(), stream.channel.as_str());
    if view.meta.tails >= TAILS_MAX && view.property::<MessageId>(Property::Tail, channel)?.is_none() {
        let first = view.properties::<MessageId>(Property::Tail).next().transpose()?;
        first.into_iter().try_for_each(|(other, _)| transaction.remove(Property::Tail, other))?;
    }
    transaction
        .add(Property::Tail.record(channel, &MessageId::new((stream.origin, stream.epoch, *contiguous))))
}
