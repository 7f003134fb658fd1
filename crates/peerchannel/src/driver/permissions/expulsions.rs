//! The signing, verification and storage of expulsions. The core spreads them.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::HAS_FILES;
use peerchannel_runtime::time::sleep;
use peerchannel_security::{CLOCK_SKEW, CertificateFault, Certification, ExpulsionFault, ExpulsionFolder};
use peerchannel_wire::{Expulsion, MemberName, MemberRecord, NodeId};
use tokio::sync::Notify;

use crate::dispatch::Registry;
use crate::driver::context::Context;
use crate::platform::{blocking, unix_time};
use crate::types::{CertificateFileError, ExpelError, MeshEvent, log_target};

/// Maximum number of received expulsions that await verification. A neighbor sends dropped ones again on a new link.
const PENDING_MAX: usize = 4 * peerchannel_mesh::EXPULSIONS_MAX;

/// Maximum number of expulsions that the driver verifies per wakeup, which takes about 5 ms.
const CHECKS_PER_WAKE: usize = 16;

/// Interval at which storing is retried after a failure, such as a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The driver's part in the expulsions of one mesh.
pub(crate) struct Expulsions {
    certification: Certification,
    store: Arc<ExpulsionStore>,
    pending: VecDeque<Expulsion>,
}

impl Expulsions {
    pub(crate) const fn new(certification: Certification, store: Arc<ExpulsionStore>) -> Self {
        Self { certification, store, pending: VecDeque::new() }
    }

    pub(crate) const fn store(&self) -> &Arc<ExpulsionStore> {
        &self.store
    }

    pub(crate) fn receive(&mut self, expulsion: Expulsion) {
        if self.pending.len() < PENDING_MAX
            && !self.pending.iter().rev().take(64).any(|other| *other == expulsion)
        {
            self.pending.push_back(expulsion);
        }
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Verifies and applies some received expulsions, and returns the names of the new ones.
    pub(in crate::driver) fn verify_some(&mut self, cx: &Context) -> Vec<MemberName> {
        let batch: Vec<_> = self.pending.drain(..self.pending.len().min(CHECKS_PER_WAKE)).collect();
        let is_new = |expulsion: &Expulsion| {
            self.apply(cx, expulsion).unwrap_or_else(|error| {
                let name = expulsion.name.as_str();
                tracing::warn!(target: log_target::CERTIFICATES, name, %error, "an expulsion is ignored");
                false
            })
        };
        batch.into_iter().filter(is_new).map(|expulsion| expulsion.name).collect()
    }

    /// Expels a name, and returns the nodes that have it.
    pub(in crate::driver) fn expel(
        &self,
        cx: &Context,
        name: &MemberName,
    ) -> Result<Vec<NodeId>, ExpelError> {
        let is_named = |record: &&MemberRecord| record.facts().name.matches(name.as_str());
        let named: Vec<_> = cx.core.with(|core, _| core.records().filter(is_named).cloned().collect());
        let is_exempt = |record: &MemberRecord| !record.rights().is_restricted();
        if self.certification.own().rights().is_restricted() && named.iter().any(is_exempt) {
            self.certification
                .own()
                .rights()
                .check(peerchannel_wire::Right::Expel)
                .map_err(ExpulsionFault::from)?;
            return Err(ExpelError::Unrestricted);
        }
        // A certificate from a CA with a fast clock is accepted before its validity begins.
        let (now, mesh) = (unix_time(), &cx.info.mesh);
        let earlier = self.certification.expelled_through(name).map(|through| through + 1);
        self.sign_and_apply(cx, name, now.as_secs().max(earlier.unwrap_or_default()))?;
        if named.iter().any(|record| self.certification.check_record(mesh, record, now).is_ok()) {
            self.sign_and_apply(cx, name, (now + CLOCK_SKEW).as_secs())?;
        }
        // Nodes that have yet to learn the expelled member's own expulsions would no longer accept them.
        let all: Vec<_> = cx.core.with(|core, _| core.expulsions().cloned().collect());
        let mut signers = BTreeMap::new();
        for expulsion in all {
            let is_orphaned = *signers.entry(expulsion.signer).or_insert_with(|| {
                let checked = self.certification.check_expulsion(mesh, &expulsion, now);
                checked == Err(ExpulsionFault::Signer(CertificateFault::Expelled))
            });
            if is_orphaned && let Err(error) = self.sign_and_apply(cx, &expulsion.name, expulsion.through) {
                tracing::warn!(name = expulsion.name.as_str(), %error, "an earlier expulsion cannot be repeated");
            }
        }
        Ok(named.iter().map(|record| record.facts().node).collect())
    }

    fn sign_and_apply(&self, cx: &Context, name: &MemberName, through: u64) -> Result<bool, ExpelError> {
        let superseded = cx.core.with(|core, _| {
            core.expulsions().filter(|other| other.name == *name).map(|other| other.signed + 1).max()
        });
        let signed = unix_time().as_secs().max(superseded.unwrap_or_default());
        let (signer, identity) =
            ((cx.info.node, self.certification.own(), signed), &cx.node.state().identity);
        self.apply(cx, &Expulsion::new(&cx.info.mesh, (name, through), signer, |bytes| identity.sign(bytes)))
    }

    fn apply(&self, cx: &Context, expulsion: &Expulsion) -> Result<bool, ExpelError> {
        self.certification.check_expulsion(&cx.info.mesh, expulsion, unix_time())?;
        let is_new = cx.core.with(|core, now| core.add_expulsion(now, expulsion))?;
        if is_new {
            tracing::info!(event = "expulsion", name = expulsion.name.as_str(), "a name is expelled");
            self.certification.expel(expulsion);
            cx.core.with(|core, _| core.require_publisher_records());
            // Streams and request sessions of members that are not in the table must pass admission again.
            cx.listeners.expire_sessions();
            self.store.add(expulsion.clone());
        }
        Ok(is_new)
    }
}

/// The accepted expulsions that have yet to be written to this node's folder.
#[derive(Debug, Default)]
pub(crate) struct ExpulsionStore {
    /// `None` if the node has no files.
    folder: Option<ExpulsionFolder>,
    unsaved: Mutex<BTreeMap<(MemberName, bool), Expulsion>>,
    added: Notify,
}

impl ExpulsionStore {
    /// Opens a folder, and returns the expulsions in it.
    pub(in crate::driver) async fn open(
        folder: Option<ExpulsionFolder>,
    ) -> Result<(Arc<Self>, Vec<Expulsion>), CertificateFileError> {
        let mut stored = Vec::new();
        if let Some(folder) = folder.clone().filter(|_| HAS_FILES) {
            let path = folder.path().to_owned();
            let loaded = blocking(move || folder.load()).await.unwrap_or_else(|error| Err((path, error)));
            stored = loaded.map_err(|(path, error)| CertificateFileError::Unreadable { path, error })?;
        }
        Ok((Arc::new(Self { folder, ..Self::default() }), stored))
    }

