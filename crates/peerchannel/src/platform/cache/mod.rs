//! The user's cache, which lets a short-lived program skip work that its last run did.
//!
//! It holds stretched keys (`keys`) in one private folder (`folder`). Every operation is best effort: a
//! failure is logged at debug level, and the join then does the work itself. It holds no peers, because only
//! the resolvers know whether a peer still belongs to the mesh. docs/internals/security.md gives the threat model.

#[cfg_attr(not(unix), path = "unsupported.rs")]
mod folder;
mod keys;

use std::io;
use std::path::PathBuf;

use data_encoding::HEXLOWER;

use self::folder::Folder;
use crate::types::log_target;

pub(crate) use self::keys::KeyCache;

const NAME_CONTEXT: &str = "peerchannel 2026 cache file name v1";

/// A cache that speeds up repeated joins of a short-lived program; see [`Join::cache`](crate::Join::cache).
///
/// It holds the key that is derived from the password in a [`password_file`](Self::password_file), which
/// otherwise takes about 0.2 s per join. Only a node with
/// [`Role::Transient`](crate::membership::Role::Transient) uses it.
///
/// **Protect the cache like the password file.** An entry admits to the mesh, and lets its reader test guesses
/// of the password without the cost of the derivation.
///
/// The cache holds at most 64 small files, each valid for 15 minutes. Processes may share it. If it cannot be
/// used, the join succeeds without it. It is available only on Unix.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use peerchannel::Mesh;
/// use peerchannel::membership::Role;
/// use peerchannel::options::Cache;
///
/// let password = std::fs::read_to_string("mesh.password")?;
/// let cache = Cache::new().password_file("mesh.password");
/// let join = Mesh::join("kitchen").password(password.trim_end_matches('\n'));
/// let mesh = join.role(Role::Transient).cache(cache).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
#[non_exhaustive]
pub struct Cache {
    folder: Option<PathBuf>,
    password_file: Option<PathBuf>,
}

impl Cache {
    /// Creates the options for the user's default cache, which is shared with the `peerchannel` command.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the cache's folder, which is created if its parent exists. The folder is not used if it is a
    /// symbolic link, belongs to another user or grants others any access.
    ///
    /// Default: `peerchannel-UID` in `$XDG_RUNTIME_DIR`. Without that variable, it is in `/dev/shm` on Linux,
    /// and in the temporary folder elsewhere.
    pub fn folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.folder = Some(folder.into());
        self
    }

    /// Names the file from which the [password](crate::Join::password) was read, and so allows its key to be
    /// cached. The key is cached only if the password is the one line of that regular file, and is used only
    /// for the same password. Default: no key is cached.
    pub fn password_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.password_file = Some(path.into());
        self
    }

    /// Runs `action` on the folder, and logs a failure. Blocks on file I/O.
    fn with_folder<T>(&self, action: impl FnOnce(&Folder) -> io::Result<T>) -> Option<T> {
        let path = self.folder.clone().unwrap_or_else(Folder::default_path);
        let log = |error: &io::Error| {
            tracing::debug!(target: log_target::CACHE, %error, folder = %path.display(), "cache miss");
        };
        Folder::open(&path).and_then(|folder| action(&folder)).inspect_err(log).ok()
    }
}

/// Returns the name of the cache file of this kind that `parts` identify.
fn file_name(kind: &str, parts: &[&[u8]]) -> String {
    let mut hasher = blake3::Hasher::new_derive_key(NAME_CONTEXT);
    for part in parts {
        hasher.update(blake3::hash(part).as_bytes());
    }
    format!("{kind}-{}.cache", HEXLOWER.encode(&hasher.finalize().as_bytes()[..16]))
}
