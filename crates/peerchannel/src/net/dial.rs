//! Dialing: opens or reuses a connection to a node, and runs admission on it.

use std::fmt;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerchannel_mesh::{Candidate, DialFailure, DialId};
use peerchannel_nat::prefer_udp;
use peerchannel_runtime::HAS_UDP;
use peerchannel_runtime::time::{Instant, sleep, sleep_until, timeout};
use peerchannel_security::{Refused, RefusedBy};
use peerchannel_transport::{CloseReason, ConnectError, Connection, ControlStream, Path};
use peerchannel_wire::{AdmissionRefusal, CredentialKind, NodeId, RelayAddress};
use tokio::task::JoinSet;

use super::inbox::Opened;
use super::opener::{AdmissionError, Purpose, run_admission};
use super::peer::{AdmittedStream, Peer};
use super::pool::Use;
use super::relayed::connect_through_relays;
use super::state::{MeshEntry, NodeState};
use super::{admit, clones, websocket};
use crate::platform::addresses;
use crate::types::{Refusal, log_target};

/// Total timeout for all addresses of a candidate, equal to the transport's timeout for one handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before the next address is tried in parallel (RFC 8305 section 5: 250 ms).
const STAGGER: Duration = Duration::from_millis(250);

/// Head start of direct addresses over relays, slightly longer than `STAGGER`.
const RELAY_DELAY: Duration = Duration::from_millis(300);

/// Minimum timeout for admission on a reused connection (a guess). When the timeout expires, the dial opens a
/// new connection. The old one may be dead, because the peer may have restarted without this node noticing
/// yet.
const REUSE_MIN: Duration = Duration::from_secs(1);

/// Time for which a member with a WebSocket listener lets a node without UDP dial first (a guess). That
/// connection does not depend on a third node's relay.
const WEBSOCKET_HEAD_START: Duration = Duration::from_secs(1);

/// Why a dial failed, and the last address tried.
pub(crate) struct DialError {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) failure: DialFailure,
}

impl DialError {
    /// Returns whether the expected node was not reached: either nothing answered, or a different node did.
    pub(crate) const fn is_silence(&self) -> bool {
        matches!(self.failure, DialFailure::Unreachable(_) | DialFailure::WrongNode(_))
    }
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(address) = self.address {
            write!(f, "{address}: ")?;
        }
        match &self.failure {
            DialFailure::Unreachable(why) => f.write_str(why),
            DialFailure::Oneself => f.write_str("that is this node"),
            DialFailure::Refused { reason, .. } => {
                write!(f, "{}", Refusal::of_admission(*reason, RefusedBy::Peer))
            }
            DialFailure::Unacceptable { reason } => {
                write!(f, "{}", Refusal::of_admission(*reason, RefusedBy::Us))
            }
            _ => f.write_str("a different node answers at that address"),
        }
    }
}

/// How to reach a member for a byte stream or a request.
pub(crate) struct PeerRoute {
    pub(crate) node: Arc<NodeState>,
    pub(crate) mesh: Arc<MeshEntry>,
    pub(crate) candidate: Candidate,
}

impl PeerRoute {
    /// Connects, or reuses a connection, and runs admission.
    pub(crate) async fn connect(&self) -> Result<AdmittedStream, DialError> {
        reach(&self.node, &self.mesh, &self.candidate, Purpose::Bytes).await
    }
}

/// Opens a link of the mesh to a candidate.
pub(crate) async fn dial(
    node: &Arc<NodeState>,
    mesh: &Arc<MeshEntry>,
    dial: DialId,
    candidate: &Candidate,
) -> Result<Opened, DialError> {
    let (control, admitted, usage) = reach(node, mesh, candidate, Purpose::Link).await?;
    let connection = control.connection();
    if node.nat.is_some() && connection.opened_by_us() {
        match connection.path() {
            Path::Direct => mesh.relays.suggest(connection.remote_address()),
            _ => {
                let (_, relays) = RelayAddress::split(&candidate.addresses);
                for relay in relays {
                    mesh.relays.suggest(relay);
                }
            }
        }
    }
    let peer = connection.peer();
    // In an open mesh the peer has proved no credential, so the gate does not record it as known.
    if mesh.admission.kind() != CredentialKind::Open {
        node.gate().admitted(node.now(), peer, *mesh.admission.mesh());
    }
    Ok(Opened::new(Some(dial), control, &admitted, usage))
}

/// Opens a control stream to a candidate and runs admission, reusing a pooled connection if possible.
///
/// Boxed, because the future is large, and most requests to another member contain it.
fn reach<'a>(
    node: &'a Arc<NodeState>,
    mesh: &'a Arc<MeshEntry>,
    candidate: &'a Candidate,
    purpose: Purpose,
) -> BoxFuture<'a, Result<AdmittedStream, DialError>> {
    Box::pin(connect_and_admit(node, mesh, candidate, purpose))
}

