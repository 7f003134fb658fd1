//! The peers whose hosts answer with ICMP "port unreachable", as they do once a process has ended.
//!
//! ICMP is not authenticated, so a refusal only shortens the timeout of a connection that is silent anyway
//! (docs/protocol.md section 1.1). Only Linux reports such errors for a socket that is not connected.

use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::Instant;

/// Number of addresses that are remembered, and of errors that are read at a time.
const REFUSALS_MAX: usize = 64;

/// Minimum interval between two reads of the socket's errors. An unread one makes the next send fail.
const READ_INTERVAL: Duration = Duration::from_millis(1);

/// It does nothing until it is [enabled](Self::enable).
#[derive(Debug, Default)]
pub(crate) struct Refusals(OnceLock<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// A duplicate of the endpoint's socket.
    socket: UdpSocket,
    read_at: Instant,
    /// The newest refusal of each address, oldest first.
    refused: VecDeque<(SocketAddr, Instant)>,
}

impl Refusals {
    pub(crate) fn enable(&self, socket: UdpSocket) {
        if system::queue_errors(&socket) {
            self.0.get_or_init(|| {
                Mutex::new(State { socket, read_at: Instant::now(), refused: VecDeque::new() })
            });
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.get().is_some()
    }

    /// Reads the socket's errors. Call it before each send, since only sends cause them.
    pub(crate) fn read(&self) {
        let Some(state) = self.0.get() else { return };
        let state = &mut *state.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if now < state.read_at + READ_INTERVAL {
            return;
        }
        state.read_at = now;
        let errors = std::iter::from_fn(|| system::next_error(&state.socket).ok()).take(REFUSALS_MAX);
        for address in errors.flatten() {
            state.refused.retain(|(other, _)| *other != address);
            if state.refused.len() == REFUSALS_MAX {
                state.refused.pop_front();
            }
            state.refused.push_back((address, now));
        }
    }

    /// Returns whether a datagram to `address` was refused after `since`.
    pub(crate) fn has_refused(&self, address: SocketAddr, since: Instant) -> bool {
        self.read();
        self.0.get().is_some_and(|state| {
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            let is_same = |other: &SocketAddr| (other.ip(), other.port()) == (address.ip(), address.port());
            state.refused.iter().any(|(other, at)| is_same(other) && *at > since + READ_INTERVAL)
        })
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::io;
    use std::net::{SocketAddr, UdpSocket};
    use std::os::fd::AsRawFd as _;

    use nix::errno::Errno;
    use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};

    /// Returns whether the socket now queues its errors. A dual-stack socket needs the option for both families.
    pub(super) fn queue_errors(socket: &UdpSocket) -> bool {
        let for_ipv6 = setsockopt(socket, sockopt::Ipv6RecvErr, &true).is_ok();
        setsockopt(socket, sockopt::Ipv4RecvErr, &true).is_ok() || for_ipv6
    }

    /// Takes an error from the queue, and returns its destination if that has refused. Fails if the queue is empty.
    pub(super) fn next_error(socket: &UdpSocket) -> io::Result<Option<SocketAddr>> {
        let mut control = nix::cmsg_space!([u64; 32]);
        let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
        // The payload is not needed. Without any buffer, qemu 7 skips the call and leaves `control` invalid.
        let mut payload = [0];
        let mut buffers = [io::IoSliceMut::new(&mut payload)];
        let error = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut buffers, Some(&mut control), flags)?;
        let is_refusal = error.cmsgs()?.any(|message| match message {
            ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
                error.ee_errno == Errno::ECONNREFUSED as u32
            }
            _ => false,
        });
        let Some(address) = error.address.filter(|_| is_refusal) else { return Ok(None) };
        let ipv4 = address.as_sockaddr_in().map(|address| SocketAddr::from(*address));
        Ok(ipv4.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddr::from(*address))))
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;
    use std::net::{SocketAddr, UdpSocket};

    pub(super) const fn queue_errors(_: &UdpSocket) -> bool {
        false
    }

    pub(super) fn next_error(_: &UdpSocket) -> io::Result<Option<SocketAddr>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_closed_port_counts_as_refusing() {
        let open = UdpSocket::bind("127.0.0.1:0").unwrap();
        // A connected socket takes no datagrams from others, and keeps other tests from binding its port.
        let closed = UdpSocket::bind("127.0.0.1:0").unwrap();
        closed.connect(open.local_addr().unwrap()).unwrap();
        let (socket, refusals, began) =
            (UdpSocket::bind("127.0.0.1:0").unwrap(), Refusals::default(), Instant::now());
        refusals.enable(socket.try_clone().unwrap());
        let [open, closed] = [&open, &closed].map(|peer| peer.local_addr().unwrap());
        let is_refused = (0..1000).any(|_| {
            _ = [open, closed].map(|address| socket.send_to(&[0], address));
            std::thread::sleep(2 * READ_INTERVAL);
            refusals.has_refused(closed, began)
        });
        assert!(is_refused && !refusals.has_refused(open, began));
        assert!(!refusals.has_refused(closed, Instant::now()));
    }
}
