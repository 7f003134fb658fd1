//! The signing, verification and storage of expulsions. The core spreads them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::HAS_FILES;
use peerchannel_runtime::time::sleep;
use peerchannel_security::{CLOCK_SKEW, CertificateFault, Certification, ExpulsionFault, ExpulsionFolder};
use peerchannel_wire::{Expulsion, MemberName, MemberRecord, NodeId, Right};
use tokio::sync::Notify;

use super::env::Env;
use crate::dispatch::Registry;
use crate::platform::{blocking, unix_time};
use crate::types::{CertificateFileError, ExpelError, MeshEvent, log_target};

/// Maximum number of received expulsions that await verification. A neighbor sends dropped ones again on a new link.
const PENDING_MAX: usize = 4 * peerchannel_mesh::EXPULSIONS_MAX;

/// Maximum number of expulsions that the driver verifies or signs again per wakeup, which takes about 5 ms.
const CHECKS_PER_WAKE: usize = 16;

/// How far ahead this node dates an expulsion at most. Others accept a day, which leaves room for slow clocks.
const THROUGH_AHEAD_MAX: Duration = Duration::from_hours(12);

/// Interval at which storing is retried after a failure, such as a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The driver's part in the expulsions of one mesh.
pub(crate) struct Expulsions {
    certification: Certification,
    store: Arc<ExpulsionStore>,
    pending: VecDeque<Expulsion>,
    /// Whether the table has changed since the last search for repetitions began.
    has_new: bool,
    /// The expulsions that the search for repetitions has yet to visit.
    unvisited: Vec<Expulsion>,
    /// For each certificate chain that the search has met, whether its expulsions must be repeated.
    signers: BTreeMap<(Bytes, Vec<Bytes>), bool>,
    /// The names that were reported as expelled only at other nodes.
    disputed: BTreeSet<MemberName>,
}

