//! The index: the state derived from the log's records, from which it can always be rebuilt.
//!
//! ```text
//!  Update ── merge, after the log's sync ──► memory ── checkpoint ──► tree
//! ```
//!
//! A commit does not write the index to disk. On start, the log is replayed from the last checkpoint.

mod layers;
pub(super) mod removed;
pub(super) mod schema;
mod tree;
mod update;

use std::fs;
use std::path::PathBuf;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use prost::Message as _;

use self::layers::Layer;
pub(super) use self::layers::{Table, View, after, key, numbers};
use self::schema::{META, Meta, VERSION};
pub(super) use self::tree::Tree;
pub(super) use self::update::{Dead, Delta, Update};
use super::log::{Location, LogPosition, unless_missing};
use crate::error::Fault;
use crate::rules::Rules;

/// Number of changed index entries in memory at which the index writes a checkpoint. This number of entries
/// takes about 4 MiB, and replaying their records after a crash takes well under a second.
const CHANGED_MAX: usize = 1 << 15;

/// Tolerance for the size of the on-disk tree. The index rewrites the tree only if it exceeds its disk budget
/// by more than the budget divided by this number, plus [`SLACK_BYTES`].
///
/// The share keeps the cost of a rewrite proportional to what it frees. The log tolerates the same share of
/// garbage, and the retention limits count both, so together they take no larger share of a limit.
const SLACK_SHARE: u64 = 25;
const SLACK_BYTES: u64 = 512 << 10;

/// The index of the log. It allows concurrent readers, but only one writer at a time.
pub(crate) struct Index {
    /// The folder of the on-disk tree, or `None` if the index stays in memory.
    folder: Option<PathBuf>,
    state: RwLock<State>,
}

#[derive(Default)]
struct State {
    meta: Meta,
    tree: Option<Tree>,
    changed: Layer,
    /// The position from which the log would be replayed into the index after a crash.
    checkpoint: LogPosition,
    /// Bytes by which the on-disk tree was over its disk budget right after its last rewrite.
    excess_bytes: u64,
}

impl Index {
    /// Creates an empty index, deleting any existing one in the folder.
    pub(crate) fn create(folder: Option<PathBuf>) -> Result<Self, Fault> {
        folder.iter().try_for_each(|folder| unless_missing(fs::remove_dir_all(folder)))?;
        Ok(Self { folder, state: RwLock::default() })
    }

    /// Opens the index. Returns `None` if the folder has no checkpoint of this version.
    pub(crate) fn open(folder: PathBuf) -> Result<Option<Self>, Fault> {
        let state = State { tree: Tree::open(&folder)?, ..State::default() };
        let meta = state.view().get(META, &[])?.filter(|meta| meta.version == VERSION);
        Ok(meta.map(|meta| Self {
            folder: Some(folder),
            state: RwLock::new(State { checkpoint: meta.end, meta, ..state }),
        }))
    }

