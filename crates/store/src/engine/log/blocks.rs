//! A [`Volume`] on a custom [`Disk`], which is a single array of bytes.
//!
//! ```text
//!  | superblock | label, data | label, data | …
//! ```
//!
//! Each block's label names its file and its position in that file, so there is no allocation table to keep
//! consistent. A block is free unless its label has the volume id of the superblock. Labels and the
//! superblock are stored twice.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use prost::Message;

use super::slot;
use super::volume::{FileName, Volume, zeros};
use crate::disk::Disk;
use crate::engine::{lock, random_id};

/// Size of the superblock in bytes. It equals one page of redb, the database that format 1 used, so that redb
/// still accepts the disk's length after an interrupted migration.
const SUPERBLOCK_BYTES: u64 = 4096;
const BLOCK_BYTES: u64 = 64 << 10;
const LABEL_BYTES: usize = 64;
const DATA_BYTES: u64 = BLOCK_BYTES - 2 * LABEL_BYTES as u64;

#[derive(Debug)]
pub(crate) struct Blocks {
    disk: Arc<dyn Disk>,
    volume: u64,
    map: Mutex<BlockMap>,
}

#[derive(Debug, Default)]
struct BlockMap {
    /// Disk block numbers by file and position within the file.
    files: BTreeMap<FileName, BTreeMap<u64, u64>>,
    free: BTreeSet<u64>,
    count: u64,
}

#[derive(Message)]
struct Label {
    #[prost(fixed64, tag = "1")]
    volume: u64,
    #[prost(uint64, tag = "2")]
    number: u64,
    #[prost(fixed64, tag = "3")]
    salt: u64,
    #[prost(uint64, tag = "4")]
    position: u64,
}

impl Blocks {
    /// Opens the volume on a disk. Returns `None` if the disk has no superblock.
    pub(crate) fn open(disk: Arc<dyn Disk>) -> io::Result<Option<Self>> {
        let Some(Label { volume, .. }) = read_label(&*disk, 0)? else { return Ok(None) };
        let mut map = BlockMap { count: block_count(&*disk)?, ..BlockMap::default() };
        for block in 0..map.count {
            match read_label(&*disk, start(block))?.filter(|label| label.volume == volume) {
                Some(Label { number, salt, position, .. }) => {
                    map.files.entry(FileName { number, salt }).or_default().insert(position, block);
                }
                None => _ = map.free.insert(block),
            }
        }
        if disk.size()? < start(map.count) {
            disk.resize(start(map.count))?;
        }
        Ok(Some(Self { disk, volume, map: Mutex::new(map) }))
    }

    /// Creates an empty volume after the disk's existing content, which stays intact until
    /// [`activate`](Self::activate).
    pub(crate) fn prepare(disk: Arc<dyn Disk>) -> io::Result<Self> {
        let map = BlockMap { count: block_count(&*disk)?, ..BlockMap::default() };
        Ok(Self { disk, volume: random_id(), map: Mutex::new(map) })
    }

    /// Returns whether the volume has no blocks yet.
    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.map).count == 0
    }

    /// Writes the superblock, which makes the volume valid, and erases the disk's former content.
    pub(crate) fn activate(&self) -> io::Result<()> {
        let map = &mut *lock(&self.map);
        self.disk.resize(start(map.count))?;
        self.disk.sync()?;
        self.disk.write(0, &labels(&Label { volume: self.volume, ..Label::default() }))?;
        self.disk.sync()?;
        let first = map.files.values().flat_map(BTreeMap::values).min().copied();
        self.release(map, (0..first.unwrap_or(0)).collect())
    }

    fn allocate(&self, map: &mut BlockMap, name: FileName, position: u64) -> io::Result<u64> {
        if map.free.is_empty() {
            self.disk.resize(start(map.count + 1))?;
            map.free.insert(map.count);
            map.count += 1;
        }
        let block = map.free.first().copied().unwrap_or_default();
        let label = Label { volume: self.volume, number: name.number, salt: name.salt, position };
        self.disk.write(start(block), &[labels(&label), zeros(DATA_BYTES)?].concat())?;
        map.free.remove(&block);
        map.files.entry(name).or_default().insert(position, block);
        Ok(block)
    }

    fn release(&self, map: &mut BlockMap, blocks: BTreeSet<u64>) -> io::Result<()> {
        for block in &blocks {
            self.disk.write(start(*block), &zeros(BLOCK_BYTES)?)?;
        }
        self.disk.sync()?;
        map.files.values_mut().for_each(|file| file.retain(|_, block| !blocks.contains(block)));
        map.free.extend(blocks);
        while map.count > 0 && map.free.remove(&(map.count - 1)) {
            map.count -= 1;
        }
        self.disk.resize(start(map.count))
    }
}

