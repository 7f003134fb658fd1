//! Binding of sockets that carry IPv4 and IPv6 traffic on one port: an endpoint's UDP socket, and TCP
//! listeners.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use quinn::{Runtime as _, TokioRuntime};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

use crate::endpoint::Opened;

/// Maximum number of TCP connections that wait to be accepted. The system may lower it.
const BACKLOG: i32 = 1024;

/// Binds `address`. `[::]` means both families; where the machine has no IPv6 it becomes
/// `0.0.0.0` with the same port.
pub(crate) fn open(address: SocketAddr, buffer: usize) -> io::Result<Opened> {
    let socket = with_ipv4_fallback(address, |address| bind_one(address, buffer))?;
    let probe = socket.try_clone()?;
    Ok((TokioRuntime.wrap_udp_socket(socket)?, Some(probe)))
}

/// Listens on a TCP address. `[::]` means IPv6 and IPv4 whatever the system's default is, and `0.0.0.0` on a
/// machine without IPv6.
///
/// # Errors
/// Fails if the address cannot be bound.
///
/// # Panics
/// Panics outside a Tokio runtime.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    with_ipv4_fallback(address, |address| {
        let socket = dual_stack(address, Type::STREAM, Protocol::TCP)?;
        // A restarted server must not wait for TIME_WAIT. On Windows, the option would let it take a port
        // that is in use.
        socket.set_reuse_address(!cfg!(windows))?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    })
}

fn with_ipv4_fallback<T>(address: SocketAddr, bind: impl Fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    match bind(address) {
        Err(error) if address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) && lacks_ipv6(&error) => {
            bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())))
        }
        bound => bound,
    }
}

fn dual_stack(address: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;
    if address.is_ipv6() {
        // Dual-stack is off by default on Windows and some BSDs. If enabling it fails, use IPv6 only.
        let _ = socket.set_only_v6(false);
    }
    Ok(socket)
}

fn bind_one(address: SocketAddr, buffer: usize) -> io::Result<UdpSocket> {
    let socket = dual_stack(address, Type::DGRAM, Protocol::UDP)?;
    // Best effort: smaller buffers cost throughput, not correctness.
    let _ = socket.set_recv_buffer_size(buffer);
    let _ = socket.set_send_buffer_size(buffer);
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Returns whether a bind error may mean that IPv6 is unavailable. A port in use or a denied permission does
/// not.
fn lacks_ipv6(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied)
}
