//! The opener's side of the admission handshake. The opener is the node that opens the control stream and
//! requests admission.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use chacha20::ChaCha20Rng;
use peerchannel_wire::{
    AdmissionFrame, AdmissionRefusal, Features, Hello, HelloCredential, HelloReply, MemberCertificate,
    MemberName, MeshId, NodeId, ReplyCredential,
};
use rand_core::SeedableRng as _;
use zeroize::Zeroizing;

use super::passwords::{Accepted, HeldTicket, Passwords};
use super::transcript::{Choice, transcript};
use super::{
    ADMISSION_DEADLINE, Admission, AdmissionRule, Admitted, Applicant, Context, Offer, Outbox, Output,
    RefusedBy, frame_limit,
};
use crate::certificate::Certification;
use crate::mesh_id::{mesh_tag, proof_context, tag_context};
use crate::pake::{BadShare, Binding, OpenerPake, Role};

/// The state machine of one outbound admission to one mesh.
///
/// Poll [`poll_output`](Self::poll_output) until `None` after [`new`](Self::new) and after every other call.
/// The attempt ends with an [`Output::Admitted`] or an [`Output::Refused`], and later input is ignored.
pub struct Opener {
    state: State,
    mesh: MeshId,
    offer: Offer,
    deadline: Duration,
    // Set if this node uses a ticket: stores the password that the responder sends.
    passwords: Option<Passwords>,
    // Set if the mesh requires certificates: ours, and the CAs that verify the responder's.
    certification: Option<Certification>,
    // The application's rule for accepting the responder.
    rule: Option<AdmissionRule>,
    peer: NodeId,
    peer_certificate: Option<Arc<MemberCertificate>>,
    // Start time of the attempt, which is short enough to use this time throughout.
    unix_time: Duration,
    outbox: Outbox,
}

enum State {
    /// The opener has sent `Hello` for a mesh without a password, and waits for `HelloReply`.
    AwaitReplyPlain,
    /// The opener has sent `Hello` with its share of the password key exchange (CPace), and waits for
    /// `HelloReply`.
    AwaitReply(Box<Exchange>),
    /// The opener waits for the responder's certificate, and sends its own only after verifying that one.
    AwaitCertificate { version: u32, features: Features },
    /// This node has proved that it holds a ticket, and waits for the responder to send the stretched
    /// password.
    AwaitKey { version: u32, features: Features },
    /// The responder has passed all of the opener's checks. The opener waits for the responder to admit or
    /// refuse it.
    AwaitAdmitted { version: u32, features: Features },
    /// Finished. Further input is ignored.
    Done,
}

/// The state that the opener needs to finish the password key exchange (CPace) when the responder's reply
/// arrives.
struct Exchange {
    // The inputs of our share, so that the exchange can be rerun for each share of the responder.
    secret: Zeroizing<[u8; 32]>,
    seed: Zeroizing<[u8; 32]>,
    hello: Hello,
    share: [u8; 32],
    me: NodeId,
    peer: NodeId,
    exporter: [u8; 32],
}

impl Opener {
    /// Starts an outbound admission. `now` is measured from any fixed origin. `attempt` numbers the control
    /// stream, and must be unique among the control streams that this node opened on the connection. `seed`
    /// must be fresh from the operating system's RNG, or from the simulator's.
    ///
    /// If the peer is this node itself, the admission fails immediately with [`AdmissionRefusal::Duplicate`].
    /// In a mesh with a password, this call costs one scalar multiplication (about 0.1 ms).
    #[must_use]
    pub fn new(
        now: Duration,
        context: &Context<'_>,
        admission: &Admission,
        attempt: u32,
        seed: [u8; 32],
    ) -> Self {
        let mut opener = Self {
            state: State::Done,
            mesh: *admission.mesh(),
            offer: context.offer,
            deadline: now + ADMISSION_DEADLINE,
            passwords: None,
            certification: admission.certification.clone(),
            rule: admission.rule.clone(),
            peer: context.peer,
            unix_time: context.unix_time,
            peer_certificate: None,
            outbox: Outbox::default(),
        };
        let banned = admission.bans.left(now, &context.peer).is_some();
        let begun = if banned {
            Err(AdmissionRefusal::Banned)
        } else {
            opener.begin(context, admission, attempt, seed)
        };
        if let Err(reason) = begun {
            opener.outbox.end(reason, None, RefusedBy::Us);
        }
        opener
    }

