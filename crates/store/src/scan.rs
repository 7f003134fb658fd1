//! Selects the streams of one page of a scan, at a cost that does not grow with the number of old streams.
//!
//! | Request | Source |
//! |---|---|
//! | a lookup, or few selected streams | their rows |
//! | a watermark | the arrival log after it |
//! | a window with few streams | the order of eviction, backwards |
//! | a larger window | the arrival log from its beginning |

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use peerchannel_wire::limits::SCAN_STREAMS_MAX;
use peerchannel_wire::{Growth, Scan, ScanEnd, Scanned, Sequence, Watermark, Window};
use redb::{ReadOnlyTable, ReadTransaction};

use crate::arrivals::{self, ARRIVALS, Arrival, ENDS};
use crate::error::Fault;
use crate::rules::Pool;
use crate::schema::{self, HeadRow, Meta, StreamRow};

/// Most index entries that one page reads: about a second's worth.
const STEPS_MAX: usize = 1 << 20;

/// Most streams of a window that are listed at once, about 8 MiB.
const WINDOW_STREAMS_MAX: usize = 1 << 16;

/// Most log entries of one stream that are searched for its first live message.
const LIVE_SEARCH_MAX: usize = 4096;

/// The keys of streams.
type Keys = BTreeSet<Vec<u8>>;

/// The streams that have batches in a window.
enum Recent {
    Few(Keys),
    /// With the storage time at which the window begins.
    Many(u64),
    /// Too many batches of other channels are in the way.
    Unknown,
}

pub(crate) struct Scanner<'a> {
    transaction: &'a ReadTransaction,
    scan: &'a Scan,
    meta: Meta,
    streams: ReadOnlyTable<&'static [u8], &'static [u8]>,
    heads: ReadOnlyTable<(u64, u64), HeadRow>,
    ends: ReadOnlyTable<(u64, u64), Arrival>,
    /// The watermark of the request, if it is valid.
    after: Option<Watermark>,
    end: ScanEnd,
}

impl<'a> Scanner<'a> {
    /// `None` if the store has no arrival log yet.
    pub(crate) fn new(
        transaction: &'a ReadTransaction,
        scan: &'a Scan,
        now_ms: u64,
    ) -> Result<Option<Self>, Fault> {
        let meta = Meta::load(&transaction.open_table(schema::META)?)?;
        let Some(store) = NonZeroU64::new(meta.id).filter(|_| meta.era != 0) else { return Ok(None) };
        let after = match &scan.after {
            Some(after) if arrivals::contains(transaction, &meta, after)? => Some(*after),
            _ => None,
        };
        let mut end = ScanEnd::new(Watermark::new(store, meta.era, meta.offset), now_ms);
        end.is_resumed = after.is_some();
        end.is_truncated = after.is_some_and(|after| {
            !after.is_backfill && arrivals::has_removed(&meta, &scan.query.channels, after.offset)
        });
        Ok(Some(Self {
            streams: transaction.open_table(schema::STREAMS)?,
            heads: transaction.open_table(schema::HEADS)?,
            ends: transaction.open_table(ENDS)?,
            transaction,
            scan,
            meta,
            after,
            end,
        }))
    }

    /// `None` if only a listing of all streams can answer the request.
    pub(crate) fn page(mut self) -> Result<Option<(Vec<Scanned>, ScanEnd)>, Fault> {
        let Some(keys) = self.select()? else { return Ok(None) };
        let streams = keys.iter().filter_map(|key| self.describe(key).transpose());
        Ok(Some((streams.collect::<Result<_, _>>()?, self.end)))
    }

    fn select(&mut self) -> Result<Option<Keys>, Fault> {
        if !self.scan.streams.is_empty() {
            self.end.watermark = self.after.unwrap_or(self.end.watermark);
            return Ok(Some(self.scan.streams.iter().map(schema::stream_key).collect()));
        }
        let is_near = |after: Watermark| self.meta.offset - after.offset <= SCAN_STREAMS_MAX as u64;
        if (self.scan.is_exhaustive || !self.after.is_some_and(is_near))
            && let Some(keys) = self.all_if_few()?
        {
            self.end.is_exhaustive = self.scan.is_exhaustive;
            return Ok(Some(keys));
        }
        let since_ms = match (self.after, self.scan.query.window) {
            (Some(_), Window::Since(ms)) => ms,
            (Some(_), Window::Last(_)) => 0,
            (None, window) => match (self.recent()?, window) {
                (Recent::Few(keys), _) => return Ok(Some(keys)),
                (_, Window::Since(ms)) | (Recent::Many(ms), _) => ms,
                (Recent::Unknown, Window::Last(_)) => return Ok(None),
            },
        };
        self.read_log(since_ms).map(Some)
    }

