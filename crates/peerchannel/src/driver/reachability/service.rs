//! The relay session with one directory service, which uses whichever instance of the service answers.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_resolver::{DirectoryProof, HostPort};
use peerchannel_runtime::time::{Instant, sleep};
use peerchannel_transport::Dial;
use peerchannel_wire::{NodeId, RELAY_ALPN, RelayAddress};
use tokio::task::JoinSet;

use crate::driver::discovery::Service;
use crate::net::{Home, MeshEntry, NodeState, RelayTarget, first, relay_session};

/// Limits on connection attempts to a directory service: `HOSTS_MAX` hosts, and `ADDRESSES_MAX` addresses per
/// host.
const HOSTS_MAX: usize = 4;
const ADDRESSES_MAX: usize = 4;

/// Delay between the starts of connection attempts to successive hosts or addresses (RFC 8305 section 5).
const STAGGER: Duration = Duration::from_millis(250);

/// Initial and maximum delay before this node reconnects to a directory service. The delay doubles while
/// sessions keep failing.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));

/// Interval at which a session over a WebSocket tests whether UDP works.
const UDP_TEST_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn maintain(node: Arc<NodeState>, mesh: Arc<MeshEntry>, service: Service) {
    let mut backoff = BACKOFF.0;
    let mut network = node.network().subscribe();
    loop {
        if let Some(home) = connect(&node, &mesh, &service).await {
            let since = Instant::now();
            tracing::debug!(event = "relay_up", relay = %home.session.address(), websocket = home.session.is_websocket(), "a relay");
            tokio::select! {
                () = mesh.relays().keep_home(home.clone()) => {}
                () = udp_works_again(&node, &home) => home.session.close(),
            }
            if since.elapsed() >= UDP_TEST_INTERVAL {
                backoff = BACKOFF.0;
            }
        }
        tokio::select! {
            () = sleep(backoff.mul_f64(rand::random_range(0.5..1.0))) => backoff = (backoff * 2).min(BACKOFF.1),
            Ok(()) = network.changed() => backoff = BACKOFF.0,
        }
    }
}

async fn connect(node: &Arc<NodeState>, mesh: &Arc<MeshEntry>, service: &Service) -> Option<Home> {
    let mut hosts = JoinSet::new();
    for (turn, instance) in (0..).zip(service.instances.iter().take(HOSTS_MAX).cloned()) {
        let node = node.clone();
        let mesh = mesh.clone();
        let mut proven = service.proven_key.clone();
        hosts.spawn(async move {
            sleep(STAGGER * turn).await;
            let expected = match instance.proof {
                Some(DirectoryProof::Key(key)) => Some(key),
                Some(DirectoryProof::Name(_)) => *proven.wait_for(Option::is_some).await.ok()?,
                None => None,
            };
            connect_to_host(node, mesh, instance.host, expected).await
        });
    }
    first(hosts).await
}

async fn connect_to_host(
    node: Arc<NodeState>,
    mesh: Arc<MeshEntry>,
    host: HostPort,
    expected: Option<NodeId>,
) -> Option<Home> {
    let addresses = match host.lookup().await {
        // A page can use a directory on its own machine, but no other node can reach that address.
        Ok(_) if host.is_loopback() => vec![SocketAddr::from((Ipv4Addr::UNSPECIFIED, host.port()))],
        Ok(found) => found.into_iter().filter(|address| RelayAddress::new(*address).is_some()).collect(),
        // A proxy may still be able to resolve the name.
        Err(_) => vec![SocketAddr::from((Ipv4Addr::UNSPECIFIED, host.port()))],
    };
    let mut attempts = JoinSet::new();
    for (turn, address) in (0..).zip(addresses.into_iter().take(ADDRESSES_MAX)) {
        let node = node.clone();
        let mesh = mesh.clone();
        let target = RelayTarget { address, host: host.host(), expected, may_use_tcp: true, url: None };
        attempts.spawn(async move {
            sleep(STAGGER * turn).await;
            let session = relay_session(&node, &mesh, &target).await;
            let session =
                session.inspect_err(|error| tracing::debug!(%address, error, "no relay session")).ok()?;
            Some(Home { session, address: RelayAddress::new(address) })
        });
    }
    first(attempts).await
}

/// Completes when the relay of a WebSocket session becomes reachable over UDP. Hole punching needs UDP.
async fn udp_works_again(node: &NodeState, home: &Home) {
    if let Some(address) = home.address
        && home.session.is_websocket()
    {
        // A whole handshake, since some firewalls pass UDP but filter QUIC.
        while node.endpoint().dial(Dial::to(address.get()).protocols(&[RELAY_ALPN])).await.is_err() {
            sleep(UDP_TEST_INTERVAL).await;
        }
    } else {
        std::future::pending::<()>().await;
    }
}
