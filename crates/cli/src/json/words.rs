//! The machine-readable codes in JSON lines. docs/reference/json.md explains each.

use peerchannel::error::PublishRejectReason;
use peerchannel::{
    CertificateRefusal, DirectError, DisconnectReason, LinkLoss, MemberLoss, MemberStatus, NeighborLoss,
    PublishError, Refusal, RequestError, TicketRefusal,
};

/// Returns the code of a member status.
pub(crate) const fn status_word(status: MemberStatus) -> &'static str {
    match status {
        MemberStatus::Alive => "alive",
        MemberStatus::Left => "left",
        MemberStatus::Failed => "failed",
    }
}

/// Returns the code of a refusal.
pub(super) fn refusal_word(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::BadCredential => "bad_credential",
        Refusal::UnknownMesh => "unknown_mesh",
        Refusal::Busy => "busy",
        Refusal::Version => "version",
        Refusal::Malformed => "malformed",
        Refusal::TimedOut => "timed_out",
        Refusal::Certificate { reason, .. } => certificate_word(*reason),
        Refusal::Declined => "declined",
        Refusal::Banned { .. } => "banned",
        Refusal::Ticket(TicketRefusal::Expired) => "ticket_expired",
        Refusal::Ticket(TicketRefusal::Revoked) => "ticket_revoked",
        Refusal::Ticket(TicketRefusal::UsedUp) => "ticket_used_up",
        Refusal::Ticket(TicketRefusal::Elsewhere) => "ticket_elsewhere",
        Refusal::WrongNode(_) => "wrong_node",
        Refusal::Oneself => "oneself",
        Refusal::NodeBusy => "node_busy",
        Refusal::DuplicateNeighbor => "duplicate_neighbor",
        Refusal::StaleEpoch => "stale_epoch",
        Refusal::LeavingMesh => "leaving_mesh",
        _ => "other",
    }
}

/// Returns the code of a certificate refusal.
pub(super) const fn certificate_word(reason: CertificateRefusal) -> &'static str {
    match reason {
        CertificateRefusal::UnknownIssuer => "unknown_issuer",
        CertificateRefusal::Expired => "expired",
        CertificateRefusal::NotYetValid => "not_yet_valid",
        CertificateRefusal::Revoked => "revoked",
        CertificateRefusal::Unfit => "unfit_certificate",
        CertificateRefusal::Declined => "declined",
        _ => "other",
    }
}

/// Returns the `reason` code of a lost neighbor.
pub(super) fn neighbor_loss_word(loss: &NeighborLoss) -> &'static str {
    match loss {
        NeighborLoss::Disconnected(_) => "disconnected",
        NeighborLoss::Dropped(_) => "dropped",
        NeighborLoss::Lost(LinkLoss::TimedOut) => "timed_out",
        NeighborLoss::Lost(LinkLoss::Reset) => "reset",
        NeighborLoss::Lost(LinkLoss::BadFrame(_)) => "bad_frame",
        NeighborLoss::Lost(_) => "closed",
        #[allow(unreachable_patterns)] // In case the library adds a variant.
        _ => "other",
    }
}

/// Returns the `cause` code of a link that either side closed, or `None` if the link was lost.
pub(super) const fn neighbor_loss_cause(loss: &NeighborLoss) -> Option<&'static str> {
    let (NeighborLoss::Disconnected(why) | NeighborLoss::Dropped(why)) = loss else { return None };
    Some(match why {
        DisconnectReason::LeavingMesh => "leaving",
        DisconnectReason::NotUsefulNeighbor => "not_needed",
        DisconnectReason::DuplicateNeighbor => "duplicate",
        DisconnectReason::NodeTooSlow => "too_slow",
        DisconnectReason::ProtocolViolation => "violation",
        DisconnectReason::Idle => "idle",
        DisconnectReason::Suspended => "suspended",
        DisconnectReason::Expelled => "expelled",
        DisconnectReason::Banned => "banned",
        DisconnectReason::OldPassword => "old_password",
        #[allow(unreachable_patterns)] // In case the library adds a variant.
        _ => "other",
    })
}

/// Returns the `reason` code of a departed member.
pub(super) const fn member_loss_word(loss: MemberLoss) -> &'static str {
    match loss {
        MemberLoss::Left => "left",
        MemberLoss::Failed => "failed",
        MemberLoss::Expelled => "expelled",
    }
}

/// Returns the `error` code of a failed publish.
pub(crate) const fn publish_error_word(error: &PublishError) -> &'static str {
    match error {
        PublishError::Name(_) => "name",
        PublishError::Rejected(PublishRejectReason::TooLarge { .. })
        | PublishError::DatagramTooLarge { .. } => "too_large",
        PublishError::Rejected(PublishRejectReason::HeldFull { .. }) => "held_full",
        PublishError::Left(_) => "left",
        _ => "publish",
    }
}

/// Returns the `error` code of a failed direct message.
pub(crate) const fn direct_error_word(error: &DirectError) -> &'static str {
    match error {
        DirectError::Left(_) => "left",
        _ => "direct",
    }
}

/// Returns the `reason` of a failed request, which was released with spellings of its own.
pub(crate) const fn request_reason_word(error: &RequestError) -> &'static str {
    match error {
        RequestError::Nobody => "no_member",
        RequestError::Gone(_) => "lost",
        RequestError::Failed(_) => "rejected",
        RequestError::Name(_) | RequestError::Invalid(_) => "other",
        error => error.code(),
    }
}
