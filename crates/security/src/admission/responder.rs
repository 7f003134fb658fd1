//! The responder's side of the admission handshake. The responder decides whether to admit the node that
//! opened the control stream.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use chacha20::ChaCha20Rng;
use peerchannel_wire::{
    AdmissionFrame, AdmissionRefusal, FormerProof, GrantTerms, Hello, HelloCredential, HelloReply,
    MemberCertificate, MemberName, MeshId, NodeId, PasswordKey, ReplyCredential,
};
use rand_core::SeedableRng as _;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use super::gate::{AttemptOutcome, Gate, Permit};
use super::passwords::Accepted;
use super::transcript::{Choice, transcript};
use super::{
    ADMISSION_DEADLINE, Admission, Admitted, Applicant, Context, Outbox, Output, RefusedBy, frame_limit,
};
use crate::mesh_id::{mesh_tag, proof_context, tag_context};
use crate::pake::{Binding, Role, SharedKey, respond};
use crate::password::StretchedPassword;

/// The connection properties and node-wide state that the caller passes to a responder with each admission
/// frame.
#[derive(Debug)]
pub struct Reception<'a> {
    /// The connection that carries the admission's control stream. Must be the same in every call to one
    /// responder.
    pub context: Context<'a>,
    /// The meshes this node is a member of.
    pub meshes: &'a [&'a Admission],
    /// The node's admission rate limiter.
    pub gate: &'a mut Gate,
}

/// Time within which an opener must send its complete `Hello` frame. If the stream is closed later than this
/// without a `Hello`, the rate limiter counts a failed admission.
///
/// The time starts when the stream's first byte arrives, and a `Hello` fits in one packet. An honest opener
/// therefore needs almost none of this time. A slower peer is only occupying an admission slot.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// The state machine of one inbound admission to one of this node's meshes.
///
/// Poll [`poll_output`](Self::poll_output) until `None` after [`new`](Self::new) and after every other call.
/// The admission ends with an [`Output::Admitted`] or an [`Output::Refused`], and later input is ignored. If
/// the connection is lost before then, call [`close`](Self::close), so that the node's rate limiter stops
/// counting the admission as in progress.
pub struct Responder {
    state: State,
    // `None` in `Done`, when the permit has been returned to the gate.
    permit: Option<Permit>,
    seed: Zeroizing<[u8; 32]>,
    deadline: Duration,
    // The terms of the peer's ticket, if it uses one instead of the password.
    grant: Option<GrantTerms>,
    // The password that the peer proved, or from which its ticket was derived.
    proven: Option<StretchedPassword>,
    // The mesh the peer asked for, once its hello named one of ours.
    mesh: Option<MeshId>,
    peer_certificate: Option<Arc<MemberCertificate>>,
    outbox: Outbox,
}

enum State {
    /// Waiting for the opener's first frame.
    AwaitHello,
    /// Waiting for the opener's key confirmation, which proves that the opener knows the password. The
    /// responder has already sent its own CPace share and key confirmation. With those, the opener can test
    /// one password guess, even if it never replies.
    AwaitConfirm(Box<Exchange>),
    /// Waiting for the opener's certificate. The responder has sent its own, after the password proof if the
    /// mesh has a password.
    AwaitCertificate(Admitted),
    /// Finished. Further input is ignored.
    Done,
}

struct Exchange {
    // One proof per accepted password. The opener knows at most one of them.
    proofs: Vec<Proof>,
    admitted: Admitted,
}

struct Proof {
    password: StretchedPassword,
    share: [u8; 32],
    key: SharedKey,
    transcript: Vec<u8>,
}

impl Proof {
    fn confirmation(&self) -> [u8; 32] {
        self.key.confirmation(Role::Responder, &self.transcript)
    }

    fn is_confirmed(&self, confirmation: &[u8; 32]) -> bool {
        self.key.confirms(Role::Opener, &self.transcript, confirmation)
    }
}

/// The reason for which this node refuses an admission, and the retry delay to suggest to the peer.
struct LocalRefusal {
    reason: AdmissionRefusal,
    retry_after: Option<Duration>,
}

