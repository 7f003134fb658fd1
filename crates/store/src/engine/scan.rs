//! Selection of the streams for one page of a scan. A scan lists the streams that have new messages, and its
//! cost does not grow with the number of old streams.
//!
//! The source of the streams depends on the request. In the table, a *window* is the requested history range:
//! the last N messages, or those since a given time.
//!
//! | Request | Source |
//! |---|---|
//! | a lookup, or few selected streams | their rows |
//! | a watermark | the arrival log after it |
//! | a window with few streams | the batches by storage time, backwards |
//! | a larger window | the arrival log from its beginning |

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU64;

use peerchannel_wire::limits::SCAN_STREAMS_MAX;
use peerchannel_wire::{Growth, Scan, ScanEnd, Scanned, Sequence, Watermark, Window};

use super::clock::LIVE_DELAY_MAX_MS;
use super::index::schema::{ARRIVALS, BY_TIME, STREAM_KEYS, STREAMS, StreamRow};
use super::index::{View, key, numbers, removed};
use super::record::{self, LossBound, Property, PurgeEntry, sequence};
use crate::error::Fault;

/// Maximum number of index entries that a scan reads for one page. Reading them takes about a second.
const STEPS_MAX: usize = 1 << 20;

/// Maximum number of streams that a scan lists at once for a requested history range. This number of streams
/// takes about 8 MiB. If the range has more streams, the scan pages through the arrival log instead.
const WINDOW_STREAMS_MAX: usize = 1 << 16;

/// Maximum number of arrival log entries that a scan reads per stream to find the first message that arrived
/// as a live broadcast.
const LIVE_SEARCH_MAX: usize = 4096;

/// How far a storage time may be ahead of a scan's, because the batch was stored after the scan had read the clock.
const CLOCK_STEP_MIN_MS: u64 = 10_000;

/// A set of stream keys.
type Keys = BTreeSet<Vec<u8>>;

/// The result of searching for the streams that have batches in the requested history range.
enum Recent {
    Few(Keys),
    /// Too many streams to list at once. Holds the storage time at which the requested history range begins.
    Many(u64),
    /// The search reached its step limit while skipping batches of other channels, or the clock has gone back.
    Unknown,
}

