//! The rules by which a member issues and renews the certificates of others (docs/protocol.md section 12.2).

use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::limits::{CERTIFICATE_CHAIN_MAX, SPONSORS_MAX};
use peerchannel_wire::{
    IssuedCertificates, MemberCertificate, MemberName, MissingRight, RenewalTerms, Right, Rights,
    SealedChannels, Sponsor,
};
use thiserror::Error;

use super::facts::public_key;
use super::subject::{self, Subject};
use super::terms::Terms;
use super::{CertificateError, CertificateFault, issue};
use crate::Identity;

/// How far the start of a new certificate's validity is backdated, in seconds, in case a verifier's clock is behind.
const BACKDATED: u64 = 3600;

/// The validity of the CA's and the owner's certificates, and the longest of any other.
const LIFETIME_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// The name, rights and lifetime of a certificate that an inviter issues.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Invitee {
    /// The name that other members see, and by which they can expel it.
    pub name: MemberName,
    /// What it may do.
    pub rights: Rights,
    /// How long each of its certificates is valid. It is locked out if it meets no inviter for half that time.
    pub lifetime: Duration,
}

impl Invitee {
    /// Creates an invitee whose certificates are valid for 365 days.
    #[must_use]
    pub const fn new(name: MemberName, rights: Rights) -> Self {
        Self { name, rights, lifetime: Duration::from_hours(365 * 24) }
    }
}

/// Why a member cannot issue a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum IssueError {
    /// The inviter lacks the right to invite, or one of the rights to grant.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
    /// Only a member without limits can grant all rights.
    #[error("this member has limited rights, so it cannot grant all: list the rights to grant")]
    Unlimited,
    /// The name is empty.
    #[error("a member needs a name, by which it can be expelled")]
    Nameless,
    /// The lifetime is below a second, or above a hundred years.
    #[error("the lifetime of a certificate must be between 1 s and 100 years")]
    Lifetime,
    /// The chain of inviters is too long for a member record.
    #[error(
        "the certificates of the member and its inviters do not fit into a member record: grant fewer patterns, or \
         have the owner invite it"
    )]
    TooLong,
    /// The new member could not use its right to invite.
    #[error(
        "this member is three inviters below the owner, so its invitee cannot invite: have the owner invite it"
    )]
    TooDeep,
    /// The inviter's own certificate has expired.
    #[error("this member's certificate has expired: it needs a new invitation before it can invite")]
    Expired,
    /// The certificate is not from an inviter.
    #[error("the certificate is not from an inviter, so its CA must renew it")]
    NotRenewable,
    /// Members would refuse the certificate.
    #[error("members would refuse the new certificate: {0}")]
    Refused(CertificateError),
    /// The patterns of the sealed channels do not fit into a certificate.
    #[error("the sealed patterns take more than 1,024 bytes: combine them with + or #")]
    TooManySealed,
    /// The certificate cannot be encoded.
    #[error("the certificate cannot be encoded: {0}")]
    Encoding(String),
    /// This is a browser, or a build without the feature `aws-lc-rs`.
    #[error("this build cannot issue certificates: use the `peerchannel` command")]
    Unsupported,
    /// The inviter was reinstated or has new rights, and gets the certificate with which it invites from its next
    /// renewal.
    #[error(
        "this member was reinstated or has new rights, and can invite once it is renewed: run `peerchannel renew` as \
         the owner while this member is online"
    )]
    AwaitsRenewal,
}

impl From<CertificateFault> for IssueError {
    fn from(fault: CertificateFault) -> Self {
        Self::Refused(fault.into())
    }
}

/// The content of a certificate.
#[cfg_attr(not(feature = "aws-lc-rs"), expect(dead_code, reason = "this build issues none"))]
pub(super) struct Template<'a> {
    pub(super) name: &'a str,
    pub(super) public_key: [u8; 32],
    pub(super) terms: &'a Terms,
    /// In seconds since 1970.
    pub(super) expires: u64,
    pub(super) is_ca: bool,
    /// Set only in the certificate of the CA of a mesh with sealed channels.
    pub(super) sealed: Option<&'a SealedChannels>,
}

