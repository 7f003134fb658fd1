//! A client's session with a relay.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::timeout;
use peerchannel_transport::{CloseReason, Connection, ControlStream, Path, StreamError};
use peerchannel_wire::{MEMBER_RELAY_ALPN, MeshKey, NodeId, RelayFrame};
use thiserror::Error;
use tokio::sync::{mpsc, watch};

use crate::framed::{self, QUEUED_MAX, Reader, Writer};
use crate::websocket_link::WebSocketLink;

/// Timeout for receiving the relay's `Welcome` frame on a new session. It equals the QUIC handshake timeout.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);

/// A session with a relay, made by [`Traversal::open_session`](crate::Traversal::open_session).
///
/// Cheap to clone. The session ends when its last handle is dropped. Every path through the relay holds a
/// handle.
#[derive(Debug, Clone)]
pub struct RelaySession {
    inner: Arc<Inner>,
}

/// A handle that does not keep its session open.
#[derive(Debug, Clone, Default)]
pub struct WeakRelaySession(Weak<Inner>);

#[derive(Debug)]
struct Inner {
    connection: Connection,
    queue: mpsc::Sender<Bytes>,
    welcome: watch::Sender<Welcome>,
    accepts_offers: AtomicBool,
    _websocket: Option<WebSocketLink>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Welcome {
    observed: SocketAddr,
    reachable: bool,
}

/// An error from opening a relay session.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The relay refused, or the connection was lost.
    #[error("the relay ended the session: {0}")]
    Ended(#[from] StreamError),
    /// The relay did not answer in time, or its first frame was not `Welcome`.
    #[error("the relay sent no welcome")]
    NoWelcome,
}

/// The read and write halves of a session's stream, owned by the session's task.
pub(crate) struct SessionIo {
    reader: Reader,
    writer: Writer,
    queued: mpsc::Receiver<Bytes>,
}

impl RelaySession {
    pub(crate) async fn open(
        mut stream: ControlStream,
        mesh: MeshKey,
        websocket: Option<WebSocketLink>,
    ) -> Result<(Self, SessionIo), SessionError> {
        let greeted = timeout(WELCOME_TIMEOUT, async {
            stream.send(RelayFrame::Hello { mesh }.encode()).await?;
            stream.recv().await
        });
        let body = greeted.await.map_err(|_| SessionError::NoWelcome)??;
        let Some(Ok(RelayFrame::Welcome { observed, reachable })) = body.map(RelayFrame::decode) else {
            return Err(SessionError::NoWelcome);
        };
        let connection = stream.connection().clone();
        let (reader, writer) = framed::split(stream.into_bytes()?);
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        let welcome = watch::Sender::new(Welcome { observed, reachable });
        let inner = Inner {
            connection,
            queue,
            welcome,
            accepts_offers: AtomicBool::new(false),
            _websocket: websocket,
        };
        Ok((Self { inner: Arc::new(inner) }, SessionIo { reader, writer, queued }))
    }

    /// Allows peers to reach this node through the relay from now on. Before this call, the session carries
    /// only connections that this node dials.
    ///
    /// Calling this method means trusting the relay to report the addresses of peers truthfully.
    pub fn accept_offers(&self) {
        self.inner.accepts_offers.store(true, Ordering::Relaxed);
    }

    /// Returns the relay's address. For a WebSocket session, this is the address of the listener or the
    /// proxy.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.inner.connection.remote_address()
    }

    /// Returns the relay's node id.
    #[must_use]
    pub fn relay(&self) -> NodeId {
        self.inner.connection.peer()
    }

    /// Returns whether the relay is run by a member of the mesh, rather than by a directory service.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.inner.connection.protocol().as_deref() == Some(MEMBER_RELAY_ALPN)
    }

    /// Returns whether the session runs over a WebSocket.
    #[must_use]
    pub fn is_websocket(&self) -> bool {
        matches!(self.inner.connection.path(), Path::Relayed { .. })
    }

    /// Returns this node's UDP address as observed by the relay, or `None` over a WebSocket.
    #[must_use]
    pub fn observed(&self) -> Option<SocketAddr> {
        (!self.is_websocket()).then(|| self.inner.welcome.borrow().observed)
    }

    /// Returns whether the relay reports itself as publicly reachable.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.inner.welcome.borrow().reachable
    }

    /// Returns whether the session has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.connection.is_closed()
    }

    /// Ends the session for all of its handles.
    pub fn close(&self) {
        self.inner.connection.close(CloseReason::Unused);
    }

    /// Returns a future that completes when the session ends or the relay reports a change. The relay reports
    /// changes of this node's observed address and of the relay's public reachability.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut welcome, connection) = (self.inner.welcome.subscribe(), self.inner.connection.clone());
        async move {
            tokio::select! {
                _ = welcome.changed() => {}
                _ = connection.closed() => {}
            }
        }
    }

    /// Returns a handle that does not keep the session open.
    #[must_use]
    pub fn downgrade(&self) -> WeakRelaySession {
        WeakRelaySession(Arc::downgrade(&self.inner))
    }

    /// Returns an id that is unique among this process's sessions.
    pub(crate) fn id(&self) -> u64 {
        self.inner.connection.id()
    }

    pub(crate) fn accepts_offers(&self) -> bool {
        self.inner.accepts_offers.load(Ordering::Relaxed)
    }

    /// Queues a frame, or drops it if the queue is full.
    pub(crate) fn send(&self, frame: &RelayFrame) {
        let _ = self.inner.queue.try_send(frame.encode());
    }

    /// Returns a sender for the frame queue, which does not keep the session open.
    pub(crate) fn queue(&self) -> mpsc::Sender<Bytes> {
        self.inner.queue.clone()
    }
}

impl PartialEq for RelaySession {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }
}

impl Eq for RelaySession {}

impl WeakRelaySession {
    /// Returns the session, unless it has ended.
    #[must_use]
    pub fn upgrade(&self) -> Option<RelaySession> {
        self.0.upgrade().map(|inner| RelaySession { inner }).filter(|session| !session.is_closed())
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.connection.close(CloseReason::Unused);
    }
}

impl SessionIo {
    /// Reads and writes the stream until the session ends. Passes every received frame except `Welcome` to
    /// `deliver`.
    pub(crate) async fn run<F: Future<Output = ()>>(
        self,
        session: WeakRelaySession,
        deliver: impl Fn(RelaySession, RelayFrame) -> F,
    ) {
        let Self { mut reader, writer, queued } = self;
        let read = async {
            loop {
                let frame = reader.next().await?;
                let Some(session) = session.upgrade() else { return io::Result::Ok(()) };
                if let RelayFrame::Welcome { observed, reachable } = frame {
                    let new = Welcome { observed, reachable };
                    session.inner.welcome.send_if_modified(|old| std::mem::replace(old, new) != new);
                } else {
                    deliver(session, frame).await;
                }
            }
        };
        let ended = tokio::select! {
            ended = read => ended,
            ended = writer.drain(queued) => ended,
        };
        if let Some(session) = session.upgrade() {
            tracing::debug!(relay = %session.address(), ?ended, "relay session failed");
            session.inner.connection.close(CloseReason::Abandoned);
        }
    }
}
