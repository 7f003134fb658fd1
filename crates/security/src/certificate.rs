//! Certificate authentication: the CAs of a mesh determine its members and their names.
//!
//! TLS does not use X.509 here, and identifies a node by its key alone. A member presents its certificate in
//! admission and in its member record, together with a *delegation*: a signature by the certificate's key
//! that authorizes this node for one epoch of this mesh. Because TLS authenticates the node's key, a copied
//! certificate is useless to another node. See docs/protocol.md section 2.6.

mod authorities;
mod chain;
mod credential;
mod crl;
#[cfg_attr(not(feature = "key-formats"), path = "certificate/encrypted_off.rs")]
mod encrypted;
mod expelled;
mod expiry;
mod expulsion_folder;
mod facts;
mod file;
#[cfg(test)]
#[cfg(feature = "aws-lc-rs")]
mod forgery_tests;
mod hierarchy;
mod history;
mod holder;
mod inviter;
#[cfg_attr(not(feature = "aws-lc-rs"), path = "certificate/issue_off.rs")]
mod issue;
mod revocation;
mod shared;
mod store;
mod subject;
mod terms;

use std::time::Duration;

use peerchannel_wire::{AdmissionRefusal, DecodeError, MemberName, MeshId};
use thiserror::Error;

pub use authorities::Authorities;
pub use credential::{CredentialError, MemberCredential};
pub use crl::Revocations;
pub(crate) use expelled::Expelled;
pub use expelled::ExpulsionFault;
pub use expiry::Expiry;
pub use expulsion_folder::ExpulsionFolder;
pub(crate) use facts::{Chain, predates_roster};
pub use file::X509File;
pub(crate) use file::is_der;
pub use history::HistoryTrust;
pub use holder::CertificateHolder;
pub(crate) use inviter::RightsChange;
pub use inviter::{Invitee, IssueError};
pub use shared::Certification;
pub(crate) use shared::DATED_AHEAD_MAX;
pub use store::{TrustStore, TrustUpdate};
pub(crate) use terms::{Lineage, is_from_expeller};
pub use terms::{RESTRICTED_USAGE_OID, RIGHTS_OID, rights_extension};

/// Tolerated clock skew between members. A certificate is accepted for this long before and after its
/// validity period. The value is that of Kerberos (RFC 4120 section 8.2).
pub const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);

/// The placeholder mesh id in a directory's certificate delegation. A delegation is a signature that lets a
/// node use a certificate in one mesh, but a directory belongs to no mesh. This id cannot collide with real
/// mesh ids, which are hashes.
const DIRECTORY: MeshId = MeshId::from_bytes(*b"peerchannel/1 directory service ");

/// The name and expiry of an accepted certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certified {
    /// The member's name: the certificate's common name, or its first DNS name if it has no common name.
    pub name: MemberName,
    /// The earliest expiry in the chain, as time since 1970. Members accept the chain until [`CLOCK_SKEW`]
    /// after this time.
    pub expires: Duration,
}

/// The reason that a node's certificate was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CertificateFault {
    /// No trusted CA issued the certificate. This includes an issuer that merely has a trusted CA's name.
    #[error("the certificate was not issued by a CA of this mesh")]
    UnknownIssuer,
    /// The certificate, a CA certificate, or the signature that lets the node use the certificate (its
    /// delegation) has expired.
    #[error("the certificate has expired")]
    Expired,
    /// The validity period has not begun.
    #[error("the certificate is not valid yet: check the clock")]
    NotYetValid,
    /// A CRL lists the certificate or one of its CAs.
    #[error("the certificate was revoked")]
    Revoked,
    /// The certificate is a CA certificate, or its usages exclude signing or client authentication.
    #[error(
        "the certificate is not for members: it needs the usages digitalSignature and clientAuth, or none"
    )]
    WrongUsage,
    /// The issuer's name constraints do not permit this name.
    #[error("the CA that issued the certificate is not allowed to issue this name")]
    NameNotPermitted,
    /// The certificate has no usable member name.
    #[error(
        "the certificate has no usable member name: it needs a common name or DNS name of up to 64 bytes"
    )]
    Nameless,
    /// The delegation (the signature that lets a node use the certificate) was not made by the certificate's
    /// key for this node and mesh.
    #[error("the certificate's key did not sign for this node in this mesh")]
    BadDelegation,
    /// The member record has no certificate, or its certificate was delegated to the node for another epoch.
    #[error("the member's record has no certificate for this join")]
    Missing,
    /// The name in the member record differs from the name in its certificate.
    #[error("the member's name differs from the name in its certificate")]
    OtherName,
    /// The certificate is valid, but the application declined this name or node.
    #[error("the application does not admit this member")]
    Declined,
    /// Any other failure, with a description.
    #[error("the certificate cannot be used: {0}")]
    Invalid(String),
    /// The revocation status of a certificate in the chain is unknown, because the configured CRLs do not
    /// cover it or cannot be verified.
    #[error("the certificate's revocation status is unknown: no configured CRL covers it")]
    RevocationUnknown,
    /// The rights in a certificate are malformed, exceed those of its issuer, or differ from the stated ones.
    #[error("the rights in the certificate are invalid: {0}")]
    BadRights(String),
    /// A member has expelled the certificate's name, or that of a member that invited it.
    #[error("the member was expelled")]
    Expelled,
}

