//! A private, read-only view of a store that another process may be writing.
//!
//! The view takes no lock, so the running store may move or erase a record at any time. A read that fails is
//! therefore repeated in a newer view. The failure counts as damage only if the read keeps failing.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tempfile::TempDir;

use crate::engine::folder::INDEX_FOLDER;
use crate::engine::index::schema::{BATCHES, VALUES};
use crate::engine::index::{Table, Tree, View, after, key};
use crate::engine::log::{Access, Files, Location, Segments, Volume};
use crate::engine::record::{Property, Record, RuleList};
use crate::engine::recovery::{IndexState, NEW_LOSS, catch_up, recover};
use crate::engine::{Storage, damage, guard};
use crate::error::Fault;
use crate::rules::Rules;

/// Number of failed attempts after which a tool treats a read failure as damage. Each attempt uses a fresh
/// view, because a single failure may be a race with the running store.
pub(super) const ATTEMPTS: usize = 3;

/// Maximum number of attempts to load a read-only view of a store. An attempt can fail if the running store
/// deletes a segment at the same time.
const LOADS_MAX: usize = 16;

const PAGE_ROWS: usize = 1024;

pub(super) struct Snapshot {
    folder: PathBuf,
    storage: Storage,
    index_state: IndexState,
    _scratch: Option<TempDir>,
}

/// A paged iterator over an index table, which keeps its position when the snapshot is reloaded.
pub(super) struct Walk<V: 'static> {
    table: &'static Table<V>,
    keys: Range<Vec<u8>>,
    page: std::vec::IntoIter<(Vec<u8>, V)>,
}

impl Snapshot {
    pub(super) fn open(folder: &Path) -> Result<Self, Fault> {
        Self::load(folder, &Rules::default(), IndexState::Trusted)
    }

    /// Reloads the view with the retention rules that the store last ran with, so that usage can be reported
    /// per rule.
    pub(super) fn adopt_rules(&mut self) -> Result<(), Fault> {
        self.storage.rules = self.rules()?;
        self.reload()
    }

    pub(super) fn reload(&mut self) -> Result<(), Fault> {
        *self = Self::load(&self.folder, &self.storage.rules, self.index_state)?;
        Ok(())
    }

    /// Runs `call`. After an index error, retries in a newer view. If the error persists, rebuilds a private
    /// copy of the index and retries with that.
    pub(super) fn with<T>(&mut self, mut call: impl FnMut(&Storage) -> Result<T, Fault>) -> Result<T, Fault> {
        for attempt in 1..=ATTEMPTS {
            match guard(|| call(&self.storage)) {
                Err(Fault::Index(_)) if attempt == ATTEMPTS => self.index_state = IndexState::Damaged,
                Err(Fault::Index(_)) => {}
                result => return result,
            }
            self.reload()?;
        }
        call(&self.storage)
    }

