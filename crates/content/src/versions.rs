//! The order of the versions of one name, and the record of the newest version that a folder has held.
//!
//! A receiver that replaces files stores one record per name in a hidden subfolder. It syncs the record
//! before it swaps the file in, so that no crash can make it accept a version older than the stored one. A
//! lock serializes the receivers that share a folder.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bao_tree::blake3::Hash;

use crate::disk;
use crate::info::{Info, ObjectId};
use crate::refusal::Refusal;

/// The subfolder with the records. No offer can name it, because offered names never begin with a dot.
const RECORDS: &str = ".peerchannel-versions";

/// The name under which a replaced folder is deleted.
const REPLACED: &str = ".peerchannel-replaced";

/// Maximum time by which a version may be ahead of the receiver's clock. It covers a wrong time zone. Without
/// a limit, one sender with a wrong date would block all later versions of a name.
const AHEAD_MAX: Duration = Duration::from_hours(24);

/// The rank of an offer among those of the same name. The greater version is the newer one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    /// Nanoseconds since the Unix epoch, by the sender's clock.
    pub(crate) time: i64,
    /// The hash of the content, which breaks ties in the same way at all receivers.
    hash: [u8; 32],
}

impl Version {
    pub(crate) const fn new(time: i64, id: ObjectId) -> Self {
        Self { time, hash: *id.as_bytes() }
    }

    pub(crate) fn has_content_of(self, other: Self) -> bool {
        self.hash == other.hash
    }

    /// Returns whether the version is implausibly far ahead of this node's clock.
    pub(crate) fn is_postdated(self, now: SystemTime) -> bool {
        disk::nanos(now + AHEAD_MAX).is_some_and(|latest| self.time > latest)
    }

    fn parse(record: &str) -> Option<Self> {
        let (time, hash) = record.trim_end().split_once(' ')?;
        Some(Self::new(time.parse().ok()?, Hash::from_hex(hash).ok()?.into()))
    }
}

/// Exclusive access to the version records of a download folder.
pub(crate) struct Versions {
    folder: PathBuf,
    records: PathBuf,
    _lock: File,
}

impl Versions {
    /// Locks the records of `folder`. Blocks while another download or receiver holds them.
    pub(crate) fn lock(folder: &Path) -> io::Result<Self> {
        let records = folder.join(RECORDS);
        match disk::create_folder(&records) {
            Ok(()) => disk::sync_entries(folder)?,
            Err(_) if records.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) => {}
            Err(error) => return Err(disk::at(&records, &error)),
        }
        let path = records.join(".lock");
        // The second attempt opens a file that another download created at the same moment.
        let lock = disk::open_private(&path).or_else(|_| disk::open_private(&path));
        let lock =
            lock.and_then(|file| file.lock().map(|()| file)).map_err(|error| disk::at(&path, &error))?;
        Ok(Self { folder: folder.to_owned(), records, _lock: lock })
    }

    /// Returns the recorded version of `name`, if it is newer than `version`.
    pub(crate) fn newer_than(&self, name: &str, version: Version) -> io::Result<Option<Version>> {
        let path = self.records.join(name);
        let record = match fs::read_to_string(&path) {
            Ok(record) => record,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(disk::at(&path, &error)),
        };
        let damaged = || io::Error::other(format!("{} is damaged: remove it", path.display()));
        Ok(Some(Version::parse(&record).ok_or_else(damaged)?).filter(|recorded| *recorded > version))
    }

    /// Durably records `version` as the newest one of `name`.
    pub(crate) fn record(&self, name: &str, version: Version) -> io::Result<()> {
        let new = self.records.join(".new");
        disk::remove(&new);
        let mut file = disk::create_file(&new)?;
        writeln!(file, "{} {}", version.time, Hash::from_bytes(version.hash))?;
        file.sync_all()?;
        drop(file);
        disk::rename(&new, &self.records.join(name))?;
        disk::sync_entries(&self.records)
    }

    /// Moves the closed file or folder `from` to the name in `info`, and deletes what had that name.
    ///
    /// # Errors
    /// [`Refusal::Superseded`] if a newer version is recorded.
    pub(crate) fn replace(&self, from: &Path, info: &Info, version: Version) -> io::Result<PathBuf> {
        if self.newer_than(&info.name, version)?.is_some() {
            return Err(Refusal::Superseded.into());
        }
        self.record(&info.name, version)?;
        let (path, replaced) = (self.folder.join(&info.name), self.folder.join(REPLACED));
        disk::remove_tree(&replaced);
        disk::swap_in(from, &path, &replaced)?;
        disk::sync_entries(&self.folder)?;
        disk::remove_tree(&replaced);
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::Kind;

    /// Stores versions of `name` in the given order, and returns the content that remains.
    fn outcome(versions: &[(i64, &str)]) -> String {
        let folder = tempfile::tempdir().unwrap();
        let from = folder.path().join(".part");
        for (time, content) in versions {
            fs::write(&from, content).unwrap();
            let id = bao_tree::blake3::hash(content.as_bytes()).into();
            let info = Info::new(id, 1, "name", Kind::File).unwrap();
            let stored =
                Versions::lock(folder.path()).unwrap().replace(&from, &info, Version::new(*time, id));
            assert!(stored.err().is_none_or(|error| Refusal::of(&error) == Refusal::Superseded));
        }
        fs::read_to_string(folder.path().join("name")).unwrap()
    }

    #[test]
    fn newest_version_wins_in_any_order() {
        let [a, b, c] = [(i64::MIN, "a"), (2, "b"), (3, "c")];
        for order in [[a, b, c], [a, c, b], [b, a, c], [b, c, a], [c, a, b], [c, b, a]] {
            assert_eq!(outcome(&order), "c", "{order:?}");
        }
        assert_eq!(outcome(&[(1, "a"), (1, "b")]), outcome(&[(1, "b"), (1, "a")]));
    }

    #[test]
    fn damaged_record_is_an_error_that_names_it() {
        let folder = tempfile::tempdir().unwrap();
        let versions = Versions::lock(folder.path()).unwrap();
        fs::write(folder.path().join(RECORDS).join("name"), "12 ab").unwrap();
        let error = versions.newer_than("name", Version::new(1, bao_tree::blake3::hash(b"").into()));
        assert!(error.unwrap_err().to_string().ends_with("name is damaged: remove it"));
    }
}