impl CertificateFault {
    /// Returns the refusal to send to the node that presented the certificate.
    #[must_use]
    pub const fn refusal(&self) -> AdmissionRefusal {
        match self {
            Self::UnknownIssuer => AdmissionRefusal::UnknownIssuer,
            Self::Expired => AdmissionRefusal::Expired,
            Self::NotYetValid => AdmissionRefusal::NotYetValid,
            Self::Revoked | Self::Expelled => AdmissionRefusal::Revoked,
            Self::Declined => AdmissionRefusal::Declined,
            Self::WrongUsage
            | Self::NameNotPermitted
            | Self::Nameless
            | Self::BadDelegation
            | Self::Missing
            | Self::OtherName
            | Self::RevocationUnknown
            | Self::BadRights(_)
            | Self::Invalid(_) => AdmissionRefusal::BadCertificate,
        }
    }

    /// Returns whether every member would detect this fault, whatever its clock, CAs and CRLs. If so, a peer
    /// that forwards the faulty certificate is misbehaving, because that peer should have rejected the
    /// certificate itself.
    #[must_use]
    pub const fn is_plain(&self) -> bool {
        matches!(self, Self::Nameless | Self::BadDelegation | Self::Missing | Self::OtherName)
    }
}

impl From<webpki::Error> for CertificateFault {
    fn from(error: webpki::Error) -> Self {
        use webpki::Error as E;
        match error {
            // A bad signature means that the issuer is another CA with the same name.
            E::UnknownIssuer | E::InvalidSignatureForPublicKey => Self::UnknownIssuer,
            E::CertExpired { .. } => Self::Expired,
            E::CertNotValidYet { .. } => Self::NotYetValid,
            E::CertRevoked => Self::Revoked,
            E::UnknownRevocationStatus => Self::RevocationUnknown,
            E::CaUsedAsEndEntity | E::EndEntityUsedAsCa | E::RequiredEkuNotFoundContext(_) => {
                Self::WrongUsage
            }
            E::NameConstraintViolation => Self::NameNotPermitted,
            other => Self::Invalid(other.to_string()),
        }
    }
}

/// The start of an `openssl` command that creates a certificate signing request for an existing key. Error
/// messages quote it to explain how to reissue a certificate. They complete it with the X.509 extension that
/// the certificate lacks, and follow it with the signing command in `SIGN`.
const REQUEST: &str = "openssl req -new -key KEY -subj /CN=NAME -addext";
const SIGN: &str =
    "openssl x509 -req -copy_extensions copy -CA CA_CERT -CAkey CA_KEY -days 365 -out NEW_CERT";