    pub(super) fn read<T>(&mut self, mut read: impl FnMut(View<'_>) -> Result<T, Fault>) -> Result<T, Fault> {
        self.with(|storage| storage.index.read(&mut read))
    }

    /// Returns the record of the batch with this stream number and last sequence. Returns a placeholder if
    /// the batch is damaged, or `None` if it has expired.
    pub(super) fn batch(&mut self, row_key: [u64; 2]) -> Result<Option<(Record, Bytes)>, Fault> {
        self.record(
            BATCHES,
            &key(row_key),
            |row| row.location,
            |view, row| damage::damaged_batch(view, row_key, *row),
        )
    }

    /// Returns the record of a value, a placeholder if it is damaged, or `None` if it was removed.
    pub(super) fn value(&mut self, key: &[u8]) -> Result<Option<(Record, Bytes)>, Fault> {
        self.record(VALUES, key, |row| row.location, |_, row| Ok(damage::damaged_value(row.record.clone())))
    }

    pub(super) fn rules(&mut self) -> Result<Rules, Fault> {
        self.read(|view| view.property::<RuleList>(Property::Rules, [])?.unwrap_or_default().parse())
    }

    /// Returns whether the store has committed anything since the view was loaded.
    pub(super) fn is_stale(&self) -> bool {
        let head = Segments::head(&Files::new(&self.folder, Access::ReadOnly));
        head.is_some_and(|head| head.end > self.storage.index.read(|view| view.meta.end))
    }

    pub(super) const fn index_state(&self) -> IndexState {
        self.index_state
    }

    fn record<V: Message + Default>(
        &mut self,
        table: &Table<V>,
        key: &[u8],
        locate: fn(&V) -> Location,
        placeholder: impl Fn(View<'_>, &V) -> Result<Record, Fault>,
    ) -> Result<Option<(Record, Bytes)>, Fault> {
        let mut failed = None;
        loop {
            let Some(row) = self.read(|view| view.get(table, key))? else { return Ok(None) };
            if let Some((header, body)) = self.storage.segments.read(locate(&row))? {
                return Ok(Some((Record::parse(&header)?, body)));
            }
            if failed.replace(locate(&row)) == Some(locate(&row)) || !self.is_stale() {
                return Ok(Some((self.read(|view| placeholder(view, &row))?, Bytes::new())));
            }
            self.reload()?;
        }
    }

    fn load(folder: &Path, rules: &Rules, index_state: IndexState) -> Result<Self, Fault> {
        let load = || {
            let volume: Arc<dyn Volume> = Arc::new(Files::new(folder, Access::ReadOnly));
            // Without a temporary folder, the index is rebuilt in memory. If mirroring fails, it is rebuilt
            // in the temporary folder.
            let scratch = tempfile::tempdir().ok();
            let index_folder = scratch.as_ref().map(|scratch| scratch.path().join(INDEX_FOLDER));
            if let Some(mirror) = &index_folder {
                let _ = (0..ATTEMPTS).find(|_| Tree::mirror(&folder.join(INDEX_FOLDER), mirror).is_ok());
            }
            let recovered = guard(|| recover(&volume, (index_folder, index_state), rules))?;
            let (storage, index_state) = (recovered.storage, recovered.index_state);
            let mut snapshot = Self { folder: folder.to_owned(), storage, index_state, _scratch: scratch };
            // The replay may have skipped an erased value whose successor was committed after the replay
            // ended.
            for _ in 0..ATTEMPTS {
                if snapshot.is_stale() {
                    let index = snapshot.storage.index;
                    let storage = guard(|| catch_up(&volume, index, rules))?;
                    snapshot.storage =
                        storage.ok_or_else(|| Fault::other("it changes faster than it can be read"))?;
                }
            }
            Ok(snapshot)
        };
        // Only a deletion or a checkpoint can make an intact store look damaged.
        let state = || {
            let segments = Files::new(folder, Access::ReadOnly).segments().ok().map(BTreeSet::from_iter);
            (segments, Tree::version(&folder.join(INDEX_FOLDER)).ok())
        };
        let is_clean = |snapshot: &Self| {
            let loss = snapshot.storage.index.read(|view| view.meta.summary.unidentified_loss);
            snapshot.index_state == index_state && loss != Some(NEW_LOSS)
        };
        let attempt = |_| {
            let (before, result) = (state(), load());
            (result.as_ref().is_ok_and(is_clean) || state() == before).then_some(result)
        };
        (1..LOADS_MAX).find_map(attempt).unwrap_or_else(load)
    }
}

impl<V: Message + Default> Walk<V> {
    /// Starts a walk that ends at the table's current last row, so that it terminates even if the store
    /// grows.
    pub(super) fn new(snapshot: &mut Snapshot, table: &'static Table<V>) -> Result<Self, Fault> {
        let end = snapshot.read(|view| view.range_back(table, ..).first())?.map(|(last, _)| after(&last));
        Ok(Self { table, keys: Vec::new()..end.unwrap_or_default(), page: Vec::new().into_iter() })
    }

    pub(super) fn next(&mut self, snapshot: &mut Snapshot) -> Result<Option<(Vec<u8>, V)>, Fault> {
        if self.page.len() == 0 {
            self.page =
                snapshot.read(|view| view.range(self.table, self.keys.clone()).page(PAGE_ROWS))?.into_iter();
        }
        Ok(self.page.next().inspect(|(key, _)| self.keys.start = after(key)))
    }
}