async fn connect_and_admit(
    node: &Arc<NodeState>,
    mesh: &Arc<MeshEntry>,
    candidate: &Candidate,
    purpose: Purpose,
) -> Result<AdmittedStream, DialError> {
    if candidate.node == Some(node.id) {
        let address = candidate.addresses.first().copied();
        return Err(DialError { address, failure: DialFailure::Oneself });
    }
    if node.open_websockets().is_some()
        && RelayAddress::split(&candidate.addresses).0.is_empty()
        && candidate.node.is_some_and(|peer| node.pool.all(peer).is_empty())
    {
        sleep(WEBSOCKET_HEAD_START).await;
    }
    if let Some((connection, usage)) = candidate.node.and_then(|peer| node.pool.get(peer))
        && let Some(ended) = reuse(node, mesh, &connection, purpose).await
    {
        return finish(ended, &connection, usage);
    }
    let connection = connect(node, mesh, candidate).await?;
    let address = Some(connection.remote_address());
    if connection.peer() == node.id {
        clones::ask(node, &connection, mesh.admission.mesh()).await;
        return Err(DialError { address, failure: DialFailure::Oneself });
    }
    // A peer dialed by address alone may already have a pooled connection. Keep the new one open while trying
    // that: the pooled one may belong to a dead process.
    if candidate.node.is_none()
        && let Some((known, usage)) = node.pool.get(connection.peer())
        && let Some(ended) = reuse(node, mesh, &known, purpose).await
    {
        connection.close(CloseReason::Duplicate);
        return finish(ended, &known, usage);
    }
    let Some(usage) = node.pool.add(connection.clone()) else {
        connection.close(CloseReason::Busy);
        let failure = DialFailure::Unreachable("too many connections to that node".to_owned());
        return Err(DialError { address, failure });
    };
    node.spawn(admit::serve(node.clone(), connection.clone(), usage.uses().clone()));
    let ended = run_admission(node, mesh, &connection, purpose).await;
    finish(ended, &connection, usage)
}

/// Runs admission on an existing connection. Returns `None` if the caller needs a new connection, because
/// this one is dead or was just closed as idle.
async fn reuse(
    node: &Arc<NodeState>,
    mesh: &MeshEntry,
    connection: &Connection,
    purpose: Purpose,
) -> Option<Result<(ControlStream, Peer), AdmissionError>> {
    let reuse_timeout = REUSE_MIN.max(connection.rtt() * 8);
    match timeout(reuse_timeout, run_admission(node, mesh, connection, purpose)).await {
        Err(_) | Ok(Err(AdmissionError::Lost(_))) => None,
        Ok(ended) => Some(ended),
    }
}

fn finish(
    ended: Result<(ControlStream, Peer), AdmissionError>,
    connection: &Connection,
    usage: Use,
) -> Result<AdmittedStream, DialError> {
    let failure = match ended {
        Ok((control, peer)) => return Ok((control, peer, usage)),
        Err(AdmissionError::Lost(why)) => DialFailure::Unreachable(why),
        Err(AdmissionError::Refused(Refused { reason: AdmissionRefusal::Duplicate, .. })) => {
            DialFailure::Oneself
        }
        Err(AdmissionError::Refused(Refused { reason, by: RefusedBy::Us, .. }))
            if reason.is_of_certificate() =>
        {
            DialFailure::Unacceptable { reason }
        }
        Err(AdmissionError::Refused(Refused { reason, retry_after, .. })) => {
            DialFailure::Refused { reason, retry_after }
        }
    };
    Err(DialError { address: Some(connection.remote_address()), failure })
}

/// Connects to a candidate. If it has a WebSocket listener, a node without UDP tries that first, and any other
/// node that uses WebSockets tries it last.
async fn connect(
    node: &Arc<NodeState>,
    mesh: &Arc<MeshEntry>,
    candidate: &Candidate,
) -> Result<Connection, DialError> {
    let by_address = connect_by_address(node, mesh, candidate);
    let Some(url) = candidate.node.and_then(|peer| mesh.relays.websockets.url_of(peer)) else {
        return by_address.await;
    };
    let by_url = async {
        let failed = |why| DialError { address: None, failure: DialFailure::Unreachable(why) };
        websocket::connect(node, &url, candidate.node, &[]).await.map_err(failed)
    };
    if HAS_UDP {
        prefer_udp(by_address, async { by_url.await.ok() }, DialError::is_silence).await
    } else {
        // The roles are swapped: the WebSocket gets the head start.
        prefer_udp(by_url, async { by_address.await.ok() }, DialError::is_silence).await
    }
}