impl BlockMap {
    fn block(&self, name: FileName, position: u64) -> Option<u64> {
        self.files.get(&name)?.get(&position).copied()
    }
}

impl Volume for Blocks {
    fn segments(&self) -> io::Result<Vec<FileName>> {
        Ok(lock(&self.map).files.keys().copied().filter(|name| !FileName::HEADS.contains(name)).collect())
    }

    fn create(&self, name: FileName) -> io::Result<()> {
        lock(&self.map).files.entry(name).or_default();
        Ok(())
    }

    fn length(&self, name: FileName) -> io::Result<u64> {
        let map = lock(&self.map);
        let file = map.files.get(&name).ok_or(io::ErrorKind::NotFound)?;
        Ok(file.keys().next_back().map_or(0, |position| (position + 1) * DATA_BYTES))
    }

    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let map = lock(&self.map);
        for (position, within, range) in split(offset, buffer.len()) {
            match map.block(name, position) {
                Some(block) => self.disk.read(start(block) + within, &mut buffer[range])?,
                None => buffer[range].fill(0),
            }
        }
        Ok(())
    }

    fn write(&self, name: FileName, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let map = &mut *lock(&self.map);
        for (position, within, range) in split(offset, bytes.len()) {
            let block = map.block(name, position).map_or_else(|| self.allocate(map, name, position), Ok)?;
            self.disk.write(start(block) + within, &bytes[range])?;
        }
        Ok(())
    }

    fn erase(&self, name: FileName, offset: u64, length: u64) -> io::Result<()> {
        self.write(name, offset, &zeros(length)?)
    }

    fn truncate(&self, name: FileName, length: u64) -> io::Result<()> {
        self.erase(name, length, length.next_multiple_of(DATA_BYTES) - length)?;
        let map = &mut *lock(&self.map);
        let beyond =
            map.files.get(&name).into_iter().flat_map(|file| file.range(length.div_ceil(DATA_BYTES)..));
        let beyond = beyond.map(|(_, block)| *block).collect();
        self.release(map, beyond)
    }

    fn sync(&self, _: FileName) -> io::Result<()> {
        self.disk.sync()
    }

    fn remove(&self, names: &[FileName]) -> io::Result<()> {
        for name in names {
            self.truncate(*name, 0)?;
            lock(&self.map).files.remove(name);
        }
        Ok(())
    }
}

/// Splits a file range at block boundaries. Yields each block's position, the offset within it, and the
/// matching buffer range.
fn split(offset: u64, length: usize) -> impl Iterator<Item = (u64, u64, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done as u64;
        let range = done..length.min(done + (DATA_BYTES - at % DATA_BYTES) as usize);
        done = range.end;
        (!range.is_empty()).then_some((at / DATA_BYTES, BLOCK_BYTES - DATA_BYTES + at % DATA_BYTES, range))
    })
}

const fn start(block: u64) -> u64 {
    block * BLOCK_BYTES + SUPERBLOCK_BYTES
}

fn block_count(disk: &dyn Disk) -> io::Result<u64> {
    Ok(disk.size()?.saturating_sub(SUPERBLOCK_BYTES).div_ceil(BLOCK_BYTES))
}

fn labels(label: &Label) -> Vec<u8> {
    slot::encode(label, LABEL_BYTES).repeat(2)
}

fn read_label(disk: &dyn Disk, offset: u64) -> io::Result<Option<Label>> {
    let mut copies = [0; 2 * LABEL_BYTES];
    if disk.size()? >= offset + copies.len() as u64 {
        disk.read(offset, &mut copies)?;
    }
    Ok(copies.chunks(LABEL_BYTES).find_map(slot::decode))
}
