//! Reading of the messages and values in a store snapshot, for an export or a backup.

use std::ops::ControlFlow;

use bytes::Bytes;
use peerchannel_wire::{Attributes, Channels, Headers, MemberName, MessageId, Sequence, StreamId};

use super::snapshot::{Snapshot, Walk};
use super::{Progress, Tally};
use crate::engine::damage::{expiry_record, loss_of};
use crate::engine::index::schema::{BY_TIME, PROPERTIES, STREAM_KEYS, STREAMS, VALUES, ValueRow};
use crate::engine::index::{key, numbers};
use crate::engine::record::{self, Property, PropertyRecord, Record, Summary, ValueState};
use crate::engine::write::Import;
use crate::error::Fault;

/// The kinds of properties that a backup copies.
///
/// Outbox state is excluded: if the backup ran beside the original, both would send the same messages. Eras
/// (earlier runs of the store) are excluded because a backup gets a new store id.
const BACKED_UP: [Property; 4] =
    [Property::Publisher, Property::Revocation, Property::Rules, Property::Purge];

/// One exported message or latest value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredMessage {
    /// The message's channel, publisher and epoch.
    pub stream: StreamId,
    /// The publisher's display name; empty if that is unknown.
    pub name: MemberName,
    /// The message's sequence number in its stream.
    pub sequence: Sequence,
    /// The key; empty if the message has none.
    pub key: Bytes,
    /// The message body.
    pub payload: Bytes,
    /// The publish time, in ms since 1970.
    pub published_ms: u64,
    /// When an archive first stored the message, in ms since 1970.
    pub stored_ms: u64,
    /// The message's headers.
    pub headers: Headers,
    id: Option<MessageId>,
}

impl StoredMessage {
    /// Returns the id that the publisher gave the message, if any.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.id.as_ref().map(MessageId::as_str)
    }
}

pub(super) enum Source {
    /// Batches in the order of their storage times.
    Batches(Walk<u64>),
    Values(Walk<ValueRow>),
}

/// An iterator over the records of the selected channels, which also counts them.
pub(super) struct Records<'a> {
    snapshot: Snapshot,
    channels: &'a Channels,
    tally: Tally,
    progress: Progress,
}

impl<'a> Records<'a> {
    pub(super) fn new(mut snapshot: Snapshot, channels: &'a Channels) -> Result<Self, Fault> {
        let has_unidentified_loss =
            snapshot.read(|view| Ok(view.meta.summary.unidentified_loss.is_some()))?;
        let tally = Tally { has_unidentified_loss, ..Tally::default() };
        Ok(Self { snapshot, channels, tally, progress: Progress::default() })
    }

    pub(super) fn batches(&mut self) -> Result<Source, Fault> {
        self.progress.total += self.snapshot.read(|view| Ok(view.meta.messages))?;
        Walk::new(&mut self.snapshot, BY_TIME).map(Source::Batches)
    }

    pub(super) fn values(&mut self) -> Result<Source, Fault> {
        self.progress.total += self.snapshot.read(|view| Ok(view.meta.values))?;
        Walk::new(&mut self.snapshot, VALUES).map(Source::Values)
    }

    pub(super) fn export(
        mut self,
        mut source: Source,
        sink: &mut dyn FnMut(StoredMessage, Progress) -> ControlFlow<()>,
    ) -> Result<Tally, Fault> {
        while let Some((record, body)) = self.next(&mut source)? {
            let (stream, times) = match record {
                Record::Batch(batch) if !batch.is_damaged => (record::stream_of(&batch.stream)?, batch.times),
                Record::Value(value) if value.state() == ValueState::Set => (value.stream()?, value.times),
                _ => continue,
            };
            let (batch, publisher) =
                (record::parse_batch(body)?, self.snapshot.read(|view| view.publisher(&stream))?);
            let name = publisher.map_or_default(|publisher| publisher.record.facts().name.clone());
            for (sequence, _) in batch.messages() {
                let Some(payload) = batch.payload_of(sequence) else { continue };
                let Attributes { id, headers, .. } = batch.attributes(sequence);
                let message = StoredMessage {
                    stream: stream.clone(),
                    name: name.clone(),
                    sequence,
                    key: batch.key(sequence).cloned().unwrap_or_default(),
                    payload: payload.clone(),
                    published_ms: times.published_ms,
                    stored_ms: times.stored_ms,
                    headers,
                    id,
                };
                if sink(message, self.progress).is_break() {
                    return Ok(self.tally);
                }
            }
        }
        Ok(self.tally)
    }

