//! The representation of a folder as one object: an index of its entries, followed by the bytes of its files
//! (`protocol.md §5.8`).
//!
//! The sender never builds the whole object. It reads each requested byte range from the folder's files, with
//! at most one file open per read. Because a folder is an object, it is verified, resumed, limited in size
//! and relayed exactly like a file. [`unpack`](crate::unpack) turns the object back into files.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use positioned_io::ReadAt;
use prost::Message as _;
use walkdir::WalkDir;

use crate::disk::{Attributes, at};
use crate::frames::EntryFrame;
use crate::info::Kind;
use crate::links;
use crate::permissions::Class;

/// Maximum number of entries in a folder object. This is five times as many as the Linux source tree has.
pub(crate) const ENTRIES_MAX: usize = 500_000;

/// Maximum size in bytes of the index that lists a folder's entries. This size is enough for `ENTRIES_MAX`
/// entries with names of 45 bytes.
pub(crate) const INDEX_MAX: usize = 32 << 20;

/// Maximum nesting depth. Deeper paths exceed what most systems can open.
pub(crate) const DEPTH_MAX: usize = 256;

/// Size in bytes of the length prefix before the index.
pub(crate) const PREFIX: usize = size_of::<u32>();

/// Maps the bytes of a folder object to local files.
#[derive(Debug)]
pub(crate) struct Folder {
    root: PathBuf,
    /// The first bytes of the object: the length prefix and the index.
    head: Vec<u8>,
    // Invariant: parents come first, and each entry ends `size` bytes after the one before.
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    /// The parent folder: 0 for the root, otherwise the parent's 1-based position among the entries.
    parent: usize,
    /// The entry's name in the local file system. It may differ from the name in the index that is sent with
    /// the folder.
    name: OsString,
    size: u64,
    end: u64,
    /// The target of a symbolic link, which is also its content.
    link: Option<Box<str>>,
}

/// The file count, skipped entries and permissions from [`Folder::scan`].
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) files: usize,
    /// Sockets, pipes, devices, and symbolic links that are not confined to the folder.
    pub(crate) skipped: Vec<PathBuf>,
    /// The modes of the files and folders in index order. Empty on a system that has none.
    pub(crate) modes: Vec<(Class, u32)>,
}

impl Folder {
    /// Creates a folder without entries. Add them with [`push`](Self::push).
    pub(crate) const fn new(root: PathBuf, head: Vec<u8>) -> Self {
        Self { root, head, entries: Vec::new() }
    }

    /// Scans the folder at `root` recursively. Entries are visited in name order, so that an unchanged folder
    /// always has the same hash.
    pub(crate) fn scan(root: &Path) -> io::Result<(Self, Listing)> {
        let (mut head, mut listing) = (vec![0; PREFIX], Listing::default());
        let (mut found, mut parents) = (Vec::new(), vec![0]);
        let canonical = root.canonicalize()?;
        for entry in WalkDir::new(root).min_depth(1).sort_by_file_name() {
            let entry = entry.map_err(|error| {
                let path = error.path().unwrap_or(root).to_owned();
                at(&path, &error.into_io_error().unwrap_or_else(|| io::ErrorKind::Other.into()))
            })?;
            let metadata = fs::symlink_metadata(entry.path()).map_err(|error| at(entry.path(), &error))?;
            let link =
                metadata.is_symlink().then(|| links::target_to_send(&canonical, entry.path(), entry.depth()));
            let link = link.flatten();
            if !metadata.is_file() && !metadata.is_dir() && link.is_none() {
                listing.skipped.push(entry.into_path());
                continue;
            }
            parents.truncate(entry.depth());
            let parent = parents.last().copied().unwrap_or(0);
            let (kind, size, Attributes { modified, executable, mode }) = match &link {
                // A receiver does not restore the time of a link, so its copy would have another hash.
                Some(target) => (Kind::File, target.len() as u64, Attributes::default()),
                None if metadata.is_dir() => (Kind::Folder, 0, Attributes::of(&metadata)),
                None => (Kind::File, metadata.len(), Attributes::of(&metadata)),
            };
            let name = entry.file_name().to_string_lossy().into_owned();
            let frame = EntryFrame { parent, name, kind: kind as u32, size, modified, executable, link };
            frame.encode_length_delimited(&mut head)?;
            found.push((parent as usize, entry.file_name().to_owned(), size, frame.link));
            listing.modes.extend(mode.map(|mode| (Class::of(kind, executable), mode)));
            listing.files += usize::from(metadata.is_file());
            if kind == Kind::Folder {
                parents.push(found.len() as u32);
            }
            if found.len() > ENTRIES_MAX || head.len() - PREFIX > INDEX_MAX || entry.depth() > DEPTH_MAX {
                return Err(io::Error::other(format!(
                    "a folder may have {ENTRIES_MAX} entries, {} MiB of names and {DEPTH_MAX} levels: \
                     send it in parts",
                    INDEX_MAX >> 20
                )));
            }
        }
        let length = (head.len() - PREFIX) as u32;
        head[..PREFIX].copy_from_slice(&length.to_be_bytes());
        let mut folder = Self::new(std::path::absolute(root)?, head);
        found.into_iter().for_each(|(parent, name, size, link)| folder.push(parent, name, size, link));
        Ok((folder, listing))
    }

