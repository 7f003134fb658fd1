//! Detection of clones, which are other processes with this node's identity.
//!
//! A dial that reaches this node's own id has reached either this process or a clone. TLS cannot distinguish
//! the two cases, and there may be no third member to notice the conflict. The two ends therefore exchange a
//! random token in place of admission (docs/protocol.md section 3.12).

use std::sync::PoisonError;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_transport::{CloseReason, Connection, ControlStream};
use peerchannel_wire::MeshId;

use super::state::NodeState;
use crate::types::MeshEvent;

/// The prefix of a clone probe. It cannot be confused with an admission frame, because no protobuf message
/// starts with a zero byte.
const MAGIC: &[u8; 6] = b"\0clone";

/// Length of a clone probe in bytes: `MAGIC`, the process's random token and a mesh id.
const PROBE_BYTES: u8 = 6 + 16 + 32;

/// Timeout for a probe exchange (a guess: several round trips).
const EXCHANGE_MAX: Duration = Duration::from_secs(2);

/// Minimum interval between reports of an identity conflict.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Returns whether `body`, the first frame of a control stream, is a clone probe.
pub(super) fn matches(body: &[u8]) -> bool {
    body.starts_with(MAGIC)
}

/// Sends a probe over a connection whose peer has this node's id, to find out whether the peer is another
/// process. Cancel safe.
pub(super) async fn ask(node: &NodeState, connection: &Connection, mesh: &MeshId) {
    let exchange = async {
        let mut control = connection.open_control().await.ok()?;
        control.send(frame(node, mesh)).await.ok()?;
        compare(node, connection, &control.recv().await.ok()??)
    };
    // Older releases do not answer, which proves nothing.
    let _ = timeout(EXCHANGE_MAX, exchange).await;
}

/// Answers a probe if it is from a clone in the same mesh. Cancel safe.
pub(super) async fn answer(node: &NodeState, mut control: ControlStream, body: &[u8]) {
    if let Some(mesh) = compare(node, control.connection(), body) {
        let _ = timeout(EXCHANGE_MAX, control.send(frame(node, &mesh))).await;
    }
    control.finish(CloseReason::Duplicate).await;
}

/// Compares the token in a received probe with this process's own. If they differ, reports an identity
/// conflict and returns the affected mesh.
fn compare(node: &NodeState, connection: &Connection, body: &[u8]) -> Option<MeshId> {
    let (token, mesh) = body.strip_prefix(MAGIC)?.split_first_chunk::<16>()?;
    let mesh = MeshId::from_bytes(mesh.try_into().ok()?);
    let entry = node.mesh(&mesh)?;
    if *token == node.process_token {
        return None;
    }
    let mut reported = node.clone_reported.lock().unwrap_or_else(PoisonError::into_inner);
    if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
        *reported = Some(Instant::now());
        let addresses = vec![connection.remote_address()];
        entry.registry.event(MeshEvent::IdentityConflict { addresses, displaced: false });
    }
    Some(mesh)
}

fn frame(node: &NodeState, mesh: &MeshId) -> Bytes {
    [&[PROBE_BYTES][..], MAGIC, &node.process_token, mesh.as_bytes()].concat().into()
}
