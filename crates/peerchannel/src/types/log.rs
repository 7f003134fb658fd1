//! Logging of mesh events, with stable names in the `event` field.
//!
//! Every [`MeshEvent`] is also logged at `debug`; serious conditions are logged as warnings where they arise.
//! The driver's span `mesh` identifies the mesh and the node. docs/operate/observability.md lists the names, with the
//! corresponding trace records of WCF Peer Channel.

use std::net::SocketAddr;

use peerchannel_wire::NodeId;
use tracing::field::display;

use super::events::MeshEvent;
use super::log_target;

impl MeshEvent {
    /// Returns the event's stable name, as in the log's `event` field.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Online => "online",
            Self::Offline => "offline",
            Self::NeighborUp { .. } => "neighbor_up",
            Self::NeighborDown { .. } => "neighbor_down",
            Self::MemberUp { .. } => "member_up",
            Self::MemberChanged { .. } => "member_changed",
            Self::MembersKnown { .. } => "members_known",
            Self::MemberDown { .. } => "member_down",
            Self::Uncommitted { .. } => "uncommitted",
            Self::HandoffFailed { .. } => "handoff_failed",
            Self::Refused { .. } => "refused",
            Self::TurnedAway { .. } => "turned_away",
            Self::AdmittedByTicket { .. } => "admitted_by_ticket",
            Self::TicketRevoked => "ticket_revoked",
            Self::Unreachable { .. } => "unreachable",
            Self::ResolverFailed { .. } => "resolver_failed",
            Self::ResolverRecovered { .. } => "resolver_recovered",
            Self::Rejoined { .. } => "rejoined",
            Self::IdentityConflict { .. } => "identity_conflict",
            Self::Paused { .. } => "paused",
            Self::NetworkChanged { .. } => "network_changed",
            Self::ListenAddressLost { .. } => "listen_address_lost",
            Self::Expelled { .. } => "expelled",
            Self::PasswordChanged { .. } => "password_changed",
            Self::FormerPasswordEnded => "former_password_ended",
            Self::CertificatesReloaded => "certificates_reloaded",
            Self::CertificatesUnusable { .. } => "certificates_unusable",
            Self::CertificateRenewed { .. } => "certificate_renewed",
            Self::RightsChanged { .. } => "rights_changed",
            Self::CertificateExpiring { .. } => "certificate_expiring",
            Self::CredentialNotSaved { .. } => "credential_not_saved",
            Self::ForeignRevocations { .. } => "foreign_revocations",
            Self::StoreFailed { .. } => "store_failed",
            Self::StoreDamaged { .. } => "store_damaged",
            Self::StoreRecovered => "store_recovered",
            Self::FilterPanicked => "filter_panicked",
            Self::Overloaded(_) => "overloaded",
            Self::Left => "left",
            Self::Lagged(_) => "lagged",
        }
    }

    /// Logs the event at debug level.
    pub(crate) fn log(&self) {
        let (node, address) = self.subject();
        let node = node.map(|node| display(node.short()));
        tracing::debug!(
            target: log_target::EVENTS, event = self.name(), node, address = address.map(display), "{self}"
        );
    }

    /// Returns the node that the event concerns and its address, where known.
    const fn subject(&self) -> (Option<NodeId>, Option<SocketAddr>) {
        match self {
            Self::NeighborUp { node, address } | Self::TurnedAway { node, address, .. } => {
                (Some(*node), Some(*address))
            }
            Self::Refused { node, address, .. } | Self::Unreachable { node, address, .. } => {
                (*node, *address)
            }
            Self::NeighborDown { node, .. }
            | Self::MemberUp { node, .. }
            | Self::MemberChanged { node, .. }
            | Self::MemberDown { node, .. }
            | Self::AdmittedByTicket { node, .. }
            | Self::Expelled { node, .. } => (Some(*node), None),
            _ => (None, None),
        }
    }
}