    /// Adds the next entry. `parent` is 0 for the root folder, or else the 1-based position of an earlier
    /// entry.
    pub(crate) fn push(&mut self, parent: usize, name: OsString, size: u64, link: Option<String>) {
        assert!(parent <= self.entries.len());
        self.entries.push(Entry {
            parent,
            name,
            size,
            end: self.size().saturating_add(size),
            link: link.map(Into::into),
        });
    }

    pub(crate) fn moved_to(self, root: PathBuf) -> Self {
        Self { root, ..self }
    }

    /// Returns the path of entry `number`, counted from 1, or of the root for 0.
    pub(crate) fn path(&self, number: usize) -> PathBuf {
        let entry = |number: usize| self.entries.get(number.checked_sub(1)?);
        let upwards: Vec<&Entry> =
            std::iter::successors(entry(number), |child| entry(child.parent)).collect();
        let mut path = self.root.clone();
        path.extend(upwards.iter().rev().map(|entry| &entry.name));
        path
    }

    /// Returns the size of the object in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.entries.last().map_or(self.head.len() as u64, |entry| entry.end)
    }

    /// Returns the number of symbolic links.
    pub(crate) fn links(&self) -> usize {
        self.entries.iter().filter(|entry| entry.link.is_some()).count()
    }

    /// Returns an estimate of this value's memory use in bytes. The estimate counts each entry's name twice,
    /// because both the encoded index and the entry hold it.
    pub(crate) const fn memory(&self) -> usize {
        2 * self.head.len() + self.entries.len() * size_of::<Entry>()
    }
}

impl ReadAt for Folder {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        if position < self.head.len() as u64 {
            return self.head.read_at(position, buffer);
        }
        let index = self.entries.partition_point(|entry| entry.end <= position);
        let Some(entry) = self.entries.get(index) else { return Ok(0) };
        let (path, left) = (self.path(index + 1), entry.end - position);
        if let Some(target) = &entry.link {
            return target.as_bytes().read_at(entry.size - left, buffer);
        }
        // Checked first, since opening a pipe would block.
        let is_intact = match path.symlink_metadata() {
            Ok(metadata) => metadata.is_file() && metadata.len() >= entry.size,
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(at(&path, &error)),
        };
        if !is_intact {
            return Err(at(&path, &io::Error::new(io::ErrorKind::UnexpectedEof, "changed while being read")));
        }
        let length = left.min(buffer.len() as u64) as usize;
        let read = File::open(&path).and_then(|file| file.read_at(entry.size - left, &mut buffer[..length]));
        read.map_err(|error| at(&path, &error))
    }
}
