//! The credential of an enrolled member, and the file that it is kept in.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerchannel_runtime::HAS_FILES;
use peerchannel_security::{CredentialError, MemberCredential};
use tokio::sync::watch;

use crate::platform::blocking;
use crate::types::MemberFileError;

/// A credential that renewals replace. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct MemberSource {
    credential: Arc<watch::Sender<MemberCredential>>,
    path: Option<PathBuf>,
    /// Whether a renewal that was due at the join has yet to be tried.
    is_overdue: Arc<watch::Sender<bool>>,
}

impl MemberSource {
    pub(crate) fn in_memory(credential: MemberCredential) -> Self {
        Self { credential: Arc::new(watch::Sender::new(credential)), path: None, is_overdue: Arc::default() }
    }

    pub(crate) async fn load(path: PathBuf) -> Result<Self, MemberFileError> {
        let credential = with_file(&path, MemberCredential::load).await?;
        Ok(Self { path: Some(path), ..Self::in_memory(credential) })
    }

    /// Writes the credential of a newcomer to its file, which it replaces.
    pub(crate) async fn saved(credential: MemberCredential, path: PathBuf) -> Result<Self, MemberFileError> {
        let stored = credential.clone();
        with_file(&path, move |path| Ok(stored.save(path)?)).await?;
        Ok(Self { path: Some(path), ..Self::in_memory(credential) })
    }

    pub(crate) fn credential(&self) -> MemberCredential {
        self.credential.borrow().clone()
    }

    /// Returns a receiver that is notified of each renewal.
    pub(crate) fn changes(&self) -> watch::Receiver<MemberCredential> {
        self.credential.subscribe()
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    pub(crate) fn set_overdue(&self, is_overdue: bool) {
        self.is_overdue.send_replace(is_overdue);
    }

    /// Returns a future for the end of the first attempt, if a renewal that was due at the join has yet to be tried.
    pub(crate) fn overdue_renewal(&self) -> Option<impl Future<Output = ()> + use<>> {
        let mut is_overdue = self.is_overdue.subscribe();
        let is_pending = *is_overdue.borrow();
        is_pending.then_some(async move { _ = is_overdue.wait_for(|is_overdue| !is_overdue).await })
    }

    pub(crate) fn replace(&self, credential: MemberCredential) {
        self.credential.send_replace(credential);
    }

    pub(crate) async fn save(&self) -> Result<(), MemberFileError> {
        let (Some(path), credential) = (&self.path, self.credential()) else { return Ok(()) };
        with_file(path, move |path| Ok(credential.update(path)?)).await
    }

    /// Checks that a file can be written at `path`, before a single-use ticket is spent on it.
    pub(crate) async fn probe(path: &Path) -> Result<(), MemberFileError> {
        with_file(path, |path| {
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            let probe = path.with_extension(format!("tmp-{:016x}", rand::random::<u64>()));
            let written = std::fs::write(&probe, [0; 8192]);
            let _ = std::fs::remove_file(probe);
            Ok(written?)
        })
        .await
    }
}

async fn with_file<T: Send + 'static>(
    path: &Path,
    access: impl FnOnce(&Path) -> Result<T, CredentialError> + Send + 'static,
) -> Result<T, MemberFileError> {
    let owned = path.to_owned();
    let result = if HAS_FILES {
        blocking(move || access(&owned)).await.unwrap_or_else(|error| Err(error.into()))
    } else {
        Err(std::io::Error::from(std::io::ErrorKind::Unsupported).into())
    };
    result.map_err(|error| MemberFileError { path: path.to_owned(), error })
}