    /// Calls `read` with a view of the index. The index cannot change during the call, so the log frames that
    /// `read` looks up are not erased meanwhile.
    pub(crate) fn read<T>(&self, read: impl FnOnce(View<'_>) -> T) -> T {
        read(self.state().view())
    }

    /// Changes the index without appending records to the log. Returns the frames that the index no longer
    /// refers to.
    pub(crate) fn update(
        &self,
        rules: &Rules,
        change: impl FnOnce(&mut Update<'_>) -> Result<(), Fault>,
    ) -> Result<Vec<Location>, Fault> {
        let (delta, dead) = self.read(|view| {
            let mut update = Update::new(view, rules);
            change(&mut update).map(|()| update.finish())
        })?;
        self.merge(delta);
        Ok(dead.frames)
    }

    pub(crate) fn merge(&self, Delta { meta, layer }: Delta) {
        let state = &mut *self.state_mut();
        state.meta = meta;
        for (key, row) in layer {
            if row.is_none() && state.tree.is_none() {
                state.changed.remove(&key);
            } else {
                state.changed.insert(key, row);
            }
        }
    }

    /// Writes a checkpoint, which makes the index durable. `salt` is the checksum key of the log's last
    /// segment. The checkpoint stores it, so that recovery can reject a checkpoint of another log.
    pub(crate) fn checkpoint(&self, salt: u64) -> Result<(), Fault> {
        let meta = Meta { version: VERSION, salt, ..self.state().meta.clone() };
        self.state_mut().changed.insert(META.key(&[]), Some(meta.encode_to_vec().into()));
        self.spill(meta.end)
    }

    /// Writes the in-memory changes to the tree to free memory during a rebuild. This is not a checkpoint, so
    /// the tree is unusable after a crash.
    pub(crate) fn spill_unfinished(&self) -> Result<(), Fault> {
        self.spill(LogPosition::default())
    }

    fn spill(&self, checkpoint: LogPosition) -> Result<(), Fault> {
        let Some(folder) = &self.folder else { return Ok(()) };
        let tree = self.state().tree.clone().map_or_else(|| Tree::create(folder), Ok)?;
        self.state_mut().tree = Some(tree.clone());
        let ingested = tree.ingest(&self.state().changed);
        let result = ingested.and_then(|()| {
            let mut state = self.state_mut();
            (state.changed, state.checkpoint) = (Layer::new(), checkpoint);
            drop(state);
            self.compact(&tree)
        });
        if result.is_err() {
            // Reopening deletes half-written tables, which may have used the last free space.
            let mut state = self.state_mut();
            state.tree = Some(Tree::open(folder)?.ok_or_else(|| Fault::Index("it is missing".to_owned()))?);
        }
        result
    }

    fn compact(&self, tree: &Tree) -> Result<(), Fault> {
        if !self.is_oversized() {
            return tree.compact();
        }
        tree.shrink()?;
        let state = &mut *self.state_mut();
        state.excess_bytes = tree.bytes().saturating_sub(state.meta.index_budget);
        Ok(())
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        let changed = self.state().changed.len();
        self.folder.is_some() && (changed > CHANGED_MAX || self.is_oversized())
    }

    fn is_oversized(&self) -> bool {
        let (bytes, state) = (self.bytes(), self.state());
        let budget = state.meta.index_budget;
        bytes > budget + budget.min(2 * state.excess_bytes) + budget / SLACK_SHARE + SLACK_BYTES
    }

    /// Returns the log position of the last checkpoint, or `None` if the index stays in memory.
    pub(crate) fn last_checkpoint(&self) -> Option<LogPosition> {
        self.folder.as_ref().map(|_| self.state().checkpoint)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.state().tree.as_ref().map_or(0, Tree::bytes)
    }

    /// Reads the whole tree, which verifies its checksums.
    pub(crate) fn verify(&self) -> Result<(), Fault> {
        let tree = self.state().tree.clone();
        let mut entries = tree.iter().flat_map(|tree| tree.range(vec![0].into()..vec![u8::MAX].into()));
        entries.try_for_each(|entry| entry.map(drop))
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    const fn view(&self) -> View<'_> {
        View { meta: &self.meta, tree: self.tree.as_ref(), committed: &self.changed, uncommitted: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_is_rewritten_only_if_that_frees_a_share_of_it() {
        let folder = tempfile::tempdir().unwrap();
        let index = Index::create(Some(folder.path().join("index"))).unwrap();
        for number in 0..512 {
            index.state_mut().changed.insert(META.key(&key([number])), Some(vec![1; 64 << 10].into()));
        }
        index.state_mut().meta.index_budget = u64::from(u32::MAX);
        index.checkpoint(0).unwrap();
        let bytes = index.bytes();
        let is_rewritten = |budget| {
            index.state_mut().meta.index_budget = budget;
            index.wants_checkpoint()
        };
        assert!(!is_rewritten(bytes - 2 * SLACK_BYTES), "{bytes} bytes are rewritten to free 1 MiB");
        assert!(is_rewritten(bytes - bytes / 16));
    }
}
