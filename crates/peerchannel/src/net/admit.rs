//! The accepting side of admission: incoming connections, their control streams, and the handshake on each.
//!
//! One task accepts connections, one per connection accepts control streams, and one per control stream runs
//! a `Responder`. The transport bounds the connections in handshake and the control streams per connection,
//! and the admission gate bounds the concurrent admission handshakes. Until a peer is admitted, only
//! admission frames are read from it.

use std::net::SocketAddr;
use std::sync::Arc;

use peerchannel_runtime::time::{Instant, sleep_until, timeout, timeout_at};
use peerchannel_security::{
    ADMISSION_DEADLINE, Admitted, Context, EXPORTER_LABEL, NetworkShares, Output, Reception, Refused,
    Responder,
};
use peerchannel_transport::{CloseReason, Connection, ControlStream, StreamError, is_public};
use peerchannel_wire::{AdmissionFrame, Features, MEMBER_RELAY_ALPN, NodeId};
use tokio::task::JoinSet;

use super::inbox::{Arrival, Opened};
use super::peer::Peer;
use super::pool::{Use, Uses};
use super::proof::{self, Proved};
use super::state::NodeState;
use super::{clones, incoming};
use crate::platform::unix_time;
use crate::types::{MeshEvent, Refusal, log_target};

/// Maximum number of concurrent connections, inbound or outbound. It allows for 64 neighbors in each of a few
/// meshes, plus the same number of unauthenticated peers. A connection costs about 36 KB (measured).
const CONNECTIONS_MAX: usize = 1024;

/// Maximum number of connections from unauthenticated peers. One source subnet may use at most half of the
/// slots that other subnets leave free. Peers that keep retrying from one subnet therefore cannot lock out
/// newcomers or members elsewhere.
const UNAUTHENTICATED_MAX: usize = CONNECTIONS_MAX / 4 * 3;

/// Accepts connections for as long as the node lives.
pub(crate) async fn accept_connections(node: Arc<NodeState>) {
    let mut serving = JoinSet::new();
    let networks = NetworkShares::default();
    while let Some(connection) = node.endpoint.accept().await {
        while serving.try_join_next().is_some() {}
        if serving.len() >= CONNECTIONS_MAX {
            connection.close(CloseReason::Busy);
            continue;
        }
        let share = networks.take(connection.remote_address().ip(), UNAUTHENTICATED_MAX);
        if share.is_none() && !node.gate().knows(node.now(), connection.peer()) {
            connection.close(CloseReason::Busy);
            continue;
        }
        if let Some(nat) = &node.nat {
            nat.note_accepted(&connection);
        }
        if is_for_relay(&connection) {
            let node = node.clone();
            serving.spawn(async move {
                if let Ok(Ok(control)) = timeout(ADMISSION_DEADLINE, connection.accept_control()).await {
                    // Not pooled: the connection carries only one relay session.
                    admit(node, control, Use::new(&Arc::default())).await;
                }
                drop(share);
            });
            continue;
        }
        match node.pool.add(connection.clone()) {
            Some(usage) => {
                let served = serve(node.clone(), connection, usage.uses().clone());
                serving.spawn(async move {
                    served.await;
                    drop(share);
                });
            }
            None => connection.close(CloseReason::Busy),
        }
    }
}

fn is_for_relay(connection: &Connection) -> bool {
    connection.protocol().as_deref() == Some(MEMBER_RELAY_ALPN)
}

/// Accepts the control streams of one connection, until the connection is closed or has been unused for
/// `LINGER`.
pub(crate) async fn serve(node: Arc<NodeState>, connection: Connection, uses: Arc<Uses>) {
    // These tasks end with this one. The transport's stream limit bounds their number.
    let mut admissions = JoinSet::new();
    let lingered = uses.lingered();
    tokio::pin!(lingered);
    loop {
        tokio::select! {
            control = connection.accept_control() => match control {
                Ok(control) => {
                    admissions.spawn(admit(node.clone(), control, Use::new(&uses)));
                }
                Err(lost) => {
                    tracing::debug!(
                        target: log_target::ADMIT, peer = %connection.peer().short(), %lost, "connection over"
                    );
                    break;
                }
            },
            Some(_) = admissions.join_next() => {}
            () = &mut lingered => {
                if node.pool.remove(&connection, false) {
                    break;
                }
                lingered.set(uses.lingered());
            }
        }
    }
    node.pool.remove(&connection, true);
    // Wait for refusals that are still being sent, and for admissions in their last flight.
    while admissions.join_next().await.is_some() {}
}

