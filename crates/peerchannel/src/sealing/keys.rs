//! [`Keys`]: the keyring that the tasks and handles of a mesh share, and its copy on disk.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::HAS_FILES;
use peerchannel_runtime::time::{Instant, sleep};
use peerchannel_security::{CertificateError, Certification, KeyFolder, Keyring, MemberCredential};
use peerchannel_wire::{KeyId, MemberCertificate, MeshId, Right, Rights};
use tokio::sync::watch;

use crate::host::Host;
use crate::platform::{blocking, unix_time};
use crate::types::{CertificateFileError, JoinError, MeshEvent, log_target};

/// Interval at which storing is retried after a failure, such as a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum interval between writes that nobody waits for, which spares flash memory.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Keys {
    keyring: Mutex<Keyring>,
    /// `None` if the node has no files. Locked before `keyring`.
    folder: Option<Mutex<KeyFolder>>,
    /// Grows when the recipients of a message may have changed.
    revision: AtomicU64,
    /// When `revision` last grew, or else when the node joined.
    revised: watch::Sender<Instant>,
    version: watch::Sender<u64>,
    expulsions: watch::Sender<()>,
    /// The size of the entries, and the number of evictions. The driver reads them without waiting for the keyring.
    size: [AtomicU64; 2],
}

impl Keys {
    /// Loads the keyring from its folders, and adds the entries that an inviter has sent. It writes to the last one.
    pub(crate) async fn open(
        (mesh, credential): (MeshId, &MemberCredential),
        certification: Certification,
        folders: Vec<PathBuf>,
        received: Vec<Bytes>,
    ) -> Result<Arc<Self>, JoinError> {
        let mut keyring = Keyring::new(mesh, credential, certification).map_err(CertificateError::from)?;
        let mut folder = Default::default();
        let mut saved = Default::default();
        let folders = if HAS_FILES { folders } else { Vec::new() };
        for path in folders {
            let mut opened = KeyFolder::new(path.clone(), &mesh, credential);
            let unread = KeyFolder::new(path.clone(), &mesh, credential);
            let has_keys = !credential.sealed_channels().is_empty();
            let load = move || {
                let ids = match restore(&mut keyring, &mut opened) {
                    Err((path, error)) if !has_keys => {
                        tracing::warn!(
                            target: log_target::CERTIFICATES,
                            "{} cannot be read, so other members must send the roster again: {error}",
                            path.display()
                        );
                        // A merge must not remove the files whose entries were dropped.
                        opened = unread;
                        BTreeSet::new()
                    }
                    restored => restored?,
                };
                Ok((keyring, Some(opened), ids))
            };
            let loaded = blocking(load).await.unwrap_or_else(|error| Err((path, error)));
            (keyring, folder, saved) =
                loaded.map_err(|(path, error)| CertificateFileError::Unreadable { path, error })?;
        }
        keyring.note_saved(&saved);
        // Neighbors send whatever is refused here again.
        keyring.insert_valid(received, unix_time());
        let keys = Arc::new(Self {
            version: watch::Sender::new(keyring.entries().version()),
            size: [AtomicU64::new(keyring.entries().bytes() as u64), AtomicU64::new(0)],
            keyring: Mutex::new(keyring),
            folder: folder.map(Mutex::new),
            revision: AtomicU64::new(0),
            expulsions: watch::Sender::new(()),
            revised: watch::Sender::new(Instant::now()),
        });
        // The background task repeats and reports a failure.
        let _ = keys.save().await;
        Ok(keys)
    }

    /// Calls the keyring with the time since 1970, and announces its changes.
    pub(super) fn with<T>(&self, call: impl FnOnce(&mut Keyring, Duration) -> T) -> T {
        let mut keyring = lock(&self.keyring);
        let revision = keyring.revision();
        let version = keyring.entries().version();
        let result = call(&mut keyring, unix_time());
        if keyring.revision() != revision {
            self.note_revision();
        }
        if keyring.entries().version() != version {
            self.size[0].store(keyring.entries().bytes() as u64, Ordering::Relaxed);
            if self.size[1].swap(keyring.evicted(), Ordering::Relaxed) == 0 && keyring.evicted() > 0 {
                tracing::warn!(
                    target: log_target::CERTIFICATES,
                    "the keyring is full: its oldest keys are evicted, and their messages may become unreadable"
                );
            }
            self.version.send_replace(keyring.entries().version());
        }
        result
    }

    pub(crate) fn note_expulsion(&self) {
        self.note_revision();
        self.expulsions.send_replace(());
    }

