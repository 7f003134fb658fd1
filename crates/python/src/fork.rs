//! Coordination of `fork` with joins and leaves.
//!
//! A forked child must recognize the sockets that it inherits. While a node joins or leaves, it has sockets
//! that nothing identifies: they are not bound yet, or not registered with the runtime. A fork therefore
//! excludes joins and leaves. Neither side waits for the other indefinitely.

use std::net::IpAddr;
use std::sync::Mutex;

use pyo3::prelude::*;
use tokio::sync::RwLockWriteGuard;

use crate::lock;
use crate::runtime::{Local, Runtime};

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
    let wait = || runtime.block_on(ports.pause());
    let guard = ports.try_pause().or_else(|| py.detach(wait));
    let addresses = ports.addresses().iter().map(|address| (address.ip(), address.port())).collect();
    Some(Pause { guard: Local::new(runtime, Mutex::new(guard)), addresses })
}
