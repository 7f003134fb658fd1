//! Loading and reloading of the files that hold this node's certificate and the trusted authorities.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use peerchannel_runtime::HAS_FILES;
use peerchannel_runtime::time::{Instant, sleep_until};
use peerchannel_security::{
    Authorities, CertificateError, CertificateHolder, Certification, HistoryTrust, MemberCredential,
    Revocations, TrustStore, X509File,
};
use peerchannel_transport::Ticks;
use peerchannel_wire::{Epoch, MemberName, MeshId, NodeId};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::dispatch::Registry;
use crate::platform::blocking;
use crate::types::{CertificateFileError, MeshEvent, log_target};

/// Interval at which the certificate files are checked for changes. A revocation should take effect within
/// seconds, and a check is cheap.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The paths of the certificate, key, CA and CRL files that a node needs to join a mesh with certificates;
/// see [`Join::certificate`](crate::Join::certificate).
///
/// The files are checked for changes every 2 s while the mesh is joined. Changes take effect at once: a
/// renewed certificate is presented to peers, and members whose certificate was revoked are expelled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    authorities: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
    key_password_file: Option<PathBuf>,
    revocations: Vec<PathBuf>,
    history: Vec<PathBuf>,
    expulsions: Option<PathBuf>,
}

/// The contents of the certificate files, as loaded when joining a mesh.
pub(crate) struct Loaded {
    pub(crate) holder: Arc<CertificateHolder>,
    pub(crate) history: HistoryTrust,
    authorities: Authorities,
    foreign: Vec<PathBuf>,
    /// `None` for an enrolled member, whose certificates change only by renewal.
    watched: Option<Watched>,
}

/// The certificate files of a running node.
struct Watched {
    files: CertificateFiles,
    // The stamps of the files at the last check.
    stamps: Mutex<Stamps>,
    // Held throughout a reload, so that an earlier one cannot overwrite the result of a later one.
    store: Mutex<TrustStore>,
}

impl Watched {
    fn lock_stamps(&self) -> MutexGuard<'_, Stamps> {
        self.stamps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The parsed contents of the certificate files. Each file is parsed separately, so that one bad file does
/// not delay a revocation in another.
struct Contents {
    authorities: Authorities,
    /// The problems with the CA and CRL files.
    errors: Vec<CertificateFileError>,
    /// The files with CRLs whose issuer is not known yet.
    foreign: Vec<PathBuf>,
    holder: Result<CertificateHolder, CertificateFileError>,
}

impl CertificateFiles {
    /// Creates a set of certificate files from three paths. The first file holds the certificates of one or
    /// more authorities of the mesh. The second holds this member's certificate and any of its issuers, in
    /// any order. The third holds the private key.
    ///
    /// The files are in PEM, DER or, with the `key-formats` feature, PKCS#12. If one file holds both
    /// certificate and key, name it twice.
    pub fn new(
        authorities: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        let authorities = authorities.into();
        let certificate = certificate.into();
        let key = key.into();
        Self {
            authorities,
            certificate,
            key,
            key_password_file: None,
            revocations: Vec::new(),
            history: Vec::new(),
            expulsions: None,
        }
    }

    /// Sets a file whose first line is the passphrase of an encrypted PKCS#8 key and of PKCS#12 files. It is
    /// reloaded with the other files. Decryption needs the `key-formats` feature. Default: none.
    #[must_use]
    pub fn key_password_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.key_password_file = Some(path.into());
        self
    }

    /// Adds a file with revocation lists (CRLs) of the authorities, in PEM or DER. May be given repeatedly.
    /// Default: none.
    ///
    /// Joining fails if a CRL is damaged, unverifiable or out of scope. Once loaded, a CRL stays in force
    /// until a newer one of the same issuer replaces it.
    #[must_use]
    pub fn revocations(mut self, path: impl Into<PathBuf>) -> Self {
        self.revocations.push(path.into());
        self
    }

