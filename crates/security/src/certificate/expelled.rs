//! The names that a mesh has expelled, and the checks of an expulsion (docs/protocol.md section 12.3).

use std::collections::BTreeMap;

use peerchannel_wire::{Exclusion, Expulsion, MemberName, MissingRight, Sponsor};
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

/// A change of rights expels a name through the start of its certificate's validity, and the new certificate starts a
/// second later. This many changes are told from a final expulsion, which is usually dated at least an hour later.
const RIGHTS_CHANGES_MAX: u64 = 1000;

/// For each name, the latest start of validity that is expelled by signers with and without limits.
#[derive(Debug, Default, Clone)]
pub(crate) struct Expelled(BTreeMap<MemberName, Through>);

#[derive(Debug, Default, Clone, Copy)]
struct Through {
    restricted: Option<u64>,
    unrestricted: Option<u64>,
}

impl Expelled {
    pub(super) fn by(expulsion: &Expulsion) -> Self {
        let mut expelled = Self::default();
        expelled.insert(expulsion);
        expelled
    }

    pub(super) fn insert(&mut self, expulsion: &Expulsion) {
        self.extend([Exclusion::new(expulsion.name.clone(), expulsion.through, expulsion.is_unrestricted())]);
    }

    /// Returns the entries in order, without those that another one implies.
    pub(crate) fn exclusions(&self) -> impl Iterator<Item = Exclusion> {
        self.0.iter().flat_map(|(name, Through { restricted, unrestricted })| {
            let scopes = [(restricted.filter(|_| restricted > unrestricted), false), (*unrestricted, true)];
            scopes
                .into_iter()
                .filter_map(|(through, scope)| Some(Exclusion::new(name.clone(), through?, scope)))
        })
    }

    /// Returns whether this applies to every certificate to which `other` does.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|(name, other)| {
            let own = self.0.get(name).copied().unwrap_or_default();
            own.unrestricted >= other.unrestricted && own.restricted.max(own.unrestricted) >= other.restricted
        })
    }

    pub(crate) fn applies_to(&self, lineage: &Lineage) -> bool {
        lineage.iter().any(|ancestor| self.names(ancestor))
    }

    pub(crate) fn applies_only_to_inviters(&self, lineage: &Lineage) -> bool {
        self.applies_to(lineage) && !lineage.iter().next().is_some_and(|own| self.names(own))
    }

    /// Returns whether a certificate is expelled in a way after which its key may get another one: only through an
    /// inviter, or by what looks like a change of its rights.
    pub(crate) fn may_be_replaced(&self, lineage: &Lineage) -> bool {
        let Some(own) = lineage.iter().next() else { return false };
        let is_final = self.names(own) && self.through(&own.name) >= Some(own.since + RIGHTS_CHANGES_MAX);
        self.applies_to(lineage) && !is_final
    }

    fn names(&self, holder: &Sponsor) -> bool {
        let through = self.0.get(&holder.name).copied().unwrap_or_default();
        let restricted = if holder.is_restricted { through.restricted } else { None };
        through.unrestricted.max(restricted) >= Some(holder.since)
    }

    pub(super) fn through(&self, name: &MemberName) -> Option<u64> {
        self.0.get(&name.normalized()).and_then(|through| through.restricted.max(through.unrestricted))
    }
}

impl Extend<Exclusion> for Expelled {
    fn extend<I: IntoIterator<Item = Exclusion>>(&mut self, exclusions: I) {
        for Exclusion { name, through, is_unrestricted, .. } in exclusions {
            let known = self.0.entry(name).or_default();
            let known = if is_unrestricted { &mut known.unrestricted } else { &mut known.restricted };
            *known = (*known).max(Some(through));
        }
    }
}
