//! The order of the versions of one name, and the record of the newest version that a folder has held.
//!
//! A receiver that replaces files stores one record per name in a hidden subfolder. It syncs the record
//! before it swaps the file in, so that no crash can make it accept a version older than the stored one. A
//! lock serializes the receivers that share a folder.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use bao_tree::blake3::Hash;

use crate::disk;
use crate::info::{Kind, ObjectId};
use crate::names::Original;
use crate::refusal::Refusal;
use crate::replace::{is_hidden_alias, swap_in};

/// The subfolder with the records. No offer can name it, because offered names never begin with a dot.
const RECORDS: &str = ".peerchannel-versions";

/// Number of records that are kept for names that no longer exist (a guess). They keep an older version from
/// arriving after the application has moved the newest one away. The excess is evicted each time that this
/// many records have been added.
const ORPHANS_MAX: usize = 1024;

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
}

/// What a name holds. The stored form is a line with the time, the hash, the kind and any original name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Record {
    pub(crate) version: Version,
    pub(crate) kind: Kind,
    pub(crate) original: Option<Original>,
}

impl Record {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_whitespace();
        let version = Version::new(fields.next()?.parse().ok()?, Hash::from_hex(fields.next()?).ok()?.into());
        let kind = match fields.next() {
            Some("file") => Kind::File,
            // The earliest records have no kind.
            Some("folder") | None => Kind::Folder,
            Some(_) => return None,
        };
        let original = fields.next().map(str::parse).transpose().ok()?.map(Original);
        Some(Self { version, kind, original })
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind == Kind::File { "file" } else { "folder" };
        write!(f, "{} {} {kind}", self.version.time, Hash::from_bytes(self.version.hash))?;
        self.original.map_or(Ok(()), |original| write!(f, " {}", original.0))
    }
}

