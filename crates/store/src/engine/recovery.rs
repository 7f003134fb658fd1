//! Recovery of the index by replaying the log. The replay starts at the last checkpoint if that is usable, or
//! else at the beginning of the log.
//!
//! Recovery only reads the log, so it also works on a full disk, and alongside a running store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::index::{Index, Update};
use super::log::{Frame, Location, LogHead, LogPosition, SegmentScan, Segments, Volume};
use super::record::{LossBound, Record};
use super::{Storage, guard, lock};
use crate::error::Fault;
use crate::rules::Rules;

/// Provisional upper bounds for the arrival log offset and the time of a data loss that recovery has just
/// found. Both bounds are the maximum value, so every reader is notified of the loss. A later commit replaces
/// them with the real bounds.
pub(super) const NEW_LOSS: LossBound = LossBound { offset: u64::MAX, time_ms: u64::MAX };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexState {
    Trusted,
    Damaged,
}

pub(super) struct Recovered {
    pub(super) storage: Storage,
    /// Frames that the index no longer refers to, but that are not erased yet.
    pub(super) dead: Vec<Location>,
    /// Whether the index on disk was usable or damaged.
    pub(super) index_state: IndexState,
}

pub(super) fn recover(
    volume: &Arc<dyn Volume>,
    (index_folder, mut index_state): (Option<PathBuf>, IndexState),
    rules: &Rules,
) -> Result<Recovered, Fault> {
    let replay = |index| Replay::new(volume, index, rules);
    if let Some(folder) = index_folder.clone().filter(|_| index_state == IndexState::Trusted) {
        match guard(|| Index::open(folder)?.map_or(Ok(None), |index| replay(index)?.resume())) {
            Ok(Some(recovered)) => return Ok(recovered),
            Ok(None) => {}
            Err(Fault::Index(_)) => index_state = IndexState::Damaged,
            Err(fault) => return Err(fault),
        }
    }
    Ok(Recovered { index_state, ..replay(Index::create(index_folder)?)?.rebuild()? })
}

/// Applies the records that a running store has appended since the index was loaded. Returns `None` if the
/// store has already deleted some of them.
pub(super) fn catch_up(
    volume: &Arc<dyn Volume>,
    index: Index,
    rules: &Rules,
) -> Result<Option<Storage>, Fault> {
    Ok(Replay::new(volume, index, rules)?.resume()?.map(|recovered| recovered.storage))
}

struct Replay {
    storage: Storage,
    head: Option<LogHead>,
    dead: Vec<Location>,
    /// Bytes of the frames known to the index, by segment.
    parsed: BTreeMap<u64, u64>,
}

impl Replay {
    fn new(volume: &Arc<dyn Volume>, index: Index, rules: &Rules) -> Result<Self, Fault> {
        // Reads the head before listing the segments, so that it cannot refer to a segment that a running
        // store creates afterwards.
        let (head, segments) = (Segments::head(&**volume), Segments::open(volume.clone())?);
        let storage = Storage { segments, index, rules: rules.clone(), suspects: Mutex::default() };
        Ok(Self { storage, head, dead: Vec::new(), parsed: BTreeMap::new() })
    }

    /// Replays from the checkpoint. Returns `None` if the checkpoint belongs to another log, or a later
    /// segment is missing.
    fn resume(mut self) -> Result<Option<Recovered>, Fault> {
        let (from, salt) = self.storage.index.read(|view| (view.meta.end, view.meta.salt));
        let mut numbers = self.storage.segments.numbers();
        numbers.retain(|number| *number >= from.segment);
        if self.storage.segments.name(from.segment).is_none_or(|name| name.salt != salt)
            || numbers.windows(2).any(|pair| pair[0] + 1 != pair[1])
        {
            return Ok(None);
        }
        for segment in numbers {
            self.replay(from.max(LogPosition { segment, offset: 0 }))?;
        }
        self.finish(from.segment).map(Some)
    }

    fn rebuild(mut self) -> Result<Recovered, Fault> {
        let fingerprint = self.storage.rules.fingerprint();
        self.update(|update| {
            update.meta_mut().fingerprint = fingerprint;
            Ok(())
        })?;
        let mut has_space = true;
        for segment in self.cataloged()? {
            self.replay(LogPosition { segment, offset: 0 })?;
            if has_space && self.storage.index.wants_checkpoint() {
                has_space = self.storage.index.spill_unfinished().is_ok();
            }
        }
        self.finish(0)
    }

    /// Returns the segments to replay, according to the newest catalog record.
    ///
    /// The result excludes any segment that the store was deleting when it crashed. Replaying such a segment
    /// could revive removed records, because their tombstones may already be gone.
    fn cataloged(&self) -> Result<Vec<u64>, Fault> {
        let mut numbers = self.storage.segments.numbers();
        for segment in numbers.clone().into_iter().skip(1).rev() {
            for frame in self.scan(LogPosition { segment, offset: 0 })?.frames.iter().rev() {
                if let Record::Catalog(catalog) = Record::parse(&frame.header)? {
                    numbers.retain(|number| *number >= segment || catalog.lengths.contains_key(number));
                    return Ok(numbers);
                }
            }
        }
        Ok(numbers)
    }

