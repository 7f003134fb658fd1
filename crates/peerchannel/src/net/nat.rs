//! The part of NAT traversal that all meshes of a node share.

use std::net::SocketAddr;
#[cfg(feature = "port-mapping")]
use std::sync::{Mutex, PoisonError};

#[cfg(feature = "port-mapping")]
use peerchannel_nat::PortMapper;
use peerchannel_nat::{EchoService, Traversal};
use peerchannel_transport::{Connection, Endpoint, is_public};
use tokio::sync::watch;

use crate::platform::addresses;

/// A node's NAT traversal state. Exists only if the node bound its own port, on an address other than
/// loopback.
pub(crate) struct Nat {
    pub(super) traversal: Traversal,
    pub(super) echo: EchoService,
    exposure: watch::Sender<Exposure>,
    #[cfg(feature = "port-mapping")]
    mapper: Mutex<Option<PortMapper>>,
}

/// What is known about whether others can dial this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Exposure {
    /// Whether the application configured the addresses to advertise.
    is_configured: bool,
    /// Whether a host on another network has made an unsolicited connection.
    was_dialed: bool,
    /// Whether the node requests a port mapping.
    pub(crate) is_mapping: bool,
    /// The external address of the gateway's port mapping.
    pub(crate) mapped: Option<SocketAddr>,
}

impl Exposure {
    /// Returns whether the node knows its public address without a relay reporting it.
    pub(crate) const fn knows_address(self) -> bool {
        self.is_configured || self.mapped.is_some()
    }

    /// Whether others can dial the node, so that it may be a relay.
    pub(crate) fn is_reachable(self) -> bool {
        self.is_configured || self.was_dialed || self.mapped.is_some_and(|mapped| is_public(mapped.ip()))
    }
}

impl Nat {
    pub(crate) const fn traversal(&self) -> &Traversal {
        &self.traversal
    }

    pub(crate) const fn echo(&self) -> &EchoService {
        &self.echo
    }

    pub(super) fn new(endpoint: &Endpoint, advertise: &[SocketAddr]) -> Self {
        Self {
            traversal: Traversal::new(endpoint),
            echo: EchoService::new(endpoint),
            exposure: watch::Sender::new(Exposure {
                is_configured: !advertise.is_empty(),
                ..Exposure::default()
            }),
            #[cfg(feature = "port-mapping")]
            mapper: Mutex::default(),
        }
    }

    /// Starts requesting a port mapping from the gateway. Returns a task that copies each change of the
    /// mapped address into this node's `Exposure`.
    #[cfg(feature = "port-mapping")]
    pub(super) fn map_port(
        &self,
        port: std::num::NonZeroU16,
        network: watch::Receiver<u64>,
    ) -> impl Future<Output = ()> + use<> {
        let mapper = PortMapper::start(port, network);
        let mut mapping = mapper.mapping();
        let exposure = self.exposure.clone();
        exposure.send_modify(|exposure| exposure.is_mapping = true);
        *self.mapper.lock().unwrap_or_else(PoisonError::into_inner) = Some(mapper);
        async move {
            while mapping.changed().await.is_ok() {
                let mapped = mapping.borrow().map(|mapping| mapping.external);
                exposure.send_modify(|exposure| exposure.mapped = mapped);
            }
        }
    }

    /// Starts releasing the mapped port in the background, if there is one.
    #[cfg(feature = "port-mapping")]
    pub(super) fn start_unmapping(&self) {
        if let Some(mapper) = self.mapper.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            mapper.start_closing();
        }
    }

    /// Releases the mapped port, if there is one.
    #[cfg(feature = "port-mapping")]
    pub(super) async fn unmap_port(&self) {
        let mapper = self.mapper.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(mapper) = mapper {
            mapper.close().await;
        }
    }

    pub(crate) fn exposure(&self) -> watch::Receiver<Exposure> {
        self.exposure.subscribe()
    }

    /// Records that this node is reachable, if `connection` is an unsolicited connection from another
    /// network.
    pub(super) fn note_accepted(&self, connection: &Connection) {
        let ip = connection.remote_address().ip();
        // Hosts behind one firewall share a link, also with global IPv6 addresses.
        let is_outside = || (ip.is_ipv4() && is_public(ip)) || !addresses::is_on_link(ip);
        if connection.is_unsolicited() && !self.exposure.borrow().was_dialed && is_outside() {
            self.exposure.send_modify(|exposure| exposure.was_dialed = true);
        }
    }

    /// Discards the evidence of reachability after a network change, because the node may now be behind a
    /// NAT.
    pub(crate) fn reset_exposure(&self) {
        self.exposure.send_if_modified(|exposure| std::mem::take(&mut exposure.was_dialed));
    }
}
