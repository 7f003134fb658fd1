//! Certificates: whom the authorities of a mesh call a member, and under which name.
//!
//! X.509 does not appear in TLS, where a node is its key. A member shows its certificate in
//! admission and in its member record, with a *delegation*: the certificate's key says that this
//! node speaks for it, in this join of this mesh. TLS proves the node's key, so that a certificate
//! that somebody copied is worth nothing to another node. docs/protocol.md section 2.6.

mod authorities;
mod chain;
mod crl;
#[cfg_attr(not(feature = "key-formats"), path = "certificate/encrypted_off.rs")]
mod encrypted;
mod file;
mod hierarchy;
mod history;
mod holder;
mod revocation;
mod shared;
mod store;
mod subject;

use std::time::Duration;

use peerchannel_wire::{AdmissionRefusal, DecodeError, MemberName, MeshId};
use thiserror::Error;

pub use authorities::Authorities;
pub use crl::Revocations;
pub use file::X509File;
pub(crate) use file::is_der;
pub use history::HistoryTrust;
pub use holder::CertificateHolder;
pub use shared::Certification;
pub use store::{TrustStore, TrustUpdate};

/// How far the clocks of two members may be apart: a certificate is taken so much before it begins
/// and after it ended. Kerberos' value (RFC 4120 section 8.2).
pub const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);

/// In a delegation this stands for a mesh where a node is a directory. No mesh has this id: theirs are
/// hashes.
const DIRECTORY: MeshId = MeshId::from_bytes(*b"peerchannel/1 directory service ");

/// What a certificate that was accepted says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certified {
    /// The member's name: its common name, or the first of its DNS names if it has none.
    pub name: MemberName,
    /// When the first certificate of the chain ends, in time since 1970. It is accepted for
    /// [`CLOCK_SKEW`] longer.
    pub expires: Duration,
}

/// Why a certificate does not make its node a member.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CertificateFault {
    /// None of the authorities issued it, or one that only has the name of an authority did.
    #[error("the certificate was not issued by a CA of this mesh")]
    UnknownIssuer,
    /// It, or that of an authority, has ended; or the delegation has.
    #[error("the certificate has expired")]
    Expired,
    /// It begins later.
    #[error("the certificate is not valid yet: check the clock")]
    NotYetValid,
    /// A revocation list has it, or that of an authority.
    #[error("the certificate was revoked")]
    Revoked,
    /// It is for something else: an authority, or a usage that is not signing or authentication.
    #[error(
        "the certificate is not for members: it needs the usages digitalSignature and clientAuth, or none"
    )]
    WrongUsage,
    /// The authority that issued it may not give out this name.
    #[error("the CA that issued the certificate is not allowed to issue this name")]
    NameNotPermitted,
    /// It names nobody that could be shown.
    #[error(
        "the certificate has no usable member name: it needs a common name or DNS name of up to 64 bytes"
    )]
    Nameless,
    /// Its key did not sign for this node in this mesh.
    #[error("the certificate's key did not sign for this node in this mesh")]
    BadDelegation,
    /// A member record without a certificate, or with one of another join.
    #[error("the member's record has no certificate for this join")]
    Missing,
    /// A member record with another name than its certificate.
    #[error("the member's name differs from the name in its certificate")]
    OtherName,
    /// It is valid, and the application admits nobody of that name, or not this node.
    #[error("the application does not admit this member")]
    Declined,
    /// Anything else, in words.
    #[error("the certificate cannot be used: {0}")]
    Invalid(String),
    /// The configured CRLs are out of scope or unverifiable for a certificate of the chain.
    #[error("the certificate's revocation status is unknown: no configured CRL covers it")]
    RevocationUnknown,
}

