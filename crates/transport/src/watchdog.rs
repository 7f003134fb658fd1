//! The executor of one connection's [`Liveness`] rules: it sends keep-alives and enforces the idle timeout.
//!
//! It runs in the connection's own task, after quinn has handled the received packets. It therefore needs no
//! task of its own, and never times out a peer whose packets are still queued.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::Waker;

use bytes::Bytes;
use peerchannel_runtime::time::Instant;
use quinn::FrameStats;

use crate::ending::Ending;
use crate::liveness::{Action, Activity, Liveness, Signal};
use crate::reason::CloseReason;
use crate::refusals::Refusals;
use crate::tunnel::TunnelState;

/// Free bytes in the datagram send buffer below which a signal is skipped, so that it evicts no message.
const BUFFER_SPACE_MIN: usize = 64;

tokio::task_local! {
    /// The watchdog of the connection that quinn is creating.
    static CREATING: Arc<Watchdog>;
}

/// Shared by a connection's task and its handle. It is inactive until the handshake is complete.
#[derive(Debug, Default)]
pub(crate) struct Watchdog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    watched: Option<Watched>,
    /// The connection's task, while it waits for [`Watchdog::start`].
    task: Option<Waker>,
}

/// An established connection and its rules.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) quic: quinn::Connection,
    pub(crate) liveness: Liveness,
    pub(crate) ending: Arc<Ending>,
    pub(crate) tunnel: Option<Arc<TunnelState>>,
    /// `None` unless the endpoint heeds them.
    pub(crate) refusals: Option<Weak<Refusals>>,
}

impl Watchdog {
    /// Runs `create`, a call in which quinn spawns the task of a new connection, and gives this watchdog to
    /// that task. quinn's runtime interface does not say which connection a task belongs to.
    pub(crate) fn attach<T>(self: &Arc<Self>, create: impl FnOnce() -> T) -> T {
        CREATING.sync_scope(self.clone(), create)
    }

    /// Returns the watchdog of the enclosing [`attach`](Self::attach) call.
    pub(crate) fn attached() -> Option<Arc<Self>> {
        CREATING.try_with(Arc::clone).ok()
    }

    pub(crate) fn start(&self, watched: Watched) {
        let mut state = self.lock();
        state.watched = Some(watched);
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }

    /// Performs the action that is due, and returns when to call again.
    pub(crate) fn poll(&self, now: Instant, task: &Waker) -> Option<Instant> {
        let mut state = self.lock();
        let Some(watched) = &mut state.watched else {
            state.task = Some(task.clone());
            return None;
        };
        let stats = watched.quic.stats();
        if stats.frame_rx.connection_close > 0 {
            watched.ending.observe(&watched.quic);
        }
        let received = eliciting(&stats.frame_rx) + stats.frame_rx.acks;
        let activity = Activity { received, sent: eliciting(&stats.frame_tx), rtt: stats.path.rtt };
        let action = watched.liveness.poll(now, activity);
        match watched.heed_refusals(now, action) {
            Action::Wait { until } => Some(until),
            Action::Send(signal) => {
                watched.send(signal);
                Some(watched.liveness.deadline())
            }
            Action::TimeOut => {
                if watched.quic.close_reason().is_none() {
                    let reason = watched.ending.close_locally(CloseReason::IdleTimeout);
                    watched.quic.close(reason.varint(), b"");
                }
                None
            }
        }
    }

    /// Handles a signal from the peer.
    pub(crate) fn handle(&self, signal: Signal) {
        let Some(watched) = &mut self.lock().watched else { return };
        if let Some(answer) = watched.liveness.handle(signal) {
            watched.send(answer);
        }
        if let Some(tunnel) = &watched.tunnel {
            tunnel.allow_silence(watched.liveness.extra_silence());
        }
    }

    pub(crate) fn is_low_power(&self) -> bool {
        self.lock().watched.as_ref().is_some_and(|watched| watched.liveness.is_low_power())
    }

    pub(crate) fn is_peer_low_power(&self) -> bool {
        self.lock().watched.as_ref().is_some_and(|watched| watched.liveness.peer_requested())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watched {
    /// Ends a wait early if the peer is silent and its host refuses datagrams.
    fn heed_refusals(&self, now: Instant, action: Action) -> Action {
        let (Action::Wait { until }, Some(refusals), Some((since, dead_at))) =
            (action, &self.refusals, self.liveness.silence())
        else {
            return action;
        };
        if now < dead_at {
            Action::Wait { until: until.min(dead_at) }
        } else if refusals
            .upgrade()
            .is_some_and(|refusals| refusals.has_refused(self.quic.remote_address(), since))
        {
            Action::TimeOut
        } else {
            action
        }
    }

    fn send(&self, signal: Signal) {
        // The datagrams in a full buffer elicit an acknowledgement too.
        if self.quic.datagram_send_buffer_space() >= BUFFER_SPACE_MIN {
            // Fails if the connection is closed, or if the peer takes no datagrams. Such a peer must send
            // keep-alives itself.
            let _ = self.quic.send_datagram(Bytes::from_static(signal.encode()));
        }
    }
}

/// Counts the frames that an established connection uses and that elicit an acknowledgement.
const fn eliciting(frames: &FrameStats) -> u64 {
    frames.stream
        + frames.datagram
        + frames.ping
        + frames.reset_stream
        + frames.stop_sending
        + frames.max_data
        + frames.max_stream_data
}