/// Exclusive access to the version records of a download folder.
pub(crate) struct Versions {
    folder: PathBuf,
    records: PathBuf,
    /// The locked file. Its length is the number of records that were added since the last eviction.
    lock: File,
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
        Ok(Self { folder: folder.to_owned(), records, lock })
    }

    /// Returns the recorded version of `name`.
    pub(crate) fn get(&self, name: &str) -> io::Result<Option<Version>> {
        Ok(self.read(name)?.map(|record| record.version))
    }

    fn read(&self, name: &str) -> io::Result<Option<Record>> {
        let path = self.records.join(name);
        let line = match fs::read_to_string(&path) {
            Ok(line) => line,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(disk::at(&path, &error)),
        };
        let damaged = || io::Error::other(format!("{} is damaged: remove it", path.display()));
        Record::parse(&line).ok_or_else(damaged).map(Some)
    }

    /// Checks that `name` does not stand for some other file.
    ///
    /// # Errors
    /// [`Refusal::OtherName`] if it is an alias of a hidden entry, or if it is the sanitized form of
    /// `original` and holds anything but a version of that.
    pub(crate) fn check_name(&self, name: &str, original: Option<Original>) -> io::Result<()> {
        if is_hidden_alias(&self.folder, name)? || is_hidden_alias(&self.records, name)? {
            return Err(Refusal::OtherName.into());
        }
        let Some(original) = original.filter(|_| self.exists(name)) else { return Ok(()) };
        let held = self.read(name)?.and_then(|record| record.original);
        if held.is_some_and(|held| held.matches(original)) { Ok(()) } else { Err(Refusal::OtherName.into()) }
    }

    /// Checks that `version` may replace what `name` holds.
    ///
    /// # Errors
    /// [`Refusal::Superseded`] if a newer version is recorded, and [`Refusal::LocalFolder`] if the name is a
    /// folder that has contents and is not recorded.
    pub(crate) fn check_replaceable(&self, name: &str, version: Version) -> io::Result<()> {
        let held = self.read(name)?;
        if held.is_some_and(|held| held.version > version) {
            return Err(Refusal::Superseded.into());
        }
        let is_empty =
            || fs::read_dir(self.folder.join(name)).is_ok_and(|mut entries| entries.next().is_none());
        if self.is_folder(name) && held.is_none_or(|held| held.kind != Kind::Folder) && !is_empty() {
            return Err(Refusal::LocalFolder.into());
        }
        Ok(())
    }

    /// Durably records what `name` holds.
    pub(crate) fn record(&self, name: &str, record: Record) -> io::Result<()> {
        let (new, path) = (self.records.join(".new"), self.records.join(name));
        if !path.exists() {
            self.count_addition()?;
        }
        disk::remove(&new);
        let mut file = disk::create_file(&new)?;
        file.write_all(format!("{record}\n").as_bytes())?;
        file.sync_all()?;
        drop(file);
        disk::rename(&new, &path)?;
        disk::sync_entries(&self.records)
    }

    /// Moves the closed file or folder `from` to `name`, and deletes what had that name.
    ///
    /// # Errors
    /// Those of [`check_name`](Self::check_name) and [`check_replaceable`](Self::check_replaceable).
    pub(crate) fn replace(&self, from: &Path, name: &str, record: Record) -> io::Result<PathBuf> {
        self.check_name(name, record.original)?;
        self.check_replaceable(name, record.version)?;
        // A folder stays recorded as one until it is gone, so that an interrupted swap can be repeated.
        let kind = if self.is_folder(name) { Kind::Folder } else { record.kind };
        self.record(name, Record { kind, ..record })?;
        swap_in(from, &self.folder, name)?;
        if kind != record.kind
            && let Err(error) = self.record(name, record)
        {
            tracing::warn!(%error, name, "a version record cannot be updated");
        }
        Ok(self.folder.join(name))
    }

    fn count_addition(&self) -> io::Result<()> {
        let added = self.lock.metadata()?.len() + 1;
        if added < ORPHANS_MAX as u64 {
            return self.lock.set_len(added);
        }
        self.evict()?;
        self.lock.set_len(0)
    }

    /// Deletes the records of names that no longer exist, except for the `ORPHANS_MAX` latest ones.
    fn evict(&self) -> io::Result<()> {
        let is_orphan = |name: &str| !name.starts_with('.') && !self.exists(name);
        let mut orphans: Vec<_> = fs::read_dir(&self.records)?
            .flatten()
            .filter(|entry| entry.file_name().to_str().is_some_and(is_orphan))
            .map(|entry| (entry.metadata().and_then(|metadata| metadata.modified()).ok(), entry.path()))
            .collect();
        orphans.sort_unstable();
        orphans.iter().rev().skip(ORPHANS_MAX).for_each(|(_, path)| disk::remove(path));
        Ok(())
    }

    fn exists(&self, name: &str) -> bool {
        self.folder.join(name).symlink_metadata().is_ok()
    }

    fn is_folder(&self, name: &str) -> bool {
        self.folder.join(name).symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(time: i64, content: &str) -> Record {
        let version = Version::new(time, bao_tree::blake3::hash(content.as_bytes()).into());
        Record { version, kind: Kind::File, original: None }
    }

    /// Stores versions of `name` in the given order, and returns the content that remains.
    fn outcome(versions: &[(i64, &str)]) -> String {
        let folder = tempfile::tempdir().unwrap();
        let from = folder.path().join(".part");
        for (time, content) in versions {
            fs::write(&from, content).unwrap();
            let stored = Versions::lock(folder.path()).unwrap().replace(&from, "name", file(*time, content));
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
    fn record_without_a_kind_is_read() {
        let record = Record::parse(&format!("7 {}\n", bao_tree::blake3::hash(b"a"))).unwrap();
        assert_eq!((record.version, record.kind), (file(7, "a").version, Kind::Folder));
    }

    #[test]
    fn oldest_records_of_missing_names_are_evicted() {
        let folder = tempfile::tempdir().unwrap();
        let versions = Versions::lock(folder.path()).unwrap();
        fs::write(folder.path().join("present"), "").unwrap();
        for name in ["present", "missing"] {
            versions.record(name, file(1, "")).unwrap();
            let record = File::options().write(true).open(versions.records.join(name)).unwrap();
            record.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        // These skip the syncs of `record`.
        for number in 0..2 * ORPHANS_MAX {
            versions.count_addition().unwrap();
            fs::write(versions.records.join(number.to_string()), "").unwrap();
        }
        assert!(fs::read_dir(&versions.records).unwrap().count() < ORPHANS_MAX + 10);
        assert_eq!(["present", "missing"].map(|name| versions.get(name).unwrap().is_some()), [true, false]);
    }

    #[test]
    fn damaged_record_is_an_error_that_names_it() {
        let folder = tempfile::tempdir().unwrap();
        let versions = Versions::lock(folder.path()).unwrap();
        fs::write(folder.path().join(RECORDS).join("name"), "12 ab").unwrap();
        let error = versions.get("name");
        assert!(error.unwrap_err().to_string().ends_with("name is damaged: remove it"));
    }
}
