//! Port mapping on the local NAT gateway. The gateway is asked to forward a UDP port by PCP (RFC 6887),
//! NAT-PMP (RFC 6886) or UPnP IGD.

use std::error::Error;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;

use crab_nat::{GatewayAddress, InternetProtocol, PortMapping, PortMappingOptions, PortMappingType, natpmp};
use igd_next::aio::Gateway;
use igd_next::aio::tokio::{Tokio, search_gateway};
use igd_next::{PortMappingProtocol, SearchOptions};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

/// Lease duration in seconds that this node requests for a port mapping. The lease is short because a crashed
/// process cannot release its mapping.
const LEASE_SECONDS: u32 = 600;

/// Minimum interval between renewals of a port mapping. It applies even if the gateway grants a very short
/// lease.
const RENEW_MIN: Duration = Duration::from_secs(10);

/// Delay before a failed port mapping request is retried.
const RETRY: Duration = Duration::from_secs(120);

/// Timeouts for a port mapping request. `PCP_TIMEOUT` applies to PCP and NAT-PMP, and `UPNP_TIMEOUT` to UPnP.
/// Both are short because the gateway is on the local network.
const PCP_TIMEOUT: Duration = Duration::from_secs(1);
const UPNP_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for asking the gateway to remove a port mapping. It bounds how long that request delays shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(150);

const DESCRIPTION: &str = "peerchannel";

type BoxError = Box<dyn Error + Send + Sync>;

/// A port that the NAT gateway forwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mapping {
    /// The gateway's external address. Behind a second NAT, this is a private address.
    pub external: SocketAddr,
    /// The protocol that created the mapping.
    pub protocol: MappingProtocol,
}

/// A protocol for port mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MappingProtocol {
    /// The Port Control Protocol.
    Pcp,
    /// The NAT Port Mapping Protocol, PCP's predecessor.
    NatPmp,
    /// UPnP's Internet Gateway Device.
    Upnp,
}

impl fmt::Display for MappingProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pcp => "PCP",
            Self::NatPmp => "NAT-PMP",
            Self::Upnp => "UPnP",
        })
    }
}

/// A background task that keeps one UDP port mapped on the IPv4 NAT gateway. If the value is dropped without
/// a call to [`close`](Self::close), the mapping expires within ten minutes.
#[derive(Debug)]
pub struct PortMapper {
    mapping: watch::Receiver<Option<Mapping>>,
    stop: oneshot::Sender<()>,
    task: JoinSet<()>,
}

impl PortMapper {
    /// Starts a background task that asks the NAT gateway to forward `port`. The task asks again whenever
    /// `network` signals a change of the local network. Must be called within a tokio runtime.
    #[must_use]
    pub fn start(port: NonZeroU16, network: watch::Receiver<u64>) -> Self {
        let ((report, mapping), (stop, stopped)) = (watch::channel(None), oneshot::channel());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut lease = None;
            tokio::select! {
                () = maintain(port, &mut lease, &report, network) => {}
                _ = stopped => {}
            }
            if let Some(lease) = lease {
                lease.release().await;
            }
        });
        Self { mapping, stop, task }
    }

    /// Returns a receiver that tracks the current mapping.
    #[must_use]
    pub fn mapping(&self) -> watch::Receiver<Option<Mapping>> {
        self.mapping.clone()
    }

    /// Asks the gateway to remove the port mapping, and waits at most 150 ms. Dropping the future leaves the
    /// mapping in place until its lease expires.
    pub async fn close(self) {
        let Self { stop, mut task, .. } = self;
        drop(stop);
        let _ = timeout(RELEASE_TIMEOUT, task.join_next()).await;
    }
}

async fn maintain(
    port: NonZeroU16,
    lease: &mut Option<Lease>,
    report: &watch::Sender<Option<Mapping>>,
    mut network: watch::Receiver<u64>,
) {
    let mut has_warned = false;
    loop {
        let renewed = match lease {
            Some(lease) => timeout(UPNP_TIMEOUT, lease.renew()).await.ok().and_then(Result::ok),
            None => None,
        };
        let mapping = match renewed {
            Some(mapping) => Some(mapping),
            None => match Lease::obtain(port).await {
                Ok((new, mapping)) => {
                    tracing::info!(event = "port_mapped", external = %mapping.external, protocol = %mapping.protocol, "port mapped");
                    *lease = Some(new);
                    Some(mapping)
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "the NAT gateway did not map a port");
                    }
                    *lease = None;
                    None
                }
            },
        };
        report.send_if_modified(|old| std::mem::replace(old, mapping) != mapping);
        tokio::select! {
            () = sleep(lease.as_ref().map_or(RETRY, Lease::renew_after)) => {}
            Ok(()) = network.changed() => {}
        }
    }
}

enum Lease {
    Pcp(PortMapping),
    Upnp { gateway: Box<Gateway<Tokio>>, local: SocketAddr, external_port: u16 },
}

