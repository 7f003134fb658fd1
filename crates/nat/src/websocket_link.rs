//! The client's end of a WebSocket. The module `websocket` opens it, in the way of the platform.

use std::sync::Arc;

use peerchannel_transport::{CloseReason, Connection, Tunnel};
use tokio::task::JoinSet;

/// A WebSocket connection to a directory service or a member, which a local endpoint uses as a tunnel for
/// QUIC packets. Dropping the value closes the socket.
#[derive(Debug)]
pub struct WebSocketLink {
    tunnel: Arc<Tunnel>,
    pump: JoinSet<()>,
}

impl WebSocketLink {
    /// Creates a link whose datagrams `pump` copies until the socket closes.
    pub(crate) fn new(tunnel: Arc<Tunnel>, pump: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { tunnel, pump: JoinSet::from_iter([pump]) }
    }

    /// Returns the tunnel (a virtual address) through which the local endpoint dials the other end of this
    /// WebSocket.
    #[must_use]
    pub fn tunnel(&self) -> &Tunnel {
        &self.tunnel
    }

    /// Keeps the socket open for as long as `connection`, which was dialed through it. If the socket closes
    /// first, closes the connection, which would otherwise take its idle timeout to notice. Dropping the future
    /// closes the socket.
    pub async fn carry(mut self, connection: Connection) {
        tokio::select! {
            _ = connection.closed() => peerchannel_runtime::time::sleep(CLOSE_FLUSH).await,
            _ = self.pump.join_next() => connection.close(CloseReason::Abandoned),
        }
    }
}

/// Time for which a socket stays open after its connection, so that the closing packet is sent.
const CLOSE_FLUSH: std::time::Duration = std::time::Duration::from_millis(100);
