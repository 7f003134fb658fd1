//! The system clock of a run in which years pass. Certificates follow that clock, and not virtual time.
//!
//! libfaketime adds the offset in a file to it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

const FILE_VARIABLE: &str = "FAKETIME_TIMESTAMP_FILE";

pub(super) const DAY: Duration = Duration::from_hours(24);

pub(super) struct Calendar {
    file: PathBuf,
    day: u32,
}

impl Calendar {
    /// Lets a child process that preloads libfaketime [open](Self::open) a calendar in `folder`.
    pub(super) fn prepare(child: &mut Command, folder: &Path) {
        let file = folder.join("offset");
        std::fs::write(&file, "+0d").unwrap();
        child.env(FILE_VARIABLE, file).env("FAKETIME_NO_CACHE", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }

    pub(super) fn open() -> Self {
        Self { file: std::env::var_os(FILE_VARIABLE).expect("the harness prepares it").into(), day: 0 }
    }

    /// Returns the number of days since the run began.
    pub(super) const fn day(&self) -> u32 {
        self.day
    }

    pub(super) fn advance(&mut self, days: u32) {
        let before = SystemTime::now();
        self.day += days;
        // Another thread may read the clock meanwhile.
        let next = self.file.with_extension("next");
        std::fs::write(&next, format!("+{}d", self.day)).unwrap();
        std::fs::rename(next, &self.file).unwrap();
        assert!(before.elapsed().unwrap() >= days * DAY, "libfaketime has not moved the clock");
    }
}
