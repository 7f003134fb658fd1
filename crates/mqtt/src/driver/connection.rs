//! The task of one connection, which moves bytes between its stream and the engine.
//!
//! An idle connection has no buffers: reads go to the stack, and the output is freed once it is written.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::gate::Gate;
use super::shared::{DrainRequest, Shared};
use super::stream::Stream;
use crate::auth::PolicyId;
use crate::engine::{ConnectionId, Engine, Flow};
use crate::limits::Limits;

/// Bytes per read. The engine's lock is held while they are processed.
const READ_BYTES: usize = 32 << 10;

/// Number of reads and writes after which the task lets others run.
const ROUNDS_MAX: usize = 4;

/// The first and the longest delay before paused input is tried again.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(64);

/// How long a closed connection waits for the client to read its last packets, and then to close its side.
const LINGER: Duration = Duration::from_secs(10);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a client that changes listeners waits for the last record of its session, which has all that it has
/// acknowledged. That record never comes if the other listener has failed.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(200);
const HANDOVER_POLL: Duration = Duration::from_millis(5);

/// How long a client that connects again waits until the input of its previous connection is handled. That one may be
/// paused, or belong to another device that never stops sending.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection's place in the engine, which it gives up when it is dropped.
pub(super) struct Registration {
    pub(super) shared: Arc<Shared>,
    pub(super) id: ConnectionId,
    policy: PolicyId,
}

impl Registration {
    pub(super) fn new(shared: &Arc<Shared>, policy: PolicyId, address: &str) -> Self {
        Self::with_limits(shared, policy, address, shared.gate(policy).policy().limits.clone())
    }

    pub(super) fn with_limits(
        shared: &Arc<Shared>,
        policy: PolicyId,
        address: &str,
        limits: Arc<Limits>,
    ) -> Self {
        Self {
            id: shared.with(|engine| engine.open(address, policy, limits)),
            shared: shared.clone(),
            policy,
        }
    }

    pub(super) fn gate(&self) -> &Gate {
        self.shared.gate(self.policy)
    }

