//! A socket wrapper that applies the endpoint's tunnel routing table to the datagrams that QUIC sends and
//! receives.
//!
//! A transmit to a real address passes unchanged. A transmit over a tunnel's direct path only has its
//! destination replaced. Both kinds can therefore still use segmentation offload.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc;

use crate::mtu::DATAGRAM_MAX;
use crate::refusals::Refusals;
use crate::routes::{Received, Routes, is_virtual};

/// Maximum bytes of the datagrams that segmentation offload sends or receives together: one UDP datagram in IPv4.
const OFFLOAD_MAX: usize = 65_507;

#[derive(Debug)]
pub(crate) struct RoutedSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    local_address: SocketAddr,
    routes: Arc<Routes>,
    /// Only this is a strong reference, so that the port is freed together with the socket.
    refusals: Arc<Refusals>,
    injected: Mutex<Injected>,
}

#[derive(Debug)]
struct Injected {
    datagrams: mpsc::Receiver<Received>,
    /// Whether relayed datagrams are polled before the socket. It alternates, so that neither source starves
    /// the other.
    has_turn: bool,
}

impl RoutedSocket {
    pub(crate) fn new(
        socket: Arc<dyn AsyncUdpSocket>,
        local_address: SocketAddr,
        routes: Arc<Routes>,
        datagrams: mpsc::Receiver<Received>,
    ) -> Self {
        let injected = Mutex::new(Injected { datagrams, has_turn: false });
        Self { socket, local_address, routes, refusals: Arc::default(), injected }
    }

    pub(crate) fn refusals(&self) -> Weak<Refusals> {
        Arc::downgrade(&self.refusals)
    }

    fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.refusals.read();
        let Some(segment) = transmit.segment_size.filter(|_| transmit.contents.len() > OFFLOAD_MAX) else {
            return self.send_offloaded(transmit);
        };
        // If a later part would block, quinn repeats the earlier ones, and the peer discards those packets.
        for contents in transmit.contents.chunks((OFFLOAD_MAX / segment).max(1) * segment) {
            self.send_offloaded(&Transmit { contents, ..transmit.clone() })?;
        }
        Ok(())
    }

    fn send_offloaded(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match self.socket.try_send(transmit) {
            // After a queued error, tokio reports the socket as writable for good, so quinn would spin. A loss slows
            // the connection down instead.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && self.refusals.is_enabled() => Ok(()),
            result => result,
        }
    }

    fn poll_relays(
        &self,
        datagrams: &mut mpsc::Receiver<Received>,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let Poll::Ready(Some((from, datagram))) = datagrams.poll_recv(cx) else { break };
            let len = datagram.len().min(buffer.len());
            buffer[..len].copy_from_slice(&datagram[..len]);
            let addr = in_family_of(self.local_address, from);
            *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
            count += 1;
        }
        if count == 0 { Poll::Pending } else { Poll::Ready(Ok(count)) }
    }

    fn poll_socket(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = std::task::ready!(self.socket.poll_recv(cx, buffers, meta))?;
        let table = self.routes.lock();
        for (buffer, meta) in buffers.iter().zip(meta).take(count) {
            // Receive offload may join probes with QUIC packets. QUIC then drops the probes as invalid.
            let datagrams = buffer[..meta.len].chunks(meta.stride.max(1));
            let for_quic = datagrams.filter(|datagram| !table.offer(meta.addr, datagram)).count();
            if for_quic == 0 || is_virtual(meta.addr) {
                meta.len = 0;
            } else if let Some(tunnel) = table.alias(meta.addr) {
                tunnel.note_received();
                (meta.addr, meta.dst_ip) = (in_family_of(self.local_address, tunnel.address()), None);
            }
        }
        Poll::Ready(Ok(count))
    }
}

impl AsyncUdpSocket for RoutedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if !is_virtual(transmit.destination) {
            return self.send(transmit);
        }
        let Some(tunnel) = self.routes.tunnel(transmit.destination) else { return Ok(()) };
        let outlets = tunnel.outlets();
        if let Some(direct) = outlets.direct {
            let destination = in_family_of(self.local_address, direct);
            self.send(&Transmit { destination, src_ip: None, ..transmit.clone() })?;
        }
        if let Some(send) = outlets.relay {
            let segment = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
            transmit.contents.chunks(segment).for_each(&*send);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut injected = self.injected.lock().unwrap_or_else(PoisonError::into_inner);
        injected.has_turn = !injected.has_turn;
        for relays in [injected.has_turn, !injected.has_turn] {
            let received = if relays {
                self.poll_relays(&mut injected.datagrams, cx, buffers, meta)
            } else {
                self.poll_socket(cx, buffers, meta)
            };
            if received.is_ready() {
                return received;
            }
        }
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local_address)
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        // quinn sizes each receive buffer for this many of the largest datagrams.
        self.socket.max_receive_segments().min(usize::from(u16::MAX).div_ceil(DATAGRAM_MAX.into()))
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

/// Converts `address` to the family of `local`: IPv4 is mapped on an IPv6 socket.
pub(crate) fn in_family_of(local: SocketAddr, address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if local.is_ipv6() => SocketAddr::new(ip.to_ipv6_mapped().into(), address.port()),
        _ => address,
    }
}
