//! A gate that prevents spurious idle timeouts after a suspended process resumes. The gate pauses connection
//! tasks until the UDP socket has been drained.
//!
//! A resumed process has expired timers and unread datagrams, and may handle either first. QUIC only checks
//! the clock, so an idle timer could close a connection whose peer's packets are in the socket buffer. A
//! connection's task therefore runs only if the socket was polled recently. The task that reads the socket is
//! never blocked, and the clock is not altered.
//!
//! Normally the gate is open, because datagrams arrive constantly. After a period without reads, one system
//! call checks whether a datagram is pending, and the gate closes only in that case. The gate needs no timer.
//! It reopens when the socket is drained, or after [`CLOSED_MAX`] of continuous traffic.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use peerchannel_runtime::time::{Instant, StdInstant, from_std, into_std};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, UdpPoller};

use crate::connection_task::{ConnectionTask, Timer};
use crate::repoll::Repoll;

/// Maximum time that may have passed since the UDP socket was last polled before connection tasks are paused.
///
/// A longer gap suggests that the process was suspended, so the tasks are paused until the socket is drained.
/// A shorter gap cannot cause an idle timeout, because keep-alives come every 3 s and the idle timeout is
/// twice that interval.
const RECENT: Duration = Duration::from_millis(500);

/// Maximum time for which connection tasks are paused while the endpoint drains the socket.
///
/// Without this limit, the tasks would stay paused as long as datagrams arrive faster than the endpoint reads
/// them. The value is a guess: draining a 2 MiB socket buffer takes about 10 ms.
const CLOSED_MAX: Duration = Duration::from_millis(250);

/// Pauses connection tasks after the process resumes, until the socket has been drained. Tasks run only while
/// the gate is open.
#[derive(Debug)]
pub(crate) struct Gate {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    // A duplicate of the OS socket, for peeking. `None` for a caller-provided socket.
    probe: Option<UdpSocket>,
    // When the socket was last polled.
    last_polled: Instant,
    closed_since: Option<Instant>,
    // Whether the socket will never be read again.
    ended: bool,
    // The task that reads the socket.
    reader: Option<Waker>,
    // The blocked tasks, at most one per connection.
    waiting: BTreeMap<u64, Waker>,
}

impl Gate {
    pub(crate) fn new(probe: Option<UdpSocket>) -> Arc<Self> {
        let state = State {
            probe,
            last_polled: Instant::now(),
            closed_since: None,
            ended: false,
            reader: None,
            waiting: BTreeMap::new(),
        };
        Arc::new(Self { state: Mutex::new(state) })
    }

    /// Returns another handle of the OS socket, if there is one.
    pub(crate) fn duplicate_socket(&self) -> Option<UdpSocket> {
        self.state().probe.as_ref()?.try_clone().ok()
    }

    /// Lets connection tasks run from now on, and drops the duplicate socket handle. Called when the endpoint
    /// stops reading the socket.
    pub(crate) fn end(&self) {
        let mut state = self.state();
        state.ended = true;
        state.probe = None;
        open(state);
    }

    /// Returns whether a connection's task may run now. If the task is paused, `waker` is woken when it may
    /// resume.
    pub(crate) fn pass(&self, now: Instant, connection: u64, waker: &Waker) -> bool {
        let mut state = self.state();
        match state.closed_since {
            _ if state.ended => return true,
            Some(since) if now.saturating_duration_since(since) > CLOSED_MAX => {
                state.last_polled = now;
                open(state);
                return true;
            }
            Some(_) => {}
            None if now.saturating_duration_since(state.last_polled) <= RECENT => return true,
            None if state.holds_datagrams() == Some(false) => {
                state.last_polled = now;
                return true;
            }
            None => {
                state.closed_since = Some(now);
                if let Some(reader) = &state.reader {
                    reader.wake_by_ref();
                }
            }
        }
        state.waiting.insert(connection, waker.clone());
        false
    }

    /// Records that the endpoint is about to read the socket. Returns whether connection tasks are paused.
    fn reads(&self, now: Instant, reader: &Waker) -> bool {
        let mut state = self.state();
        if state.ended {
            return false;
        }
        if !state.reader.as_ref().is_some_and(|known| known.will_wake(reader)) {
            state.reader = Some(reader.clone());
        }
        let last_polled = std::mem::replace(&mut state.last_polled, now);
        match state.closed_since {
            None if now.saturating_duration_since(last_polled) > RECENT => state.closed_since = Some(now),
            Some(since) if now.saturating_duration_since(since) > CLOSED_MAX => {
                open(state);
                return false;
            }
            _ => {}
        }
        state.closed_since.is_some()
    }

