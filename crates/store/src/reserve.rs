//! A file that keeps some disk space, so that an outbox can record what it has sent after the disk has filled.
//!
//! Without that record, every run would send the same messages again.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

const FILE: &str = "reserve";

/// Room for the pages of several commits (a guess). Later ones reuse the pages of removed entries.
const BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(crate) struct Reserve {
    path: PathBuf,
    is_filled: AtomicBool,
}

impl Reserve {
    pub(crate) fn new(folder: &Path) -> Self {
        Self { path: folder.join(FILE), is_filled: AtomicBool::new(false) }
    }

    /// Takes the space, or as much of it as there is.
    pub(crate) fn fill(&self) {
        if self.is_filled.load(Ordering::Relaxed) {
            return;
        }
        let filled = File::options().append(true).create(true).open(&self.path).and_then(|mut file| {
            // A file system may compress anything else.
            let mut noise =
                vec![0; usize::try_from(BYTES.saturating_sub(file.metadata()?.len())).unwrap_or(0)];
            blake3::Hasher::new().finalize_xof().fill(&mut noise);
            file.write_all(&noise)
        });
        self.is_filled.store(filled.is_ok(), Ordering::Relaxed);
    }

    /// Gives the space back. Returns whether there was a reserve.
    pub(crate) fn spend(&self) -> bool {
        self.is_filled.store(false, Ordering::Relaxed);
        fs::remove_file(&self.path).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_outlives_its_run_and_is_spent_once() {
        let folder = tempfile::tempdir().unwrap();
        (0..2).for_each(|_| Reserve::new(folder.path()).fill());
        assert_eq!(fs::metadata(folder.path().join(FILE)).unwrap().len(), BYTES);
        let reserve = Reserve::new(folder.path());
        assert!(reserve.spend() && !reserve.spend());
    }
}
