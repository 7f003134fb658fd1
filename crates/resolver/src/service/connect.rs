//! Connection setup and failover across a directory's addresses.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_nat::{WebSocketLink, prefer_udp};
use peerchannel_runtime::HAS_UDP;
use peerchannel_runtime::time::{Instant, sleep, sleep_until, timeout_at};
use peerchannel_transport::{ConnectError, Connection, Dial, Endpoint, EndpointConfig};
use peerchannel_wire::{MemberName, NodeId, RESOLVER_ALPN};
use tokio::task::JoinSet;

use crate::ended::without_result;
use crate::host::HOST_ADDRESSES_MAX;
use crate::resolver::ResolverError;
use crate::service::{Setup, lock};
use crate::uri::{DirectoryProof, ServiceAddress};

/// Delay between dials to successive addresses of a directory.
///
/// Failover to another address should take at most 2 s, and this delay leaves ample time for a second dial.
/// The delay is also about twice the response time of a directory on the same continent. If such a directory
/// works, no second dial starts.
const HEAD_START: Duration = Duration::from_millis(250);

/// Delay before dialing a directory address that earlier accepted a connection and then failed.
///
/// Without the delay, a nearby hung server would always connect before a distant working one, and every call
/// would fail.
///
/// The delay gives a working address time to complete a handshake around the world, even with one lost
/// packet, which costs a second (RFC 9002 section 6.2.2). If only the previously failed address works, enough
/// of a resolver call's 5 s timeout remains to dial it.
const HEAD_START_OVER_BAD: Duration = Duration::from_secs(3);

/// How long the directory client waits for the directory's other host names to resolve, once one of them has
/// yielded an address. A lookup that completes later is used by the next connection attempt.
const LOOKUP_LINGER: Duration = Duration::from_secs(2);

/// Maximum number of times to dial one address while the directory refuses the connection as busy.
///
/// A directory gives one subnet at most half of its handshake slots. If many nodes of a subnet start
/// together, some of them therefore have to retry.
const BUSY_DIALS_MAX: u32 = 8;

/// Range of the random delay between dials to a busy directory, in ms. The jitter spreads out clients.
const BUSY_RETRY_DELAY_MS: std::ops::Range<u64> = 50..250;

/// Maximum number of addresses to dial for one connection. Allows for several hosts with several addresses
/// each.
const CANDIDATES_MAX: usize = HOST_ADDRESSES_MAX;

/// Maximum number of hosts to dial concurrently over WebSockets.
const WEBSOCKETS_MAX: usize = 4;

/// Initial and maximum exponential backoff after a failed connection attempt. During the backoff, calls fail
/// immediately without dialing. It is short, because callers have their own backoff and should find a
/// recovered directory quickly.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// A connection to a directory.
pub(super) struct Directory {
    pub(super) connection: Connection,
    /// The dialed address.
    pub(super) address: SocketAddr,
    /// A description for error messages.
    pub(super) what: String,
    /// The name that the directory is expected to have in its certificate. `None` if no name is expected, or
    /// once the certificate has been verified.
    pub(super) name: Option<MemberName>,
    /// The WebSocket that carries the connection if UDP is blocked.
    _websocket: Option<WebSocketLink>,
}

/// Dials a directory, starting with the last working address.
pub(super) struct Connector {
    setup: Arc<Setup>,
    endpoint: Option<Endpoint>,
    last_good: Option<SocketAddr>,
    /// Addresses that accepted a connection and then failed, oldest failure first. The connector dials them
    /// in this order, after all other addresses. Holds at most [`CANDIDATES_MAX`] entries.
    bad: Vec<SocketAddr>,
    /// Number of directory addresses that were available to dial in the last connection attempt.
    places: usize,
    failures: u32,
    /// The backoff after a failed connection attempt: the time at which it ends, and the error that calls
    /// return until then.
    pause: Option<(Instant, ResolverError)>,
}

struct Candidate {
    address: SocketAddr,
    proof: Option<DirectoryProof>,
    what: String,
}

impl Candidate {
    fn into_directory(self, connection: Connection, websocket: Option<WebSocketLink>) -> Directory {
        let name = match self.proof {
            Some(DirectoryProof::Name(name)) => Some(name),
            Some(DirectoryProof::Key(_)) | None => None,
        };
        Directory { connection, address: self.address, what: self.what, name, _websocket: websocket }
    }

