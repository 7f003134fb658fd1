//! Port mapping by UPnP IGD (the services `WANIPConnection` 1 and 2).
//!
//! Some gateways grant only permanent leases, which outlive a crashed node. Before it maps a port, a node
//! therefore removes the permanent mappings that earlier nodes on its host left behind. Not every gateway
//! protects one host's mapping from another host, so the node also checks the gateway's table before it
//! overwrites a mapping or removes a permanent one.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use igd_next::PortMappingProtocol::UDP;
use igd_next::aio::Gateway;
use igd_next::aio::tokio::{Tokio, search_gateway};
use igd_next::{AddPortError, PortMappingEntry, RequestError, SearchOptions};
use tokio::time::timeout;

use super::{BoxError, LEASE_SECONDS};

/// The description by which nodes recognize their mappings in the gateway's table.
const DESCRIPTION: &str = "peerchannel";

/// The lease duration that means "permanent".
const PERMANENT: u32 = 0;

/// The UPnP error that some gateways return for a timed lease, instead of `OnlyPermanentLeasesSupported`.
const INVALID_ARGS: u16 = 402;

/// Number of external ports that are tried if the preferred ones are unavailable (a guess).
const ALTERNATIVE_PORTS: u8 = 8;

/// Limits on reading the gateway's table, which takes one request per entry (guesses). Entries beyond them
/// are not removed, and only the gateway protects them.
const ENTRIES_MAX: u32 = 1024;
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// A mapping that the gateway has granted, or that is being requested.
pub(super) struct Lease {
    gateway: Box<Gateway<Tokio>>,
    local: SocketAddr,
    external_port: u16,
    seconds: u32,
}

impl Lease {
    /// Finds the gateway and maps a port to `local`.
    ///
    /// Returns the external address, and stores the lease in `slot`. A permanent lease is stored before it is
    /// requested, so that the caller can release it even if this future is dropped or the answer is lost.
    pub(super) async fn obtain(local: SocketAddr, slot: &mut Option<Self>) -> Result<SocketAddr, BoxError> {
        let mut options = SearchOptions::default();
        options.bind_addr = SocketAddr::new(local.ip(), 0);
        let gateway = Box::new(search_gateway(options).await?);
        let external_ip = gateway.get_external_ip().await?;
        let table = remove_abandoned(&gateway, local.ip(), list(&gateway).await).await;
        let lease = |external_port, seconds| Self { gateway: gateway.clone(), local, external_port, seconds };

        let inherited = table.iter().find(|entry| forwards_to(entry, local) && is_permanent_of_a_node(entry));
        if let Some(entry) = inherited {
            *slot = Some(lease(entry.external_port, PERMANENT));
            return Ok(SocketAddr::new(external_ip, entry.external_port));
        }
        let mut refusal = AddPortError::PortInUse;
        for port in candidate_ports(local, &table) {
            let timed = lease(port, LEASE_SECONDS);
            let added = match timed.add().await {
                Err(error) if rejects_timed_lease(&error) => slot.insert(lease(port, PERMANENT)).add().await,
                added => added.map(|()| *slot = Some(timed)),
            };
            match added {
                Ok(()) => return Ok(SocketAddr::new(external_ip, port)),
                Err(error) if is_refusal(&error) => (*slot, refusal) = (None, error),
                Err(error) => return Err(error.into()),
            }
            if matches!(refusal, AddPortError::SamePortValuesRequired) {
                let port = local.port();
                return Err(
                    format!("port {port} is unavailable, and the gateway maps no other port to it").into()
                );
            }
        }
        // A gateway of version 2 can choose the port, which helps if it allows only a narrow range.
        if !gateway.control_schema.contains_key("AddAnyPortMapping") {
            return Err(refusal.into());
        }
        let port = gateway.add_any_port(UDP, local, LEASE_SECONDS, DESCRIPTION).await?;
        *slot = Some(lease(port, LEASE_SECONDS));
        Ok(SocketAddr::new(external_ip, port))
    }

    /// Extends the lease, or restores the mapping if the gateway has lost it. Returns the external address.
    pub(super) async fn renew(&self) -> Result<SocketAddr, BoxError> {
        if bind_fails(SocketAddr::new(self.local.ip(), 0), ErrorKind::AddrNotAvailable) {
            self.release().await;
            return Err("the local address has changed".into());
        }
        match self.entry().await {
            Some(entry) if !forwards_to(&entry, self.local) => return Err(AddPortError::PortInUse.into()),
            Some(entry) if self.is_permanent() && entry.lease_duration == PERMANENT => {}
            _ => self.add().await?,
        }
        Ok(SocketAddr::new(self.gateway.get_external_ip().await?, self.external_port))
    }

    /// Asks the gateway to remove the mapping.
    pub(super) async fn release(&self) {
        if self.is_permanent() && !self.is_held().await {
            return;
        }
        if let Err(error) = self.gateway.remove_port(UDP, self.external_port).await {
            tracing::debug!(%error, port = self.external_port, "the NAT gateway did not remove the mapping");
        }
    }

