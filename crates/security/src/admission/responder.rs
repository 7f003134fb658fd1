//! The side that was asked and decides whom to let in.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use peerchannel_wire::{
    AdmissionFrame, AdmissionRefusal, FormerProof, GrantTerms, Hello, HelloCredential, HelloReply,
    MemberCertificate, MemberName, MeshId, NodeId, PasswordKey, ReplyCredential,
};
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng as _;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use super::gate::{Ending, Gate, Permit};
use super::passwords::Accepted;
use super::transcript::{Choice, transcript};
use super::{
    ADMISSION_DEADLINE, Admission, Admitted, Applicant, Context, Outbox, Output, RefusedBy, frame_limit,
};
use crate::mesh_id::{mesh_tag, proof_context, tag_context};
use crate::pake::{Binding, Role, SharedKey, respond};
use crate::password::StretchedPassword;

/// What a node brings to each step of letting someone in.
#[derive(Debug)]
pub struct Reception<'a> {
    /// The connection the stream belongs to; the same at each step.
    pub context: Context<'a>,
    /// The meshes this node is a member of.
    pub meshes: &'a [&'a Admission],
    /// The node's one gate.
    pub gate: &'a mut Gate,
}

/// A stream is seen when its first byte comes, and a hello fits into one packet: whoever has not ended it
/// after so long holds a place and nothing else.
const HELLO_TAKES: Duration = Duration::from_secs(2);

/// One attempt of a peer to be admitted to one of our meshes.
///
/// Poll [`poll_output`](Self::poll_output) until `None` after [`new`](Self::new) and after
/// every other call. The end is an [`Output::Admitted`] or an [`Output::Refused`]; what
/// arrives afterwards is not looked at. If the connection is lost before the end, call
/// [`close`](Self::close), so that the gate learns of it.
pub struct Responder {
    state: State,
    // `None` once it was given back, that is in `Done`.
    permit: Option<Permit>,
    seed: Zeroizing<[u8; 32]>,
    deadline: Duration,
    // What the peer's ticket says, where it has one in place of the password.
    grant: Option<GrantTerms>,
    // The password that the peer proved, or of which its ticket was made.
    proven: Option<StretchedPassword>,
    // The mesh the peer asked for, once its hello named one of ours.
    mesh: Option<MeshId>,
    outbox: Outbox,
}

enum State {
    /// Nothing was heard yet.
    AwaitHello,
    /// Our share and confirmation are sent: the peer can check one guess with them.
    AwaitConfirm(Box<Exchange>),
    /// Our certificate is sent, and the password proven if there is one.
    AwaitCertificate(Admitted),
    /// Over. Nothing is read any more.
    Done,
}

struct Exchange {
    // Of each password that is accepted: the opener has one of them, or none.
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

/// A refusal that this node decides on.
struct No {
    reason: AdmissionRefusal,
    retry_after: Option<Duration>,
}

impl From<AdmissionRefusal> for No {
    fn from(reason: AdmissionRefusal) -> Self {
        Self { reason, retry_after: None }
    }
}

impl Responder {
    /// A peer opened a control stream. `now` counts from any fixed start, `ip` is where the
    /// peer's connection comes from, `seed` must be fresh from the operating system's
    /// randomness (in simulations, from theirs). Ends at once as busy if the gate says so.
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
        Self { state, permit, seed, deadline, grant: None, proven: None, mesh: None, outbox }
    }

