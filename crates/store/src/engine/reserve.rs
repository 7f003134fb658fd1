//! A file that reserves disk space. The store deletes it when the disk is full, so that it can still evict,
//! compact and drain its outbox. Each of these operations has to write before it frees anything.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

const FILE: &str = "reserve";

/// Granularity and minimum of the reserve's size.
const STEP_BYTES: u64 = 1 << 20;

/// Free space at which a full disk counts as usable again.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// The file that reserves disk space. The default value reserves nothing, and is used for a custom disk.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    path: Option<PathBuf>,
    bytes: u64,
    was_spent: bool,
}

impl Reserve {
    pub(super) fn new(folder: &Path) -> Self {
        let path = folder.join(FILE);
        Self { bytes: length(&path), path: Some(path), was_spent: false }
    }

    /// Grows the reserve to the size of a segment, as far as free space allows.
    pub(super) fn fill(&mut self, segment_bytes: u64) {
        let missing = size_for(segment_bytes).saturating_sub(self.bytes);
        let Some(path) = self.path.as_ref().filter(|_| missing > 0) else { return };
        // Uses random bytes, because a file system may compress anything else.
        let mut noise = vec![0; usize::try_from(missing).unwrap_or(0)];
        blake3::Hasher::new().update(&self.bytes.to_le_bytes()).finalize_xof().fill(&mut noise);
        let _ =
            File::options().append(true).create(true).open(path).and_then(|mut file| file.write_all(&noise));
        self.bytes = length(path);
    }

    /// Recreates the reserve file if it was deleted to free space.
    pub(super) fn restore(&mut self, segment_bytes: u64) {
        if std::mem::take(&mut self.was_spent) {
            self.fill(segment_bytes);
        }
    }

    /// Shrinks the reserve after the segment size has decreased.
    pub(super) fn shrink(&mut self, segment_bytes: u64) {
        let wanted = size_for(segment_bytes);
        if let Some(path) = self.path.as_ref().filter(|_| self.bytes > wanted + STEP_BYTES) {
            let _ = File::options().write(true).open(path).and_then(|file| file.set_len(wanted));
            self.bytes = length(path);
        }
    }

    /// Deletes the reserve to free its space. Returns whether there was one.
    pub(super) fn spend(&mut self) -> bool {
        (self.bytes, self.was_spent) = (0, true);
        self.path.as_ref().is_some_and(|path| fs::remove_file(path).is_ok())
    }

    /// Returns whether the disk has free space beyond the reserve, or `true` if that is unknown.
    pub(super) fn has_free_space(&self) -> bool {
        self.free_bytes().is_none_or(|free| free + self.bytes.min(STEP_BYTES) >= STEP_BYTES + FREE_BYTES_MIN)
    }

    pub(super) fn free_bytes(&self) -> Option<u64> {
        fs4::available_space(self.path.as_ref()?.parent()?).ok()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }
}

const fn size_for(segment_bytes: u64) -> u64 {
    segment_bytes.next_multiple_of(STEP_BYTES)
}

fn length(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_file_from_an_earlier_run_can_be_released_only_once() {
        let folder = tempfile::tempdir().unwrap();
        (0..2).for_each(|_| Reserve::new(folder.path()).fill(1));
        assert_eq!(length(&folder.path().join(FILE)), STEP_BYTES);
        let mut reserve = Reserve::new(folder.path());
        assert!(reserve.spend() && !reserve.spend());
    }
}
