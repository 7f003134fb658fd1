//! Support for caller-provided sockets instead of an OS socket.
//!
//! Defines the socket trait and its adapter for quinn. Datagrams are handled one at a time, without
//! segmentation offload or ECN. Timers still come from tokio.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::routed_socket::in_family_of;

/// A custom datagram transport for an endpoint, such as a proxy, a tunnel or a simulated network.
///
/// It must behave like UDP: datagrams may be lost, duplicated and reordered, but never modified or
/// fragmented. Datagrams that are too large for the path are dropped; QUIC discovers the MTU, starting from
/// 1200 bytes.
///
/// ```
/// use std::io;
/// use std::net::SocketAddr;
/// use std::task::{Context, Poll};
///
/// use peerchannel_transport::DatagramSocket;
/// use tokio::io::ReadBuf;
///
/// /// A plain wrapper around a UDP socket.
/// #[derive(Debug)]
/// struct Plain(tokio::net::UdpSocket);
///
/// impl DatagramSocket for Plain {
///     fn local_address(&self) -> io::Result<SocketAddr> {
///         self.0.local_addr()
///     }
///
///     fn send(&self, to: SocketAddr, datagram: &[u8]) {
///         let _ = self.0.try_send_to(datagram, to); // dropped if the buffer is full
///     }
///
///     fn poll_recv(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
///         let mut buffer = ReadBuf::new(buffer);
///         let from = std::task::ready!(self.0.poll_recv_from(cx, &mut buffer))?;
///         Poll::Ready(Ok((buffer.filled().len(), from)))
///     }
/// }
/// ```
pub trait DatagramSocket: fmt::Debug + Send + Sync + 'static {
    /// Returns the address at which peers reach this socket. Called once; it must not change.
    ///
    /// # Errors
    /// Any error that makes the socket unusable. Binding the endpoint then fails with it.
    fn local_address(&self) -> io::Result<SocketAddr>;

    /// Sends one datagram, or drops it if the buffer is full or there is no route. Never blocks.
    fn send(&self, to: SocketAddr, datagram: &[u8]);

    /// Receives the next datagram, truncated to `buffer`, and returns its length and source address. If none
    /// is available, the waker of the most recent call is woken when one arrives.
    ///
    /// # Errors
    /// The socket has failed permanently. The endpoint and all of its connections close.
    fn poll_recv(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>>;
}

/// Adapts a `DatagramSocket` to quinn's socket trait.
#[derive(Debug)]
pub(crate) struct CustomSocket {
    socket: Arc<dyn DatagramSocket>,
    address: SocketAddr,
}

impl CustomSocket {
    pub(crate) fn new(socket: Arc<dyn DatagramSocket>) -> io::Result<Self> {
        let address = socket.local_address()?;
        Ok(Self { socket, address })
    }
}

impl AsyncUdpSocket for CustomSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // On an IPv6 socket, quinn passes IPv4 addresses in mapped form.
        let to = SocketAddr::new(transmit.destination.ip().to_canonical(), transmit.destination.port());
        let segment = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for datagram in transmit.contents.chunks(segment) {
            self.socket.send(to, datagram);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut received = 0;
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let (len, from) = match self.socket.poll_recv(cx, buffer) {
                // Clamp the length, since later code trusts it.
                Poll::Ready(datagram) => datagram.map(|(len, from)| (len.min(buffer.len()), from))?,
                Poll::Pending if received == 0 => return Poll::Pending,
                Poll::Pending => break,
            };
            let addr = in_family_of(self.address, from);
            *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
            received += 1;
        }
        Poll::Ready(Ok(received))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// A no-op socket that replaces quinn's real one in order to free the port.
#[derive(Debug)]
pub(crate) struct Released {
    /// The address of the replaced socket, so that the address family does not change.
    pub(crate) address: SocketAddr,
}

impl AsyncUdpSocket for Released {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, _: &Transmit<'_>) -> io::Result<()> {
        Ok(())
    }

    fn poll_recv(
        &self,
        _: &mut Context<'_>,
        _: &mut [IoSliceMut<'_>],
        _: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