    fn add(&self, expulsion: Expulsion) {
        if self.folder.is_some() {
            self.lock().insert((expulsion.name.clone(), expulsion.is_unrestricted()), expulsion);
            self.added.notify_one();
        }
    }

    /// Writes the unsaved expulsions. The write continues if the future is dropped.
    pub(crate) async fn flush(self: &Arc<Self>) -> Result<(), (PathBuf, io::Error)> {
        let Some(folder) = self.folder.clone().filter(|_| HAS_FILES && !self.lock().is_empty()) else {
            return Ok(());
        };
        let (store, path) = (self.clone(), folder.path().to_owned());
        let write = move || {
            let unsaved = store.lock().clone();
            unsaved.into_iter().try_for_each(|(key, expulsion)| {
                folder.store(&expulsion)?;
                let mut unsaved = store.lock();
                if unsaved.get(&key) == Some(&expulsion) {
                    unsaved.remove(&key);
                }
                Ok(())
            })
        };
        blocking(write).await.flatten().map_err(|error| (path, error))
    }

    /// Writes expulsions as they are added. Never completes.
    pub(in crate::driver) async fn run(self: Arc<Self>, registry: Arc<Registry>) {
        loop {
            self.added.notified().await;
            let mut is_reported = false;
            while let Err((path, error)) = self.flush().await {
                if !std::mem::replace(&mut is_reported, true) {
                    let error = format!(
                        "{}: expulsions cannot be stored, so a restart forgets them: {error}",
                        path.display()
                    );
                    tracing::warn!(target: log_target::CERTIFICATES, "{error}");
                    registry.event(MeshEvent::CredentialNotSaved { error });
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(MemberName, bool), Expulsion>> {
        self.unsaved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