impl Lease {
    async fn obtain(port: NonZeroU16) -> Result<(Self, Mapping), BoxError> {
        let (local, gateway) = spawn_blocking(default_route).await??;
        let pcp = timeout(PCP_TIMEOUT, Self::by_pcp(local, gateway, port)).await;
        let pcp_error = match pcp.unwrap_or_else(|_| Err("no answer".into())) {
            Ok(obtained) => return Ok(obtained),
            Err(error) => error,
        };
        let upnp = timeout(UPNP_TIMEOUT, Self::by_upnp(SocketAddr::from((local, port.get())))).await;
        let upnp = upnp.unwrap_or_else(|_| Err("no answer".into()));
        upnp.map_err(|error| format!("PCP and NAT-PMP at {gateway}: {pcp_error}; UPnP: {error}").into())
    }

    /// Requests a mapping by PCP. `crab_nat` falls back to NAT-PMP automatically.
    async fn by_pcp(
        local: Ipv4Addr,
        gateway: Ipv4Addr,
        port: NonZeroU16,
    ) -> Result<(Self, Mapping), BoxError> {
        let options = PortMappingOptions {
            external_port: Some(port),
            lifetime_seconds: Some(LEASE_SECONDS),
            timeout_config: None,
        };
        let gateway = GatewayAddress::IpV4(gateway);
        let lease =
            Self::Pcp(PortMapping::new(gateway, local.into(), InternetProtocol::Udp, port, options).await?);
        let mapping = lease.mapping().await?;
        Ok((lease, mapping))
    }

    async fn by_upnp(local: SocketAddr) -> Result<(Self, Mapping), BoxError> {
        let mut options = SearchOptions::default();
        options.bind_addr = SocketAddr::new(local.ip(), 0);
        let gateway = Box::new(search_gateway(options).await?);
        // If the external port equals the local one, the mapping also serves this node's outbound flows.
        let external_port = match gateway
            .add_port(PortMappingProtocol::UDP, local.port(), local, LEASE_SECONDS, DESCRIPTION)
            .await
        {
            Ok(()) => local.port(),
            Err(_) => {
                gateway.add_any_port(PortMappingProtocol::UDP, local, LEASE_SECONDS, DESCRIPTION).await?
            }
        };
        let lease = Self::Upnp { gateway, local, external_port };
        let mapping = lease.mapping().await?;
        Ok((lease, mapping))
    }

    async fn renew(&mut self) -> Result<Mapping, BoxError> {
        match self {
            Self::Pcp(mapping) => mapping.renew().await?,
            Self::Upnp { gateway, local, external_port } => {
                gateway
                    .add_port(PortMappingProtocol::UDP, *external_port, *local, LEASE_SECONDS, DESCRIPTION)
                    .await?;
            }
        }
        self.mapping().await
    }

    async fn mapping(&self) -> Result<Mapping, BoxError> {
        let (ip, port, protocol): (IpAddr, _, _) = match self {
            Self::Pcp(mapping) => match mapping.mapping_type() {
                PortMappingType::Pcp { external_ip, .. } => {
                    (external_ip, mapping.external_port().get(), MappingProtocol::Pcp)
                }
                PortMappingType::NatPmp => {
                    let ip = natpmp::external_address(mapping.gateway(), None).await?;
                    (ip.into(), mapping.external_port().get(), MappingProtocol::NatPmp)
                }
            },
            Self::Upnp { gateway, external_port, .. } => {
                (gateway.get_external_ip().await?, *external_port, MappingProtocol::Upnp)
            }
        };
        let external = SocketAddr::new(ip.to_canonical(), port);
        if !peerchannel_wire::is_dialable(&external) {
            return Err(format!("the NAT gateway reports {external}, which cannot be dialed").into());
        }
        Ok(Mapping { external, protocol })
    }

    fn renew_after(&self) -> Duration {
        let seconds = match self {
            Self::Pcp(mapping) => mapping.lifetime().min(LEASE_SECONDS),
            Self::Upnp { .. } => LEASE_SECONDS,
        };
        Duration::from_secs(u64::from(seconds / 2)).max(RENEW_MIN)
    }

    /// Releases the mapping. On failure it is left to expire.
    async fn release(self) {
        match self {
            Self::Pcp(mapping) => drop(mapping.try_drop().await),
            Self::Upnp { gateway, external_port, .. } => {
                drop(gateway.remove_port(PortMappingProtocol::UDP, external_port).await);
            }
        }
    }
}

/// Returns the local address and the gateway address of the default route.
fn default_route() -> Result<(Ipv4Addr, Ipv4Addr), BoxError> {
    let interface = netdev::get_default_interface()?;
    let gateway =
        interface.gateway.and_then(|gateway| gateway.ipv4.first().copied()).ok_or("no IPv4 gateway")?;
    let on_link = interface.ipv4.iter().find(|network| network.contains(&gateway));
    Ok((on_link.or(interface.ipv4.first()).ok_or("no IPv4 address")?.addr(), gateway))
}