    pub(crate) fn expulsions(&self) -> watch::Receiver<()> {
        self.expulsions.subscribe()
    }

    /// Adds this member's new certificate.
    pub(crate) fn renew(&self, credential: &MemberCredential) {
        self.with(|keyring, now| keyring.renew(credential, now));
    }

    /// Returns the entry that reinstates the holder of an expelled certificate, or changes its rights.
    pub(crate) fn reinstatement(&self, shown: &MemberCertificate) -> Option<Bytes> {
        self.with(|keyring, now| keyring.reinstatement(shown, now))
    }

    /// Returns the rights that the holder of an expelled certificate has under the one that replaces it.
    pub(crate) fn current_rights(&self, shown: &MemberCertificate) -> Option<Rights> {
        self.with(|keyring, now| keyring.current_rights(shown, now))
    }

    /// Invalidates the keys that publishers use.
    fn note_revision(&self) {
        self.revision.fetch_add(1, Ordering::Release);
        self.revised.send_replace(Instant::now());
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(super) fn revisions(&self) -> watch::Receiver<Instant> {
        self.revised.subscribe()
    }

    pub(super) fn versions(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    pub(super) fn size(&self) -> (u64, u64) {
        self.size.each_ref().map(|count| count.load(Ordering::Relaxed)).into()
    }

    /// Makes the grants that this member is responsible for. Cancel safe.
    pub(super) async fn serve(&self) {
        for generation in self.with(Keyring::served_generations) {
            while self.with(|keyring, now| keyring.serve(&generation, now)) {
                tokio::task::yield_now().await;
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Writes the new entries. The write continues if the future is dropped.
    pub(crate) async fn save(self: &Arc<Self>) -> Result<(), (PathBuf, io::Error)> {
        if !HAS_FILES || self.folder.is_none() || lock(&self.keyring).entries().unsaved().is_empty() {
            return Ok(());
        }
        let keys = self.clone();
        blocking(move || keys.write()).await.unwrap_or_else(|error| Err((PathBuf::new(), error)))
    }

    fn write(&self) -> Result<(), (PathBuf, io::Error)> {
        let Some(mut folder) = self.folder.as_ref().map(lock) else { return Ok(()) };
        let merges = folder.is_fragmented();
        let keyring = lock(&self.keyring);
        let all = keyring.entries();
        let ids = keyring.entries().unsaved().clone();
        let entries = if merges { all.all() } else { all.select(ids.iter().copied()) };
        drop(keyring);
        let written = match (ids.is_empty(), merges) {
            (true, _) => Ok(()),
            (false, true) => folder.replace(&entries),
            (false, false) => folder.append(&entries),
        };
        written.map_err(|error| (folder.path().to_owned(), error))?;
        lock(&self.keyring).note_saved(&ids);
        Ok(())
    }

    /// Writes entries as they are added. Never completes.
    pub(super) async fn save_changes(self: Arc<Self>, host: Arc<Host>) {
        let info = host.info();
        // Other members only pass the roster on, and may have a read-only member file.
        let needs_file = !info.sealed().is_empty() || info.rights().holds(&Right::Invite);
        let what = if info.sealed().is_empty() { "new members of the roster" } else { "keys" };
        let mut versions = self.versions();
        loop {
            let mut is_reported = false;
            while let Err((path, error)) = self.save().await {
                if !needs_file {
                    tracing::debug!(path = %path.display(), %error, "the roster is not stored");
                    break;
                }
                if !std::mem::replace(&mut is_reported, true) {
                    let path = path.display();
                    let error =
                        format!("{path}: {what} cannot be stored, so a restart forgets them: {error}");
                    tracing::warn!(target: log_target::CERTIFICATES, "{error}");
                    host.registry().event(MeshEvent::CredentialNotSaved { error });
                }
                sleep(RETRY_INTERVAL).await;
            }
            sleep(SAVE_INTERVAL).await;
            let _ = versions.changed().await;
        }
    }
}

/// Adds the entries of a folder, and returns the ids of those that need not be written to it again. Blocks.
fn restore(keyring: &mut Keyring, folder: &mut KeyFolder) -> Result<BTreeSet<KeyId>, (PathBuf, io::Error)> {
    let entries = folder.load()?;
    let Some(damaged) = folder.damaged().next() else { return Ok(keyring.restore(entries, unix_time())) };
    tracing::warn!(
        target: log_target::CERTIFICATES,
        "{} is damaged: its intact keys are kept, and other members will send the rest if they have them",
        damaged.display()
    );
    keyring.insert_valid(entries, unix_time());
    Ok(BTreeSet::new())
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
