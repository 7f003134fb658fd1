//! The reasons for refusing admission or a neighbor request.

use std::fmt;

use peerchannel_security::{CertificateFault, RefusedBy};
use peerchannel_wire::{AdmissionRefusal, NodeId, RefuseReason};

/// Why one node refused another.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// The password is wrong, or there is a man in the middle.
    BadCredential,
    /// The dialed node does not know a mesh of this name with this kind of credential.
    UnknownMesh,
    /// Too many admissions at once, or too many failures from that subnet.
    Busy,
    /// The two nodes have no protocol version in common.
    Version,
    /// An unexpected or invalid frame was received.
    Malformed,
    /// Admission took too long.
    TimedOut,
    /// One of the two nodes rejected the other's certificate.
    Certificate {
        /// Why the certificate was rejected.
        reason: CertificateRefusal,
        /// Whether the rejected certificate is this node's.
        own: bool,
    },
    /// The credential is valid, but the application on one of the two nodes declined: see
    /// [`Join::admit_if`](crate::Join::admit_if).
    Declined,
    /// One of the two nodes rejected the other's ticket.
    Ticket(TicketRefusal),
    /// One of the two nodes has temporarily banned the other: see [`Mesh::ban`](crate::Mesh::ban).
    Banned {
        /// Whether this node imposed the ban.
        own: bool,
    },
    /// A node other than the dialed one answered.
    WrongNode(NodeId),
    /// The dialed node is this node itself, or has a copy of its key.
    Oneself,
    /// The dialed node has reached its neighbor limit.
    NodeBusy,
    /// The two nodes are already linked.
    DuplicateNeighbor,
    /// The dialed node knows a later epoch of this node: a node with the same key runs elsewhere, or this
    /// machine's clock was set back.
    StaleEpoch,
    /// The dialed node is leaving.
    LeavingMesh,
    /// Any other reason, as text.
    Other(String),
}

/// Why a ticket was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TicketRefusal {
    /// The ticket has expired.
    Expired,
    /// A member revoked the ticket.
    Revoked,
    /// The ticket has no uses left, or its inviter has left the mesh.
    UsedUp,
    /// The ticket was presented to a member other than its inviter, and only the inviter accepts it.
    Elsewhere,
}

impl fmt::Display for TicketRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "the ticket has expired: ask for a new one",
            Self::Revoked => "the ticket was revoked",
            Self::UsedUp => "the ticket was used up, or its inviter has left the mesh: ask for a new one",
            Self::Elsewhere => "only the member that issued the ticket accepts it",
        })
    }
}

/// Why a certificate was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CertificateRefusal {
    /// No CA of the mesh issued the certificate.
    UnknownIssuer,
    /// The certificate has expired.
    Expired,
    /// The certificate is not valid yet, or a clock is wrong.
    NotYetValid,
    /// The CA revoked the certificate.
    Revoked,
    /// The certificate is not valid for members, for this name, or for this node.
    Unfit,
    /// The certificate is valid, but this node's application does not admit its holder.
    Declined,
}

impl CertificateRefusal {
    const fn of_admission(refusal: AdmissionRefusal) -> Option<Self> {
        match refusal {
            AdmissionRefusal::UnknownIssuer => Some(Self::UnknownIssuer),
            AdmissionRefusal::Expired => Some(Self::Expired),
            AdmissionRefusal::NotYetValid => Some(Self::NotYetValid),
            AdmissionRefusal::Revoked => Some(Self::Revoked),
            AdmissionRefusal::BadCertificate => Some(Self::Unfit),
            _ => None,
        }
    }
}

impl From<&CertificateFault> for CertificateRefusal {
    fn from(fault: &CertificateFault) -> Self {
        Self::of_admission(fault.refusal()).unwrap_or(Self::Declined)
    }
}