impl Expulsions {
    pub(crate) fn new(certification: Certification, store: Arc<ExpulsionStore>) -> Self {
        // An earlier run may have stopped in the middle of a search.
        Self {
            certification,
            store,
            pending: Default::default(),
            has_new: true,
            unvisited: Default::default(),
            signers: Default::default(),
            disputed: Default::default(),
        }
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

    /// Searches for repetitions again, because those that this node signed with its former certificate may be refused.
    pub(crate) const fn note_new_certificate(&mut self) {
        self.has_new = true;
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty() || !self.unvisited.is_empty()
    }

    /// Returns whether an accepted expulsion applies to this node's own certificate.
    fn applies_to_self(&self) -> bool {
        self.certification.is_expelled(&self.certification.own())
    }

    /// Verifies and applies some received expulsions, and returns the names of the new ones.
    pub(crate) fn verify_some(&mut self, env: &Env<'_>) -> Vec<MemberName> {
        let batch: Vec<_> = self.pending.drain(..self.pending.len().min(CHECKS_PER_WAKE)).collect();
        let mut names = Vec::new();
        for expulsion in batch {
            match self.apply(env, &expulsion) {
                Ok(is_new) => names.extend(is_new.then_some(expulsion.name)),
                Err(error) => self.report_refusal(expulsion, &error),
            }
        }
        if self.pending.is_empty() {
            self.repeat_some(env);
        }
        names
    }

    fn report_refusal(&mut self, expulsion: Expulsion, error: &ExpelError) {
        let name = expulsion.name.as_str();
        if !matches!(error, ExpelError::Invalid(ExpulsionFault::Signer(CertificateFault::Expelled))) {
            tracing::warn!(target: log_target::CERTIFICATES, name, %error, "an expulsion is ignored");
        } else if !self.certification.has_applied(&expulsion) && !self.disputed.contains(&expulsion.name) {
            // Each new link offers it again.
            tracing::warn!(
                target: log_target::CERTIFICATES,
                name,
                signer = Certification::signer_of(&expulsion).unwrap_or_default().as_str(),
                "a neighbor has accepted an expulsion that this node refuses, because its signer is expelled: \
                 expel the name again so that all members agree, then invite it and its invitees if they should stay"
            );
            if self.disputed.len() == peerchannel_mesh::EXPULSIONS_MAX {
                self.disputed.pop_first();
            }
            self.disputed.insert(expulsion.name);
        }
    }

    /// Expels the certificates of a name that begin by `through`, or else all, and returns the nodes that have it.
    pub(crate) fn expel(
        &mut self,
        env: &Env<'_>,
        name: &MemberName,
        through: Option<u64>,
    ) -> Result<Vec<NodeId>, ExpelError> {
        let is_named = |record: &&MemberRecord| record.facts().name.matches(name.as_str());
        let records: Vec<_> = env.core.with(|core, _| core.records().filter(is_named).cloned().collect());
        let (owners, named): (Vec<_>, Vec<_>) = records.into_iter().partition(Certification::is_owner);
        let own = self.certification.own();
        own.rights().check(Right::Expel).map_err(ExpulsionFault::from)?;
        if named.is_empty() && !owners.is_empty() {
            return Err(ExpelError::Owner);
        }
        if own.rights().is_restricted() && named.iter().any(|record| !record.rights().is_restricted()) {
            return Err(ExpelError::Unrestricted);
        }
        let now = unix_time();
        let mesh = &env.host.info().mesh();
        let expel_through = |this: &mut Self, through: u64| {
            let signer = (
                env.host.info().node(),
                own.clone(),
                now.as_secs().max(through.saturating_sub(CLOCK_SKEW.as_secs())),
            );
            this.apply(env, &Expulsion::new(mesh, (name, through), signer, |bytes| env.identity.sign(bytes)))
        };
        // A name that was invited again has a certificate from just after its earlier expulsion.
        let reinvited = self.certification.expelled_through(name).map_or(0, |through| through + 1);
        let all = reinvited.clamp(now.as_secs(), (now + THROUGH_AHEAD_MAX).as_secs());
        expel_through(self, through.unwrap_or(all))?;
        // A certificate from a CA with a fast clock is accepted before its validity begins.
        if through.is_none()
            && named.iter().any(|record| self.certification.check_record(mesh, record, now).is_ok())
        {
            expel_through(self, (now + CLOCK_SKEW).as_secs())?;
        }
        self.repeat_some(env);
        Ok(named.iter().map(|record| record.facts().node).collect())
    }

    /// Signs some of the expulsions again that a node that lacks them might refuse. Later calls continue the search.
    fn repeat_some(&mut self, env: &Env<'_>) {
        if !self.has_new && self.unvisited.is_empty() {
            return;
        }
        let own = self.certification.own();
        let now = unix_time();
        let mesh = &env.host.info().mesh();
        if std::mem::take(&mut self.has_new) && own.rights().holds(&Right::Expel) && !self.applies_to_self() {
            self.unvisited = env.core.with(|core, _| core.expulsions().cloned().collect());
            self.signers.clear();
        }
        let mut checks = 0;
        while checks < CHECKS_PER_WAKE
            && let Some(expulsion) = self.unvisited.pop()
        {
            let chain = (expulsion.certificate.own().clone(), expulsion.certificate.intermediates().to_vec());
            let is_due = *self.signers.entry(chain).or_insert_with(|| {
                checks += 1;
                self.certification.should_repeat(mesh, &expulsion, now)
            });
            if !is_due {
                continue;
            }
            checks += 1;
            let signer = (env.host.info().node(), own.clone(), now.as_secs());
            if let Err(error) =
                self.add(env, &expulsion.repeated(mesh, signer, |bytes| env.identity.sign(bytes)))
            {
                tracing::warn!(name = expulsion.name.as_str(), %error, "an earlier expulsion cannot be repeated");
            }
        }
    }

    /// Verifies an expulsion, and returns whether it was added to the table.
    fn add(&self, env: &Env<'_>, expulsion: &Expulsion) -> Result<bool, ExpelError> {
        self.certification.check_expulsion(&env.host.info().mesh(), expulsion, unix_time())?;
        let is_new = env.core.with(|core, now| core.add_expulsion(now, expulsion))?;
        if is_new {
            self.certification.expel(expulsion);
            self.store.add(expulsion.clone());
        }
        Ok(is_new)
    }

    /// Adds and enforces an expulsion. Returns `false` if it is known, or only repeats a known one.
    fn apply(&mut self, env: &Env<'_>, expulsion: &Expulsion) -> Result<bool, ExpelError> {
        let was_applied = self.certification.has_applied(expulsion);
        let is_added = self.add(env, expulsion)?;
        self.has_new |= is_added;
        let is_new = is_added && !was_applied;
        if is_new {
            tracing::info!(event = "expulsion", name = expulsion.name.as_str(), "a name is expelled");
            if let Some(roster) = env.roster {
                roster.keys().note_expulsion();
            }
            env.core.with(|core, _| core.require_publisher_records());
            // The request sessions of members that are not in the table must pass admission again.
            env.listeners.expire_sessions();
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
    pub(crate) async fn open(
        folder: Option<ExpulsionFolder>,
    ) -> Result<(Arc<Self>, Vec<Expulsion>), CertificateFileError> {
        let mut stored = Vec::new();
        if let Some(folder) = folder.clone()
            && HAS_FILES
        {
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
        let folder = match &self.folder {
            Some(folder) if HAS_FILES && !self.lock().is_empty() => folder.clone(),
            _ => return Ok(()),
        };
        let store = self.clone();
        let path = folder.path().to_owned();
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
    pub(crate) async fn run(self: Arc<Self>, registry: Arc<Registry>) {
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
