//! The I/O side of the store's writer. It appends transactions to the log, then erases the frames and deletes
//! the segments that they made obsolete. The order of these steps makes them crash safe.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::transaction::Transaction;
use crate::engine::Storage;
use crate::engine::index::{Dead, Update, View};
use crate::engine::log::{Frame, HOLE_BYTES_MIN, Location, LogHead, LogPosition};
use crate::engine::record::Record;
use crate::error::Fault;

/// Target number of log segments. The segment size is the log's live bytes divided by this number.
///
/// Small segments waste less space. A partly obsolete segment then holds less garbage, and compaction needs
/// less reserved disk space.
const SEGMENT_SHARE: u64 = 128;
const SEGMENT_BYTES_MIN: u64 = 512 << 10;

/// Maximum segment size. A segment is read whole to be checked or compacted.
const SEGMENT_BYTES_MAX: u64 = 32 << 20;

/// Maximum bytes replayed after a crash, regardless of the store's size.
const REPLAY_BYTES_MAX: u64 = 16 << 20;

/// Number of bytes to preallocate after the end of the log while commits are small.
const PREALLOCATED_BYTES: u64 = 64 << 10;

/// Maximum size in bytes of a commit that counts as small, for deciding whether to preallocate log space.
/// Larger commits would use up the preallocated space too quickly to benefit from it.
const SMALL_COMMIT_BYTES: u64 = PREALLOCATED_BYTES / 16;

/// Number of consecutive small commits after which the store begins to preallocate log space. A short-lived
/// process makes fewer commits, and so preallocates nothing.
const SMALL_COMMITS_MIN: u32 = 16;

pub(crate) struct Appender {
    storage: Arc<Storage>,
    /// The frames that await erasure, by segment.
    dead: BTreeMap<u64, Vec<Location>>,
    /// See [`Dead::urgent`].
    urgent: BTreeSet<u64>,
    /// Whether a failed or torn commit may have left bytes after the end of the log.
    needs_truncation: bool,
    /// End offset of the preallocated zeros after the log, if there are any.
    preallocated: Option<u64>,
    /// Consecutive commits of at most [`SMALL_COMMIT_BYTES`].
    small_commits: u32,
    /// The number of the last closed segment. It and all earlier segments accept no more appends.
    sealed: u64,
    replay_bytes: u64,
    syncs: u64,
}

impl Appender {
    /// Creates the appender for a recovered log. This works even on a full disk.
    pub(crate) fn new(storage: Arc<Storage>, dead: Vec<Location>) -> Result<Self, Fault> {
        let (end, known) = storage.index.read(|view| view.segments().map(|known| (view.meta.end, known)))?;
        let from = storage.index.last_checkpoint().unwrap_or(end);
        let replay_bytes =
            known.range(from.segment..).map(|(_, row)| row.bytes).sum::<u64>().saturating_sub(from.offset);
        let is_truncated = storage.segments.length(end.segment)? < end.offset;
        let sealed = if is_truncated { end.segment } else { 0 };
        let mut appender = Self {
            storage,
            dead: BTreeMap::new(),
            urgent: BTreeSet::new(),
            needs_truncation: true,
            preallocated: None,
            small_commits: 0,
            sealed,
            replay_bytes,
            syncs: 0,
        };
        appender.note_dead(Dead { frames: dead, ..Dead::default() });
        // This also syncs the last commit, which a killed process may only have written.
        let result =
            appender.repair().and_then(|()| appender.sync_head()).and_then(|()| appender.delete_unlisted());
        Fault::unless_full(result).map(|()| appender)
    }

