//! What a driver does when the machine slept or its network changed: it gathers the facts.
//!
//! Connections that this node dialed follow by themselves: the next packet leaves from the new
//! address, and QUIC moves the connection there (RFC 9000 section 9). Those that others dialed
//! cannot follow, since only a client may migrate; they are closed as soon as there is another
//! address instead of being waited for. As long as there is none, nothing is: the old one may
//! come back, and nobody is told that this node is at an address where nobody finds it.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_mesh::Input;
use peerchannel_wire::RelayAddress;

use super::Driver;
use crate::platform::addresses;
use crate::types::MeshEvent;

impl Driver {
    /// The driver did not run for a while.
    pub(super) fn resumed(&mut self, paused: Duration) {
        if self.leaving.is_some() {
            return;
        }
        tracing::info!(?paused, mesh = %self.info.mesh_name, "resumed after a pause");
        self.disruptions.send_modify(|count| count.others += 1);
        self.registry.event(MeshEvent::Paused { lasted: paused });
        let found = self.look_around();
        self.discovery.announce(found.as_deref());
        self.feed(Input::Resumed { paused });
    }

    /// The machine has other addresses, or has had none for a while.
    pub(super) fn network_changed(&mut self) {
        if self.leaving.is_some() {
            return;
        }
        tracing::info!(mesh = %self.info.mesh_name, "the network changed");
        if let Some(nat) = &self.node.state().nat {
            nat.forget_exposure();
        }
        let advertised = self.look_around().unwrap_or_default();
        self.discovery.announce(Some(&advertised));
        let (addresses, _relays) = RelayAddress::split(&advertised);
        self.registry.event(MeshEvent::NetworkChanged { addresses });
        let (address, owns_port) = {
            let state = self.node.state();
            (state.local_address, state.owns_port)
        };
        if owns_port && addresses::is_lost(address, &addresses::of_machine()) {
            tracing::warn!(%address, mesh = %self.info.mesh_name, "the listen address is no longer available");
            self.registry.event(MeshEvent::ListenAddressLost { address });
        }
        self.feed(Input::NetworkChanged);
    }

    /// Finds out where this node is now, and tells the mesh. `None`: nowhere that others could
    /// dial, so everything stays as it was.
    fn look_around(&mut self) -> Option<Vec<SocketAddr>> {
        let state = self.node.state().clone();
        let found = addresses::advertised(&state.advertise, state.local_address);
        let addresses = addresses::moved(&self.addresses, found)?;
        if state.owns_port && state.local_address.ip().is_unspecified() {
            self.links.close_stranded(&addresses::of_machine());
        }
        if addresses != self.addresses {
            tracing::info!(?addresses, "the addresses of this node changed");
            self.addresses = addresses;
        }
        self.advertise();
        Some(self.advertised.clone())
    }

    /// A relay or a public address came or went.
    pub(super) fn reachability_changed(&mut self) {
        if self.leaving.is_none() && self.advertise() {
            self.discovery.announce(Some(&self.advertised));
        }
    }

    /// Tells the mesh where this node can be reached. Returns whether that has changed.
    fn advertise(&mut self) -> bool {
        let advertised = self.reachability.advertise(&self.addresses);
        let is_new = advertised != self.advertised;
        if is_new {
            self.advertised.clone_from(&advertised);
            self.feed(Input::AddressesChanged(advertised));
        }
        is_new
    }
}
