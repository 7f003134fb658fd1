//! The on-disk part of the index: an LSM tree without a journal or background threads. Each checkpoint adds
//! one sorted table to the tree.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use lsm_tree::compaction::Leveled;
use lsm_tree::config::PinningPolicy;
use lsm_tree::{
    AbstractTree as _, AnyTree, Cache, Config, DescriptorTable, Guard as _, SeqNo, SequenceNumberCounter,
    Slice,
};
use xxhash_rust::xxh3::xxh3_128;

use super::layers::Layer;
use crate::engine::log::{is_damage, unless_missing};
use crate::error::Fault;

/// Size of the block cache. It is small, because the operating system caches the same files (a guess).
const CACHE_BYTES: u64 = 4 << 20;
const OPEN_TABLES_MAX: usize = 64;

/// Target size of a table file. Small tables keep each compaction short, and keep write amplification low
/// when data arrives slowly.
const TABLE_BYTES: u64 = 4 << 20;

/// Maximum number of LSM tree compaction steps per checkpoint. It allows about one step for each level of the
/// tree.
const COMPACTIONS_MAX: usize = 6;

/// A handle to the LSM tree. Clones share the tree.
#[derive(Clone)]
pub(crate) struct Tree(AnyTree);

impl Tree {
    /// Opens the tree in a folder, or returns `None` if there is none.
    pub(super) fn open(folder: &Path) -> Result<Option<Self>, Fault> {
        if !folder.join("current").try_exists()? {
            return Ok(None);
        }
        check_metadata(folder).map_err(lsm_tree::Error::Io)?;
        Self::load(folder).map(Some)
    }

    pub(super) fn create(folder: &Path) -> Result<Self, Fault> {
        unless_missing(fs::remove_dir_all(folder))?;
        Self::load(folder)
    }

    fn load(folder: &Path) -> Result<Self, Fault> {
        let counter = SequenceNumberCounter::default();
        let tree = Config::new(folder, counter.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_TABLES_MAX))))
            // Whole filters and block indexes of a large tree would not fit the cache.
            .filter_block_partitioning_policy(PinningPolicy::new([false, true]))
            .index_block_partitioning_policy(PinningPolicy::new([false, true]))
            .open()?;
        counter.set(tree.get_highest_persisted_seqno().unwrap_or(0) + 1);
        Ok(Self(tree))
    }

    /// Mirrors the tree in `from` into the private folder `to`, by linking or copying its files. Another
    /// process may write the tree meanwhile, because table files are immutable.
    pub(crate) fn mirror(from: &Path, to: &Path) -> io::Result<()> {
        let from = from.canonicalize()?;
        unless_missing(fs::remove_dir_all(to))?;
        fs::create_dir_all(to.join("tables"))?;
        let current = Self::version(&from)?;
        let manifest = manifest_name(&current)?;
        fs::copy(from.join(&manifest), to.join(&manifest))?;
        for entry in fs::read_dir(from.join("tables"))? {
            let entry = entry?;
            let link = to.join("tables").join(entry.file_name());
            #[cfg(unix)]
            std::os::unix::fs::symlink(entry.path(), link)?;
            #[cfg(not(unix))]
            fs::copy(entry.path(), link)?;
        }
        fs::write(to.join("current"), current)
    }

    /// Returns a value that changes with every checkpoint and compaction.
    pub(crate) fn version(folder: &Path) -> io::Result<Vec<u8>> {
        fs::read(folder.join("current"))
    }

    /// Writes a layer of changes to the tree, atomically and durably.
    pub(super) fn ingest(&self, layer: &Layer) -> Result<(), Fault> {
        let mut ingestion = self.0.ingestion()?;
        for (key, value) in layer {
            match value {
                Some(value) => ingestion.write(key.clone(), value.clone())?,
                None => ingestion.write_tombstone(key.clone())?,
            }
        }
        Ok(ingestion.finish()?)
    }

    pub(super) fn compact(&self) -> Result<(), Fault> {
        let strategy = Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES));
        Ok((0..COMPACTIONS_MAX).try_for_each(|_| self.0.compact(strategy.clone(), SeqNo::MAX))?)
    }

    /// Rewrites the whole tree without its deleted entries.
    pub(super) fn shrink(&self) -> Result<(), Fault> {
        Ok(self.0.major_compact(TABLE_BYTES, SeqNo::MAX)?)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Slice>, Fault> {
        Ok(self.0.get(key, SeqNo::MAX)?)
    }

    pub(super) fn range(
        &self,
        keys: Range<Slice>,
    ) -> impl DoubleEndedIterator<Item = Result<(Slice, Slice), Fault>> {
        self.0.range(keys, SeqNo::MAX, None).map(|entry| Ok(entry.into_inner()?))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.disk_space()
    }
}

impl From<lsm_tree::Error> for Fault {
    fn from(error: lsm_tree::Error) -> Self {
        match error {
            lsm_tree::Error::Io(error) if error.raw_os_error().is_some() && !is_damage(&error) => {
                Self::Io(error)
            }
            other => Self::Index(other.to_string()),
        }
    }
}

/// Verifies the tree's manifest and the directory section of each table file, before the tree is opened.
///
/// lsm-tree 3.1 verifies its blocks but not its manifest. It also reads a length from a table's directory and
/// allocates that much before verifying it. A flipped bit could thus reorder tables or abort the process.
fn check_metadata(folder: &Path) -> io::Result<()> {
    let current = Tree::version(folder)?;
    let manifest = fs::read(folder.join(manifest_name(&current)?))?;
    if current.get(8..24) != Some(&xxh3_128(&manifest).to_le_bytes()) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    for entry in fs::read_dir(folder.join("tables"))? {
        let path = entry?.path();
        if !unless_missing(has_intact_directory(&path))? {
            // A crash may have left the table half written. If the manifest refers to it, opening fails.
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn manifest_name(current: &[u8]) -> io::Result<String> {
    Ok(format!("v{}", u64::from_le_bytes(*current.first_chunk().ok_or(io::ErrorKind::InvalidData)?)))
}

/// Verifies a table's directory against the checksum, offset and length at the end of the file.
fn has_intact_directory(table: &Path) -> io::Result<bool> {
    let (mut file, mut tail) = (File::open(table)?, Vec::new());
    let start = file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(4096)))?;
    file.read_to_end(&mut tail)?;
    let check = || {
        let (rest, length) = tail.split_last_chunk()?;
        let (rest, offset) = rest.split_last_chunk()?;
        let (rest, checksum) = rest.split_last_chunk()?;
        let offset = usize::try_from(u64::from_le_bytes(*offset).checked_sub(start)?).ok()?;
        let directory = rest.get(offset..)?.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)?;
        Some(xxh3_128(directory) == u128::from_le_bytes(*checksum))
    };
    Ok(check() == Some(true))
}
