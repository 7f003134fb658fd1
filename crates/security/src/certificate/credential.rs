//! [`MemberCredential`]: everything that an enrolled member needs to join its mesh, and its file format.

use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use peerchannel_wire::limits::MEMBER_CERTIFICATE_MAX;
use peerchannel_wire::{
    ChannelPattern, Epoch, IssuedCertificates, KeyEntry, MemberCertificate, MemberFile, MemberName,
    MemberRecord, MeshId, MeshName, NodeId, Right, Rights, SealedChannels, SignedKeyEntry, Ticket,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use zeroize::Zeroizing;

use super::facts::sealed_channels;
use super::inviter::{self, Invitee, Inviter, IssueError, RightsChange};
use super::subject::{self, Subject};
use super::terms::{Terms, is_from_expeller, is_owner};
use super::{Authorities, CertificateError, CertificateHolder, X509File};
use crate::durable::{self, AtomicFile};
use crate::{Identity, Text, exposed_mode};

const KIND: &str = "peerchannel-member";
const VERSION: &str = "1";

/// The version in a mesh with sealed channels, so that a program that would publish plain text in them refuses it.
const VERSION_SEALED: &str = "2";

/// Maximum size of a member file, with room for UTF-16.
const FILE_MAX: usize = 128 << 10;

const CHECKSUM_LEN: usize = 4;

/// A member's key and certificates, and the CA of its mesh. The owner's also has the CA's key.
///
/// Its text form is a secret like a password. `Debug` does not show the keys, and they are wiped on drop.
#[derive(Clone)]
pub struct MemberCredential {
    file: MemberFile,
    holder: Arc<CertificateHolder>,
    terms: Terms,
    sealed: SealedChannels,
}

/// Why a member file or its text cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CredentialError {
    /// The file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The text is of another kind.
    #[error("it is no member file, which begins with \"{KIND}\": `peerchannel create` or `enroll` makes one")]
    OtherKind,
    /// The file is from a later release.
    #[error("it has version {0:?}, this program knows versions up to {VERSION_SEALED}: update the program")]
    Version(String),
    /// The text was changed or truncated.
    #[error("it is damaged: restore it from a backup, or enroll again")]
    Damaged,
    /// Other users can read the file, which has this mode.
    #[error("other users can read it (mode {0:o}): restrict it with `chmod 600`")]
    ReadableByOthers(u32),
    /// The certificates cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

impl MemberCredential {
    /// Creates a mesh's CA, and the credential of its owner, who has all rights. `now` is the time since 1970.
    ///
    /// # Errors
    /// [`IssueError`] if the name is empty, or this build cannot issue certificates.
    pub fn create(mesh: &MeshName, owner: &MemberName, now: Duration) -> Result<Self, IssueError> {
        Self::create_sealed(mesh, owner, [], now)
    }

    /// Creates a mesh like [`create`](Self::create), which seals the channels that match any of `sealed`.
    ///
    /// # Errors
    /// [`IssueError`], also if the patterns are too long.
    pub fn create_sealed(
        mesh: &MeshName,
        owner: &MemberName,
        sealed: impl IntoIterator<Item = ChannelPattern>,
        now: Duration,
    ) -> Result<Self, IssueError> {
        let sealed = SealedChannels::new(sealed).map_err(|_| IssueError::TooManySealed)?;
        let key = Identity::generate();
        let authority = Identity::generate();
        let certificates = inviter::found(&authority, (&owner.normalized(), &key), &sealed, now)?;
        let mut file = MemberFile::new(mesh.normalized(), secret(&*key.seed()), certificates);
        file.authority_seed = secret(&*authority.seed());
        Self::from_file(file).map_err(IssueError::Refused)
    }

    /// Combines a newcomer's key with the certificates that the inviter of `ticket` issued for it.
    ///
    /// # Errors
    /// [`CertificateError`] if members would refuse them at `now`.
    pub fn enrolled(
        ticket: &Ticket,
        key: &Identity,
        certificates: IssuedCertificates,
        now: Duration,
    ) -> Result<Self, CertificateError> {
        let mut file = MemberFile::new(ticket.facts().mesh.clone(), secret(&*key.seed()), certificates);
        // The first entry has the owner's certificate.
        file.certificates.keyring.truncate(1);
        file.certificates.keyring.retain(|entry| entry.len() <= MEMBER_CERTIFICATE_MAX);
        file.ticket = Bytes::copy_from_slice(ticket.signature().as_bytes());
        Self::verified(file, now)
    }

    /// Returns whether the member enrolled with this ticket.
    #[must_use]
    pub fn is_from(&self, ticket: &Ticket) -> bool {
        self.file.ticket == ticket.signature().as_bytes()[..]
    }

    /// Returns this credential with renewed certificates, or `None` unless they only extend its validity.
    #[must_use]
    pub fn renewed(&self, certificates: IssuedCertificates, now: Duration) -> Option<Self> {
        let renewed = self.with_same_terms(certificates.chain, certificates.issuer, now)?;
        (renewed.expires() > self.expires() || self.awaits_renewal()).then_some(renewed)
    }

    /// Returns this credential with the certificates in an entry of the keyring, or `None` unless they are valid and
    /// have the same key and terms. The caller must check that they are not expelled.
    #[must_use]
    pub fn reinstated(&self, entry: &[u8], now: Duration) -> Option<Self> {
        let KeyEntry::Member(chain) = SignedKeyEntry::decode(entry).ok()?.entry else { return None };
        self.with_same_terms(chain, Bytes::new(), now)
    }

    /// Like [`reinstated`](Self::reinstated), for the later certificates that a change of its rights has issued. The
    /// caller must also check that the current ones are expelled by name.
    #[must_use]
    pub fn with_changed_rights(&self, entry: &[u8], now: Duration) -> Option<Self> {
        let KeyEntry::Member(chain) = SignedKeyEntry::decode(entry).ok()?.entry else { return None };
        let other = self.with_chain(chain, Bytes::new(), now)?;
        (other.terms.since > self.terms.since && is_from_expeller(other.chain(), self.rights()))
            .then_some(other)
    }

    fn with_same_terms(&self, chain: Vec<Bytes>, issuer: Bytes, now: Duration) -> Option<Self> {
        let other = self.with_chain(chain, issuer, now)?;
        let is_same = (other.rights(), other.lifetime(), other.terms.since)
            == (self.rights(), self.lifetime(), self.terms.since);
        is_same.then_some(other)
    }

    /// Returns this credential with other valid certificates for its key and name.
    fn with_chain(&self, chain: Vec<Bytes>, issuer: Bytes, now: Duration) -> Option<Self> {
        self.authorities().ok()?.check_chain(&chain).ok()?;
        let mut file = self.file.clone();
        file.certificates.chain = chain;
        file.certificates.issuer = issuer;
        let other = Self::verified(file, now).ok()?;
        (other.name() == self.name()).then_some(other)
    }

    /// Returns whether this is an inviter with a certificate from the keyring, which cannot invite until it is renewed.
    #[must_use]
    pub fn awaits_renewal(&self) -> bool {
        self.lifetime().is_some()
            && self.rights().holds(&Right::Invite)
            && self.file.certificates.issuer.is_empty()
    }

    fn from_file(file: MemberFile) -> Result<Self, CertificateError> {
        let key = identity(&file.seed).and_then(|key| key.to_pkcs8());
        let key = key.ok_or_else(|| CertificateError::Key("not an Ed25519 key".to_owned()))?;
        let key = Some(Ok(Zeroizing::new(PrivateKeyDer::Pkcs8(key.to_vec().into()))));
        let holder = CertificateHolder::new(X509File { key, ..x509(&file.certificates.chain) })?;
        let terms = Terms::read(file.certificates.chain.first().ok_or(CertificateError::NoCertificate)?)?;
        let sealed = sealed_channels(&file.certificates.authority)?;
        Ok(Self { file, holder: Arc::new(holder), terms, sealed })
    }

    #[cfg(test)]
    #[cfg(feature = "aws-lc-rs")]
    pub(crate) fn unverified(
        key: &Identity,
        certificates: IssuedCertificates,
    ) -> Result<Self, CertificateError> {
        let mesh = MeshName::new("m").map_err(|error| CertificateError::Key(error.to_string()))?;
        Self::from_file(MemberFile::new(mesh, secret(&*key.seed()), certificates))
    }

    fn verified(file: MemberFile, now: Duration) -> Result<Self, CertificateError> {
        let credential = Self::from_file(file)?;
        let (mesh, node) = (MeshId::from_bytes([0; 32]), NodeId::from_bytes([0; 32]));
        let shown = credential.holder.delegate(&mesh, &node, Epoch::new(1).expect("a valid epoch"))?;
        credential.authorities()?.check(&mesh, &node, &shown, now)?;
        Ok(credential)
    }

    /// Checks that this member could [enroll](Self::enroll) `invitee`, and that members would accept the result.
    ///
    /// # Errors
    /// [`IssueError`] if not.
    pub fn check_invitee(&self, invitee: &Invitee, now: Duration) -> Result<(), IssueError> {
        let key = Identity::generate();
        let issued = self.enroll(invitee, *key.node_id().as_bytes(), None, now)?;
        Self::verified(MemberFile::new(self.mesh().clone(), secret(&*key.seed()), issued), now)
            .map(drop)
            .map_err(|error| match error {
                CertificateError::TooLong(_) => IssueError::TooLong,
                error => IssueError::Refused(error),
            })
    }

    /// Issues certificates for a newcomer's Ed25519 key. If its name was expelled, `expelled_through` is the time of
    /// that [expulsion](peerchannel_wire::Expulsion::through), which then does not apply to them.
    ///
    /// # Errors
    /// [`IssueError`], for example if this member lacks one of the invitee's rights.
    pub fn enroll(
        &self,
        invitee: &Invitee,
        public_key: [u8; 32],
        expelled_through: Option<u64>,
        now: Duration,
    ) -> Result<IssuedCertificates, IssueError> {
        let mut issued =
            self.as_inviter(|inviter| inviter.enroll(invitee, public_key, (expelled_through, now)))?;
        issued.keyring = self.owner_entry().into_iter().collect();
        Ok(issued)
    }

    /// Returns the keyring's entry for the owner. A member that has lost its keyring can thus still seal for a reader
    /// that can pass the keys on.
    pub(crate) fn owner_entry(&self) -> Option<Bytes> {
        if self.file.authority_seed.is_empty() {
            self.file.certificates.keyring.first().cloned()
        } else {
            Some(SignedKeyEntry::member(self.chain().to_vec()).encoded)
        }
    }

    /// Issues successors of a member's certificates, which the caller must have verified.
    ///
    /// # Errors
    /// [`IssueError`], for example if this member lacks one of the other's rights.
    pub fn renew(&self, shown: &MemberCertificate, now: Duration) -> Result<IssuedCertificates, IssueError> {
        self.as_inviter(|inviter| inviter.renew(shown, now))
    }

    /// Issues a chain that replaces a verified certificate, and does not depend on its inviters.
    pub(crate) fn reinstate(&self, certificate: &[u8], now: Duration) -> Result<Vec<Bytes>, IssueError> {
        listable(self.as_inviter(|inviter| inviter.reinstate(certificate, now))?.chain)
    }

    /// Issues the chain that replaces a verified one, which `change` expels.
    pub(crate) fn apply_change(
        &self,
        chain: &[Bytes],
        change: &RightsChange,
        now: Duration,
    ) -> Result<Vec<Bytes>, IssueError> {
        listable(self.as_inviter(|inviter| inviter.apply_change(chain, change, now))?.chain)
    }

    fn as_inviter<T>(
        &self,
        issue: impl FnOnce(&Inviter<'_>) -> Result<T, IssueError>,
    ) -> Result<T, IssueError> {
        let is_owner = !self.file.authority_seed.is_empty();
        let key = identity(if is_owner { &self.file.authority_seed } else { &self.file.seed });
        let key = key.ok_or_else(|| IssueError::Encoding("the CA's key is damaged".to_owned()))?;
        issue(&Inviter { own: &self.file.certificates, rights: self.rights(), key: &key, is_owner })
    }

    /// Returns the mesh.
    #[must_use]
    pub const fn mesh(&self) -> &MeshName {
        &self.file.mesh
    }

    /// Returns the member's name.
    #[must_use]
    pub fn name(&self) -> &MemberName {
        self.holder.name()
    }

    /// Returns the member's rights.
    #[must_use]
    pub const fn rights(&self) -> &Rights {
        &self.terms.rights
    }

    /// Returns the channels that the mesh seals.
    #[must_use]
    pub const fn sealed_channels(&self) -> &SealedChannels {
        &self.sealed
    }

    pub(crate) fn key(&self) -> Option<Identity> {
        identity(&self.file.seed)
    }

    pub(crate) fn chain(&self) -> &[Bytes] {
        &self.file.certificates.chain
    }

    pub(crate) fn authority(&self) -> &[u8] {
        &self.file.certificates.authority
    }

    /// Returns when the certificate expires, as time since 1970.
    #[must_use]
    pub fn expires(&self) -> Duration {
        self.holder.expires()
    }

    /// Returns the validity of each renewal, or `None` if the certificate is not renewed.
    #[must_use]
    pub fn lifetime(&self) -> Option<Duration> {
        self.terms.renewal.as_ref().map(|renewal| renewal.lifetime)
    }

    /// Returns whether this other member's certificate expires after this one, so that it could extend it.
    #[must_use]
    pub fn is_outlasted_by(&self, other: &MemberRecord) -> bool {
        let Some(certificate) = other.facts().certificate.as_deref() else { return false };
        subject::expires(certificate.own()).is_ok_and(|expires| expires > self.expires())
    }

    /// Returns whether a renewal by this other member would add no inviter to the certificate: it is the owner, or it
    /// issued the current one.
    #[must_use]
    pub fn trusts_to_renew(&self, other: &MemberRecord) -> bool {
        let issuer = self.file.certificates.chain.get(1).and_then(|issuer| Subject::read(issuer).ok());
        other.facts().certificate.as_deref().is_some_and(is_owner)
            || issuer.is_some_and(|issuer| issuer.name == other.facts().name)
    }

    /// Returns a ticket with the addresses at which the mesh was found at enrollment.
    #[must_use]
    pub fn contacts(&self) -> Option<&str> {
        Some(self.file.certificates.contacts.as_str()).filter(|ticket| !ticket.is_empty())
    }

    /// Returns the certificate with its key.
    #[must_use]
    pub fn holder(&self) -> Arc<CertificateHolder> {
        self.holder.clone()
    }

    /// Returns the mesh's CA.
    ///
    /// # Errors
    /// [`CertificateError`] if its certificate is damaged.
    pub fn authorities(&self) -> Result<Authorities, CertificateError> {
        Authorities::new(&x509(std::slice::from_ref(&self.file.certificates.authority)))
    }

    /// Returns the text form, which [`FromStr`] parses. It is a secret.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let content = Zeroizing::new(self.file.encode());
        let bytes = Zeroizing::new([&content[..], &checksum(&content)].concat());
        // Preallocate, because a reallocation would leave copies of the secret in memory.
        let mut text = Zeroizing::new(String::with_capacity(64 + 2 * bytes.len()));
        text.extend([KIND, " ", if self.sealed.is_empty() { VERSION } else { VERSION_SEALED }, "\n"]);
        for line in bytes.chunks(57) {
            BASE64.encode_append(line, &mut text);
            text.push('\n');
        }
        text
    }

    /// Reads a member file. Blocks.
    ///
    /// # Errors
    /// [`CredentialError`], also if other users can read the file.
    pub fn load(path: &Path) -> Result<Self, CredentialError> {
        let file = File::open(path)?;
        let credential = Text::read(&file, FILE_MAX)?.as_str().parse()?;
        exposed_mode(&file).map_or(Ok(credential), |mode| Err(CredentialError::ReadableByOthers(mode)))
    }

    /// Creates a member file that only its owner can read, and the folders above it. Blocks.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if there is a file, which is then untouched.
    pub fn save_new(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        durable::create(path, self.to_text().as_bytes())
    }

    /// Atomically replaces a member file. Blocks.
    ///
    /// # Errors
    /// The error of the file system. The file is then untouched.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        AtomicFile::new(&path).replace(self.to_text().as_bytes())
    }

    /// Like [`save`](Self::save), but only if the file still exists, and does not have another member's key. Blocks.
    ///
    /// # Errors
    /// Also if it does not. The file is then untouched.
    pub fn update(&self, path: &Path) -> io::Result<()> {
        let stored = Text::read(&File::open(path)?, FILE_MAX)?.as_str().parse::<Self>();
        match stored {
            Ok(other) if other.file.seed != self.file.seed => {
                Err(io::Error::other(format!("it now belongs to the member {:?}", other.name().as_str())))
            }
            _ => self.save(path),
        }
    }
}

