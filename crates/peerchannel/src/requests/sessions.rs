//! The pool of idle request sessions, which saves consecutive requests to a member their admission.
//!
//! A session is used only under a per-member turn, which bounds the number of sessions to a member.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_wire::NodeId;
use tokio::task::JoinSet;

use super::lock;
use crate::host::Host;
use crate::net::Listeners;
use crate::net::exchange::{Lane, Session, Turn, Turns};
use crate::types::{Left, MemberInfo, RequestError};

/// How long a session may be idle before it is closed (a guess). The check runs at the same interval.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// How long an exchange that has an alternative waits for its turn (a guess).
const TURN_TIMEOUT: Duration = Duration::from_millis(250);

/// The sessions of one mesh.
pub(crate) struct Sessions {
    host: Arc<Host>,
    // Decides when sessions expire, which does not depend on the member's cooperation.
    listeners: Arc<Listeners>,
    turns: Turns,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    // Each session with the time at which it became idle, the newest last.
    idle: HashMap<NodeId, Vec<(Admitted, Instant)>>,
    // The task that closes idle sessions. It runs while `idle` has entries.
    reaper: JoinSet<()>,
}

/// A session, and when its admission began.
struct Admitted {
    session: Session,
    began: Instant,
}

/// The exclusive use of a session. Dropping it returns the session to the pool if it is between exchanges,
/// and otherwise closes it, which cancels its request.
pub(crate) struct Lease {
    sessions: Arc<Sessions>,
    // `None` only while the lease is dropped.
    admitted: Option<Admitted>,
    turn: Turn,
}

impl Sessions {
    pub(super) fn new(host: Arc<Host>, listeners: Arc<Listeners>) -> Self {
        Self { host, listeners, turns: Turns::default(), pool: Mutex::default() }
    }

    /// Waits for a turn with a member. Cancel safe.
    pub(crate) async fn turn(&self, member: NodeId, lane: Lane) -> Turn {
        self.turns.take(member, lane).await
    }

    /// Like [`turn`](Self::turn), but returns `None` after a short wait.
    pub(crate) async fn prompt_turn(&self, member: NodeId, lane: Lane) -> Option<Turn> {
        timeout(TURN_TIMEOUT, self.turn(member, lane)).await.ok()
    }

    /// Takes an idle session to the turn's member, or opens one. Cancel safe.
    pub(crate) async fn lease(self: &Arc<Self>, turn: Turn) -> Result<Lease, RequestError> {
        let admitted = match self.take_idle(turn.member) {
            Some(admitted) => admitted,
            // Boxed, so that a request on an idle session does not pay for the size of this future.
            None => Box::pin(self.open(turn.member)).await?,
        };
        Ok(Lease { sessions: self.clone(), admitted: Some(admitted), turn })
    }

    /// Returns whether a directed request would wait for another request to the member to end.
    pub(crate) fn is_saturated(&self, member: NodeId) -> bool {
        self.turns.is_exhausted(member)
    }

    /// Closes the idle sessions to a member.
    pub(crate) fn close_idle(&self, member: NodeId) {
        lock(&self.pool).idle.entry(member).and_modify(Vec::clear);
    }

    pub(super) async fn members(&self) -> Result<Vec<MemberInfo>, Left> {
        self.host.list_members().await
    }

    /// Opens a session, and repeats that once if the session has expired during its admission.
    async fn open(&self, member: NodeId) -> Result<Admitted, RequestError> {
        for _ in 0..2 {
            let began = Instant::now();
            let session = Session::open(self.host.connect(member).await?).await?;
            if self.listeners.is_session_valid(began) {
                return Ok(Admitted { session, began });
            }
        }
        Err(RequestError::Unreachable("its admission expired before it was complete".to_owned()))
    }

    fn take_idle(&self, member: NodeId) -> Option<Admitted> {
        if !self.host.members().may_reach(member) {
            self.close_idle(member);
            return None;
        }
        let mut pool = lock(&self.pool);
        let idle = pool.idle.get_mut(&member)?;
        std::iter::from_fn(|| idle.pop()).find_map(|(mut admitted, _)| {
            (self.listeners.is_session_valid(admitted.began) && admitted.session.is_reusable())
                .then_some(admitted)
        })
    }

    fn put_idle(self: &Arc<Self>, member: NodeId, admitted: Admitted) {
        // A lease may be dropped outside a runtime, where no task could close the session later.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut pool = lock(&self.pool);
        let has_ended = pool.reaper.try_join_next().is_some();
        if pool.idle.is_empty() || has_ended {
            pool.reaper = JoinSet::new();
            pool.reaper.spawn_on(reap(Arc::downgrade(self), self.listeners.clone()), &runtime);
        }
        pool.idle.entry(member).or_default().push((admitted, Instant::now()));
    }
}

/// Closes sessions that have been idle for too long, until none is left. Closes all of them once the mesh is
/// left, because a session holds the node's port, whose release a leave waits for.
async fn reap(sessions: Weak<Sessions>, listeners: Arc<Listeners>) {
    loop {
        let has_left = timeout(IDLE_MAX, listeners.closed()).await.is_ok();
        let Some(sessions) = sessions.upgrade() else { return };
        let mut pool = lock(&sessions.pool);
        pool.idle.retain(|_, idle| {
            idle.retain(|(_, since)| !has_left && since.elapsed() < IDLE_MAX);
            !idle.is_empty()
        });
        if pool.idle.is_empty() {
            return;
        }
    }
}

impl Lease {
    pub(crate) const fn session(&mut self) -> &mut Session {
        &mut self.admitted.as_mut().expect("the session is taken only on drop").session
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(admitted) = self.admitted.take_if(|admitted| admitted.session.is_reusable()) {
            self.sessions.put_idle(self.turn.member, admitted);
        }
    }
}