    /// Waits until the engine has closed the connection.
    pub(super) async fn closed(&self) {
        let is_closed =
            |cx: &mut Context<'_>| self.shared.with_waker(self.id, cx.waker(), |it, _| it.is_closed(self.id));
        poll_fn(|cx| if is_closed(cx) { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.remove(self.id);
    }
}

/// Serves a client until its connection ends. `certified` is the name in its certificate.
pub(super) async fn run(registration: &Registration, stream: Box<dyn Stream>, certified: Option<Arc<str>>) {
    let mut pump = Pump {
        stream,
        output: Vec::new(),
        written: 0,
        is_flushed: true,
        is_paused: false,
        retry: None,
        drain_requests: Vec::new(),
    };
    loop {
        // Rare steps are boxed, so that the future of an idle connection is small.
        match poll_fn(|cx| pump.poll(registration, cx)).await {
            Event::Authenticate { user, password } => {
                Box::pin(authenticate(registration, certified.clone(), user, password)).await;
            }
            Event::Closed => return Box::pin(pump.finish(registration)).await,
            Event::Ended => return,
        }
    }
}

async fn authenticate(
    registration: &Registration,
    certified: Option<Arc<str>>,
    user: Option<Arc<str>>,
    password: Option<Bytes>,
) {
    let Registration { shared, id, .. } = registration;
    let gate = registration.gate();
    let admit = async {
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        let login = match gate.authenticate(certified, user, password).await {
            Ok(login) => login,
            Err(refusal) => return shared.with(|engine| engine.authenticate(*id, Err(refusal))),
        };
        while Instant::now() < deadline && shared.with(|engine| engine.awaits_handover(*id)) {
            sleep(HANDOVER_POLL).await;
        }
        // Under the lock, so that a reload either precedes this check or sees the session.
        let complete = |engine: &mut Engine<_>| engine.authenticate(*id, gate.confirm(login.clone()));
        let take_over = async {
            let mut drained = None;
            while let Some((previous, answer)) = shared.admit_or_drain(*id, drained, complete) {
                drained = answer.await.ok().map(|()| previous);
            }
        };
        if timeout(TAKEOVER_TIMEOUT, take_over).await.is_err() {
            shared.with(complete);
        }
    };
    tokio::select! {
        biased;
        () = registration.closed() => {}
        () = admit => {}
    }
}

enum Event {
    Authenticate {
        user: Option<Arc<str>>,
        password: Option<Bytes>,
    },
    /// The engine has closed the connection.
    Closed,
    /// The stream has ended or failed.
    Ended,
}

struct Pump {
    stream: Box<dyn Stream>,
    output: Vec<u8>,
    written: usize,
    is_flushed: bool,
    is_paused: bool,
    /// The timer of paused input, and its delay.
    retry: Option<(Pin<Box<Sleep>>, Duration)>,
    drain_requests: Vec<DrainRequest>,
}

impl Pump {
    fn poll(&mut self, Registration { shared, id, .. }: &Registration, cx: &mut Context<'_>) -> Poll<Event> {
        let mut buffer = [MaybeUninit::uninit(); READ_BYTES];
        for _ in 0..ROUNDS_MAX {
            // After a failed write, what the client has sent is still read.
            let is_writable = self.poll_write(cx).is_ready();
            let mut input = ReadBuf::uninit(&mut buffer);
            if !self.is_paused
                && let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(cx, &mut input)
                && (result.is_err() || input.filled().is_empty())
            {
                return Poll::Ready(Event::Ended);
            }
            let (input, was_paused) = (input.filled(), self.is_paused);
            let (flow, is_open, requests) = shared.with_waker(*id, cx.waker(), |engine, requests| {
                let flow =
                    if was_paused || !input.is_empty() { engine.receive(*id, input) } else { Flow::Read };
                let is_open =
                    if is_writable { engine.transmit(*id, &mut self.output) } else { !engine.is_closed(*id) };
                (flow, is_open, requests)
            });
            self.is_paused = flow != Flow::Read;
            if !is_open {
                return Poll::Ready(Event::Closed);
            } else if let Flow::Authenticate { user, password } = flow {
                return Poll::Ready(Event::Authenticate { user, password });
            }
            // Only a read that began after a request can answer it.
            if !was_paused && input.is_empty() {
                for request in std::mem::take(&mut self.drain_requests) {
                    let _ = request.send(());
                }
            }
            let has_new_requests = !requests.is_empty();
            self.drain_requests.retain(|request| !request.is_closed());
            self.drain_requests.extend(requests);
            let has_output = is_writable && !self.output.is_empty();
            if !has_output && !has_new_requests && input.is_empty() && was_paused == self.is_paused {
                self.idle(cx);
                return Poll::Pending;
            }
            self.retry = None;
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes the output. It is empty once the result is ready, even after an error.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.written < self.output.len() {
            self.is_flushed = false;
            self.written = match std::task::ready!(
                Pin::new(&mut self.stream).poll_write(cx, &self.output[self.written..])
            ) {
                Ok(count @ 1..) => self.written + count,
                _ => self.output.len(),
            };
        }
        self.output.clear();
        self.written = 0;
        self.is_flushed = self.is_flushed || Pin::new(&mut self.stream).poll_flush(cx).is_ready();
        if self.is_flushed { Poll::Ready(()) } else { Poll::Pending }
    }

    fn idle(&mut self, cx: &mut Context<'_>) {
        if self.output.is_empty() {
            self.output = Vec::new();
        }
        if !self.is_paused {
            return;
        }
        let (timer, delay) = self.retry.get_or_insert_with(|| (Box::pin(sleep(RETRY_MIN)), RETRY_MIN));
        if timer.is_elapsed() {
            *delay = RETRY_MAX.min(*delay * 2);
            timer.set(sleep(*delay));
        }
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }

    /// Sends the last packets. Closing a socket with unread input would reset it, and could discard them.
    async fn finish(&mut self, Registration { shared, id, .. }: &Registration) {
        self.drain_requests.clear();
        shared.with(|engine| engine.transmit(*id, &mut self.output));
        if self.output.is_empty() && self.is_flushed {
            let _ = timeout(DRAIN_TIMEOUT, self.stream.shutdown()).await;
            return;
        }
        let send = async {
            self.stream.write_all(&self.output[self.written..]).await?;
            self.stream.shutdown().await
        };
        if let Ok(io::Result::Ok(())) = timeout(LINGER, send).await {
            let _ = timeout(DRAIN_TIMEOUT, tokio::io::copy(&mut self.stream, &mut tokio::io::sink())).await;
        }
    }
}