    fn replay(&mut self, from: LogPosition) -> Result<(), Fault> {
        let (SegmentScan { frames, unparsed_end }, mut is_suspect) = (self.scan(from)?, false);
        let bytes: u64 = frames.iter().map(|frame| frame.location.bytes()).sum();
        self.parsed.insert(from.segment, from.offset + bytes);
        self.update(|update| {
            for frame in frames {
                let record = Record::parse(&frame.header)?;
                if frame.is_erased() {
                    update.skip(&record, frame.location)?;
                } else {
                    is_suspect |= frame.body().is_none();
                    update.apply(record, frame.location)?;
                }
            }
            update.extend_segment(from.segment, unparsed_end.unwrap_or(0))
        })?;
        lock(&self.storage.suspects).extend(is_suspect.then_some(from.segment));
        Ok(())
    }

    /// Scans the rest of a segment, excluding a partially written last commit. Only a commit after the last
    /// synced position can be partial. The head file holds that position, so without it no commit is excluded.
    fn scan(&self, from: LogPosition) -> Result<SegmentScan, Fault> {
        let mut scan = self.storage.segments.scan(from.segment, from.offset..u64::MAX)?;
        let is_last = self.storage.segments.numbers().last() == Some(&from.segment);
        if let Some(head) = self.head.as_ref().filter(|head| is_last && head.end.segment <= from.segment) {
            let synced = head.end.max(from).offset;
            let end = committed_end(&scan.frames, synced);
            if end > synced {
                // A running store overwrites preallocated space, so one read can miss a commit and see the next.
                scan = self.storage.segments.scan(from.segment, from.offset..end)?;
            }
            scan.frames.retain(|frame| frame.location.offset < end);
            scan.unparsed_end = Some(end);
        }
        Ok(scan)
    }

    /// Detects missing or truncated segments from `first` on, and records any loss. The expected lengths come
    /// from the head file and the catalog records.
    fn finish(mut self, first: u64) -> Result<Recovered, Fault> {
        let is_end_unknown = self.head.is_none() && self.parsed.values().any(|bytes| *bytes > 0);
        let (head, parsed) = (self.head.take().unwrap_or_default(), std::mem::take(&mut self.parsed));
        let (fingerprint, mut incomplete) = (self.storage.rules.fingerprint(), BTreeSet::new());
        self.storage.index.update(&self.storage.rules, |update| {
            if parsed.keys().all(|segment| *segment <= head.end.segment) {
                update.extend_segment(head.end.segment, head.end.offset)?;
            }
            let segments = update.view().segments()?;
            let lacking =
                segments.range(first..).filter(|(number, row)| parsed.get(number) < Some(&row.bytes));
            incomplete.extend(lacking.map(|(number, _)| *number));
            let (segment, offset) =
                segments.last_key_value().map_or((1, 0), |(number, row)| (*number, row.bytes));
            let meta = update.meta_mut();
            meta.end = LogPosition { segment, offset };
            meta.salt = self.storage.segments.name(segment).map_or(0, |name| name.salt);
            if meta.summary.mesh.is_empty() {
                (meta.summary.id, meta.summary.mesh) = (head.id, head.mesh);
            }
            if is_end_unknown || !incomplete.is_empty() {
                meta.summary.unidentified_loss = Some(NEW_LOSS);
            }
            if meta.fingerprint != fingerprint {
                meta.fingerprint.clear();
            }
            Ok(())
        })?;
        lock(&self.storage.suspects).extend(incomplete);
        Ok(Recovered { storage: self.storage, dead: self.dead, index_state: IndexState::Trusted })
    }

    fn update(&mut self, change: impl FnOnce(&mut Update<'_>) -> Result<(), Fault>) -> Result<(), Fault> {
        self.dead.extend(self.storage.index.update(&self.storage.rules, change)?);
        Ok(())
    }
}

/// Returns the end offset of the last complete commit. Only the final commit can be torn, and only if it lies
/// after `synced`.
fn committed_end(frames: &[Frame], synced: u64) -> u64 {
    let beginnings = frames.iter().filter(|frame| frame.begins_commit()).map(|frame| frame.location.offset);
    let start = beginnings.fold(synced, u64::max);
    let mut end = start;
    for frame in frames.iter().filter(|frame| frame.location.offset >= start) {
        if frame.location.offset != end || frame.body().is_none() {
            break;
        }
        end = frame.location.end();
        if frame.ends_commit() {
            return end;
        }
    }
    start
}
