//! A WebSocket transport for an endpoint's datagrams, for browsers and for networks that block UDP.
//!
//! Each binary WebSocket message is one datagram. Both ends attach the socket to a [`Tunnel`]. The directory
//! and relay protocols therefore run over the socket unchanged, and the two ends authenticate each other
//! inside QUIC. The outer TLS layer is optional and serves only browsers, firewalls and proxies, so this
//! client does not verify its certificate.

mod client;
mod listener;
mod tcp;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use peerchannel_transport::Tunnel;
use peerchannel_wire::limits::RELAYED_DATAGRAM_MAX;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_websockets::{Limits, Message, WebSocketStream};

pub use self::listener::WebSocketListener;
use crate::framed::QUEUED_MAX;

/// The URL path in the WebSocket's HTTP upgrade request. A reverse proxy can route requests by this path.
const PATH: &str = "/peerchannel";

/// Idle timeout of a WebSocket. It is longer than the idle timeout of any QUIC connection inside it, and
/// extended for a low-power connection.
const IDLE_MAX: Duration = Duration::from_secs(12);

/// Maximum number of WebSocket pings that a peer may send before this node closes the socket.
///
/// The WebSocket library queues a pong for each ping, even if the peer never reads. The limit bounds the
/// memory for these pongs. As a side effect, a client behind a proxy that pings every 30 s has to reconnect
/// every eight hours.
const PINGS_MAX: usize = 1024;

/// A TCP connection with or without TLS.
type Socket = Box<dyn BufferedSocket>;

trait BufferedSocket: AsyncBufRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncBufRead + AsyncWrite + Send + Unpin> BufferedSocket for S {}

fn limits() -> Limits {
    Limits::default().max_payload_len(Some(RELAYED_DATAGRAM_MAX))
}

/// Disables Nagle's algorithm and limits unsent data. Both options only affect latency, so errors are
/// ignored.
fn tune(socket: &TcpStream) {
    let _ = socket.set_nodelay(true);
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(32 * 1024);
}

/// Redirects a tunnel's outgoing datagrams into a queue, and returns the queue's receiver for [`pump`].
fn attach(tunnel: &Tunnel, peer: SocketAddr) -> mpsc::Receiver<Bytes> {
    let (queue, queued) = mpsc::channel(QUEUED_MAX);
    tunnel.use_relay(peer, peer, move |datagram| drop(queue.try_send(Bytes::copy_from_slice(datagram))));
    queued
}

/// Copies datagrams both ways until the socket fails or its idle timeout expires.
async fn pump<S: AsyncRead + AsyncWrite + Unpin>(
    socket: WebSocketStream<S>,
    tunnel: &Tunnel,
    mut queued: mpsc::Receiver<Bytes>,
) {
    let (mut sink, mut messages) = socket.split();
    let read = async {
        let mut pings = 0;
        while pings < PINGS_MAX
            && let Some(Ok(message)) = messages.next().await
        {
            pings += usize::from(message.is_ping());
            if message.is_binary() {
                tunnel.receive(message.into_payload().into()).await;
            }
        }
    };
    let write = async {
        while let Some(datagram) = queued.recv().await {
            if sink.feed(Message::binary(datagram)).await.is_err()
                || (queued.is_empty() && sink.flush().await.is_err())
            {
                break;
            }
        }
    };
    let idle = async {
        while let Some(left) =
            IDLE_MAX.checked_sub(tunnel.unexpectedly_idle_for()).filter(|left| !left.is_zero())
        {
            sleep(left).await;
        }
    };
    tokio::select! {
        () = read => {}
        () = write => {}
        () = idle => {}
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_security::Identity;
    use peerchannel_transport::{Endpoint, EndpointConfig};
    use tokio_websockets::{ClientBuilder, ServerBuilder};

    use super::*;

    #[tokio::test]
    async fn socket_is_closed_if_the_peer_floods_pings_without_reading() {
        let mut config = EndpointConfig::default();
        config.listen = ([127, 0, 0, 1], 0).into();
        let endpoint = Endpoint::bind(&Identity::generate(), config).unwrap();
        let (near, far) = tokio::io::duplex(1024);
        let served = async {
            let tunnel = endpoint.open_tunnel(endpoint.local_address());
            pump(ServerBuilder::new().serve(near), &tunnel, attach(&tunnel, endpoint.local_address())).await;
        };
        let pinged = async {
            let (mut client, mut sent) = (ClientBuilder::new().take_over(far), 0);
            while sent < 10 * PINGS_MAX && client.send(Message::ping(vec![0; 100])).await.is_ok() {
                sent += 1;
            }
            sent
        };
        assert!(tokio::join!(served, pinged).1 < 2 * PINGS_MAX);
    }
}