    pub(super) const fn is_permanent(&self) -> bool {
        self.seconds == PERMANENT
    }

    async fn add(&self) -> Result<(), AddPortError> {
        self.gateway.add_port(UDP, self.external_port, self.local, self.seconds, DESCRIPTION).await
    }

    /// Returns whether the external port still belongs to this lease. A restarted gateway may have reassigned
    /// it.
    async fn is_held(&self) -> bool {
        match self.entry().await {
            Some(entry) => forwards_to(&entry, self.local),
            // A gateway that lists nothing reveals another owner by refusing the mapping.
            None => self.add().await.is_ok(),
        }
    }

    async fn entry(&self) -> Option<PortMappingEntry> {
        list(&self.gateway).await.into_iter().find(|entry| entry.external_port == self.external_port)
    }
}

/// Returns the UDP mappings that the gateway lists.
async fn list(gateway: &Gateway<Tokio>) -> Vec<PortMappingEntry> {
    let mut table = Vec::new();
    let read = async {
        for index in 0..ENTRIES_MAX {
            // Gateways differ in the error that marks the end of the table.
            let Ok(entry) = gateway.get_generic_port_mapping_entry(index).await else { return true };
            table.extend((entry.protocol == UDP).then_some(entry));
        }
        false
    };
    if timeout(LIST_TIMEOUT, read).await != Ok(true) {
        tracing::debug!(entries = table.len(), "the NAT gateway's table was read only in part");
    }
    table
}

/// Removes the permanent mappings of nodes that no longer run at `host`, and returns the remaining entries.
async fn remove_abandoned(
    gateway: &Gateway<Tokio>,
    host: IpAddr,
    table: Vec<PortMappingEntry>,
) -> Vec<PortMappingEntry> {
    let mut remaining = Vec::new();
    for entry in table {
        let target = SocketAddr::new(host, entry.internal_port);
        let is_abandoned = is_permanent_of_a_node(&entry) && forwards_to(&entry, target) && !is_bound(target);
        if !is_abandoned || gateway.remove_port(UDP, entry.external_port).await.is_err() {
            remaining.push(entry);
        }
    }
    remaining
}

/// Returns the external ports to request for `local`, best first, without those that `table` assigns
/// otherwise.
///
/// If the external port equals the local one, the mapping also serves this node's outbound flows. The other
/// ports depend only on `local`, so that a restarted node overwrites its mapping even if the gateway lists
/// none.
fn candidate_ports(local: SocketAddr, table: &[PortMappingEntry]) -> Vec<u16> {
    let alternatives = (0..ALTERNATIVE_PORTS).map(|attempt| {
        let hash = blake3::hash(format!("{local} {attempt}").as_bytes());
        // Ports from 32768 are rarely those of a service.
        u16::from_be_bytes([hash.as_bytes()[0] | 0x80, hash.as_bytes()[1]])
    });
    let is_own =
        |entry: &PortMappingEntry| forwards_to(entry, local) && entry.port_mapping_description == DESCRIPTION;
    let is_free = |port: &u16| table.iter().filter(|entry| entry.external_port == *port).all(is_own);
    std::iter::once(local.port()).chain(alternatives).filter(is_free).collect()
}

fn forwards_to(entry: &PortMappingEntry, local: SocketAddr) -> bool {
    entry.internal_port == local.port() && entry.internal_client.parse() == Ok(local.ip())
}

fn is_permanent_of_a_node(entry: &PortMappingEntry) -> bool {
    entry.lease_duration == PERMANENT && entry.enabled && entry.port_mapping_description == DESCRIPTION
}

const fn rejects_timed_lease(error: &AddPortError) -> bool {
    matches!(
        error,
        AddPortError::OnlyPermanentLeasesSupported
            | AddPortError::RequestError(RequestError::ErrorCode(INVALID_ARGS, _))
    )
}

/// Returns whether the gateway answered with an error. After any other failure, the mapping may exist.
const fn is_refusal(error: &AddPortError) -> bool {
    match error {
        AddPortError::RequestError(error) => matches!(error, RequestError::ErrorCode(..)),
        _ => true,
    }
}

/// Returns whether a UDP socket of this host receives at `address`. The wildcard addresses are probed too,
/// because on some systems they do not conflict with a specific one.
fn is_bound(address: SocketAddr) -> bool {
    let ips = [address.ip(), Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let errors = [ErrorKind::AddrInUse, ErrorKind::PermissionDenied];
    ips.into_iter()
        .any(|ip| errors.into_iter().any(|kind| bind_fails(SocketAddr::new(ip, address.port()), kind)))
}

fn bind_fails(address: SocketAddr, kind: ErrorKind) -> bool {
    UdpSocket::bind(address).is_err_and(|error| error.kind() == kind)
}
