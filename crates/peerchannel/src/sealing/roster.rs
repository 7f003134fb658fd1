//! [`Roster`]: everybody that was enrolled in a mesh, and the tasks that replicate the keyring, which lists them.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_security::{
    Keyring, MemberCredential, ReinstateFault, RightsPlan, RosterEntry, SetRightsFault, Standing,
};
use peerchannel_wire::{IssuedCertificates, MemberCertificate, MemberName, Rights, SignedKeyEntry};
use tokio::sync::mpsc;

use super::keys::{Keys, lock};
use super::replicas::{EXCHANGE_WAIT, Replicas};
use super::session;
use crate::host::{Host, Task};
use crate::net::MemberStream;
use crate::types::{RosterStats, log_target};

/// Maximum number of certificates of members that await their entry: more than a complete member table has.
const SEEN_MAX: usize = 16_384;

/// The bounds of the interval between two counts of the members. Standings also change with time.
const COUNT_INTERVAL_MIN: Duration = Duration::from_secs(1);
const COUNT_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The roster of a mesh with member files.
pub(crate) struct Roster {
    host: Arc<Host>,
    keys: Arc<Keys>,
    replicas: Arc<Replicas>,
    /// The keyring's own version at the join. The inviter of this member has the entries up to it.
    joined_version: u64,
    seen: mpsc::Sender<Arc<MemberCertificate>>,
    /// Taken by [`add_seen`](Self::add_seen).
    unadded: Mutex<Option<mpsc::Receiver<Arc<MemberCertificate>>>>,
    /// The driver reads it without waiting for the keyring.
    stats: Mutex<RosterStats>,
    /// Whether a caller has waited for the first exchange. Neighbors of release 0.3.0 never make one.
    has_waited: AtomicBool,
}

impl Roster {
    pub(crate) fn new(host: Arc<Host>, keys: Arc<Keys>) -> Self {
        let (seen, unadded) = mpsc::channel(SEEN_MAX);
        Self {
            replicas: Arc::new(Replicas::new(host.clone(), keys.clone())),
            joined_version: keys.with(|keyring, _| keyring.own_version()),
            seen,
            unadded: Mutex::new(Some(unadded)),
            stats: Mutex::new(count(&keys)),
            has_waited: AtomicBool::new(false),
            host,
            keys,
        }
    }

    /// Returns the background tasks. `sessions` are those that other members open.
    pub(crate) fn tasks(self: &Arc<Self>, sessions: mpsc::Receiver<MemberStream>) -> [Task; 6] {
        [
            Box::pin(session::serve(self.keys.clone(), sessions)),
            Box::pin(self.keys.clone().save_changes(self.host.clone())),
            Box::pin(self.replicas.clone().follow_neighbors()),
            Box::pin(self.clone().add_seen()),
            Box::pin(self.clone().add_renewals()),
            Box::pin(self.clone().count_members()),
        ]
    }

    pub(crate) const fn keys(&self) -> &Arc<Keys> {
        &self.keys
    }

    pub(super) const fn replicas(&self) -> &Arc<Replicas> {
        &self.replicas
    }

    pub(crate) fn stats(&self) -> RosterStats {
        *lock(&self.stats)
    }

    /// Lists the members, after a neighbor's keyring if there is one. Cancel safe.
    pub(crate) async fn entries(&self) -> Vec<RosterEntry> {
        self.await_exchange().await;
        self.mark_online(self.keys.with(|keyring, now| keyring.roster(now)))
    }

    /// Returns whether this copy is known to list everybody. Cancel safe.
    pub(crate) async fn is_complete(&self) -> bool {
        let is_owner_online = self.entries().await.iter().any(|entry| entry.is_owner && entry.is_online);
        is_owner_online
            && self.replicas.has_reconciled()
            && self.keys.with(|keyring, _| keyring.is_owners_roster_complete())
    }

    /// Lists the members to which an expulsion of `name` by this member would apply.
    pub(crate) fn affected_by(&self, name: &MemberName) -> Vec<RosterEntry> {
        self.mark_online(self.keys.with(|keyring, now| keyring.affected_by(name, now)))
    }

    pub(crate) fn would_expel_itself(&self, name: &MemberName) -> bool {
        self.keys.with(|keyring, _| keyring.would_expel_itself(name))
    }

    /// Lists the members of a name.
    pub(crate) fn named(&self, name: &MemberName) -> Vec<RosterEntry> {
        let mut entries = self.keys.with(|keyring, now| keyring.roster(now));
        entries.retain(|entry| entry.name.matches(name.as_str()));
        entries
    }

    /// Waits briefly for the first exchange with a neighbor, if there is one. Cancel safe.
    pub(crate) async fn await_exchange(&self) {
        if self.host.is_online() && !self.has_waited.load(Ordering::Relaxed) {
            let _ = timeout(EXCHANGE_WAIT, self.replicas.reached(0)).await;
            self.has_waited.store(true, Ordering::Relaxed);
        }
    }

