//! Whom this node links to beside the core's own choice: bans, and the password after a change.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{BanError, Input};
use peerchannel_security::{ADMISSION_DEADLINE, StretchedPassword};
use peerchannel_transport::{CloseReason, Connection};
use peerchannel_wire::NodeId;
use tokio::time::{Instant, sleep};

use super::Driver;
use super::wake::{Done, Purpose};
use crate::net::{MeshEntry, NodeState, Proof, prove};
use crate::types::MeshEvent;

/// What a node whose links end has to hear why, before its connection ends: the limit of a goodbye.
const GOODBYE: Duration = Duration::from_secs(2);

/// How often a neighbor is asked for the new password that is too busy to answer.
const PROOFS_MAX: u32 = 5;

/// The pause between these.
const PROOF_PAUSE: Duration = Duration::from_secs(1);

/// A change of the password that is not over.
#[derive(Debug, Clone, Copy)]
pub(super) enum PasswordChange {
    /// Both passwords are accepted until then.
    Overlaps(Instant),
    /// The former one is not accepted any more. A link that was admitted by it may still come up:
    /// until then each new one is asked too.
    Settles(Instant),
}

impl PasswordChange {
    pub(super) const fn due(self) -> Instant {
        match self {
            Self::Overlaps(at) | Self::Settles(at) => at,
        }
    }
}

impl Driver {
    pub(super) fn ban(&self, node: NodeId, lasts: Duration) -> Result<(), BanError> {
        self.core.with(|core, now| core.ban(now, node, lasts))?;
        let now = self.node.state().now();
        self.entry.admission.bans().add(now, node, now.saturating_add(lasts));
        tracing::info!(node = %node.short(), ?lasts, "banned");
        self.end_connection(node);
        Ok(())
    }

    pub(super) fn unban(&self, node: NodeId) -> bool {
        self.entry.admission.bans().remove(&node);
        self.core.with(|core, now| core.unban(now, node))
    }

    /// Proves another password from now on, and accepts the former one beside it for a while.
    pub(super) fn change_password(&mut self, password: &StretchedPassword, overlap: Duration) {
        if !self.entry.admission.replace_password(password.clone()) {
            return self.shorten_overlap(overlap);
        }
        self.discovery.replace_secret(password);
        let far = Duration::from_secs(365 * 24 * 3600);
        self.password_change = Some(PasswordChange::Overlaps(Instant::now() + overlap.min(far)));
        tracing::info!(mesh = %self.info.mesh_name, ?overlap, "the password changed");
        self.registry.event(MeshEvent::PasswordChanged { overlap });
    }

    /// The same password once more: the former one may be given up sooner than was said, and no later.
    fn shorten_overlap(&mut self, overlap: Duration) {
        let Some(PasswordChange::Overlaps(end)) = &mut self.password_change else { return };
        if let Some(sooner) = Instant::now().checked_add(overlap).filter(|sooner| *sooner < *end) {
            *end = sooner;
            tracing::info!(mesh = %self.info.mesh_name, ?overlap, "the overlap of the previous password was shortened");
            self.registry.event(MeshEvent::PasswordChanged { overlap });
        }
    }

    /// Goes on with a change of the password, if it is time to.
    pub(super) fn pursue_password_change(&mut self) {
        match self.password_change.filter(|change| change.due() <= Instant::now()) {
            None => {}
            Some(PasswordChange::Settles(_)) => self.password_change = None,
            Some(PasswordChange::Overlaps(_)) => {
                self.entry.admission.forget_former_password();
                self.password_change = Some(PasswordChange::Settles(Instant::now() + ADMISSION_DEADLINE));
                self.registry.event(MeshEvent::FormerPasswordEnded);
                // Those that have the new password come back.
                self.entry.relays.own.disconnect(|_| true);
                for connection in self.links.connections() {
                    self.ask_for_password(connection);
                }
            }
        }
    }

    /// A link came up that may have been admitted by the former password.
    pub(super) fn doubt_password(&mut self, connection: Connection) {
        if matches!(self.password_change, Some(PasswordChange::Settles(_))) {
            self.ask_for_password(connection);
        }
    }

    /// Has a node prove the new password, over the connection there is. Its links go on meanwhile.
    fn ask_for_password(&mut self, connection: Connection) {
        let (node, entry, peer) = (self.node.state().clone(), self.entry.clone(), connection.peer());
        self.spawn(Purpose::AskForPassword(peer), async move {
            let proven = knows_password(&node, &entry, connection).await;
            Done::AskedForPassword { node: peer, proven }
        });
    }

    pub(super) fn asked_for_password(&mut self, node: NodeId, proven: bool) {
        if !proven {
            tracing::info!(node = %node.short(), "a neighbor does not have the new password");
            self.feed(Input::PasswordOutdated { node });
            self.end_connection(node);
        }
    }

    /// A neighbor broke the protocol: to be let in again it is a stranger, and its network is slowed down.
    pub(super) fn blame(&self, node: NodeId) {
        let state = self.node.state();
        if let Some((connection, _)) = state.pool.get(node) {
            let ip = connection.remote_address().ip();
            state.gate().misbehaved(state.now(), node, ip, *self.entry.admission.mesh());
        }
    }

    /// Ends what is no link: the relay session and byte streams of a node that is not wanted any more. A connection that
    /// serves other meshes too is left to them.
    pub(super) fn end_connection(&self, node: NodeId) {
        self.entry.relays.own.disconnect(|client| client == node);
        let state = self.node.state().clone();
        let connections = state.pool.all(node);
        state.clone().spawn(async move {
            sleep(GOODBYE).await;
            if state.meshes().len() <= 1 {
                connections.iter().for_each(|connection| connection.close(CloseReason::Refused));
            }
        });
    }
}

async fn knows_password(node: &Arc<NodeState>, mesh: &MeshEntry, mut connection: Connection) -> bool {
    for _ in 0..PROOFS_MAX {
        // It may have come back by another one, perhaps with the new password.
        if connection.is_closed() {
            let Some((latest, _)) = node.pool.get(connection.peer()) else { return true };
            connection = latest;
        }
        match prove(node, &mesh.admission, &connection).await {
            Proof::Given => return true,
            Proof::Refused => return false,
            Proof::NotNow => sleep(PROOF_PAUSE).await,
        }
    }
    false
}
