//! [`Replicas`]: which other members have this node's keyring, and the reconciliations that bring them up to date.
//!
//! A node reconciles with each new neighbor, and with all of them after each change. Changes thus flood the mesh, and
//! an idle mesh sends nothing.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel_runtime::time::sleep;
use peerchannel_wire::{Channels, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::Instrument as _;

use super::keys::{Keys, lock};
use super::session::{Reconciled, reconcile};
use crate::host::{Archive, Host};
use crate::replay::SessionError;
use crate::types::{Left, StoredError, StreamError};

/// How long a node waits for the keyring's exchange with a neighbor, before it publishes or leaves without it.
pub(super) const EXCHANGE_WAIT: Duration = Duration::from_secs(2);

/// The bounds of the delay after a failed reconciliation, which doubles.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// Delay between a change and the reconciliations, in which related entries usually follow.
const GATHER: Duration = Duration::from_millis(10);

/// Maximum number of archives whose confirmations are remembered.
const ARCHIVES_MAX: usize = 64;

pub(super) struct Replicas {
    host: Arc<Host>,
    keys: Arc<Keys>,
    /// The latest version of the keyring that another member has. `None` before the first reconciliation.
    reached: watch::Sender<Option<u64>>,
    /// The version that each archive has stored, including this node if it is one.
    deposits: Mutex<BTreeMap<NodeId, u64>>,
    /// The last archive that could not store its keyring, and the cause.
    failure: Mutex<Option<(NodeId, String)>>,
    /// Held by the one caller that contacts archives.
    depositing: tokio::sync::Mutex<()>,
}

impl Replicas {
    pub(super) fn new(host: Arc<Host>, keys: Arc<Keys>) -> Self {
        Self {
            host,
            keys,
            reached: Default::default(),
            deposits: Default::default(),
            failure: Default::default(),
            depositing: Default::default(),
        }
    }

    pub(super) fn has_reconciled(&self) -> bool {
        self.reached.borrow().is_some()
    }

    /// Waits until another member has `version` of the keyring, and this node has had that member's. Cancel safe.
    pub(super) async fn reached(&self, version: u64) {
        let _ = self.reached.subscribe().wait_for(|reached| *reached >= Some(version)).await;
    }

    /// Keeps one task for each neighbor, until the node leaves the mesh.
    pub(super) async fn follow_neighbors(self: Arc<Self>) {
        let mut peers = self.host.watches().peers();
        let mut tasks = JoinSet::new();
        let mut followed = HashMap::new();
        loop {
            peers.mark_unchanged();
            let neighbors = self.host.members().neighbors();
            for (_, task) in followed.extract_if(|node, _| !neighbors.contains(node)) {
                tokio::task::AbortHandle::abort(&task);
            }
            for node in neighbors {
                followed
                    .entry(node)
                    .or_insert_with(|| tasks.spawn(self.clone().follow(node).in_current_span()));
            }
            tokio::select! {
                changed = peers.changed() => if changed.is_err() { return },
                Some(_) = tasks.join_next() => followed.retain(|_, task| !task.is_finished()),
            }
        }
    }

    /// Reconciles with a node after each change, for as long as it is a neighbor.
    async fn follow(self: Arc<Self>, node: NodeId) {
        let mut versions = self.keys.versions();
        let mut expulsions = self.keys.expulsions();
        let mut backoff = BACKOFF_MIN;
        while self.host.members().neighbors().contains(&node) {
            match self.reconcile(node).await {
                Some(version) => {
                    // After an expulsion, this node accepts certificates that it has refused before.
                    tokio::select! {
                        _ = versions.wait_for(|current| *current > version) => {}
                        _ = expulsions.changed() => {}
                    }
                    backoff = BACKOFF_MIN;
                    sleep(GATHER).await;
                }
                None => {
                    sleep(backoff).await;
                    backoff = BACKOFF_MAX.min(2 * backoff);
                }
            }
        }
    }

    async fn reconcile(&self, node: NodeId) -> Option<u64> {
        let version = *self.keys.versions().borrow();
        let result = match reconcile(&self.host, &self.keys, node).await {
            // Release 0.3.0 has a keyring only if the mesh has sealed channels.
            Err(SessionError::Stream(StreamError::NotTaken | StreamError::Unsupported))
                if self.host.info().sealed().is_empty() =>
            {
                return Some(version);
            }
            result => result,
        };
        let log = |error| tracing::debug!(node = %node.short(), %error, "the keyrings are not reconciled");
        let Reconciled { version, failure } = result.map_err(log).ok()?;
        if self.archives().contains(&node) {
            self.note_deposit(node, version, failure);
        }
        self.reached.send_modify(|reached| *reached = Some(version).max(*reached));
        Some(version)
    }

    /// Waits until `copies` archives have stored `version` of the keyring. Cancel safe.
    pub(super) async fn deposit(&self, version: u64, copies: usize) -> Result<(), Left> {
        let is_done = || self.copies(version) >= copies;
        let mut backoff = BACKOFF_MIN;
        while !is_done() {
            if self.host.has_left() {
                return Err(Left);
            }
            let turn = self.depositing.lock().await;
            let current = *self.keys.versions().borrow();
            if self.host.archive().is_some() {
                let failure = self.keys.save().await.err().map(|(_, error)| error.to_string());
                self.note_deposit(self.host.info().node(), current, failure);
            }
            for node in self.archives() {
                if !is_done() && lock(&self.deposits).get(&node) < Some(&version) {
                    self.reconcile(node).await;
                }
            }
            if !is_done() {
                // Other callers would only repeat the attempt.
                sleep(backoff).await;
                backoff = (2 * backoff).min(BACKOFF_MAX / 10);
            }
            drop(turn);
        }
        Ok(())
    }

    /// Returns the error for a [`deposit`](Self::deposit) that has timed out.
    pub(super) fn shortfall(&self, version: u64, wanted: usize) -> StoredError {
        let mut archives = self.archives();
        archives.extend(self.host.archive().map(|_| self.host.info().node()));
        let failure =
            lock(&self.failure).clone().filter(|(node, _)| archives.contains(node)).map(|(node, why)| {
                let name =
                    self.host.members().name_of(node).map_or_else(|| node.short(), |name| name.to_string());
                format!("{name:?} cannot store the message's key: {why}")
            });
        StoredError::TimedOut { stored: self.copies(version), wanted, archives: archives.len(), failure }
    }

    fn copies(&self, version: u64) -> usize {
        lock(&self.deposits).values().filter(|stored| **stored >= version).count()
    }

    fn archives(&self) -> Vec<NodeId> {
        self.host.members().archives().live(&Channels::All).map(Archive::node).collect()
    }

    fn note_deposit(&self, archive: NodeId, version: u64, failure: Option<String>) {
        if let Some(why) = failure {
            *lock(&self.failure) = Some((archive, why));
            return;
        }
        lock(&self.failure).take_if(|(failed, _)| *failed == archive);
        let mut deposits = lock(&self.deposits);
        deposits.entry(archive).and_modify(|known| *known = version.max(*known)).or_insert(version);
        if deposits.len() > ARCHIVES_MAX {
            let oldest = deposits.iter().min_by_key(|(_, version)| **version).map(|(node, _)| *node);
            oldest.map(|node| deposits.remove(&node));
        }
    }
}