    /// Takes a frame from the opener. Costs three scalar multiplications in password mode
    /// (about 0.2 ms) once the gate let the guess through.
    pub fn handle(&mut self, now: Duration, frame: &AdmissionFrame, reception: &mut Reception<'_>) {
        match (&self.state, frame) {
            (State::Done, _) => {}
            (_, AdmissionFrame::Refused { reason, retry_after }) => {
                self.finish(now, reception.gate, self.ending());
                self.outbox.end(*reason, *retry_after, RefusedBy::Peer);
            }
            (State::AwaitHello, AdmissionFrame::Hello(hello)) => {
                if let Err(No { reason, retry_after }) = self.answer(now, hello, reception) {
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
                        self.admit(now, admitted, Ending::Proven(admitted.mesh), None, reception);
                    }
                } else {
                    self.refuse(now, AdmissionRefusal::BadCredential, None, reception.gate);
                }
            }
            (State::AwaitCertificate(admitted), AdmissionFrame::Certificate(shown)) => {
                let admitted = *admitted;
                match judge(&admitted.mesh, shown, reception) {
                    Ok(name) => {
                        self.admit(now, admitted, Ending::Proven(admitted.mesh), Some(name), reception);
                    }
                    Err(reason) => self.refuse(now, reason, None, reception.gate),
                }
            }
            _ => self.refuse(now, AdmissionRefusal::Malformed, None, reception.gate),
        }
    }

    /// The longest frame that may come next, in bytes: refuse a longer one unread, as malformed.
    #[must_use]
    pub const fn frame_limit(&self) -> usize {
        frame_limit(matches!(self.state, State::AwaitCertificate(_)))
    }

    /// Takes note that what arrived is not an admission frame.
    pub fn handle_malformed(&mut self, now: Duration, gate: &mut Gate) {
        if !self.is_over() {
            self.refuse(now, AdmissionRefusal::Malformed, None, gate);
        }
    }

    /// Takes note of the time; ends the attempt at its deadline.
    pub fn handle_timeout(&mut self, now: Duration, gate: &mut Gate) {
        if !self.is_over() && now >= self.deadline {
            self.refuse(now, AdmissionRefusal::TimedOut, None, gate);
        }
    }

    /// The connection or its stream is lost. Does nothing if the attempt was over.
    pub fn close(mut self, now: Duration, gate: &mut Gate) {
        let stalled = matches!(self.state, State::AwaitHello)
            && now + ADMISSION_DEADLINE >= self.deadline + HELLO_TAKES;
        let ending = if stalled { Ending::Failed } else { self.ending() };
        self.finish(now, gate, ending);
    }

    /// What to do next.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox.poll()
    }

    /// When to call [`handle_timeout`](Self::handle_timeout); `None` once it is over.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        (!self.is_over()).then_some(self.deadline)
    }

    /// The mesh the peer wants to join, once it named one of ours: whom to tell how it ended.
    #[must_use]
    pub const fn mesh(&self) -> Option<&MeshId> {
        self.mesh.as_ref()
    }

    /// The terms of the ticket by which the peer wants to join, if it has one in place of the password.
    #[must_use]
    pub const fn ticket(&self) -> Option<&GrantTerms> {
        self.grant.as_ref()
    }

    /// Whether it has ended. Its last outputs may still wait to be polled.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.state, State::Done)
    }

    fn answer(&mut self, now: Duration, hello: &Hello, reception: &mut Reception<'_>) -> Result<(), No> {
        let Context { me, peer, offer, unix_time, exporter } = reception.context;
        let busy = || No::from(AdmissionRefusal::Busy);
        if me == peer {
            return Err(AdmissionRefusal::Duplicate.into());
        }
        let version =
            offer.versions.highest_common(hello.versions).ok_or(No::from(AdmissionRefusal::Version))?;
        let features = offer.features & hello.features;
        let tag_exporter = exporter(&tag_context(hello.attempt, &peer)).ok_or_else(busy)?;
        let admission = find(&hello.mesh_tag, &tag_exporter, reception.meshes)
            .ok_or(No::from(AdmissionRefusal::UnknownMesh))?;
        let mesh = *admission.mesh();
        self.mesh = Some(mesh);
        if let Some(left) = admission.bans.left(now, &peer) {
            return Err(No { reason: AdmissionRefusal::Banned, retry_after: Some(left) });
        }
        let admitted = Admitted { mesh, version, features };

        // The mesh id contains the kind: a tag that fits and a kind that does not is a lie.
        if hello.credential.kind() != admission.kind() {
            return Err(AdmissionRefusal::Malformed.into());
        }
        // "Failures slow down their prefix": before any work is done for it.
        if let (Some(permit), true) = (&self.permit, hello.credential != HelloCredential::Open) {
            let wait = |after| No { reason: AdmissionRefusal::Busy, retry_after: Some(after) };
            reception.gate.guess(now, permit, &mesh).map_err(wait)?;
        }
        match (&admission.password, hello.credential) {
            (None, _) => {
                let credential = ReplyCredential::Nothing;
                self.outbox.send(AdmissionFrame::HelloReply(HelloReply { version, features, credential }));
                if !self.ask_for_certificate(admitted, reception) {
                    // Nothing was proven that would make it a known node.
                    self.admit(now, admitted, Ending::Innocent, None, reception);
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
                        .map_err(|_| No::from(AdmissionRefusal::Malformed))?;
                    let choice = Choice { version, features, share };
                    Ok::<_, No>(Proof {
                        password: password.clone(),
                        share,
                        key,
                        transcript: transcript(&binding, hello, &peer_share, &choice),
                    })
                };
                let Accepted { newest, former, .. } = passwords.accepted();
                // Who joined by a ticket and is not admitted itself can tell nobody from a stranger.
                let newest = newest.ok_or_else(busy)?;
                // A reply has room for two proofs. Whoever has a third key is reached by dialing it.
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

    /// Shows our certificate and waits for the opener's, if the mesh asks for them.
    fn ask_for_certificate(&mut self, admitted: Admitted, reception: &Reception<'_>) -> bool {
        let certification = admission(&admitted.mesh, reception).and_then(Admission::certification);
        let Some(certification) = certification else { return false };
        self.outbox.send(AdmissionFrame::Certificate(certification.own()));
        self.state = State::AwaitCertificate(admitted);
        true
    }

    /// The opener has the credential: only the application can still say no.
    fn admit(
        &mut self,
        now: Duration,
        admitted: Admitted,
        ending: Ending,
        name: Option<MemberName>,
        reception: &mut Reception<'_>,
    ) {
        let rule = admission(&admitted.mesh, reception).and_then(Admission::rule);
        if rule.is_some_and(|rule| !rule.admits(&Applicant::new(reception.context.peer, name))) {
            return self.refuse(now, AdmissionRefusal::Declined, None, reception.gate);
        }
        if let Err(reason) = self.honour_grant(&admitted.mesh, reception) {
            return self.refuse(now, reason, None, reception.gate);
        }
        self.finish(now, reception.gate, ending);
        self.outbox.send(AdmissionFrame::Admitted);
        self.outbox.admit(admitted);
    }

    /// Tells the password to who was let in by a ticket, and counts that. It is the one of which the
    /// ticket was made: whoever knows only the former password can make one of that, and must not
    /// learn the new one by it.
    fn honour_grant(&mut self, mesh: &MeshId, reception: &Reception<'_>) -> Result<(), AdmissionRefusal> {
        let Some(terms) = self.grant else { return Ok(()) };
        // The mesh was left meanwhile.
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
            | AdmissionRefusal::BadCertificate => Ending::Failed,
            AdmissionRefusal::Declined
            | AdmissionRefusal::TicketExpired
            | AdmissionRefusal::TicketRevoked
            | AdmissionRefusal::TicketUsedUp => Ending::Innocent,
            // Who was a member once, or will be, has guessed nothing: `ending` says so.
            _ => self.ending(),
        };
        self.finish(now, gate, ending);
        self.outbox.refuse(reason, retry_after);
    }

    /// How it ended, if it ended now by no decision of ours: our confirmation in the hands of
    /// somebody who did not prove anything is a spent guess.
    fn ending(&self) -> Ending {
        match self.state {
            State::AwaitConfirm(_) => Ending::Failed,
            State::AwaitHello | State::AwaitCertificate(_) | State::Done => Ending::Innocent,
        }
    }

    fn finish(&mut self, now: Duration, gate: &mut Gate, ending: Ending) {
        self.state = State::Done;
        if let Some(permit) = self.permit.take() {
            gate.leave(now, permit, ending);
        }
    }
}

fn unix_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// How one of our meshes admits.
fn admission<'a>(mesh: &MeshId, reception: &Reception<'a>) -> Option<&'a Admission> {
    reception.meshes.iter().copied().find(|admission| admission.mesh() == mesh)
}

/// Whether the opener's certificate makes it a member, and of which name.
fn judge(
    mesh: &MeshId,
    shown: &MemberCertificate,
    reception: &Reception<'_>,
) -> Result<MemberName, AdmissionRefusal> {
    // The mesh was left meanwhile.
    let certification = admission(mesh, reception).and_then(Admission::certification);
    let certification = certification.ok_or(AdmissionRefusal::UnknownMesh)?;
    let Context { peer, unix_time, .. } = reception.context;
    certification.authorities().check(mesh, &peer, shown, unix_time).map(|certified| certified.name).map_err(
        |fault| {
            tracing::debug!(peer = %peer.short(), %fault, "a certificate is not accepted");
            fault.refusal()
        },
    )
}

/// The mesh a tag stands for. Constant time per mesh: a peer that may try many tags on one
/// connection must not learn ours byte by byte, and have something to guess the name with.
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