impl From<AdmissionRefusal> for LocalRefusal {
    fn from(reason: AdmissionRefusal) -> Self {
        Self { reason, retry_after: None }
    }
}

impl Responder {
    /// Starts an inbound admission on a control stream that `peer` opened from `ip`. `now` is measured from
    /// any fixed origin. `seed` must be fresh from the operating system's RNG, or from the simulator's. If
    /// `gate` allows no further concurrent admission, the peer is refused immediately as busy.
    #[must_use]
    pub fn new(now: Duration, peer: NodeId, ip: IpAddr, gate: &mut Gate, seed: [u8; 32]) -> Self {
        let mut outbox = Outbox::default();
        let permit = match gate.enter(now, peer, ip) {
            Ok(permit) => Some(permit),
            Err(retry_after) => {
                outbox.refuse(AdmissionRefusal::Busy, Some(retry_after));
                None
            }
        };
        let state = if permit.is_some() { State::AwaitHello } else { State::Done };
        let (seed, deadline) = (Zeroizing::new(seed), now + ADMISSION_DEADLINE);
        Self {
            state,
            permit,
            seed,
            deadline,
            grant: None,
            proven: None,
            mesh: None,
            peer_certificate: None,
            outbox,
        }
    }

    /// Handles a frame from the opener. In a mesh with a password, this costs three scalar multiplications
    /// (about 0.2 ms). That work is done only if the rate limiter allows the peer a password attempt.
    pub fn handle(&mut self, now: Duration, frame: &AdmissionFrame, reception: &mut Reception<'_>) {
        match (&self.state, frame) {
            (State::Done, _) => {}
            (_, AdmissionFrame::Refused { reason, retry_after }) => {
                self.finish(now, reception.gate, self.ending());
                self.outbox.end(*reason, *retry_after, RefusedBy::Peer);
            }
            (State::AwaitHello, AdmissionFrame::Hello(hello)) => {
                if let Err(LocalRefusal { reason, retry_after }) = self.answer(now, hello, reception) {
                    self.refuse(now, reason, retry_after, reception.gate);
                }
            }
            (State::AwaitConfirm(exchange), AdmissionFrame::Confirm { confirmation }) => {
                let admitted = exchange.admitted;
                let proof = exchange.proofs.iter().find(|proof| proof.is_confirmed(confirmation));
                if let Some(password) = proof.map(|proof| proof.password.clone()) {
                    let passwords =
                        admission(&admitted.mesh, reception).and_then(|own| own.password.as_ref());
                    passwords.inspect(|passwords| passwords.prefer(&password));
                    self.proven = Some(password);
                    if !self.ask_for_certificate(admitted, reception) {
                        self.admit(now, admitted, AttemptOutcome::Proven(admitted.mesh), None, reception);
                    }
                } else {
                    self.refuse(now, AdmissionRefusal::BadCredential, None, reception.gate);
                }
            }
            (State::AwaitCertificate(admitted), AdmissionFrame::Certificate(shown)) => {
                let admitted = *admitted;
                match verify_certificate(&admitted.mesh, shown, reception) {
                    Ok(name) => {
                        self.peer_certificate = Some(shown.clone());
                        self.admit(
                            now,
                            admitted,
                            AttemptOutcome::Proven(admitted.mesh),
                            Some(name),
                            reception,
                        );
                    }
                    Err(reason) => self.refuse(now, reason, None, reception.gate),
                }
            }
            _ => self.refuse(now, AdmissionRefusal::Malformed, None, reception.gate),
        }
    }

    /// Returns the peer's certificate, once it is verified.
    #[must_use]
    pub const fn peer_certificate(&self) -> Option<&Arc<MemberCertificate>> {
        self.peer_certificate.as_ref()
    }

    /// Returns the maximum size in bytes of the next frame from the opener. The caller must treat a longer
    /// frame as malformed, without reading it.
    #[must_use]
    pub const fn frame_limit(&self) -> usize {
        frame_limit(matches!(self.state, State::AwaitCertificate(_)))
    }

    /// Refuses the admission because the opener sent bytes that are not a valid admission frame.
    pub fn handle_malformed(&mut self, now: Duration, gate: &mut Gate) {
        if !self.is_over() {
            self.refuse(now, AdmissionRefusal::Malformed, None, gate);
        }
    }