impl fmt::Display for CertificateRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownIssuer => "was not issued by a CA of this mesh",
            Self::Expired => "has expired",
            Self::NotYetValid => "is not valid yet: check the clocks",
            Self::Revoked => "was revoked",
            Self::Declined => "was declined by the application",
            Self::Unfit => "is not valid for members, for this name, or for this node",
        })
    }
}

impl Refusal {
    /// Converts the reason for a failed admission, given which side refused.
    pub(crate) fn of_admission(refusal: AdmissionRefusal, by: RefusedBy) -> Self {
        if let Some(reason) = CertificateRefusal::of_admission(refusal) {
            return Self::Certificate { reason, own: by == RefusedBy::Peer };
        }
        match refusal {
            AdmissionRefusal::UnknownMesh => Self::UnknownMesh,
            AdmissionRefusal::BadCredential => Self::BadCredential,
            AdmissionRefusal::Busy => Self::Busy,
            AdmissionRefusal::Version => Self::Version,
            AdmissionRefusal::Malformed => Self::Malformed,
            AdmissionRefusal::TimedOut => Self::TimedOut,
            AdmissionRefusal::Duplicate => Self::Oneself,
            AdmissionRefusal::Declined => Self::Declined,
            AdmissionRefusal::TicketExpired => Self::Ticket(TicketRefusal::Expired),
            AdmissionRefusal::TicketRevoked => Self::Ticket(TicketRefusal::Revoked),
            AdmissionRefusal::TicketUsedUp => Self::Ticket(TicketRefusal::UsedUp),
            AdmissionRefusal::TicketElsewhere => Self::Ticket(TicketRefusal::Elsewhere),
            AdmissionRefusal::Banned => Self::Banned { own: by == RefusedBy::Us },
            other => Self::Other(format!("{other:?}")),
        }
    }
}

impl Refusal {
    /// Returns whether this node refused the peer, or `None` if the reason does not identify a side.
    pub(crate) const fn is_by_this_node(&self) -> Option<bool> {
        match self {
            Self::Certificate { own: false, .. }
            | Self::Banned { own: true }
            | Self::WrongNode(_)
            | Self::Oneself => Some(true),
            Self::Declined | Self::TimedOut | Self::Malformed | Self::Version | Self::Other(_) => None,
            _ => Some(false),
        }
    }
}

impl From<RefuseReason> for Refusal {
    fn from(reason: RefuseReason) -> Self {
        match reason {
            RefuseReason::NodeBusy => Self::NodeBusy,
            RefuseReason::DuplicateNeighbor => Self::DuplicateNeighbor,
            RefuseReason::DuplicateNodeId => Self::Oneself,
            RefuseReason::StaleEpoch => Self::StaleEpoch,
            RefuseReason::LeavingMesh => Self::LeavingMesh,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BadCredential => "bad credential: the passwords differ",
            Self::UnknownMesh => "it has no mesh with this name and kind of credential",
            Self::Busy => "busy: too many admissions at once",
            Self::Version => "no common protocol version: one of the two nodes is too old",
            Self::Malformed => "a malformed frame during admission",
            Self::TimedOut => "admission timed out",
            Self::Declined => "declined by the application on one of the two nodes",
            Self::Certificate { reason, own: true } => return write!(f, "this node's certificate {reason}"),
            Self::Certificate { reason, own: false } => return write!(f, "its certificate {reason}"),
            Self::Ticket(refusal) => return refusal.fmt(f),
            Self::Banned { own: true } => "this node has banned it",
            Self::Banned { own: false } => "it has temporarily banned this node",
            Self::WrongNode(node) => return write!(f, "another node answered: {}", node.short()),
            Self::Oneself => "that is this node itself, or one with a copy of its key",
            Self::NodeBusy => "it has reached its neighbor limit",
            Self::DuplicateNeighbor => "it is already a neighbor",
            Self::StaleEpoch => "it knows a later epoch of this node",
            Self::LeavingMesh => "it is leaving the mesh",
            Self::Other(text) => text,
        })
    }
}