/// Creates a CA with the key `authority`, and the certificate of its owner.
pub(super) fn found(
    authority: &Identity,
    (name, key): (&MemberName, &Identity),
    sealed: &SealedChannels,
    now: Duration,
) -> Result<IssuedCertificates, IssueError> {
    if name.as_str().trim().is_empty() {
        return Err(IssueError::Nameless);
    }
    let terms = Terms {
        rights: Rights::ALL,
        renewal: None,
        since: now.as_secs().saturating_sub(BACKDATED),
        is_owner: true,
    };
    let (public_key, expires) = (*authority.node_id().as_bytes(), (now + LIFETIME_MAX).as_secs());
    let root =
        Template { name: "peerchannel", public_key, terms: &terms, expires, is_ca: true, sealed: None };
    let mut issued = IssuedCertificates::default();
    issued.authority =
        issue::sign(&Template { sealed: Some(sealed).filter(|it| !it.is_empty()), ..root }, None, authority)?;
    let own = Template { name: name.as_str(), public_key: *key.node_id().as_bytes(), is_ca: false, ..root };
    issued.chain = vec![issue::sign(&own, Some(&issued.authority), authority)?];
    Ok(issued)
}

/// New rights for the member of a name, whose certificates through a start of validity are expelled.
pub(crate) struct RightsChange {
    pub(crate) name: MemberName,
    pub(crate) rights: Rights,
    pub(crate) through: u64,
}

impl RightsChange {
    /// Makes a sponsor that is this member refer to its new certificate.
    fn update(&self, sponsor: &mut Sponsor) {
        if sponsor.name == self.name && sponsor.since <= self.through {
            sponsor.since = self.through + 1;
            sponsor.is_restricted &= self.rights.is_restricted();
        }
    }
}

/// Returns the terms of a certificate, with all its inviters as sponsors, each of which `update` may change.
fn inherit(own: &[u8], issuers: &[Bytes], update: impl Fn(&mut Sponsor)) -> Result<Terms, IssueError> {
    let mut terms = Terms::read(own)?;
    let sponsors = &mut terms.renewal.as_mut().ok_or(IssueError::NotRenewable)?.sponsors;
    for issuer in issuers {
        let earlier = Terms::read(issuer)?;
        sponsors.push(Sponsor::new(
            &Subject::read(issuer)?.name,
            earlier.since,
            earlier.rights.is_restricted(),
        ));
        sponsors.extend(earlier.renewal.into_iter().flat_map(|renewal| renewal.sponsors));
    }
    sponsors.iter_mut().for_each(update);
    sponsors.sort();
    sponsors.dedup();
    if sponsors.len() > SPONSORS_MAX {
        return Err(IssueError::TooLong);
    }
    Ok(terms)
}

/// A member that issues certificates.
pub(super) struct Inviter<'a> {
    pub(super) own: &'a IssuedCertificates,
    pub(super) rights: &'a Rights,
    /// The CA's key if this is the owner, and otherwise its own.
    pub(super) key: &'a Identity,
    pub(super) is_owner: bool,
}

