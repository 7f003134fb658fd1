//! A member's own certificate, its trusted CAs and the expelled names, which change at run time. A mesh's admission
//! handshakes and its member table share them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use peerchannel_wire::{Expulsion, MemberCertificate, MemberName, MemberRecord, MeshId, NodeId, Right};

use super::expelled::{Expelled, ExpulsionFault};
use super::expiry::Expiry;
use super::terms::{Lineage, is_owner};
use super::{Authorities, CLOCK_SKEW, CertificateFault, Certified};
use crate::verify;

/// How far ahead of this node's clock an expulsion may be dated, in seconds.
pub(crate) const DATED_AHEAD_MAX: u64 = 24 * 3600;

/// A member's own certificate and the CAs by which it verifies peers. Clones share the state, so a
/// replacement applies to all later admissions.
#[derive(Debug, Clone)]
pub struct Certification(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    own: RwLock<Arc<MemberCertificate>>,
    authorities: RwLock<Arc<Authorities>>,
    expelled: RwLock<Expelled>,
    /// The last applied expulsion of each name and scope, which proves it to the members that it expels.
    proofs: RwLock<BTreeMap<(MemberName, bool), Expulsion>>,
    expulsion_count: AtomicU64,
    has_restricted: AtomicBool,
    refuses_restricted: AtomicBool,
}

impl Certification {
    /// Creates a `Certification` from this node's certificate and the trusted CAs. `own` must authorize this
    /// node for the mesh and for the node's current epoch.
    #[must_use]
    pub fn new(own: MemberCertificate, authorities: Authorities) -> Self {
        Self(Arc::new(Shared {
            has_restricted: own.rights().is_restricted().into(),
            own: RwLock::new(Arc::new(own)),
            authorities: RwLock::new(Arc::new(authorities)),
            expelled: RwLock::default(),
            proofs: RwLock::default(),
            expulsion_count: AtomicU64::new(0),
            refuses_restricted: AtomicBool::new(false),
        }))
    }

    /// Verifies a certificate like [`Authorities::check`], and checks that it is not expelled.
    ///
    /// # Errors
    /// [`CertificateFault`] if the certificate does not make the node a member.
    pub fn check(
        &self,
        mesh: &MeshId,
        node: &NodeId,
        shown: &MemberCertificate,
        now: Duration,
    ) -> Result<Certified, CertificateFault> {
        let (certified, lineage) = self.authorities().check_with_lineage(mesh, node, shown, now)?;
        self.accept(&lineage, shown.rights().is_restricted()).map(|()| certified)
    }

    /// Verifies a member record like [`Authorities::check_record`], and checks that it is not expelled.
    ///
    /// # Errors
    /// [`CertificateFault`] if the certificate does not make the node a member.
    pub fn check_record(
        &self,
        mesh: &MeshId,
        record: &MemberRecord,
        now: Duration,
    ) -> Result<Certified, CertificateFault> {
        let (certified, lineage) = self.authorities().check_record_with_lineage(mesh, record, now)?;
        self.accept(&lineage, record.rights().is_restricted()).map(|()| certified)
    }

    fn accept(&self, lineage: &Lineage, is_restricted: bool) -> Result<(), CertificateFault> {
        if is_restricted && self.0.refuses_restricted.load(Ordering::Relaxed) {
            return Err(CertificateFault::BadRights(
                "this node cannot enforce them without signatures".to_owned(),
            ));
        }
        if is_restricted {
            self.expect_restricted();
        }
        if self.expelled().applies_to(lineage) { Err(CertificateFault::Expelled) } else { Ok(()) }
    }