impl CertificateFault {
    /// What the node that showed it is told.
    #[must_use]
    pub const fn refusal(&self) -> AdmissionRefusal {
        match self {
            Self::UnknownIssuer => AdmissionRefusal::UnknownIssuer,
            Self::Expired => AdmissionRefusal::Expired,
            Self::NotYetValid => AdmissionRefusal::NotYetValid,
            Self::Revoked => AdmissionRefusal::Revoked,
            Self::Declined => AdmissionRefusal::Declined,
            Self::WrongUsage
            | Self::NameNotPermitted
            | Self::Nameless
            | Self::BadDelegation
            | Self::Missing
            | Self::OtherName
            | Self::RevocationUnknown
            | Self::Invalid(_) => AdmissionRefusal::BadCertificate,
        }
    }

    /// Whether every member comes to the same result, whatever its clock, its authorities and its
    /// revocation lists: then whoever passed the certificate on should have noticed.
    #[must_use]
    pub const fn is_plain(&self) -> bool {
        matches!(self, Self::Nameless | Self::BadDelegation | Self::Missing | Self::OtherName)
    }
}

impl From<webpki::Error> for CertificateFault {
    fn from(error: webpki::Error) -> Self {
        use webpki::Error as E;
        match error {
            // Two authorities of one name: the signature tells them apart.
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

/// The two halves of a command that issues a certificate for an existing key, with the extension between them.
const REQUEST: &str = "openssl req -new -key KEY -subj /CN=NAME -addext";
const SIGN: &str =
    "openssl x509 -req -copy_extensions copy -CA CA_CERT -CAkey CA_KEY -days 365 -out NEW_CERT";

/// Why files with certificates, keys or revocation lists cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CertificateError {
    /// A file that should hold certificates holds none.
    #[error("it contains no certificate: expected one or more in PEM, DER or PKCS#12")]
    NoCertificate,
    /// A certificate that was given as that of an authority is of somebody else, who is named.
    #[error("the certificate of {0} is not a CA certificate: give the one that issued it")]
    NoAuthority(String),
    /// The text is damaged.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// There is no private key, or of a kind that is not known.
    #[error("it contains no usable private key: expected one in PEM, DER or PKCS#12 ({0})")]
    Key(String),
    /// Certificate and key do not belong together.
    #[error("the private key does not match the certificate: check that the two files belong together")]
    OtherKey,
    /// The certificate and those of its issuers take too much room.
    #[error(
        "the certificate and its chain are too long for a member record ({0}): omit the issuers, and add \
         them to the trusted CAs of all members"
    )]
    TooLong(DecodeError),
    /// A certificate that no member would accept.
    #[error(transparent)]
    Fault(#[from] CertificateFault),
    /// A CRL names a known CA, whose key does not verify it.
    #[error("the CRL of {0} has a bad or unsupported signature, or is from another CA of that name")]
    CrlSignature(String),
    /// A CRL cannot be verified without the certificate of the named issuer.
    #[error(
        "the CRL is from {0}, which is not a known CA: use the CRL of this mesh's CA, or, if that issuer \
         is part of its chain, append the issuer's certificate to this file"
    )]
    CrlIssuerUnknown(String),
    /// No CRL of an issuer covers a configured certificate.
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
    /// A CRL of the named issuer was replaced by an older one. Both stay in force.
    #[error("the CRL of {0} is older than the one loaded before: restore the latest CRL")]
    CrlRollback(String),
    /// A CRL of the named issuer was removed without a successor. It stays in force.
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
    /// The key's certificate is X.509 version 1, which `openssl x509 -req` writes if given no extensions.
    #[error(
        "the certificate is X.509 version 1, and version 3 is required: have its authority issue it again with \
         an extension, as in `{REQUEST} extendedKeyUsage=clientAuth,serverAuth | {SIGN}`"
    )]
    Version1,
    /// The key's certificate restricts its usages, and omits one that members require.
    #[error(
        "the certificate lacks the usage {usage}, so members would refuse it: have its authority issue it again, \
         as in `{REQUEST} {extension}={usage} | {SIGN}`"
    )]
    MissingUsage {
        /// The extension, as OpenSSL names it.
        extension: &'static str,
        /// The usage that it omits.
        usage: &'static str,
    },
    /// The key's certificate is that of a CA.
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
    /// The named format is not compiled in.
    #[error("reading {0} needs the cargo feature `key-formats`")]
    FeatureDisabled(&'static str),
}
