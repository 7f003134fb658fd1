//! The folder in which a member keeps the expulsions that it has accepted.
//!
//! Each is a file of its own that is never rewritten, so several processes can share the folder without a lock.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use peerchannel_wire::{Expulsion, MeshId};

use crate::durable::{self, AtomicFile};
use crate::verify;

const HEADER: &[u8] = b"peerchannel-expulsion 1\n";

/// More than any expulsion takes.
const FILE_MAX: u64 = 8 << 10;

/// The expulsions of one mesh in a folder, which may also hold those of other meshes. All methods block.
#[derive(Debug, Clone)]
pub struct ExpulsionFolder {
    path: PathBuf,
    mesh: MeshId,
}

impl ExpulsionFolder {
    /// Names a folder. It is created with the first expulsion.
    #[must_use]
    pub const fn new(path: PathBuf, mesh: MeshId) -> Self {
        Self { path, mesh }
    }

    /// Returns the folder's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads all expulsions.
    ///
    /// # Errors
    /// The file or folder that is unreadable or damaged, with its error.
    pub fn load(&self) -> Result<Vec<Expulsion>, (PathBuf, io::Error)> {
        let names = self.names(&self.prefix()).map_err(|error| (self.path.clone(), error))?;
        let mut expulsions = Vec::new();
        for path in names.into_iter().map(|name| self.path.join(name)) {
            match self.read(&path) {
                Ok(expulsion) => expulsions.push(expulsion),
                // Another process has replaced it, so the listing is outdated.
                Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => {
                    expulsions.extend(self.successor(&path));
                }
                Err(error) => return Err((path, error)),
            }
        }
        Ok(expulsions)
    }

    fn successor(&self, path: &Path) -> Option<Expulsion> {
        let key = path.file_name()?.to_str()?.get(..self.key_len())?;
        self.read(&self.path.join(self.names(key).ok()?.pop()?)).ok()
    }

    fn read(&self, path: &Path) -> io::Result<Expulsion> {
        let mut bytes = Vec::new();
        fs::File::open(path)?.take(FILE_MAX).read_to_end(&mut bytes)?;
        let expulsion = bytes.strip_prefix(HEADER).and_then(|bytes| Expulsion::from_bytes(bytes).ok());
        let is_intact =
            |it: &Expulsion| verify(&it.signer, it.transcript(&self.mesh).as_bytes(), &it.signature);
        expulsion.filter(is_intact).ok_or_else(|| {
            let advice = "the expulsion is damaged: delete the file, and other members will send it again";
            io::Error::new(io::ErrorKind::InvalidData, advice)
        })
    }

    /// Durably adds an expulsion, and removes the ones that it supersedes.
    ///
    /// # Errors
    /// The error of the file system. No earlier expulsion is lost.
    pub fn store(&self, expulsion: &Expulsion) -> io::Result<()> {
        let hash = blake3::hash(expulsion.name.as_str().as_bytes());
        let name = HEXLOWER.encode(&hash.as_bytes()[..16]);
        let scope = u8::from(expulsion.is_unrestricted());
        let key = format!("{}{name}{scope}-", self.prefix());
        let file = format!("{key}{:016x}-{:016x}", expulsion.through, expulsion.signed);
        durable::create_folder(&self.path)?;
        AtomicFile::new(&self.path.join(&file)).replace(&[HEADER, &expulsion.to_bytes()].concat())?;
        for older in self.names(&key)?.into_iter().filter(|other| *other < file) {
            // A leftover is harmless.
            let _ = fs::remove_file(self.path.join(older));
        }
        Ok(())
    }

    fn prefix(&self) -> String {
        format!("{}-", HEXLOWER.encode(&self.mesh.as_bytes()[..4]))
    }

    /// Returns the length of the part of a file name that its successors share.
    fn key_len(&self) -> usize {
        self.prefix().len() + 34
    }

    /// Lists the complete files that begin with `prefix`, in order.
    fn names(&self, prefix: &str) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut names = Vec::new();
        for entry in entries {
            names.extend(entry?.file_name().into_string().ok());
        }
        // Temporary files have an extension.
        names.retain(|name| name.starts_with(prefix) && !name.contains('.'));
        names.sort();
        Ok(names)
    }
}
