//! Migration of a store from format 1 (a redb database) to the log format. The store keeps its id and its
//! arrival log, so cursors stay valid.

mod format_1;
mod overlay;

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{Attributes, ChannelName, MeshId};
use redb::{
    Builder, Database, Key, ReadOnlyTable, ReadTransaction, ReadableDatabase as _, ReadableTable as _,
    ReadableTableMetadata as _, TableDefinition, TableError, Value,
};

use self::format_1::{
    BODIES, ENDS, ERAS, EXPIRY, HEADS, META, Meta, OUTBOX, OutboxRow, PUBLISHERS, REVOCATIONS, SEALS,
    STREAMS, StreamRow, TAILS, VALUES, ValueRow,
};
use self::overlay::Overlay;
use super::clock::ClockState;
use super::index::{View, schema};
use super::random_id;
use super::record::{
    self, Arrival, BatchRecord, ExpiryRecord, Property, PropertyRecord, PublisherEntry, Record, ScopeList,
    Summary, Times, ValueRecord, ValueState, decode,
};
use super::write::{Import, entry_record};
use crate::changes::{OutboxEntry, OutboxMessage};
use crate::disk::Disk;
use crate::error::Fault;
use crate::rules::Pool;

const CACHE_BYTES: usize = 16 << 20;

/// A generous estimate of the additional bytes that each entry needs in the log and its index, compared with
/// format 1.
const ENTRY_BYTES: u64 = 256;
const STREAM_BYTES: u64 = 1024;
const FIXED_BYTES: u64 = 2 << 20;

pub(super) struct Migration {
    source: ReadTransaction,
    meta: Meta,
    _database: Database,
}

impl Migration {
    pub(super) fn of_file(mut file: File, mesh: MeshId) -> Result<Self, Fault> {
        let bytes = file.metadata()?.len();
        let read = move |offset, buffer: &mut [u8]| {
            file.seek(SeekFrom::Start(offset)).and_then(|_| file.read_exact(buffer))
        };
        Self::open(Overlay::new(bytes, Box::new(read)), mesh)
    }

    pub(super) fn of_disk(disk: Arc<dyn Disk>, mesh: MeshId) -> Result<Self, Fault> {
        Self::open(
            Overlay::new(disk.size()?, Box::new(move |offset, buffer| disk.read(offset, buffer))),
            mesh,
        )
    }

    fn open(overlay: Overlay, mesh: MeshId) -> Result<Self, Fault> {
        let mut database = Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(overlay)?;
        // redb does not verify what it reads, and the copy would get fresh checksums.
        database.check_integrity()?;
        let source = database.begin_read()?;
        let meta: Meta =
            decode(source.open_table(META)?.get(())?.ok_or_else(|| Fault::invalid("header"))?.value())?;
        if meta.mesh != mesh.as_bytes() {
            return Err(Fault::OtherMesh);
        }
        Ok(Self { source, meta, _database: database })
    }

    pub(super) fn bytes_needed(&self) -> Result<u64, Fault> {
        let counted = self.meta.pools.values().sum::<u64>() + self.meta.outbox_bytes;
        let entries = self.source.open_table(EXPIRY)?.len()? + self.source.open_table(OUTBOX)?.len()?;
        Ok(counted
            + entries * ENTRY_BYTES
            + self.source.open_table(STREAMS)?.len()? * STREAM_BYTES
            + FIXED_BYTES)
    }

    pub(super) fn run(self, mut import: Import) -> Result<(), Fault> {
        import.add([self.summary()])?;
        self.copy_expiries(&mut import)?;
        self.copy_archive(&mut import)?;
        self.copy_publishers(&mut import)?;
        self.copy_outbox(&mut import)?;
        self.copy_table(&mut import, REVOCATIONS, |grant, end| Property::Revocation.record(grant, &end))?;
        if self.has_arrivals() {
            self.copy_table(&mut import, ERAS, |era, last| Property::Era.record(era.to_be_bytes(), &last))?;
        }
        import.finish()
    }

    fn summary(&self) -> Result<Record, Fault> {
        let (meta, expiry, mut newest_ms) = (self.meta.clone(), self.source.open_table(EXPIRY)?, 0);
        for pool in meta.pools.keys() {
            let newest = expiry.range((*pool, 0, 0, 0)..(pool + 1, 0, 0, 0))?.next_back().transpose()?;
            newest_ms = newest.map_or(0, |(row_key, _)| row_key.value().1).max(newest_ms);
        }
        Ok(Record::Summary(Summary {
            id: meta.id,
            mesh: meta.mesh,
            revision: meta.revision,
            number: meta.number,
            era: if self.has_arrivals() { meta.era } else { random_id() },
            offset: meta.offset,
            removed_offsets: meta.removed_offsets,
            lost_values: meta.lost_values,
            outbox_epoch: meta.outbox_epoch,
            clock: ClockState::at(newest_ms),
            ..Summary::default()
        }))
    }

