//! Loopback ports for tests that close a socket and bind its address again.
//!
//! The system may give a released ephemeral port to a concurrent test. Other crates' tests include
//! this file.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

/// The ports that tests reserve. They lie below the default ephemeral ranges of Linux, macOS and Windows.
const PORTS: Range<u16> = 20_000..32_000;

/// An unbound UDP port that no other test uses while this value lives.
pub(crate) struct ReservedPort {
    // The TCP port of the same number serves as a lock between processes.
    lock: TcpListener,
}

impl ReservedPort {
    pub(crate) fn new() -> Self {
        let reserve = |port| {
            let lock = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
            UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok().map(|_| Self { lock })
        };
        // Processes start at different ports, away from the peers of a test that has just ended.
        let first = std::process::id() as usize % PORTS.len();
        PORTS.cycle().skip(first).take(PORTS.len()).find_map(reserve).expect("a port is free")
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.lock.local_addr().expect("the listener is bound")
    }
}
