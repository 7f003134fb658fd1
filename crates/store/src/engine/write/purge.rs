//! Selection of the data that a purge removes. A purge proceeds in steps of one commit each.
//!
//! The store remembers the position of each purged stream and the version stamp of each purged value. It can
//! therefore reject later copies of the purged data.

use std::ops::Range;

use peerchannel_wire::Channels;
use prost::Message as _;

use super::eviction;
use super::transaction::Transaction;
use crate::engine::clock::Now;
use crate::engine::index::after;
use crate::engine::index::schema::{STREAMS, VALUES, with_last};
use crate::engine::record::{self, Property, PurgeEntry, Record, Times, ValueState};
use crate::error::Fault;

/// Maximum number of rows purged per commit. On a full disk, their records must fit into the reserved space.
const ROWS_MAX: usize = 1024;
const BATCHES_MAX: usize = 16_384;

#[derive(Clone)]
pub(crate) struct Purge {
    request: PurgeEntry,
    channels: Channels,
    /// The key at which the stream search continues, or `None` once it is complete.
    next_stream: Option<Vec<u8>>,
    next_value: Option<Vec<u8>>,
    is_recorded: bool,
    messages: u64,
    values: u64,
}

impl Purge {
    pub(crate) fn new(request: PurgeEntry) -> Result<Self, Fault> {
        let channels = request.channels.parse()?;
        let start = Some(record::key_range(&channels).start);
        Ok(Self {
            request,
            channels,
            next_stream: start.clone(),
            next_value: start,
            is_recorded: false,
            messages: 0,
            values: 0,
        })
    }

    /// Adds the next part of the purge to a transaction. Returns the state to continue with if it commits.
    pub(super) fn step(mut self, transaction: &mut Transaction<'_>, now: Now) -> Result<Self, Fault> {
        let end = record::key_range(&self.channels).end;
        if let Some(start) = self.next_stream.take() {
            self.purge_streams(transaction, start..end, now)?;
        } else if let Some(start) = self.next_value.take() {
            self.purge_values(transaction, start..end, now)?;
        }
        if !std::mem::replace(&mut self.is_recorded, true) {
            let name = self.request.channels.encode_to_vec();
            let earlier: PurgeEntry =
                transaction.view().property(Property::Purge, &name)?.unwrap_or_default();
            let before_ms = self.request.before_ms.min(now.wall_ms).max(earlier.before_ms);
            transaction
                .add(Property::Purge.record(name, &PurgeEntry { before_ms, ..self.request.clone() }))?;
        }
        Ok(self)
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.next_stream.is_none() && self.next_value.is_none()
    }

    /// Returns the numbers of messages and of values purged so far.
    pub(crate) const fn removed(&self) -> (u64, u64) {
        (self.messages, self.values)
    }

    fn purge_streams(
        &mut self,
        transaction: &mut Transaction<'_>,
        keys: Range<Vec<u8>>,
        now: Now,
    ) -> Result<(), Fault> {
        let mut budget = BATCHES_MAX;
        for (name, row) in transaction.view().range(STREAMS, keys).page(ROWS_MAX)? {
            self.next_stream = Some(after(&name));
            if !self.channels.contains(&record::split_key(&name)?.0) {
                continue;
            }
            let batches = transaction.view().batches_from(&row, 0).page(budget)?.into_iter().map(with_last);
            let (mut through, mut placeholders) = (None, Vec::new());
            for (last, batch) in
                batches.take_while(|(_, batch)| is_before(batch.times, self.request.before_ms, now))
            {
                if batch.is_unverified {
                    placeholders.push(last);
                } else {
                    through = Some(last);
                }
                budget -= 1;
                self.messages += last - batch.first + 1;
            }
            through
                .into_iter()
                .try_for_each(|through| eviction::expire(transaction, (name.clone(), &row), through, now))?;
            placeholders
                .into_iter()
                .try_for_each(|last| eviction::evict_placeholder(transaction, &name, last))?;
            if budget == 0 {
                self.next_stream = Some(name);
                break;
            }
        }
        Ok(())
    }

    fn purge_values(
        &mut self,
        transaction: &mut Transaction<'_>,
        keys: Range<Vec<u8>>,
        now: Now,
    ) -> Result<(), Fault> {
        for (name, mut row) in transaction.view().range(VALUES, keys).page(ROWS_MAX)? {
            self.next_value = Some(after(&name));
            // Deletions are retained: they have no payload, and they supersede older values in other
            // archives.
            if matches!(row.record.state(), ValueState::Set | ValueState::Damaged)
                && is_before(row.record.times, self.request.before_ms, now)
                && self.channels.contains(&record::split_key(&name)?.0)
            {
                row.record.set_state(ValueState::Purged);
                transaction.add(Record::Value(row.record))?;
                self.values += 1;
            }
        }
        Ok(())
    }
}

/// Returns whether an entry was stored before `before_ms`. A storage time in the future shows that the wall
/// clock was set back. Such an entry also counts as older if it is older by the steady clock.
const fn is_before(times: Times, before_ms: u64, now: Now) -> bool {
    times.stored_ms < before_ms
        || (times.stored_ms > now.wall_ms && times.steady_ms < now.steady_at(before_ms))
}
