//! The errors of creating a mesh, enrolling members and expelling them.

use std::path::PathBuf;

use peerchannel_mesh::TooManyExpulsions;
use peerchannel_security::{ExpulsionFault, IssueError, ReinstateFault, SetRightsFault};
use peerchannel_wire::NameError;
use thiserror::Error;

use super::{InviteError, Left};

/// Why [`Mesh::invite_member`](crate::Mesh::invite_member) failed, or its ticket enrolled nobody.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InviteMemberError {
    /// This node did not join with a member file or credential.
    #[error("only a mesh made with `peerchannel create` enrolls members: join it with a member file")]
    NoCredential,
    /// The certificate cannot be issued, for example because this member lacks one of the rights.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// The ticket cannot be created.
    #[error(transparent)]
    Ticket(#[from] InviteError),
    /// The node cannot listen for the newcomer.
    #[error("cannot wait for the newcomer: {0}")]
    Listen(String),
    /// The ticket has expired unused.
    #[error("the ticket has expired unused")]
    Expired,
    /// The node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// Why [`Mesh::expel`](crate::Mesh::expel) failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ExpelError {
    /// The mesh has no certificates, so names prove nothing.
    #[error("only a mesh with certificates can expel members: change the password instead")]
    NoCertificates,
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The name is empty.
    #[error("the name to expel is empty")]
    Nameless,
    /// Members would ignore the expulsion, for example because this one lacks the right to expel.
    #[error(transparent)]
    Invalid(#[from] ExpulsionFault),
    /// The other member has all rights, and this one does not.
    #[error("that member has all rights, so only another member with all rights can expel it")]
    Unrestricted,
    /// The other member created the mesh.
    #[error("that member is the mesh's owner, which nobody can expel")]
    Owner,
    /// Only [`Mesh::preview_expulsion`](crate::Mesh::preview_expulsion): the roster has no member of that name.
    #[error("the roster has no member of that name")]
    Unknown,
    /// Only [`Mesh::preview_expulsion`](crate::Mesh::preview_expulsion): the mesh has certificates of another CA.
    #[error("only a mesh made with `peerchannel create` has a roster")]
    NoRoster,
    /// The mesh has too many expulsions.
    #[error(transparent)]
    TooMany(#[from] TooManyExpulsions),
    /// The expulsion is in effect and is sent to other members, but this node could not store it. It keeps trying.
    #[error("the member is expelled, but that cannot be stored in {}: {error}", path.display())]
    NotStored {
        /// The folder.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// Why [`Mesh::reinstate`](crate::Mesh::reinstate) failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReinstateError {
    /// This node did not join with a member file or credential.
    #[error("only a mesh made with `peerchannel create` reinstates members: join it with a member file")]
    NoCredential,
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// One member cannot be reinstated, so none was.
    #[error("{name:?} cannot be reinstated: {fault}")]
    #[non_exhaustive]
    Refused {
        /// Its name.
        name: String,
        /// The cause.
        fault: ReinstateFault,
    },
    /// The members are reinstated and other members are told, but this node could not store that. It keeps trying.
    #[error("the members are reinstated, but that cannot be stored in {}: {error}", path.display())]
    #[non_exhaustive]
    NotStored {
        /// The folder.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// Why [`Mesh::set_rights`](crate::Mesh::set_rights) failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SetRightsError {
    /// This node did not join with a member file or credential.
    #[error("only a mesh made with `peerchannel create` changes rights: join it with a member file")]
    NoCredential,
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The change is not possible, so nothing has changed.
    #[error(transparent)]
    Refused(#[from] SetRightsFault),
    /// No other member could have passed the new certificate on, so nothing has changed.
    #[error(
        "no neighbor has exchanged the roster within 10 s: start another member, or upgrade those of release 0.3.0"
    )]
    NoNeighbor,
    /// The neighbors were lost before one had the new certificate, so the old one is still valid. Repeat the call.
    #[error(
        "no neighbor has taken the new certificate within 10 s, so the old one is still valid: try again"
    )]
    NotPassedOn,
    /// The new certificate is issued, but the old one is still valid. Repeat the call.
    #[error("the new certificate is issued, but the old one cannot be expelled: {0}")]
    Expel(ExpelError),
    /// The rights are changed and other members are told, but this node could not store that. It keeps trying.
    #[error("the rights are changed, but that cannot be stored in {}: {error}", path.display())]
    #[non_exhaustive]
    NotStored {
        /// The folder.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}
