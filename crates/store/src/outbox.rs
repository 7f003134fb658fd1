//! Reads outbox entries by id, and reads and writes their seals.

use prost::Message as _;
use redb::{ReadTransaction, ReadableTable, TableDefinition, TableError, WriteTransaction};

use crate::changes::{Changes, OutboxEntry};
use crate::error::{Fault, StoreError};
use crate::schema::{self, OutboxRow};
use crate::seal::{SealRow, SealedBatch};
use crate::store::Store;

/// The lowest id of a batch's entries to its [`SealRow`]. Missing until the outbox is first written.
const SEALS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("outbox seals");

impl Store {
    /// The outbox entries with these ids, as far as they exist, each with its stamp.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_entries(&self, ids: &[u64]) -> Result<Vec<(u64, OutboxEntry, Option<u64>)>, StoreError> {
        self.read(|transaction| entries(transaction, ids))
    }

    /// The [sealed](Changes::seal_outbox) batch whose lowest id this is, if all of its entries are there.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_batch(&self, id: u64) -> Result<Option<SealedBatch>, StoreError> {
        self.read(|transaction| {
            let seals = match transaction.open_table(SEALS) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(None),
                table => table?,
            };
            let Some(row) = seals.get(id)? else { return Ok(None) };
            let seal: SealRow = schema::decode(row.value())?;
            let entries: Vec<_> =
                entries(transaction, &seal.ids)?.into_iter().map(|(_, entry, _)| entry).collect();
            Ok(seal.open(&entries))
        })
    }
}

impl Changes {
    pub(crate) fn adds_to_outbox(&self) -> bool {
        self.outbox.values().any(Option::is_some)
    }

    /// The epochs in which its messages were sent.
    pub(crate) fn outbox_epochs(&self) -> impl Iterator<Item = u64> {
        let entries = self.outbox.values().flatten().map(|(entry, _)| &entry.sent_as);
        let sent = entries.chain(self.marks.values()).flatten().map(|(_, epoch, _)| epoch);
        sent.chain(self.tails.values().map(|tail| &tail.stream.epoch))
            .map(|epoch| epoch.get())
            .chain([self.sealed_epoch])
    }

    /// Whether it seals or removes entries, and adds no message.
    pub(crate) fn only_drains_outbox(&self) -> bool {
        let adds = self.adds_to_outbox() || !self.batches.is_empty() || !self.values.is_empty();
        !adds && (!self.outbox.is_empty() || !self.seals.is_empty())
    }
}

fn entries(
    transaction: &ReadTransaction,
    ids: &[u64],
) -> Result<Vec<(u64, OutboxEntry, Option<u64>)>, Fault> {
    let (outbox, mut entries) = (transaction.open_table(schema::OUTBOX)?, Vec::new());
    for id in ids {
        if let Some(row) = outbox.get(id)? {
            let (entry, stamp_ms) = OutboxRow::parse(row.value())?;
            entries.push((*id, entry, stamp_ms));
        }
    }
    Ok(entries)
}

/// Follows the changes of the entries. A seal ends with the entry that it is found by.
pub(crate) fn write_seals(
    transaction: &WriteTransaction,
    outbox: &impl ReadableTable<u64, &'static [u8]>,
    changes: &Changes,
) -> Result<(), Fault> {
    if changes.outbox.is_empty() && changes.seals.is_empty() {
        return Ok(());
    }
    let mut seals = transaction.open_table(SEALS)?;
    for id in changes.outbox.keys() {
        seals.remove(id)?;
    }
    for (id, seal) in &changes.seals {
        match seal {
            Some(seal) if outbox.get(id)?.is_some() => seals.insert(id, &seal.encode_to_vec()[..])?,
            _ => seals.remove(id)?,
        };
    }
    Ok(())
}
