//! The machine-readable codes in JSON lines. docs/json.md explains each.

use peerchannel::error::{DirectFailureReason, PublishRejectReason, StoredError};
use peerchannel::{
    CertificateRefusal, DirectError, DisconnectReason, GapReason, LinkLoss, MemberLoss, MemberStatus,
    NeighborLoss, PublishError, Refusal, RequestError, TicketRefusal,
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

/// Returns the `reason` code of a gap.
pub(super) const fn gap_word(reason: GapReason) -> &'static str {
    match reason {
        GapReason::Gone => "gone",
        GapReason::Filtered => "filtered",
        GapReason::TimedOut => "timed_out",
        GapReason::TooLarge => "too_large",
        GapReason::TooMuch => "too_much",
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

/// Returns the `reason` code of a failed publish.
pub(crate) const fn publish_reason_word(error: &PublishError) -> &'static str {
    match error {
        PublishError::Rejected(PublishRejectReason::Busy) => "busy",
        PublishError::Rejected(PublishRejectReason::KeyTooLong { .. }) => "key_too_long",
        PublishError::Rejected(PublishRejectReason::TooManyHops { .. }) => "too_many_hops",
        PublishError::Rejected(
            PublishRejectReason::TooManyChannels(_) | PublishRejectReason::ChannelsExhausted(_),
        ) => "too_many_channels",
        PublishError::Rejected(PublishRejectReason::Leaving) => "leaving",
        PublishError::OutboxFull { .. } => "outbox_full",
        PublishError::Store(_) => "store",
        PublishError::Forbidden(_) => "forbidden",
        PublishError::NoKey => "no_key",
        PublishError::Header(_) => "invalid_id",
        error => publish_error_word(error),
    }
}

/// Returns the `error` code of a failed direct message.
pub(crate) const fn direct_error_word(error: &DirectError) -> &'static str {
    match error {
        DirectError::Left(_) => "left",
        _ => "direct",
    }
}

/// Returns the `reason` code of a failed direct message.
pub(crate) const fn direct_reason_word(error: &DirectError) -> &'static str {
    match error {
        DirectError::Failed(DirectFailureReason::UnknownMember) => "unknown_member",
        DirectError::Failed(DirectFailureReason::Suspended) => "oneself_suspended",
        DirectError::Failed(DirectFailureReason::MemberSuspended) => "suspended",
        DirectError::Failed(DirectFailureReason::Banned) => "banned",
        DirectError::Failed(DirectFailureReason::MemberLeft) => "left_mesh",
        DirectError::Failed(DirectFailureReason::MemberFailed) => "failed",
        DirectError::Failed(DirectFailureReason::Unreachable) => "unreachable",
        DirectError::Failed(DirectFailureReason::Lost) => "lost",
        DirectError::Failed(DirectFailureReason::TooLarge { .. }) => "too_large",
        DirectError::Failed(DirectFailureReason::TooMany(_)) => "too_many",
        DirectError::Failed(DirectFailureReason::Leaving) => "leaving",
        DirectError::Forbidden | DirectError::RecipientForbidden => "forbidden",
        error => direct_error_word(error),
    }
}

/// Returns the `reason` code of a failed storage receipt.
pub(crate) const fn stored_reason_word(error: &StoredError) -> &'static str {
    match error {
        StoredError::TimedOut { .. } => "timed_out",
        StoredError::Store(_) => "store",
        StoredError::Filtered => "filtered",
        StoredError::Left(_) => "left",
        _ => "other",
    }
}

/// Returns the `reason` code of a failed request.
pub(crate) const fn request_reason_word(error: &RequestError) -> &'static str {
    match error {
        RequestError::TooLarge { .. } => "too_large",
        RequestError::Absent(_) => "absent",
        RequestError::Nobody => "no_member",
        RequestError::Unreachable(_) => "unreachable",
        RequestError::Unsupported => "unsupported",
        RequestError::NotTaken => "not_served",
        RequestError::Busy => "busy",
        RequestError::Gone(_) => "lost",
        RequestError::TimedOut(_) => "timed_out",
        RequestError::Unanswered => "unanswered",
        RequestError::Failed(_) => "rejected",
        RequestError::NoQuorum { .. } => "no_quorum",
        RequestError::Forbidden(_) => "forbidden",
        RequestError::Left(_) => "left",
        _ => "other",
    }
}
