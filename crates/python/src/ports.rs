//! The UDP addresses of a runtime's nodes, which a forked child must recognize.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::timeout;

use crate::lock;

/// How long a fork waits for joins and leaves, and they for a fork. It is longer than a leave can take.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The UDP addresses of a runtime's nodes, and the lock that keeps them unchanged during a fork.
#[derive(Default)]
pub(crate) struct Ports {
    gate: RwLock<()>,
    bound: Mutex<Vec<SocketAddr>>,
}

impl Ports {
    /// Waits for a fork in progress, and delays further ones until the result is dropped. Cancel safe.
    pub(crate) async fn delay_forks(&self) -> Option<RwLockReadGuard<'_, ()>> {
        timeout(WAIT_MAX, self.gate.read()).await.ok()
    }

    /// Delays joins and leaves until the result is dropped, unless one is in progress.
    pub(crate) fn try_pause(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        self.gate.try_write().ok()
    }

    /// Waits for the joins and leaves in progress, and delays further ones until the result is dropped.
    pub(crate) async fn pause(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        timeout(WAIT_MAX, self.gate.write()).await.ok()
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        lock(&self.bound).clone()
    }

    /// Lists `address` until the result is dropped.
    pub(crate) fn add(&'static self, address: SocketAddr) -> Port {
        lock(&self.bound).push(address);
        Port { ports: self, address }
    }
}

/// A node's entry in [`Ports`].
pub(crate) struct Port {
    ports: &'static Ports,
    address: SocketAddr,
}

impl Drop for Port {
    fn drop(&mut self) {
        let mut bound = lock(&self.ports.bound);
        if let Some(index) = bound.iter().position(|address| *address == self.address) {
            bound.swap_remove(index);
        }
    }
}
