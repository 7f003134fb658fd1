//! The store's methods for reading its outbox. They skip an entry whose payload is damaged, but that entry
//! counts toward the store's usage until it is removed.

use std::ops::Range;

use bytes::Bytes;
use peerchannel_wire::{ArchiveScope, Attributes, ChannelName, Position, StreamId};

use super::Storage;
use super::index::schema::{OUTBOX, OutboxRow};
use super::index::{View, key};
use super::record::{self, Mark, MessageId, Property, ScopeList};
use super::store::Store;
use crate::answer::{PAGE_BYTES, PAGE_ENTRIES};
use crate::changes::{OutboxEntry, OutboxMessage};
use crate::error::{Fault, StoreError};
use crate::seal::{SealRow, SealedBatch};

/// An outbox message with its id.
type Numbered = (u64, OutboxMessage);

impl Store {
    /// Returns a page of outbox entries with ids of at least `from`. The page is empty if there are none.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox(&self, from: u64) -> Result<Vec<(u64, OutboxEntry)>, StoreError> {
        Ok(self.outbox_stamped(from)?.into_iter().map(|(id, entry, _)| (id, entry)).collect())
    }

    /// Like [`outbox`](Self::outbox), with the [stamp](crate::Changes::put_outbox_stamped) of each entry.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_stamped(&self, from: u64) -> Result<Vec<(u64, OutboxEntry, Option<u64>)>, StoreError> {
        self.outbox_page(from).map(without_attributes)
    }

    /// Like [`outbox_stamped`](Self::outbox_stamped), with the id and headers of each message.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_page(&self, from: u64) -> Result<Vec<(u64, OutboxMessage)>, StoreError> {
        self.read_entries(|view, storage| {
            let (mut entries, mut bytes) = (Vec::new(), 0);
            for row in view.range(OUTBOX, key([from])..) {
                let (_, row) = row?;
                bytes += row.location.bytes();
                entries.push(entry(view, storage, row)?);
                if matches!(entries.last(), Some(Some(_)))
                    && (entries.len() >= PAGE_ENTRIES || bytes >= PAGE_BYTES as u64)
                {
                    break;
                }
            }
            Ok(entries)
        })
    }

    /// Returns the outbox entries with these ids, each with its stamp. Unknown ids are skipped.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_entries(&self, ids: &[u64]) -> Result<Vec<(u64, OutboxEntry, Option<u64>)>, StoreError> {
        self.outbox_messages(ids).map(without_attributes)
    }

    /// Like [`outbox_entries`](Self::outbox_entries), with the id and headers of each message.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_messages(&self, ids: &[u64]) -> Result<Vec<(u64, OutboxMessage)>, StoreError> {
        self.read_entries(|view, storage| {
            let rows = ids.iter().filter_map(|id| view.get(OUTBOX, &key([*id])).transpose());
            rows.map(|row| entry(view, storage, row?)).collect()
        })
    }

    /// Returns the id, the channel and the [cost](OutboxMessage::cost) in bytes of the entries with these
    /// ids. Unlike the other methods, it includes entries with a damaged payload.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_index(&self, ids: Range<u64>) -> Result<Vec<(u64, ChannelName, u64)>, StoreError> {
        let parse =
            |(_, OutboxRow { record, .. })| Ok((record.id, record::split_key(&record.key)?.0, record.cost));
        self.read(|view, _| {
            view.range(OUTBOX, key([ids.start])..key([ids.end])).map(|row| row.and_then(parse)).collect()
        })
    }

    /// Returns the [sealed](crate::Changes::seal_outbox) batch whose lowest entry id is `id`, if all of its
    /// entries still exist.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_batch(&self, id: u64) -> Result<Option<SealedBatch>, StoreError> {
        let Some(seal) = self.read(|view, _| view.property::<SealRow>(Property::Seal, id.to_be_bytes()))?
        else {
            return Ok(None);
        };
        let entries: Vec<_> =
            self.outbox_entries(&seal.ids)?.into_iter().map(|(_, entry, _)| entry).collect();
        Ok(seal.open(&entries))
    }

    /// Returns the last message that left the outbox in each channel.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_tails(&self) -> Result<Vec<Position>, StoreError> {
        let parse = |(name, id): (Vec<u8>, MessageId)| {
            let channel =
                ChannelName::new(&String::from_utf8_lossy(&name)).map_err(|_| Fault::invalid("channel"))?;
            let (origin, epoch, contiguous) = id.parse()?;
            Ok(Position { stream: StreamId { origin, epoch, channel }, contiguous })
        };
        self.read(|view, _| view.properties(Property::Tail).map(|entry| entry.and_then(parse)).collect())
    }

    /// Returns the archives that the outbox has seen.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn seen_archives(&self) -> Result<Vec<ArchiveScope>, StoreError> {
        let list = self.read(|view, _| view.property::<ScopeList>(Property::SeenArchives, []))?;
        Ok(list
            .unwrap_or_default()
            .scopes
            .iter()
            .filter_map(|bytes| ArchiveScope::from_bytes(bytes))
            .collect())
    }

    /// Reads outbox entries, skipping damaged ones. The caller removes skipped entries from the outbox. This
    /// function therefore confirms and records the damage before it skips an entry.
    fn read_entries(
        &self,
        read: impl Fn(View<'_>, &Storage) -> Result<Vec<Option<Numbered>>, Fault>,
    ) -> Result<Vec<Numbered>, StoreError> {
        let mut entries = self.read(&read)?;
        if entries.contains(&None) {
            self.salvage()?;
            entries = self.read(&read)?;
        }
        Ok(entries.into_iter().flatten().collect())
    }
}

/// Reads one outbox entry, or returns `None` if it is damaged.
fn entry(
    view: View<'_>,
    storage: &Storage,
    OutboxRow { location, record }: OutboxRow,
) -> Result<Option<Numbered>, Fault> {
    let Some(payload) = storage.body(location)?.filter(|_| !record.is_damaged) else { return Ok(None) };
    let mark = view.property::<Mark>(Property::Mark, record.id.to_be_bytes())?;
    let sent_as = mark.map_or(record.sent_as, |mark| mark.sent_as).map(|id| id.parse()).transpose()?;
    let (channel, key) = record::split_key(&record.key)?;
    let entry = OutboxEntry { channel, key: Bytes::copy_from_slice(key), payload, sent_as };
    let attributes =
        Attributes::from_bytes(&record.attributes).ok_or_else(|| Fault::invalid("attributes"))?;
    Ok(Some((record.id, OutboxMessage::new(entry, attributes, record.stamp_ms))))
}

fn without_attributes(messages: Vec<Numbered>) -> Vec<(u64, OutboxEntry, Option<u64>)> {
    messages.into_iter().map(|(id, message)| (id, message.entry, message.stamp_ms)).collect()
}