    /// Keeps the stored messages of former members readable, without admitting those members again. The file
    /// holds either a replaced CA, or the revoked certificate of a member whose key is not compromised. The
    /// node reads the file once, when joining. May be given repeatedly. Default: none.
    #[must_use]
    pub fn trust_history(mut self, path: impl Into<PathBuf>) -> Self {
        self.history.push(path.into());
        self
    }

    /// Sets the folder in which the node keeps [expulsions](crate::Mesh::expel). It is created with the first one.
    /// Default: the certificate's path with `.expulsions` appended.
    #[must_use]
    pub fn expulsions(mut self, folder: impl Into<PathBuf>) -> Self {
        self.expulsions = Some(folder.into());
        self
    }

    pub(super) fn expulsion_folder(&self) -> PathBuf {
        self.expulsions.clone().unwrap_or_else(|| self.certificate.with_added_extension("expulsions"))
    }

    /// Parses one file that holds certificates, CRLs or a key, without validating them. It accepts the same
    /// formats as a join. Blocks on file I/O.
    ///
    /// # Errors
    /// [`CertificateFileError`] if the file is unreadable, or any part of it is damaged.
    pub fn read(path: &Path) -> Result<X509File, CertificateFileError> {
        decrypt(path, None)
    }

    /// Reads a certificate chain and its private key as joining does, and
    /// [orders the chain](X509File::into_chain). Blocks.
    ///
    /// # Errors
    /// [`CertificateFileError`] names the file at fault.
    pub fn read_chain(
        certificate: &Path,
        key: &Path,
        key_password_file: Option<&Path>,
    ) -> Result<X509File, CertificateFileError> {
        read_chain(certificate, key, key_password_file.map(bytes_of).transpose()?.as_ref())
    }

    /// Reads all certificate files when joining a mesh. Fails if any file has a problem.
    pub(crate) async fn load(&self) -> Result<Loaded, CertificateFileError> {
        let files = self.clone();
        blocking(move || {
            if !HAS_FILES {
                let error = std::io::ErrorKind::Unsupported.into();
                return Err(CertificateFileError::Unreadable { path: files.certificate, error });
            }
            // Read the file metadata before the contents, so that a write during the read triggers a reload.
            let stamps = files.stamps();
            let passphrase = files.read_passphrase()?;
            let configured = files.read_authorities(passphrase.as_ref())?;
            let history = files.read_history(&configured, passphrase.as_ref())?;
            let mut store = TrustStore::new(files.authorities.clone(), configured);
            let Contents { authorities, errors, foreign, holder } =
                files.contents(&mut store, Ok(passphrase));
            let holder = Arc::new(holder?);
            errors.into_iter().next().map_or(Ok(()), Err)?;
            let watched = Some(Watched { files, stamps: Mutex::new(stamps), store: Mutex::new(store) });
            Ok(Loaded { holder, history, authorities, foreign, watched })
        })
        .await
        .map_err(|error| CertificateFileError::Unreadable { path: self.certificate.clone(), error })?
    }

    /// Reads this node's certificate, its key and the CRLs into `store`, which must already hold the CAs.
    /// Blocks on file I/O.
    fn contents(
        &self,
        store: &mut TrustStore,
        passphrase: Result<Option<Secret>, CertificateFileError>,
    ) -> Contents {
        let holder = passphrase.and_then(|passphrase| self.read_holder(passphrase.as_ref()));
        if let Ok(holder) = &holder {
            store.set_holder(holder);
        }
        let mut crls = Vec::new();
        let mut errors = Vec::new();
        for path in &self.revocations {
            match bytes_of(path).and_then(|bytes| Revocations::read(&bytes).map_err(unusable(path))) {
                Ok(content) => crls.push((path.as_path(), content)),
                Err(error) => errors.push(error),
            }
        }
        let update = store.update(&crls);
        errors.extend(update.errors.into_iter().map(|(path, error)| unusable(&path)(error)));
        Contents { authorities: update.authorities, errors, foreign: update.deferred, holder }
    }

