//! Judging the certificates of members: when they come, and again when that may end otherwise.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel_mesh::{Input, JobId};
use peerchannel_security::{
    AdmissionRule, Applicant, CLOCK_SKEW, CertificateError, CertificateFault, verify,
};
use peerchannel_wire::{Epoch, MemberCertificate, MemberRecord, MeshId, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Driver;
use super::certificate_files::Reloader;
use crate::platform::unix_time;
use crate::types::{CertificateRefusal, MeshEvent};

/// Members judged anew per wake, beside all other work: about 5 ms (a guess).
const JUDGED_PER_WAKE: usize = 32;

/// How late it may be noticed that a certificate ended, if the clock was set meanwhile.
const LOOK_AT_LEAST: Duration = Duration::from_secs(60);

/// A certificate that is still accepted when it should have ended is looked at again after this:
/// certificates know no fractions of a second.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Nodes whose ends are remembered beyond those with a record. A guess: some come and go.
const ENDS_SPARE: usize = 1024;

/// When the certificates of members end for this node, in time since 1970.
#[derive(Debug, Default)]
struct Ends {
    // Invariant: the two say the same.
    of: BTreeMap<NodeId, Duration>,
    order: BTreeSet<(Duration, NodeId)>,
}

impl Ends {
    fn set(&mut self, node: NodeId, end: Duration) {
        if let Some(before) = self.of.insert(node, end) {
            self.order.remove(&(before, node));
        }
        self.order.insert((end, node));
    }

    fn first(&self) -> Option<Duration> {
        self.order.first().map(|(end, _)| *end)
    }

    /// The next one that is to be judged again now.
    fn take_due(&mut self, now: Duration) -> Option<NodeId> {
        if self.first()? > now {
            return None;
        }
        let (_, node) = self.order.pop_first()?;
        self.of.remove(&node);
        Some(node)
    }
}

/// The certificates of one mesh.
pub(super) struct Certificates {
    pub(super) reloader: Arc<Reloader>,
    changes: watch::Receiver<u64>,
    // Members to be judged anew: at most the member table, and those whose time came meanwhile.
    again: VecDeque<MemberRecord>,
    // What this node's record has.
    own: Arc<MemberCertificate>,
    ends: Ends,
    // More ends are not remembered: then all members are judged again.
    ends_max: usize,
    // Looks at the files; ends with this.
    _watching: JoinSet<()>,
}

impl Certificates {
    pub(super) fn new(reloader: Arc<Reloader>) -> Self {
        let mut watching = JoinSet::new();
        watching.spawn(reloader.clone().watch());
        let (changes, own) = (reloader.changes(), reloader.certification().own());
        let (again, ends) = (VecDeque::new(), Ends::default());
        Self { reloader, changes, again, own, ends, ends_max: ENDS_SPARE, _watching: watching }
    }

    /// What this node's record is to have.
    pub(super) fn own(&self) -> Arc<MemberCertificate> {
        self.own.clone()
    }

    /// When this node's own certificate expires.
    pub(super) fn expiry(&self) -> Option<SystemTime> {
        UNIX_EPOCH.checked_add(Duration::from_secs(self.own.delegation().expires))
    }

    /// Replaces it by one that is delegated for a higher epoch.
    pub(super) fn delegate_for(&mut self, epoch: Epoch) -> Result<Arc<MemberCertificate>, CertificateError> {
        self.reloader.delegate_for(epoch)?;
        self.own = self.reloader.certification().own();
        Ok(self.own())
    }

    /// Changes with the files.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// When to judge members again.
    pub(super) fn due(&self) -> Instant {
        let now = Instant::now();
        if self.again.is_empty() {
            let end = self.ends.first().unwrap_or(Duration::MAX);
            now + end.saturating_sub(unix_time()).min(LOOK_AT_LEAST)
        } else {
            now
        }
    }

    fn judge(
        &mut self,
        record: &MemberRecord,
        mesh: &MeshId,
        rule: Option<&AdmissionRule>,
    ) -> Result<(), CertificateFault> {
        let authorities = self.reloader.certification().authorities();
        let (now, node) = (unix_time(), record.facts().node);
        let certified = authorities.check_record(mesh, record, now)?;
        self.ends.set(node, certified.expires.saturating_add(CLOCK_SKEW).max(now + LOOK_AGAIN));
        let applicant = Applicant::new(node, Some(certified.name));
        if rule.is_some_and(|rule| !rule.admits(&applicant)) {
            return Err(CertificateFault::Declined);
        }
        Ok(())
    }
}

impl Driver {
    /// Answers an order to verify a member record.
    pub(super) fn verify_member(&mut self, job: JobId, record: &MemberRecord) -> Input {
        let (mesh, node) = (self.info.mesh, record.facts().node);
        if !verify(&node, record.transcript(&mesh).as_bytes(), record.signature()) {
            return Input::Verified { job, valid: false };
        }
        let rule = self.entry.admission.rule();
        match self.certificates.as_mut().map(|certificates| certificates.judge(record, &mesh, rule)) {
            None | Some(Ok(())) => Input::Verified { job, valid: true },
            Some(Err(fault)) => {
                tracing::debug!(node = %node.short(), %fault, "the record of a member is not accepted");
                // Whoever passed it on should have noticed, or could not know.
                if fault.is_plain() {
                    Input::Verified { job, valid: false }
                } else {
                    Input::Unwelcome { job }
                }
            }
        }
    }

    /// The files have changed: this node may have another certificate, and others none.
    pub(super) fn certificates_changed(&mut self) {
        let Some(certificates) = &mut self.certificates else { return };
        let own = certificates.reloader.certification().own();
        if !Arc::ptr_eq(&own, &certificates.own) {
            certificates.own = own.clone();
            self.core.with(|core, now| core.set_certificate(now, own));
        }
        self.judge_all_again();
        self.drain();
    }

    fn judge_all_again(&mut self) {
        let Some(certificates) = &mut self.certificates else { return };
        certificates.ends = Ends::default();
        certificates.again = self.core.with(|core, _| core.records().cloned().collect());
        certificates.ends_max = 2 * certificates.again.len() + ENDS_SPARE;
        // Those first to whom there is a link.
        let neighbors: Vec<NodeId> =
            self.core.with(|core, _| core.neighbors().map(|neighbor| neighbor.node).collect());
        let linked = |record: &MemberRecord| neighbors.contains(&record.facts().node);
        certificates.again.make_contiguous().sort_by_key(|record| !linked(record));
    }

    /// Expels members whose certificates ended or were revoked.
    pub(super) fn judge_some_again(&mut self) {
        let Some(certificates) = &mut self.certificates else { return };
        if certificates.ends.of.len() > certificates.ends_max {
            self.judge_all_again();
        } else {
            // These alone: a member decides when its delegations end.
            let now = unix_time();
            while let Some(node) = certificates.ends.take_due(now) {
                certificates.again.extend(self.core.with(|core, _| core.record_of(node).cloned()));
            }
        }
        let mesh = self.info.mesh;
        for _ in 0..JUDGED_PER_WAKE {
            let Some(certificates) = &mut self.certificates else { return };
            let Some(record) = certificates.again.pop_front() else { return };
            if let Err(fault) = certificates.judge(&record, &mesh, self.entry.admission.rule()) {
                let (node, name) = (record.facts().node, record.facts().name.clone());
                // It may have shown a renewed one since.
                if !self.core.with(|core, _| core.record_of(node) == Some(&record)) {
                    continue;
                }
                if self.core.with(|core, _| core.is_there(node)) {
                    tracing::info!(node = %node.short(), %fault, "a member is expelled");
                    let reason = CertificateRefusal::from(&fault);
                    self.registry.event(MeshEvent::Expelled { node, name, reason });
                }
                self.feed(Input::Expelled { node });
                self.end_connection(node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_is_due_once_and_by_its_latest_end() {
        let (ann, bob) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let second = Duration::from_secs;
        let mut ends = Ends::default();
        ends.set(bob, second(5));
        // It has a new delegation each time, and costs no more for it.
        for end in 1..100 {
            ends.set(ann, second(end));
        }
        assert_eq!((ends.of.len(), ends.order.len()), (2, 2));
        assert_eq!((ends.take_due(second(4)), ends.first()), (None, Some(second(5))));
        assert_eq!([ends.take_due(second(50)), ends.take_due(second(50))], [Some(bob), None]);
        assert_eq!([ends.take_due(second(99)), ends.take_due(second(99))], [Some(ann), None]);
        assert!(ends.of.is_empty() && ends.order.is_empty());
    }
}
