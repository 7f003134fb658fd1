//! Both ends of an enrollment, in which a newcomer exchanges a ticket for a certificate (docs/protocol.md
//! section 12.2).
//!
//! The newcomer cannot pass the mesh's admission yet. The two therefore meet in an open mesh of their own, whose name
//! is derived from the ticket's secret. It exists on the inviter's node until the ticket is used.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use peerchannel_mesh::Role;
use peerchannel_resolver::{DirectoryProof, ResolverUri, parse_resolver_uri};
use peerchannel_runtime::time::{Instant, sleep, timeout, timeout_at};
use peerchannel_security::{AdmissionRule, CLOCK_SKEW, Identity, Invitee, MemberCredential};
use peerchannel_wire::{EnrollmentRequest, IssuedCertificates, MemberName, MeshName, Ticket};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::mesh::Mesh;
use super::request::IncomingRequest;
use crate::credentials::Invitation;
use crate::driver::{self, CheckedChoice, Command, Plan};
use crate::net::LocalNode;
use crate::platform::{millis, unix_time, wall_ms};
use crate::types::{Config, EnrollError, InviteMemberError, JoinError, Left, RequestError, log_target};

const CHANNEL: &str = "enrollment";

/// How long a newcomer tries to reach its inviter.
const ENROLL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long an inviter waits for a newcomer that has not confirmed the reply to ask again.
const REPEAT_WINDOW: Duration = Duration::from_secs(20);

/// The longest time for which a ticket is valid.
const TICKET_LIFETIME_MAX: Duration = Duration::from_hours(30 * 24);

impl Mesh {
    /// Creates a single-use ticket for which this node certifies a newcomer's key, with a name and rights.
    ///
    /// The ticket is valid for the invitee's lifetime, but at most 30 days, and only while the result exists. The
    /// newcomer must be able to dial this node. A name that is in use causes a warning in the log. Cancel safe.
    ///
    /// # Errors
    /// [`InviteMemberError`], for example if this member lacks the right to invite, or one of the invitee's rights.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// use peerchannel::security::{Invitee, create_mesh};
    /// use peerchannel::{MemberName, Mesh};
    ///
    /// let owner = Mesh::join("plant").member(create_mesh("plant", "owner")?).listen(loopback).resolver("none").await?;
    /// let invitee = Invitee::new(MemberName::new("sensor-7")?, "publish:sensors/7/#".parse()?);
    /// let invitation = owner.invite_member(invitee).await?;
    ///
    /// let sensor = Mesh::join_ticket(invitation.ticket()).listen(loopback).await?;
    /// sensor.channel("sensors/7/temperature").publish("21.5").await?;
    /// assert!(sensor.channel("sensors/8/temperature").publish("99").await.is_err());
    ///
    /// owner.expel("sensor-7").await?;
    /// # Ok(()) }
    /// ```
    pub async fn invite_member(&self, invitee: Invitee) -> Result<MemberInvitation, InviteMemberError> {
        MemberInvitation::new(self, invitee).await
    }
}

/// A single-use ticket that waits for its newcomer, from [`Mesh::invite_member`].
///
/// Dropping it invalidates the ticket, and so does leaving the mesh. It keeps the mesh joined.
#[must_use = "the ticket is valid only while this value exists"]
pub struct MemberInvitation {
    ticket: String,
    outcome: oneshot::Receiver<Result<(), InviteMemberError>>,
    _task: JoinSet<()>,
}

