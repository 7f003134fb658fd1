//! A check that UDP works over loopback. `demo` needs loopback UDP, and `doctor` checks it first.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// Timeout for receiving a looped-back packet.
pub(crate) const ECHO_TIMEOUT: Duration = Duration::from_millis(500);

/// Tests UDP over 127.0.0.1.
pub(crate) fn echo_v4() -> io::Result<()> {
    echo(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
}

/// Tests UDP over ::1.
pub(crate) fn echo_v6() -> io::Result<()> {
    echo(SocketAddr::from((Ipv6Addr::LOCALHOST, 0)))
}

/// Returns the likely reason why UDP does not work on 127.0.0.1, with a remedy.
pub(crate) fn advice() -> &'static str {
    let up = if_addrs::get_if_addrs().map(|all| all.iter().any(if_addrs::Interface::is_loopback));
    match up {
        Ok(false) if cfg!(target_os = "linux") => "the loopback interface is down: `ip link set lo up`",
        Ok(false) => "the loopback interface is down: bring it up",
        _ => "allow UDP in the local firewall",
    }
}

/// Sends a packet from a socket to itself and waits for it.
fn echo(address: SocketAddr) -> io::Result<()> {
    let socket = UdpSocket::bind(address)?;
    socket.set_read_timeout(Some(ECHO_TIMEOUT))?;
    socket.send_to(b"peerchannel", socket.local_addr()?)?;
    let mut buffer = [0; 32];
    let (length, _) = socket.recv_from(&mut buffer)?;
    if &buffer[..length] == b"peerchannel" {
        Ok(())
    } else {
        Err(io::Error::other("received an unexpected packet"))
    }
}