    fn mark_online(&self, mut entries: Vec<RosterEntry>) -> Vec<RosterEntry> {
        let mut online = BTreeSet::from([self.host.info().name().normalized()]);
        online.extend(self.host.members().select_alive(|record| Some(record.facts().name.normalized())));
        for entry in &mut entries {
            entry.is_online = entry.standing.is_active() && online.contains(&entry.name);
        }
        entries
    }

    /// Adds a member that this one has just enrolled, and returns the entries to send it.
    pub(crate) async fn welcome(&self, chain: &[Bytes]) -> Vec<Bytes> {
        let entries = self.keys.with(|it, now| it.welcome(chain, IssuedCertificates::KEYRING_MAX, now));
        // The background task reports a failure, and the newcomer stores the entries too.
        let _ = self.keys.save().await;
        entries.unwrap_or_default()
    }

    /// Adds certificates for members whose inviter was expelled, or for none of them.
    pub(crate) fn reinstate(
        &self,
        credential: &MemberCredential,
        names: &[MemberName],
    ) -> Result<(), (MemberName, ReinstateFault)> {
        self.keys.with(|keyring, now| keyring.reinstate(credential, names, now))
    }

    /// Issues the certificates for a change of rights, unless the member has them.
    pub(crate) fn plan_rights(
        &self,
        credential: &MemberCredential,
        name: &MemberName,
        rights: &Rights,
    ) -> Result<Option<RightsPlan>, SetRightsFault> {
        self.keys.with(|keyring, now| keyring.plan_rights(credential, name, rights, now))
    }

    pub(crate) fn add_planned(&self, plan: &RightsPlan) {
        self.keys.with(|keyring, now| keyring.add_planned(plan, now));
    }

    /// Waits until a neighbor has this member's entries, and this member that neighbor's. Cancel safe.
    pub(crate) async fn exchanged(&self) {
        self.replicas.reached(self.keys.with(|keyring, _| keyring.own_version())).await;
    }

    pub(crate) async fn save(&self) -> Result<(), (PathBuf, io::Error)> {
        self.keys.save().await
    }

    /// Returns whether this member has added entries since it joined.
    pub(crate) fn has_added(&self) -> bool {
        self.keys.with(|keyring, _| keyring.own_version()) > self.joined_version
    }

    /// Passes this member's entries to a neighbor before it leaves. Cancel safe.
    pub(crate) async fn hand_over(&self) {
        if timeout(EXCHANGE_WAIT, self.exchanged()).await.is_err() {
            tracing::warn!(
                target: log_target::CERTIFICATES,
                "no neighbor has taken this member's changes of the roster, which release 0.3.0 cannot: they spread \
                 when this member next connects to a newer one"
            );
        }
    }

    /// Adds a member that is online. Release 0.3.0 adds itself only in a mesh with sealed channels, and there an
    /// entry must not overtake its grants.
    pub(crate) fn note_seen(&self, certificate: &Arc<MemberCertificate>) {
        if self.host.info().sealed().is_empty() {
            let _ = self.seen.try_send(certificate.clone());
        }
    }

    async fn add_seen(self: Arc<Self>) {
        let Some(mut unadded) = lock(&self.unadded).take() else { return };
        while let Some(certificate) = unadded.recv().await {
            let chain = std::iter::once(certificate.own()).chain(certificate.intermediates()).cloned();
            let entry = SignedKeyEntry::member(chain.collect());
            if let Err(fault) = self.keys.with(|keyring, now| keyring.insert(&entry.encoded, now)) {
                tracing::debug!(%fault, "a member is not added to the roster");
            }
        }
    }

    async fn add_renewals(self: Arc<Self>) {
        let Some(mut renewals) = self.host.info().member().map(|member| member.changes()) else { return };
        while renewals.changed().await.is_ok() {
            let credential = renewals.borrow_and_update().clone();
            self.keys.renew(&credential);
        }
    }

    async fn count_members(self: Arc<Self>) {
        let mut versions = self.keys.versions();
        let mut revisions = self.keys.revisions();
        loop {
            tokio::select! {
                _ = versions.changed() => {}
                _ = revisions.changed() => {}
                () = sleep(COUNT_INTERVAL_MAX) => {}
            }
            *lock(&self.stats) = count(&self.keys);
            sleep(COUNT_INTERVAL_MIN).await;
        }
    }
}

fn count(keys: &Keys) -> RosterStats {
    let rights_changes = keys.with(Keyring::rights_changes) as u64;
    let mut stats = RosterStats { rights_changes, ..RosterStats::default() };
    let entries = keys.with(|keyring, now| keyring.roster(now));
    let active: BTreeSet<_> =
        entries.iter().filter(|it| it.standing.is_active()).map(|it| &it.name).collect();
    for entry in &entries {
        stats.active += u64::from(entry.standing.is_active());
        stats.expiring += u64::from(entry.standing == Standing::Expiring);
        stats.expired += u64::from(entry.standing == Standing::Expired && !active.contains(&entry.name));
    }
    stats
}
