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

/// Timeout for a whole admission handshake. The handshake's three flights of frames take 2 s on a slow
/// satellite link. The rest of the timeout is a margin for a busy machine (protocol.md section 2).
pub const ADMISSION_DEADLINE: Duration = Duration::from_secs(10);

/// The admission settings of one mesh: above all the credential, which a member uses both to join and to
/// admit others.
///
/// Each kind of credential has its own constructor. The mesh id is derived from the kind, so the constructors
/// ensure that the two match.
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
    /// Creates the admission settings of an open mesh, which any node that knows the mesh's name may join.
    ///
    /// The handshake does not prove that either side knows the name. It carries only a tag derived from the
    /// name, and a dishonest responder can accept that tag without checking it.
    #[must_use]
    pub fn open(name: &MeshName) -> Self {
        Self::of(mesh_id(name, CredentialKind::Open))
    }

    /// Creates the admission settings of a mesh that requires a password. The mesh id is taken from
    /// `password`, which was stretched for one particular mesh.
    #[must_use]
    pub fn password(password: StretchedPassword) -> Self {
        let mesh = *password.mesh();
        Self { password: Some(Passwords::new(password)), ..Self::of(mesh) }
    }

    /// Creates the admission settings of a mesh that requires a certificate from one of its CAs.
    ///
    /// This node's certificate in `certification` must carry a delegation (a signature that lets the node use
    /// the certificate) for this mesh. The mesh's id is [`mesh_id`] of `name` and
    /// [`CredentialKind::Certificate`].
    #[must_use]
    pub fn certificate(name: &MeshName, certification: Certification) -> Self {
        let mesh = mesh_id(name, CredentialKind::Certificate);
        Self { certification: Some(certification), ..Self::of(mesh) }
    }

    /// Creates the admission settings of a mesh that requires both a certificate and a password. `password`
    /// must come from [`StretchedPassword::stretch_beside_certificate`]. The mesh's id is [`mesh_id`] of the
    /// mesh's name and [`CredentialKind::PasswordAndCertificate`].
    #[must_use]
    pub fn password_and_certificate(password: StretchedPassword, certification: Certification) -> Self {
        Self { certification: Some(certification), ..Self::password(password) }
    }

    /// Creates the admission settings of a node that joins a password mesh with a ticket instead of the
    /// password. The first member that admits the node sends it the stretched password. From then on, the
    /// node is an ordinary member.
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

    /// Returns the callback with which the application can decline peers, if one was set.
    #[must_use]
    pub const fn rule(&self) -> Option<&AdmissionRule> {
        self.rule.as_ref()
    }

    /// Returns the nodes that this node has banned. Initially empty.
    #[must_use]
    pub const fn bans(&self) -> &Bans {
        &self.bans
    }

    /// Changes the mesh's password, in this value and in all its clones. This node then uses the new password
    /// when it requests admission. From peers, it accepts both the old and the new password until
    /// [`forget_former_password`](Self::forget_former_password) is called.
    ///
    /// Returns `false` and changes nothing if the mesh has no password, if `password` is already the current
    /// password, or if `password` was stretched for another mesh.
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

    /// Returns a copy of these settings that uses only the password from before the last password change. The
    /// copy serves to connect to peers that still have that password. Returns `None` if this node accepts no
    /// previous password.
    #[must_use]
    pub fn with_former_password(&self) -> Option<Self> {
        let former = self.password.as_ref()?.accepted().former?;
        Some(Self { password: Some(Passwords::new(former)), ..self.clone() })
    }

    /// Returns alternative admission settings to try, in order, if a responder cannot prove that it knows
    /// this node's current password.
    ///
    /// A password can have two spellings: as typed, and Unicode-normalized. The first alternative uses the
    /// current password's [other spelling](StretchedPassword::other_spelling), if it has one. After a
    /// password change, the list also has one alternative for each spelling of the previous password.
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
    /// Any node that holds the grant's secret is admitted until the grant expires or is revoked. If `terms`
    /// limits the number of uses, only this node accepts the grant, and only while this node is in the mesh.
    /// `now_ms` and the `expires_ms` of `terms` are milliseconds since 1970.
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

    /// Makes this node refuse tickets with the grant that `revocation` names. The caller is responsible for
    /// sending the revocation to the other members.
    pub fn revoke_grant(&self, revocation: &Revocation, now_ms: u64) {
        self.grants.revoke(revocation, now_ms);
    }

    /// Returns how many more nodes a ticket's limited-use grant can admit. Returns `None` if the grant was
    /// revoked, or if this node does not count the grant's uses.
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

/// The protocol versions and optional features that a node offers in an admission handshake.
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
    /// The id of this node.
    pub me: NodeId,
    /// The id that the other end proved in the TLS handshake.
    pub peer: NodeId,
    /// The versions and features that this node offers.
    pub offer: Offer,
    /// The time since 1970, for checking the validity of certificates.
    pub unix_time: Duration,
    /// A function that calls the connection's TLS exporter with [`EXPORTER_LABEL`], passing its argument as
    /// the exporter context. It returns `None` if the export fails, for example because the connection was
    /// lost. The admission is then refused as busy.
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

/// An output of an admission state machine: a frame to send, or the result of the handshake. After every call
/// to the state machine, poll it until no output is left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send this frame on the control stream.
    Send(AdmissionFrame),
    /// Admission succeeded: both nodes are members. From now on, the control stream carries the frames of the
    /// established link.
    Admitted(Admitted),
    /// Admission failed. Send the pending frames, close the stream, and read nothing more from it.
    Refused(Refused),
}

/// The parameters negotiated by a successful admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admitted {
    /// The id of the mesh that both nodes are members of.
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
    /// Suggested delay before admission is attempted again, if known. If the peer sent the refusal, the peer
    /// also chose this delay. It is then untrusted, and can be up to 49 days.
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

/// The queue of an admission state machine's outputs that the caller has not polled yet.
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

    /// Fails the admission without sending a `Refused` frame. Use this when the peer expects no such frame,
    /// for example because the peer itself refused or never saw the attempt.
    fn end(&mut self, reason: AdmissionRefusal, retry_after: Option<Duration>, by: RefusedBy) {
        self.queue.push_back(Output::Refused(Refused { reason, retry_after, by }));
    }

    fn poll(&mut self) -> Option<Output> {
        self.queue.pop_front()
    }
}

#[cfg(test)]
mod tests;
