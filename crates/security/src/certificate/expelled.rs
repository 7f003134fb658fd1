//! The names that a mesh has expelled, and the checks of an expulsion (docs/protocol.md section 12.3).

use std::collections::BTreeMap;

use peerchannel_wire::{Expulsion, MemberName, MissingRight};
use thiserror::Error;

use super::CertificateFault;
use super::terms::Lineage;

/// Why an expulsion is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ExpulsionFault {
    /// The signature is not that of the signer, for this mesh.
    #[error("its signature is invalid")]
    Signature,
    /// It is dated more than a day ahead of this node's clock.
    #[error("it is dated more than a day ahead: check the clocks")]
    Premature,
    /// It applies to certificates that were issued after it was signed.
    #[error("it covers certificates from after its signature")]
    Backdated,
    /// The signer's certificate was not valid when it signed, or has since been revoked or expelled.
    #[error("its signer is no member: {0}")]
    Signer(#[from] CertificateFault),
    /// The signer may not expel.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
    /// It would expel its own signer, which would invalidate it.
    #[error("a member cannot expel its own name, or a member that invited it")]
    Oneself,
}

/// For each name, the latest start of validity that is expelled by signers with and without limits.
#[derive(Debug, Default)]
pub(super) struct Expelled(BTreeMap<MemberName, Through>);

#[derive(Debug, Default, Clone, Copy)]
struct Through {
    restricted: Option<u64>,
    unrestricted: Option<u64>,
}

impl Expelled {
    pub(super) fn insert(&mut self, expulsion: &Expulsion) {
        let through = self.0.entry(expulsion.name.clone()).or_default();
        let known =
            if expulsion.is_unrestricted() { &mut through.unrestricted } else { &mut through.restricted };
        *known = (*known).max(Some(expulsion.through));
    }

    pub(super) fn applies_to(&self, lineage: &Lineage) -> bool {
        lineage.iter().any(|ancestor| {
            let Through { restricted, unrestricted } =
                self.0.get(&ancestor.name).copied().unwrap_or_default();
            unrestricted.max(restricted.filter(|_| ancestor.is_restricted)) >= Some(ancestor.since)
        })
    }

    pub(super) fn through(&self, name: &MemberName) -> Option<u64> {
        self.0.get(&name.normalized()).and_then(|through| through.restricted.max(through.unrestricted))
    }
}
