//! The handles that all parts of a driver share.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{DirectError, Interest, Node};
use peerchannel_wire::{Channels, MemberName, MemberStatus, NodeId};

use super::parts::Parts;
use crate::credentials::Env;
use crate::dispatch::Registry;
use crate::host::{Host, MeshInfo, SharedCore};
use crate::net::{Listeners, LocalNode, MeshEntry, PeerRoute, Reservation};
use crate::replay::Replays;

/// Handles to the core, the node and the application's queues. None is replaced while the driver runs.
pub(super) struct Context {
    pub(super) core: Arc<SharedCore>,
    pub(super) node: LocalNode,
    /// A guard that prevents the node from joining this mesh a second time.
    pub(super) reservation: Reservation,
    pub(super) entry: Arc<MeshEntry>,
    pub(super) info: Arc<MeshInfo>,
    pub(super) registry: Arc<Registry>,
    pub(super) listeners: Arc<Listeners>,
    pub(super) host: Arc<Host>,
    pub(super) parts: Arc<Parts>,
    pub(super) replays: Replays,
}

impl Context {
    pub(super) fn env(&self) -> Env<'_> {
        let roster = self.parts.roster().map(Arc::as_ref);
        Env::new(&self.core, &self.host, &self.listeners, self.node.state().identity(), roster)
    }

    /// Tells the core which channels this node subscribes to or archives.
    pub(super) fn update_interest(&self) {
        let mut subscribed = self.registry.take_subscribed();
        for archived in self.host.archived() {
            match archived {
                Channels::Matching(pattern) => subscribed.patterns.push(pattern.clone()),
                _ => subscribed.interest = Interest::Everything,
            }
        }
        self.core.with(|core, now| {
            let age = subscribed.added_since.map_or(Duration::ZERO, |since| since.elapsed());
            core.set_interest_since(now, subscribed.interest, subscribed.patterns, age);
        });
    }

    /// Returns a member's name, or an empty name if it is not known yet.
    pub(super) fn name_of(&self, node: NodeId) -> MemberName {
        self.core.name_of(node).unwrap_or_default()
    }

    /// Records a member's WebSocket listener, if it has one and this node uses such listeners.
    pub(super) fn note_websocket_listener(&self, node: NodeId) {
        let websockets = &self.entry.relays().websockets();
        if websockets.are_used() && node != self.info.node() {
            let is_alive = |core: &Node| core.member(node).is_some_and(|it| it.status == MemberStatus::Alive);
            let known = self.core.with(|core, _| Some((core.record_of(node)?.clone(), is_alive(core))));
            if let Some((record, is_alive)) = known {
                websockets.note_member(&record, is_alive);
            }
        }
    }

    /// Returns the route over which the application can open a byte stream to a member.
    pub(super) fn route_to(&self, member: NodeId) -> Result<PeerRoute, DirectError> {
        self.note_websocket_listener(member);
        let candidate = self.core.with(|core, now| core.way_for_stream(now, member))?;
        Ok(PeerRoute { node: self.node.state().clone(), mesh: self.entry.clone(), candidate })
    }
}
