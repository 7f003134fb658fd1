//! The socket of an endpoint in a browser, which has no UDP.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::datagram_socket::Released;
use crate::endpoint::Opened;

/// Returns a socket that sends and receives nothing.
pub(crate) fn open(address: SocketAddr, _buffer: usize) -> io::Result<Opened> {
    Ok((Arc::new(Released { address }), None))
}