    /// Fails the attempt if `now` has reached its deadline.
    pub fn handle_timeout(&mut self, now: Duration, gate: &mut Gate) {
        if !self.is_over() && now >= self.deadline {
            self.refuse(now, AdmissionRefusal::TimedOut, None, gate);
        }
    }

    /// Ends the attempt because the connection or stream was lost. Does nothing if it had already ended.
    pub fn close(mut self, now: Duration, gate: &mut Gate) {
        let stalled = matches!(self.state, State::AwaitHello)
            && now + ADMISSION_DEADLINE >= self.deadline + HELLO_TIMEOUT;
        let ending = if stalled { AttemptOutcome::Failed } else { self.ending() };
        self.finish(now, gate, ending);
    }

    /// Returns the next pending output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox.poll()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout), or `None` if the attempt has ended.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        (!self.is_over()).then_some(self.deadline)
    }

    /// Returns the mesh that the peer wants to join. Returns `None` until the peer's `Hello` frame has
    /// matched one of this node's meshes. The caller uses the id to report the admission's outcome to the
    /// right mesh.
    #[must_use]
    pub const fn mesh(&self) -> Option<&MeshId> {
        self.mesh.as_ref()
    }

    /// Returns the terms of the peer's ticket, if it uses one instead of the password.
    #[must_use]
    pub const fn ticket(&self) -> Option<&GrantTerms> {
        self.grant.as_ref()
    }

    /// Returns whether the admission has succeeded or failed. Its last outputs may not have been polled yet.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.state, State::Done)
    }

    fn answer(
        &mut self,
        now: Duration,
        hello: &Hello,
        reception: &mut Reception<'_>,
    ) -> Result<(), LocalRefusal> {
        let Context { me, peer, offer, unix_time, exporter } = reception.context;
        let busy = || LocalRefusal::from(AdmissionRefusal::Busy);
        if me == peer {
            return Err(AdmissionRefusal::Duplicate.into());
        }
        let version = offer
            .versions
            .highest_common(hello.versions)
            .ok_or(LocalRefusal::from(AdmissionRefusal::Version))?;
        let features = offer.features & hello.features;
        let tag_exporter = exporter(&tag_context(hello.attempt, &peer)).ok_or_else(busy)?;
        let admission = find(&hello.mesh_tag, &tag_exporter, reception.meshes)
            .ok_or(LocalRefusal::from(AdmissionRefusal::UnknownMesh))?;
        let mesh = *admission.mesh();
        self.mesh = Some(mesh);
        if let Some(left) = admission.bans.left(now, &peer) {
            return Err(LocalRefusal { reason: AdmissionRefusal::Banned, retry_after: Some(left) });
        }
        let admitted = Admitted { mesh, version, features };

        // The mesh id covers the credential kind, so a matching tag with another kind is a violation.
        if hello.credential.kind() != admission.kind() {
            return Err(AdmissionRefusal::Malformed.into());
        }
        // Apply the prefix's backoff before doing any expensive work.
        if let (Some(permit), true) = (&self.permit, hello.credential != HelloCredential::Open) {
            let wait = |after| LocalRefusal { reason: AdmissionRefusal::Busy, retry_after: Some(after) };
            reception.gate.guess(now, permit, &mesh).map_err(wait)?;
        }
        match (&admission.password, hello.credential) {
            (None, _) => {
                let credential = ReplyCredential::Nothing;
                self.outbox.send(AdmissionFrame::HelloReply(HelloReply { version, features, credential }));
                if !self.ask_for_certificate(admitted, reception) {
                    // An open mesh proves nothing, so the gate must not treat the peer as authenticated.
                    self.admit(now, admitted, AttemptOutcome::Neutral, None, reception);
                }
                Ok(())
            }
            (
                Some(passwords),
                HelloCredential::Password { share: peer_share }
                | HelloCredential::Ticket { share: peer_share, .. }
                | HelloCredential::PasswordAndCertificate { share: peer_share },
            ) => {
                let exporter = exporter(&proof_context(hello.attempt, &peer, &mesh)).ok_or_else(busy)?;
                let binding = Binding { mesh: &mesh, opener: &peer, responder: &me, exporter: &exporter };
                let mut rng = ChaCha20Rng::from_seed(*self.seed);
                if let HelloCredential::Ticket { grant, .. } = hello.credential {
                    admission.grants.check(&grant, &me, &peer, unix_ms(unix_time))?;
                    self.grant = Some(grant);
                }
                let grant = self.grant;
                let mut prove = |password: &StretchedPassword| {
                    let secret = grant.map(|terms| password.grant_secret(&terms));
                    let secret = secret.as_deref().unwrap_or(password.key());
                    let (share, key) = respond(&binding, secret, &peer_share, &mut rng)
                        .map_err(|_| LocalRefusal::from(AdmissionRefusal::Malformed))?;
                    let choice = Choice { version, features, share };
                    Ok::<_, LocalRefusal>(Proof {
                        password: password.clone(),
                        share,
                        key,
                        transcript: transcript(&binding, hello, &peer_share, &choice),
                    })
                };
                let Accepted { newest, former, .. } = passwords.accepted();
                // A ticket holder cannot authenticate peers until it has been admitted itself.
                let newest = newest.ok_or_else(busy)?;
                // A reply holds at most two proofs. A peer with a third key is reached by dialing it instead.
                let former = former.or_else(|| newest.other_spelling());
                let (newest, former) = (prove(&newest)?, former.as_ref().map(prove).transpose()?);
                let credential = ReplyCredential::Password {
                    share: newest.share,
                    confirmation: newest.confirmation(),
                    former: former
                        .as_ref()
                        .map(|proof| FormerProof { share: proof.share, confirmation: proof.confirmation() }),
                };
                self.outbox.send(AdmissionFrame::HelloReply(HelloReply { version, features, credential }));
                let proofs = std::iter::once(newest).chain(former).collect();
                self.state = State::AwaitConfirm(Box::new(Exchange { proofs, admitted }));
                Ok(())
            }
            (Some(_), _) => Err(AdmissionRefusal::Malformed.into()),
        }
    }

    /// Sends our certificate and waits for the opener's. Returns `false` if the mesh uses no certificates.
    fn ask_for_certificate(&mut self, admitted: Admitted, reception: &Reception<'_>) -> bool {
        let certification = admission(&admitted.mesh, reception).and_then(Admission::certification);
        let Some(certification) = certification else { return false };
        self.outbox.send(AdmissionFrame::Certificate(certification.own()));
        self.state = State::AwaitCertificate(admitted);
        true
    }

    /// Admits an opener that has proved its credential. Refuses the opener instead if the application's
    /// admission rule declines it, or if its ticket is no longer valid.
    fn admit(
        &mut self,
        now: Duration,
        admitted: Admitted,
        ending: AttemptOutcome,
        name: Option<MemberName>,
        reception: &mut Reception<'_>,
    ) {
        let rule = admission(&admitted.mesh, reception).and_then(Admission::rule);
        if rule.is_some_and(|rule| !rule.admits(&Applicant::new(reception.context.peer, name))) {
            return self.refuse(now, AdmissionRefusal::Declined, None, reception.gate);
        }
        if let Err(reason) = self.redeem_grant(&admitted.mesh, reception) {
            return self.refuse(now, reason, None, reception.gate);
        }
        self.finish(now, reception.gate, ending);
        self.outbox.send(AdmissionFrame::Admitted);
        self.outbox.admit(admitted);
    }

    /// Redeems the opener's ticket, if it presented one: consumes one use of the ticket's grant, and sends
    /// the opener the stretched password from which the grant was derived.
    ///
    /// After a password change, the grant may be derived from the previous password. Sending the current
    /// password in that case would be unsafe: a node that knows only the previous password could issue itself
    /// a ticket, and so learn the current one.
    fn redeem_grant(&mut self, mesh: &MeshId, reception: &Reception<'_>) -> Result<(), AdmissionRefusal> {
        let Some(terms) = self.grant else { return Ok(()) };
        // This node may have left the mesh during the handshake.
        let admission = admission(mesh, reception).ok_or(AdmissionRefusal::UnknownMesh)?;
        let Context { me, peer, unix_time, .. } = reception.context;
        let password = self.proven.take().ok_or(AdmissionRefusal::Busy)?;
        admission.grants.redeem(&terms, &me, &peer, unix_ms(unix_time))?;
        self.outbox.send(AdmissionFrame::PasswordKey(PasswordKey(*password.key())));
        Ok(())
    }

    fn refuse(
        &mut self,
        now: Duration,
        reason: AdmissionRefusal,
        retry_after: Option<Duration>,
        gate: &mut Gate,
    ) {
        let ending = match reason {
            AdmissionRefusal::Malformed
            | AdmissionRefusal::TimedOut
            | AdmissionRefusal::BadCredential
            | AdmissionRefusal::UnknownIssuer
            | AdmissionRefusal::BadCertificate => AttemptOutcome::Failed,
            AdmissionRefusal::Declined
            | AdmissionRefusal::TicketExpired
            | AdmissionRefusal::TicketRevoked
            | AdmissionRefusal::TicketUsedUp => AttemptOutcome::Neutral,
            // Other refusals, such as of an expired certificate, are not guesses in themselves.
            _ => self.ending(),
        };
        self.finish(now, gate, ending);
        self.outbox.refuse(reason, retry_after);
    }

    /// Returns the outcome to report to the rate limiter if the admission is aborted now. The outcome is a
    /// failure if this node has sent its password proof and the peer has not, because that proof lets the
    /// peer test one password guess.
    fn ending(&self) -> AttemptOutcome {
        match self.state {
            State::AwaitConfirm(_) => AttemptOutcome::Failed,
            State::AwaitHello | State::AwaitCertificate(_) | State::Done => AttemptOutcome::Neutral,
        }
    }

    fn finish(&mut self, now: Duration, gate: &mut Gate, ending: AttemptOutcome) {
        self.state = State::Done;
        if let Some(permit) = self.permit.take() {
            gate.leave(now, permit, ending);
        }
    }
}