    fn begin(
        &mut self,
        context: &Context<'_>,
        admission: &Admission,
        attempt: u32,
        seed: [u8; 32],
    ) -> Result<(), AdmissionRefusal> {
        if context.me == context.peer {
            return Err(AdmissionRefusal::Duplicate);
        }
        let export = |bytes: &[u8]| (context.exporter)(bytes).ok_or(AdmissionRefusal::Busy);
        let mut hello = Hello {
            versions: self.offer.versions,
            features: self.offer.features,
            mesh_tag: mesh_tag(&self.mesh, &export(&tag_context(attempt, &context.me))?),
            attempt,
            credential: HelloCredential::Open,
        };
        let certified = admission.certification.is_some();
        self.state = match &admission.password {
            None => {
                if certified {
                    hello.credential = HelloCredential::Certificate;
                }
                State::AwaitReplyPlain
            }
            Some(passwords) => {
                let exporter = export(&proof_context(attempt, &context.me, &self.mesh))?;
                let (me, peer) = (context.me, context.peer);
                let binding =
                    Binding { mesh: &self.mesh, opener: &me, responder: &peer, exporter: &exporter };
                let Accepted { newest, ticket, .. } = passwords.accepted();
                let (secret, terms) = match (newest, ticket) {
                    (Some(password), _) => (Zeroizing::new(*password.key()), None),
                    (None, Some(HeldTicket { terms, secret })) => (secret, Some(terms)),
                    (None, None) => return Err(AdmissionRefusal::BadCredential),
                };
                let seed = Zeroizing::new(seed);
                // Fails only if the generator is the identity element, which is infeasible to arrange.
                let (share, _) =
                    begin_pake(&binding, &secret, &seed).map_err(|_| AdmissionRefusal::BadCredential)?;
                hello.credential = match terms {
                    _ if certified => HelloCredential::PasswordAndCertificate { share },
                    Some(grant) => HelloCredential::Ticket { share, grant },
                    None => HelloCredential::Password { share },
                };
                self.passwords = terms.map(|_| passwords.clone());
                State::AwaitReply(Box::new(Exchange { secret, seed, hello, share, me, peer, exporter }))
            }
        };
        self.outbox.send(AdmissionFrame::Hello(hello));
        Ok(())
    }

    /// Handles a frame from the responder.
    pub fn handle(&mut self, frame: &AdmissionFrame) {
        let state = std::mem::replace(&mut self.state, State::Done);
        match (state, frame) {
            (State::Done, _) => {}
            (_, AdmissionFrame::Refused { reason, retry_after }) => {
                self.outbox.end(*reason, *retry_after, RefusedBy::Peer);
            }
            (State::AwaitReplyPlain, AdmissionFrame::HelloReply(reply))
                if reply.credential == ReplyCredential::Nothing && self.offered(reply) =>
            {
                if self.certification.is_none() && !self.admits(None) {
                    // In an open mesh, the responder has already finished, so no refusal is sent.
                    return self.outbox.end(AdmissionRefusal::Declined, None, RefusedBy::Us);
                }
                self.state = self.after_reply(reply);
            }
            (State::AwaitReply(exchange), AdmissionFrame::HelloReply(reply)) if self.offered(reply) => {
                self.prove(*exchange, reply);
            }
            (State::AwaitCertificate { version, features }, AdmissionFrame::Certificate(shown)) => {
                self.verify_certificate(shown, version, features);
            }
            (State::AwaitKey { version, features }, AdmissionFrame::PasswordKey(key)) => {
                if let Some(passwords) = &self.passwords {
                    passwords.learn(&self.mesh, key);
                }
                self.state = State::AwaitAdmitted { version, features };
            }
            (State::AwaitAdmitted { version, features }, AdmissionFrame::Admitted) => {
                self.outbox.admit(Admitted { mesh: self.mesh, version, features });
            }
            _ => self.outbox.refuse(AdmissionRefusal::Malformed, None),
        }
    }

    /// Returns the peer's certificate, once it is verified.
    #[must_use]
    pub const fn peer_certificate(&self) -> Option<&Arc<MemberCertificate>> {
        self.peer_certificate.as_ref()
    }

    /// Returns the maximum size in bytes of the next frame from the responder. The caller must treat a longer
    /// frame as malformed, without reading it.
    #[must_use]
    pub const fn frame_limit(&self) -> usize {
        frame_limit(matches!(self.state, State::AwaitCertificate { .. }))
    }

    /// Refuses the admission because the responder sent bytes that are not a valid admission frame.
    pub fn handle_malformed(&mut self) {
        if !self.is_over() {
            self.refuse(AdmissionRefusal::Malformed);
        }
    }