pub(super) struct Scanner<'a> {
    view: View<'a>,
    scan: &'a Scan,
    /// The watermark of the request, if it is valid.
    after: Option<Watermark>,
    end: ScanEnd,
    /// Cache of stream keys by stream number, with `None` for streams that the request does not select.
    selected: HashMap<u64, Option<Vec<u8>>>,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(view: View<'a>, store: NonZeroU64, scan: &'a Scan, now_ms: u64) -> Result<Self, Fault> {
        let summary = &view.meta.summary;
        let last = match scan.after.filter(|after| after.store == store) {
            Some(after) if after.era == summary.era => Some(summary.offset),
            Some(after) => view.property(Property::Era, after.era.to_be_bytes())?,
            None => None,
        };
        let after = scan.after.filter(|after| last >= Some(after.offset));
        let mut end = ScanEnd::new(Watermark::new(store, summary.era, summary.offset), now_ms);
        for entry in view.properties::<PurgeEntry>(Property::Purge) {
            let (_, purge) = entry?;
            if purge.channels.parse()?.may_overlap(&scan.query.channels) {
                end.purged_ms = end.purged_ms.max(purge.before_ms);
            }
        }
        let mut scanner = Self { view, scan, after, end, selected: HashMap::new() };
        scanner.end.is_resumed = after.is_some();
        scanner.end.is_truncated = summary.unidentified_loss.is_some_and(|loss| scanner.may_include(loss))
            || after.is_some_and(|after| {
                !after.is_backfill && removed::any_after(summary, &scan.query.channels, after.offset)
            });
        Ok(scanner)
    }

    /// Returns one page of the scan, or `None` if only a listing of all streams can answer the request.
    pub(super) fn page(mut self) -> Result<Option<(Vec<Scanned>, ScanEnd)>, Fault> {
        let Some(keys) = self.select()? else { return Ok(None) };
        let streams = keys.iter().filter_map(|key| self.describe(key).transpose());
        Ok(Some((streams.collect::<Result<_, _>>()?, self.end)))
    }

    fn select(&mut self) -> Result<Option<Keys>, Fault> {
        if !self.scan.streams.is_empty() {
            self.end.watermark = self.after.unwrap_or(self.end.watermark);
            return Ok(Some(self.scan.streams.iter().map(record::stream_key).collect()));
        }
        let is_near = |after: Watermark| {
            self.view.meta.summary.offset.saturating_sub(after.offset) <= SCAN_STREAMS_MAX as u64
        };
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
        let mut keys = Vec::new();
        for (step, entry) in
            self.view.range(STREAMS, record::key_range(&self.scan.query.channels)).keys().enumerate()
        {
            let name = entry?;
            keys.extend(self.is_selected(&name)?.then_some(name));
            if keys.len() > SCAN_STREAMS_MAX || step > 4 * SCAN_STREAMS_MAX {
                return Ok(None);
            }
        }
        Ok(Some(Keys::from_iter(keys)))
    }

    /// Returns whether the batch with the latest storage time was stored by a clock that has since been set back.
    /// Storage times then do not tell which messages are the last.
    fn has_clock_gone_back(&self) -> Result<bool, Fault> {
        let Some((latest, _)) = self.view.range_back(BY_TIME, key([0])..).next().transpose()? else {
            return Ok(false);
        };
        let Some((_, last_number)) = self.view.range_back(ARRIVALS, key([0])..).next().transpose()? else {
            return Ok(false);
        };
        let [latest_ms, latest_number] = numbers(&latest);
        // A stream that spans the step keeps its storage time until the clock has reached that again.
        if latest_ms > self.end.now_ms.saturating_add(CLOCK_STEP_MIN_MS) {
            return Ok(true);
        }
        let times = |number: u64| {
            let name = self.view.require(STREAM_KEYS, &key([number]))?;
            Ok::<_, Fault>(self.view.require(STREAMS, &name)?.times)
        };
        let latest = times(latest_number)?;
        let last = times(last_number)?;
        Ok(last.stored_ms < latest.stored_ms && last.steady_ms > latest.steady_ms)
    }

    /// Finds the streams in the requested history range, by walking the batches from the newest to the
    /// oldest.
    fn recent(&mut self) -> Result<Recent, Fault> {
        let (mut wanted, floor_ms) = match self.scan.query.window {
            Window::Last(count @ 1..) if u64::from(count) >= self.view.meta.messages => {
                return Ok(Recent::Many(0));
            }
            Window::Last(1..) if self.has_clock_gone_back()? => return Ok(Recent::Unknown),
            Window::Last(count) => (u64::from(count), 0),
            Window::Since(0) => return Ok(Recent::Many(0)),
            Window::Since(ms) => (u64::MAX, ms.min(self.stored_floor_ms())),
        };
        let (mut batches, mut keys, mut oldest_ms) =
            (self.view.range_back(BY_TIME, key([floor_ms])..), Keys::new(), u64::MAX);
        for _ in 0..STEPS_MAX {
            let Some((row_key, count)) = batches.next().transpose()?.filter(|_| wanted > 0) else {
                let since_ms = if wanted > 0 { 0 } else { oldest_ms };
                return Ok(if keys.len() > WINDOW_STREAMS_MAX {
                    Recent::Many(since_ms)
                } else {
                    Recent::Few(keys)
                });
            };
            let [stored_ms, number] = numbers(&row_key);
            // An emptied stream matters only to a cursor, which must report it.
            let Some(name) = self.key_if_selected(number)?.filter(|_| count > 0 || floor_ms > 0) else {
                continue;
            };
            if keys.len() <= WINDOW_STREAMS_MAX {
                keys.insert(name);
            } else if floor_ms > 0 {
                return Ok(Recent::Many(floor_ms));
            }
            (wanted, oldest_ms) = (wanted.saturating_sub(count), stored_ms);
        }
        Ok(Recent::Unknown)
    }

    /// Reads up to one page of streams from the arrival log. If more streams remain, sets the watermark in
    /// the scan's reply to the last log entry that was read.
    fn read_log(&mut self, since_ms: u64) -> Result<Keys, Fault> {
        let (mut keys, mut offset) = (Keys::new(), self.after.map_or(0, |after| after.offset));
        for (step, entry) in self.view.range(ARRIVALS, key([offset + 1])..).enumerate() {
            if keys.len() == SCAN_STREAMS_MAX || step == STEPS_MAX {
                self.end.watermark.offset = offset;
                self.end.watermark.is_backfill = self.after.is_none_or(|after| after.is_backfill);
                self.end.more_since_ms = Some(since_ms);
                break;
            }
            let (row_key, number) = entry?;
            keys.extend(self.key_if_selected(number)?);
            [offset] = numbers(&row_key);
        }
        Ok(keys)
    }

    /// Describes the messages that a stream has gained. Returns `None` if the stream is unknown, or the
    /// request does not need it.
    fn describe(&self, name: &[u8]) -> Result<Option<Scanned>, Fault> {
        let Some(row) = self.view.get(STREAMS, name)? else { return Ok(None) };
        let (from, to) = (self.after.map_or(0, |after| after.offset), self.end.watermark.offset);
        let is_wanted = self.end.is_exhaustive || !self.scan.streams.is_empty();
        if !is_wanted && self.view.arrivals_from(&row, from + 1).first()?.is_none() {
            return Ok(None);
        }
        let mut growth = Growth::default();
        (growth.before, growth.through) = (self.end_at(&row, from)?, self.end_at(&row, to)?);
        let first = self.view.batch_from(&row, growth.before.get() + 1)?;
        growth.first_ms = first.map_or(0, |(_, batch)| batch.times.published_ms);
        growth.through_ms = match self.view.batch_from(&row, growth.through.get())? {
            Some((_, batch)) => batch.times.published_ms.max(batch.times.stored_ms),
            None => row.times.published_ms,
        };
        growth.expired_ms = row.expired_ms;
        growth.stored_since = self.stored_since(&row, growth.before.get() + 1)?;
        growth.live_since = self.live_since(&row, growth.before)?;
        Ok(Some(Scanned::new(row.listed(record::stream_of(name)?)?, growth)))
    }

    fn end_at(&self, stream: &StreamRow, offset: u64) -> Result<Sequence, Fault> {
        sequence(self.view.arrivals_back(stream, offset).first()?.map_or(0, |(_, arrival)| arrival.end))
    }

    /// Returns the first message from `lowest` on that was stored within the requested history range. Uses
    /// binary search, as storage times increase within a stream.
    fn stored_since(&self, stream: &StreamRow, lowest: u64) -> Result<Option<Sequence>, Fault> {
        let (floor_ms, mut low, mut high, mut probe, mut found) =
            (self.stored_floor_ms(), lowest, stream.end(), lowest, None);
        while low <= high {
            match self.view.batch_from(stream, probe)? {
                Some((last, batch)) if batch.times.stored_ms < floor_ms => low = last + 1,
                Some((_, batch)) => {
                    (found, high) = (Some(batch.first.max(lowest)), probe.min(batch.first).saturating_sub(1));
                }
                None => high = probe - 1,
            }
            probe = low + high.saturating_sub(low) / 2;
        }
        found.map(sequence).transpose()
    }

    fn live_since(&self, stream: &StreamRow, before: Sequence) -> Result<Option<Sequence>, Fault> {
        let (mut found, is_new) = (None, |live: &u64| *live > before.get());
        if let Some(after) = self.after.filter(|after| !after.is_backfill) {
            for entry in self.view.arrivals_from(stream, after.offset + 1).take(LIVE_SEARCH_MAX) {
                if let Some(live) = Some(entry?.1.live).filter(is_new) {
                    return sequence(live).map(Some);
                }
            }
        } else if let Some(age_ms) = self.scan.age_ms {
            for entry in self.view.arrivals_back(stream, u64::MAX).take(LIVE_SEARCH_MAX) {
                let (_, arrival) = entry?;
                if arrival.arrived_ms < self.stored_floor_ms()
                    && self.age_before_step(stream, arrival.end)?.is_none_or(|steady_ms| steady_ms > age_ms)
                {
                    break;
                }
                found = Some(arrival.live).filter(is_new).or(found);
            }
        }
        found.map(sequence).transpose()
    }

    /// Returns a message's age by the steady clock, which ignores steps of the wall clock. Returns `None`
    /// unless the wall clock has stepped forward since the message was stored.
    fn age_before_step(&self, stream: &StreamRow, message: u64) -> Result<Option<u64>, Fault> {
        let Some((_, batch)) = self.view.batch_from(stream, message)? else { return Ok(None) };
        let steady_now_ms = self.view.meta.summary.clock.steady_of(self.end.now_ms);
        let age_ms = steady_now_ms.saturating_sub(batch.times.steady_ms);
        let wall_age_ms = self.end.now_ms.saturating_sub(batch.times.stored_ms);
        Ok((wall_age_ms > age_ms.saturating_add(LIVE_DELAY_MAX_MS)).then_some(age_ms))
    }

    /// Returns whether the scan request reaches back far enough to include the records that were destroyed in
    /// `loss`.
    fn may_include(&self, loss: LossBound) -> bool {
        match (self.after, self.scan.query.window) {
            (Some(after), _) => after.offset < loss.offset,
            (None, Window::Last(count)) => count > 0,
            (None, Window::Since(ms)) => ms <= loss.time_ms,
        }
    }

    fn key_if_selected(&mut self, number: u64) -> Result<Option<Vec<u8>>, Fault> {
        if let Some(known) = self.selected.get(&number) {
            return Ok(known.clone());
        }
        let name = self.view.require(STREAM_KEYS, &key([number]))?;
        let name = self.is_selected(&name)?.then_some(name);
        if self.selected.len() < WINDOW_STREAMS_MAX {
            self.selected.insert(number, name.clone());
        }
        Ok(name)
    }

    fn stored_floor_ms(&self) -> u64 {
        match (self.scan.age_ms, self.scan.query.window) {
            (Some(age_ms), _) => self.end.now_ms.saturating_sub(age_ms),
            (None, Window::Since(ms)) => ms,
            (None, Window::Last(_)) => u64::MAX,
        }
    }

    fn is_selected(&self, key: &[u8]) -> Result<bool, Fault> {
        Ok(self.scan.query.contains(&record::stream_of(key)?))
    }
}