    /// Returns the expected node id, if known.
    const fn node(&self) -> Option<NodeId> {
        match &self.proof {
            Some(DirectoryProof::Key(node)) => Some(*node),
            Some(DirectoryProof::Name(_)) | None => None,
        }
    }
}

impl Connector {
    pub(super) const fn new(setup: Arc<Setup>) -> Self {
        Self { setup, endpoint: None, last_good: None, bad: Vec::new(), places: 0, failures: 0, pause: None }
    }

    pub(super) async fn connect(&mut self) -> Result<Directory, ResolverError> {
        if let Some((until, error)) = &self.pause
            && Instant::now() < *until
        {
            return Err(error.clone());
        }
        let (endpoint, setup) = (self.endpoint()?, self.setup.clone());
        let is_silence = |error: &ResolverError| matches!(error, ResolverError::Unreachable { .. });
        match prefer_udp(self.race(&endpoint), race_websockets(&endpoint, &setup), is_silence).await {
            Ok(directory) => {
                (self.failures, self.pause) = (0, None);
                *lock(&setup.proxy_failure) = None;
                self.last_good = Some(directory.address);
                Ok(directory)
            }
            Err(error) => {
                let error = with_proxy_failure(error, &mut lock(&setup.proxy_failure));
                let pause = BACKOFF.0.saturating_mul(1 << self.failures.min(16)).min(BACKOFF.1);
                self.failures = self.failures.saturating_add(1);
                self.pause = Some((Instant::now() + pause, error.clone()));
                Err(error)
            }
        }
    }

    /// Returns whether the directory has several addresses, either configured or resolved from its name.
    pub(super) const fn has_alternatives(&self) -> bool {
        self.places > 1
    }

    /// Clears an address's failure record after it has answered a request.
    pub(super) fn mark_healthy(&mut self, address: SocketAddr) {
        self.bad.retain(|bad| *bad != address);
    }

    /// Records that an address accepted a connection and then failed.
    pub(super) fn mark_failed(&mut self, address: SocketAddr) {
        self.last_good = self.last_good.filter(|good| *good != address);
        self.bad.retain(|bad| *bad != address);
        if self.bad.len() >= CANDIDATES_MAX {
            self.bad.remove(0);
        }
        self.bad.push(address);
    }

    /// Dials the addresses with staggered starts. The first connection wins, and the other dials are aborted.
    async fn race(&mut self, endpoint: &Endpoint) -> Result<Directory, ResolverError> {
        let candidates = self.candidates().await?;
        self.places = candidates.len();
        let mut candidates = candidates.into_iter().peekable();
        let started = Instant::now();
        // The next dial starts after the previous one's head start, or once all earlier dials have failed.
        let mut due = started;
        let mut dials = JoinSet::new();
        let mut worst: Option<ResolverError> = None;
        loop {
            let dial = tokio::select! {
                Some(dial) = dials.join_next() => dial,
                () = sleep_until(due), if candidates.peek().is_some() => {
                    if let Some(candidate) = candidates.next() {
                        let endpoint = endpoint.clone();
                        dials.spawn(async move { (dial(&endpoint, &candidate).await, candidate) });
                    }
                    due += HEAD_START;
                    if candidates.peek().is_some_and(|next| self.bad.contains(&next.address)) {
                        due = due.max(started + HEAD_START_OVER_BAD);
                    }
                    continue;
                }
                else => break,
            };
            match dial {
                Ok((Ok(connection), candidate)) => return Ok(candidate.into_directory(connection, None)),
                Ok((Err(error), candidate)) => {
                    let error = classify_error(error, candidate);
                    // A wrong key is worth more attention than a closed port.
                    if worst.is_none() || matches!(error, ResolverError::WrongDirectory { .. }) {
                        worst = Some(error);
                    }
                }
                Err(error) => {
                    worst.get_or_insert(without_result("directory connection attempt", &error));
                }
            }
            if dials.is_empty() {
                due = Instant::now();
            }
        }
        Err(worst.unwrap_or(ResolverError::BadRequest { reason: "no directory address is given".to_owned() }))
    }

