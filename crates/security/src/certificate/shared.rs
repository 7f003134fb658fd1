//! A member's own certificate and trusted CAs, which can be replaced at run time. A mesh's admission
//! handshakes and its member table share them.

use std::sync::{Arc, PoisonError, RwLock};

use peerchannel_wire::MemberCertificate;

use super::Authorities;

/// A member's own certificate and the CAs by which it verifies peers. Clones share the state, so a
/// replacement applies to all later admissions.
#[derive(Debug, Clone)]
pub struct Certification(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    own: RwLock<Arc<MemberCertificate>>,
    authorities: RwLock<Arc<Authorities>>,
}

impl Certification {
    /// Creates a `Certification` from this node's certificate and the trusted CAs. `own` must authorize this
    /// node for the mesh and for the node's current epoch.
    #[must_use]
    pub fn new(own: MemberCertificate, authorities: Authorities) -> Self {
        let (own, authorities) = (RwLock::new(Arc::new(own)), RwLock::new(Arc::new(authorities)));
        Self(Arc::new(Shared { own, authorities }))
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
