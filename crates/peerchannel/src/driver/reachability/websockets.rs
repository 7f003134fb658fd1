//! Relay sessions over WebSockets, through which other members reach a node that has no UDP.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep_until};
use peerchannel_wire::NodeId;
use tokio::task::JoinSet;

use crate::net::{Home, MeshEntry, NodeState, RelayTarget, WebSocketMember, relay_session};

/// Number of members with which a session is kept. With two, the node stays reachable if one fails.
const SESSIONS_WANTED: usize = 2;

/// Initial and maximum delay before a member is dialed again. It doubles with each failure.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));

/// The state of the session with one member.
struct Attempts {
    /// When to dial. `None` while a dial or a session is running.
    due: Option<Instant>,
    backoff: Duration,
}

/// Keeps sessions with live members that advertise a WebSocket listener.
pub(super) async fn maintain(node: Arc<NodeState>, mesh: Arc<MeshEntry>) {
    let mut table = mesh.relays().websockets().watch();
    let mut attempts = BTreeMap::<NodeId, Attempts>::new();
    let mut sessions = JoinSet::new();
    loop {
        let alive: Vec<_> = table.borrow_and_update().members().filter(|member| member.is_alive).collect();
        attempts.retain(|id, state| state.due.is_none() || alive.iter().any(|member| member.node == *id));
        let first = || Attempts { due: Some(Instant::now()), backoff: BACKOFF.0 };
        let due =
            |member: WebSocketMember| Some((attempts.entry(member.node).or_insert_with(first).due?, member));
        let next = alive.into_iter().filter_map(due).min_by_key(|(due, _)| *due);
        let when_due = async {
            let (due, member) = next?;
            sleep_until(due).await;
            Some(member)
        };
        tokio::select! {
            Ok(()) = table.changed() => {}
            Some(Ok((id, was_open))) = sessions.join_next() => {
                let Some(state) = attempts.get_mut(&id) else { continue };
                state.backoff = if was_open { BACKOFF.0 } else { (state.backoff * 2).min(BACKOFF.1) };
                state.due = Some(Instant::now() + state.backoff);
            }
            Some(member) = when_due, if sessions.len() < SESSIONS_WANTED => {
                attempts.entry(member.node).and_modify(|state| state.due = None);
                sessions.spawn(use_as_home(node.clone(), mesh.clone(), member));
            }
            else => return,
        }
    }
}

/// Advertises a member's relay until its session ends. Returns the member, and whether the session opened.
async fn use_as_home(node: Arc<NodeState>, mesh: Arc<MeshEntry>, member: WebSocketMember) -> (NodeId, bool) {
    let id = member.node;
    let address = member.relay;
    match relay_session(&node, &mesh, &RelayTarget::of_member(member)).await {
        Ok(session) => {
            mesh.relays().keep_home(Home { session, address }).await;
            (id, true)
        }
        Err(error) => {
            tracing::debug!(relay = %id.short(), error, "no relay session");
            (id, false)
        }
    }
}
