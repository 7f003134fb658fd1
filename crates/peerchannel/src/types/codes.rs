//! The stable codes of errors. The command's JSON, Python and JavaScript all use these, and docs/reference/json.md lists them.

use peerchannel_mesh::{DirectError as DirectFailure, PublishError as Rejection};
use peerchannel_security::{IssueError, ReinstateFault, SetRightsFault};

use super::error::{
    CommitError, DeliveryError, DirectError, HistoryError, InviteError, JoinError, MetadataError,
    PublishError, RevokeError,
};
use super::permission_error::{ExpelError, InviteMemberError, ReinstateError, SetRightsError};
use super::request_error::{ReplyError, RequestError};
use super::store::StoredError;

impl JoinError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NoCredential { .. }
            | Self::TwoCredentials
            | Self::Password(_)
            | Self::WeakPasswordInPublic
            | Self::MemberAndCredential
            | Self::MemberFile(_)
            | Self::MemberOfOtherMesh { .. }
            | Self::AlreadyEnrolled { .. } => "credential",
            Self::Certificate(_) | Self::Delegation(_) | Self::NameOfCertificate { .. } => "certificate",
            Self::Ticket(_)
            | Self::TicketInPublic
            | Self::TicketForged
            | Self::TicketExpired
            | Self::TicketOfOtherMesh { .. }
            | Self::Enroll(_) => "ticket",
            Self::Name(_) => "name",
            Self::Config(_)
            | Self::Resolver { .. }
            | Self::AlreadyJoined { .. }
            | Self::OptionOfNode { .. }
            | Self::TwoStores
            | Self::IntermittentArchive
            | Self::StandaloneOutbox
            | Self::RightsWithoutSignatures => "invalid",
            Self::Start(_) | Self::Stretch(_) => "start",
            Self::Store(_) => "store",
            Self::Forbidden(_) => "forbidden",
            Self::Expelled { .. } => "expelled",
            Self::Expired { .. } => "expired",
        }
    }
}

impl PublishError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Name(_) => "name",
            Self::Rejected(Rejection::TooLarge { .. }) | Self::DatagramTooLarge { .. } => "too_large",
            Self::Rejected(Rejection::HeldFull { .. }) => "held_full",
            Self::Rejected(Rejection::Busy) => "busy",
            Self::Rejected(Rejection::KeyTooLong { .. }) => "key_too_long",
            Self::Rejected(Rejection::TooManyHops { .. }) => "too_many_hops",
            Self::Rejected(Rejection::TooManyChannels(_) | Rejection::ChannelsExhausted(_)) => {
                "too_many_channels"
            }
            Self::Rejected(Rejection::Leaving) => "leaving",
            Self::OutboxFull { .. } => "outbox_full",
            Self::Store(_) => "store",
            Self::Forbidden(_) | Self::Rejected(Rejection::Forbidden) => "forbidden",
            Self::NoKey => "no_key",
            Self::DueTooLate { .. } => "due_too_late",
            Self::Header(_) => "invalid_id",
            Self::Left(_) => "left",
            Self::Rejected(_) | Self::Encode(_) | Self::Reentrant => "publish",
        }
    }
}

impl DirectError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Failed(DirectFailure::UnknownMember) => "unknown_member",
            Self::Failed(DirectFailure::Suspended) => "oneself_suspended",
            Self::Failed(DirectFailure::MemberSuspended) => "suspended",
            Self::Failed(DirectFailure::Banned) => "banned",
            Self::Failed(DirectFailure::MemberLeft) => "left_mesh",
            Self::Failed(DirectFailure::MemberFailed) => "failed",
            Self::Failed(DirectFailure::Unreachable) => "unreachable",
            Self::Failed(DirectFailure::Lost) => "lost",
            Self::Failed(DirectFailure::TooLarge { .. }) => "too_large",
            Self::Failed(DirectFailure::TooMany(_)) => "too_many",
            Self::Failed(DirectFailure::Leaving) => "leaving",
            Self::Failed(_) => "direct",
            Self::Forbidden | Self::RecipientForbidden => "forbidden",
            Self::Left(_) => "left",
        }
    }
}

