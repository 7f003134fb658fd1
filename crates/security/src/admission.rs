//! Admission: the handshake that decides whether the peer of a connection is a member.
//!
//! There are two sans-IO state machines, one for each end of a control stream. They have no sockets, clock or
//! RNG: the caller supplies the time and a seed, and polls for outputs.
//!
//! ```text
//! Opener                                        Responder
//! AwaitReply ── Hello ─────────────────────▶ AwaitHello
//!            ◀──────────────────── HelloReply ── AwaitConfirm      with a password:
//!            ── Confirm ───────────────────▶
//! AwaitCertificate ◀───────────── Certificate ── AwaitCertificate  with certificates:
//!            ── Certificate ───────────────▶
//! AwaitAdmitted ◀─────────────────── Admitted ── Done              always
//! ```
//!
//! An opener that uses a ticket instead of the password receives `PasswordKey` before `Admitted`. Without a
//! password, the responder sends its next frame directly after `HelloReply`.
//!
//! A refusal, sent or received, or the deadline moves any state to `Done`. An unexpected frame is answered
//! with `Refused(Malformed)`, and no further frames are read. Every proof covers both node ids, both roles,
//! the mesh and the connection. See docs/protocol.md section 2.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use peerchannel_wire::limits::{ADMISSION_FRAME_MAX, CERTIFICATE_FRAME_MAX, GRANT_LIFETIME_MAX};
use peerchannel_wire::{
    AdmissionFrame, AdmissionRefusal, CredentialKind, Features, Grant, GrantId, GrantTerms, MeshId, MeshName,
    NodeId, Revocation, VersionRange,
};

use crate::certificate::Certification;
use crate::mesh_id::mesh_id;
use crate::password::StretchedPassword;

mod bans;
mod gate;
mod grants;
mod opener;
mod passwords;
mod responder;
mod rule;
mod transcript;

pub use bans::Bans;
pub use gate::Gate;
pub use grants::{GRANT_USES_MAX, GrantError};
pub use opener::Opener;
pub use responder::{Reception, Responder};
pub use rule::{AdmissionRule, Applicant};

use grants::Grants;
use passwords::Passwords;

/// The label of the TLS exporter (RFC 8446 section 7.5) that admission is bound to.
pub const EXPORTER_LABEL: &[u8] = b"EXPORTER-peerchannel-admission-1";

/// Timeout for a whole admission handshake. Its three flights take 2 s on a slow satellite link. The
/// remaining time is a margin for a busy machine (protocol.md section 2).
pub const ADMISSION_DEADLINE: Duration = Duration::from_secs(10);

/// The credential of one mesh, which a member uses both to join and to admit others.
///
/// Each kind of credential has its own constructor, so the mesh id always matches the kind.
#[derive(Debug, Clone)]
pub struct Admission {
    mesh: MeshId,
    // Invariant: `mesh` is derived for the credential kind that these two fields imply.
    password: Option<Passwords>,
    certification: Option<Certification>,
    rule: Option<AdmissionRule>,
    bans: Bans,
    grants: Grants,
}

impl Admission {
    /// Creates the admission settings of an open mesh, which any node that knows the name may join.
    ///
    /// Neither side proves that it knows the name: the handshake carries only a tag derived from the name,
    /// which a responder can simply accept.
    #[must_use]
    pub fn open(name: &MeshName) -> Self {
        Self::of(mesh_id(name, CredentialKind::Open))
    }

    /// Creates an admission that requires a password. The mesh is the one for which `password` was stretched.
    #[must_use]
    pub fn password(password: StretchedPassword) -> Self {
        let mesh = *password.mesh();
        Self { password: Some(Passwords::new(password)), ..Self::of(mesh) }
    }

    /// Creates an admission that requires a certificate from the mesh's authorities. The certificate in
    /// `certification` must be delegated for this mesh, whose id is [`mesh_id`] of the name and
    /// [`CredentialKind::Certificate`].
    #[must_use]
    pub fn certificate(name: &MeshName, certification: Certification) -> Self {
        let mesh = mesh_id(name, CredentialKind::Certificate);
        Self { certification: Some(certification), ..Self::of(mesh) }
    }

    /// Creates an admission that requires both a certificate and the password. `password` must come from
    /// [`StretchedPassword::stretch_beside_certificate`]. The mesh's id is [`mesh_id`] of the name and
    /// [`CredentialKind::PasswordAndCertificate`].
    #[must_use]
    pub fn password_and_certificate(password: StretchedPassword, certification: Certification) -> Self {
        Self { certification: Some(certification), ..Self::password(password) }
    }