    /// Resolves the hosts and sorts the addresses by preference. Fails only if none resolves.
    async fn candidates(&self) -> Result<Vec<Candidate>, ResolverError> {
        let mut lookups = JoinSet::new();
        for (index, service) in self.setup.addresses.iter().cloned().enumerate() {
            lookups.spawn(async move { (index, service.host.lookup().await, service) });
        }
        let (mut found, mut failure) = (Vec::new(), None);
        let mut deadline = None;
        loop {
            let next = match deadline {
                None => lookups.join_next().await,
                Some(deadline) => timeout_at(deadline, lookups.join_next()).await.unwrap_or(None),
            };
            let Some(lookup) = next else { break };
            let (index, looked_up, service) = match lookup {
                Ok(lookup) => lookup,
                Err(error) => {
                    failure = Some(without_result("look-up", &error));
                    continue;
                }
            };
            match looked_up {
                Ok(addresses) => found.extend(addresses.into_iter().map(|address| {
                    let what = format!("directory at {}", service.host);
                    (index, Candidate { address, proof: service.proof.clone(), what })
                })),
                Err(reason) => {
                    let what = format!("directory at {}", service.host);
                    failure = Some(ResolverError::Unreachable { what, reason });
                }
            }
            if !found.is_empty() {
                deadline.get_or_insert_with(|| Instant::now() + LOOKUP_LINGER);
            }
        }
        // Configured order, but with the last working address first and the most recently failed one last.
        found.sort_by_key(|(index, candidate)| {
            let failed = self.bad.iter().position(|bad| *bad == candidate.address);
            (failed, Some(candidate.address) != self.last_good, *index)
        });
        let mut candidates: Vec<Candidate> = found.into_iter().map(|(_, candidate)| candidate).collect();
        candidates.truncate(CANDIDATES_MAX);
        match failure {
            Some(failure) if candidates.is_empty() => Err(failure),
            _ => Ok(candidates),
        }
    }

    /// Returns the endpoint shared by all connections, binding it on first use.
    fn endpoint(&mut self) -> Result<Endpoint, ResolverError> {
        if let Some(endpoint) = &self.endpoint {
            return Ok(endpoint.clone());
        }
        let mut config = EndpointConfig::default();
        config.alpn = RESOLVER_ALPN.to_vec();
        // Each request has a timeout of its own, so the keep-alives need not detect a failure. At the normal
        // rate, they would add a sixth to the traffic of an idle member of five.
        config.low_power = true;
        // This endpoint expects no incoming connections.
        config.handshakes_max = 1;
        config.control_streams_max = 1;
        config.data_lanes_max = 2;
        config.stream_window = 64 * 1024;
        config.base_window = 64 * 1024;
        config.wan_window_budget = 0;
        let endpoint = Endpoint::bind(&self.setup.identity, config)
            .map_err(|error| ResolverError::Machine { reason: error.to_string() })?;
        Ok(self.endpoint.insert(endpoint).clone())
    }
}

/// Combines the error of the direct attempt with the proxy's recorded failure, since either may be the cause.
fn with_proxy_failure(error: ResolverError, proxy_failure: &mut Option<ResolverError>) -> ResolverError {
    let ResolverError::Unreachable { reason, .. } = &error else {
        // Any other error is an answer of the directory, which shows that the proxy is not needed.
        *proxy_failure = None;
        return error;
    };
    if let Some(ResolverError::Proxy { direct, .. }) = proxy_failure {
        *direct = Some(reason.clone());
    }
    proxy_failure.clone().unwrap_or(error)
}

/// Dials a directory's hosts over WebSockets. Host names are passed on unresolved, because on some networks
/// only the proxy can resolve them. Records a failure of the proxy in `setup` as soon as it is known.
async fn race_websockets(endpoint: &Endpoint, setup: &Setup) -> Option<Directory> {
    let mut dials = JoinSet::new();
    let remote = setup.addresses.iter().filter(|service| !HAS_UDP || !service.host.is_loopback());
    for service in remote.take(WEBSOCKETS_MAX) {
        dials.spawn(dial_websocket(endpoint.clone(), service.clone()));
    }
    let mut proxy_failure = None;
    while let Some(dialed) = dials.join_next().await {
        match dialed {
            Ok(Ok(directory)) => return Some(directory),
            Ok(Err(error @ ResolverError::Proxy { .. })) => proxy_failure = proxy_failure.or(Some(error)),
            Ok(Err(error)) => tracing::debug!(%error, "no fallback for UDP"),
            Err(_) => {}
        }
        lock(&setup.proxy_failure).clone_from(&proxy_failure);
    }
    None
}

