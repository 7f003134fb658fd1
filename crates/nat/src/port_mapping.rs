//! Port mapping on the local NAT gateway. The gateway is asked to forward a UDP port by PCP (RFC 6887),
//! NAT-PMP (RFC 6886) or UPnP IGD.

mod upnp;

use std::error::Error;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;

use crab_nat::{GatewayAddress, InternetProtocol, PortMapping, PortMappingOptions, PortMappingType, natpmp};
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
///
/// Some UPnP gateways grant only permanent mappings. Such a mapping remains until it is closed, or until the
/// next `PortMapper` at the same local IP address finds its port unused and removes it.
#[derive(Debug)]
pub struct PortMapper {
    mapping: watch::Receiver<Option<Mapping>>,
    /// Dropped to make the task release its leases.
    stop: Option<oneshot::Sender<()>>,
    task: JoinSet<()>,
}

impl PortMapper {
    /// Maximum time that removing the port mapping takes: 750 ms, which fits into the 2 s in which a node
    /// leaves its mesh.
    pub const CLOSE_TIMEOUT: Duration = Duration::from_millis(750);

    /// Starts a background task that asks the NAT gateway to forward `port`. The task asks again whenever
    /// `network` signals a change of the local network. Must be called within a tokio runtime.
    #[must_use]
    pub fn start(port: NonZeroU16, network: watch::Receiver<u64>) -> Self {
        let ((report, mapping), (stop, stopped)) = (watch::channel(None), oneshot::channel());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut leases = Leases::default();
            tokio::select! {
                () = maintain(port, &mut leases, &report, network) => {}
                _ = stopped => {}
            }
            let _ = timeout(Self::CLOSE_TIMEOUT, leases.release()).await;
        });
        Self { mapping, stop: Some(stop), task }
    }

    /// Returns a receiver that tracks the current mapping.
    #[must_use]
    pub fn mapping(&self) -> watch::Receiver<Option<Mapping>> {
        self.mapping.clone()
    }

    /// Starts removing the port mapping in the background, so that a later [`close`](Self::close) waits less.
    pub fn start_closing(&mut self) {
        self.stop = None;
    }

    /// Asks the gateway to remove the port mapping, and waits at most [`CLOSE_TIMEOUT`](Self::CLOSE_TIMEOUT).
    /// Dropping the future leaves the mapping in place, as dropping the `PortMapper` does.
    pub async fn close(mut self) {
        self.start_closing();
        let _ = self.task.join_next().await;
    }
}

async fn maintain(
    port: NonZeroU16,
    leases: &mut Leases,
    report: &watch::Sender<Option<Mapping>>,
    mut network: watch::Receiver<u64>,
) {
    let mut has_warned = false;
    loop {
        let mapping = match leases.renew().await {
            Some(mapping) => Some(mapping),
            None => match leases.obtain(port).await {
                Ok(mapping) => {
                    let permanent = leases.upnp.is_permanent();
                    tracing::info!(event = "port_mapped", external = %mapping.external, protocol = %mapping.protocol, permanent, "port mapped");
                    Some(mapping)
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "the NAT gateway did not map a port");
                    }
                    None
                }
            },
        };
        report.send_if_modified(|old| std::mem::replace(old, mapping) != mapping);
        tokio::select! {
            () = sleep(if mapping.is_some() { leases.renew_after() } else { RETRY }) => {}
            Ok(()) = network.changed() => {}
        }
    }
}

/// The leases that must be renewed or released. A PCP lease takes precedence.
#[derive(Default)]
struct Leases {
    pcp: Option<PortMapping>,
    upnp: upnp::Leases,
}