    fn read_history(
        &self,
        current: &Authorities,
        passphrase: Option<&Secret>,
    ) -> Result<HistoryTrust, CertificateFileError> {
        let mut history = HistoryTrust::default();
        let crls = if self.history.is_empty() { [].iter() } else { self.revocations.iter() };
        let crls: Vec<_> = crls
            .map(|path| Revocations::read(&bytes_of(path)?).map_err(unusable(path)))
            .collect::<Result<_, _>>()?;
        for path in &self.history {
            history.add(&decrypt(path, passphrase)?, &crls, current).map_err(unusable(path))?;
        }
        Ok(history)
    }

    fn read_passphrase(&self) -> Result<Option<Secret>, CertificateFileError> {
        self.key_password_file.as_deref().map(bytes_of).transpose()
    }

    fn read_authorities(&self, passphrase: Option<&Secret>) -> Result<Authorities, CertificateFileError> {
        Authorities::new(&decrypt(&self.authorities, passphrase)?).map_err(unusable(&self.authorities))
    }

    fn read_holder(&self, passphrase: Option<&Secret>) -> Result<CertificateHolder, CertificateFileError> {
        let chain = read_chain(&self.certificate, &self.key, passphrase)?;
        chain.check_usage().and_then(|()| CertificateHolder::new(chain)).map_err(unusable(&self.certificate))
    }

    /// Returns the timestamps and length of each file, which change when it is written or becomes readable.
    fn stamps(&self) -> Stamps {
        let paths = [&self.authorities, &self.certificate, &self.key];
        let stamp = |path: &PathBuf| {
            let metadata = std::fs::metadata(path).ok()?;
            Some((metadata.modified().ok()?, changed(&metadata), metadata.len()))
        };
        paths.into_iter().chain(&self.key_password_file).chain(&self.revocations).map(stamp).collect()
    }
}

/// The content of a file that may hold a key or a passphrase.
type Secret = Zeroizing<Vec<u8>>;

type Stamps = Vec<Option<(SystemTime, (i64, i64), u64)>>;

/// Returns a file's ctime, which changes with its owner, mode or location. A copy may preserve the mtime.
#[cfg(unix)]
fn changed(metadata: &Metadata) -> (i64, i64) {
    use std::os::unix::fs::MetadataExt as _;
    (metadata.ctime(), metadata.ctime_nsec())
}

#[cfg(not(unix))]
const fn changed(_metadata: &Metadata) -> (i64, i64) {
    (0, 0)
}

fn read_chain(
    certificate: &Path,
    key: &Path,
    passphrase: Option<&Secret>,
) -> Result<X509File, CertificateFileError> {
    let mut file = decrypt(certificate, passphrase)?;
    if key != certificate {
        file = file.with_key(decrypt(key, passphrase)?).map_err(unusable(key))?;
    }
    if file.certificates().next().is_some() {
        file.require_private_key().map_err(unusable(key))?;
    }
    file.into_chain().map_err(|error| {
        let of_key = matches!(error, CertificateError::Key(_) | CertificateError::OtherKey);
        unusable(if of_key { key } else { certificate })(error)
    })
}

fn decrypt(path: &Path, passphrase: Option<&Secret>) -> Result<X509File, CertificateFileError> {
    X509File::decrypt(&bytes_of(path)?, passphrase.map(|bytes| bytes.as_slice())).map_err(unusable(path))
}

fn unusable(path: &Path) -> impl FnOnce(CertificateError) -> CertificateFileError {
    let path = path.to_owned();
    |error| CertificateFileError::Unusable { path, error }
}

fn bytes_of(path: &Path) -> Result<Secret, CertificateFileError> {
    std::fs::File::open(path)
        .and_then(X509File::read_bytes)
        .map_err(|error| CertificateFileError::Unreadable { path: path.to_owned(), error })
}

fn report_foreign_crls(registry: &Registry, foreign: Vec<PathBuf>) {
    for file in foreign {
        let event = MeshEvent::ForeignRevocations { file };
        tracing::warn!(target: log_target::CERTIFICATES, "{event}");
        registry.event(event);
    }
}

