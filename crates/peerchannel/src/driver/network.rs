//! This node's local and advertised addresses, and their updates after a sleep or a network change.
//!
//! Connections that this node dialed migrate by themselves: the next packet leaves from the new address, and
//! QUIC moves the connection there (RFC 9000 section 9). Accepted connections cannot migrate, because QUIC
//! allows that only for clients. The node closes them as soon as it has a new address, instead of letting
//! them time out. While the machine has no usable address, the node closes and advertises nothing, because
//! the old address may return.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_mesh::Input;
use peerchannel_wire::RelayAddress;

use super::context::Context;
use super::links::Links;
use super::reachability::Reachability;
use crate::platform::addresses;
use crate::types::MeshEvent;

/// The `tracing` target of this module, which applications may filter by.
const LOG_TARGET: &str = "peerchannel::driver::moved";

/// The addresses at which this node can be reached in one mesh.
pub(super) struct Network {
    /// The addresses of the interfaces, or those that the application configured.
    local: Vec<SocketAddr>,
    /// The list that peers and resolvers receive: local addresses, public addresses and relays.
    advertised: Vec<SocketAddr>,
    reachability: Reachability,
}

impl Network {
    pub(super) fn new(local: Vec<SocketAddr>, reachability: Reachability) -> Self {
        Self { advertised: local.clone(), local, reachability }
    }

    /// Reads the local addresses again, and closes connections whose source address is gone. Returns `false`,
    /// and changes nothing, if the machine has no address that peers could dial.
    pub(super) fn rescan(&mut self, cx: &Context, links: &Links) -> bool {
        let state = cx.node.state();
        let found = addresses::advertised(state.advertise(), state.local_address());
        let Some(addresses) = addresses::moved(&self.local, found) else { return false };
        if state.owns_port() && state.local_address().ip().is_unspecified() {
            links.close_stranded(&addresses::of_machine());
        }
        if let Some(url) = state.websocket_url() {
            cx.core.with(|core, now| core.set_websocket_url(now, url));
        }
        if addresses != self.local {
            tracing::info!(target: LOG_TARGET, ?addresses, "the addresses of this node changed");
            self.local = addresses;
        }
        true
    }

    /// Recomputes the advertised addresses. Returns the input for the core if they have changed.
    pub(super) fn update_advertised(&mut self) -> Option<Input> {
        let advertised = self.reachability.advertise(&self.local);
        if advertised == self.advertised {
            return None;
        }
        self.advertised.clone_from(&advertised);
        Some(Input::AddressesChanged(advertised))
    }

    /// Stops the relay sessions and the other tasks that keep this node reachable.
    pub(super) async fn shut_down(self) {
        self.reachability.shut_down().await;
    }

    pub(super) fn local(&self) -> &[SocketAddr] {
        &self.local
    }

    pub(super) fn advertised(&self) -> &[SocketAddr] {
        &self.advertised
    }

    pub(super) const fn reachability(&self) -> &Reachability {
        &self.reachability
    }
}

/// Logs that the process did not run for the duration `paused`.
pub(super) fn log_resume(cx: &Context, paused: Duration) {
    tracing::info!(target: LOG_TARGET, ?paused, mesh = %cx.info.mesh_name(), "resumed after a pause");
}

/// Discards what NAT traversal has learned about the previous network.
pub(super) fn reset_nat(cx: &Context) {
    tracing::info!(target: LOG_TARGET, mesh = %cx.info.mesh_name(), "the network changed");
    if let Some(nat) = &cx.node.state().nat() {
        nat.reset_exposure();
    }
}

/// Reports a network change to the application, and also the loss of the listen address if it is gone.
pub(super) fn report_change(cx: &Context, advertised: &[SocketAddr]) {
    let (addresses, _relays) = RelayAddress::split(advertised);
    cx.registry.event(MeshEvent::NetworkChanged { addresses });
    let state = cx.node.state();
    let address = state.local_address();
    if state.owns_port() && addresses::is_lost(address, &addresses::of_machine()) {
        let mesh = &cx.info.mesh_name();
        tracing::warn!(target: LOG_TARGET, %address, %mesh, "the listen address is no longer available");
        cx.registry.event(MeshEvent::ListenAddressLost { address });
    }
}
