//! Validation of members' certificates: on arrival, at expiry, and whenever the certificate files change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use peerchannel_mesh::{Input, JobId, Node};
use peerchannel_runtime::time::Instant;
use peerchannel_security::{CLOCK_SKEW, CertificateError, CertificateFault};
use peerchannel_transport::Ticks;
use peerchannel_wire::{
    Epoch, Expulsion, MemberCertificate, MemberName, MemberRecord, NodeId, PublisherRecord,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::certificate_files::Reloader;
use super::env::Env;
use super::expulsions::{ExpulsionStore, Expulsions};
use super::own::OwnStanding;
use crate::host::MeshInfo;
use crate::net::ExpulsionProof;
use crate::platform::{unix_time, wall_ms};
use crate::types::{CertificateRefusal, ExpelError, MeshEvent};

/// Maximum number of member certificates that the driver revalidates per wakeup. The limit corresponds to
/// about 5 ms of extra work (a guess).
const RECHECKS_PER_WAKE: usize = 32;

/// Maximum interval between checks for expired certificates. It bounds how late an expiry is noticed after a
/// jump of the wall clock.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Delay before rechecking a certificate that is still accepted at its expiry time. Certificate times have a
/// resolution of one second.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Number of extra entries allowed in the table of certificate expiry times before it is rebuilt. The slack
/// absorbs member churn, so that rebuilds are rare (a guess).
const EXPIRIES_SPARE: usize = 1024;

/// The time at which this node stops accepting each member's certificate, as a duration since the Unix epoch.
#[derive(Debug, Default)]
struct Expiries {
    // Invariant: both collections hold the same pairs.
    by_node: BTreeMap<NodeId, Duration>,
    by_time: BTreeSet<(Duration, NodeId)>,
}

impl Expiries {
    fn set(&mut self, node: NodeId, expiry: Duration) {
        if let Some(previous) = self.by_node.insert(node, expiry) {
            self.by_time.remove(&(previous, node));
        }
        self.by_time.insert((expiry, node));
    }

    fn first(&self) -> Option<Duration> {
        self.by_time.first().map(|(expiry, _)| *expiry)
    }

    /// Removes and returns a member whose certificate has expired by `now`.
    fn take_due(&mut self, now: Duration) -> Option<NodeId> {
        if self.first()? > now {
            return None;
        }
        let (_, node) = self.by_time.pop_first()?;
        self.by_node.remove(&node);
        Some(node)
    }

    fn len(&self) -> usize {
        self.by_node.len()
    }
}

/// This node's certificate in one mesh, and the schedule for revalidating those of other members.
pub(crate) struct Certificates {
    reloader: Arc<Reloader>,
    changes: watch::Receiver<u64>,
    /// Member records that await revalidation. The queue holds at most the member table, plus the records
    /// that expired in the meantime.
    rechecks: VecDeque<MemberRecord>,
    /// Number of member records whose certificates may still be revalidated in the driver's current wakeup.
    budget: usize,
    /// The certificate in this node's member record.
    own: Arc<MemberCertificate>,
    expulsions: Expulsions,
    standing: OwnStanding,
    /// The entry of the keyring that came with the last proof of this node's expulsion.
    offered: watch::Sender<Option<Bytes>>,
    expiries: Expiries,
    /// Size above which `expiries` is rebuilt by revalidating all members.
    expiries_max: usize,
    /// The task that polls the certificate files, which is aborted on drop.
    _watcher: JoinSet<()>,
}

impl Certificates {
    pub(crate) fn new(
        info: &MeshInfo,
        reloader: Arc<Reloader>,
        store: Arc<ExpulsionStore>,
        ticks: Ticks,
    ) -> Self {
        let mut watcher = JoinSet::new();
        watcher.spawn(reloader.clone().watch(ticks));
        Self {
            changes: reloader.changes(),
            own: reloader.certification().own(),
            expulsions: Expulsions::new(reloader.certification().clone(), store),
            standing: OwnStanding::new(reloader.certification().clone(), info.member().is_some()),
            offered: watch::Sender::new(None),
            reloader,
            rechecks: VecDeque::new(),
            budget: 0,

            expiries: Expiries::default(),
            expiries_max: EXPIRIES_SPARE,
            _watcher: watcher,
        }
    }

    /// Validates the certificate in a correctly signed member record. Returns the result of `job` for the core.
    pub(crate) fn verify_member(&mut self, env: &Env<'_>, job: JobId, record: &MemberRecord) -> Input {
        let Err(fault) = self.validate(env, record) else { return Input::Verified { job, valid: true } };
        let node = record.facts().node;
        tracing::debug!(node = %node.short(), %fault, "the record of a member is not accepted");
        // The forwarder is at fault only if every node would have detected the problem.
        if fault.is_plain() { Input::Verified { job, valid: false } } else { Input::Unwelcome { job } }
    }

    /// Applies reloaded certificate files. Passes this node's certificate to the core if it was renewed, and
    /// queues all members for revalidation.
    pub(crate) fn apply_reload(&mut self, env: &Env<'_>) {
        let own = self.reloader.certification().own();
        if !Arc::ptr_eq(&own, &self.own) {
            self.own = own.clone();
            env.core.with(|core, now| core.set_certificate(now, own));
            if self.standing.update() {
                env.core.with(Node::refresh);
            }
            if env.roster.is_some() {
                self.expulsions.note_new_certificate();
            }
        }
        self.queue_all(env);
    }

    /// Queues the members whose certificates have expired, and resets the number of revalidations that
    /// [`next_expelled`](Self::next_expelled) may perform. The driver calls this once per wakeup.
    pub(crate) fn start_rechecks(&mut self, env: &Env<'_>) {
        self.budget = RECHECKS_PER_WAKE;
        let expelled = self.expulsions.verify_some(env);
        if !expelled.is_empty() {
            self.standing.update();
            return self.queue_expelled(env, &expelled);
        }
        if self.expiries.len() > self.expiries_max {
            return self.queue_all(env);
        }
        // Only the expired members: each member chooses its expiry, and must not be able to force a full pass.
        let now = unix_time();
        while let Some(node) = self.expiries.take_due(now) {
            self.rechecks.extend(env.core.with(|core, _| core.record_of(node).cloned()));
        }
    }

    /// Revalidates the certificates of queued members, up to the limit per wakeup. Returns the first member
    /// whose certificate is no longer accepted, and reports its expulsion to the application.
    pub(crate) fn next_expelled(&mut self, env: &Env<'_>) -> Option<NodeId> {
        loop {
            self.budget = self.budget.checked_sub(1)?;
            let record = self.rechecks.pop_front()?;
            let Err(fault) = self.validate(env, &record) else { continue };
            let node = record.facts().node;
            let name = record.facts().name.clone();
            // The member may have presented a renewed certificate since it was queued.
            if !env.core.with(|core, _| core.record_of(node) == Some(&record)) {
                continue;
            }
            let is_replaced = fault == CertificateFault::Expelled && has_successor(env, &record);
            if env.core.with(|core, _| core.is_there(node)) && !is_replaced {
                tracing::info!(node = %node.short(), %fault, "a member is expelled");
                let reason = CertificateRefusal::from(&fault);
                env.host.registry().event(MeshEvent::Expelled { node, name, reason });
            }
            return Some(node);
        }
    }

    /// Warns of this node's own expiry. Returns the cause once, when it must leave because of that or an expulsion.
    pub(crate) fn take_departure(&mut self, env: &Env<'_>) -> Option<CertificateRefusal> {
        self.standing.poll(env)
    }

    /// Gives a warning of this node's own expiry that a short run would otherwise miss.
    pub(crate) fn warn_before_leaving(&mut self, env: &Env<'_>) {
        self.standing.update();
        self.standing.warn(env);
    }

    /// Takes the verified proof with which another member has refused this one.
    pub(crate) fn receive_proof(&mut self, proof: ExpulsionProof) {
        self.expulsions.receive(proof.expulsion);
        if proof.reinstatement.is_some() {
            self.offered.send_replace(proof.reinstatement);
        }
    }

    /// Returns a receiver of the reinstatements that come with refusals.
    pub(crate) fn offers(&self) -> watch::Receiver<Option<Bytes>> {
        self.offered.subscribe()
    }

    pub(crate) fn receive_expulsion(&mut self, expulsion: Expulsion) {
        self.expulsions.receive(expulsion);
    }

    /// Expels a name. [`next_expelled`](Self::next_expelled) then yields its nodes.
    pub(crate) fn expel(
        &mut self,
        env: &Env<'_>,
        name: &MemberName,
        through: Option<u64>,
    ) -> Result<(Vec<NodeId>, Arc<ExpulsionStore>), ExpelError> {
        let nodes = self.expulsions.expel(env, name, through)?;
        self.budget = RECHECKS_PER_WAKE;
        self.queue_expelled(env, std::slice::from_ref(name));
        Ok((nodes, self.expulsion_store().clone()))
    }

    pub(crate) const fn expulsion_store(&self) -> &Arc<ExpulsionStore> {
        self.expulsions.store()
    }

    /// Queues the members with these names first, and then all others, which those may have invited.
    fn queue_expelled(&mut self, env: &Env<'_>, names: &[MemberName]) {
        self.queue_all(env);
        let is_named =
            |record: &MemberRecord| names.iter().any(|name| record.facts().name.matches(name.as_str()));
        self.rechecks.make_contiguous().sort_by_cached_key(|record| !is_named(record));
    }

    /// Signs a new delegation that binds this node's certificate to a higher epoch, and uses it from now on.
    pub(crate) fn delegate_for(&mut self, epoch: Epoch) -> Result<Arc<MemberCertificate>, CertificateError> {
        self.reloader.delegate_for(epoch)?;
        self.own = self.reloader.certification().own();
        Ok(self.own())
    }

    /// Returns the certificate for this node's member record.
    pub(super) fn own(&self) -> Arc<MemberCertificate> {
        self.own.clone()
    }

    /// Returns when this node's certificate expires.
    pub(crate) fn expiry(&self) -> Option<SystemTime> {
        UNIX_EPOCH.checked_add(Duration::from_secs(self.own.delegation().expires))
    }

    pub(crate) fn reloader(&self) -> Arc<Reloader> {
        self.reloader.clone()
    }

    /// Returns a receiver that is notified when the certificate files change.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// Returns when members need to be revalidated next.
    pub(crate) fn due(&self) -> Instant {
        let now = Instant::now();
        if self.rechecks.is_empty() && !self.expulsions.has_pending() {
            let expiry = self.expiries.first().unwrap_or(Duration::MAX);
            let check = now + expiry.saturating_sub(unix_time()).min(CHECK_INTERVAL_MAX);
            self.standing.due().map_or(check, |due| due.min(check))
        } else {
            now
        }
    }

    /// Queues all members for revalidation, neighbors first.
    fn queue_all(&mut self, env: &Env<'_>) {
        self.expiries = Expiries::default();
        self.rechecks = env.core.with(|core, _| core.records().cloned().collect());
        self.expiries_max = 2 * self.rechecks.len() + EXPIRIES_SPARE;
        let neighbors: Vec<NodeId> =
            env.core.with(|core, _| core.neighbors().map(|neighbor| neighbor.node).collect());
        self.rechecks.make_contiguous().sort_by_key(|record| !neighbors.contains(&record.facts().node));
    }

    /// Checks the certificate in a member record against the trusted CAs and the application's admission
    /// rule. Also schedules a recheck for the time when the certificate expires.
    fn validate(&mut self, env: &Env<'_>, record: &MemberRecord) -> Result<(), CertificateFault> {
        let certification = self.reloader.certification();
        let now = unix_time();
        let node = record.facts().node;
        let certified = certification.check_record(&env.host.info().mesh(), record, now)?;
        if certification.has_restricted() {
            env.core.with(|core, _| core.require_publisher_records());
        }
        env.host
            .trust()
            .former_records()
            .insert(PublisherRecord { record: record.clone(), seen_ms: wall_ms() });
        self.expiries.set(node, certified.expires.saturating_add(CLOCK_SKEW).max(now + RECHECK_DELAY));
        if let (Some(roster), Some(certificate)) = (env.roster, &record.facts().certificate) {
            roster.note_seen(certificate);
        }
        if !env.host.trust().admits(node, certified.name) {
            return Err(CertificateFault::Declined);
        }
        Ok(())
    }
}

/// Returns whether the roster has a new certificate for an expelled member, which will therefore be back in a moment.
fn has_successor(env: &Env<'_>, record: &MemberRecord) -> bool {
    let (Some(roster), Some(shown)) = (env.roster, &record.facts().certificate) else { return false };
    roster.keys().reinstatement(shown).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_rechecked_once_at_its_latest_certificate_expiry() {
        let (ann, bob) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let second = Duration::from_secs;
        let mut expiries = Expiries::default();
        expiries.set(bob, second(5));
        // Repeated delegations of one member use no additional memory.
        for expiry in 1..100 {
            expiries.set(ann, second(expiry));
        }
        assert_eq!((expiries.by_node.len(), expiries.by_time.len()), (2, 2));
        assert_eq!((expiries.take_due(second(4)), expiries.first()), (None, Some(second(5))));
        assert_eq!([expiries.take_due(second(50)), expiries.take_due(second(50))], [Some(bob), None]);
        assert_eq!([expiries.take_due(second(99)), expiries.take_due(second(99))], [Some(ann), None]);
        assert!(expiries.by_node.is_empty() && expiries.by_time.is_empty());
    }
}
