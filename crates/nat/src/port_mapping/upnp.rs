//! Port mapping by UPnP IGD (the services `WANIPConnection` 1 and 2).
//!
//! Some gateways grant only permanent leases, which outlive a crashed node. A node therefore retains each
//! permanent lease until it is released. Before it maps a port, it also removes the permanent mappings that
//! earlier nodes on its host left behind.

mod lease;
mod table;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use igd_next::PortMappingProtocol::UDP;
use igd_next::aio::Gateway;
use igd_next::aio::tokio::{Tokio, search_gateway};
use igd_next::{AddPortError, PortMappingEntry, RequestError, SearchOptions};
use tokio::task::JoinSet;

use self::lease::Lease;
use super::{BoxError, LEASE_SECONDS};

/// The description by which nodes recognize their mappings in the gateway's table. It must differ from any
/// name that a user would give to a manual forward. Timed leases have it too, because a gateway may ignore
/// the duration.
const DESCRIPTION: &str = "peerchannel-autoremove";

/// The lease duration that means "permanent".
const PERMANENT: u32 = 0;

/// UPnP error codes that some gateways return instead of the more specific ones.
const INVALID_ARGS: u16 = 402;
const NO_SUCH_ENTRY: u16 = 714;

/// Number of external ports that are tried if the preferred ones are unavailable (a guess).
const ALTERNATIVE_PORTS: u8 = 8;

/// Maximum number of unreleased permanent leases (a guess). Beyond it, the oldest is dropped with a warning.
const PERMANENT_LEASES_MAX: usize = 64;

/// The part of the time for closing in which a release checks the port's owner. The rest is for the removal.
const CLOSING_CHECK_TIMEOUT: Duration = super::PortMapper::CLOSE_TIMEOUT.checked_div(3).expect("3 is not 0");

/// A node's leases on UPnP gateways.
#[derive(Default)]
pub(super) struct Leases {
    /// The granted lease that is being renewed.
    current: Option<Lease>,
    /// Every permanent lease that a gateway may hold, oldest first. This includes a permanent `current`.
    permanent: Vec<Lease>,
}

impl Leases {
    /// Finds the gateway, maps a port to `local`, and returns the external address.
    pub(super) async fn obtain(&mut self, local: SocketAddr) -> Result<SocketAddr, BoxError> {
        let mut options = SearchOptions::default();
        options.bind_addr = SocketAddr::new(local.ip(), 0);
        let gateway = Arc::new(search_gateway(options).await?);
        let external_ip = gateway.get_external_ip().await?;
        let granted = self.request(&gateway, local).await?;
        self.permanent.retain(|lease| !lease.shares_port_with(&granted));
        if granted.is_permanent() {
            self.retain(granted.clone());
        }
        Ok(SocketAddr::new(external_ip, self.current.insert(granted).external_port()))
    }

    /// Renews the current lease, and returns the external address.
    pub(super) async fn renew(&mut self) -> Result<SocketAddr, BoxError> {
        self.current.as_mut().ok_or("no lease")?.renew().await
    }

    /// Stops renewing the current lease. A timed one is left to expire.
    pub(super) fn retire(&mut self) {
        self.current = None;
    }

    /// Releases the permanent leases of this host's former addresses, and retains those for which that fails.
    pub(super) async fn release_moved(&mut self) {
        let moved = self.permanent.iter().filter(|lease| lease.has_moved()).cloned();
        let mut releases = release_each(moved, table::READ_TIMEOUT);
        while let Some(release) = releases.join_next().await {
            if let Ok(Some(released)) = release {
                self.permanent.retain(|lease| !lease.is_same_mapping(&released));
            }
        }
    }

    /// Asks the gateways to remove all mappings.
    pub(super) async fn release(self) {
        let timed = self.current.filter(|lease| !lease.is_permanent());
        let mut releases = release_each(self.permanent.into_iter().chain(timed), CLOSING_CHECK_TIMEOUT);
        while releases.join_next().await.is_some() {}
    }

    /// Returns whether the current lease is permanent.
    pub(super) fn is_permanent(&self) -> bool {
        self.current.as_ref().is_some_and(Lease::is_permanent)
    }

    async fn request(&mut self, gateway: &Arc<Gateway<Tokio>>, local: SocketAddr) -> Result<Lease, BoxError> {
        let table = remove_abandoned(gateway, local.ip(), table::list(gateway).await).await;
        let lease = |external_port, seconds| Lease::new(gateway.clone(), local, external_port, seconds);

        let inherited = table.iter().find(|entry| forwards_to(entry, local) && is_permanent_of_a_node(entry));
        if let Some(entry) = inherited {
            return Ok(lease(entry.external_port, PERMANENT));
        }
        let mut refusal = AddPortError::PortInUse;
        for port in candidate_ports(local, &table) {
            let timed = lease(port, LEASE_SECONDS);
            let added = match timed.add().await {
                Err(error) if rejects_timed_lease(&error) => self.add_permanent(lease(port, PERMANENT)).await,
                added => added.map(|()| timed),
            };
            match added {
                Err(AddPortError::SamePortValuesRequired) => {
                    let port = local.port();
                    return Err(format!(
                        "port {port} is unavailable, and the gateway maps no other port to it"
                    )
                    .into());
                }
                Err(error) if is_refusal(&error) => refusal = error,
                added => return Ok(added?),
            }
        }
        // A gateway of version 2 can choose the port, which helps if it allows only a narrow range.
        if !gateway.control_schema.contains_key("AddAnyPortMapping") {
            return Err(refusal.into());
        }
        Ok(lease(gateway.add_any_port(UDP, local, LEASE_SECONDS, DESCRIPTION).await?, LEASE_SECONDS))
    }

    /// Requests a permanent lease. It is retained first, so that it is released even if this future is
    /// dropped or the answer is lost.
    async fn add_permanent(&mut self, lease: Lease) -> Result<Lease, AddPortError> {
        let is_new = !self.permanent.iter().any(|retained| retained.is_same_mapping(&lease));
        if is_new {
            self.retain(lease.clone());
        }
        let added = lease.add().await;
        if is_new && added.as_ref().is_err_and(is_refusal) {
            self.permanent.pop();
        }
        added.map(|()| lease)
    }

    fn retain(&mut self, lease: Lease) {
        if self.permanent.len() == PERMANENT_LEASES_MAX {
            let port = self.permanent.remove(0).external_port();
            tracing::warn!(
                port,
                "a permanent port mapping could not be released and may remain on its gateway"
            );
        }
        self.permanent.push(lease);
    }
}

/// Releases leases concurrently, so that an unreachable gateway delays no other. Each task returns its lease
/// if the mapping is gone.
fn release_each(leases: impl Iterator<Item = Lease>, check_timeout: Duration) -> JoinSet<Option<Lease>> {
    leases.map(|lease| async move { lease.release(check_timeout).await.then_some(lease) }).collect()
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
    let is_own = |entry: &PortMappingEntry| {
        forwards_to(entry, local)
            && (entry.lease_duration != PERMANENT || entry.port_mapping_description == DESCRIPTION)
    };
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