impl MemberInvitation {
    pub(super) fn new(mesh: &Mesh, invitee: Invitee) -> BoxFuture<'_, Result<Self, InviteMemberError>> {
        Box::pin(Self::listen(mesh, invitee))
    }

    async fn listen(mesh: &Mesh, invitee: Invitee) -> Result<Self, InviteMemberError> {
        let credential = mesh.credential().ok_or(InviteMemberError::NoCredential)?;
        credential.check_invitee(&invitee, unix_time())?;
        let was_name_in_use = warn_of_name_in_use(mesh, &invitee.name);
        let secret = rand::random();
        let lifetime = invitee.lifetime.min(TICKET_LIFETIME_MAX);
        let ticket = mesh.ticket(Invitation::Enroll { lifetime, secret }).await?;
        let node = mesh.driver().ask(Command::Node).await?;
        let mut plan = plan(&secret, CheckedChoice::Uri(ResolverUri::None));
        // A relay keeps the meshes apart, so the meeting needs a session of its own with each directory.
        plan.resolvers.extend(directories(&mesh.invite(None).await?));
        let meeting = driver::start(node, plan).await;
        let meeting = Mesh::new(meeting.map_err(|error| InviteMemberError::Listen(error.to_string()))?);
        meeting.driver().ask(Command::Startup).await?.finished().await;
        let mut requests = meeting.channel(CHANNEL).requests();
        let mut inviter = Inviter { mesh: mesh.clone(), invitee, was_name_in_use, secret, issued: None };
        let (sender, outcome) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut deadline = Instant::now() + lifetime;
            let result = loop {
                let request = tokio::select! {
                    request = timeout_at(deadline, requests.next()) => request,
                    () = inviter.mesh.driver().stopped() => break Err(Left.into()),
                };
                match request {
                    Ok(Some(request)) => match inviter.answer(request).await {
                        Ok(true) => break Ok(()),
                        Ok(false) if inviter.issued.is_some() => {
                            deadline = deadline.min(Instant::now() + REPEAT_WINDOW);
                        }
                        Ok(false) => {}
                        Err(error) => break Err(error),
                    },
                    _ if inviter.issued.is_some() => break Ok(()),
                    Ok(None) => break Err(Left.into()),
                    Err(_) => break Err(InviteMemberError::Expired),
                }
            };
            meeting.leave().await;
            let _ = sender.send(result);
        });
        Ok(Self { ticket, outcome, _task: task })
    }

    /// Returns the ticket, for [`Join::ticket`](crate::Join::ticket). It is a secret until it is used.
    #[must_use]
    pub fn ticket(&self) -> &str {
        &self.ticket
    }

    /// Waits until the newcomer has its certificate. Enrollment does not depend on this call. Dropping the
    /// future invalidates the ticket.
    ///
    /// # Errors
    /// [`InviteMemberError`] if the ticket has become invalid without being used.
    pub async fn enrolled(self) -> Result<(), InviteMemberError> {
        self.outcome.await.map_err(|_| Left)?
    }
}

impl fmt::Debug for MemberInvitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberInvitation").finish_non_exhaustive()
    }
}

struct Inviter {
    mesh: Mesh,
    invitee: Invitee,
    was_name_in_use: bool,
    secret: [u8; 32],
    /// The key that has used the ticket, and its certificates.
    issued: Option<([u8; 32], IssuedCertificates)>,
}

impl Inviter {
    /// Returns whether the newcomer has confirmed its certificates.
    async fn answer(&mut self, request: IncomingRequest) -> Result<bool, InviteMemberError> {
        // Hashes compare in constant time.
        let has_secret =
            |asked: &EnrollmentRequest| blake3::hash(&asked.secret) == blake3::hash(&self.secret);
        let asked = EnrollmentRequest::decode(&request.payload).ok().filter(has_secret);
        if asked.as_ref().is_some_and(|asked| !asked.seals) && !self.mesh.sealed_channels().is_empty() {
            let _ = request
                .fail("the mesh has sealed channels, which need a later release: update the program")
                .await;
            return Ok(false);
        }
        let key = asked.map(|asked| asked.public_key);
        let Some(key) = key.filter(|key| self.issued.as_ref().is_none_or(|(user, _)| user == key)) else {
            let _ = request.fail("the ticket is used up").await;
            return Ok(false);
        };
        let issued = match self.issued.take() {
            Some((_, issued)) => issued,
            None => match self.issue(key).await {
                Ok(issued) => issued,
                Err(error) => {
                    let _ = request.fail(error.to_string()).await;
                    return Err(error);
                }
            },
        };
        let reply = issued.encode();
        self.issued = Some((key, issued));
        Ok(request.reply(reply).await.is_ok())
    }

    async fn issue(&self, key: [u8; 32]) -> Result<IssuedCertificates, InviteMemberError> {
        let credential = self.mesh.credential().ok_or(InviteMemberError::NoCredential)?;
        let expelled_through = self.mesh.driver().host().trust().expelled_through(&self.invitee.name);
        let mut issued = credential.enroll(&self.invitee, key, expelled_through, unix_time())?;
        issued.contacts = self.mesh.invite(None).await?;
        if let Some(roster) = self.mesh.driver().parts().roster() {
            roster.await_exchange().await;
            if !self.was_name_in_use {
                warn_of_name_in_use(&self.mesh, &self.invitee.name);
            }
            issued.keyring.extend(roster.welcome(&issued.chain).await);
        }
        Ok(issued)
    }
}