/// The mesh, node, epoch and name to which a certificate is bound by a signed delegation.
#[derive(Debug)]
pub(crate) struct Delegate {
    pub(crate) mesh: MeshId,
    pub(crate) node: NodeId,
    pub(crate) epoch: Epoch,
    pub(crate) name: MemberName,
}

/// Reloads a mesh's certificates when their files change.
pub(crate) struct Reloader {
    watched: Option<Watched>,
    // The delegation target, and the holder of the certificate that this node presents.
    delegate: Mutex<(Delegate, Arc<CertificateHolder>)>,
    certification: Certification,
    registry: Arc<Registry>,
    // Number of reloads so far.
    changes: watch::Sender<u64>,
}

impl Loaded {
    pub(super) fn of_member(credential: &MemberCredential) -> Result<Self, CertificateError> {
        let holder = credential.holder();
        let authorities = credential.authorities()?;
        Ok(Self { holder, history: HistoryTrust::default(), authorities, foreign: Vec::new(), watched: None })
    }

    /// Binds the certificate to a node with a signed delegation. Returns the reloader that updates it when
    /// the files change.
    pub(crate) fn delegate(
        self,
        delegate: Delegate,
        registry: Arc<Registry>,
    ) -> Result<Arc<Reloader>, CertificateError> {
        let own = self.holder.delegate(&delegate.mesh, &delegate.node, delegate.epoch)?;
        report_foreign_crls(&registry, self.foreign);
        let certification = Certification::new(own, self.authorities);
        let changes = watch::Sender::new(0);
        let delegate = Mutex::new((delegate, self.holder));
        Ok(Arc::new(Reloader { watched: self.watched, delegate, certification, registry, changes }))
    }
}

impl Reloader {
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(crate) const fn certification(&self) -> &Certification {
        &self.certification
    }

    /// Reloads the certificate files whenever they change. Completes only if there are none.
    pub(crate) async fn watch(self: Arc<Self>, ticks: Ticks) {
        let Some(watched) = &self.watched else { return };
        // Unreadable files are retried, because a read error can clear without a change to the file.
        let mut unread: Vec<PathBuf> = Vec::new();
        loop {
            sleep_until(ticks.every(POLL_INTERVAL).after(Instant::now())).await;
            let files = watched.files.clone();
            let retried = unread.clone();
            let poll = move || (files.stamps(), retried.iter().any(|path| bytes_of(path).is_ok()));
            let Ok((stamps, recovered)) = blocking(poll).await else { continue };
            let seen = std::mem::replace(&mut *watched.lock_stamps(), stamps.clone());
            if seen == stamps && !recovered {
                continue;
            }
            unread.clear();
            for error in self.reload_all().await {
                tracing::warn!(
                    target: log_target::CERTIFICATES,
                    %error, "a certificate file is unusable; its previous contents stay in effect"
                );
                self.registry.event(MeshEvent::CertificatesUnusable { error: error.to_string() });
                if let CertificateFileError::Unreadable { path, .. } = error {
                    unread.push(path);
                }
            }
        }
    }

    /// Reloads the certificate files now, and applies those that are usable. Returns the first error.
    pub(crate) async fn reload(self: &Arc<Self>) -> Result<(), CertificateFileError> {
        self.reload_all().await.into_iter().next().map_or(Ok(()), Err)
    }

    /// Reloads the certificate files, and returns the first error in each file.
    async fn reload_all(self: &Arc<Self>) -> Vec<CertificateFileError> {
        let Some(watched) = &self.watched else { return Vec::new() };
        let reloader = self.clone();
        let path = watched.files.certificate.clone();
        let errors = blocking(move || reloader.reload_blocking()).await;
        let mut errors =
            errors.unwrap_or_else(|error| vec![CertificateFileError::Unreadable { path, error }]);
        let mut named = BTreeSet::new();
        errors.retain(|error| named.insert(error.path().to_owned()));
        errors
    }