    fn copy_expiries(&self, import: &mut Import) -> Result<(), Fault> {
        let streams = self.source.open_table(STREAMS)?;
        let mut streams = streams.iter()?;
        import.extend(|transaction| {
            for entry in streams.by_ref() {
                let (name, row) = entry?;
                let (stream, row) = (name.value().to_vec(), decode::<StreamRow>(row.value())?);
                if row.expired > 0 {
                    let arrivals = self.arrivals(transaction.view(), (&stream, &row), row.expired)?;
                    let record = ExpiryRecord {
                        stream,
                        number: row.number,
                        revision: row.revision,
                        through: row.expired,
                        times: times(row.last_ms, row.emptied_ms.unwrap_or(row.expired_ms)),
                        arrival: arrivals.into_iter().rfind(|arrival| arrival.end <= row.expired),
                    };
                    return Ok(Some((Record::Expiry(record), Bytes::new())));
                }
            }
            Ok(None)
        })
    }

    /// Copies batches and values in the order in which they will be evicted, so that eviction can later
    /// delete whole segments.
    fn copy_archive(&self, import: &mut Import) -> Result<(), Fault> {
        let expiry = self.source.open_table(EXPIRY)?;
        let mut entries = expiry.range((Pool::Expired.number() + 1, 0, 0, 0)..)?;
        import.extend(|transaction| {
            let Some((row_key, entry)) = entries.next().transpose()? else { return Ok(None) };
            let ((pool, _, _, last), (_, key)) = (row_key.value(), entry.value());
            if Pool::holds_messages(pool) {
                self.batch(transaction.view(), key, last)
            } else {
                self.value(key)
            }
            .map(Some)
        })
    }

    fn batch(&self, copied: View<'_>, stream: &[u8], last: u64) -> Result<(Record, Bytes), Fault> {
        let row: StreamRow =
            decode(self.source.open_table(STREAMS)?.get(stream)?.ok_or_else(missing)?.value())?;
        let (first, published_ms, stored_ms) =
            self.source.open_table(HEADS)?.get((row.number, last))?.ok_or_else(missing)?.value();
        let mut body = Vec::new();
        for piece in
            self.source.open_table(BODIES)?.range((row.number, last, 0)..=(row.number, last, u64::MAX))?
        {
            body.extend_from_slice(piece?.1.value());
        }
        let batch = record::parse_batch(body.into())?;
        let record = BatchRecord {
            stream: stream.to_vec(),
            number: row.number,
            revision: row.revision,
            first,
            last,
            times: times(published_ms, stored_ms),
            withheld: record::withheld(&batch),
            arrivals: self.arrivals(copied, (stream, &row), last)?,
            is_migrated: true,
            ..BatchRecord::default()
        };
        Ok((Record::Batch(record), batch.encoded().clone()))
    }

    fn value(&self, key: &[u8]) -> Result<(Record, Bytes), Fault> {
        let row: ValueRow = decode(self.source.open_table(VALUES)?.get(key)?.ok_or_else(missing)?.value())?;
        let record = ValueRecord {
            key: key.to_vec(),
            number: row.number,
            revision: row.revision,
            message: row.message,
            times: times(row.published_ms, row.stored_ms),
            state: if row.deleted { ValueState::Deleted } else { ValueState::Set }.into(),
            publisher_bytes: 0,
            is_migrated: true,
            is_unverified: false,
        };
        Ok((Record::Value(record), row.batch))
    }

    /// Returns a stream's arrival log entries that have not been copied yet, up to and including the entry
    /// that contains message `last`. If the old store has no arrival log, each stream gets one entry.
    fn arrivals(
        &self,
        copied: View<'_>,
        (stream, row): (&[u8], &StreamRow),
        last: u64,
    ) -> Result<Vec<Arrival>, Fault> {
        let latest = match copied.get(schema::STREAMS, stream)? {
            Some(stream) => copied.arrivals_back(&stream, u64::MAX).first()?.map(|(_, arrival)| arrival),
            None => None,
        };
        if !self.has_arrivals() {
            let (offset, end) =
                (copied.meta.summary.offset + 1, row.held.last().copied().unwrap_or(row.expired));
            return Ok(vec![latest.unwrap_or(Arrival { offset, end, ..Arrival::default() })]);
        }
        let mut arrivals = Vec::from_iter(latest.filter(|latest| latest.end >= last));
        let from = latest.map_or(0, |latest| latest.offset + 1);
        for entry in self.source.open_table(ENDS)?.range((row.number, from)..(row.number + 1, 0))? {
            let (row_key, entry) = entry?;
            let (end, live, arrived_ms) = entry.value();
            if end > last && arrivals.last().is_some_and(|arrival| arrival.end >= last) {
                break;
            }
            arrivals.push(Arrival { offset: row_key.value().1, end, live, arrived_ms });
        }
        Ok(arrivals)
    }

