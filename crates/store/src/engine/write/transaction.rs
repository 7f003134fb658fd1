//! A transaction, which collects the records of one commit. Each record is applied to a private view of the
//! index as it is added, so later decisions in the commit see it.

use bytes::Bytes;

use crate::engine::damage::DamageEntry;
use crate::engine::index::schema::{Meta, PROPERTIES, PUBLISHER_USES};
use crate::engine::index::{Update, View};
use crate::engine::log::{Location, LogPosition};
use crate::engine::record::{Catalog, Property, Record, Summary};
use crate::error::Fault;

/// Number of damage reports retained for `store info`. The total count is not limited.
const DAMAGE_ENTRIES: u64 = 64;

/// Encoded headers with their bodies.
pub(super) type Records = Vec<(Vec<u8>, Bytes)>;

pub(crate) struct Transaction<'a> {
    update: Update<'a>,
    /// The log position of the transaction's first record.
    start: LogPosition,
    /// The log position of the next record.
    end: LogPosition,
    records: Records,
    revision: u64,
    has_new_summary: bool,
}

impl<'a> Transaction<'a> {
    pub(super) const fn new(update: Update<'a>, at: LogPosition) -> Self {
        let revision = update.view().meta.summary.revision + 1;
        Self { update, start: at, end: at, records: Vec::new(), revision, has_new_summary: false }
    }

    pub(crate) fn add(&mut self, record: Record) -> Result<(), Fault> {
        self.add_with_body(record, Bytes::new())
    }

    pub(crate) fn add_with_body(&mut self, record: Record, body: Bytes) -> Result<(), Fault> {
        if self.end.offset == 0 {
            self.push(Record::Summary(self.view().meta.summary.clone()), Bytes::new())?;
            self.add_catalog(&[])?;
        }
        self.push(record, body)
    }

    /// Adds a catalog record, which lists the earlier segments and their lengths. Those in `deleted` are
    /// omitted.
    pub(super) fn add_catalog(&mut self, deleted: &[u64]) -> Result<(), Fault> {
        let segments = self.view().segments()?;
        let kept = segments.range(..self.end.segment).filter(|(number, _)| !deleted.contains(number));
        self.add(Record::Catalog(Catalog {
            lengths: kept.map(|(number, row)| (*number, row.bytes)).collect(),
        }))
    }

    pub(super) fn add_damage(&mut self, entry: &DamageEntry) -> Result<(), Fault> {
        self.summary_mut().damage_count += 1;
        let slot = self.view().meta.summary.damage_count % DAMAGE_ENTRIES;
        self.add(Property::Damage.record(slot.to_be_bytes(), entry))
    }

    /// Removes a property, if it exists.
    pub(super) fn remove(&mut self, kind: Property, name: impl AsRef<[u8]>) -> Result<(), Fault> {
        let key = kind.key(name);
        self.view().get(PROPERTIES, &key)?.map_or(Ok(()), |_| self.add(Record::RemoveProperty(key)))
    }

    /// Starts a new era in the arrival log. An era is one run of the store. Watermarks from the previous era
    /// stay valid up to the log's current end.
    pub(super) fn enter_era(&mut self, era: u64) -> Result<(), Fault> {
        let Summary { era: former, offset, .. } = self.view().meta.summary;
        if former != era {
            self.summary_mut().era = era;
            self.add(Property::Era.record(former.to_be_bytes(), &offset))?;
        }
        Ok(())
    }

    /// Returns the summary for modification. It is then written at the end of the commit.
    pub(crate) const fn summary_mut(&mut self) -> &mut Summary {
        self.has_new_summary = true;
        &mut self.update.meta_mut().summary
    }

    /// Returns the index metadata for modification. Changes made this way are not written to the log and can
    /// be lost, so use it only for hints.
    pub(super) const fn meta_mut(&mut self) -> &mut Meta {
        self.update.meta_mut()
    }

    pub(super) fn finish(mut self) -> Result<(Update<'a>, Records), Fault> {
        for run in self.update.take_unused_publishers() {
            if self.view().get(PUBLISHER_USES, &run)?.is_none() {
                self.remove(Property::Publisher, run)?;
            }
        }
        if self.has_new_summary {
            self.add(Record::Summary(self.view().meta.summary.clone()))?;
        }
        Ok((self.update, self.records))
    }

    pub(crate) const fn view(&self) -> View<'_> {
        self.update.view()
    }

    /// Returns the revision assigned to the streams and values that this commit changes.
    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns whether a frame belongs to an earlier commit. Only such frames can be read from the log.
    pub(super) fn is_committed(&self, Location { segment, offset, .. }: Location) -> bool {
        LogPosition { segment, offset } < self.start
    }

    pub(super) const fn record_count(&self) -> usize {
        self.records.len()
    }

    fn push(&mut self, record: Record, body: Bytes) -> Result<(), Fault> {
        let mut header = Vec::with_capacity(record.encoded_len());
        record.encode(&mut header);
        let LogPosition { segment, offset } = self.end;
        let location =
            Location { segment, offset, header_bytes: header.len() as u64, body_bytes: body.len() as u64 };
        self.end.offset = location.end();
        self.update.meta_mut().end = self.end;
        self.records.push((header, body));
        self.update.apply(record, location)
    }
}
