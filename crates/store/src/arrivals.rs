//! The arrival log: the order in which streams grew, by which readers resume (docs/protocol.md section 9.6).
//!
//! Each commit adds one entry for each stream that got a batch. An entry leaves with its messages, except the
//! last one of a stream, which stays for as long as the stream's row does.
//!
//! Offsets alone would be ambiguous after a restore from a backup, so each run of the store writes in an *era* of
//! its own, like a timeline in PostgreSQL or a leader epoch in Kafka.

use peerchannel_wire::{ChannelName, Channels, Watermark};
use redb::{ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};

use crate::error::Fault;
use crate::schema::{self, Meta, StreamRow};

/// Offset to [`schema::stream_key`]. Like the next two tables, it is missing in stores of release 0.2.0.
pub(crate) const ARRIVALS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("arrivals");
/// Stream number and offset to [`Arrival`].
pub(crate) const ENDS: TableDefinition<'_, (u64, u64), Arrival> = TableDefinition::new("ends");
/// Each earlier era to its last offset.
const ERAS: TableDefinition<'_, u64, u64> = TableDefinition::new("eras");

/// The end of the stream, the first message that arrived live or zero, and the time of the commit.
pub(crate) type Arrival = (u64, u64, u64);

/// Removed streams are remembered by so many hashes of their channel, and as many of its first level.
const BUCKETS: u8 = 64;

/// The log within one write transaction.
pub(crate) struct ArrivalLog<'a> {
    arrivals: Table<'a, u64, &'static [u8]>,
    ends: Table<'a, (u64, u64), Arrival>,
}

impl<'a> ArrivalLog<'a> {
    /// Continues the log in an era. A store that was last written by a release without one gets it built.
    pub(crate) fn open(transaction: &'a WriteTransaction, meta: &mut Meta, era: u64) -> Result<Self, Fault> {
        let former = std::mem::replace(&mut meta.era, era);
        if former == 0 {
            transaction.delete_table(ARRIVALS)?;
            transaction.delete_table(ENDS)?;
            transaction.delete_table(ERAS)?;
        }
        let mut log =
            Self { arrivals: transaction.open_table(ARRIVALS)?, ends: transaction.open_table(ENDS)? };
        if former != era {
            transaction.open_table(ERAS)?.insert(former, meta.offset)?;
        }
        if former == 0 {
            log.build(transaction, meta)?;
        }
        Ok(log)
    }

    /// Adds one entry for each stream, in the order in which their oldest batches were stored.
    fn build(&mut self, transaction: &WriteTransaction, meta: &mut Meta) -> Result<(), Fault> {
        let (heads, mut streams) = (transaction.open_table(schema::HEADS)?, Vec::new());
        for entry in transaction.open_table(schema::STREAMS)?.iter()? {
            let (key, row) = entry?;
            let row = schema::decode::<StreamRow>(row.value())?;
            let oldest = heads.range((row.number, 0)..=(row.number, u64::MAX))?.next().transpose()?;
            let end = row.held.last().copied().unwrap_or(row.expired);
            streams.push((
                oldest.map_or(0, |(_, head)| head.value().2),
                row.number,
                end,
                key.value().to_vec(),
            ));
        }
        streams.sort_unstable();
        for (_, number, end, key) in streams {
            meta.messages = meta.messages.saturating_add(end);
            self.append(meta, (number, &key), (end, 0, 0))?;
        }
        Ok(())
    }

    pub(crate) fn append(
        &mut self,
        meta: &mut Meta,
        (number, key): (u64, &[u8]),
        arrival: Arrival,
    ) -> Result<(), Fault> {
        meta.offset += 1;
        self.arrivals.insert(meta.offset, key)?;
        self.ends.insert((number, meta.offset), arrival)?;
        Ok(())
    }

    /// Removes the entries of expired messages, except the last, by which a reader learns what it missed.
    pub(crate) fn expire(&mut self, number: u64, through: u64) -> Result<(), Fault> {
        loop {
            let entries = self.ends.range((number, 0)..=(number, u64::MAX))?.take(2);
            let entries =
                entries.map(|entry| entry.map(|(place, arrival)| (place.value().1, arrival.value().0)));
            match entries.collect::<Result<Vec<_>, _>>()?[..] {
                [(oldest, _), (_, next_end)] if next_end <= through => {
                    self.ends.remove((number, oldest))?;
                    self.arrivals.remove(oldest)?;
                }
                _ => return Ok(()),
            }
        }
    }

    /// Removes all entries of a stream.
    pub(crate) fn remove(
        &mut self,
        meta: &mut Meta,
        number: u64,
        channel: &ChannelName,
    ) -> Result<(), Fault> {
        for entry in self.ends.extract_from_if((number, 0)..=(number, u64::MAX), |_, _| true)? {
            let offset = entry?.0.value().1;
            self.arrivals.remove(offset)?;
            for bucket in [name_bucket(channel.as_str()), level_bucket(channel.as_str())] {
                let removed = meta.removed_offsets.entry(bucket).or_default();
                *removed = offset.max(*removed);
            }
        }
        Ok(())
    }
}

/// Whether a watermark is a position in this log.
pub(crate) fn contains(
    transaction: &ReadTransaction,
    meta: &Meta,
    watermark: &Watermark,
) -> Result<bool, Fault> {
    let last = if watermark.era == meta.era {
        Some(meta.offset)
    } else {
        transaction.open_table(ERAS)?.get(watermark.era)?.map(|last| last.value())
    };
    Ok(watermark.store.get() == meta.id && last >= Some(watermark.offset))
}

/// Whether streams of some channels may have been removed that grew after an offset.
pub(crate) fn has_removed(meta: &Meta, channels: &Channels, offset: u64) -> bool {
    let bucket = match channels {
        Channels::One(channel) => Some(name_bucket(channel.as_str())),
        // The prefix may end within the first level.
        Channels::Matching(pattern) => pattern
            .as_str()
            .split('/')
            .next()
            .filter(|level| channels.prefix().starts_with(level))
            .map(level_bucket),
        Channels::All => None,
    };
    meta.removed_offsets
        .iter()
        .any(|(other, removed)| *removed > offset && bucket.is_none_or(|bucket| bucket == *other))
}

fn name_bucket(name: &str) -> u32 {
    u32::from(blake3::hash(name.as_bytes()).as_bytes()[0] % BUCKETS)
}

fn level_bucket(name: &str) -> u32 {
    u32::from(BUCKETS) + name_bucket(name.split('/').next().unwrap_or_default())
}