impl Leases {
    async fn obtain(&mut self, port: NonZeroU16) -> Result<Mapping, BoxError> {
        let _ = timeout(UPNP_TIMEOUT, self.upnp.release_moved()).await;
        let (local, gateway) = spawn_blocking(default_route).await??;
        let pcp_error = match within(PCP_TIMEOUT, self.obtain_by_pcp(local, gateway, port)).await {
            Ok(mapping) => return Ok(mapping),
            Err(error) => error,
        };
        within(UPNP_TIMEOUT, self.upnp.obtain(SocketAddr::from((local, port.get()))))
            .await
            .and_then(|external| dialable(external, MappingProtocol::Upnp))
            .map_err(|error| format!("PCP and NAT-PMP at {gateway}: {pcp_error}; UPnP: {error}").into())
    }

    /// Requests a mapping by PCP. `crab_nat` falls back to NAT-PMP automatically.
    async fn obtain_by_pcp(
        &mut self,
        local: Ipv4Addr,
        gateway: Ipv4Addr,
        port: NonZeroU16,
    ) -> Result<Mapping, BoxError> {
        let options = PortMappingOptions {
            external_port: Some(port),
            lifetime_seconds: Some(LEASE_SECONDS),
            timeout_config: None,
        };
        let gateway = GatewayAddress::IpV4(gateway);
        let lease = PortMapping::new(gateway, local.into(), InternetProtocol::Udp, port, options).await?;
        let mapping = pcp_mapping(&lease).await?;
        self.pcp = Some(lease);
        Ok(mapping)
    }

    /// Renews the current lease. On failure it is left to expire, but a permanent one is retained for
    /// release.
    async fn renew(&mut self) -> Option<Mapping> {
        let renewal = async {
            match &mut self.pcp {
                Some(lease) => {
                    lease.renew().await?;
                    pcp_mapping(lease).await
                }
                None => dialable(self.upnp.renew().await?, MappingProtocol::Upnp),
            }
        };
        let mapping = within(UPNP_TIMEOUT, renewal).await.ok();
        if mapping.is_none() {
            self.pcp = None;
            self.upnp.retire();
        }
        mapping
    }

    /// Asks the gateway to remove the mappings.
    async fn release(self) {
        let pcp = async {
            if let Some(lease) = self.pcp {
                drop(lease.try_drop().await);
            }
        };
        tokio::join!(pcp, self.upnp.release());
    }

    fn renew_after(&self) -> Duration {
        let seconds = self.pcp.as_ref().map_or(LEASE_SECONDS, |lease| lease.lifetime().min(LEASE_SECONDS));
        Duration::from_secs(u64::from(seconds / 2)).max(RENEW_MIN)
    }
}

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, BoxError> {
    timeout(limit, request).await.unwrap_or_else(|_| Err("no answer".into()))
}

async fn pcp_mapping(lease: &PortMapping) -> Result<Mapping, BoxError> {
    let (ip, protocol) = match lease.mapping_type() {
        PortMappingType::Pcp { external_ip, .. } => (external_ip, MappingProtocol::Pcp),
        PortMappingType::NatPmp => {
            (natpmp::external_address(lease.gateway(), None).await?.into(), MappingProtocol::NatPmp)
        }
    };
    dialable(SocketAddr::new(ip, lease.external_port().get()), protocol)
}

/// Returns the mapping for an address that the gateway reports, or an error if no peer could dial it.
fn dialable(external: SocketAddr, protocol: MappingProtocol) -> Result<Mapping, BoxError> {
    let external = SocketAddr::new(external.ip().to_canonical(), external.port());
    if !peerchannel_wire::is_dialable(&external) {
        return Err(format!("the NAT gateway reports {external}, which cannot be dialed").into());
    }
    Ok(Mapping { external, protocol })
}

/// Returns the local address and the gateway address of the default route.
fn default_route() -> Result<(Ipv4Addr, Ipv4Addr), BoxError> {
    let interface = netdev::default_interface()?;
    let gateway =
        interface.gateway.and_then(|gateway| gateway.ipv4.first().copied()).ok_or("no IPv4 gateway")?;
    let on_link = interface.ipv4.iter().find(|network| network.contains(&gateway));
    Ok((on_link.or(interface.ipv4.first()).ok_or("no IPv4 address")?.addr(), gateway))
}