    /// Commits the records that `build` adds, if any. After an error, readers see none of them.
    pub(crate) fn transact<T>(
        &mut self,
        build: impl FnOnce(&mut Transaction<'_>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let (at, storage) = (self.next_position(), self.storage.clone());
        self.needs_truncation |= at.offset == 0 && self.preallocated.is_some();
        self.repair()?;
        let Storage { index, segments, rules, .. } = &*storage;
        let (result, (delta, dead), records) = index.read(|view| {
            let mut transaction = Transaction::new(Update::new(view, rules), at);
            let result = build(&mut transaction)?;
            transaction.finish().map(|(update, records)| (result, update.finish(), records))
        })?;
        if records.is_empty() {
            index.merge(delta);
            return Ok(result);
        }
        let written = segments.append(at, &records).map(|end| self.preallocate(at, end));
        if let Err(error) = written.and_then(|()| segments.sync(at.segment)) {
            if error.kind() == std::io::ErrorKind::NotFound {
                self.seal(at.segment);
            }
            self.needs_truncation = true;
            // If the repair fails too, the next commit retries it.
            let _ = self.repair();
            return Err(error.into());
        }
        index.merge(delta);
        let head = index.read(head_of);
        // The commit is durable even if the head cannot be written.
        let _ = segments.write_head(&head);
        self.replay_bytes += head.end.offset - at.offset;
        self.syncs += 1;
        self.note_dead(dead);
        Ok(result)
    }

    /// Frees space on a full disk, as a last resort. Builds a transaction without committing it, and punches
    /// file holes over the frames that the transaction would make obsolete.
    ///
    /// Returns the affected segments, which the caller must compact afterwards. If the process crashes before
    /// that compaction, the store treats those segments as damaged.
    pub(super) fn punch_before_commit<T>(
        &mut self,
        build: impl FnOnce(&mut Transaction<'_>) -> Result<T, Fault>,
    ) -> Result<Vec<u64>, Fault> {
        let (at, Storage { index, segments, rules, .. }) = (self.next_position(), &*self.storage);
        index.read(|view| {
            let mut transaction = Transaction::new(Update::new(view, rules), at);
            build(&mut transaction)?;
            let (update, _) = transaction.finish()?;
            let (mut rows, mut punched, mut freed) =
                (Vec::from_iter(update.view().segments()?), Vec::new(), 0);
            rows.sort_by_key(|(_, row)| Reverse(row.garbage()));
            for (segment, row) in rows.into_iter().take_while(|(_, row)| row.garbage() >= HOLE_BYTES_MIN) {
                let runs = dead_runs(update.view(), segments.scan(segment, 0..row.bytes)?.frames)?;
                for run in runs.into_iter().filter(|run| run.end - run.start >= HOLE_BYTES_MIN) {
                    freed += run.end - run.start;
                    segments.punch(segment, run)?;
                    punched.push(segment);
                }
                if freed >= SEGMENT_BYTES_MAX {
                    break;
                }
            }
            Ok(punched)
        })
    }

    /// Releases the preallocated space.
    pub(super) fn trim(&mut self) -> Result<(), Fault> {
        self.needs_truncation |= self.preallocated.is_some();
        self.repair()
    }

    /// Truncates any bytes that a failed commit left after the end of the log.
    pub(crate) fn repair(&mut self) -> Result<(), Fault> {
        if self.needs_truncation {
            self.storage.segments.truncate(self.end())?;
            (self.needs_truncation, self.preallocated) = (false, None);
        }
        Ok(())
    }

    /// Closes a segment, so that later commits go to a newer one.
    pub(super) fn seal(&mut self, segment: u64) {
        self.sealed = self.sealed.max(segment);
    }

    /// Deletes segments that have no live frames.
    pub(super) fn delete(&mut self, segments: &[u64]) -> Result<(), Fault> {
        let Some(last) = segments.iter().copied().max() else { return Ok(()) };
        self.seal(last);
        self.erase_in(|segment| !segments.contains(segment))?;
        self.transact(|transaction| transaction.add_catalog(segments))?;
        self.dead.retain(|segment, _| !segments.contains(segment));
        // Without this checkpoint, a start after a crash has to rebuild the index. The space is freed either way.
        let is_replayed = self.storage.index.last_checkpoint().is_some_and(|from| from.segment <= last);
        let checkpoint = if is_replayed { self.checkpoint() } else { Ok(()) };
        self.delete_unlisted()?;
        checkpoint.or_else(|_| self.checkpoint())
    }

    pub(super) fn erase(&mut self) -> Result<(), Fault> {
        self.erase_in(|_| true)
    }

    /// Erases obsolete frames in the segments from which a message or value was removed.
    ///
    /// Other segments are skipped, because their obsolete frames were only superseded by newer records. Such
    /// frames are scattered, so erasing each would cost a page write.
    pub(super) fn erase_urgent(&mut self) -> Result<(), Fault> {
        let urgent = self.urgent.clone();
        self.erase_in(|segment| urgent.contains(segment))
    }

    /// Erases obsolete frames, then writes a checkpoint of the index.
    ///
    /// The frames must be erased first. After a crash, the store finds unerased frames only by replaying the
    /// log, and the replay skips everything before the checkpoint.
    pub(crate) fn checkpoint(&mut self) -> Result<(), Fault> {
        self.erase()?;
        let salt = self.storage.segments.name(self.end().segment).map_or(0, |name| name.salt);
        self.storage.index.checkpoint(salt)?;
        self.replay_bytes = 0;
        Ok(())
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.replay_bytes > REPLAY_BYTES_MAX || self.storage.index.wants_checkpoint()
    }

    pub(crate) fn sync_head(&self) -> Result<(), Fault> {
        self.storage.segments.write_head(&self.storage.index.read(head_of))?;
        Ok(self.storage.segments.sync_head()?)
    }

    pub(super) fn has_dead_frames(&self) -> bool {
        !self.dead.is_empty()
    }

    pub(super) fn segment_bytes(&self) -> u64 {
        let live_bytes = self.storage.index.read(|view| view.meta.log.live_bytes);
        (live_bytes / SEGMENT_SHARE).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
    }

    pub(super) const fn replay_bytes(&self) -> u64 {
        self.replay_bytes
    }

    /// Returns the number of synced commits.
    pub(super) const fn syncs(&self) -> u64 {
        self.syncs
    }

    pub(super) fn end(&self) -> LogPosition {
        self.storage.index.read(|view| view.meta.end)
    }

    /// Extends the segment with zeros once a run of small commits has reached the end of the file.
    fn preallocate(&mut self, at: LogPosition, end: u64) {
        let is_small = end - at.offset <= SMALL_COMMIT_BYTES;
        self.small_commits = if is_small { self.small_commits.saturating_add(1) } else { 0 };
        self.preallocated.take_if(|preallocated| *preallocated <= end);
        if self.preallocated.is_none() && self.small_commits >= SMALL_COMMITS_MIN {
            let until = (end + PREALLOCATED_BYTES).min(self.segment_bytes());
            if until > end {
                // If preallocation fails, for example on a full disk, syncs are merely slower.
                let _ = self.storage.segments.preallocate(at.segment, end..until);
                self.preallocated = Some(until);
            }
        }
    }

    fn erase_in(&mut self, is_selected: impl Fn(&u64) -> bool) -> Result<(), Fault> {
        let segments: Vec<_> = self.dead.keys().copied().filter(is_selected).collect();
        if segments.contains(&self.end().segment) {
            // Syncs the head first, because an erased frame beyond it would look like a torn write.
            self.sync_head()?;
        }
        for segment in segments {
            self.storage.segments.erase(segment, &self.dead[&segment])?;
            self.dead.remove(&segment);
        }
        self.urgent.retain(|segment| self.dead.contains_key(segment));
        Ok(())
    }

    fn delete_unlisted(&self) -> Result<(), Fault> {
        let (known, segments) = (self.storage.index.read(|view| view.segments())?, &self.storage.segments);
        Ok(segments.remove(segments.numbers().into_iter().filter(|number| !known.contains_key(number)))?)
    }

    fn note_dead(&mut self, Dead { frames, urgent }: Dead) {
        self.urgent.extend(urgent);
        frames.into_iter().for_each(|frame| self.dead.entry(frame.segment).or_default().push(frame));
    }

    fn next_position(&self) -> LogPosition {
        match self.end() {
            end if end.offset < self.segment_bytes() && end.segment > self.sealed => end,
            end => LogPosition { segment: end.segment + 1, offset: 0 },
        }
    }
}

/// Returns the byte ranges of consecutive obsolete data frames. A frame is obsolete if `view` no longer
/// refers to it.
fn dead_runs(view: View<'_>, frames: Vec<Frame>) -> Result<Vec<Range<u64>>, Fault> {
    let mut runs = Vec::<Range<u64>>::new();
    for Frame { location, header, .. } in frames {
        let record = Record::parse(&header)?;
        let is_data = matches!(
            record,
            Record::Batch(_) | Record::Value(_) | Record::Expiry(_) | Record::Outbox(_) | Record::Property(_)
        );
        if is_data && !view.is_live(&record, location)? {
            match runs.last_mut().filter(|run| run.end == location.offset) {
                Some(run) => run.end = location.end(),
                None => runs.push(location.offset..location.end()),
            }
        }
    }
    Ok(runs)
}

fn head_of(View { meta, .. }: View<'_>) -> LogHead {
    LogHead { end: meta.end, id: meta.summary.id, mesh: meta.summary.mesh.clone() }
}