    /// Fails the attempt if `now` has reached its deadline.
    pub fn handle_timeout(&mut self, now: Duration) {
        if !self.is_over() && now >= self.deadline {
            self.refuse(AdmissionRefusal::TimedOut);
        }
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

    /// Returns whether the admission has succeeded or failed. Its last outputs may not have been polled yet.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Returns whether the responder's chosen version and features are among those that this node offered.
    fn offered(&self, reply: &HelloReply) -> bool {
        self.offer.versions.contains(reply.version) && self.offer.features.contains(reply.features)
    }

    /// Verifies the responder's password proof, and only then sends this node's proof. A responder that lacks
    /// the password thus receives nothing that it could test a guess against.
    fn prove(&mut self, exchange: Exchange, reply: &HelloReply) {
        let ReplyCredential::Password { share, confirmation, former } = reply.credential else {
            return self.outbox.refuse(AdmissionRefusal::Malformed, None);
        };
        let Exchange { secret, seed, hello, share: own_share, me, peer, exporter } = exchange;
        let binding = Binding { mesh: &self.mesh, opener: &me, responder: &peer, exporter: &exporter };
        // A responder with two passwords sends a proof for each, since it cannot know which we have.
        let proofs = [Some((share, confirmation)), former.map(|proof| (proof.share, proof.confirmation))];
        let mut proven = None;
        for (share, confirmation) in proofs.into_iter().flatten() {
            let begun = begin_pake(&binding, &secret, &seed);
            let Ok(key) = begun.and_then(|(_, pake)| pake.finish(&share)) else {
                return self.outbox.refuse(AdmissionRefusal::Malformed, None);
            };
            let choice = Choice { version: reply.version, features: reply.features, share };
            let transcript = transcript(&binding, &hello, &own_share, &choice);
            if key.confirms(Role::Responder, &transcript, &confirmation) {
                proven = Some((key, transcript));
                break;
            }
        }
        let Some((key, transcript)) = proven else {
            return self.outbox.refuse(AdmissionRefusal::BadCredential, None);
        };
        if self.certification.is_none() && !self.admits(None) {
            return self.outbox.refuse(AdmissionRefusal::Declined, None);
        }
        self.outbox
            .send(AdmissionFrame::Confirm { confirmation: key.confirmation(Role::Opener, &transcript) });
        self.state = self.after_reply(reply);
    }

    /// Returns whether the application's admission rule accepts the responder, whose certificate name (if
    /// any) is `name`. Returns `true` if no rule is set.
    fn admits(&self, name: Option<MemberName>) -> bool {
        self.rule.as_ref().is_none_or(|rule| rule.admits(&Applicant::new(self.peer, name)))
    }

    fn after_reply(&self, reply: &HelloReply) -> State {
        let HelloReply { version, features, .. } = *reply;
        match self.certification {
            Some(_) => State::AwaitCertificate { version, features },
            None if self.passwords.is_some() => State::AwaitKey { version, features },
            None => State::AwaitAdmitted { version, features },
        }
    }

    /// Verifies the responder's certificate, and only then sends this node's certificate. Thus only members
    /// learn the name in this node's certificate.
    fn verify_certificate(&mut self, shown: &Arc<MemberCertificate>, version: u32, features: Features) {
        let Some(certification) = &self.certification else {
            return self.outbox.refuse(AdmissionRefusal::Malformed, None);
        };
        match certification.check(&self.mesh, &self.peer, shown, self.unix_time) {
            Ok(certified) if !self.admits(Some(certified.name.clone())) => {
                self.outbox.refuse(AdmissionRefusal::Declined, None);
            }
            Ok(_) => {
                self.peer_certificate = Some(shown.clone());
                self.outbox.send(AdmissionFrame::Certificate(certification.own()));
                self.state = State::AwaitAdmitted { version, features };
            }
            Err(fault) => {
                tracing::debug!(peer = %self.peer.short(), %fault, "a member's certificate is not accepted");
                self.outbox.refuse(fault.refusal(), None);
            }
        }
    }

    fn refuse(&mut self, reason: AdmissionRefusal) {
        self.state = State::Done;
        self.outbox.refuse(reason, None);
    }
}

/// Starts the opener's side of the password key exchange (CPace), with randomness derived from `seed`. A seed
/// must never be reused in another admission.
fn begin_pake(
    binding: &Binding<'_>,
    secret: &[u8; 32],
    seed: &[u8; 32],
) -> Result<([u8; 32], OpenerPake), BadShare> {
    OpenerPake::start(binding, secret, &mut ChaCha20Rng::from_seed(*seed))
}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match &self.state {
            State::AwaitReplyPlain | State::AwaitReply(_) => "AwaitReply",
            State::AwaitCertificate { .. } => "AwaitCertificate",
            State::AwaitKey { .. } => "AwaitKey",
            State::AwaitAdmitted { .. } => "AwaitAdmitted",
            State::Done => "Done",
        };
        f.debug_struct("Opener").field("mesh", &self.mesh).field("state", &state).finish_non_exhaustive()
    }
}
