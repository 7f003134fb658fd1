//! The cache of finished jobs, with one file per outcome.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::outcome::Outcome;

use super::Job;

/// Version of the cache file format. Files of another version are ignored.
const STORE_VERSION: u32 = 1;

/// A folder of outcomes: `<folder>/<scenario>/<nodes>-<seed>-<key>.json`.
#[derive(Debug, Clone)]
pub struct Store {
    folder: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Kept<O> {
    version: u32,
    key: String,
    outcome: O,
}

impl Store {
    /// Returns a store in `folder`, which is created on the first write.
    #[must_use]
    pub fn at(folder: impl Into<PathBuf>) -> Self {
        Self { folder: folder.into() }
    }

    /// Returns a job's cached outcome, or `None` if the file is missing, corrupt or of another version.
    #[must_use]
    pub fn get(&self, job: &Job) -> Option<Outcome> {
        let text = fs::read(self.file(job)).ok()?;
        let kept: Kept<Outcome> = serde_json::from_slice(&text).ok()?;
        // The replay command is not part of the key, so the cached one may be outdated.
        let outcome = Outcome { replay: job.plan.replay(), ..kept.outcome };
        (kept.version == STORE_VERSION && kept.key == job.key).then_some(outcome)
    }

    /// Saves a job's outcome atomically.
    ///
    /// # Errors
    /// The I/O error, with the file's path.
    pub fn put(&self, job: &Job, outcome: &Outcome) -> io::Result<()> {
        let file = self.file(job);
        let with_name = |path: &Path, error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        };
        if let Some(folder) = file.parent() {
            fs::create_dir_all(folder).map_err(|error| with_name(folder, error))?;
        }
        let text = serde_json::to_vec(&Kept { version: STORE_VERSION, key: job.key.clone(), outcome })?;
        let unfinished = file.with_extension("unfinished");
        fs::write(&unfinished, text).map_err(|error| with_name(&unfinished, error))?;
        fs::rename(&unfinished, &file).map_err(|error| with_name(&file, error))
    }

    /// Removes a job's cached outcome.
    ///
    /// # Errors
    /// The I/O error. A missing file is not an error.
    pub fn forget(&self, job: &Job) -> io::Result<()> {
        match fs::remove_file(self.file(job)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    fn file(&self, job: &Job) -> PathBuf {
        let Job { plan, key, .. } = job;
        self.folder.join(&plan.name).join(format!("{}-{}-{key}.json", plan.nodes, plan.seed))
    }
}
