//! The listening sockets: TCP, and Unix sockets of a `mosquitto.conf`.

use std::io;
use std::net::SocketAddr;

use peerchannel::options::bind_tcp;
use socket2::{Domain, Type};
use tokio::net::TcpListener;

use super::stream::Stream;
use crate::endpoint::Endpoint;
use crate::start_error::StartError;

/// Length of the queue of connections that wait to be accepted, as for other endpoints.
const BACKLOG: i32 = 1024;

pub(crate) enum Socket {
    Tcp(TcpListener),
    #[cfg(unix)]
    Unix(unix::Listener),
}

impl Socket {
    /// Binds an endpoint, and returns it with its port.
    pub(crate) fn bind(mut endpoint: Endpoint) -> Result<(Endpoint, Self), StartError> {
        let bind = if endpoint.is_ipv6_only { bind_ipv6_only } else { bind_tcp };
        let bound = bind(endpoint.address).and_then(|socket| Ok((socket.local_addr()?, socket)));
        let (address, socket) = bound.map_err(|source| StartError::Bind { endpoint, source })?;
        endpoint.address = address;
        Ok((endpoint, Self::Tcp(socket)))
    }

    #[cfg(unix)]
    pub(crate) fn bind_unix(path: &std::path::Path) -> io::Result<Self> {
        unix::Listener::bind(path).map(Self::Unix)
    }

    #[cfg(not(unix))]
    pub(crate) fn bind_unix(_: &std::path::Path) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the next connection, and its address for the log. Cancel safe.
    pub(super) async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        match self {
            Self::Tcp(socket) => {
                let (stream, address) = socket.accept().await?;
                let _ = stream.set_nodelay(true);
                Ok((Box::new(stream), address.to_string()))
            }
            #[cfg(unix)]
            Self::Unix(socket) => socket.accept().await,
        }
    }
}

fn bind_ipv6_only(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(true)?;
    // On Windows, the option would let it take a port that is in use.
    socket.set_reuse_address(!cfg!(windows))?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

#[cfg(unix)]
mod unix {
    use std::fs::{self, Permissions};
    use std::io;
    use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
    use std::os::unix::net::UnixStream;
    use std::path::{Path, PathBuf};

    use tokio::net::UnixListener;

    use super::Stream;

    /// The user and the group may connect, as in Mosquitto.
    const MODE: u32 = 0o770;

    /// Deletes its file when it is dropped.
    pub(crate) struct Listener {
        socket: UnixListener,
        path: PathBuf,
    }

    impl Listener {
        /// Replaces a socket that a crashed broker has left, but no other file.
        pub(super) fn bind(path: &Path) -> io::Result<Self> {
            let is_socket = path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
            let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
            if is_socket && UnixStream::connect(path).is_err_and(is_refused) {
                fs::remove_file(path)?;
            }
            let listener = Self { socket: UnixListener::bind(path)?, path: path.to_owned() };
            fs::set_permissions(path, Permissions::from_mode(MODE))?;
            Ok(listener)
        }

        pub(super) async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
            let (stream, _) = self.socket.accept().await?;
            Ok((Box::new(stream), self.path.display().to_string()))
        }
    }

    impl Drop for Listener {
        fn drop(&mut self) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ipv6_only_endpoint_leaves_its_port_to_ipv4() {
        let mut endpoint: Endpoint = "[::]:0".parse().unwrap();
        endpoint.is_ipv6_only = true;
        // The IPv4 socket picks the port, so that no other process has it.
        let ipv4 = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        endpoint.address.set_port(ipv4.local_addr().unwrap().port());
        let has_ipv6 = std::net::UdpSocket::bind("[::1]:0").is_ok();
        assert_eq!(Socket::bind(endpoint).is_ok(), has_ipv6);
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn unix_socket_replaces_only_one_that_is_stale() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        std::fs::write(&path, "data").unwrap();
        assert!(Socket::bind_unix(&path).is_err());
        std::fs::remove_file(&path).unwrap();

        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let socket = Socket::bind_unix(&path).unwrap();
        assert!(Socket::bind_unix(&path).is_err());
        assert!(tokio::net::UnixStream::connect(&path).await.is_ok());
        drop(socket);
        assert!(!path.exists());
    }
}
