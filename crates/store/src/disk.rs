//! A storage backend trait that replaces the store's folder, and an in-memory implementation with fault
//! injection.

use std::fmt::Debug;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Size of an atomic disk write, in bytes.
const SECTOR: usize = 512;

/// A resizable array of bytes that a [`Store`](crate::Store) uses instead of a folder.
///
/// Every method fails with the error that a file would give.
#[expect(clippy::missing_errors_doc, reason = "the same for all methods")]
pub trait Disk: Debug + Send + Sync + 'static {
    /// Returns the size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Fills a buffer from an offset.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Writes at an offset. The bytes need not survive a crash before [`sync`](Self::sync).
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates the disk, or extends it with zeros.
    fn resize(&self, size: u64) -> io::Result<()>;

    /// Returns once everything written so far survives a crash.
    fn sync(&self) -> io::Result<()>;

    /// Returns whether calls to this disk may block. If they cannot, async code calls the disk directly
    /// instead of on a blocking thread, which keeps a simulation deterministic.
    fn may_block(&self) -> bool {
        true
    }
}

/// An in-memory disk for tests, which can simulate a full disk and power failures. Clones share its contents.
#[derive(Debug, Clone, Default)]
pub struct SimulatedDisk(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    current: Vec<u8>,
    synced: Vec<u8>,
    /// Offset and length of each write since the last sync.
    unsynced: Vec<(usize, usize)>,
    operations_left: Option<u64>,
    full: bool,
}

impl Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes, {} unsynced writes", self.current.len(), self.unsynced.len())
    }
}

impl SimulatedDisk {
    /// Lets `operations` more writes and syncs succeed, and fails all later ones.
    pub fn fail_after(&self, operations: u64) {
        self.lock().operations_left = Some(operations);
    }

    /// Sets whether the disk is full. While it is, writes and syncs fail with `StorageFull`.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Simulates a power failure, and returns a new disk with the surviving contents. `survives` is called
    /// for each unsynced sector and decides whether it persists. Later writes to this disk fail.
    #[must_use]
    pub fn crash(&self, mut survives: impl FnMut() -> bool) -> Self {
        let mut state = self.lock();
        state.operations_left = Some(0);
        let mut found = state.synced.clone();
        for (offset, length) in &state.unsynced {
            for start in (*offset..offset + length).step_by(SECTOR).filter(|_| survives()) {
                let end = (start + SECTOR).min(offset + length);
                let Some(sector) = state.current.get(start..end) else { continue };
                if end > found.len() {
                    found.resize(state.current.len(), 0);
                }
                found[start..end].copy_from_slice(sector);
            }
        }
        Self(Arc::new(Mutex::new(State { current: found.clone(), synced: found, ..State::default() })))
    }

    fn change(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.lock();
        match &mut state.operations_left {
            Some(0) => return Err(io::Error::other("simulated power failure")),
            Some(left) => *left -= 1,
            None => {}
        }
        if state.full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(state) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn index(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof.into())
}

impl Disk for SimulatedDisk {
    fn may_block(&self) -> bool {
        false
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.lock().current.len() as u64)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let state = self.lock();
        let found = state.current.get(index(offset)?..).and_then(|rest| rest.get(..buffer.len()));
        buffer.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (mut state, offset) = (self.change()?, index(offset)?);
        let place = state.current.get_mut(offset..).and_then(|rest| rest.get_mut(..bytes.len()));
        place.ok_or(io::ErrorKind::UnexpectedEof)?.copy_from_slice(bytes);
        state.unsynced.push((offset, bytes.len()));
        Ok(())
    }

    fn resize(&self, size: u64) -> io::Result<()> {
        resize(&mut self.change()?.current, index(size)?);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let State { current, synced, unsynced, .. } = &mut *self.change()?;
        resize(synced, current.len());
        for (offset, length) in unsynced.drain(..) {
            let written = offset.min(current.len())..(offset + length).min(current.len());
            synced[written.clone()].copy_from_slice(&current[written]);
        }
        Ok(())
    }
}

/// Resizes a vector with a bulk copy, because `Vec::resize` fills byte by byte in unoptimized test builds.
fn resize(bytes: &mut Vec<u8>, size: usize) {
    bytes.truncate(size);
    bytes.extend_from_slice(&vec![0; size - bytes.len()]);
}
