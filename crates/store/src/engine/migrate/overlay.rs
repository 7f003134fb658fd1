//! A redb backend that reads the original database but keeps all writes in memory. redb writes repairs to a
//! database that was not closed cleanly, but the original must stay unchanged until its migration is
//! complete.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::{fmt, io};

use redb::{BackendError, StorageBackend};

use crate::engine::lock;

const PAGE_BYTES: u64 = 4096;

type ReadAt = dyn FnMut(u64, &mut [u8]) -> io::Result<()> + Send;

pub(super) struct Overlay(Mutex<State>);

struct State {
    original: Box<ReadAt>,
    /// Readable length of the original. Reads beyond it return zeros.
    original_bytes: u64,
    bytes: u64,
    /// Modified pages by offset.
    pages: BTreeMap<u64, Vec<u8>>,
}

impl Overlay {
    pub(super) fn new(bytes: u64, original: Box<ReadAt>) -> Self {
        Self(Mutex::new(State { original, original_bytes: bytes, bytes, pages: BTreeMap::new() }))
    }
}

impl State {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let present = self.original_bytes.saturating_sub(offset).min(buffer.len() as u64) as usize;
        if present > 0 {
            (self.original)(offset, &mut buffer[..present])?;
        }
        buffer[present..].fill(0);
        for (start, page) in self.pages.range(offset - offset % PAGE_BYTES..offset + buffer.len() as u64) {
            copy_overlap((*start, page), (offset, buffer));
        }
        Ok(())
    }
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(lock(&self.0).bytes)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), BackendError> {
        if offset.saturating_add(buffer.len() as u64) > self.len()? {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(lock(&self.0).read(offset, buffer)?)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        let state = &mut *lock(&self.0);
        (state.bytes, state.original_bytes) = (bytes, state.original_bytes.min(bytes));
        state.pages.retain(|start, _| *start < bytes);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        let state = &mut *lock(&self.0);
        for start in (offset - offset % PAGE_BYTES..offset + bytes.len() as u64).step_by(PAGE_BYTES as usize)
        {
            let mut page = vec![0; PAGE_BYTES as usize];
            state.read(start, &mut page)?;
            copy_overlap((offset, bytes), (start, &mut page));
            state.pages.insert(start, page);
        }
        Ok(())
    }
}

impl fmt::Debug for Overlay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Overlay").finish_non_exhaustive()
    }
}

/// Copies between two overlapping parts of a file, each given with its offset.
fn copy_overlap((from, source): (u64, &[u8]), (to, target): (u64, &mut [u8])) {
    let (source, target) =
        (&source[to.saturating_sub(from) as usize..], &mut target[from.saturating_sub(to) as usize..]);
    let length = source.len().min(target.len());
    target[..length].copy_from_slice(&source[..length]);
}
