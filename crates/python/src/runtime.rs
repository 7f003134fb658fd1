//! The tokio runtime of this process, and a wrapper for values that must not be used after a fork.
//!
//! A forked child inherits the runtime's memory and locks without its threads. The child therefore starts a
//! runtime of its own, and neither uses nor drops what it inherited.

use std::num::NonZeroUsize;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, mem, thread};

use pyo3::prelude::*;
use tokio::runtime::{Builder, EnterGuard};
use tokio::task::JoinHandle;

use crate::failure::Failure;
use crate::lock;
use crate::ports::Ports;

/// Maximum number of worker threads (a guess). One interpreter cannot keep more threads busy, and a host may
/// run one process per core.
const WORKERS_MAX: usize = 4;

/// This process's runtime. Threads lock it only while they hold the GIL, so it is never locked during a fork.
static CURRENT: Mutex<Option<&'static Runtime>> = Mutex::new(None);

/// A runtime that lives until the process ends.
pub(crate) struct Runtime {
    tokio: tokio::runtime::Runtime,
    inherited: AtomicBool,
    ports: Ports,
    /// An unused socket that is registered with the runtime; see [`runtime_marker`].
    #[cfg(target_os = "linux")]
    marker: tokio::net::UnixDatagram,
}

impl Runtime {
    /// Returns this process's runtime, starting it on first use.
    pub(crate) fn current(_: Python<'_>) -> Result<&'static Self, Failure> {
        let mut current = lock(&CURRENT);
        if let Some(runtime) = *current {
            return Ok(runtime);
        }
        let runtime = Self::start()
            .map_err(|error| Failure::new("Error", format!("cannot start the network threads: {error}")))?;
        Ok(current.insert(Box::leak(Box::new(runtime))))
    }

    /// Returns this process's runtime, if it has started.
    pub(crate) fn started(_: Python<'_>) -> Option<&'static Self> {
        *lock(&CURRENT)
    }

    fn start() -> io::Result<Self> {
        // One core is left to Python. On two cores a second worker costs 15 % more CPU per message.
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let tokio = Builder::new_multi_thread()
            .worker_threads((cores - 1).clamp(1, WORKERS_MAX))
            .thread_name("peerchannel")
            .enable_all()
            .build()?;
        Ok(Self {
            #[cfg(target_os = "linux")]
            marker: {
                let _context = tokio.enter();
                tokio::net::UnixDatagram::unbound()?
            },
            tokio,
            inherited: AtomicBool::new(false),
            ports: Ports::default(),
        })
    }

    pub(crate) fn enter(&self) -> EnterGuard<'_> {
        self.tokio.enter()
    }

    pub(crate) const fn ports(&self) -> &Ports {
        &self.ports
    }

    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.tokio.block_on(future)
    }

    /// Runs `future` on the runtime's threads until it ends or the returned future is dropped.
    pub(crate) fn spawn<T, F>(&self, future: F) -> impl Future<Output = Result<T, Failure>> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let mut task = AbortOnDrop(self.tokio.spawn(future));
        async move { task.join().await }
    }

    #[cfg(target_os = "linux")]
    fn marker(&self) -> i32 {
        std::os::fd::AsRawFd::as_raw_fd(&self.marker)
    }

    fn is_inherited(&self) -> bool {
        self.inherited.load(Ordering::Relaxed)
    }
}

/// Marks the parent's runtime as inherited. Called in the child after a fork.
#[pyfunction]
pub(crate) fn after_fork() {
    if let Some(runtime) = lock(&CURRENT).take() {
        runtime.inherited.store(true, Ordering::Relaxed);
    }
}

/// Returns a file descriptor by which `_descriptors.py` recognizes the runtime's epoll instance: no other
/// instance watches it. Returns `None` if the runtime has not started, and on systems other than Linux.
#[pyfunction]
pub(crate) fn runtime_marker() -> Option<i32> {
    #[cfg(target_os = "linux")]
    return lock(&CURRENT).map(Runtime::marker);
    #[cfg(not(target_os = "linux"))]
    None
}

/// A value that only the process that created it may use or drop. A forked child leaks it instead.
pub(crate) struct Local<T> {
    // An `Option`, so that `drop` can leak the value in a forked child.
    value: Option<T>,
    runtime: &'static Runtime,
}

impl<T> Local<T> {
    pub(crate) const fn new(runtime: &'static Runtime, value: T) -> Self {
        Self { value: Some(value), runtime }
    }

    pub(crate) fn get(&self) -> Result<&T, Failure> {
        self.value.as_ref().filter(|_| !self.runtime.is_inherited()).ok_or_else(|| {
            Failure::new("ForkError", "this object belongs to the parent process: join again after the fork")
        })
    }

    pub(crate) const fn runtime(&self) -> &'static Runtime {
        self.runtime
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.runtime.is_inherited() {
            mem::forget(self.value.take());
        }
    }
}

struct AbortOnDrop<T>(JoinHandle<Result<T, Failure>>);

impl<T> AbortOnDrop<T> {
    async fn join(&mut self) -> Result<T, Failure> {
        (&mut self.0).await?
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