impl FromStr for MemberCredential {
    type Err = CredentialError;

    /// Ignores the kind and amount of white space.
    fn from_str(text: &str) -> Result<Self, CredentialError> {
        let mut words = text.split_whitespace();
        match (words.next(), words.next()) {
            (Some(KIND), Some(VERSION | VERSION_SEALED)) => {}
            (Some(KIND), Some(version)) if version.len() < 8 => {
                return Err(CredentialError::Version(version.to_owned()));
            }
            (Some(KIND), _) => return Err(CredentialError::Damaged),
            _ => return Err(CredentialError::OtherKind),
        }
        let mut coded = Zeroizing::new(String::with_capacity(text.len()));
        coded.extend(words);
        let bytes = Zeroizing::new(BASE64.decode(coded.as_bytes()).map_err(|_| CredentialError::Damaged)?);
        let content = bytes.split_last_chunk().filter(|(content, sum)| **sum == checksum(content));
        let file = content.and_then(|(content, _)| MemberFile::decode(secret(content)).ok());
        Ok(Self::from_file(file.ok_or(CredentialError::Damaged)?)?)
    }
}

impl fmt::Debug for MemberCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemberCredential({:?} in {}, redacted)", self.name().as_str(), self.mesh())
    }
}

/// Checks that a chain fits into an entry of the keyring.
fn listable(chain: Vec<Bytes>) -> Result<Vec<Bytes>, IssueError> {
    SignedKeyEntry::decode(&SignedKeyEntry::member(chain.clone()).encoded)
        .map_err(|_| IssueError::TooLong)?;
    Ok(chain)
}

/// Copies a secret into a buffer that is wiped with its last slice.
fn secret(bytes: &[u8]) -> Bytes {
    Bytes::from_owner(Zeroizing::new(bytes.to_vec()))
}

fn identity(seed: &[u8]) -> Option<Identity> {
    seed.try_into().ok().map(Identity::from_seed)
}

fn x509(certificates: &[Bytes]) -> X509File {
    let certificates = certificates.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
    X509File { certificates, crls: Vec::new(), key: None }
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_LEN] {
    let hash = blake3::derive_key("peerchannel/1 member file checksum", content);
    std::array::from_fn(|index| hash[index])
}
