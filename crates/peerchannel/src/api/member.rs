//! The choice of an enrolled member's credential: from memory, from its file, or by enrolling with a ticket.

use std::io::ErrorKind;
use std::path::PathBuf;

use peerchannel_resolver::{ResolverUri, parse_resolver_uri};
use peerchannel_runtime::HAS_UDP;
use peerchannel_security::{CredentialError, MemberCredential};
use peerchannel_wire::{ChannelPattern, MemberName, MeshName, Ticket};

use super::enrollment;
use crate::credentials::CertificateSource;
use crate::driver::{CheckedChoice, Plan, ResolverChoice};
use crate::host::MemberSource;
use crate::net::LocalNode;
use crate::platform::unix_time;
use crate::types::{Error, JoinError, MemberFileError};

/// Creates a mesh with certificates, and returns the credential of its owner, which has all rights and the CA's key.
///
/// Nothing is sent or stored: [save](MemberCredential::save_new) the credential, and join with
/// [`Join::member_file`](crate::Join::member_file). See [`Mesh::invite_member`](crate::Mesh::invite_member).
///
/// # Errors
/// [`Error::Name`] or [`Error::Issue`] if a name is invalid or empty.
pub fn create_mesh(mesh: &str, owner: &str) -> Result<MemberCredential, Error> {
    Ok(MemberCredential::create(&MeshName::new(mesh)?, &MemberName::new(owner)?, unix_time())?)
}

/// Creates a mesh like [`create_mesh`], in which the channels that match any of `sealed` are encrypted end to end.
///
/// Members and archives without the right to read such a channel forward and store only ciphertext, and each expulsion
/// changes the keys. Publishing and subscribing work as in any other channel. The patterns cannot be changed later.
///
/// # Errors
/// [`Error::Name`] or [`Error::Issue`] if a name is invalid or empty, or the patterns exceed 1,024 bytes.
///
/// # Examples
/// ```
#[doc = doctest_setup!()]
/// use peerchannel::Mesh;
/// use peerchannel::security::create_sealed_mesh;
///
/// let credential = create_sealed_mesh("plant", "owner", ["sensors/#".parse()?])?;
/// let owner = Mesh::join("plant").member(credential).listen(loopback).resolver("none").await?;
/// assert!(owner.channel("sensors/7").is_sealed() && !owner.channel("news").is_sealed());
/// # Ok(()) }
/// ```
pub fn create_sealed_mesh(
    mesh: &str,
    owner: &str,
    sealed: impl IntoIterator<Item = ChannelPattern>,
) -> Result<MemberCredential, Error> {
    Ok(MemberCredential::create_sealed(&MeshName::new(mesh)?, &MemberName::new(owner)?, sealed, unix_time())?)
}

/// Where the application keeps its credential.
pub(super) enum MemberOption {
    Credential(Box<MemberCredential>),
    File(PathBuf),
}

pub(super) enum Member {
    Enrolled(MemberSource),
    /// A ticket to enroll with, and the file to create.
    Newcomer(Box<Ticket>, Option<PathBuf>),
}

impl Member {
    /// Returns `None` if the join uses another kind of credential. Adds a member's contacts to `resolvers` unless the
    /// application has named any, and removes the ticket with which it once enrolled.
    pub(super) async fn choose(
        option: Option<MemberOption>,
        mesh: &MeshName,
        resolvers: &mut Vec<ResolverChoice>,
    ) -> Result<Option<Self>, JoinError> {
        let ticket = resolvers.iter().find_map(enrolling_ticket);
        let source = match (option, &ticket) {
            (None, _) => return Ok(ticket.map(|ticket| Self::Newcomer(ticket, None))),
            (Some(MemberOption::Credential(credential)), _) => MemberSource::in_memory(*credential),
            (Some(MemberOption::File(path)), ticket) => match (MemberSource::load(path).await, ticket) {
                (Err(MemberFileError { path, error: CredentialError::Io(error) }), Some(ticket))
                    if error.kind() == ErrorKind::NotFound =>
                {
                    MemberSource::probe(&path).await?;
                    return Ok(Some(Self::Newcomer(ticket.clone(), Some(path))));
                }
                (loaded, _) => loaded?,
            },
        };
        let credential = source.credential();
        if credential.mesh().normalized() != mesh.normalized() {
            return Err(JoinError::MemberOfOtherMesh {
                credential: credential.mesh().to_string(),
                mesh: mesh.to_string(),
            });
        }
        if ticket.is_some_and(|ticket| !credential.is_from(&ticket)) {
            return Err(JoinError::AlreadyEnrolled {
                name: credential.name().to_string(),
                path: source.path().map(Into::into),
            });
        }
        resolvers.retain(|choice| enrolling_ticket(choice).is_none());
        if resolvers.is_empty() {
            resolvers.extend(HAS_UDP.then(|| ResolverChoice::Uri("lan".to_owned())));
            resolvers.extend(credential.contacts().map(|ticket| ResolverChoice::Ticket(ticket.to_owned())));
        }
        Ok(Some(Self::Enrolled(source)))
    }

    /// Enrolls a newcomer, and makes `plan` use the credential.
    pub(super) async fn complete(self, node: &LocalNode, plan: &mut Plan) -> Result<(), JoinError> {
        let source = match self {
            Self::Enrolled(source) => source,
            Self::Newcomer(ticket, path) => {
                let credential;
                (credential, plan.keyring) = enrollment::enroll(node, &ticket).await?;
                // The ticket is spent, so neither the inviter's choice of name nor its contacts may fail the join.
                plan.name = MemberName::default();
                let contacts = credential.contacts().map(|ticket| ResolverChoice::Ticket(ticket.to_owned()));
                plan.resolvers.extend(contacts.and_then(|contacts| contacts.check(&plan.mesh).ok()));
                CheckedChoice::add_resolvers_of_tickets(&mut plan.resolvers, true)?;
                match path {
                    Some(path) => MemberSource::saved(credential, path).await?,
                    None => MemberSource::in_memory(credential),
                }
            }
        };
        plan.certificate = Some(CertificateSource::Member(source));
        Ok(())
    }
}

fn enrolling_ticket(choice: &ResolverChoice) -> Option<Box<Ticket>> {
    let ticket = match choice {
        ResolverChoice::Ticket(text) => Box::new(text.trim().parse().ok()?),
        ResolverChoice::Uri(text) if let Ok(ResolverUri::Ticket(ticket)) = parse_resolver_uri(text) => ticket,
        _ => return None,
    };
    ticket.enrollment().is_some().then_some(ticket)
}