    /// Copies the snapshot into a new log. Expiry records and properties are copied last, so that they
    /// reflect what the running store has evicted or added during the copy.
    pub(super) fn back_up(
        mut self,
        mut import: Import,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Tally, Fault> {
        for mut source in [self.batches()?, self.values()?] {
            import.extend(|_| self.next(&mut source).inspect(|_| progress(self.progress)))?;
        }
        let snapshot = &mut self.snapshot;
        let mut streams = Walk::new(snapshot, STREAMS)?;
        import.extend(|_| {
            while let Some((name, row)) = streams.next(snapshot)? {
                if row.expiry.is_some() {
                    return Ok(Some((
                        snapshot.read(|view| expiry_record(view, name.clone(), &row))?,
                        Bytes::new(),
                    )));
                }
            }
            Ok(None)
        })?;
        let mut properties = Walk::new(snapshot, PROPERTIES)?;
        import.extend(|_| {
            while let Some((key, row)) = properties.next(snapshot)? {
                if BACKED_UP.iter().any(|kind| kind.owns(&key)) {
                    return Ok(Some((
                        Record::Property(PropertyRecord { key, value: row.value }),
                        Bytes::new(),
                    )));
                }
            }
            Ok(None)
        })?;
        let meta = snapshot.read(|view| Ok(view.meta.clone()))?;
        import.add([Ok(Record::Summary(Summary { id: 0, damage_count: 0, ..meta.summary }))])?;
        import.finish().map(|()| Tally { omitted_outbox_messages: meta.outbox_messages, ..self.tally })
    }

    fn next(&mut self, source: &mut Source) -> Result<Option<(Record, Bytes)>, Fault> {
        let next = match source {
            Source::Batches(walk) => self.next_batch(walk)?,
            Source::Values(walk) => self.next_value(walk)?,
        };
        match next.as_ref().map(|(record, _)| record) {
            Some(Record::Batch(batch)) if !batch.is_damaged => {
                self.tally.messages += batch.last - batch.first + 1 - batch.withheld.len() as u64;
            }
            Some(Record::Value(value)) if value.state() == ValueState::Set => self.tally.values += 1,
            Some(record) => self.tally.losses.extend(loss_of(record)?),
            None => {}
        }
        Ok(next)
    }

    fn next_batch(&mut self, walk: &mut Walk<u64>) -> Result<Option<(Record, Bytes)>, Fault> {
        while let Some((row_key, count)) = walk.next(&mut self.snapshot)? {
            let [_, number, last] = numbers(&row_key);
            self.progress.done += count;
            if let Some(name) = self.snapshot.read(|view| view.get(STREAM_KEYS, &key([number])))?
                && self.channels.contains(&record::split_key(&name)?.0)
                && let found @ Some(_) = self.snapshot.batch([number, last])?
            {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn next_value(&mut self, walk: &mut Walk<ValueRow>) -> Result<Option<(Record, Bytes)>, Fault> {
        while let Some((name, row)) = walk.next(&mut self.snapshot)? {
            self.progress.done += u64::from(row.record.has_body());
            if self.channels.contains(&record::split_key(&name)?.0)
                && let found @ Some(_) = self.snapshot.value(&name)?
            {
                return Ok(found);
            }
        }
        Ok(None)
    }
}