    /// Resumes the paused connection tasks if the socket is really drained. Called when a read has returned
    /// `Pending`.
    ///
    /// An OS socket can return `Pending` with datagrams still queued, if tokio has not yet processed its
    /// readiness events. In that case the tasks stay paused, and tokio wakes the reading task later.
    fn read_all(&self) {
        let state = self.state();
        if state.holds_datagrams() != Some(true) {
            open(state);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Ends the pause and wakes all paused connection tasks.
fn open(mut state: MutexGuard<'_, State>) {
    state.closed_since = None;
    let waiting = std::mem::take(&mut state.waiting);
    drop(state);
    waiting.into_values().for_each(Waker::wake);
}

impl State {
    /// Returns whether the OS socket has queued datagrams, or `None` if that is unknown.
    fn holds_datagrams(&self) -> Option<bool> {
        // Larger than any datagram of this protocol, since truncation is an error on some systems.
        let mut buffer = [0; 2048];
        match self.probe.as_ref()?.peek_from(&mut buffer) {
            Ok(_) => Some(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Some(false),
            Err(_) => None,
        }
    }
}

/// A quinn runtime on tokio that wraps every connection task, so that the `Gate` can pause it.
#[derive(Debug)]
pub(crate) struct GatedRuntime {
    gate: Arc<Gate>,
    // Number of tasks that quinn has spawned: first the endpoint's, then one per connection.
    started: AtomicU64,
}

impl GatedRuntime {
    pub(crate) fn new(gate: Arc<Gate>) -> Self {
        Self { gate, started: AtomicU64::new(0) }
    }
}

impl Runtime for GatedRuntime {
    fn new_timer(&self, at: StdInstant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer::new(from_std(at)))
    }

    fn spawn(&self, mut future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let gate = self.gate.clone();
        match self.started.fetch_add(1, Ordering::Relaxed) {
            0 => tokio::spawn(async move {
                // Open the gate when the endpoint task ends, so that connections can observe its end.
                let _ends = EndsGate(gate);
                let mut repoll = Repoll::default();
                std::future::poll_fn(|cx| repoll.run(Instant::now(), cx, |cx| future.as_mut().poll(cx)))
                    .await;
            }),
            connection => tokio::spawn(ConnectionTask::new(connection, gate, future)),
        };
    }

    #[cfg(not(target_family = "wasm"))]
    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        quinn::TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> StdInstant {
        into_std(Instant::now())
    }
}

struct EndsGate(Arc<Gate>);

impl Drop for EndsGate {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// A socket wrapper that reports every read to the `Gate`, which pauses connection tasks until the socket has
/// been drained.
pub(crate) struct GatedSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    gate: Arc<Gate>,
}

impl GatedSocket {
    pub(crate) fn new(socket: Arc<dyn AsyncUdpSocket>, gate: Arc<Gate>) -> Self {
        Self { socket, gate }
    }
}

impl AsyncUdpSocket for GatedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // Datagrams from the previous read have been dispatched to their connections by now.
        let closed = self.gate.reads(Instant::now(), cx.waker());
        let received = self.socket.poll_recv(cx, buffers, meta);
        if closed && received.is_pending() {
            self.gate.read_all();
        }
        received
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

impl fmt::Debug for GatedSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GatedSocket").field(&self.socket).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;

    /// Counts how often it is woken.
    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    struct Tasks {
        gate: Arc<Gate>,
        reader: Arc<Woken>,
        connection: Arc<Woken>,
        now: Instant,
    }

    impl Tasks {
        fn new(probe: Option<UdpSocket>) -> Self {
            let gate = Gate::new(probe);
            Self { gate, reader: Arc::default(), connection: Arc::default(), now: Instant::now() }
        }

        fn after(&mut self, time: Duration) -> &mut Self {
            self.now += time;
            self
        }

        fn passes(&self) -> bool {
            self.gate.pass(self.now, 1, &self.connection.clone().into())
        }

        fn reads(&self) -> bool {
            self.gate.reads(self.now, &self.reader.clone().into())
        }

        /// Returns how many times the socket-reading task and the connection task were woken, in that order.
        fn woken(&self) -> [usize; 2] {
            [&self.reader, &self.connection].map(|woken| woken.0.load(Ordering::Relaxed))
        }
    }

    const STOP: Duration = Duration::from_secs(5);

    #[test]
    fn connections_are_paused_after_a_suspend_until_the_socket_is_drained() {
        let mut tasks = Tasks::new(None);
        assert!(!tasks.reads() && tasks.passes());
        assert!(!tasks.after(STOP).passes());
        assert_eq!(tasks.woken(), [1, 0], "the reader is asked to look");
        assert!(tasks.reads(), "a first batch");
        assert!(!tasks.passes() && tasks.reads(), "there is more");
        tasks.gate.read_all();
        assert_eq!(tasks.woken(), [1, 1]);
        assert!(tasks.passes());
    }

    #[test]
    fn connections_are_paused_even_if_the_socket_reader_runs_first_after_a_suspend() {
        let mut tasks = Tasks::new(None);
        assert!(tasks.after(STOP).reads());
        assert!(!tasks.passes());
        tasks.gate.read_all();
        assert!(tasks.passes() && !tasks.reads());
    }

    #[test]
    fn paused_connections_resume_despite_continuous_traffic() {
        let mut tasks = Tasks::new(None);
        assert!(!tasks.after(STOP).passes());
        for _ in 0..5 {
            assert!(tasks.after(CLOSED_MAX / 5).reads());
            assert!(!tasks.passes());
        }
        assert!(!tasks.after(CLOSED_MAX / 5).reads());
        assert_eq!(tasks.woken()[1], 1);
        assert!(tasks.passes());
    }

    #[test]
    fn connections_are_never_paused_after_socket_reading_ends() {
        let mut tasks = Tasks::new(None);
        assert!(!tasks.after(STOP).passes());
        tasks.gate.end();
        assert_eq!(tasks.woken(), [0, 1]);
        assert!(tasks.after(STOP).passes() && !tasks.reads());
    }

    #[test]
    fn connections_stay_paused_while_the_os_socket_holds_datagrams() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.set_nonblocking(true).unwrap();
        let mut tasks = Tasks::new(Some(socket.try_clone().unwrap()));
        assert!(tasks.after(STOP).passes(), "nothing came");

        let address = socket.local_addr().unwrap();
        UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().send_to(b"here", address).unwrap();
        assert!(!tasks.after(STOP).passes());
        // tokio's socket returns `Pending` until it has seen the readiness event.
        assert!(tasks.reads());
        tasks.gate.read_all();
        assert!(!tasks.passes());
        socket.recv_from(&mut [0; 16]).unwrap();
        tasks.gate.read_all();
        assert!(tasks.passes());
    }
}