impl RequestError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Name(_) => "name",
            Self::TooLarge { .. } => "too_large",
            Self::Absent(_) => "absent",
            Self::Nobody => "nobody",
            Self::Unreachable(_) => "unreachable",
            Self::Unsupported => "unsupported",
            Self::NotTaken => "not_served",
            Self::Busy => "busy",
            Self::Gone(_) => "gone",
            Self::TimedOut(_) => "timed_out",
            Self::Unanswered => "unanswered",
            Self::Failed(_) => "failed",
            Self::Invalid(_) => "invalid",
            Self::NoQuorum { .. } => "no_quorum",
            Self::Forbidden(_) => "forbidden",
            Self::Left(_) => "left",
        }
    }
}

impl ReplyError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooLarge { .. } => "too_large",
            Self::Gone(_) => "gone",
        }
    }
}

impl StoredError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TimedOut { .. } => "timed_out",
            Self::Store(_) => "store",
            Self::Filtered => "filtered",
            Self::Forbidden => "forbidden",
            Self::Left(_) => "left",
        }
    }
}

impl CommitError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Left => "left",
            Self::Forbidden => "forbidden",
        }
    }
}

impl DeliveryError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooMany(_) => "busy",
            Self::Forbidden => "forbidden",
            Self::Left(_) => "left",
        }
    }
}

impl HistoryError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::AllChannels | Self::OtherChannel { .. } => "invalid",
            Self::Name(_) => "name",
            Self::Forbidden(_) => "forbidden",
            Self::Left(_) => "left",
        }
    }
}

impl MetadataError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooLong(_) => "too_large",
            Self::Left(_) => "left",
        }
    }
}

impl InviteError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Ticket(_) | Self::Grant(_) => "ticket",
            Self::Left(_) => "left",
        }
    }
}

impl RevokeError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Ticket(_) | Self::AdmitsNobody => "ticket",
            Self::Left(_) => "left",
        }
    }
}

impl InviteMemberError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NoCredential => "credential",
            Self::Issue(_) => "certificate",
            Self::Ticket(_) | Self::Expired => "ticket",
            Self::Listen(_) => "start",
            Self::Left(_) => "left",
        }
    }
}

impl ExpelError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NoCertificates | Self::NoRoster => "credential",
            Self::Unknown => "unknown_member",
            Self::Name(_) | Self::Nameless => "name",
            Self::Invalid(_) | Self::Unrestricted | Self::Owner => "forbidden",
            Self::TooMany(_) => "too_many",
            Self::NotStored { .. } => "store",
            Self::Left(_) => "left",
        }
    }
}

impl ReinstateError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NoCredential => "credential",
            Self::Name(_) => "name",
            Self::Refused { fault: ReinstateFault::Unknown, .. } => "unknown_member",
            Self::Refused { fault: ReinstateFault::Issue(_), .. } => "certificate",
            Self::Refused { .. } => "invalid",
            Self::NotStored { .. } => "store",
            Self::Left(_) => "left",
        }
    }
}

impl SetRightsError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NoCredential => "credential",
            Self::Name(_) => "name",
            Self::Refused(SetRightsFault::Unknown) => "unknown_member",
            Self::Refused(SetRightsFault::Issue(IssueError::Forbidden(_))) => "forbidden",
            Self::Refused(SetRightsFault::Issue(_) | SetRightsFault::Invitee { .. }) => "certificate",
            Self::Refused(_) => "invalid",
            Self::NoNeighbor | Self::NotPassedOn => "timed_out",
            Self::Expel(error) => error.code(),
            Self::NotStored { .. } => "store",
            Self::Left(_) => "left",
        }
    }
}