async fn dial_websocket(endpoint: Endpoint, service: ServiceAddress) -> Result<Directory, ResolverError> {
    let ServiceAddress { host, proof } = service;
    let what = format!("directory at {host}");
    let link = match WebSocketLink::connect(&endpoint, &host.host(), host.port()).await {
        Ok(link) => link,
        Err(error) => {
            return Err(match error.proxy_failure() {
                Some(reason) => ResolverError::Proxy { what, reason: reason.to_owned(), direct: None },
                None => ResolverError::Unreachable { what, reason: error.to_string() },
            });
        }
    };
    let candidate = Candidate { address: SocketAddr::from(([0, 0, 0, 0], host.port())), proof, what };
    match endpoint.dial(Dial::through(link.tunnel()).expecting(candidate.node())).await {
        Ok(connection) => {
            let address = connection.remote_address();
            Ok(Candidate { address, ..candidate }.into_directory(connection, Some(link)))
        }
        Err(error) => Err(classify_error(error, candidate)),
    }
}

fn classify_error(error: ConnectError, candidate: Candidate) -> ResolverError {
    let (node, what) = (candidate.node(), candidate.what);
    match (error, node) {
        (ConnectError::WrongNode { .. }, Some(expected)) => ResolverError::WrongDirectory { what, expected },
        (ConnectError::Busy { .. }, _) => {
            ResolverError::Unavailable { what, reason: "it accepts no more connections".to_owned() }
        }
        (ConnectError::ProtocolMismatch { address }, _) => ResolverError::NotADirectory { what, address },
        (error, _) => ResolverError::Unreachable { what, reason: error.to_string() },
    }
}

/// Dials one address, retrying after a short delay while the directory is busy. The caller applies the
/// timeout, and dials other addresses concurrently.
async fn dial(endpoint: &Endpoint, candidate: &Candidate) -> Result<Connection, ConnectError> {
    for _ in 1..BUSY_DIALS_MAX {
        match endpoint.connect(candidate.address, candidate.node()).await {
            Err(ConnectError::Busy { .. }) => {
                sleep(Duration::from_millis(rand::random_range(BUSY_RETRY_DELAY_MS))).await;
            }
            dialed => return dialed,
        }
    }
    endpoint.connect(candidate.address, candidate.node()).await
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use peerchannel_security::Identity;

    use super::*;
    use crate::ended::tests::outlive_the_runtime;
    use crate::uri::ServiceAddress;

    fn connector(places: &[&str]) -> Connector {
        let addresses =
            places.iter().map(|place| ServiceAddress { proof: None, host: place.parse().unwrap() });
        Connector::new(Arc::new(Setup {
            stays_connected: false,
            identity: Identity::from_seed(&[1; 32]),
            addresses: addresses.collect(),
            certification: None,
            can_share_referrals: AtomicBool::new(true),
            proven_key: tokio::sync::watch::Sender::default(),
            proxy_failure: std::sync::Mutex::default(),
        }))
    }

    #[tokio::test]
    async fn failed_addresses_are_tried_last_in_failure_order() {
        let mut connector = connector(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        let places: Vec<SocketAddr> = (1..=3).map(|port| ([127, 0, 0, 1], port).into()).collect();
        for failed in [0, 1] {
            connector.mark_failed(places[failed]);
        }
        let order =
            |found: Vec<Candidate>| found.iter().map(|found| found.address.port()).collect::<Vec<_>>();
        assert_eq!(order(connector.candidates().await.unwrap()), [3, 1, 2]);
        connector.mark_failed(places[0]);
        connector.mark_healthy(places[1]);
        assert_eq!(order(connector.candidates().await.unwrap()), [2, 3, 1]);
    }

    #[test]
    fn runtime_shutdown_during_connect_logs_no_error() {
        // The runtime shuts down during the name lookup, which is the first await.
        let mut connector = connector(&["127.0.0.1:1", "127.0.0.1:2"]);
        let (ended, errors) = outlive_the_runtime(connector.connect());
        assert!(matches!(ended, Err(ResolverError::Machine { .. })));
        assert_eq!(errors, [""; 0]);
    }
}