    /// Creates an admission for a node that joins a password mesh with a ticket instead of the password. The
    /// node receives the stretched password at its first admission, and is then an ordinary member.
    #[must_use]
    pub fn ticket(name: &MeshName, terms: GrantTerms, secret: [u8; 32]) -> Self {
        let password = Some(Passwords::of_ticket(terms, secret));
        Self { password, ..Self::of(mesh_id(name, CredentialKind::Password)) }
    }

    fn of(mesh: MeshId) -> Self {
        let (bans, grants) = (Bans::default(), Grants::default());
        Self { mesh, password: None, certification: None, rule: None, bans, grants }
    }

    /// Sets a rule by which the application can decline peers that have a valid credential. The rule applies
    /// to inbound and outbound admissions. By default, no peer is declined.
    #[must_use]
    pub fn with_rule(mut self, rule: AdmissionRule) -> Self {
        self.rule = Some(rule);
        self
    }

    /// Returns the application's rule, if any.
    #[must_use]
    pub const fn rule(&self) -> Option<&AdmissionRule> {
        self.rule.as_ref()
    }

    /// Returns the nodes that this node has banned. Initially empty.
    #[must_use]
    pub const fn bans(&self) -> &Bans {
        &self.bans
    }

    /// Changes the mesh's password, for all clones too. This node then proves the new password to peers, and
    /// accepts the old and the new one until [`forget_former_password`](Self::forget_former_password).
    ///
    /// Returns `false` and changes nothing if the mesh has no password, `password` is the current one, or
    /// `password` was stretched for another mesh.
    #[must_use]
    pub fn replace_password(&self, password: StretchedPassword) -> bool {
        let passwords = self.password.as_ref().filter(|_| *password.mesh() == self.mesh);
        passwords.is_some_and(|passwords| passwords.replace(password))
    }

    /// Stops accepting the password that the mesh used before its last password change.
    pub fn forget_former_password(&self) {
        if let Some(passwords) = &self.password {
            passwords.forget_former();
        }
    }

    /// Returns a copy that uses only the previous password, for peers that have not changed theirs yet.
    /// Returns `None` if no previous password is accepted.
    #[must_use]
    pub fn with_former_password(&self) -> Option<Self> {
        let former = self.password.as_ref()?.accepted().former?;
        Some(Self { password: Some(Passwords::new(former)), ..self.clone() })
    }

    /// Returns the admissions to try, in order, if a responder cannot prove the current password.
    ///
    /// A password can have two spellings: as typed, and Unicode-normalized. The first admission uses the
    /// current password's [other spelling](StretchedPassword::other_spelling), if it has one. After a
    /// password change, further admissions follow, one for each spelling of the previous password.
    #[must_use]
    pub fn fallbacks(&self) -> Vec<Self> {
        let Some(accepted) = self.password.as_ref().map(Passwords::accepted) else { return Vec::new() };
        let other = |password: &Option<StretchedPassword>| password.as_ref()?.other_spelling();
        [other(&accepted.newest), accepted.former.clone(), other(&accepted.former)]
            .into_iter()
            .flatten()
            .map(|password| Self { password: Some(Passwords::new(password)), ..self.clone() })
            .collect()
    }

    /// Switches the current password to the spelling (raw or Unicode-normalized) that `fallback` uses. This
    /// node then tries that spelling first, and derives tickets from it. `fallback` must be one of the
    /// [`fallbacks`](Self::fallbacks).
    pub fn prefer(&self, fallback: &Self) {
        let proven = fallback.password.as_ref().and_then(|passwords| passwords.accepted().newest);
        if let Some((passwords, proven)) = self.password.as_ref().zip(proven) {
            passwords.prefer(&proven);
        }
    }

    /// Issues a grant, the part of a ticket that replaces the password. The `id` in `terms` must be random.
    ///
    /// Any node that holds the grant's secret is admitted until the grant expires or is revoked. A
    /// limited-use grant is accepted only by this node, and only while this node is in the mesh. `now_ms` and
    /// `expires_ms` are milliseconds since 1970.
    ///
    /// # Errors
    /// [`GrantError`].
    pub fn make_grant(&self, terms: &GrantTerms, now_ms: u64) -> Result<Grant, GrantError> {
        if self.kind() != CredentialKind::Password {
            return Err(GrantError::NoPassword);
        }
        let password = self.password.as_ref().and_then(|passwords| passwords.accepted().newest);
        let password = password.ok_or(GrantError::NotAdmitted)?;
        if !password.is_strong() {
            return Err(GrantError::WeakPassword);
        }
        if Duration::from_millis(terms.expires_ms.saturating_sub(now_ms)) > GRANT_LIFETIME_MAX {
            return Err(GrantError::TooLong);
        }
        self.grants.issue(terms, now_ms)?;
        Ok(Grant { id: terms.id, uses: terms.uses, secret: *password.grant_secret(terms) })
    }

