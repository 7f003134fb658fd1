//! The store's folder: its lock, its format version, and the steps that make a new log visible.
//!
//! The file `format` holds one line and is locked while the store is open. The file `incomplete` marks a log
//! that a migration or a backup is still filling. The migration or backup is complete once it has written
//! `format`.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use super::log::{Access, FileName, Files, Volume as _, sync_folder, unless_missing};
use crate::error::Fault;

pub(super) const INDEX_FOLDER: &str = "index";
pub(super) const FORMAT_1_FILE: &str = "messages.redb";
const INCOMPLETE_FILE: &str = "incomplete";
const FORMAT_FILE: &str = "format";

/// The subfolder in which the node keeps its keyring. The store only backs it up.
pub(super) const KEYS_FOLDER: &str = "keys";
const FORMAT_PREFIX: &str = "peerchannel message store ";
const FORMAT: u32 = 2;

/// The suffix of the `format` file. It ends the file with an empty line, which only format 2 does.
///
/// A file with this suffix and a higher version number therefore has a flipped bit in the number. It does not
/// indicate a newer format. The suffix consists of white space because earlier releases accept nothing else
/// after the number.
const FORMAT_SUFFIX: &str = "\n\n";

/// Maximum number of bytes read from the format file.
const FORMAT_FILE_MAX: u64 = 4096;

/// The kind of store found in a folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Nothing,
    Format1,
    Log,
}

/// A locked folder.
#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    format_file: File,
    format: Vec<u8>,
}

impl Folder {
    /// Locks a folder, creating it if it is missing.
    pub(super) fn lock(path: &Path) -> Result<Self, Fault> {
        if path.as_os_str().is_empty() || path.is_file() {
            return Err(Fault::other("it must be a folder"));
        }
        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        #[cfg(windows)]
        let is_new = !path.exists();
        builder.recursive(true).create(path)?;
        #[cfg(windows)]
        if is_new {
            // FAT and some network shares have no ACLs, as they have no modes on Unix.
            let _ = restrict_to_owner(path);
        }
        let format_file = lock_file(&path.join(FORMAT_FILE))?;
        Ok(Self { path: path.to_owned(), format: read_format(&format_file)?, format_file })
    }

    /// Classifies a folder's content without locking it.
    pub(super) fn peek(path: &Path) -> Result<Content, Fault> {
        // On Windows, other processes cannot read a locked file.
        classify(
            path,
            &File::open(path.join(FORMAT_FILE)).and_then(|file| read_format(&file)).unwrap_or_default(),
        )
    }

    pub(super) fn content(&self) -> Result<Content, Fault> {
        classify(&self.path, &self.format)
    }

    pub(super) fn mark_incomplete(&self) -> io::Result<()> {
        File::create(self.path.join(INCOMPLETE_FILE))?;
        sync_folder(&self.path)
    }

    /// Removes a log that a migration or a backup began but never completed.
    pub(super) fn discard_incomplete(&self) -> io::Result<()> {
        if self.path.join(INCOMPLETE_FILE).try_exists()? {
            let files = Files::new(&self.path, Access::ReadWrite);
            unless_missing(fs::remove_dir_all(self.path.join(INDEX_FOLDER)))?;
            files.remove(&[files.segments()?, FileName::HEADS.into()].concat())?;
            fs::remove_file(self.path.join(INCOMPLETE_FILE))?;
        }
        Ok(())
    }

    /// Removes the files of a failed backup, leaving its folder empty.
    pub(super) fn abandon(self) -> io::Result<()> {
        self.discard_incomplete()?;
        unless_missing(fs::remove_dir_all(self.path.join(KEYS_FOLDER)))?;
        drop(self.format_file);
        fs::remove_file(self.path.join(FORMAT_FILE))
    }

    /// Marks the log as complete, and removes the format 1 database that the log replaces.
    pub(super) fn complete(&mut self) -> io::Result<()> {
        if version(&self.format) != Some(FORMAT) {
            self.format = format!("{FORMAT_PREFIX}{FORMAT}{FORMAT_SUFFIX}").into();
            self.format_file.rewind()?;
            self.format_file.write_all(&self.format)?;
            self.format_file.set_len(self.format.len() as u64)?;
            self.format_file.sync_all()?;
            // Errors are ignored: a parent folder that this user cannot read was not modified by this user
            // either.
            let _ = sync_folder(&self.path.join(".."));
        }
        if self.path.join(INCOMPLETE_FILE).try_exists()? {
            for file in [FORMAT_1_FILE, INCOMPLETE_FILE] {
                unless_missing(fs::remove_file(self.path.join(file)))?;
                sync_folder(&self.path)?;
            }
        }
        Ok(())
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

/// Opens or creates a file, and locks it until it is closed.
pub(super) fn lock_file(path: &Path) -> Result<File, Fault> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Fault::InUse),
        Err(TryLockError::Error(error)) => Err(Fault::Io(error)),
    }
}

/// Determines the kind of store in a folder. It relies mainly on which files exist, so that a damaged
/// `format` file does not prevent the store from opening.
fn classify(path: &Path, format: &[u8]) -> Result<Content, Fault> {
    let has_log = !Files::new(path, Access::ReadOnly).segments()?.is_empty()
        || path.join(FileName::HEADS[0].to_string()).try_exists()?;
    let has_database = unless_missing(path.join(FORMAT_1_FILE).metadata().map(|file| file.len() > 0))?;
    let is_incomplete = path.join(INCOMPLETE_FILE).try_exists()?;
    let corrupt = |detail: &str| Err(Fault::Corrupt(detail.to_owned()));
    match version(format) {
        Some(found) if found > FORMAT && !format.ends_with(FORMAT_SUFFIX.as_bytes()) => {
            Err(Fault::NewerFormat(found))
        }
        Some(FORMAT) if has_log => Ok(Content::Log),
        _ if has_database && has_log && !is_incomplete => corrupt("it has the files of two stores"),
        _ if has_database => Ok(Content::Format1),
        _ if is_incomplete => corrupt("it is a backup that was not finished"),
        _ if has_log => Ok(Content::Log),
        _ if format.is_empty() => Ok(Content::Nothing),
        Some(1) => corrupt(&format!("{FORMAT_1_FILE} is missing or empty")),
        _ => corrupt("its segments are missing"),
    }
}

fn read_format(file: &File) -> io::Result<Vec<u8>> {
    let mut format = Vec::new();
    file.take(FORMAT_FILE_MAX).read_to_end(&mut format).map(|_| format)
}

fn version(format: &[u8]) -> Option<u32> {
    str::from_utf8(format)
        .ok()?
        .trim_start_matches('\u{feff}')
        .strip_prefix(FORMAT_PREFIX)?
        .trim()
        .parse()
        .ok()
}

/// Replaces a folder's inherited ACL with one for this user, the system and the administrators. New files inherit it.
#[cfg(windows)]
fn restrict_to_owner(path: &Path) -> io::Result<()> {
    use windows_permissions::constants::{SeObjectType, SecurityInformation};
    use windows_permissions::{LocalBox, SecurityDescriptor, utilities, wrappers};

    let user = utilities::current_process_sid()?;
    let descriptor: LocalBox<SecurityDescriptor> =
        format!("D:P(A;OICI;FA;;;{user})(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)").parse()?;
    let parts = SecurityInformation::Dacl | SecurityInformation::ProtectedDacl;
    wrappers::SetNamedSecurityInfo(
        path,
        SeObjectType::SE_FILE_OBJECT,
        parts,
        None,
        None,
        descriptor.dacl(),
        None,
    )
}
