//! Reaping of the processes that commands leave behind, if this process is the first of its PID namespace, as in a
//! container. The kernel then makes it the parent of every orphan.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::process::{Child, Command};

/// The ids of the children whose exit status is awaited elsewhere.
static AWAITED: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

/// Protects a child from being reaped as an orphan.
pub(super) struct Awaited(Option<u32>);

impl Awaited {
    pub(super) fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        // The child may exit before its id is known.
        let mut awaited = lock();
        let child = command.spawn()?;
        awaited.extend(child.id());
        let guard = Self(child.id());
        Ok((child, guard))
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        if let Some(id) = self.0 {
            lock().remove(&id);
        }
    }
}

fn lock() -> MutexGuard<'static, BTreeSet<u32>> {
    AWAITED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a task that reaps orphans once a second, until the process exits.
#[cfg(target_os = "linux")]
pub(super) fn start_reaping() {
    if std::process::id() != 1 {
        return;
    }
    tokio::spawn(async {
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            reap();
        }
    });
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn start_reaping() {}

#[cfg(target_os = "linux")]
fn reap() {
    use rustix::process::{Pid, WaitOptions, waitpid};

    // Orphans become children of the main thread.
    let children = std::fs::read_to_string("/proc/self/task/1/children").unwrap_or_default();
    let awaited = lock();
    for id in children.split_whitespace().filter_map(|id| id.parse::<u32>().ok()) {
        if let Some(pid) = Pid::from_raw(id.cast_signed())
            && !awaited.contains(&id)
        {
            // It does nothing for a process that is still running.
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }
}