    /// Stops accepting a grant on this node. This call does not notify the other members: the mesh does that.
    pub fn revoke_grant(&self, revocation: &Revocation, now_ms: u64) {
        self.grants.revoke(revocation, now_ms);
    }

    /// Returns the remaining uses of a limited-use grant. Returns `None` if the grant was revoked, or this
    /// node does not track its uses.
    #[must_use]
    pub fn grant_uses_left(&self, grant: &GrantId) -> Option<u32> {
        self.grants.left(grant)
    }

    /// Returns the mesh id.
    #[must_use]
    pub const fn mesh(&self) -> &MeshId {
        &self.mesh
    }

    /// Returns the kind of credential.
    #[must_use]
    pub fn kind(&self) -> CredentialKind {
        match (&self.password, &self.certification) {
            (None, None) => CredentialKind::Open,
            (Some(_), None) => CredentialKind::Password,
            (None, Some(_)) => CredentialKind::Certificate,
            (Some(_), Some(_)) => CredentialKind::PasswordAndCertificate,
        }
    }

    /// Returns this node's certificate and the mesh's authorities, if the mesh requires certificates.
    #[must_use]
    pub const fn certification(&self) -> Option<&Certification> {
        self.certification.as_ref()
    }
}

/// The versions and features a node offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    /// The supported protocol versions.
    pub versions: VersionRange,
    /// The optional features offered. A link uses those that both sides offer.
    pub features: Features,
}

impl Default for Offer {
    /// Returns the versions that this release supports, with every optional feature.
    fn default() -> Self {
        Self { versions: VersionRange::SUPPORTED, features: Features::SUPPORTED }
    }
}

/// The properties of a connection that admission needs.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Our own id.
    pub me: NodeId,
    /// The id that the other end proved in the TLS handshake.
    pub peer: NodeId,
    /// The versions and features that this node offers.
    pub offer: Offer,
    /// The time since 1970, for checking the validity of certificates.
    pub unix_time: Duration,
    /// Calls the connection's TLS exporter with [`EXPORTER_LABEL`] and the given context. Returns `None` if
    /// the export fails, as on a lost connection. The admission is then refused as busy.
    pub exporter: &'a dyn Fn(&[u8]) -> Option<[u8; 32]>,
}

impl fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("me", &self.me)
            .field("peer", &self.peer)
            .field("offer", &self.offer)
            .finish_non_exhaustive()
    }
}

/// An action or result of an admission. After every call, poll until no output is left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send this frame on the control stream.
    Send(AdmissionFrame),
    /// Admission succeeded: both nodes are members. Link frames follow on the same stream.
    Admitted(Admitted),
    /// Admission failed. Send the pending frames, close the stream, and read nothing more from it.
    Refused(Refused),
}

/// The parameters negotiated by a successful admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admitted {
    /// The mesh.
    pub mesh: MeshId,
    /// The protocol version.
    pub version: u32,
    /// The features both sides offered.
    pub features: Features,
}

/// The cause of a failed admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refused {
    /// The reason for the refusal.
    pub reason: AdmissionRefusal,
    /// Suggested delay before a retry, if known. If the peer refused, the value is untrusted and can be up to
    /// 49 days.
    pub retry_after: Option<Duration>,
    /// The side that refused.
    pub by: RefusedBy,
}

/// The side that refused an admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedBy {
    /// This node.
    Us,
    /// The node at the other end.
    Peer,
}

/// Returns the maximum size in bytes of the next admission frame. The limit is higher while a certificate is
/// expected.
const fn frame_limit(awaits_certificate: bool) -> usize {
    if awaits_certificate { CERTIFICATE_FRAME_MAX } else { ADMISSION_FRAME_MAX }
}

/// Outputs that wait to be polled.
#[derive(Debug, Default)]
struct Outbox {
    // Invariant: at most 4 entries. The final result is queued once, and last.
    queue: VecDeque<Output>,
}

impl Outbox {
    fn send(&mut self, frame: AdmissionFrame) {
        self.queue.push_back(Output::Send(frame));
    }

    fn admit(&mut self, admitted: Admitted) {
        self.queue.push_back(Output::Admitted(admitted));
    }

    /// Refuses the admission and notifies the peer.
    fn refuse(&mut self, reason: AdmissionRefusal, retry_after: Option<Duration>) {
        self.send(AdmissionFrame::Refused { reason, retry_after });
        self.end(reason, retry_after, RefusedBy::Us);
    }

    /// Fails the admission without sending a refusal. Use this when the peer itself refused, or never saw the
    /// attempt.
    fn end(&mut self, reason: AdmissionRefusal, retry_after: Option<Duration>, by: RefusedBy) {
        self.queue.push_back(Output::Refused(Refused { reason, retry_after, by }));
    }

    fn poll(&mut self) -> Option<Output> {
        self.queue.pop_front()
    }
}

#[cfg(test)]
mod tests;