    /// Copies the newest record of each publisher and epoch. Format 1 stores such a record with every stream
    /// and value.
    fn copy_publishers(&self, import: &mut Import) -> Result<(), Fault> {
        let (streams, values) = (self.source.open_table(STREAMS)?, self.source.open_table(VALUES)?);
        let publishers = self.source.open_table(PUBLISHERS)?;
        let of_streams = streams.iter()?.map(|entry| {
            let (name, row) = entry?;
            let entry = publishers.get(decode::<StreamRow>(row.value())?.number)?;
            let entry = entry.map(|entry| decode::<PublisherEntry>(entry.value())).transpose()?;
            Ok::<_, Fault>((record::stream_of(name.value())?, entry))
        });
        let of_values = values.iter()?.map(|entry| {
            let (key, row) = entry?;
            let ValueRow { message, publisher, .. } = decode(row.value())?;
            Ok((
                ValueRecord { key: key.value().to_vec(), message, ..ValueRecord::default() }.stream()?,
                publisher,
            ))
        });
        let mut entries = of_streams.chain(of_values);
        import.extend(|transaction| {
            for entry in entries.by_ref() {
                let (stream, Some(entry)) = entry? else { continue };
                let run = record::run_key(&stream);
                if transaction
                    .view()
                    .property(Property::Publisher, &run)?
                    .is_none_or(|old| entry.supersedes(&old))
                {
                    return Ok(Some((Property::Publisher.record(run, &entry), Bytes::new())));
                }
            }
            Ok(None)
        })
    }

    fn copy_outbox(&self, import: &mut Import) -> Result<(), Fault> {
        let outbox = self.source.open_table(OUTBOX)?;
        let mut entries = outbox.iter()?;
        import.extend(|_| {
            let Some((id, row)) = entries.next().transpose()? else { return Ok(None) };
            let OutboxRow { channel, key, payload, sent_as, stamp_ms } = decode(row.value())?;
            let channel = ChannelName::new(&channel).map_err(|_| Fault::invalid("channel"))?;
            let entry =
                OutboxEntry { channel, key, payload, sent_as: sent_as.map(|id| id.parse()).transpose()? };
            let message = OutboxMessage::new(entry, Attributes::NONE, stamp_ms);
            Ok(Some((entry_record(id.value(), &message), message.entry.payload)))
        })?;
        let verbatim = |key, value: &[u8]| Record::Property(PropertyRecord { key, value: value.to_vec() });
        self.copy_table(import, SEALS, |id, seal| verbatim(Property::Seal.key(id.to_be_bytes()), seal))?;
        self.copy_table(import, TAILS, |channel, tail| verbatim(Property::Tail.key(channel), tail))?;
        import.add([Ok(Property::SeenArchives.record([], &ScopeList { scopes: self.meta.archives.clone() }))])
    }

    /// Copies a table, if the store has it.
    fn copy_table<K: Key, V: Value>(
        &self,
        import: &mut Import,
        table: TableDefinition<'_, K, V>,
        convert: impl Fn(K::SelfType<'_>, V::SelfType<'_>) -> Record,
    ) -> Result<(), Fault> {
        let table: ReadOnlyTable<K, V> = match self.source.open_table(table) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(()),
            table => table?,
        };
        import.add(
            table.iter()?.map(|entry| Ok(entry.map(|(key, value)| convert(key.value(), value.value()))?)),
        )
    }

    /// Returns whether the old store has a valid arrival log. Release 0.2.0 writes no arrival log. If that
    /// release has opened a newer store, the store's arrival log is stale.
    const fn has_arrivals(&self) -> bool {
        self.meta.era != 0
    }
}

const fn times(published_ms: u64, stored_ms: u64) -> Times {
    Times { published_ms, stored_ms, steady_ms: stored_ms }
}

fn missing() -> Fault {
    Fault::invalid("order of eviction")
}

macro_rules! faults_from {
    ($($error:ty),*) => {$(
        impl From<$error> for Fault {
            fn from(error: $error) -> Self {
                match redb::Error::from(error) {
                    redb::Error::Io(error) => Self::Io(error),
                    other => Self::Corrupt(other.to_string()),
                }
            }
        }
    )*};
}

faults_from!(redb::DatabaseError, redb::StorageError, TableError, redb::TransactionError);