/// Races direct connections against slightly delayed relayed ones, and returns the first to succeed.
async fn connect_by_address(
    node: &Arc<NodeState>,
    mesh: &Arc<MeshEntry>,
    candidate: &Candidate,
) -> Result<Connection, DialError> {
    let (addresses, relays) = RelayAddress::split(&candidate.addresses);
    let has_relays = addresses.len() < candidate.addresses.len() || !HAS_UDP;
    let mut direct = pin!(connect_directly(node, candidate.node, &addresses));
    let mut relayed = pin!(async {
        let peer = if node.nat.is_some() { candidate.node? } else { return None };
        let delay = if addresses.is_empty() || !HAS_UDP { Duration::ZERO } else { RELAY_DELAY };
        let connecting = async {
            sleep(delay).await;
            connect_through_relays(node.clone(), mesh.clone(), peer, relays).await
        };
        timeout(CONNECT_TIMEOUT, connecting).await.ok().flatten()
    });
    let outcome = tokio::select! {
        outcome = &mut direct => match outcome {
            Ok(connection) => Ok(connection),
            // Try the relays after any failure: the peer's private address may belong to another node on this
            // network.
            Err(failed) if has_relays => relayed.await.ok_or(failed),
            Err(failed) => Err(failed),
        },
        connection = &mut relayed => match connection {
            Some(connection) => Ok(connection),
            None => direct.await,
        },
    };
    outcome.map_err(|mut failed| {
        if has_relays && let DialFailure::Unreachable(why) = &mut failed.failure {
            why.push_str(", nor through its relay");
            if let Some(failure) = mesh.relays.proxy_failure() {
                why.extend([": ", &failure]);
            }
        }
        failed
    })
}

/// Dials the addresses with staggered starts, and returns the first connection established.
async fn connect_directly(
    node: &Arc<NodeState>,
    expected: Option<NodeId>,
    advertised: &[SocketAddr],
) -> Result<Connection, DialError> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let mut addresses = addresses::with_scope_ids(advertised).into_iter().peekable();
    // At most one attempt per address. Dropping the set aborts the remaining ones.
    let mut attempts = JoinSet::new();
    // The error to report if all attempts are still pending at the deadline.
    let address = advertised.first().copied();
    let why = match address {
        Some(_) => no_answer(),
        None => "it has no address".to_owned(),
    };
    let mut failed = DialError { address, failure: DialFailure::Unreachable(why) };
    while addresses.peek().is_some() || !attempts.is_empty() {
        if let Some(address) = addresses.next() {
            let node = node.clone();
            attempts.spawn(async move { (address, node.endpoint.connect(address, expected).await) });
        }
        // After a failure, the next address is tried immediately.
        let due = if addresses.peek().is_some() { deadline.min(Instant::now() + STAGGER) } else { deadline };
        tokio::select! {
            Some(ended) = attempts.join_next() => match ended {
                Ok((_, Ok(connection))) => return Ok(connection),
                Ok((address, Err(error))) => failed = more_informative(failed, address, error),
                Err(error) if error.is_panic() => {
                    tracing::error!(target: log_target::DIAL, %error, "connecting panicked");
                    let why = "an internal error, see the log".to_owned();
                    failed.failure = DialFailure::Unreachable(why);
                }
                Err(_) => tracing::debug!(
                    target: log_target::DIAL, "connecting was cancelled: the runtime is shut down"
                ),
            },
            () = sleep_until(due) => {
                if Instant::now() >= deadline {
                    break;
                }
            }
        }
    }
    Err(failed)
}

fn no_answer() -> String {
    format!("no answer within {} s", CONNECT_TIMEOUT.as_secs())
}

/// Returns the more informative of two failures: a wrong node takes priority over no answer.
fn more_informative(before: DialError, address: SocketAddr, error: ConnectError) -> DialError {
    if matches!(before.failure, DialFailure::WrongNode(_)) {
        return before;
    }
    let failure = match error {
        ConnectError::WrongNode { actual, .. } => DialFailure::WrongNode(actual),
        // QUIC timed out just before this node's own deadline, so report the same error.
        ConnectError::NoAnswer { .. } => DialFailure::Unreachable(no_answer()),
        ConnectError::ProtocolMismatch { .. } => DialFailure::Unreachable(format!(
            "it is not a member of a mesh; if it is a directory, use the resolver service:{address}"
        )),
        other => DialFailure::Unreachable(other.to_string()),
    };
    DialError { address: Some(address), failure }
}