/// The reason that a certificate, key or CRL file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CertificateError {
    /// A file that should hold certificates holds none.
    #[error("it contains no certificate: expected one or more in PEM, DER or PKCS#12")]
    NoCertificate,
    /// A certificate that was configured as a CA is not a CA certificate. Holds the certificate's subject.
    #[error("the certificate of {0} is not a CA certificate: give the one that issued it")]
    NoAuthority(String),
    /// The file is malformed.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// There is no private key, or its type is unsupported.
    #[error("it contains no usable private key: expected one in PEM, DER or PKCS#12 ({0})")]
    Key(String),
    /// The private key does not match the certificate.
    #[error("the private key does not match the certificate: check that the two files belong together")]
    OtherKey,
    /// The certificate chain is too large for a member record.
    #[error(
        "the certificate and its chain are too long for a member record ({0}): omit the issuers, and add \
         them to the trusted CAs of all members"
    )]
    TooLong(DecodeError),
    /// A certificate that no member would accept.
    #[error(transparent)]
    Fault(#[from] CertificateFault),
    /// A CRL names a known CA as its issuer, but its signature does not verify with that CA's key.
    #[error("the CRL of {0} has a bad or unsupported signature, or is from another CA of that name")]
    CrlSignature(String),
    /// A CRL cannot be verified, because its issuer is not a known CA. Holds the issuer's name.
    #[error(
        "the CRL is from {0}, which is not a known CA: use the CRL of this mesh's CA, or, if that issuer \
         is part of its chain, append the issuer's certificate to this file"
    )]
    CrlIssuerUnknown(String),
    /// A configured certificate is outside the scope of all its issuer's CRLs.
    #[error(
        "the CRL of {issuer} does not cover {subject}: it is for another distribution point or type of \
         certificate; add the CRL that the certificate names"
    )]
    CrlOutOfScope {
        /// The issuer of the CRL.
        issuer: String,
        /// The subject of the certificate.
        subject: String,
    },
    /// A CRL file was rolled back to an older CRL of the same issuer. The newer CRL stays in force alongside
    /// the older one. Holds the issuer's name.
    #[error("the CRL of {0} is older than the one loaded before: restore the latest CRL")]
    CrlRollback(String),
    /// A CRL was removed, and no newer CRL replaces it. The removed CRL stays in force. Holds the issuer's
    /// name.
    #[error("the CRL of {0} that was loaded before is missing: restore it, or restart to drop it")]
    CrlRemoved(String),
    /// A CRL is in a certificate or key file, where it would have no effect.
    #[error("it contains a CRL, which has no effect here: move that to a CRL file")]
    CrlMisplaced,
    /// A key or PKCS#12 file is encrypted, and no passphrase was given.
    #[error("it is encrypted and needs a passphrase: name a file that holds it with --key-password-file")]
    PassphraseMissing,
    /// The passphrase does not decrypt a key or PKCS#12 file.
    #[error("the passphrase in --key-password-file is wrong for it")]
    PassphraseWrong,
    /// A key is encrypted with anything but PBES2 (RFC 8018), such as OpenSSL's traditional PEM encryption.
    #[error(
        "the key's encryption is outdated or unknown: convert it with \
         `openssl pkcs8 -topk8 -v2 aes256 -in KEY -out NEW_KEY`"
    )]
    KeyEncryption,
    /// A PKCS#12 file is damaged, or uses an unsupported encoding or algorithm.
    #[error(
        "the PKCS#12 file is damaged or unsupported ({0}): export it again, or convert it with \
         `openssl pkcs12 -legacy -in FILE -out NEW_FILE`"
    )]
    Pkcs12(String),
    /// The certificate is X.509 version 1. `openssl x509 -req` writes that version if it is given no
    /// extensions.
    #[error(
        "the certificate is X.509 version 1, and version 3 is required: have its authority issue it again with \
         an extension, as in `{REQUEST} extendedKeyUsage=clientAuth,serverAuth | {SIGN}`"
    )]
    Version1,
    /// The certificate restricts its key usages, and omits one that members require.
    #[error(
        "the certificate lacks the usage {usage}, so members would refuse it: have its authority issue it again, \
         as in `{REQUEST} {extension}={usage} | {SIGN}`"
    )]
    MissingUsage {
        /// The X.509 extension that restricts the key usages, as OpenSSL names it.
        extension: &'static str,
        /// The required usage that the extension lacks.
        usage: &'static str,
    },
    /// The private key belongs to a CA certificate, not to a member certificate.
    #[error(
        "the certificate is a CA certificate (CA:TRUE), so members would refuse it: use one that the CA \
         issued"
    )]
    AuthorityAsMember,
    /// A CRL is version 1, which `openssl ca -gencrl` writes if it has no CRL number.
    #[error(
        "the CRL is version 1, and version 2 is required: add `crlnumber = crlnumber` to the CA's section of its \
         OpenSSL configuration, then run \
         `echo 01 > crlnumber && openssl ca -config CONFIG -gencrl -crldays 30 -out NEW_CRL`"
    )]
    CrlVersion1,
    /// Support for the named file format is not compiled in.
    #[error("reading {0} needs the cargo feature `key-formats`")]
    FeatureDisabled(&'static str),
}