/// Runs the responder side of one admission.
async fn admit(node: Arc<NodeState>, mut control: ControlStream, usage: Use) {
    let began = Instant::now();
    let peer = control.connection().peer();
    let address = control.connection().remote_address();
    let mut responder = Responder::new(node.now(), peer, address.ip(), &mut node.gate(), rand::random());
    // Deadline for sends, so that a peer cannot stall the admission through flow control.
    let send_until = began + ADMISSION_DEADLINE;
    let mut last = None;
    let mut proved = Proved::Nothing;
    loop {
        while let Some(output) = responder.poll_output() {
            // A responder shows its certificate only after the proof of the password.
            if matches!(output, Output::Send(AdmissionFrame::Certificate(_))) {
                proved = Proved::Password;
            }
            match output {
                Output::Send(frame) => match timeout_at(send_until, control.send(frame.encode())).await {
                    Ok(Ok(())) => {}
                    Ok(Err(_)) => return responder.close(node.now(), &mut node.gate()),
                    Err(_) => {
                        responder.close(node.now(), &mut node.gate());
                        return control.reject(CloseReason::DeadlinePassed);
                    }
                },
                Output::Admitted(admitted) => {
                    report_ticket_use(&node, &responder, peer, &admitted);
                    if is_for_relay(control.connection()) {
                        return relay(&node, &admitted, control).await;
                    }
                    let certificate = responder.peer_certificate().cloned();
                    return hand_over(&node, (&admitted, certificate), control, usage, began).await;
                }
                Output::Refused(refused) => {
                    report_refusal(&node, &responder, peer, address, refused);
                    if let Some(mesh) = responder.mesh().and_then(|mesh| node.mesh(mesh)) {
                        proof::exchange(&mesh, &mut control, refused, proved, last.as_ref()).await;
                    }
                    return control.finish(CloseReason::Refused).await;
                }
            }
        }
        control.set_frame_limit(responder.frame_limit());
        let deadline = responder.poll_timeout().map(|at| Instant::now() + at.saturating_sub(node.now()));
        let received = tokio::select! {
            received = control.recv() => received,
            () = sleep_until(deadline.unwrap_or_else(Instant::now)) => {
                responder.handle_timeout(node.now(), &mut node.gate());
                continue;
            }
        };
        match received {
            Ok(Some(body)) if peer == node.id && clones::matches(&body) => {
                responder.close(node.now(), &mut node.gate());
                return clones::answer(&node, control, &body).await;
            }
            Ok(Some(body)) => match AdmissionFrame::decode(body) {
                Ok(frame) => answer(&node, &control, &mut responder, last.insert(frame)),
                Err(_) => responder.handle_malformed(node.now(), &mut node.gate()),
            },
            Err(StreamError::Frame(_)) => responder.handle_malformed(node.now(), &mut node.gate()),
            Ok(None) | Err(_) => return responder.close(node.now(), &mut node.gate()),
        }
    }
}

fn answer(node: &NodeState, control: &ControlStream, responder: &mut Responder, frame: &AdmissionFrame) {
    let connection = control.connection();
    let exporter = |context: &[u8]| connection.export_keying_material(EXPORTER_LABEL, context).ok();
    let context = Context {
        me: node.id,
        peer: connection.peer(),
        offer: node.offer,
        unix_time: unix_time(),
        exporter: &exporter,
    };
    let meshes = node.meshes();
    let admissions: Vec<_> = meshes.iter().map(|mesh| &mesh.admission).collect();
    let mut reception = Reception { context, meshes: &admissions, gate: &mut node.gate() };
    responder.handle(node.now(), frame, &mut reception);
}

async fn hand_over(
    node: &NodeState,
    (admitted, certificate): (&Admitted, Option<Arc<peerchannel_wire::MemberCertificate>>),
    control: ControlStream,
    usage: Use,
    began: Instant,
) {
    // The node has just left the mesh. The peer sees the stream end and dials another member.
    let Some(entry) = node.mesh(&admitted.mesh) else { return control.reject(CloseReason::Abandoned) };
    let peer = Peer::new(admitted.features, certificate, &entry.admission);
    if admitted.features & !Features::REQUEST_SESSIONS == Features::BYTE_STREAMS {
        // A request session may outlast the mesh, so it must not hold the mesh's entry.
        let listeners = entry.listeners.clone();
        drop(entry);
        return incoming::take(&listeners, (control, peer, usage), began).await;
    }
    let opened = Box::new(Opened::new(None, control, &peer, usage));
    // If the driver has ended, the failed send drops the link, which closes it.
    let _ = entry.inbox.send(Arrival::Opened(opened)).await;
}

/// Runs a relay session for an admitted member, until the member leaves or this node leaves the mesh.
async fn relay(node: &NodeState, admitted: &Admitted, control: ControlStream) {
    // A node on loopback relays only between the clients of its WebSocket listener.
    let is_relay = node.nat.is_some() || node.open_websockets().is_some();
    if !is_relay {
        return control.reject(CloseReason::Abandoned);
    }
    let Some(entry) = node.mesh(&admitted.mesh) else {
        return control.reject(CloseReason::Abandoned);
    };
    let relay = entry.relays.own.clone();
    let mesh = entry.relays.mesh;
    let inbox = entry.inbox.clone();
    drop(entry);
    // Check the local address too: a restarted node dialed its members first, so their connections do not
    // prove reachability.
    let has_public_ipv4 = control.connection().local_ip().is_some_and(|ip| ip.is_ipv4() && is_public(ip));
    relay.set_reachable(
        has_public_ipv4 || node.nat.as_ref().is_some_and(|nat| nat.exposure().borrow().is_reachable()),
    );
    tokio::select! {
        () = relay.serve(control, |named| *named == mesh) => {}
        () = inbox.closed() => {}
    }
}

/// Emits an event if the peer was admitted with a ticket.
fn report_ticket_use(node: &NodeState, responder: &Responder, peer: NodeId, admitted: &Admitted) {
    let Some((terms, mesh)) = responder.ticket().zip(node.mesh(&admitted.mesh)) else { return };
    let left = mesh.admission.grant_uses_left(&terms.id);
    mesh.registry.event(MeshEvent::AdmittedByTicket { node: peer, left });
}

/// Logs a refused admission, and reports it to the mesh that the peer tried to join.
fn report_refusal(
    node: &NodeState,
    responder: &Responder,
    peer: NodeId,
    address: SocketAddr,
    refused: Refused,
) {
    // Every refusal is logged, but the application gets at most one event per second.
    tracing::debug!(
        target: log_target::ADMIT,
        event = "turned_away", node = %peer.short(), %address, reason = ?refused.reason, "not admitted"
    );
    if let Some(mesh) = responder.mesh().and_then(|mesh| node.mesh(mesh)) {
        mesh.registry.turned_away(peer, address, Refusal::of_admission(refused.reason, refused.by));
    }
}
