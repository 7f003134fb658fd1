//! [`Error`], into which the errors of all operations convert.

use std::error::Error as _;
use std::fmt;

use peerchannel_security::IssueError;
use peerchannel_store::StoreError;
use peerchannel_wire::{NameError, ParseRightsError, PatternError};
use thiserror::Error;

use super::diagnostics::DiagnosticsError;
use super::error::{
    BanError, ChangePasswordError, CommitError, DeliveryError, DirectError, HistoryError, InviteError,
    JoinError, Left, MetadataError, PublishError, ReloadError, RevokeError, StartError,
};
use super::find_error::FindMemberError;
use super::leave::{FlushError, LeaveError};
use super::permission_error::{ExpelError, InviteMemberError, ReinstateError, SetRightsError};
use super::request_error::RequestError;
use super::settings::SettingError;
use super::store::StoredError;

/// Any error of this crate, for `fn main() -> peerchannel::Result<()>`.
///
/// `Debug` prints the same text as `Display`, because Rust uses it when `main` returns an error.
#[derive(Error)]
#[non_exhaustive]
pub enum Error {
    /// Joining a mesh.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Starting a node.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Publishing.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// Waiting for a message to be committed.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// Beginning a subscription with history.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// Asking how many members have a message.
    #[error(transparent)]
    Delivery(#[from] DeliveryError),
    /// Sending a direct message.
    #[error(transparent)]
    Direct(#[from] DirectError),
    /// Sending a request.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Setting this member's metadata.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// Creating a ticket.
    #[error(transparent)]
    Invite(#[from] InviteError),
    /// Banning a node.
    #[error(transparent)]
    Ban(#[from] BanError),
    /// Changing the mesh's password.
    #[error(transparent)]
    ChangePassword(#[from] ChangePasswordError),
    /// Revoking a ticket.
    #[error(transparent)]
    Revoke(#[from] RevokeError),
    /// Reloading the certificate files.
    #[error(transparent)]
    Reload(#[from] ReloadError),
    /// An invalid name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// An I/O error of the application itself. This variant lets a program use a single `Result` type.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// Leaving with messages that no custodian took.
    #[error(transparent)]
    Leave(#[from] LeaveError),
    /// Waiting for a message to be on disk.
    #[error(transparent)]
    Stored(#[from] StoredError),
    /// Using the message store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An invalid pattern.
    #[error(transparent)]
    Pattern(#[from] PatternError),
    /// Asking a member for diagnostics.
    #[error(transparent)]
    Diagnostics(#[from] DiagnosticsError),
    /// See [`Mesh::invite_member`](crate::Mesh::invite_member).
    #[error(transparent)]
    InviteMember(#[from] InviteMemberError),
    /// See [`Mesh::expel`](crate::Mesh::expel).
    #[error(transparent)]
    Expel(#[from] ExpelError),
    /// Members were not reinstated.
    #[error(transparent)]
    Reinstate(#[from] ReinstateError),
    /// A member's rights were not changed.
    #[error(transparent)]
    SetRights(#[from] SetRightsError),
    /// See [`create_mesh`](crate::security::create_mesh).
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// A text is not a list of rights.
    #[error(transparent)]
    Rights(#[from] ParseRightsError),
    /// Looking up a member by name.
    #[error(transparent)]
    FindMember(#[from] FindMemberError),
    /// Waiting until other members have this node's messages.
    #[error(transparent)]
    Flush(#[from] FlushError),
    /// An unknown setting, or an invalid value of one.
    #[error(transparent)]
    Setting(#[from] SettingError),
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        let mut source = self.source();
        while let Some(cause) = source {
            write!(f, ": {cause}")?;
            source = cause.source();
        }
        Ok(())
    }
}

/// `std::result::Result` with this crate's [`enum@Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;
