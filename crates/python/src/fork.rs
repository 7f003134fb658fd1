//! Coordination of `fork` with joins and leaves.
//!
//! A forked child must recognize the sockets that it inherits. While a node joins or leaves, it has sockets
//! that nothing identifies: they are not bound yet, or not registered with the runtime. A fork therefore
//! excludes joins and leaves. Neither side waits for the other indefinitely.

use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use pyo3::prelude::*;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::timeout;

use crate::lock;
use crate::runtime::{Local, Runtime};

/// How long each side waits for the other. It is longer than a leave can take.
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

/// A pause of joins and leaves, for the duration of a fork.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Pause {
    guard: Local<Mutex<Option<RwLockWriteGuard<'static, ()>>>>,
    /// The UDP addresses that the nodes listen on.
    #[pyo3(get)]
    addresses: Vec<(IpAddr, u16)>,
}

#[pymethods]
impl Pause {
    /// Lets joins and leaves continue. Called in the parent.
    fn end(&self) -> PyResult<()> {
        *lock(self.guard.get()?) = None;
        Ok(())
    }
}

/// Waits without the GIL for the joins and leaves in progress, and delays further ones. Returns `None` if
/// this process has never joined.
#[pyfunction]
pub(crate) fn before_fork(py: Python<'_>) -> Option<Pause> {
    let runtime = Runtime::started(py)?;
    let ports = runtime.ports();
    let wait = || runtime.block_on(async { timeout(WAIT_MAX, ports.gate.write()).await.ok() });
    let guard = ports.gate.try_write().ok().or_else(|| py.detach(wait));
    let addresses = lock(&ports.bound).iter().map(|address| (address.ip(), address.port())).collect();
    Some(Pause { guard: Local::new(runtime, Mutex::new(guard)), addresses })
}
