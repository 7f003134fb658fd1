//! Access control outside the core: bans, revoked tickets, and password changes.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{BanError, Input};
use peerchannel_runtime::time::{Instant, sleep};
use peerchannel_security::{ADMISSION_DEADLINE, StretchedPassword};
use peerchannel_transport::{CloseReason, Connection};
use peerchannel_wire::{NodeId, Revocation};

use super::context::Context;
use super::discovery::Discovery;
use super::links::Links;
use super::tasks::{Done, Purpose, Tasks};
use crate::net::{MeshEntry, NodeState, Proof, prove};
use crate::platform::wall_ms;
use crate::types::MeshEvent;

/// Delay before this node closes the connection of a rejected peer. The delay lets the peer first receive the
/// reason for the rejection on its links. It equals the timeout for sending a link's last frame.
const DISCONNECT_DELAY: Duration = Duration::from_secs(2);

/// Interval and maximum number of the checks whether a handshake with a rejected peer has ended. Together
/// they cover the default connect timeout.
const HANDSHAKE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const HANDSHAKE_POLLS_MAX: u32 = 100;

/// Maximum number of times that this node asks a busy neighbor to prove the new password after a password
/// change.
const PROOF_ATTEMPTS_MAX: u32 = 5;

/// Delay before this node again asks a busy neighbor to prove the new password after a password change.
const PROOF_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Maximum period after a password change in which the old password is still accepted. The limit ensures that
/// the end of the period can be represented as an `Instant`.
const OVERLAP_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// The phase of a password change.
///
/// ```text
/// Idle ──change──▶ Overlapping ──overlap ends──▶ Settling ──admission deadline──▶ Idle
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PasswordChange {
    Idle,
    /// The old and the new password are both accepted until this time.
    Overlapping(Instant),
    /// The previous password is no longer accepted, but an admission that used it may still be in progress.
    /// Until this time, the peer of each new link must prove the new password.
    Settling(Instant),
}

impl PasswordChange {
    /// Switches to `password`, and still accepts the previous password for the duration `overlap`. If
    /// `password` is already the current one, the call can only shorten the period in which the previous one
    /// is accepted.
    pub(super) fn change(
        &mut self,
        cx: &Context,
        discovery: &Discovery,
        password: &StretchedPassword,
        overlap: Duration,
    ) {
        if cx.entry.admission().replace_password(password.clone()) {
            discovery.replace_secret(password);
            self.start_overlap(overlap);
            tracing::info!(mesh = %cx.info.mesh_name(), ?overlap, "the password changed");
        } else if self.shorten_overlap(overlap) {
            tracing::info!(mesh = %cx.info.mesh_name(), ?overlap, "the overlap of the previous password was shortened");
        } else {
            return;
        }
        cx.registry.event(MeshEvent::PasswordChanged { overlap });
    }

    /// Advances the password change to its next phase, if that is due. When the old password stops being
    /// accepted, asks every neighbor to prove the new one.
    pub(super) fn poll(&mut self, cx: &Context, links: &Links, tasks: &mut Tasks) {
        if !self.advance() {
            return;
        }
        cx.entry.admission().forget_former_password();
        cx.listeners.expire_sessions();
        cx.registry.event(MeshEvent::FormerPasswordEnded);
        // Relay clients that have the new password will reconnect.
        cx.entry.relays().own().disconnect(|_| true);
        for connection in links.connections() {
            check_password(cx, tasks, connection);
        }
    }

    /// Asks the peer of a new link to prove the new password, if the peer may have been admitted with the
    /// previous one.
    pub(super) fn check_new_link(&self, cx: &Context, tasks: &mut Tasks, connection: Connection) {
        if matches!(self, Self::Settling(_)) {
            check_password(cx, tasks, connection);
        }
    }

    /// Returns when the current phase of the password change ends, or `None` if no change is in progress.
    pub(super) const fn due(&self) -> Option<Instant> {
        match self {
            Self::Idle => None,
            Self::Overlapping(end) | Self::Settling(end) => Some(*end),
        }
    }

    fn start_overlap(&mut self, overlap: Duration) {
        *self = Self::Overlapping(Instant::now() + overlap.min(OVERLAP_MAX));
    }

    /// Shortens the period after a password change in which the old password is still accepted, so that it
    /// ends `overlap` from now. Returns `false` if no such period is running, or if it would not end sooner.
    fn shorten_overlap(&mut self, overlap: Duration) -> bool {
        let Self::Overlapping(end) = self else { return false };
        let Some(sooner) = Instant::now().checked_add(overlap).filter(|sooner| *sooner < *end) else {
            return false;
        };
        *end = sooner;
        true
    }

    /// Advances the password change to its next phase, if that is due. Returns `true` if the old password has
    /// just stopped being accepted.
    fn advance(&mut self) -> bool {
        if self.due().is_none_or(|due| due > Instant::now()) {
            return false;
        }
        let overlap_ended = matches!(self, Self::Overlapping(_));
        *self = if overlap_ended { Self::Settling(Instant::now() + ADMISSION_DEADLINE) } else { Self::Idle };
        overlap_ended
    }
}

