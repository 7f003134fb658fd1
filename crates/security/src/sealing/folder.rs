//! The folder in which a member keeps its keyring.
//!
//! Each write adds a file that is named by its hash and never changed. A merge writes its result before it deletes the
//! files that it has read, so several processes can share the folder without a lock.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use data_encoding::HEXLOWER;
use peerchannel_wire::MeshId;

use crate::MemberCredential;
use crate::durable::{self, AtomicFile};

const HEADER: &[u8] = b"peerchannel-keys 1\n";

/// More than a full keyring takes.
const FILE_MAX: u64 = 128 << 20;

/// The number of files at which they are merged.
const FILES_MAX: usize = 32;

/// How often a listing is repeated because other processes have merged its files.
const LISTINGS_MAX: usize = 8;

/// The keyring of one mesh in a folder, which may also hold those of other meshes. All methods block.
#[derive(Debug, Clone)]
pub struct KeyFolder {
    path: PathBuf,
    prefix: String,
    /// The files whose entries this process has.
    known: BTreeSet<String>,
    /// Those of `known` whose content does not match their name.
    damaged: BTreeSet<String>,
}

impl KeyFolder {
    /// Names the folder for the mesh of a credential. It is created by the first write.
    #[must_use]
    pub fn new(path: PathBuf, mesh: &MeshId, credential: &MemberCredential) -> Self {
        let hash = blake3::keyed_hash(mesh.as_bytes(), credential.authority());
        let prefix = format!("{}-", HEXLOWER.encode(&hash.as_bytes()[..8]));
        Self { path, prefix, known: BTreeSet::new(), damaged: BTreeSet::new() }
    }

    /// Returns the folder's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads all entries. Those of a damaged file are read as far as possible, and must be verified again. The next
    /// [`replace`](Self::replace) renames that file to `NAME.damaged`.
    ///
    /// # Errors
    /// The file or folder that is unreadable, with its error.
    pub fn load(&mut self) -> Result<Vec<Bytes>, (PathBuf, io::Error)> {
        let mut entries = Vec::new();
        for _ in 0..LISTINGS_MAX {
            let mut names = self.names().map_err(|error| (self.path.clone(), error))?;
            names.retain(|name| !self.known.contains(name));
            if names.is_empty() {
                break;
            }
            for name in names {
                let path = self.path.join(&name);
                let mut content = Vec::new();
                match fs::File::open(&path).and_then(|file| file.take(FILE_MAX).read_to_end(&mut content)) {
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => continue,
                    Err(error) => return Err((path, error)),
                }
                if self.name_of(&content) != name {
                    self.damaged.insert(name.clone());
                }
                entries.extend(Self::parse(&content.into()));
                self.known.insert(name);
            }
        }
        Ok(entries)
    }

    /// Returns the damaged files that have been loaded.
    pub fn damaged(&self) -> impl Iterator<Item = PathBuf> {
        self.damaged.iter().map(|name| self.path.join(name))
    }

    /// Returns the complete entries in a file: after a header line, each follows its length in 4 bytes.
    #[must_use]
    pub fn parse(content: &Bytes) -> Vec<Bytes> {
        let mut rest = content.get(HEADER.len()..).unwrap_or_default();
        let next = || {
            let (length, after) = rest.split_first_chunk()?;
            let entry;
            (entry, rest) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            // No entry is empty, and a zeroed file would yield millions.
            (!entry.is_empty()).then(|| content.slice_ref(entry))
        };
        std::iter::from_fn(next).collect()
    }

    /// Returns whether the next write should be a [`replace`](Self::replace).
    #[must_use]
    pub fn is_fragmented(&self) -> bool {
        self.known.len() >= FILES_MAX || !self.damaged.is_empty()
    }

    /// Durably adds entries.
    ///
    /// # Errors
    /// The error of the file system. No earlier entry is lost.
    pub fn append(&mut self, entries: &[Bytes]) -> io::Result<()> {
        self.write(entries).map(drop)
    }

    /// Durably replaces the entries that this process has read or written.
    ///
    /// # Errors
    /// The error of the file system. No earlier entry is lost.
    pub fn replace(&mut self, entries: &[Bytes]) -> io::Result<()> {
        let merged = self.write(entries)?;
        for name in self.known.extract_if(.., |name| *name != merged) {
            let path = self.path.join(&name);
            // A leftover is harmless.
            let _ = if self.damaged.contains(&name) {
                durable::rename(&path, &path.with_added_extension("damaged"))
            } else {
                fs::remove_file(path)
            };
        }
        self.damaged.clear();
        Ok(())
    }

    fn write(&mut self, entries: &[Bytes]) -> io::Result<String> {
        let mut content = HEADER.to_vec();
        for entry in entries {
            content.extend((entry.len() as u32).to_be_bytes());
            content.extend_from_slice(entry);
        }
        let name = self.name_of(&content);
        durable::create_folder(&self.path)?;
        AtomicFile::new(&self.path.join(&name)).replace(&content)?;
        self.known.insert(name.clone());
        Ok(name)
    }

    fn name_of(&self, content: &[u8]) -> String {
        format!("{}{}", self.prefix, HEXLOWER.encode(&blake3::hash(content).as_bytes()[..16]))
    }

    /// Lists the complete files of this mesh. Temporary files and copies have longer names.
    fn names(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut names = Vec::new();
        for entry in entries {
            names.extend(entry?.file_name().into_string().ok());
        }
        names.retain(|name| name.strip_prefix(&self.prefix).is_some_and(|hash| hash.len() == 32));
        Ok(names)
    }
}