impl Inviter<'_> {
    /// Issues a first certificate, whose validity begins after `expelled_through`.
    pub(super) fn enroll(
        &self,
        Invitee { name, rights, lifetime }: &Invitee,
        public_key: [u8; 32],
        (expelled_through, now): (Option<u64>, Duration),
    ) -> Result<IssuedCertificates, IssueError> {
        if name.as_str().trim().is_empty() {
            return Err(IssueError::Nameless);
        }
        let since = now.as_secs().saturating_sub(BACKDATED).max(expelled_through.map_or(0, |time| time + 1));
        let terms = Terms {
            rights: rights.clone(),
            renewal: Some(RenewalTerms::new(*lifetime)),
            since,
            is_owner: false,
        };
        self.issue(&name.normalized(), public_key, &terms, None, now)
    }

    /// Issues a successor of a verified certificate. It keeps the start of its validity and its inviters' names, so
    /// that an expulsion applies to it even if this member has yet to learn of that.
    pub(super) fn renew(
        &self,
        shown: &MemberCertificate,
        now: Duration,
    ) -> Result<IssuedCertificates, IssueError> {
        self.succeed(shown.own(), &inherit(shown.own(), shown.intermediates(), |_| {})?, now)
    }

    /// Issues the successor of a verified chain after `change`, which is of its holder or of one of its inviters. Like a
    /// renewal, it stays subject to the expulsions of its inviters.
    ///
    /// It does not extend the validity, because a holder that is offline still expires with its old certificate.
    pub(super) fn apply_change(
        &self,
        chain: &[Bytes],
        change: &RightsChange,
        now: Duration,
    ) -> Result<IssuedCertificates, IssueError> {
        let (own, issuers) = chain.split_first().ok_or(IssueError::NotRenewable)?;
        let mut terms = inherit(own, issuers, |sponsor| change.update(sponsor))?;
        let name = Subject::read(own)?.name;
        if name.matches(change.name.as_str()) {
            terms.rights = change.rights.clone();
            terms.since = change.through + 1;
        }
        let key = public_key(own).map_err(|_| IssueError::NotRenewable)?;
        self.issue(&name, key, &terms, Some(subject::expires(own)?), now)
    }

    /// Issues a certificate with the same terms as a verified one, but without its inviters.
    pub(super) fn reinstate(
        &self,
        certificate: &[u8],
        now: Duration,
    ) -> Result<IssuedCertificates, IssueError> {
        let mut terms = Terms::read(certificate)?;
        terms.renewal.as_mut().ok_or(IssueError::NotRenewable)?.sponsors.clear();
        self.succeed(certificate, &terms, now)
    }

    /// Issues a certificate for the name and key of another one.
    fn succeed(
        &self,
        certificate: &[u8],
        terms: &Terms,
        now: Duration,
    ) -> Result<IssuedCertificates, IssueError> {
        let key = public_key(certificate).map_err(|_| IssueError::NotRenewable)?;
        self.issue(&Subject::read(certificate)?.name, key, terms, None, now)
    }

    fn issue(
        &self,
        name: &MemberName,
        public_key: [u8; 32],
        terms: &Terms,
        expires: Option<Duration>,
        now: Duration,
    ) -> Result<IssuedCertificates, IssueError> {
        self.rights.check(Right::Invite)?;
        match terms.rights.limits() {
            Some(rights) => rights.iter().try_for_each(|right| self.rights.check(right.clone()))?,
            None if self.rights.is_restricted() => return Err(IssueError::Unlimited),
            None => {}
        }
        let lifetime = terms.renewal.as_ref().map(|renewal| renewal.lifetime);
        let lifetime = lifetime.filter(|lifetime| (Duration::from_secs(1)..=LIFETIME_MAX).contains(lifetime));
        let issuer = if self.is_owner { &self.own.authority } else { &self.own.issuer };
        if issuer.is_empty() {
            return Err(IssueError::AwaitsRenewal);
        }
        let expires = expires.unwrap_or(now + lifetime.ok_or(IssueError::Lifetime)?);
        let expires = expires.min(subject::expires(issuer)?).as_secs();
        if expires <= now.as_secs() {
            return Err(IssueError::Expired);
        }
        let template =
            Template { name: name.as_str(), public_key, terms, expires, is_ca: false, sealed: None };
        let mut issued = IssuedCertificates::default();
        issued.authority = self.own.authority.clone();
        issued.chain = vec![issue::sign(&template, Some(issuer), self.key)?];
        if !self.is_owner {
            issued
                .chain
                .extend(std::iter::once(issuer).chain(self.own.chain.iter().skip(1)).map(Bytes::clone));
        }
        if terms.rights.holds(&Right::Invite) {
            if issued.chain.len() >= CERTIFICATE_CHAIN_MAX {
                return Err(IssueError::TooDeep);
            }
            issued.issuer = issue::sign(&Template { is_ca: true, ..template }, Some(issuer), self.key)?;
        }
        Ok(issued)
    }
}