    fn all_if_few(&self) -> Result<Option<Keys>, Fault> {
        let (prefix, mut keys) = (schema::key_prefix(&self.scan.query.channels), Keys::new());
        for (step, entry) in self.streams.range(&prefix[..]..)?.enumerate() {
            let key = entry?.0;
            if !key.value().starts_with(&prefix) {
                break;
            }
            if self.is_selected(key.value())? {
                keys.insert(key.value().to_vec());
            }
            if keys.len() > SCAN_STREAMS_MAX || step > 4 * SCAN_STREAMS_MAX {
                return Ok(None);
            }
        }
        Ok(Some(keys))
    }

    /// Walks the batches from the newest to the oldest, until the window is full.
    fn recent(&self) -> Result<Recent, Fault> {
        let (mut wanted, floor_ms) = match self.scan.query.window {
            Window::Last(count) if u64::from(count) >= self.meta.messages => return Ok(Recent::Many(0)),
            Window::Last(count) => (u64::from(count), 0),
            Window::Since(0) => return Ok(Recent::Many(0)),
            Window::Since(ms) => (u64::MAX, ms.min(self.stored_floor_ms())),
        };
        let expiry = self.transaction.open_table(schema::EXPIRY)?;
        // An emptied stream matters to a cursor, which must report it.
        let has_streams =
            |pool: &&u64| Pool::holds_messages(**pool) || (**pool == Pool::Expired.number() && floor_ms > 0);
        let mut pools = Vec::new();
        for pool in self.meta.pools.keys().filter(has_streams) {
            pools.push(expiry.range((*pool, floor_ms, 0, 0)..(pool + 1, 0, 0, 0))?.rev().peekable());
        }
        let (mut keys, mut oldest_ms) = (Keys::new(), u64::MAX);
        for _ in 0..STEPS_MAX {
            // An error counts as the newest entry, so that it is returned.
            let times = pools.iter_mut().enumerate().filter_map(|(index, pool)| {
                Some((pool.peek()?.as_ref().map_or(u64::MAX, |(place, _)| place.value().1), index))
            });
            let newest = times.max().filter(|_| wanted > 0);
            let Some((place, entry)) = newest.and_then(|(_, index)| pools[index].next()).transpose()? else {
                let since_ms = if wanted > 0 { 0 } else { oldest_ms };
                return Ok(if keys.len() > WINDOW_STREAMS_MAX {
                    Recent::Many(since_ms)
                } else {
                    Recent::Few(keys)
                });
            };
            let ((_, stored_ms, number, last), (_, key)) = (place.value(), entry.value());
            if !self.is_selected(key)? {
                continue;
            }
            if keys.len() <= WINDOW_STREAMS_MAX {
                keys.insert(key.to_vec());
            } else if floor_ms > 0 {
                return Ok(Recent::Many(floor_ms));
            }
            if let Some((first, ..)) = self.heads.get((number, last))?.map(|head| head.value()) {
                wanted = wanted.saturating_sub(last.saturating_sub(first) + 1);
                oldest_ms = stored_ms;
            }
        }
        Ok(Recent::Unknown)
    }

    /// Reads up to a page of streams, and moves the watermark of the answer to where it ends.
    fn read_log(&mut self, since_ms: u64) -> Result<Keys, Fault> {
        let (mut keys, mut offset) = (Keys::new(), self.after.map_or(0, |after| after.offset));
        for (step, entry) in self.transaction.open_table(ARRIVALS)?.range(offset + 1..)?.enumerate() {
            if keys.len() == SCAN_STREAMS_MAX || step == STEPS_MAX {
                self.end.watermark.offset = offset;
                self.end.watermark.is_backfill = self.after.is_none_or(|after| after.is_backfill);
                self.end.more_since_ms = Some(since_ms);
                break;
            }
            let (place, key) = entry?;
            if !keys.contains(key.value()) && self.is_selected(key.value())? {
                keys.insert(key.value().to_vec());
            }
            offset = place.value();
        }
        Ok(keys)
    }