    fn reload_blocking(&self) -> Vec<CertificateFileError> {
        let watched = match &self.watched {
            Some(watched) if HAS_FILES => watched,
            _ => return Vec::new(),
        };
        let files = &watched.files;
        let mut store = watched.store.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = files.stamps();
        let passphrase = files.read_passphrase();
        let trusted = files.read_authorities(passphrase.as_ref().ok().and_then(Option::as_ref));
        let trusted = trusted.map(|authorities| store.set_authorities(authorities));
        let Contents { authorities, errors, foreign, holder } = files.contents(&mut store, passphrase);
        self.certification.replace_authorities(authorities);
        let presented = holder.and_then(|holder| self.present_from_file(holder, &files.certificate));
        self.changes.send_modify(|count| *count += 1);
        report_foreign_crls(&self.registry, foreign);
        let errors: Vec<_> = trusted.err().into_iter().chain(errors).chain(presented.err()).collect();
        if errors.is_empty() {
            *watched.lock_stamps() = stamps;
            self.registry.event(MeshEvent::CertificatesReloaded);
        }
        errors
    }

    /// Switches to a replaced certificate file. Fails if the certificate has another name or other rights.
    fn present_from_file(&self, holder: CertificateHolder, path: &Path) -> Result<(), CertificateFileError> {
        let joined = self.delegate.lock().unwrap_or_else(PoisonError::into_inner).0.name.clone();
        if *holder.name() != joined {
            let found = holder.name().as_str().to_owned();
            let joined = joined.as_str().to_owned();
            return Err(CertificateFileError::OtherHolder { path: path.to_owned(), found, joined });
        }
        if holder.rights() != self.certification.own().rights() {
            return Err(CertificateFileError::OtherRights { path: path.to_owned() });
        }
        self.present(Arc::new(holder)).map_err(unusable(path))
    }

    /// Switches to a certificate that an inviter has renewed.
    pub(super) fn present_renewed(&self, holder: Arc<CertificateHolder>) -> Result<(), CertificateError> {
        let shown = {
            let (Delegate { mesh, node, epoch, .. }, _) =
                &*self.delegate.lock().unwrap_or_else(PoisonError::into_inner);
            holder.delegate(mesh, node, *epoch)?
        };
        if self.certification.is_expelled(&shown) {
            return Err(peerchannel_security::CertificateFault::Expelled.into());
        }
        self.present(holder)?;
        self.changes.send_modify(|count| *count += 1);
        Ok(())
    }

    /// Presents a certificate to peers from now on.
    fn present(&self, holder: Arc<CertificateHolder>) -> Result<(), CertificateError> {
        let (Delegate { mesh, node, epoch, .. }, presented) =
            &mut *self.delegate.lock().unwrap_or_else(PoisonError::into_inner);
        let own = holder.delegate(mesh, node, *epoch)?;
        // The delegation's signature may differ each time, so only the certificates are compared.
        let before = self.certification.own();
        if (own.own(), own.intermediates()) != (before.own(), before.intermediates()) {
            self.certification.replace_own(own);
        }
        *presented = holder;
        Ok(())
    }

    /// Signs a new delegation that binds the current certificate to a higher epoch.
    pub(crate) fn delegate_for(&self, epoch: Epoch) -> Result<(), CertificateError> {
        let (delegate, holder) = &mut *self.delegate.lock().unwrap_or_else(PoisonError::into_inner);
        self.certification.replace_own(holder.delegate(&delegate.mesh, &delegate.node, epoch)?);
        delegate.epoch = epoch;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn load_error_names_the_faulty_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let files = CertificateFiles::new(path("ca.pem"), path("ann.pem"), path("ann.key"));
        let error = files.load().await.map(drop).unwrap_err().to_string();
        assert!(error.contains("ca.pem: cannot read it"), "{error}");
        std::fs::write(path("ca.pem"), "no certificate").unwrap();
        let error = files.load().await.map(drop).unwrap_err().to_string();
        assert!(error.contains("ca.pem: it contains no certificate"), "{error}");
    }
}
