//! Admission: deciding whether the node at the other end of a connection is a member.
//!
//! Two sans-IO state machines, one for each end of a control stream. They have no sockets, no
//! clock and no dice: time and seed are arguments, what they want is polled.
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
//! Who has a ticket in place of the password gets that as PasswordKey before Admitted.
//! Without a password HelloReply is followed at once by what comes next.
//!
//! Any state ends in `Done` by a refusal, given or received, and by the deadline. A frame
//! that does not belong there is answered with `Refused(Malformed)`, and nothing after it is
//! read. Every proof covers both node ids, both roles, the mesh and the connection.
//! docs/protocol.md section 2.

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

/// An admission that is not complete after this is refused: three flights of a slow satellite
/// link take 2 s, the rest is patience with a busy machine (protocol.md section 2).
pub const ADMISSION_DEADLINE: Duration = Duration::from_secs(10);

/// The credential of one mesh, as a member uses it: to join, and to let others join.
///
/// Made by one constructor for each kind of credential, so that the mesh id and the
/// kind always belong together.
#[derive(Debug, Clone)]
pub struct Admission {
    mesh: MeshId,
    // Invariant: `mesh` is of the kind that these two make.
    password: Option<Passwords>,
    certification: Option<Certification>,
    rule: Option<AdmissionRule>,
    bans: Bans,
    grants: Grants,
}

impl Admission {
    /// Anyone who knows the name may join.
    ///
    /// The name is not proven either way: a node that answers as a member of an open mesh
    /// may know nothing but the tag it was shown.
    #[must_use]
    pub fn open(name: &MeshName) -> Self {
        Self::of(mesh_id(name, CredentialKind::Open))
    }

    /// Whoever knows the password may join the mesh that it was stretched for.
    #[must_use]
    pub fn password(password: StretchedPassword) -> Self {
        let mesh = *password.mesh();
        Self { password: Some(Passwords::new(password)), ..Self::of(mesh) }
    }

    /// Whoever has a certificate of the mesh's authorities may join. The certificate in
    /// `certification` must be delegated for this mesh: its id is [`mesh_id`] of the name and
    /// [`CredentialKind::Certificate`].
    #[must_use]
    pub fn certificate(name: &MeshName, certification: Certification) -> Self {
        let mesh = mesh_id(name, CredentialKind::Certificate);
        Self { certification: Some(certification), ..Self::of(mesh) }
    }

    /// Whoever has such a certificate and knows the password too, which is stretched by
    /// [`StretchedPassword::stretch_beside_certificate`]. The mesh's id is [`mesh_id`] of the name
    /// and [`CredentialKind::PasswordAndCertificate`].
    #[must_use]
    pub fn password_and_certificate(password: StretchedPassword, certification: Certification) -> Self {
        Self { certification: Some(certification), ..Self::password(password) }
    }

    /// Whoever knows the password may join, which this node does not: it has a ticket that admits it.
    /// With the first admission it learns what it needs to be a member like any other.
    #[must_use]
    pub fn ticket(name: &MeshName, terms: GrantTerms, secret: [u8; 32]) -> Self {
        let password = Some(Passwords::of_ticket(terms, secret));
        Self { password, ..Self::of(mesh_id(name, CredentialKind::Password)) }
    }

    fn of(mesh: MeshId) -> Self {
        let (bans, grants) = (Bans::default(), Grants::default());
        Self { mesh, password: None, certification: None, rule: None, bans, grants }
    }

    /// Lets the application decline those who have the credential: whoever asks to be admitted by
    /// this node, and whoever this node asks. Default: nobody is declined.
    #[must_use]
    pub fn with_rule(mut self, rule: AdmissionRule) -> Self {
        self.rule = Some(rule);
        self
    }

    /// The application's rule, if it has one.
    #[must_use]
    pub const fn rule(&self) -> Option<&AdmissionRule> {
        self.rule.as_ref()
    }

    /// Whom this node refuses for a while; empty at first.
    #[must_use]
    pub const fn bans(&self) -> &Bans {
        &self.bans
    }

    /// Changes the mesh's password: this node proves the new one from now on, and accepts either of
    /// the two until [`forget_former_password`](Self::forget_former_password). All clones do. Says
    /// whether that changed anything: not where the mesh has no password, it is the same one, or it
    /// was stretched for another mesh.
    #[must_use]
    pub fn replace_password(&self, password: StretchedPassword) -> bool {
        let passwords = self.password.as_ref().filter(|_| *password.mesh() == self.mesh);
        passwords.is_some_and(|passwords| passwords.replace(password))
    }

    /// Accepts the newest password alone from now on.
    pub fn forget_former_password(&self) {
        if let Some(passwords) = &self.password {
            passwords.forget_former();
        }
    }

    /// The same with the password of before alone, while that is accepted: for nodes that did not
    /// change theirs yet.
    #[must_use]
    pub fn with_former_password(&self) -> Option<Self> {
        let former = self.password.as_ref()?.accepted().former?;
        Some(Self { password: Some(Passwords::new(former)), ..self.clone() })
    }

    /// What to try in turn if a responder cannot prove the password: the same with its
    /// [other spelling](StretchedPassword::other_spelling), and with the former password in each of its own.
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