    /// Verifies an expulsion that another node has sent, or that this one is about to send.
    ///
    /// # Errors
    /// [`ExpulsionFault`] if it must be ignored.
    pub fn check_expulsion(
        &self,
        mesh: &MeshId,
        expulsion: &Expulsion,
        now: Duration,
    ) -> Result<(), ExpulsionFault> {
        let Expulsion { signer, certificate, signed, through, signature, .. } = expulsion;
        certificate.rights().check(Right::Expel)?;
        if *signed > now.as_secs() + DATED_AHEAD_MAX {
            return Err(ExpulsionFault::Premature);
        }
        if *through > signed + CLOCK_SKEW.as_secs() {
            return Err(ExpulsionFault::Backdated);
        }
        if !verify(signer, expulsion.transcript(mesh).as_bytes(), signature) {
            return Err(ExpulsionFault::Signature);
        }
        let signed = now.min(Duration::from_secs(*signed));
        let (_, lineage) = self.authorities().check_with_lineage(mesh, signer, certificate, signed)?;
        if self.expelled().applies_to(&lineage) {
            return Err(CertificateFault::Expelled.into());
        }
        if Expelled::by(expulsion).applies_to(&lineage) { Err(ExpulsionFault::Oneself) } else { Ok(()) }
    }

    /// Returns whether this node should sign an accepted expulsion again, so that the nodes that lack it will accept it.
    ///
    /// They refuse that of an expelled or revoked signer. The owner repeats every expulsion, because it may be the only
    /// signer that they trust: an expelled member can reach them first, and expel all others.
    #[must_use]
    pub fn should_repeat(&self, mesh: &MeshId, expulsion: &Expulsion, now: Duration) -> bool {
        use CertificateFault::{Expelled, Revoked};
        (is_owner(&self.own()) && !is_owner(&expulsion.certificate))
            || matches!(
                self.check_expulsion(mesh, expulsion, now),
                Err(ExpulsionFault::Signer(Expelled | Revoked))
            )
    }

    /// Returns the name of an expulsion's signer, unless that is the owner.
    #[must_use]
    pub fn signer_of(expulsion: &Expulsion) -> Option<MemberName> {
        Some(Lineage::of(&expulsion.certificate).ok()?.iter().next()?.name.clone())
    }

    /// Returns whether the applied expulsions cover every certificate that this one does.
    #[must_use]
    pub fn has_applied(&self, expulsion: &Expulsion) -> bool {
        self.expelled().covers(&Expelled::by(expulsion))
    }

    /// Applies a verified expulsion to all later checks. The caller must verify already admitted members again.
    pub fn expel(&self, expulsion: &Expulsion) {
        let mut proofs = self.0.proofs.write().unwrap_or_else(PoisonError::into_inner);
        let key = (expulsion.name.clone(), expulsion.is_unrestricted());
        if proofs.get(&key).is_none_or(|known| known.through <= expulsion.through) {
            proofs.insert(key, expulsion.clone());
        }
        self.0.expelled.write().unwrap_or_else(PoisonError::into_inner).insert(expulsion);
        // An expelled member could otherwise publish history with an uncertified key.
        self.expect_restricted();
        self.0.expulsion_count.fetch_add(1, Ordering::Release);
    }

    /// Returns how many expulsions have been applied.
    #[must_use]
    pub fn expulsion_count(&self) -> u64 {
        self.0.expulsion_count.load(Ordering::Acquire)
    }

    /// Returns whether a certificate that was verified earlier is expelled now.
    #[must_use]
    pub fn is_expelled(&self, shown: &MemberCertificate) -> bool {
        Lineage::of(shown).is_ok_and(|lineage| self.expelled().applies_to(&lineage))
    }

    /// Returns an applied expulsion that covers a certificate: that of its own name, or else that of an inviter.
    #[must_use]
    pub fn expulsion_of(&self, shown: &MemberCertificate) -> Option<Expulsion> {
        let lineage = Lineage::of(shown).ok()?;
        let proofs = self.0.proofs.read().unwrap_or_else(PoisonError::into_inner);
        let keys =
            lineage.iter().flat_map(|ancestor| [true, false].map(|scope| (ancestor.name.clone(), scope)));
        keys.filter_map(|key| proofs.get(&key))
            .find(|proof| Expelled::by(proof).applies_to(&lineage))
            .cloned()
    }

