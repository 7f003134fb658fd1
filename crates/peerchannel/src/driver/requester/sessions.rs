//! The pool of idle request sessions, which saves consecutive requests to a member their admission.
//!
//! A session is used only under a per-member turn, so at most `IN_FLIGHT_MAX` of them are open to a member.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use peerchannel_wire::{MemberStatus, NodeId};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::WeakSender;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::lock;
use crate::driver::command::{Command, ask};
use crate::driver::member_link::connect_to_member;
use crate::driver::shared::SharedCore;
use crate::net::exchange::{Session, Turns};
use crate::types::{Left, MemberInfo, RequestError};

/// How long a session may be idle before it is closed (a guess). The check runs at the same interval.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The sessions of one mesh.
pub(crate) struct Sessions {
    commands: WeakSender<Command>,
    core: Weak<SharedCore>,
    turns: Turns,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    // Each session with the time at which it became idle, the newest last.
    idle: HashMap<NodeId, Vec<(Session, Instant)>>,
    // The task that closes idle sessions. It runs while `idle` has entries.
    reaper: JoinSet<()>,
}

/// The exclusive use of a session. Dropping it returns the session to the pool if it is between exchanges,
/// and otherwise closes it, which cancels its request.
pub(crate) struct Lease {
    sessions: Arc<Sessions>,
    member: NodeId,
    // `None` only while the lease is dropped.
    session: Option<Session>,
    _turn: Option<OwnedSemaphorePermit>,
}

impl Sessions {
    pub(super) fn new(commands: WeakSender<Command>, core: Weak<SharedCore>) -> Self {
        Self { commands, core, turns: Turns::default(), pool: Mutex::default() }
    }

    /// Waits for a turn, and then takes an idle session to a member or opens one. Cancel safe.
    pub(crate) async fn lease(self: &Arc<Self>, member: NodeId) -> Result<Lease, RequestError> {
        let turn = self.turns.take(member).await;
        let session = match self.take_idle(member) {
            Some(session) => session,
            // Boxed, so that a request on an idle session does not pay for the size of this future.
            None => Box::pin(self.open(member)).await?,
        };
        Ok(Lease { sessions: self.clone(), member, session: Some(session), _turn: turn })
    }

    /// Returns whether [`lease`](Self::lease) would wait for another exchange with the member to end.
    pub(crate) fn is_saturated(&self, member: NodeId) -> bool {
        self.turns.is_exhausted(member)
    }

    /// Closes the idle sessions to a member.
    pub(crate) fn close_idle(&self, member: NodeId) {
        lock(&self.pool).idle.entry(member).and_modify(Vec::clear);
    }

    pub(super) async fn members(&self) -> Result<Vec<MemberInfo>, Left> {
        ask(&self.commands, Command::Members).await
    }

    async fn open(&self, member: NodeId) -> Result<Session, RequestError> {
        Session::open(connect_to_member(&self.commands, member).await?).await
    }

    fn take_idle(&self, member: NodeId) -> Option<Session> {
        if !self.may_reach(member) {
            self.close_idle(member);
            return None;
        }
        let mut pool = lock(&self.pool);
        let idle = pool.idle.get_mut(&member)?;
        std::iter::from_fn(|| idle.pop())
            .find_map(|(mut session, _)| session.is_reusable().then_some(session))
    }

    /// Returns whether the core knows no reason against a request to the member.
    fn may_reach(&self, member: NodeId) -> bool {
        let Some(core) = self.core.upgrade() else { return false };
        core.with(|core, now| {
            !core.is_suspended()
                && core.bans(now).all(|(banned, _)| banned != member)
                && core
                    .member(member)
                    .is_none_or(|known| known.status == MemberStatus::Alive && !known.suspended)
        })
    }

    fn put_idle(self: &Arc<Self>, member: NodeId, session: Session) {
        // A lease may be dropped outside a runtime, where no task could close the session later.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut pool = lock(&self.pool);
        let has_ended = pool.reaper.try_join_next().is_some();
        if pool.idle.is_empty() || has_ended {
            pool.reaper = JoinSet::new();
            pool.reaper.spawn_on(reap(Arc::downgrade(self)), &runtime);
        }
        pool.idle.entry(member).or_default().push((session, Instant::now()));
    }
}

/// Closes sessions that have been idle for too long, until none is left.
async fn reap(sessions: Weak<Sessions>) {
    loop {
        sleep(IDLE_MAX).await;
        let Some(sessions) = sessions.upgrade() else { return };
        let mut pool = lock(&sessions.pool);
        pool.idle.retain(|_, idle| {
            idle.retain(|(_, since)| since.elapsed() < IDLE_MAX);
            !idle.is_empty()
        });
        if pool.idle.is_empty() {
            return;
        }
    }
}

impl Lease {
    pub(crate) const fn session(&mut self) -> &mut Session {
        self.session.as_mut().expect("the session is taken only on drop")
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(session) = self.session.take_if(Session::is_reusable) {
            self.sessions.put_idle(self.member, session);
        }
    }
}