    /// If one of the [`fallbacks`](Self::fallbacks) is the password's other spelling, tries that first from
    /// now on, and makes tickets of it.
    pub fn prefer(&self, fallback: &Self) {
        let proven = fallback.password.as_ref().and_then(|passwords| passwords.accepted().newest);
        if let Some((passwords, proven)) = self.password.as_ref().zip(proven) {
            passwords.prefer(&proven);
        }
    }

    /// Makes a grant, with a random `id`: whoever has its secret is admitted until it ends, or until
    /// it is revoked. With a number of uses this node alone admits by it, and only while it is in the
    /// mesh. `now_ms` and `expires_ms` are milliseconds since 1970.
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

    /// Admits nobody by a grant any more. Other members are told by the mesh.
    pub fn revoke_grant(&self, revocation: &Revocation, now_ms: u64) {
        self.grants.revoke(revocation, now_ms);
    }

    /// How many nodes a grant of this node with a number of uses may still admit; `None` if it is not
    /// counted here, or was revoked.
    #[must_use]
    pub fn grant_uses_left(&self, grant: &GrantId) -> Option<u32> {
        self.grants.left(grant)
    }

    /// The mesh.
    #[must_use]
    pub const fn mesh(&self) -> &MeshId {
        &self.mesh
    }

    /// The kind of credential.
    #[must_use]
    pub fn kind(&self) -> CredentialKind {
        match (&self.password, &self.certification) {
            (None, None) => CredentialKind::Open,
            (Some(_), None) => CredentialKind::Password,
            (None, Some(_)) => CredentialKind::Certificate,
            (Some(_), Some(_)) => CredentialKind::PasswordAndCertificate,
        }
    }

    /// This node's certificate and the authorities of the mesh, where it asks for certificates.
    #[must_use]
    pub const fn certification(&self) -> Option<&Certification> {
        self.certification.as_ref()
    }
}

/// The versions and features a node offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    /// The protocol versions it speaks.
    pub versions: VersionRange,
    /// Its optional features, a bit each. Both sides use those that both offer.
    pub features: Features,
}

impl Default for Offer {
    /// What this release speaks, with every optional feature.
    fn default() -> Self {
        Self { versions: VersionRange::SUPPORTED, features: Features::SUPPORTED }
    }
}

/// What admission must know of the connection.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Our own id.
    pub me: NodeId,
    /// The id that the other end proved in the TLS handshake.
    pub peer: NodeId,
    /// What we offer.
    pub offer: Offer,
    /// The time since 1970, by which certificates are judged.
    pub unix_time: Duration,
    /// The connection's TLS exporter with [`EXPORTER_LABEL`] and the context given. `None`
    /// if the connection cannot export, as when it is lost: admission ends as busy.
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

/// What an admission wants done or has to tell. Poll until there is none, after every call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send this frame on the control stream.
    Send(AdmissionFrame),
    /// The end: both are members. Link frames follow on the same stream.
    Admitted(Admitted),
    /// The end, in vain. Finish sending, then end the stream; read nothing more from it.
    Refused(Refused),
}

/// What was agreed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admitted {
    /// The mesh.
    pub mesh: MeshId,
    /// The protocol version.
    pub version: u32,
    /// The features both sides offered.
    pub features: Features,
}

/// Why an admission ended in vain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refused {
    /// Why.
    pub reason: AdmissionRefusal,
    /// When it makes sense to try again, if whoever refused knows. The word of a stranger
    /// when the peer refused: at most 49 days.
    pub retry_after: Option<Duration>,
    /// Whose decision it was.
    pub by: RefusedBy,
}

/// Who refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedBy {
    /// This node.
    Us,
    /// The node at the other end.
    Peer,
}

/// The longest frame that may come next.
const fn frame_limit(awaits_certificate: bool) -> usize {
    if awaits_certificate { CERTIFICATE_FRAME_MAX } else { ADMISSION_FRAME_MAX }
}

/// Outputs that wait to be polled.
#[derive(Debug, Default)]
struct Outbox {
    // Invariant: at most 4; an end is queued once, and last.
    queue: VecDeque<Output>,
}

impl Outbox {
    fn send(&mut self, frame: AdmissionFrame) {
        self.queue.push_back(Output::Send(frame));
    }

    fn admit(&mut self, admitted: Admitted) {
        self.queue.push_back(Output::Admitted(admitted));
    }

    /// Refuses and tells the peer.
    fn refuse(&mut self, reason: AdmissionRefusal, retry_after: Option<Duration>) {
        self.send(AdmissionFrame::Refused { reason, retry_after });
        self.end(reason, retry_after, RefusedBy::Us);
    }

    /// Ends without a word to the peer: it refused itself, or never heard of the attempt.
    fn end(&mut self, reason: AdmissionRefusal, retry_after: Option<Duration>, by: RefusedBy) {
        self.queue.push_back(Output::Refused(Refused { reason, retry_after, by }));
    }

    fn poll(&mut self) -> Option<Output> {
        self.queue.pop_front()
    }
}

#[cfg(test)]
mod tests;