/// Returns the directories that a ticket names. An open mesh cannot verify a directory's name, and need not trust it.
fn directories(ticket: &str) -> Vec<CheckedChoice> {
    let Ok(ticket) = ticket.parse::<Ticket>() else { return Vec::new() };
    let mut choices = Vec::new();
    for uri in ticket.directories() {
        if let Ok(ResolverUri::Service(mut instances)) = parse_resolver_uri(uri) {
            for instance in &mut instances {
                instance.proof.take_if(|proof| matches!(proof, DirectoryProof::Name(_)));
            }
            choices.push(CheckedChoice::Uri(ResolverUri::Service(instances)));
        }
    }
    choices
}

/// Logs a warning if a member that may connect has this name, and returns whether one has.
fn warn_of_name_in_use(mesh: &Mesh, name: &MemberName) -> bool {
    let Some(roster) = mesh.driver().parts().roster() else { return false };
    let Some(other) = roster.named(name).into_iter().find(|entry| entry.standing.is_active()) else {
        return false;
    };
    tracing::warn!(
        target: log_target::CERTIFICATES,
        "the name {:?} is in use by a member with the rights {:?}: both will be valid, and expelling the name removes \
         both; to replace that member, expel it before you invite",
        name.as_str(),
        other.rights.to_string()
    );
    true
}

/// Creates a key, and has the inviter of a verified ticket certify it. Also returns the entries of the keyring that
/// the inviter has sent.
pub(super) async fn enroll(
    node: &LocalNode,
    ticket: &Ticket,
) -> Result<(MemberCredential, Vec<Bytes>), JoinError> {
    let secret = ticket.enrollment().ok_or(EnrollError::OtherTicket)?;
    let facts = ticket.facts();
    // The certificate would not be valid here yet, and the ticket would be spent.
    let latest_expiry_ms = wall_ms().saturating_add(millis(TICKET_LIFETIME_MAX + CLOCK_SKEW));
    if facts.expires_ms.is_some_and(|expires_ms| expires_ms > latest_expiry_ms) {
        return Err(EnrollError::ClockBehind.into());
    }
    let mut plan = plan(secret, CheckedChoice::Uri(ResolverUri::Ticket(Box::new(ticket.clone()))));
    let inviter = facts.inviter;
    CheckedChoice::add_resolvers_of_tickets(&mut plan.resolvers, false)?;
    plan.dials_only = true;
    plan.rule = Some(AdmissionRule::new(move |peer| peer.node == inviter));
    let meeting = Mesh::new(driver::start(node.clone(), plan).await?);
    let key = Identity::generate();
    let request = EnrollmentRequest::new(*secret, *key.node_id().as_bytes()).encode();
    let ask = async {
        loop {
            meeting.wait_members().await.map_err(|_| EnrollError::Unanswered)?;
            match meeting.channel(CHANNEL).request(inviter, request.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(RequestError::Failed(why)) => return Err(EnrollError::Refused(why)),
                Err(_) => sleep(Duration::from_millis(250)).await,
            }
        }
    };
    let reply = timeout(ENROLL_TIMEOUT, ask).await.unwrap_or(Err(EnrollError::Unanswered));
    meeting.leave().await;
    let invalid = |error: &dyn fmt::Display| EnrollError::Invalid(error.to_string());
    let issued = IssuedCertificates::decode(&reply?).map_err(|error| invalid(&error))?;
    let keyring = issued.keyring.clone();
    Ok((
        MemberCredential::enrolled(ticket, &key, issued, unix_time()).map_err(|error| invalid(&error))?,
        keyring,
    ))
}

fn plan(secret: &[u8; 32], resolver: CheckedChoice) -> Plan {
    let name = blake3::Hash::from(blake3::derive_key("peerchannel/1 enrollment mesh", secret)).to_hex();
    let config = Config { diagnostics: false, ..Config::default() };
    Plan {
        mesh: MeshName::new(&format!("enrollment-{}", &name[..32])).expect("a valid name"),
        name: MemberName::default(),
        password: None,
        weak_password: false,
        certificate: None,
        checks_own_rights: true,
        keyring: Vec::new(),
        rule: None,
        resolvers: vec![resolver],
        filter: None,
        config,
        role: Role::Transient,
        store: None,
        dials_only: false,
        has_secret_name: true,
        private: false,
    }
}
