//! The options of the configuration file that belong to this machine's service.
//!
//! Only one process can use a store, an identity or a port. The file's table `service` reserves them for `archive` and
//! `mqtt`. Outside that table they go to any command, unless another process is using them. A command that does not get
//! them connects to the service instead.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::mem::take;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use super::general::General;
use super::layer::Layer;
use super::mesh::MeshOptions;

/// The name of the table.
pub(crate) const TABLE: &str = "service";

/// The keys of the table, for an error message.
pub(super) const KEYS: &str = "store, keep, forget-archive, identity, state-dir, listen, advertise, port-mapping, \
                               metrics and ws-*";

/// How a command treats the options that only one process can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// It is the service, so it takes them all.
    Service,
    /// It takes those outside the table, and fails if they are in use.
    Always,
    /// It takes those outside the table if they are free. It ends by itself.
    Briefly,
    /// It takes those outside the table if they are free, and keeps running.
    IfFree,
    /// It takes none, because it starts the service.
    Never,
}

/// Moves the options that describe one process out of `layer`.
pub(crate) fn take_exclusive(layer: &mut Layer) -> Layer {
    let options = &mut layer.mesh;
    let mesh = MeshOptions {
        store: options.store.take(),
        outbox: options.outbox.take(),
        keep: take(&mut options.keep),
        forget_archive: take(&mut options.forget_archive),
        identity: options.identity.take(),
        state_dir: options.state_dir.take(),
        listen: options.listen.take(),
        advertise: take(&mut options.advertise),
        port_mapping: options.port_mapping.take(),
        listener: take(&mut options.listener),
        ..MeshOptions::default()
    };
    Layer { general: General { metrics: layer.general.metrics.take(), log: None }, mesh }
}

/// Returns the key of an option in `file` that another process is using, unless `given` overrides that option.
///
/// A port counts only without an identity or a store. If those are free, an unrelated program has the port.
pub(super) fn key_in_use(file: &MeshOptions, given: &MeshOptions) -> Option<&'static str> {
    let folder = file.store.as_ref().or(file.outbox.as_ref());
    if given.identity.is_none() && file.identity.as_deref().is_some_and(is_identity_locked) {
        Some("identity")
    } else if !given.has_store() && folder.is_some_and(|folder| is_locked(&folder.join("format"))) {
        Some(if file.store.is_some() { "store" } else { "outbox" })
    } else if given.listen.is_none()
        && file.identity.is_none()
        && folder.is_none()
        && file.listen.is_some_and(is_bound)
    {
        Some("listen")
    } else {
        None
    }
}

/// Returns the address at which this machine reaches a node that listens at `listen`.
pub(crate) fn local_address(listen: SocketAddr) -> Option<SocketAddr> {
    let ip = if listen.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { listen.ip() };
    (listen.port() != 0).then_some(SocketAddr::new(ip, listen.port()))
}

/// Returns whether another process has this UDP port.
pub(crate) fn is_bound(address: SocketAddr) -> bool {
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// A node locks the file beside its key, or in a read-only folder the key itself.
fn is_identity_locked(key: &Path) -> bool {
    let Ok(key) = key.canonicalize() else { return false };
    let mut lock = key.clone().into_os_string();
    lock.push(".lock");
    is_locked(&PathBuf::from(lock)) || is_locked(&key)
}

fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}