fn unix_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns this node's admission settings for `mesh`, or `None` if this node is not a member.
fn admission<'a>(mesh: &MeshId, reception: &Reception<'a>) -> Option<&'a Admission> {
    reception.meshes.iter().copied().find(|admission| admission.mesh() == mesh)
}

/// Verifies the opener's certificate and returns the member name in it.
fn verify_certificate(
    mesh: &MeshId,
    shown: &MemberCertificate,
    reception: &Reception<'_>,
) -> Result<MemberName, AdmissionRefusal> {
    // This node may have left the mesh during the handshake.
    let certification = admission(mesh, reception).and_then(Admission::certification);
    let certification = certification.ok_or(AdmissionRefusal::UnknownMesh)?;
    let Context { peer, unix_time, .. } = reception.context;
    certification.check(mesh, &peer, shown, unix_time).map(|certified| certified.name).map_err(|fault| {
        tracing::debug!(peer = %peer.short(), %fault, "a certificate is not accepted");
        fault.refusal()
    })
}

/// Finds the mesh that `tag` identifies. A tag is the keyed hash of a mesh id that an opener sends in its
/// `Hello`.
///
/// Tags are compared in constant time. Otherwise, a peer could try many tags on one connection and learn the
/// correct tag byte by byte from the timing. The peer could then guess the mesh name from that tag.
fn find<'a>(tag: &[u8; 32], exporter: &[u8; 32], meshes: &[&'a Admission]) -> Option<&'a Admission> {
    meshes.iter().copied().find(|admission| mesh_tag(admission.mesh(), exporter).ct_eq(tag).into())
}

impl fmt::Debug for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, mesh): (_, Option<MeshId>) = match &self.state {
            State::AwaitHello => ("AwaitHello", None),
            State::AwaitConfirm(exchange) => ("AwaitConfirm", Some(exchange.admitted.mesh)),
            State::AwaitCertificate(admitted) => ("AwaitCertificate", Some(admitted.mesh)),
            State::Done => ("Done", None),
        };
        f.debug_struct("Responder").field("state", &state).field("mesh", &mesh).finish_non_exhaustive()
    }
}