/// Bans a node for the duration `lasts`, and disconnects it. Both the core and the admission handshake
/// enforce the ban.
pub(super) fn ban(cx: &Context, node: NodeId, lasts: Duration) -> Result<(), BanError> {
    cx.core.with(|core, now| core.ban(now, node, lasts))?;
    let now = cx.node.state().now();
    cx.entry.admission().bans().add(now, node, now.saturating_add(lasts));
    tracing::info!(node = %node.short(), ?lasts, "banned");
    disconnect(cx, node);
    Ok(())
}

/// Lifts a ban. Returns whether the node was banned.
pub(super) fn unban(cx: &Context, node: NodeId) -> bool {
    cx.entry.admission().bans().remove(&node);
    cx.core.with(|core, now| core.unban(now, node))
}

/// Stops accepting a revoked ticket. Notifies the application if it is a limited-use ticket that this node
/// issued.
pub(super) fn revoke_ticket(cx: &Context, revocation: &Revocation) {
    let admission = &cx.entry.admission();
    let is_own = admission.grant_uses_left(&revocation.grant).is_some();
    admission.revoke_grant(revocation, wall_ms());
    if is_own {
        cx.registry.event(MeshEvent::TicketRevoked);
    }
}

/// Penalizes a neighbor for a protocol violation. The neighbor's next admission is treated as that of an
/// unknown peer, and admissions from its subnet are rate limited.
pub(super) fn penalize(cx: &Context, node: NodeId) {
    let state = cx.node.state();
    if let Some((connection, _)) = state.pool().get(node) {
        let ip = connection.remote_address().ip();
        state.gate().misbehaved(state.now(), node, ip, *cx.entry.admission().mesh());
    }
}

/// Logs that a neighbor did not prove the new password, and returns the input that makes the core drop it.
pub(super) fn password_outdated(node: NodeId) -> Input {
    tracing::info!(node = %node.short(), "a neighbor does not have the new password");
    Input::PasswordOutdated { node }
}

/// Ends the relay session and byte streams of a rejected peer; the core closes the peer's links. The QUIC
/// connection stays open if this node is in other meshes, because they may share it, or if the peer has
/// been admitted again, as after a change of its rights.
pub(super) fn disconnect(cx: &Context, node: NodeId) {
    cx.entry.relays().own().disconnect(|client| client == node);
    cx.listeners.expire_sessions();
    let state = cx.node.state().clone();
    let connections = state.pool().all(node);
    let host = Arc::downgrade(&cx.host);
    state.clone().spawn(async move {
        sleep(DISCONNECT_DELAY).await;
        // The peer would take the end of a link that is up only on its side for a failure.
        for _ in 0..HANDSHAKE_POLLS_MAX {
            if !host.upgrade().is_some_and(|host| host.members().awaits_welcome(node)) {
                break;
            }
            sleep(HANDSHAKE_POLL_INTERVAL).await;
        }
        let is_readmitted = host.upgrade().is_some_and(|host| host.members().neighbors().contains(&node));
        if state.meshes().len() <= 1 && !is_readmitted {
            for connection in &connections {
                connection.close(CloseReason::Refused);
            }
        }
    });
}

/// Spawns a task that asks a peer to prove the new password over an existing connection. The peer's links
/// stay up meanwhile.
fn check_password(cx: &Context, tasks: &mut Tasks, connection: Connection) {
    let node = cx.node.state().clone();
    let entry = cx.entry.clone();
    let peer = connection.peer();
    tasks.spawn(Purpose::CheckPassword(peer), async move {
        if knows_password(&node, &entry, connection).await {
            Done::Nothing
        } else {
            Done::PasswordOutdated(peer)
        }
    });
}

async fn knows_password(node: &Arc<NodeState>, mesh: &MeshEntry, mut connection: Connection) -> bool {
    for _ in 0..PROOF_ATTEMPTS_MAX {
        // The peer may have reconnected, perhaps with the new password.
        if connection.is_closed() {
            let Some((latest, _)) = node.pool().get(connection.peer()) else { return true };
            connection = latest;
        }
        match prove(node, mesh, &connection).await {
            Proof::Given => return true,
            Proof::Refused => return false,
            Proof::NotNow => sleep(PROOF_RETRY_DELAY).await,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVERLAP: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn password_change_goes_through_its_phases_in_order() {
        let mut change = PasswordChange::Idle;
        change.start_overlap(OVERLAP);
        assert!(!change.advance());
        sleep(OVERLAP).await;
        assert!(change.advance());
        assert_eq!(change, PasswordChange::Settling(Instant::now() + ADMISSION_DEADLINE));
        sleep(ADMISSION_DEADLINE).await;
        assert!(!change.advance());
        assert_eq!(change, PasswordChange::Idle);
    }

    #[tokio::test(start_paused = true)]
    async fn overlap_of_old_and_new_passwords_can_be_shortened_but_not_extended() {
        let mut change = PasswordChange::Idle;
        assert!(!change.shorten_overlap(OVERLAP));
        change.start_overlap(Duration::MAX);
        assert!(change.shorten_overlap(OVERLAP));
        assert!(!change.shorten_overlap(2 * OVERLAP) && !change.shorten_overlap(Duration::MAX));
        assert_eq!(change.due(), Some(Instant::now() + OVERLAP));
    }
}