    /// `None` if the stream is unknown, or the request does not need it.
    fn describe(&self, key: &[u8]) -> Result<Option<Scanned>, Fault> {
        let Some(row) = self.streams.get(key)? else { return Ok(None) };
        let (row, mut growth) = (schema::decode::<StreamRow>(row.value())?, Growth::default());
        let (from, to) = (self.after.map_or(0, |after| after.offset), self.end.watermark.offset);
        let is_wanted = self.end.is_exhaustive || !self.scan.streams.is_empty();
        if !is_wanted && self.ends.range((row.number, from + 1)..=(row.number, u64::MAX))?.next().is_none() {
            return Ok(None);
        }
        (growth.before, growth.through) = (self.end_at(row.number, from)?, self.end_at(row.number, to)?);
        growth.first_ms = self.head_from(row.number, growth.before.get() + 1)?.map_or(0, |(_, head)| head.1);
        growth.through_ms = match self.head_from(row.number, growth.through.get())? {
            Some((_, (_, published_ms, stored_ms))) => published_ms.max(stored_ms),
            None => row.last_ms,
        };
        growth.expired_ms = row.emptied_ms.unwrap_or(row.expired_ms);
        let listed = row.listed(schema::stream_of(key)?)?;
        growth.stored_since = self.stored_since(row.number, growth.before.get() + 1, listed.end().get())?;
        growth.live_since = self.live_since(row.number, growth.before)?;
        Ok(Some(Scanned::new(listed, growth)))
    }

    fn end_at(&self, number: u64, offset: u64) -> Result<Sequence, Fault> {
        let entry = self.ends.range((number, 0)..=(number, offset))?.next_back().transpose()?;
        schema::sequence(entry.map_or(0, |(_, arrival)| arrival.value().0))
    }

    /// A binary search, as storage times rise within a stream.
    fn stored_since(&self, number: u64, mut low: u64, mut high: u64) -> Result<Option<Sequence>, Fault> {
        let (floor_ms, lowest, mut probe, mut found) = (self.stored_floor_ms(), low, low, None);
        while low <= high {
            match self.head_from(number, probe)? {
                Some((last, (_, _, stored_ms))) if stored_ms < floor_ms => low = last + 1,
                Some((_, (first, ..))) => {
                    (found, high) = (Some(first.max(lowest)), probe.min(first).saturating_sub(1));
                }
                None => high = probe - 1,
            }
            probe = low + high.saturating_sub(low) / 2;
        }
        found.map(schema::sequence).transpose()
    }

    fn live_since(&self, number: u64, before: Sequence) -> Result<Option<Sequence>, Fault> {
        let (mut found, is_new) = (None, |live: &u64| *live > before.get());
        if let Some(after) = self.after.filter(|after| !after.is_backfill) {
            for entry in
                self.ends.range((number, after.offset + 1)..=(number, u64::MAX))?.take(LIVE_SEARCH_MAX)
            {
                if let Some(live) = Some(entry?.1.value().1).filter(is_new) {
                    return schema::sequence(live).map(Some);
                }
            }
        } else if self.scan.age_ms.is_some() {
            for entry in self.ends.range((number, 0)..=(number, u64::MAX))?.rev().take(LIVE_SEARCH_MAX) {
                let (_, live, committed_ms) = entry?.1.value();
                if committed_ms < self.stored_floor_ms() {
                    break;
                }
                found = Some(live).filter(is_new).or(found);
            }
        }
        found.map(schema::sequence).transpose()
    }

    fn head_from(&self, number: u64, sequence: u64) -> Result<Option<(u64, HeadRow)>, Fault> {
        let head = self.heads.range((number, sequence)..=(number, u64::MAX))?.next().transpose()?;
        Ok(head.map(|(place, row)| (place.value().1, row.value())))
    }

    fn stored_floor_ms(&self) -> u64 {
        match (self.scan.age_ms, self.scan.query.window) {
            (Some(age_ms), _) => self.end.now_ms.saturating_sub(age_ms),
            (None, Window::Since(ms)) => ms,
            (None, Window::Last(_)) => u64::MAX,
        }
    }

    fn is_selected(&self, key: &[u8]) -> Result<bool, Fault> {
        Ok(self.scan.query.contains(&schema::stream_of(key)?))
    }
}