    /// Returns whether the signer of an expulsion would still be admitted. One that has expired can backdate it.
    #[must_use]
    pub fn is_signer_current(&self, mesh: &MeshId, expulsion: &Expulsion, now: Duration) -> bool {
        self.check(mesh, &expulsion.signer, &expulsion.certificate, now).is_ok()
    }

    /// Returns whether an expulsion is valid, and covers this node's certificate.
    #[must_use]
    pub fn proves_own_expulsion(&self, mesh: &MeshId, expulsion: &Expulsion, now: Duration) -> bool {
        Lineage::of(&self.own()).is_ok_and(|lineage| Expelled::by(expulsion).applies_to(&lineage))
            && self.check_expulsion(mesh, expulsion, now).is_ok()
    }

    /// Returns whether this node is expelled only because one of its inviters is, so that it can be reinstated.
    #[must_use]
    pub fn is_expelled_by_inviter(&self) -> bool {
        Lineage::of(&self.own()).is_ok_and(|lineage| self.expelled().applies_only_to_inviters(&lineage))
    }

    /// Returns whether this node is expelled, but another member may have a new certificate for it, because it was
    /// reinstated or its rights were changed.
    #[must_use]
    pub fn awaits_replacement(&self) -> bool {
        Lineage::of(&self.own()).is_ok_and(|lineage| self.expelled().may_be_replaced(&lineage))
    }

    /// Returns when this node's certificate expires, or `None` if it is unreadable.
    #[must_use]
    pub fn own_expiry(&self) -> Option<Expiry> {
        Expiry::of(self.own().own()).ok()
    }

    /// Returns whether a verified record is that of the mesh's owner, to which no expulsion applies.
    #[must_use]
    pub fn is_owner(record: &MemberRecord) -> bool {
        record.facts().certificate.as_deref().is_some_and(is_owner)
    }

    /// Returns the latest [`Expulsion::through`] of a name.
    #[must_use]
    pub fn expelled_through(&self, name: &MemberName) -> Option<u64> {
        self.expelled().through(name)
    }

    /// Returns whether the mesh is known to have members with limited rights, or expelled ones. A publisher without
    /// a certificate must then never be accepted.
    #[must_use]
    pub fn has_restricted(&self) -> bool {
        self.0.has_restricted.load(Ordering::Relaxed)
    }

    /// Makes [`has_restricted`](Self::has_restricted) true, before any such member is seen.
    pub fn expect_restricted(&self) {
        self.0.has_restricted.store(true, Ordering::Relaxed);
    }

    /// Refuses all certificates with limits from now on. This is for a node that does not verify messages' signatures.
    pub fn refuse_restricted(&self) {
        self.0.refuses_restricted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn expelled(&self) -> RwLockReadGuard<'_, Expelled> {
        self.0.expelled.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the certificate that this node presents.
    #[must_use]
    pub fn own(&self) -> Arc<MemberCertificate> {
        get(&self.0.own)
    }

    /// Returns the CAs by which this node verifies peers.
    #[must_use]
    pub fn authorities(&self) -> Arc<Authorities> {
        get(&self.0.authorities)
    }

    /// Replaces the certificate that this node presents.
    pub fn replace_own(&self, own: MemberCertificate) {
        set(&self.0.own, own);
    }

    /// Replaces the trusted CAs. The caller must verify already admitted members again.
    pub fn replace_authorities(&self, authorities: Authorities) {
        set(&self.0.authorities, authorities);
    }
}

fn get<T>(lock: &RwLock<Arc<T>>) -> Arc<T> {
    lock.read().unwrap_or_else(PoisonError::into_inner).clone()
}

fn set<T>(lock: &RwLock<Arc<T>>, value: T) {
    *lock.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(value);
}
